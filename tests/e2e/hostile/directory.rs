//! Tests that a member refuses to start, and changes nothing, if its data directory is locked or
//! belongs to etcd, if its path has stray characters, or if its WAL or its certificates are missing.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use kit::process::{IoDriver, Member, Program, StartError, corestone_binary};
use kit::tool::{Running, Tool};

use crate::witness::Witness;

/// Every file below a directory with its content and the time of its last change.
pub fn tree(path: &Path) -> BTreeMap<String, (Vec<u8>, std::time::SystemTime)> {
    let mut files = BTreeMap::new();
    for entry in std::fs::read_dir(path).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.extend(tree(&path));
        } else {
            let changed = path.metadata().unwrap().modified().unwrap();
            let name = path.to_string_lossy().into_owned();
            files.insert(name, (std::fs::read(&path).unwrap(), changed));
        }
    }
    files
}

/// Asserts that the member refuses to start, and returns the end of its log.
pub fn refused(member: &mut Member) -> String {
    match member.try_restart() {
        Err(StartError::Exited(log)) => log,
        Err(StartError::NotReady(log)) => panic!("it neither started nor ended:\n{log}"),
        Ok(()) => panic!("it started:\n{}", member.log().tail(10)),
    }
}

fn portable() -> Program {
    Program::Corestone(IoDriver::Portable)
}

#[test]
fn a_second_process_is_refused_and_the_first_goes_on() {
    let mut first = Member::start(&portable(), &[]);
    let mut witness = Witness::start(&first);
    let mut second = Member::unstarted(&portable(), &[]);
    std::os::unix::fs::symlink(first.data_directory(), second.data_directory()).unwrap();
    let log = refused(&mut second);
    let reason = format!("is in use by the process with pid {}", first.process_id());
    assert!(log.contains(&reason), "{log}");
    witness.check(&mut first);
    // The lock is released when the first process dies, even by SIGKILL.
    first.kill();
    second.restart();
    witness.check(&mut second);
}

#[test]
fn a_data_directory_of_etcd_is_refused_and_left_untouched() {
    let mut member = Member::unstarted(&portable(), &[]);
    let data = member.data_directory();
    std::fs::create_dir_all(data.join("member/snap")).unwrap();
    std::fs::create_dir_all(data.join("member/wal")).unwrap();
    std::fs::write(data.join("member/snap/db"), [7; 4096]).unwrap();
    std::fs::write(data.join("member/wal/0000000000000000-0000000000000000.wal"), b"x").unwrap();
    let before = tree(&data);
    let log = refused(&mut member);
    assert!(log.contains("belongs to etcd (it contains member/)"), "{log}");
    assert_eq!(tree(&data), before);
    assert_eq!(std::fs::read_dir(&data).unwrap().count(), 1, "something was added");
}

/// A missing WAL must not be treated as a first start, because it holds votes and acknowledged
/// writes.
#[test]
fn a_missing_wal_is_detected_before_anything_is_created() {
    let folder = tempfile::TempDir::new().unwrap();
    let (wal, away) = (folder.path().join("wal"), folder.path().join("away"));
    let flag = format!("--wal-dir={}", wal.display());
    let mut member = Member::start(&portable(), &[&flag]);
    let mut witness = Witness::start(&member);
    member.kill();
    // The WAL's disk is not mounted.
    std::fs::rename(&wal, &away).unwrap();
    std::fs::create_dir(&wal).unwrap();
    let log = refused(&mut member);
    assert!(log.contains("the log of this member is missing") && log.contains("wal-0"), "{log}");
    assert_eq!(std::fs::read_dir(&wal).unwrap().count(), 0, "something was made");
    // The WAL's own directory is an empty mount point.
    std::fs::create_dir(wal.join("wal-0")).unwrap();
    let log = refused(&mut member);
    assert!(log.contains("the log of this member is missing"), "{log}");
    // The flag was forgotten.
    member.add_flag("--wal-dir=");
    let log = refused(&mut member);
    assert!(log.contains("the log of this member is missing"), "{log}");
    assert!(!member.data_directory().join("wal-0").exists());
    // With the right path, the member starts.
    member.add_flag(&format!("--wal-dir={}", away.display()));
    member.restart();
    witness.check(&mut member);
}

