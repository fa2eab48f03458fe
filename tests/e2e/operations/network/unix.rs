//! Tests Unix sockets, with and without TLS, in every kind of URL.

use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Command;

use serde_json::json;

use super::*;

fn connect_unix(path: impl AsRef<Path>) -> UnixStream {
    let stream = UnixStream::connect(path).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream
}

/// Runs a member in the folder of its CA, where its relative socket paths then are.
fn run_beside_ca(command: &mut Command) {
    let mut arguments = command.get_args().map(|argument| argument.to_str().unwrap());
    let ca = arguments.find_map(|argument| argument.split_once("trusted-ca-file=")).unwrap().1;
    let folder = Path::new(ca).parent().unwrap().to_owned();
    command.current_dir(folder);
}

#[test]
fn client_and_metrics_sockets_survive_a_crash_and_are_removed_at_exit() {
    let ca = authority(&["localhost"]);
    let path = |name: &str| ca.path(name).display().to_string();
    let urls = format!("unixs://localhost:0,unix://{0},unixs:{0}", path("both"));
    let mut member = member(&CORESTONE, "m", &tls_flags(&ca, ""));
    member.add_flag(&format!("--listen-client-urls={urls}"));
    member.add_flag(&format!("--advertise-client-urls={urls}"));
    member.add_flag("--listen-metrics-urls=unix://metrics");
    member.set_command_hook(run_beside_ca);
    member.restart();
    member.kill();
    assert!(ca.path("both").exists());
    member.restart();

    assert_healthy(with_tls(&ca, "localhost", connect_unix(path("localhost:0"))));
    assert_healthy(with_tls(&ca, "localhost", connect_unix(path("both"))));
    assert_healthy(connect_unix(path("metrics")));
    let list = call(connect_unix(path("both")), "/v3/cluster/member/list", "{}");
    assert_eq!(list["members"][0]["clientURLs"].as_array().unwrap().len(), 3);
    assert!(request(connect_unix(path("localhost:0")), "/health", "").contains("400 Bad Request"));
    logged(&member, r#""remote-addr":"@""#);

    member.terminate();
    assert!(["localhost:0", "both", "metrics"].iter().all(|name| !ca.path(name).exists()));
}

#[test]
fn members_bootstrap_join_and_move_over_unix_sockets() {
    let ca = authority(&["localhost", "m2.sock"]);
    let absolute = |scheme: &str, name: &str| format!("{scheme}://{}", ca.path(name).display());
    let urls =
        ["unixs://localhost:1".to_owned(), absolute("unixs", "m2.sock"), "unix://m:3".into()];
    let listen_at = |member: &mut Member, url: &str| {
        member.add_flag(&format!("--listen-peer-urls={url}"));
        member.add_flag(&format!("--initial-advertise-peer-urls={url}"));
    };
    let entries = [0, 1, 2].map(|n| format!("m{n}={}", urls[n]));
    let mut members = [0, 1, 2].map(|n| {
        let mut member = member(&CORESTONE, &format!("m{n}"), &tls_flags(&ca, "peer-"));
        listen_at(&mut member, &urls[n]);
        member.add_flag(&format!("--peer-client-cert-auth={}", urls[n].starts_with("unixs:")));
        member.add_flag("--strict-reconfig-check=false");
        member.set_initial_cluster(&entries[..=n.max(1)].join(","), n == 2);
        member.set_command_hook(run_beside_ca);
        member
    });
    start_all(&mut members[..2]);
    let first = members[0].client_url();
    let call = |path, body: Value| call(connect(address_of(&first)), path, &body.to_string());

    let added = call("/v3/cluster/member/add", json!({"peerURLs": [urls[2]]}));
    members[2].restart();

    let moved = absolute("unix", "moved");
    call("/v3/cluster/member/update", json!({"ID": added["member"]["ID"], "peerURLs": [moved]}));
    members[2].kill();
    listen_at(&mut members[2], &moved);
    members[2].restart();
    assert_healthy(connect(address_of(&members[2].client_url())));
    let list = call("/v3/cluster/member/list", json!({}));
    assert!(list.to_string().contains(&moved), "{list}");
}
