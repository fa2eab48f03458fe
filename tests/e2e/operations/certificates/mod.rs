//! Tests the certificates and keys that a member accepts and refuses, how it reloads them, and that
//! etcd restores its backups. Where etcd is installed, the same cases run against it.

mod backups;
mod cases;
mod chains;
mod checkups;
mod flags;
mod handshake;
mod keys;
mod openssl;
mod reload;

use std::path::Path;

use kit::http;
use kit::process::{IoDriver, Member, Program, etcd};
use kit::wait::TIMEOUT;
use serde_json::Value;

const CORESTONE: Program = Program::Corestone(IoDriver::Portable);

/// corestone, and etcd if it is installed.
fn programs() -> Vec<Program> {
    [CORESTONE].into_iter().chain(etcd()).collect()
}

fn https(url: &str) -> String {
    url.replace("http://", "https://")
}

/// An unstarted member that elects itself quickly.
fn unstarted(program: &Program, flags: &[&str]) -> Member {
    let quick = ["--heartbeat-interval=20", "--election-timeout=200", "--bcrypt-cost=4"];
    let mut member = Member::unstarted(program, &[&quick, flags].concat());
    member.use_tmpfs();
    member
}

fn use_client_tls(member: &mut Member) {
    for flag in ["listen-client-urls", "advertise-client-urls"] {
        member.add_flag(&format!("--{flag}={}", https(&member.client_url())));
    }
}

fn use_peer_tls(member: &mut Member) {
    member.set_initial_cluster(&https(&member.initial_cluster_entry()), false);
    for flag in ["listen-peer-urls", "initial-advertise-peer-urls"] {
        member.add_flag(&format!("--{flag}={}", https(&member.peer_url())));
    }
}

/// Presents `NAME.pem` and `NAME.key`, and trusts `trusted`. `prefix` is empty or `peer-`.
fn use_files(member: &mut Member, prefix: &str, name: &Path, trusted: &Path) {
    let (chain, key) = (name.with_extension("pem"), name.with_extension("key"));
    for (flag, path) in [("cert", &*chain), ("key", &key), ("trusted-ca", trusted)] {
        member.add_flag(&format!("--{prefix}{flag}-file={}", path.display()));
    }
}

/// Waits for a log line with `text`, and returns it.
fn logged(member: &Member, text: &str) -> String {
    let line = member.log().wait_for(text, TIMEOUT);
    line.unwrap_or_else(|| panic!("no {text:?} in:\n{}", member.log().tail(20)))
}

/// Calls the JSON gateway of a member without TLS, and returns the response's body.
fn post(member: &Member, path: &str, token: &str, body: &Value) -> Value {
    let (path, headers) = (format!("/v3/{path}"), http::authorization(token));
    http::post(&member.client_url(), &path, &headers, &body.to_string()).json()
}
