//! Starts the real binary to test a member's first start and its restarts: which flags are refused,
//! what is stored, and what is ignored later.
//!
//! Where etcd 3.7 rejects the same flags, the error texts and exit codes must be etcd's.

#![allow(clippy::unwrap_used, reason = "a step of a test that fails ends it")]

#[path = "bootstrap/directions.rs"]
mod directions;
#[path = "../../tests/kit/ports.rs"]
mod ports;
#[path = "../../tests/kit/skip.rs"]
mod skip;

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, ChildStderr, Command, Stdio};

use ports::{Occupied, free_port};

/// Returns two free ports: one for clients and one for peers.
fn ports() -> [u16; 2] {
    [free_port(), free_port()]
}

fn url(port: u16) -> String {
    format!("http://127.0.0.1:{port}")
}

/// Builds the command for a member named `a` with this data directory and extra flags.
fn command(directory: &Path, [client, peer]: [u16; 2], flags: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_corestone"));
    command
        .arg("--name=a")
        .arg(format!("--data-dir={}", directory.display()))
        .arg(format!("--listen-client-urls={}", url(client)))
        .arg(format!("--advertise-client-urls={}", url(client)))
        .arg(format!("--listen-peer-urls={}", url(peer)))
        .arg(format!("--initial-advertise-peer-urls={}", url(peer)))
        .arg("--io-driver=portable")
        .args(flags)
        .env_clear()
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped());
    command
}

/// A member that is serving clients. It is killed when dropped.
struct Serving {
    child: Child,
    stderr: BufReader<ChildStderr>,
    /// The log output read so far.
    log: String,
}

impl Serving {
    fn start(directory: &Path, ports: [u16; 2], flags: &[&str]) -> Serving {
        Serving::run(&mut command(directory, ports, flags))
    }

    fn run(command: &mut Command) -> Serving {
        let mut child = command.spawn().unwrap();
        let stderr = BufReader::new(child.stderr.take().unwrap());
        let mut serving = Serving { child, stderr, log: String::new() };
        serving.read_until("ready to serve client requests");
        serving
    }

    fn read_until(&mut self, part: &str) {
        while !self.log.contains(part) {
            let size = self.stderr.read_line(&mut self.log).unwrap();
            assert!(0 < size, "the member exited before logging {part:?}:\n{}", self.log);
        }
    }
}

