//! Tests that the peer port refuses a certificate if its CA has expired, if the revocation list
//! (CRL) is unreadable, or if the certificate does not match the peer's address. Some tests also
//! run against etcd, if it is installed.

use std::time::{Duration, SystemTime};

use kit::ca::CertificateAuthority;
use kit::http;
use kit::process::{Member, Program, StartError, etcd_binary};
use kit::runtime::block_on;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::directory::tree;
use crate::witness::Witness;
use crate::{TIMEOUT, portable};

const REJECTED: &str = "rejected connection on peer endpoint";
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

/// Adds `joiner` to the cluster of `initial`, without starting it.
fn add(initial: &Member, joiner: &mut Member) {
    let add = format!(r#"{{"peerURLs":["{}"]}}"#, https(joiner));
    let response = http::post(&initial.client_url(), "/v3/cluster/member/add", "", &add).text;
    assert!(response.contains("200 OK"), "{response}");
    joiner.set_initial_cluster(&format!("{},{}", in_cluster(initial), in_cluster(joiner)), true);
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
    add(&initial, &mut joiner);
    joiner.restart();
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

/// Starts a new member, and leaves it stopped with an identity file as release 0.1.0 wrote it.
fn bootstrap_without_the_address_check(member: &mut Member) {
    const FIELD: &str = ",\n  \"checks_peer_addresses\": true";
    member.restart();
    member.terminate();
    let path = member.data_directory().join("corestone.json");
    let text = std::fs::read_to_string(&path).unwrap();
    assert!(text.contains(FIELD), "{text}");
    std::fs::write(path, text.replace(FIELD, "")).unwrap();
}

fn assert_asks_for_a_flag(member: &mut Member) {
    let Err(StartError::Exited(log)) = member.try_restart() else { panic!("it does not exit") };
    for flag in ["--peer-enforce-client-san-verification", "--peer-skip-client-san-verification"] {
        assert!(log.contains(flag), "{log}");
    }
}

#[test]
fn a_cluster_bootstrapped_without_the_address_check_starts_and_grows_only_with_a_flag() {
    let ca = CertificateAuthority::new();
    ca.sign_for_hosts("peer", Vec::new(), &[ELSEWHERE]);
    let [mut initial, mut joiner] = ["a", "b"].map(|name| unstarted(&portable(), &ca, name));
    bootstrap_without_the_address_check(&mut initial);
    let files = tree(&initial.data_directory());
    assert_asks_for_a_flag(&mut initial);
    assert!(files == tree(&initial.data_directory()), "the refused start has changed a file");
    initial.add_flag("--peer-skip-client-san-verification");
    initial.restart();
    assert!(admits(&initial, &ca, "peer"));

    add(&initial, &mut joiner);
    assert_asks_for_a_flag(&mut joiner);
    assert!(!joiner.data_directory().join("corestone.json").exists());
    joiner.add_flag("--peer-enforce-client-san-verification");
    joiner.restart();
    Witness::start(&joiner);
    assert!(!admits(&joiner, &ca, "peer"));
    assert_logged(&joiner, REJECTED);
}

#[test]
fn such_a_member_needs_no_flag_if_its_peers_present_no_certificates() {
    let plain = Member::unstarted(&portable(), &[]);
    let mut encrypted = Member::unstarted(&portable(), &["--peer-auto-tls"]);
    encrypted.set_initial_cluster(&in_cluster(&encrypted), false);
    encrypted.add_flag(&format!("--listen-peer-urls={}", https(&encrypted)));
    encrypted.add_flag(&format!("--initial-advertise-peer-urls={}", https(&encrypted)));
    for mut member in [plain, encrypted] {
        bootstrap_without_the_address_check(&mut member);
        member.restart();
        Witness::start(&member);
    }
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
