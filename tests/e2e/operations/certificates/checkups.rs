//! Tests what running members report before a connection fails: expiry, files with which they could not
//! connect again, and a peer's clock.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, SystemTime};

use kit::ca::CertificateAuthority;
use kit::process::{Cluster, Member, Release, faketime_library};
use kit::scrape::Scrape;
use kit::tool::Tool;
use kit::wait::{TIMEOUT, wait_for};
use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, SanType};
use rustls::version::TLS13;

use super::handshake::request;
use super::{CORESTONE, https, logged, unstarted, use_client_tls, use_files, use_peer_tls};

const DAY: Duration = Duration::from_secs(86_400);

/// Makes a certificate valid between two days, counted from today.
fn dated(from: i32, until: i32) -> impl Fn(&mut CertificateParams) {
    let day = |number: i32| SystemTime::now() - 1_000 * DAY + (1_000 + number).unsigned_abs() * DAY;
    move |params| (params.not_before, params.not_after) = (day(from).into(), day(until).into())
}

/// Starts a member for each name, with the peer certificate of that name.
fn start_peers<const N: usize>(
    ca: &CertificateAuthority,
    names: [&str; N],
    last_binary: Option<&Path>,
) -> [Member; N] {
    let mut members = names.map(|name| {
        let mut member = unstarted(&CORESTONE, &["--election-timeout=1000"]);
        member.set_name(name);
        ca.sign_for_peers(name);
        use_peer_tls(&mut member);
        use_files(&mut member, "peer-", &ca.path(name), &ca.path("ca.pem"));
        member
    });
    members[N - 1].set_binary(last_binary);
    let cluster = members.each_ref().map(|it| https(&it.initial_cluster_entry())).join(",");
    for member in &mut members {
        member.set_initial_cluster(&cluster, false);
        member.spawn();
    }
    members.iter_mut().for_each(|member| member.wait_until_ready().unwrap());
    Tool::ctl(&members[0]).ok("cluster check --wait=30s");
    members
}

#[test]
fn the_check_fails_while_a_member_could_not_connect_again() {
    let (ca, stranger) = (CertificateAuthority::new(), CertificateAuthority::new());
    let mut members = start_peers(&ca, ["m1", "m2", "m3"], None);
    let (ctl, url) = (Tool::ctl(&members[0]), members[2].client_url());
    let fails_with = |texts: &[&str]| {
        for check in ["cluster check", "cluster check --stop=m3", "cluster check --stop=m1"] {
            // A trial that outlasts its checkup counts for the next.
            let outcome = wait_for(check, || match ctl.run(check) {
                it if texts.iter().all(|text| it.stdout.contains(text)) => Ok(it),
                other => Err(other),
            });
            assert!(outcome.code == 1 && outcome.stderr.contains("do not "), "{outcome:?}");
            assert!(!outcome.stdout.contains("m1 or"), "{outcome:?}");
        }
    };
    ca.sign_with("m3", dated(-9, -1));
    fails_with(&["at m1, it cannot connect to m3 again", "certificate expired at", "as expired"]);
    assert_eq!(Scrape::of(&url).sum("corestone_peer_reconnect_refused"), 2.0);
    assert!(logged(&members[2], "TLS fails on a new connection").contains("replace that"));
    ca.sign_with("m3", dated(1, 9));
    fails_with(&["is not valid before", "correct the clocks"]);
    ca.sign("m3", ExtendedKeyUsagePurpose::ServerAuth);
    fails_with(&["at m3, it cannot connect to m2 again", "key usage", "clientAuth"]);
    ca.sign("m3", ExtendedKeyUsagePurpose::ClientAuth);
    fails_with(&["lacks serverAuth"]);
    let elsewhere = SanType::IpAddress([192, 0, 2, 1].into());
    ca.sign_with("m3", |params| params.subject_alt_names = vec![elsewhere]);
    fails_with(&["not 127.0.0.1", "the address that it connects from"]);
    stranger.sign_for_peers("m3");
    for file in ["m3.pem", "m3.key"] {
        std::fs::copy(stranger.path(file), ca.path(file)).unwrap();
    }
    fails_with(&["signed by an unknown authority", "--peer-trusted-ca-file on every member"]);
    ca.sign_for_peers("m3");
    ctl.ok("cluster check --wait=30s");
    std::fs::remove_file(ca.path("m3.key")).unwrap();
    fails_with(&["at m3, it would not start with its present --peer-cert-file", "m3.key"]);
    assert_eq!(Scrape::of(&url).sum("corestone_certificate_files_unusable"), 1.0);

    // A certificate that expires soon is only a warning, and a member that is down has nothing to lose.
    ca.sign_with("m3", dated(-300, 20));
    assert!(ctl.ok("cluster check --wait=30s").contains("Warning: at m3, the certificate"));
    assert_eq!(Scrape::of(&url).sum("corestone_peer_reconnect_refused"), 0.0);
    ca.sign_with("m3", dated(-9, -1));
    members[2].kill();
    members[2].spawn();
    ctl.wait_for("cluster check", "at m1, it cannot connect to m3 again");
    ctl.ok("cluster check --stop=m3 --wait=30s");
}

#[test]
fn a_trial_connection_works_with_the_last_release() {
    let Some(older) = Release::last().binary() else { return };
    let ca = CertificateAuthority::new();
    let members = start_peers(&ca, ["m1", "m2"], Some(&older));
    let ctl = Tool::ctl(&members[0]);
    assert!(!ctl.ok("cluster check").contains("Warning"));
    ca.sign("m1", ExtendedKeyUsagePurpose::ServerAuth);
    ctl.wait_for("cluster check", "at m1, it cannot connect to m2 again");
}

