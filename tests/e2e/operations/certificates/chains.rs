//! Presents every certificate of `cases.rs` to corestone and to etcd: as a client, as a connecting
//! peer and as a server.

use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Stdio};

use kit::process::{Member, Program, corestone_binary, etcdctl_binary};
use kit::tool::Tool;
use kit::wait::TIMEOUT;
use rustls::version::{TLS12, TLS13};

use super::cases::{Cases, Verdict};
use super::handshake::{admits, request, serve};
use super::openssl::{Openssl, Recipe};
use super::{
    CORESTONE, https, logged, post, programs, unstarted, use_client_tls, use_files, use_peer_tls,
};

#[test]
fn certificates_are_accepted_and_refused_as_by_etcd() {
    let Some(files) = Openssl::find() else { return };
    let cases = Cases::make(files);
    let mut differences = Vec::new();
    for program in programs() {
        present_as_client(&cases, &program, &mut differences);
    }
    present_as_server(&cases, None, &mut differences);
    if let Some(etcdctl) = etcdctl_binary("3.7") {
        present_as_server(&cases, Some(&etcdctl), &mut differences);
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    check_logged_reasons(&cases);
}

fn start(cases: &Cases, program: &Program) -> Member {
    let mut member = unstarted(program, &["--client-cert-auth", "--peer-client-cert-auth"]);
    use_client_tls(&mut member);
    use_peer_tls(&mut member);
    for prefix in ["", "peer-"] {
        use_files(
            &mut member,
            prefix,
            &cases.files.path("plain"),
            &cases.files.path("trusted.pem"),
        );
    }
    member.restart();
    member
}

fn check_logged_reasons(cases: &Cases) {
    let refused = cases.verdicts.iter().filter_map(|(name, verdict)| match verdict {
        Verdict::Refused(reason) | Verdict::Unsafe(reason) => Some((name, reason)),
        _ => None,
    });
    // A member logs ten refusals in a second.
    for batch in refused.collect::<Vec<_>>().chunks(10) {
        let member = start(cases, &CORESTONE);
        for (name, reason) in batch {
            assert!(!admits(&member.client_url(), &cases.files.path(name)));
            let subject = if **name == "self-signed-like-the-ca" { "ca" } else { name };
            let line = logged(&member, &format!(r#"the certificate \"/CN={subject}\""#));
            assert!(line.contains(**reason), "{line}");
        }
    }
}

fn present_as_client(cases: &Cases, program: &Program, differences: &mut Vec<String>) {
    let member = start(cases, program);
    let (client, peer) = (member.client_url(), member.peer_url());
    for (name, verdict) in &cases.verdicts {
        let is_expected = match verdict {
            Verdict::Accepted | Verdict::ClientOnly => true,
            Verdict::ServerOnly | Verdict::Refused(_) => false,
            Verdict::Unsafe(_) => *program != CORESTONE,
        };
        for (url, version) in [(&client, &TLS12), (&client, &TLS13), (&peer, &TLS13)] {
            let result = request(url, Some(&cases.files.path(name)), version).map(drop);
            if result.is_ok() != is_expected {
                differences
                    .push(format!("{name} to {program:?} at {url}, {version:?}: {result:?}"));
            }
        }
    }
}

/// Has `etcdctl`, or else `corestone ctl`, connect. They verify a server as a dialing member does.
fn present_as_server(cases: &Cases, etcdctl: Option<&Path>, differences: &mut Vec<String>) {
    for (name, verdict) in &cases.verdicts {
        let is_expected = match verdict {
            Verdict::Accepted | Verdict::ServerOnly => true,
            Verdict::ClientOnly | Verdict::Refused(_) => false,
            Verdict::Unsafe(_) => etcdctl.is_some(),
        };
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let mut command = Command::new(etcdctl.unwrap_or_else(|| corestone_binary()));
        command.args(etcdctl.is_none().then_some("ctl")).args(["get", "key"]);
        command.args(["--dial-timeout=60s", "--command-timeout=60s"]);
        command.arg(format!("--endpoints=https://{address}"));
        command.arg("--cacert").arg(cases.files.path("trusted.pem"));
        let mut child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        let (sender, results) = std::sync::mpsc::channel();
        let identity = cases.files.path(name);
        std::thread::spawn(move || sender.send(serve(listener.accept().unwrap().0, &identity)));
        let result = results.recv_timeout(TIMEOUT);
        if !matches!(&result, Ok(served) if served.is_ok() == is_expected) {
            differences.push(format!("{name} to {:?}: {result:?}", command.get_program()));
        }
        child.kill().unwrap();
        child.wait().unwrap();
    }
}

#[test]
fn a_refusal_is_logged_with_the_certificate_and_sent_as_the_right_alert() {
    let Some(files) = Openssl::find() else { return };
    for ca in ["ca", "other"] {
        files.issue(ca, ca, &Recipe::ca(""));
    }
    files.issue("member", "ca", &Recipe::leaf(""));
    files.issue("stranger", "other", &Recipe::with("").options("-set_serial 0xBEEF"));
    files.issue("server", "ca", &Recipe::leaf("extendedKeyUsage=serverAuth"));
    let mut member = unstarted(&CORESTONE, &[]);
    use_client_tls(&mut member);
    use_files(&mut member, "", &files.path("member"), &files.path("ca.pem"));
    member.restart();
    for (name, alert, reason) in [
        (
            "stranger",
            "UnknownCA",
            r#"(serial BEEF, issuer \"/CN=other\") is refused: certificate signed by unknown"#,
        ),
        ("server", "UnsupportedCertificate", "lacks clientAuth"),
    ] {
        let error = request(&member.client_url(), Some(&files.path(name)), &TLS12).unwrap_err();
        assert!(error.to_string().contains(alert), "{error}");
        let line = logged(&member, &format!("/CN={name}"));
        assert!(line.contains("rejected connection") && line.contains(reason), "{line}");
    }
}

#[test]
fn ctl_presents_a_version_1_certificate_and_names_one_that_it_refuses() {
    let Some(files) = Openssl::find() else { return };
    files.issue("ca", "ca", &Recipe::ca(""));
    files.issue("member", "ca", &Recipe::leaf(""));
    files.issue("ann", "ca", &Recipe::with(""));
    let mut member = unstarted(&CORESTONE, &[]);
    let (host, port) = member.binary_address();
    let url = format!("https://{host}:{port}");
    member.add_flag(&format!("--listen-binary-urls={url}"));
    use_files(&mut member, "", &files.path("member"), &files.path("ca.pem"));
    member.restart();
    let put = |timeout: &str| {
        let ctl = Tool::plain_ctl(&url).with("--cacert=ca.pem --cert=ann.pem --key=ann.key");
        let mut command = ctl.command(["--command-timeout", timeout, "put", "a", "b"]);
        command.current_dir(files.path("")).output().unwrap()
    };
    assert_eq!(put("60s").stdout, b"OK\n");
    files.issue("member", "ca", &Recipe::with("subjectAltName=DNS:m0.example"));
    let error = String::from_utf8(put("5s").stderr).unwrap();
    assert!(error.contains(r#""/CN=member""#), "{error}");
    assert!(error.contains(r#"valid for ["m0.example"], not 127.0.0.1"#), "{error}");
}

#[test]
fn a_short_wildcard_covers_an_allowed_hostname() {
    let Some(files) = Openssl::find() else { return };
    files.issue("ca", "ca", &Recipe::ca(""));
    let names =
        [("short", "*.etcd", true), ("deep", "*.m0.etcd", false), ("part", "m*.etcd", false)];
    for (name, host, _) in names {
        files.issue(name, "ca", &Recipe::with(&format!("subjectAltName=IP:127.0.0.1,DNS:{host}")));
    }
    for program in programs() {
        let mut member = unstarted(&program, &["--client-cert-allowed-hostname=m0.etcd"]);
        use_client_tls(&mut member);
        use_files(&mut member, "", &files.path("short"), &files.path("ca.pem"));
        member.restart();
        for (name, _, is_admitted) in names {
            let url = member.client_url();
            assert_eq!(admits(&url, &files.path(name)), is_admitted, "{program:?} {name}");
        }
    }
}

#[test]
fn peers_form_a_cluster_with_self_signed_and_version_1_certificates() {
    let Some(files) = Openssl::find() else { return };
    files.issue("m0", "m0", &Recipe::leaf("basicConstraints=CA:FALSE"));
    files.issue("old-ca", "old-ca", &Recipe::with(""));
    files.issue("m1", "old-ca", &Recipe::leaf("basicConstraints=CA:TRUE"));
    files.issue("dialer", "old-ca", &Recipe::with(""));
    files.write("trusted.pem", &(files.read("m0.pem") + &files.read("old-ca.pem")));
    for program in programs() {
        let mut members = ["m0", "m1"].map(|name| {
            let mut member = unstarted(&program, &["--election-timeout=1000"]);
            member.set_name(name);
            use_peer_tls(&mut member);
            use_files(&mut member, "peer-", &files.path(name), &files.path("trusted.pem"));
            for (flag, file) in [("cert", "dialer.pem"), ("key", "dialer.key")] {
                member
                    .add_flag(&format!("--peer-client-{flag}-file={}", files.path(file).display()));
            }
            member
        });
        let cluster = members.each_ref().map(|it| https(&it.initial_cluster_entry())).join(",");
        for member in &mut members {
            member.set_initial_cluster(&cluster, false);
            member.spawn();
        }
        members.iter_mut().for_each(|member| member.wait_until_ready().unwrap());
        let key = serde_json::json!({"key": "YQ=="});
        assert_eq!(post(&members[0], "kv/put", "", &key)["header"]["revision"], "2");
        assert_eq!(post(&members[1], "kv/range", "", &key)["count"], "1");
    }
}
