//! Tests a running member whose files are deleted or replaced, and that ordinary life is not taken for that.

use std::fs::{create_dir, remove_dir_all, remove_file, rename};
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use kit::grpc::{Client, Method};
use kit::http;
use kit::process::{Cluster, Member, Mount, Program};
use kit::runtime::{block_on, with_timeout};
use kit::tool::{Outcome, Tool};

use crate::directory::tree;
use crate::{TIMEOUT, enable_auth, portable};

const NOTICED: &str = "a file of this member was deleted or replaced";
const REFUSED: &str = "this member's files were deleted or replaced";
const NOTICE_TIME_MAX: Duration = Duration::from_secs(1);

fn status(member: &Member, path: &str) -> u16 {
    http::get(&member.client_url(), path).status
}

fn put_large(ctl: &Tool) -> Outcome {
    ctl.run(&format!("put large < {}", "x".repeat(1 << 20)))
}

/// The files of a directory whose names end in `.extension`, sorted.
fn files_in(directory: &Path, extension: &str) -> Vec<PathBuf> {
    let paths = std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let mut paths: Vec<_> = paths.filter(|it| it.extension() == Some(extension.as_ref())).collect();
    paths.sort();
    paths
}

/// Puts a copy in the directory's place, and keeps the original beside it.
fn replace_with_copy(directory: &Path) {
    let (copy, moved) = (directory.with_extension("copy"), directory.with_extension("moved"));
    Outcome::checked(Command::new("cp").arg("-a").arg(directory).arg(&copy));
    rename(directory, moved).and_then(|()| rename(copy, directory)).unwrap();
}

/// Writes until the member refuses that. No write that began a second after the call may succeed.
fn write_until_refused(ctl: &Tool) -> Outcome {
    let lost = Instant::now();
    loop {
        let began = lost.elapsed();
        match ctl.run("put late 1") {
            outcome if !outcome.is_success() => return outcome,
            _ => assert!(began < NOTICE_TIME_MAX, "a write was acknowledged after {began:?}"),
        }
    }
}

/// The member goes on to fill WAL segments while its directory disappears.
pub fn last_copy(program: &Program) {
    let mut member = Member::start(program, &["--cores=2", "--bcrypt-cost=4"]);
    Tool::ctl(&member).ok("keyspace create orders --shards=2");
    enable_auth(&member.client_url(), "secret");
    let ctl = Tool::ctl(&member).with("--user=root:secret");
    ctl.ok("put key kept");
    ctl.ok("--keyspace=orders put order kept");
    let data = member.data_directory();
    std::thread::scope(|scope| {
        scope.spawn(|| (0..200).all(|_| put_large(&ctl).is_success()));
        ctl.wait_for("get large --keys-only", "large");
        // The member may add a segment meanwhile.
        crate::WAIT.until("the directory is deleted", || remove_dir_all(&data));
        write_until_refused(&ctl);
    });
    ctl.run("put key lost").fails_with("snapshot save");
    ctl.run("keyspace drop orders --yes").fails_with(REFUSED);
    ctl.run("--keyspace=orders put order lost").fails_with(REFUSED);
    let probes = ["/health", "/readyz", "/livez", "/health?serializable=true"];
    assert_eq!(probes.map(|path| status(&member, path)), [503, 503, 200, 200]);
    assert!(member.log().wait_for("save a backup", TIMEOUT).is_some());

    let [default, orders] = ["default.db", "orders"].map(|it| data.with_file_name(it));
    let (default, orders) = (default.display(), orders.display());
    ctl.ok(&format!("snapshot save {default}"));
    ctl.ok(&format!("--keyspace=orders snapshot save {orders}"));
    member.terminate();
    assert!(!data.exists(), "the member has created its directory again");
    let peer = member.peer_url();
    let flags = format!("--initial-advertise-peer-urls={peer} --initial-cluster=default={peer}");
    let restore = format!("snapshot restore {default} --data-dir={} {flags}", data.display());
    Tool::corestone().ok(&restore);
    member.restart();
    ctl.ok(&format!("keyspace restore orders {orders}"));
    assert_eq!(ctl.ok("get key --print-value-only"), "kept\n");
    assert_eq!(ctl.ok("--keyspace=orders get order --print-value-only"), "kept\n");
}