/// Every flag in kubeadm's etcd manifest is accepted, so the start fails only on the missing
/// certificates.
#[test]
fn a_kubeadm_manifest_without_its_certificates_is_refused_by_their_name() {
    let folder = tempfile::TempDir::new().unwrap();
    let data = folder.path().join("etcd");
    let data_flag = format!("--data-dir={}", data.display());
    let manifest = [
        "--advertise-client-urls=https://10.0.0.5:2379",
        "--cert-file=/etc/kubernetes/pki/etcd/server.crt",
        "--client-cert-auth=true",
        data_flag.as_str(),
        "--initial-advertise-peer-urls=https://10.0.0.5:2380",
        "--initial-cluster=node-1=https://10.0.0.5:2380",
        "--key-file=/etc/kubernetes/pki/etcd/server.key",
        "--listen-client-urls=https://127.0.0.1:2379,https://10.0.0.5:2379",
        "--listen-metrics-urls=http://127.0.0.1:2381",
        "--listen-peer-urls=https://10.0.0.5:2380",
        "--name=node-1",
        "--peer-cert-file=/etc/kubernetes/pki/etcd/peer.crt",
        "--peer-client-cert-auth=true",
        "--peer-key-file=/etc/kubernetes/pki/etcd/peer.key",
        "--peer-trusted-ca-file=/etc/kubernetes/pki/etcd/ca.crt",
        "--snapshot-count=10000",
        "--trusted-ca-file=/etc/kubernetes/pki/etcd/ca.crt",
    ];
    let newer = ["--feature-gates=InitialCorruptCheck=true", "--watch-progress-notify-interval=5s"];
    let older = [
        "--experimental-initial-corrupt-check=true",
        "--experimental-watch-progress-notify-interval=5s",
    ];
    for version_flags in [newer, older] {
        let output =
            Command::new(corestone_binary()).args(manifest).args(version_flags).output().unwrap();
        let text = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success(), "it started: {text}");
        let is_named = text.contains("/etc/kubernetes/pki/etcd/") && text.contains("TLS");
        assert!(is_named, "{text}");
        assert!(!data.exists(), "a refused start made its directory");
    }
}

#[test]
fn no_directory_is_created_under_a_path_with_stray_characters() {
    let base = tempfile::tempdir().unwrap();
    let mut member = Member::start(&portable(), &["--cores=1"]);
    let (ctl, backup) = (Tool::ctl(&member), member.data_directory().with_file_name("saved.db"));
    ctl.ok("put key kept");
    ctl.ok(&format!("snapshot save {}", backup.display()));
    member.terminate();
    let start = [
        format!("--listen-client-urls={}", member.client_url()),
        format!("--advertise-client-urls={}", member.client_url()),
        format!("--listen-peer-urls={}", member.peer_url()),
    ];
    let restore = ["snapshot", "restore", backup.to_str().unwrap()].map(str::to_owned);
    for path in
        ["store\r", "store # the fast disk", "store ", "\"store\"", "~/store", "$DISK/store"]
    {
        for (words, flag) in
            [&restore, &start].into_iter().flat_map(|it| [(it, "data"), (it, "wal")])
        {
            let mut command = Command::new(corestone_binary());
            command.current_dir(base.path()).args(words).arg(format!("--{flag}-dir={path}"));
            Running::start(&mut command).ends_with(1, "does not exist, and its path");
            assert_eq!(base.path().read_dir().unwrap().count(), 0, "{command:?}");
        }
    }
    let odd = base.path().join("store # the fast disk\r");
    std::fs::rename(member.data_directory(), &odd).unwrap();
    member.add_flag(&format!("--data-dir={}", odd.display()));
    member.restart();
    assert_eq!(ctl.ok("get key --print-value-only"), "kept\n");
}