impl Drop for Serving {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Runs a member until it exits by itself. Returns its exit code and standard error.
fn run_to_exit(directory: &Path, ports: [u16; 2], flags: &[&str]) -> (i32, String) {
    let output = command(directory, ports, flags).output().unwrap();
    (output.status.code().unwrap(), String::from_utf8(output.stderr).unwrap())
}

fn identity(directory: &Path) -> serde_json::Value {
    let text = std::fs::read_to_string(directory.join("corestone.json")).unwrap();
    serde_json::from_str(&text).unwrap()
}

#[test]
fn contradictory_flags_fail_bootstrap_and_leave_no_identity() {
    let base = tempfile::tempdir().unwrap();
    let ports = ports();
    let own = url(ports[1]);
    for (cluster, code, text) in [
        (
            format!("b={own}"),
            1,
            "couldn't find local name \"a\" in the initial cluster configuration".to_owned(),
        ),
        (
            "a=http://127.0.0.1:9".to_owned(),
            1,
            format!(
                "--initial-cluster has a=http://127.0.0.1:9 but missing from \
                 --initial-advertise-peer-urls={own}"
            ),
        ),
        (
            format!("a={own},b={own}"),
            1,
            format!("initial cluster a={own},b={own} has duplicate url"),
        ),
        (
            format!("a={own},b=foo"),
            1,
            "error setting up initial cluster: URL scheme must be http, https, unix, or unixs: foo"
                .to_owned(),
        ),
    ] {
        let cluster = format!("--initial-cluster={cluster}");
        let (found, log) = run_to_exit(base.path(), ports, &[&cluster]);
        assert_eq!(found, code, "{log}");
        assert!(log.contains(&text), "{cluster}: {log}");
        assert!(!base.path().join("corestone.json").exists());
    }
    let (code, log) = run_to_exit(base.path(), ports, &["--initial-cluster-state=old"]);
    assert_eq!(code, 2);
    assert!(log.contains("invalid value \"old\" for flag -initial-cluster-state"), "{log}");
}

#[test]
fn a_failed_join_logs_the_urls_it_tried() {
    let base = tempfile::tempdir().unwrap();
    let ports = ports();
    let [other, _] = self::ports();
    let cluster = format!("--initial-cluster=a={},b={}", url(ports[1]), url(other));
    let (code, log) =
        run_to_exit(base.path(), ports, &[&cluster, "--initial-cluster-state=existing"]);
    assert_eq!(code, 1);
    let address = format!("\"address\":\"{}/members\"", url(other));
    assert!(log.contains("failed to get cluster response") && log.contains(&address), "{log}");
    let text = "cannot fetch cluster info from peer urls: could not retrieve cluster information \
                from the given URLs";
    assert!(log.contains(text), "{log}");
}

#[test]
fn a_restart_does_not_read_the_initial_cluster() {
    let base = tempfile::tempdir().unwrap();
    let ports = ports();
    let cluster = format!("--initial-cluster=a={}", url(ports[1]));
    let serving = Serving::start(base.path(), ports, &[&cluster]);
    TcpStream::connect(("127.0.0.1", ports[1])).expect("the peer port is open");
    assert!(serving.log.contains(&format!("\"initial-cluster\":\"a={}\"", url(ports[1]))));
    drop(serving);
    let first = identity(base.path());
    assert_eq!(first["birth"]["founder"][0]["name"], "a");
    let flags = ["--initial-cluster=x=nonsense", "--initial-cluster-state=existing"];
    drop(Serving::start(base.path(), ports, &flags));
    assert_eq!(identity(base.path()), first);
}

/// Like etcd, a member needs discovery only while it has no data.
#[test]
fn v2_discovery_is_refused_at_bootstrap_and_ignored_later() {
    let base = tempfile::tempdir().unwrap();
    let ports = ports();
    let data = base.path().join("data");
    let flag = "--discovery=http://127.0.0.1:9/token";
    let (code, log) = run_to_exit(&data, ports, &[flag]);
    assert!(code == 1 && log.contains("discovery"), "{log}");
    assert!(!data.join("corestone.json").exists());
    drop(Serving::start(&data, ports, &[]));
    let serving = Serving::start(&data, ports, &[flag]);
    assert!(serving.log.contains("discovery is ignored"), "{}", serving.log);
}

#[test]
fn left_over_discovery_flags_do_not_prevent_a_restart() {
    let base = tempfile::tempdir().unwrap();
    let ports = ports();
    let data = base.path().join("data");
    let srv = "--discovery-srv=example.invalid";
    let cluster = format!("--initial-cluster=a={}", url(ports[1]));
    let invalid = [&[srv, &cluster][..], &["--discovery-token=t"]];
    for flags in invalid {
        let (code, log) = run_to_exit(&data, ports, flags);
        assert!(code == 1 && log.contains("discovery-endpoints"), "{log}");
        assert!(!data.join("corestone.json").exists());
    }
    drop(Serving::start(&data, ports, &[]));
    let first = identity(&data);
    drop(Serving::start(&data, ports, &[srv]));
    for flags in invalid {
        let serving = Serving::start(&data, ports, flags);
        assert!(serving.log.contains("discovery is ignored"), "{}", serving.log);
    }
    assert_eq!(identity(&data), first);
}

#[test]
fn the_force_flag_raises_the_epoch_once_each_time_that_it_is_set() {
    let base = tempfile::tempdir().unwrap();
    let ports = ports();
    // The flag has no effect on a new directory, so the first epoch is 0.
    for epoch in 0..3 {
        for flags in [&["--force-new-cluster"][..], &["--force-new-cluster"], &[]] {
            drop(Serving::start(base.path(), ports, flags));
            assert_eq!(identity(base.path())["epoch"], epoch);
        }
    }
}

#[test]
fn an_explicit_peer_port_that_is_in_use_is_an_error() {
    let base = tempfile::tempdir().unwrap();
    let ports = ports();
    let _taken = Occupied::port(ports[1]).unwrap();
    let (code, log) = run_to_exit(base.path(), ports, &[]);
    assert_eq!(code, 1);
    assert!(log.contains(&format!("listen tcp 127.0.0.1:{}", ports[1])), "{log}");
    assert!(log.contains("choose a free port"), "{log}");
}

/// Wrong flags in a start that fails must leave no trace in the identity file.
#[test]
fn a_failed_start_does_not_change_the_identity() {
    let base = tempfile::tempdir().unwrap();
    let ports = ports();
    let keyspace = free_port();
    let taken = Occupied::port(ports[0]).unwrap();
    let typo = format!("--initial-cluster=a={},b=http://127.0.0.1:9", url(ports[1]));
    let named = |name: &str| format!("--listen-keyspace-urls={name}={}", url(keyspace));
    let refused = |flags: &[&str]| {
        let (code, log) = run_to_exit(base.path(), ports, flags);
        assert_eq!(code, 1);
        assert!(log.contains("listen tcp"), "{log}");
    };
    refused(&[&typo, &named("evnets"), "--auto-tls"]);
    assert!(!base.path().join("corestone.json").exists());
    drop(taken);
    drop(Serving::start(base.path(), ports, &[]));
    let first = identity(base.path());
    assert_eq!(first["birth"]["founder"].as_array().unwrap().len(), 1);

    let taken = Occupied::port(ports[0]).unwrap();
    refused(&["--force-new-cluster", &named("evnets")]);
    assert_eq!(identity(base.path()), first);
    drop(taken);
    // A start that fails on a corrupt page file does not change the identity either.
    let pages = base.path().join("default.pages");
    std::fs::rename(&pages, base.path().join("kept")).unwrap();
    std::fs::write(&pages, [7; 65536]).unwrap();
    let (code, log) = run_to_exit(base.path(), ports, &["--force-new-cluster", &named("evnets")]);
    assert!(code == 1 && log.contains("the page file"), "{log}");
    assert_eq!(identity(base.path()), first);
    std::fs::rename(base.path().join("kept"), &pages).unwrap();
    drop(Serving::start(base.path(), ports, &["--force-new-cluster", &named("events")]));
    let now = identity(base.path());
    assert_eq!((&now["epoch"], &now["hosted_keyspaces"][0]), (&1.into(), &"events".into()));
}

/// The fake peer reads the request and closes the connection without responding.
#[test]
fn joining_fails_if_the_peer_dies_before_responding() {
    let base = tempfile::tempdir().unwrap();
    let ports = ports();
    let other = TcpListener::bind("127.0.0.1:0").unwrap();
    let other_url = format!("http://{}", other.local_addr().unwrap());
    let cluster = format!("--initial-cluster=a={},b={other_url}", url(ports[1]));
    let state = "--initial-cluster-state=existing";
    let mut child = command(base.path(), ports, &[&cluster, state]).spawn().unwrap();
    let (mut stream, _) = other.accept().unwrap();
    let mut request = [0; 64];
    assert!(0 < stream.read(&mut request).unwrap());
    assert!(request.starts_with(b"GET /members HTTP/1.1\r\n"));
    drop((stream, other));
    assert_eq!(child.wait().unwrap().code(), Some(1));
}

/// A member must not use another member's WAL directory, whether or not that member is running.
#[test]
fn a_wal_directory_has_one_member() {
    let base = tempfile::tempdir().unwrap();
    let (first, second) = (base.path().join("first"), base.path().join("second"));
    let wal = format!("--wal-dir={}", base.path().join("wal").display());
    let serving = Serving::start(&first, ports(), &[&wal]);
    let (code, log) = run_to_exit(&second, ports(), &[&wal]);
    assert_eq!(code, 1);
    assert!(log.contains("holds the log of another member"), "{log}");
    drop(serving);
    assert_eq!(run_to_exit(&second, ports(), &[&wal]).0, 1);
    // A member that already has its own WAL elsewhere is refused too.
    drop(Serving::start(&second, ports(), &[]));
    assert_eq!(run_to_exit(&second, ports(), &[&wal]).0, 1);
    drop(Serving::start(&first, ports(), &[&wal]));
}

/// Clients that open as many connections as they can must leave the member enough file descriptors.
#[test]
fn clients_cannot_exhaust_the_file_descriptors() {
    let base = tempfile::tempdir().unwrap();
    let ports = ports();
    let member = command(base.path(), ports, &[]);
    let mut limited = Command::new("/bin/sh");
    limited.args(["-c", r#"ulimit -n 100 && exec "$0" "$@""#]).arg(member.get_program());
    limited.args(member.get_args()).env_clear().stdin(Stdio::null()).stderr(Stdio::piped());
    let mut serving = Serving::run(&mut limited);
    let connect = |port| TcpStream::connect(("127.0.0.1", port)).unwrap();
    let mut clients: Vec<_> = (0..150).map(|_| connect(ports[0])).collect();
    serving.read_until("rejecting clients");
    for (stream, path) in [(&mut clients[0], "/health"), (&mut connect(ports[1]), "/version")] {
        write!(stream, "GET {path} HTTP/1.1\r\nHost: m\r\nConnection: close\r\n\r\n").unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        assert!(response.contains("200 OK"), "{path}: {response}");
    }
    assert!(!serving.log.contains("out of file descriptors"), "{}", serving.log);
}

/// A member with one core, under the limit that `ulimit` sets with this option.
fn under_limit(directory: &Path, option: &str, limit_mib: u64) -> Command {
    let member = command(directory, ports(), &["--cores=1"]);
    let script = format!(r#"ulimit {option} {} && exec "$0" "$@""#, limit_mib << 10);
    let mut limited = Command::new("/bin/sh");
    limited.args(["-c", &script]).arg(member.get_program()).args(member.get_args());
    limited.env_clear().stdin(Stdio::null()).stderr(Stdio::piped());
    limited
}

/// The sizes are near those at which the allocator or the page file's map could take all that is left.
#[test]
fn a_member_starts_under_limits_on_its_address_space_and_its_data() {
    let base = tempfile::tempdir().unwrap();
    let sizes =
        [("-v", &[400, 600, 1_100, 4_300, 5_200, 9_300][..]), ("-d", &[48, 140, 160, 1_040])];
    for (option, limits_mib) in sizes {
        for limit_mib in limits_mib {
            let directory = base.path().join(format!("data{option}-{limit_mib}"));
            drop(Serving::run(&mut under_limit(&directory, option, *limit_mib)));
        }
    }
}

#[test]
fn a_member_that_cannot_start_under_a_limit_on_its_data_names_that_limit() {
    let base = tempfile::tempdir().unwrap();
    let output = under_limit(base.path(), "-d", 16).output().unwrap();
    let log = String::from_utf8(output.stderr).unwrap();
    assert!(!output.status.success() && log.contains("16 MiB of data (ulimit -d"), "{log}");
}

/// Mounts a small file system, which needs root.
#[test]
fn a_member_starts_on_a_disk_without_a_free_byte() {
    let base = tempfile::tempdir().unwrap();
    let mount = ["-t", "tmpfs", "-o", "size=400m", "corestone"];
    let mounted = Command::new("mount").args(mount).arg(base.path()).status();
    if !mounted.is_ok_and(|status| status.success()) {
        return skip::skip("tmpfs cannot be mounted");
    }
    let _mounted = Mounted(base.path());
    let data = base.path().join("data");
    let flags = ["--space-reserve-bytes=100000000"];
    drop(Serving::start(&data, ports(), &flags));
    let mut rest = std::fs::File::create(base.path().join("rest")).unwrap();
    for size_bytes in [1 << 20, 4096] {
        while rest.write_all(&vec![0; size_bytes]).is_ok() {}
    }
    drop(Serving::start(&data, ports(), &flags));
}

struct Mounted<'a>(&'a Path);

impl Drop for Mounted<'_> {
    fn drop(&mut self) {
        // Unmount lazily, because the member may still be exiting.
        let _ = Command::new("umount").arg("--lazy").arg(self.0).status();
    }
}