/// A backup may need a token, and each token is a log entry.
#[test]
fn logins_outlast_the_last_wal_segment() {
    let member = Member::start(&portable(), &["--cores=1", "--bcrypt-cost=4"]);
    // With this name, a few logins fill a segment.
    let login = format!(r#"{{"name":"{}","password":"secret"}}"#, "x".repeat(1_000_000));
    let post = |path: &str| {
        assert_eq!(http::post(&member.client_url(), path, "", &login).status, 200);
    };
    post("/v3/auth/user/add");
    enable_auth(&member.client_url(), "secret");
    wait_for_spare_segment(&member.data_directory());
    remove_dir_all(member.data_directory()).unwrap();
    let has_segment_in_memory = || {
        let files = std::fs::read_dir(format!("/proc/{}/fd", member.process_id())).unwrap();
        let mut targets = files.filter_map(|it| it.ok()?.path().read_link().ok());
        targets.any(|it| it.to_string_lossy().starts_with("/memfd:wal"))
    };
    assert!((0..200).any(|_| {
        post("/v3/auth/authenticate");
        has_segment_in_memory()
    }));
    post("/v3/auth/authenticate");
}

#[test]
fn the_loss_of_any_file_that_a_start_needs_stops_the_writes() {
    let losses: [fn(&Path, &Path); 6] = [
        |_, wal| remove_dir_all(wal).unwrap(),
        |_, wal| files_in(&wal.join("wal-0"), "wal").iter().for_each(|it| remove_file(it).unwrap()),
        |_, wal| replace_with_copy(wal),
        |data, _| remove_file(data.join("default.pages")).unwrap(),
        |data, _| remove_file(data.join("corestone.json")).unwrap(),
        |data, _| remove_dir_all(data.join("groups")).unwrap(),
    ];
    for lose in losses {
        let mut member = Member::unstarted(&portable(), &["--cores=1"]);
        let (data, wal) = (member.data_directory(), member.data_directory().with_file_name("wal"));
        member.add_flag(&format!("--wal-dir={}", wal.display()));
        member.restart();
        let ctl = Tool::ctl(&member);
        ctl.ok("keyspace create orders");
        ctl.ok("--keyspace=orders put key 1");
        wait_for_spare_segment(&wal);
        ctl.ok("endpoint health");
        lose(&data, &wal);
        write_until_refused(&ctl);
        ctl.run("endpoint health").fails_with(REFUSED);
        assert_eq!([status(&member, "/health"), status(&member, "/livez")], [503, 200]);
    }
}

/// Until it has one, an idle member changes its WAL directory.
fn wait_for_spare_segment(wal: &Path) {
    crate::WAIT.until("a spare segment", || 2 <= files_in(&wal.join("wal-0"), "wal").len());
}

#[test]
fn a_member_leaves_the_replacement_of_its_directory_alone() {
    let mut member = Member::start(&portable(), &["--cores=1"]);
    let (ctl, data) = (Tool::ctl(&member), member.data_directory());
    ctl.ok("put key kept");
    wait_for_spare_segment(&data);
    // A checkpoint during the copy would leave the copied WAL behind the copied pages.
    member.pause();
    replace_with_copy(&data);
    let replacement = tree(&data);
    member.resume();
    assert!(!(0..200).all(|_| put_large(&ctl).is_success()));
    member.terminate();
    assert!(tree(&data) == replacement);
    member.restart();
    assert_eq!(ctl.ok("get key --print-value-only"), "kept\n");
}

/// The lines that a watch gets after its creation.
fn watch_through_gateway(member: &Member) -> impl Iterator<Item = String> + use<> {
    let address = member.client_url().replace("http://", "");
    let (mut socket, body) =
        (TcpStream::connect(&address).unwrap(), r#"{"create_request":{"key":"a2V5"}}"#);
    let head = format!("Host: {address}\r\nContent-Length: {}", body.len());
    write!(socket, "POST /v3/watch HTTP/1.1\r\n{head}\r\n\r\n{body}").unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    let mut lines = BufReader::new(socket).lines().map(Result::unwrap);
    assert!(lines.any(|line| line.contains(r#""created":true"#)));
    lines
}

#[test]
fn a_member_with_peers_withdraws_and_returns_with_its_directory() {
    let mut cluster = Cluster::start(&portable(), 3, &["--cores=2"]);
    let other = Tool::ctl(cluster.member(1));
    other.ok("keyspace create orders --shards=3");
    other.ok("cluster check --wait=30s");
    let member = cluster.member(0);
    let (data, moved) = (member.data_directory(), member.data_directory().with_extension("moved"));
    let mut gateway = watch_through_gateway(member);
    block_on(async {
        let client = Client::connect(&member.client_url()).await;
        let requests = [
            ("Watch.Watch", r#"create_request { key: "key" }"#),
            ("Lease.LeaseKeepAlive", "ID: 1"),
        ];
        let mut streams = Vec::new();
        for (method, request) in requests {
            let mut stream = client.open(&Method::named(method), &Vec::new());
            stream.send(request).await;
            with_timeout(stream.receive()).await.unwrap().unwrap();
            streams.push(stream);
        }
        rename(&data, &moved).unwrap();
        for mut stream in streams {
            let end = with_timeout(stream.receive()).await.unwrap().unwrap_err();
            assert_eq!(end.message(), "etcdserver: server stopped");
        }
    });
    assert!(gateway.any(|line| line.contains("etcdserver: server stopped")));
    let ctl = Tool::ctl_within(member, NOTICE_TIME_MAX);
    write_until_refused(&ctl);
    assert!(!ctl.run("endpoint health").is_success());
    assert!(member.log().wait_for("stop it and replace it", TIMEOUT).is_some());
    assert!(!ctl.run("get key").is_success());
    assert_eq!(["/health", "/readyz", "/livez"].map(|path| status(member, path)), [503, 503, 200]);
    other.wait_for("put key later", "OK");
    (0..12).for_each(|key| other.wait_for(&format!("--keyspace=orders put {key} later"), "OK"));
    let range = http::post(
        &member.client_url(),
        "/v3/kv/range",
        "",
        r#"{"key":"a2V5","serializable":true}"#,
    );
    assert!(range.status == 200 && !range.text.contains("kvs"), "{}", range.text);
    member.terminate();
    rename(&moved, &data).unwrap();
    member.restart();
    assert_eq!(Tool::ctl(member).ok("get key --print-value-only"), "later\n");
}

/// Deletes the directories of all members, and restores what the first one then saves.
fn assert_saved_after_deletion(cluster: &mut Cluster) {
    for member in cluster.members() {
        crate::WAIT.until("the directory is deleted", || remove_dir_all(member.data_directory()));
    }
    for member in cluster.members() {
        assert!(member.log().wait_for("save a backup", TIMEOUT).is_some());
    }
    let member = cluster.member(0);
    let all = member.data_directory().with_file_name("all").display().to_string();
    // Only a quorum has the keyspaces' settings, so the command saves the rest and fails.
    Tool::ctl(member).run(&format!("snapshot save --all {all}")).fails_with("settings");
    assert!((0..cluster.size()).all(|number| cluster.member(number).is_running()));

    let mut restored = Member::unstarted(&portable(), &["--cores=1"]);
    let (data, peer) = (restored.data_directory(), restored.peer_url());
    let flags = format!("--data-dir={} --initial-advertise-peer-urls={peer}", data.display());
    Tool::corestone().ok(&format!("snapshot restore {all} {flags}"));
    restored.restart();
    let ctl = Tool::ctl(&restored);
    ctl.ok(&format!("keyspace restore --all {all}"));
    assert_eq!(ctl.ok("get key --print-value-only"), "kept\n");
    assert_eq!(ctl.ok("--keyspace=orders get order --print-value-only"), "kept\n");
}

fn start_with_keys(size: usize) -> Cluster {
    let mut cluster = Cluster::start(&portable(), size, &["--cores=1"]);
    let ctl = Tool::ctl(cluster.member(0));
    ctl.ok("keyspace create orders --shards=2");
    ctl.ok("--keyspace=orders put order kept");
    ctl.ok("put key kept");
    cluster
}

#[test]
fn members_that_all_lose_their_files_serve_backups() {
    assert_saved_after_deletion(&mut start_with_keys(3));
}

#[test]
fn a_member_whose_other_voter_never_started_serves_backups() {
    let mut cluster = start_with_keys(1);
    let url = cluster.candidate().peer_url();
    let voter = format!(r#"{{"peerURLs":["{url}"]}}"#);
    let added = http::post(&cluster.client_url(0), "/v3/cluster/member/add", "", &voter).body();
    assert!(added.contains(&url), "{added}");
    assert_saved_after_deletion(&mut cluster);
}

/// Has a member do all that changes its own files. The first loss that it reports must be a real one.
fn assert_quiet_in(data: &Path) {
    let flag = format!("--data-dir={}", data.display());
    let member = Member::start(&portable(), &["--cores=1", &flag]);
    let (ctl, wal) = (Tool::ctl(&member), data.join("wal-0"));
    for _ in 0..2 {
        ctl.ok("keyspace create orders --shards=2");
        ctl.ok("--keyspace=orders put key 1");
        ctl.ok("keyspace drop orders --yes");
    }
    let first = files_in(&wal, "wal").remove(0);
    let put = format!(r#"{{"key":"eHh4","value":"{}"}}"#, "eHh4".repeat(400_000));
    let is_released = |_| {
        assert_eq!(http::post(&member.client_url(), "/v3/kv/put", "", &put).status, 200);
        !first.exists()
    };
    assert!((0..300).any(is_released));
    ctl.ok("defrag");
    ctl.ok(&format!("snapshot save {}", member.data_directory().with_file_name("saved").display()));
    remove_file(data.join("lock")).unwrap();
    // The files are compared in the order of their paths, in which this one is the last.
    let last = files_in(&wal, "wal").pop().unwrap();
    remove_file(&last).unwrap();
    let line = member.log().wait_for(NOTICED, TIMEOUT).expect("the loss is noticed");
    assert!(line.contains(last.to_str().unwrap()), "{line}");
}

#[test]
fn ordinary_life_behind_a_symbolic_link_is_no_loss() {
    let base = tempfile::tempdir().unwrap();
    let [real, link] = ["real", "link"].map(|name| base.path().join(name));
    create_dir(&real).and_then(|()| symlink(&real, &link)).unwrap();
    assert_quiet_in(&link);
}

#[test]
fn ordinary_life_in_a_bind_mount_of_an_overlay_is_no_loss() {
    let base = tempfile::tempdir().unwrap();
    let at = |name: &str| base.path().join(name);
    for name in ["lower", "lower/data", "upper", "merged", "bound"] {
        create_dir(at(name)).unwrap();
    }
    // With layers on two file systems, a file's device differs from its directory's.
    let Some(_upper) = Mount::tmpfs("1g", &at("upper")) else { return };
    create_dir(at("upper/files")).and_then(|()| create_dir(at("upper/work"))).unwrap();
    let layers = base.path().display();
    let options = format!(
        "lowerdir={layers}/lower,upperdir={layers}/upper/files,workdir={layers}/upper/work"
    );
    let overlay = Mount::make(&["-t", "overlay", "-o", &options, "overlay"], &at("merged"));
    let Some(_overlay) = overlay else { return };
    let bound = Mount::make(&["--bind", at("merged/data").to_str().unwrap()], &at("bound"));
    let Some(_bound) = bound else { return };
    assert_quiet_in(&at("bound"));
}
