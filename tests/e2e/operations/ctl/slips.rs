//! Tests that a user's slip does not succeed in silence.

use std::process::Command;

use kit::process::{corestone_binary, installed};
use kit::skip;
use kit::tool::{Outcome, Tool, member};

#[test]
fn input_without_a_password_creates_no_user() {
    let member = member(&[]);
    let ctl = Tool::ctl(&member);
    ctl.fails("user add anna --interactive=false", 128, "standard input ended before a password");
    assert_eq!(ctl.ok("user list"), "");
    ctl.ok("user add anna --interactive=false < secret");
    ctl.fails(
        "user passwd anna --interactive=false",
        128,
        "standard input ended before a password",
    );
}

#[test]
fn ignored_words_and_spaces_around_a_password_are_warned_of() {
    let (member, file) = (member(&[]), tempfile::NamedTempFile::new().unwrap());
    let ctl = Tool::ctl(&member);
    assert!(ctl.run("put greeting hello world").succeeds().stderr.contains("quote a value"));
    assert_eq!(ctl.run("put greeting hello").succeeds().stderr, "");
    ctl.fails("put greeting hello --ttl=1m", 1, "such as 60 for a minute");

    std::fs::write(&file, "secret \n").unwrap();
    let create = format!("keyspace create orders --root-password-file={}", file.path().display());
    assert!(ctl.run(&create).succeeds().stderr.contains("ends with white space"));
}

#[test]
fn the_host_name_of_a_keyspace_does_not_reach_the_default_one_without_tls() {
    let Some(unshare) = installed("unshare") else { return };
    if !Command::new(&unshare).args(["--mount", "true"]).status().unwrap().success() {
        return skip("mount namespaces are unavailable");
    }
    let (member, hosts) = (member(&[]), tempfile::NamedTempFile::new().unwrap());
    let (address, port) = member.binary_address();
    std::fs::write(&hosts, format!("{address} orders.keyspace.test etcd.keyspace.test\n")).unwrap();
    let at = |name: &str, words: &str| {
        let mut command = Command::new(&unshare);
        command.args(["--mount", "sh", "-ec", r#"mount --bind "$0" /etc/hosts; exec "$@""#]);
        command.arg(hosts.path()).arg(corestone_binary()).arg("ctl");
        command.arg(format!("--endpoints=http://{name}.keyspace.test:{port}"));
        Outcome::of(command.args(words.split(' ')), "")
    };
    let ctl = Tool::ctl(&member);
    ctl.ok("keyspace create orders");
    ctl.ok("put job kept");
    at("orders", "del job").fails_with("the host name of a keyspace");
    at("orders", "--keyspace=orders put job new").succeeds();
    at("orders", "--keyspace=orders keyspace list").succeeds();
    // No keyspace has this name, so it is an ordinary host name.
    assert_eq!(at("etcd", "get job --print-value-only").succeeds().stdout, "kept\n");
}
