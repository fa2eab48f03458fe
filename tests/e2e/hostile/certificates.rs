//! Tests that the peer port refuses a certificate if its CA has expired, if the revocation list
//! (CRL) is unreadable, or if the certificate does not match the peer's address. Some tests also
//! run against etcd, if it is installed.

use std::time::{Duration, SystemTime};

use kit::ca::CertificateAuthority;
use kit::http;
use kit::process::{Member, Program, etcd_binary};
use kit::runtime::block_on;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::witness::Witness;
use crate::{TIMEOUT, portable};

const REJECTED: &str = "rejected connection on peer endpoint";
const TOLERATED: &str = "does not match its address; it is accepted";
/// A documentation address (RFC 5737), only ever written into certificates.
const ELSEWHERE: &str = "192.0.2.1";

fn programs() -> Vec<Program> {
    let etcd = etcd_binary().map(Program::Etcd);
    std::iter::once(portable()).chain(etcd).collect()
}

fn https(member: &Member) -> String {
    member.peer_url().replace("http://", "https://")
}

fn in_cluster(member: &Member) -> String {
    format!("{}={}", member.name(), https(member))
}

/// An unstarted member whose peer port requires certificates from `ca`.
fn unstarted(program: &Program, ca: &CertificateAuthority, name: &str) -> Member {
    ca.sign_for_peers(name);
    let mut member = Member::unstarted(program, &["--peer-client-cert-auth"]);
    member.set_name(name);
    member.set_initial_cluster(&in_cluster(&member), false);
    member.add_flag(&format!("--listen-peer-urls={}", https(&member)));
    member.add_flag(&format!("--initial-advertise-peer-urls={}", https(&member)));
    let (certificate, key) = (format!("{name}.pem"), format!("{name}.key"));
    for (flag, file) in [("cert", &*certificate), ("key", &key), ("trusted-ca", "ca.pem")] {
        member.add_flag(&format!("--peer-{flag}-file={}", ca.path(file).display()));
    }
    member
}

/// Whether the peer port serves a connection from 127.0.0.1 with the certificate of that name.
fn admits(member: &Member, ca: &CertificateAuthority, name: &str) -> bool {
    let exchange = async {
        let socket = tokio::net::TcpStream::connect(member.peer_url().replace("http://", "")).await;
        let host = ServerName::try_from("127.0.0.1").unwrap();
        let mut stream = ca.connector(Some(name)).connect(host, socket.unwrap()).await.ok()?;
        let request = b"GET /members HTTP/1.1\r\nHost: m\r\nConnection: close\r\n\r\n";
        stream.write_all(request).await.ok()?;
        let mut status = [0; 12];
        stream.read_exact(&mut status).await.ok().map(|_| status)
    };
    let status = block_on(async { tokio::time::timeout(TIMEOUT, exchange).await.unwrap() });
    status.is_some_and(|status| &status == b"HTTP/1.1 200")
}

fn assert_logged(member: &Member, text: &str) {
    assert!(member.log().wait_for(text, TIMEOUT).is_some(), "{}", member.log().tail(10));
}

#[test]
fn a_peer_certificate_must_match_the_source_address() {
    let ca = CertificateAuthority::new();
    for program in programs() {
        let mut member = unstarted(&program, &ca, "m");
        member.restart();
        for (hosts, is_admitted) in [
            (&["127.0.0.1"][..], true),
            (&[], true),
            (&[ELSEWHERE, "localhost"], true),
            (&[ELSEWHERE], false),
            (&["*.invalid"], false),
        ] {
            ca.sign_for_hosts("peer", Vec::new(), hosts);
            assert_eq!(admits(&member, &ca, "peer"), is_admitted, "{program:?} {hosts:?}");
        }
        assert_logged(&member, REJECTED);
        assert_logged(&member, "does not match any of DNSNames");
    }
}

#[test]
fn the_address_check_can_be_skipped_by_either_spelling() {
    let ca = CertificateAuthority::new();
    ca.sign_for_hosts("peer", Vec::new(), &[ELSEWHERE]);
    for prefix in ["", "experimental-"] {
        let mut member = unstarted(&portable(), &ca, "m");
        member.add_flag(&format!("--{prefix}peer-skip-client-san-verification"));
        member.restart();
        assert!(admits(&member, &ca, "peer"));
        assert!(!member.log().contains("has no effect"));
    }
}

