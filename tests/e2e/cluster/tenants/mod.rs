//! Tests what the operator of a cluster sets for its tenants: their credentials and their limits.

mod credentials;
mod limits;
mod protection;

use kit::http;
use kit::process::Member;
use serde_json::Value;

use crate::corestone;
use crate::query::{WAIT, ctl};

const OPERATOR: &str = "--user=root:cluster";

/// Starts a member with several cores and the fixed keyspace `events`.
fn start(flags: &[&str]) -> Member {
    let mut member =
        Member::unstarted(&corestone(), &[&["--bcrypt-cost=4", "--cores=3"], flags].concat());
    member.add_fixed_keyspace("events");
    member.restart();
    member
}

/// The path of a file beside the member's data directory.
fn path(member: &Member, name: &str) -> String {
    member.data_directory().with_file_name(name).display().to_string()
}

/// The flag that gives root this password.
fn password(member: &Member, password: &str) -> String {
    let file = path(member, &format!("{password}.password"));
    std::fs::write(&file, format!("{password}\n")).unwrap();
    format!("--root-password-file={file}")
}

fn try_run(member: &Member, words: &str) -> Result<String, String> {
    ctl(member).run(words).result()
}

#[track_caller]
fn run(member: &Member, words: &str) -> String {
    try_run(member, words).expect(words)
}

#[track_caller]
fn refused(member: &Member, words: &str, reason: &str) {
    let error = try_run(member, words).expect_err(words);
    assert!(error.contains(reason), "{words}: {error}");
}

fn protect(member: &Member) {
    for words in ["user add root:cluster", "user grant-role root root", "auth enable"] {
        run(member, words);
    }
}

/// Calls the JSON gateway of a keyspace, on a new connection.
fn post(member: &Member, (keyspace, token): (&str, &str), path: &str, body: &str) -> Value {
    let url = if keyspace == "events" { member.keyspace_url() } else { member.client_url() };
    let headers = format!("Authorization: {token}\r\ncorestone-keyspace: {keyspace}\r\n");
    http::post(&url, &format!("/v3/{path}"), &headers, body).json()
}

#[track_caller]
fn log_in(member: &Member, keyspace: &str, password: &str) -> String {
    let body = format!(r#"{{"name":"root","password":"{password}"}}"#);
    let response = post(member, (keyspace, ""), "auth/authenticate", &body);
    response["token"].as_str().unwrap_or_else(|| panic!("{response}")).to_owned()
}

/// Waits until `keyspace status` has `text`.
#[track_caller]
fn wait_for_status(member: &Member, name: &str, text: &str) {
    WAIT.until(text, || match try_run(member, &format!("{OPERATOR} keyspace status {name}")) {
        Ok(status) if status.contains(text) => Ok(()),
        other => Err(other),
    });
}