#[test]
fn replaced_files_are_noticed_without_a_handshake() {
    let ca = CertificateAuthority::valid_until(SystemTime::now() + 20 * DAY);
    let mut member = unstarted(&CORESTONE, &[]);
    use_peer_tls(&mut member);
    use_files(&mut member, "peer-", &ca.path("own"), &ca.path("ca.pem"));
    for (flag, file) in [("cert", "dialing.pem"), ("key", "dialing.key")] {
        member.add_flag(&format!("--peer-client-{flag}-file={}", ca.path(file).display()));
    }
    ["own", "dialing"].iter().for_each(|name| ca.sign_with(name, dated(0, 1)));
    member.restart();
    let (url, due) = (member.client_url(), "corestone_certificate_renewal_due");
    assert_eq!(Scrape::of(&url).sum(due), 1.0);
    assert!(logged(&member, "a certificate expires soon").contains("--peer-trusted-ca-file"));

    ca.sign_with("dialing", dated(-300, 29));
    let scrape = Scrape::wait_for(&url, &format!("{due} flag=peer-client-cert-file"), 1.0);
    let at_s =
        scrape.sum("corestone_certificate_expiry_timestamp_seconds flag=peer-client-cert-file");
    let left =
        (SystemTime::UNIX_EPOCH + Duration::from_secs_f64(at_s)).duration_since(SystemTime::now());
    assert!((28 * DAY..29 * DAY).contains(&left.unwrap()));
    assert!(logged(&member, "--peer-client-cert-file expires at").contains("/CN=dialing"));
}

#[test]
fn the_certificates_for_another_cluster_count() {
    let ca = CertificateAuthority::new();
    ca.sign_with("reader", dated(-300, 20));
    let [trusted, cert, key] = ["ca.pem", "reader.pem", "reader.key"].map(|it| ca.path(it));
    let files = [("cacert", trusted), ("cert", cert), ("key", key)];
    let flags = |prefix| {
        files.each_ref().map(|(flag, path)| format!("--{prefix}{flag}={}", path.display()))
    };
    // The source need not run.
    let source = unstarted(&CORESTONE, &[]);
    let mut standby =
        unstarted(&CORESTONE, &[&format!("--follow={}", https(&source.client_url()))]);
    flags("follow-").iter().for_each(|flag| standby.add_flag(flag));
    standby.spawn();
    assert!(logged(&standby, "a certificate expires soon").contains("in --follow-cert expires"));

    let (endpoint, archive) = (https(&source.client_url()), ca.path("archive"));
    let line = format!("backup run --endpoints={endpoint} --to={}", archive.display());
    let backup = Tool::corestone().start(&format!("{line} {}", flags("").join(" ")));
    assert!(
        backup.stderr.wait_for("in --cert expires", TIMEOUT).is_some(),
        "{}",
        backup.stderr.tail(9)
    );
}

#[test]
fn a_generated_certificate_is_renewed_at_the_start_and_while_the_member_runs() {
    let mut member = unstarted(&CORESTONE, &["--auto-tls"]);
    use_client_tls(&mut member);
    member.restart();
    let folder = member.data_directory().join("fixtures/client");
    let key = rcgen::KeyPair::from_pem(&std::fs::read_to_string(folder.join("key.pem")).unwrap());
    let mut params = CertificateParams::default();
    dated(-400, -35)(&mut params);
    let expired = params.self_signed(&key.unwrap()).unwrap();
    let is_renewed = || std::fs::read_to_string(folder.join("cert.pem")).unwrap() != expired.pem();
    let url = member.client_url();
    let presented = || request(&url, None, &TLS13).unwrap();

    let first = presented();
    std::fs::write(folder.join("cert.pem"), expired.pem()).unwrap();
    logged(&member, "renewed the generated certificate");
    assert!(is_renewed() && ![&first, expired.der()].contains(&&presented()));

    member.kill();
    std::fs::write(folder.join("cert.pem"), expired.pem()).unwrap();
    member.restart();
    assert!(is_renewed() && presented() != *expired.der());
    assert!(!member.log().contains("a certificate has expired"));
}

#[test]
fn a_wrong_clock_is_reported_and_a_frozen_peer_is_not() {
    if faketime_library().is_none() {
        return;
    }
    let mut cluster = Cluster::unstarted(&CORESTONE, 3, &[]);
    cluster.use_tmpfs();
    cluster.member(2).set_command_hook(|command: &mut Command| {
        command.env("LD_PRELOAD", faketime_library().unwrap()).env("FAKETIME", "-10m");
        command.env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
    });
    cluster.bootstrap().unwrap();
    let [first, frozen, slow] = cluster.members() else { unreachable!() };
    let ctl = Tool::ctl(first);
    ctl.wait_for("cluster check", "Warning: at m0, the clock of m2 is");
    assert!(logged(first, "a peer's clock differs").contains("s behind this member's"));
    assert!(logged(slow, "a peer's clock differs").contains("s ahead of this member's"));

    frozen.pause();
    assert!(!ctl.run("cluster check").stdout.contains("at m0, the clock of m1"));
    frozen.resume();
    ctl.ok("cluster check --wait=30s");
    let offsets_s = Scrape::of(&first.client_url()).sum("corestone_peer_clock_offset_seconds");
    assert!((-601.0..-597.0).contains(&offsets_s), "{offsets_s}");
    assert!(!first.log().contains("the clock of m1") && !frozen.log().contains("the clock of m0"));
}
