//! Tests what the operator of a cluster sets for its tenants: their credentials and their limits.

mod credentials;
mod limits;

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Instant;

use ::tests::process::Member;
use serde_json::Value;

use crate::formats::ctl;
use crate::query::RETRY_INTERVAL;
use crate::{TIMEOUT, corestone};

const OPERATOR: &str = "--user=root:cluster";

/// Starts a member with several cores and the fixed keyspace `events`.
fn start(flags: &[&str]) -> Member {
    let mut member =
        Member::unstarted(&corestone(), &[&["--bcrypt-cost=4", "--cores=3"], flags].concat());
    member.add_keyspace("events");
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
    ctl(member, &Vec::from_iter(["--command-timeout=30s"].into_iter().chain(words.split(' '))))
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
    let mut stream = TcpStream::connect(url.trim_start_matches("http://")).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let request = format!(
        "POST /v3/{path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nAuthorization: {token}\r\n\
         corestone-keyspace: {keyspace}\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(request.as_bytes()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).expect(&response)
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
    let started_at = Instant::now();
    loop {
        let status = try_run(member, &format!("{OPERATOR} keyspace status {name}"));
        if status.as_ref().is_ok_and(|status| status.contains(text)) {
            return;
        }
        assert!(started_at.elapsed() < TIMEOUT, "{text:?} is not in {status:?}");
        std::thread::sleep(RETRY_INTERVAL);
    }
}
