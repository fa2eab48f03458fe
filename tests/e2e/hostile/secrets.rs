//! Tests that passwords, keys and tokens never appear in logs or error messages.

use std::process::Command;

use kit::http;
use kit::process::{Member, corestone_binary};

use crate::{TIMEOUT, enable_auth, portable};

const SECRET: &str = "s3cr3t";

#[test]
fn a_refused_start_shows_no_secret() {
    let base = tempfile::tempdir().unwrap();
    // A key whose line breaks were stripped, for example by a template.
    let flat_key = format!("-----BEGIN PRIVATE KEY----- {SECRET} -----END PRIVATE KEY-----");
    std::fs::write(base.path().join("flat.key"), format!("{flat_key}\n")).unwrap();
    std::fs::write(base.path().join("config.yaml"), format!("discovery-token: {SECRET}")).unwrap();
    let tls =
        "--listen-client-urls=https://127.0.0.1:0;--advertise-client-urls=https://127.0.0.1:1";
    for (flags, expected) in [
        ("--discovery-token=s3cr3t;--discovery-user=ann:s3cr3t", "--discovery-token"),
        ("--discovery-token=s3cr3t;--discovery-password=s3cr3t", "--discovery-token"),
        ("--discovery-endpoints=ann:s3cr3t@127.0.0.1:1", "--discovery-endpoints"),
        ("--config-file=config.yaml", "--discovery-token"),
        ("--discovery-password=;s3cr3t", "position 2"),
        ("--auth-token=jwt,sign-method=HS256,priv-key=s3cr3t==", "invalid auth options"),
        ("--auth-token=jwt,sign-method=HS256,priv-key=s3cr3t", "priv-key"),
        ("--auth-token=jwt,sign-method=RS256,priv-key=flat.key", "priv-key"),
        ("--listen-peer-urls=http://ann:s3cr3t@127.0.0.1:0/path", "@127.0.0.1:0"),
        ("--initial-cluster=default=http://ann:s3cr3t@127.0.0.1", "@127.0.0.1"),
        (&format!("{tls};--cert-file=flat.key;--key-file=flat.key"), "flat.key"),
        (&format!("{tls};--cert-file=flat.key;--key-file={flat_key}"), "instead of a path"),
    ] {
        let mut command = Command::new(corestone_binary());
        command.current_dir(&base).args(flags.split(';')).env("ETCD_ROOT_PASSWORD", SECRET);
        let output = command.output().unwrap();
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(!output.status.success() && text.contains(expected), "{flags}: {text}");
        let as_numbers = format!("{:?}", SECRET.as_bytes());
        assert!(!text.contains(SECRET), "{flags}: {text}");
        assert!(!text.contains(as_numbers.trim_matches(['[', ']'])), "{flags}: {text}");
    }
}

#[test]
fn a_running_member_logs_no_secret() {
    let advertised = format!("--advertise-client-urls=http://ann:{SECRET}@127.0.0.1:1");
    // Every request counts as slow, and is logged.
    let slow = "--warning-unary-request-duration=1us";
    let mut member = Member::unstarted(
        &portable(),
        &["--log-level=debug", "--bcrypt-cost=4", slow, &advertised],
    );
    member.set_command_hook(|command| {
        command.env("ETCD_ROOT_PASSWORD", SECRET).env("ETCD_NAME", SECRET);
    });
    member.restart();
    let url = member.client_url();
    enable_auth(&url, SECRET);
    let log_in = |password: &str| {
        http::post(
            &url,
            "/v3/auth/authenticate",
            "",
            &format!(r#"{{"name":"root","password":{password}}}"#),
        )
        .text
    };
    let response = log_in(&format!("\"{SECRET}\""));
    let token = response.split(r#""token":""#).nth(1).unwrap().split('"').next().unwrap();
    let range = |token| {
        http::post(&url, "/v3/kv/range", &http::authorization(token), r#"{"key":"YQ=="}"#).text
    };
    assert!(range(token).contains("200 OK"));
    for refused in [log_in(&format!("\"{SECRET}!\"")), log_in("8675309"), range(SECRET)] {
        assert!(!refused.contains("200 OK"), "{refused}");
        assert!(!refused.contains(SECRET) && !refused.contains("8675309"), "{refused}");
    }
    member.terminate();
    assert_eq!(member.log().wait_for(SECRET, TIMEOUT), None);
    assert!(!member.log().contains(token));
    assert!(member.log().contains("ETCD_ROOT_PASSWORD"));
    assert!(member.log().contains("http://[redacted]@127.0.0.1:1"));
}