/// Adds `joiner` to the cluster of `initial` and waits until it is ready.
fn join(initial: &Member, joiner: &mut Member) {
    let add = format!(r#"{{"peerURLs":["{}"]}}"#, https(joiner));
    let response = http::post(&initial.client_url(), "/v3/cluster/member/add", "", &add).text;
    assert!(response.contains("200 OK"), "{response}");
    joiner.set_initial_cluster(&format!("{},{}", in_cluster(initial), in_cluster(joiner)), true);
    joiner.restart();
}

#[test]
fn a_member_that_joins_a_new_cluster_enforces_the_address_check() {
    let ca = CertificateAuthority::new();
    let [mut initial, mut joiner] = ["a", "b"].map(|name| unstarted(&portable(), &ca, name));
    // These certificates name a host, so each connection needs a DNS lookup.
    for name in ["a", "b"] {
        ca.sign_for_hosts(&format!("{name}-dialing"), Vec::new(), &["localhost"]);
    }
    dial_with(&mut initial, &ca, "a-dialing");
    dial_with(&mut joiner, &ca, "b-dialing");
    initial.restart();
    join(&initial, &mut joiner);
    Witness::start(&joiner);
    ca.sign_for_hosts("peer", Vec::new(), &[ELSEWHERE]);
    assert!(!admits(&joiner, &ca, "peer"));
}

fn dial_with(member: &mut Member, ca: &CertificateAuthority, name: &str) {
    for (flag, ending) in [("cert", "pem"), ("key", "key")] {
        let path = ca.path(&format!("{name}.{ending}"));
        member.add_flag(&format!("--peer-client-{flag}-file={}", path.display()));
    }
}

#[test]
fn a_cluster_bootstrapped_without_the_address_check_keeps_running_and_grows() {
    const FIELD: &str = ",\n  \"checks_peer_addresses\": true";
    let identity = |member: &Member| member.data_directory().join("corestone.json");
    let ca = CertificateAuthority::new();
    ca.sign_for_hosts("peer", Vec::new(), &[ELSEWHERE]);
    let [mut initial, mut joiner] = ["a", "b"].map(|name| unstarted(&portable(), &ca, name));
    dial_with(&mut initial, &ca, "peer");
    dial_with(&mut joiner, &ca, "peer");
    initial.restart();
    initial.terminate();
    // Rewrite the identity file as a release without the address check wrote it.
    let text = std::fs::read_to_string(identity(&initial)).unwrap();
    assert!(text.contains(FIELD), "{text}");
    std::fs::write(identity(&initial), text.replace(FIELD, "")).unwrap();
    initial.restart();
    join(&initial, &mut joiner);
    Witness::start(&joiner);
    for member in [&initial, &joiner] {
        assert!(admits(member, &ca, "peer"));
        assert_logged(member, TOLERATED);
        let text = std::fs::read_to_string(identity(member)).unwrap();
        assert!(!text.contains("checks_peer"), "the older release could not read {text}");
    }
    joiner.kill();
    joiner.add_flag("--peer-enforce-client-san-verification");
    // With a matching certificate the cluster forms whichever member dials first.
    initial.kill();
    dial_with(&mut initial, &ca, "a");
    initial.spawn();
    joiner.restart();
    assert!(!admits(&joiner, &ca, "peer"));
    assert_logged(&joiner, REJECTED);
}

#[test]
fn every_certificate_is_refused_while_the_crl_is_unreadable() {
    let ca = CertificateAuthority::new();
    ["ann", "bob"].iter().for_each(|name| ca.sign_for_peers(name));
    let crl = ca.path("revoked.der");
    for program in programs() {
        ca.revoke(&["bob"]);
        let good = std::fs::read(&crl).unwrap();
        let mut member = unstarted(&program, &ca, "m");
        member.add_flag(&format!("--peer-crl-file={}", crl.display()));
        member.restart();
        let admitted = || ["ann", "bob"].map(|name| admits(&member, &ca, name));
        let pem = b"-----BEGIN X509 CRL-----\nAAAA\n-----END X509 CRL-----\n";
        for bad in [Some(&pem[..]), Some(&good[..good.len() / 2]), Some(&[]), None] {
            assert_eq!(admitted(), [true, false], "{program:?}");
            match bad {
                Some(bytes) => std::fs::write(&crl, bytes).unwrap(),
                None => std::fs::remove_file(&crl).unwrap(),
            }
            assert_eq!(admitted(), [false, false], "{program:?} {bad:?}");
            std::fs::write(&crl, &good).unwrap();
        }
        if let Program::Corestone(_) = program {
            assert_logged(&member, &format!("until the CRL is readable: {}", crl.display()));
        }
    }
}

#[test]
fn a_ca_that_expires_under_a_running_member_stops_counting() {
    // The first call builds the binary.
    kit::process::corestone_binary();
    let not_after = SystemTime::now() + Duration::from_secs(6);
    let ca = CertificateAuthority::valid_until(not_after);
    let mut member = unstarted(&portable(), &ca, "m");
    member.use_tmpfs();
    member.restart();
    assert!(admits(&member, &ca, "m"));
    // Certificates count in whole seconds, and the last one is included.
    let left = not_after.duration_since(SystemTime::now()).unwrap_or_default();
    std::thread::sleep(left + Duration::from_secs(1));
    assert!(!admits(&member, &ca, "m"));
    assert_logged(&member, "certificate expired");
}
