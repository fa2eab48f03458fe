//! Tests that an unchanged etcdctl reaches a keyspace through its TLS server name, and that its
//! connection moves between cores with its TLS state.
//!
//! etcdctl takes the server name from the file name of a Unix socket, so links to one socket stand in
//! for DNS.

use std::io::{BufRead, BufReader};
use std::process::{Command, Output, Stdio};

use kit::ca::CertificateAuthority;
use kit::process::{Member, Program, etcdctl_binary};
use kit::scrape::metric;
use kit::tool::{Tool, binary_endpoint};
use rcgen::ExtendedKeyUsagePurpose;
use serde_json::json;
use shard::placement::OWNER_CONNECTIONS_FIRST;

/// The hosts of two keyspaces on different cores, of a sharded one, and of the default keyspace.
const HOSTS: [&str; 4] = ["a.keyspace.test", "b.keyspace.test", "wide.keyspace.test", "a.test"];
/// A host that names the default keyspace, and one that names a keyspace at one member.
const OTHER_HOSTS: [&str; 2] = ["default.keyspace.test", "a.keyspace.a.test"];

pub fn check(program: &Program) {
    let Some(tool) = etcdctl_binary("3.7") else { return };
    let ca = CertificateAuthority::new();
    let purposes = vec![ExtendedKeyUsagePurpose::ServerAuth];
    ca.sign_for_hosts("server", purposes, &["*.keyspace.test", "*.keyspace.a.test", "a.test"]);
    let mut member = Member::unstarted(program, &[]);
    let urls = format!("{},unixs://{}", member.client_url(), ca.path("socket").display());
    member.add_flag(&format!("--listen-client-urls={urls}"));
    member.add_flag(&format!("--cert-file={}", ca.path("server.pem").display()));
    member.add_flag(&format!("--key-file={}", ca.path("server.key").display()));
    member.add_flag("--cores=2");
    member.spawn();
    member.wait_until_ready().unwrap();
    for host in HOSTS.into_iter().chain(OTHER_HOSTS) {
        std::os::unix::fs::symlink(ca.path("socket"), ca.path(&format!("{host}:1"))).unwrap();
    }
    let etcdctl = |host: &str, arguments: &[&str]| {
        let mut command = Command::new(&tool);
        command.current_dir(ca.path("")).arg(format!("--endpoints=unixs://{host}:1"));
        command.args(["--cacert=ca.pem", "--dial-timeout=30s", "--command-timeout=30s"]);
        command.args(arguments);
        command
    };
    let run = |host: &str, arguments: &[&str]| etcdctl(host, arguments).output().unwrap();
    for arguments in [&["a"][..], &["b"], &["wide", "--shards=2"]] {
        keyspace_command(&member, &[&["create"], arguments].concat());
    }

    let (a, b, wide, default) = HOSTS.into();
    let crossed = metric(&member.client_url(), "corestone_cross_core_calls_total");
    let moved = metric(&member.client_url(), "corestone_connections_moved_total");
    let large = "x".repeat(100_000);
    for (host, value) in [(a, &*large), (b, "in b"), (default, "in default")] {
        assert_eq!(printed(run(host, &["put", "k", value])), "OK\n");
    }
    for (host, value) in [(a, &*large), (b, "in b"), (default, "in default")] {
        assert_eq!(printed(run(host, &["get", "k"])), format!("k\n{value}\n"), "{host}");
    }
    assert_eq!(metric(&member.client_url(), "corestone_cross_core_calls_total"), crossed);
    assert_eq!(metric(&member.client_url(), "corestone_connections_moved_total"), moved + 2);
    assert_failed(run(wide, &["get", "k"]), "the keyspace is sharded");

    // The last of these connections is served by the other core.
    let watches = [(); 1 + OWNER_CONNECTIONS_FIRST as usize].map(|()| {
        let mut watch = etcdctl(b, &["watch", "k", "--rev=1"]);
        let mut watch = watch.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let mut events = BufReader::new(watch.stdout.take().unwrap()).lines();
        assert_eq!(events.nth(2).unwrap().unwrap(), "in b");
        (watch, events)
    });
    assert!(crossed < metric(&member.client_url(), "corestone_cross_core_calls_total"));
    keyspace_command(&member, &["drop", "b", "--yes"]);
    let unknown = &api::status::KEYSPACE_NOT_FOUND.message;
    for (watch, _events) in watches {
        assert_failed(watch.wait_with_output().unwrap(), unknown);
    }
    assert_failed(run(b, &["get", "k"]), unknown);
    check_member_urls(&mut member, run);
}

/// The URLs that a client is given have the host name that chose its keyspace.
fn check_member_urls(member: &mut Member, run: impl Fn(&str, &[&str]) -> Output) {
    assert_failed(run(HOSTS[0], &["member", "list"]), "no member advertises a URL");
    member.terminate();
    member.add_flag("--advertise-client-urls=http://a.test:1,https://a.test:2");
    member.restart();
    let first_member = |host: &str, arguments: &[&str]| {
        let json = printed(run(host, &[&["member", "--write-out=json"], arguments].concat()));
        serde_json::from_str::<serde_json::Value>(&json).unwrap()["members"][0].take()
    };
    for host in [HOSTS[0], OTHER_HOSTS[0], OTHER_HOSTS[1]] {
        assert_eq!(
            first_member(host, &["list"])["clientURLs"],
            json!([format!("https://{host}:2")])
        );
    }
    let listed = first_member("a.test", &["list"]);
    assert_eq!(listed["clientURLs"], json!(["http://a.test:1", "https://a.test:2"]));
    let id = format!("{:x}", listed["ID"].as_u64().unwrap());
    let updated = first_member(OTHER_HOSTS[0], &["update", &id, "--peer-urls", &member.peer_url()]);
    assert_eq!(updated["clientURLs"], json!(["https://default.keyspace.test:2"]));
}

fn keyspace_command(member: &Member, arguments: &[&str]) {
    let ctl = Tool::plain_ctl(&format!("http://{}", binary_endpoint(member)));
    ctl.with("keyspace").run_words(arguments).succeeds();
}

#[track_caller]
fn printed(output: Output) -> String {
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[track_caller]
fn assert_failed(output: Output, reason: &str) {
    let has_reason = String::from_utf8_lossy(&output.stderr).contains(reason);
    assert!(has_reason && !output.status.success(), "{output:?}");
}
