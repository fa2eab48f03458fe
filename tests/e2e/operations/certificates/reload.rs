//! Tests that a running member picks up changed certificates, CA files and CRLs, and logs it.

use kit::ca::CertificateAuthority;
use rustls::version::TLS13;

use super::handshake::{admits, request};
use super::openssl::{Openssl, Recipe};
use super::{CORESTONE, https, logged, unstarted, use_client_tls, use_files, use_peer_tls};

/// Makes the CAs `old` and `new`, which sign `of-old` and `of-new`. `trusted.pem` lists `old`.
fn two_authorities() -> Option<Openssl> {
    let files = Openssl::find()?;
    for ca in ["old", "new"] {
        files.issue(ca, ca, &Recipe::ca(""));
        files.issue(&format!("of-{ca}"), ca, &Recipe::leaf(""));
    }
    files.write("trusted.pem", &files.read("old.pem"));
    Some(files)
}

#[test]
fn listeners_follow_the_ca_file() {
    let Some(files) = two_authorities() else { return };
    let mut member = unstarted(&CORESTONE, &[]);
    use_client_tls(&mut member);
    use_peer_tls(&mut member);
    for prefix in ["", "peer-"] {
        use_files(&mut member, prefix, &files.path("of-old"), &files.path("trusted.pem"));
    }
    member.restart();
    let (old, new) = (files.read("old.pem"), files.read("new.pem"));
    let both = format!("{old}{new}");
    for (text, expected) in [
        (Some(&*old), [true, false]),
        (Some(&both), [true, true]),
        (Some(&both[..both.len() - 100]), [true, true]),
        (Some(&new), [false, true]),
        (Some(""), [false, true]),
        (None, [false, true]),
        (Some(&old), [true, false]),
    ] {
        match text {
            Some(text) => files.write("trusted.pem", text),
            None => std::fs::remove_file(files.path("trusted.pem")).unwrap(),
        }
        for url in [member.client_url(), member.peer_url()] {
            let admitted = ["of-old", "of-new"].map(|name| admits(&url, &files.path(name)));
            assert_eq!(admitted, expected, "{url} {text:?}");
        }
    }
    assert!(logged(&member, "2 trusted").contains("reloaded the CA file"));
    assert!(logged(&member, "not valid PEM").contains("the previous CAs stay trusted"));
}

#[test]
fn a_dialing_member_follows_the_ca_file() {
    let Some(files) = two_authorities() else { return };
    files.write("both.pem", &(files.read("old.pem") + &files.read("new.pem")));
    // Both dial with the old CA's certificate, so only a dialer can refuse the new one.
    let mut members = ["m0", "m1"].map(|name| {
        let mut member = unstarted(&CORESTONE, &["--election-timeout=1000"]);
        member.set_name(name);
        use_peer_tls(&mut member);
        use_files(&mut member, "peer-", &files.path("of-new"), &files.path("trusted.pem"));
        for (flag, file) in [("cert", "of-old.pem"), ("key", "of-old.key")] {
            member.add_flag(&format!("--peer-client-{flag}-file={}", files.path(file).display()));
        }
        member
    });
    let cluster = members.each_ref().map(|it| https(&it.initial_cluster_entry())).join(",");
    for member in &mut members {
        member.set_initial_cluster(&cluster, false);
        member.spawn();
    }
    for member in &members {
        let line = logged(member, "TLS failed on a connection to a peer");
        assert!(line.contains("/CN=of-new") && line.contains("unknown authority"), "{line}");
    }
    files.write("trusted.pem", &files.read("both.pem"));
    members.iter_mut().for_each(|member| member.wait_until_ready().unwrap());
}

#[test]
fn reloads_of_the_certificate_and_the_crl_are_logged() {
    let ca = CertificateAuthority::new();
    ["own", "next", "ann"].iter().for_each(|name| ca.sign_for_peers(name));
    ca.revoke(&[]);
    let crl = format!("--client-crl-file={}", ca.path("revoked.der").display());
    let mut member = unstarted(&CORESTONE, &[&crl]);
    use_client_tls(&mut member);
    use_files(&mut member, "", &ca.path("own"), &ca.path("ca.pem"));
    member.restart();
    let presented = || request(&member.client_url(), Some(&ca.path("ann")), &TLS13).ok();
    let (first, next) = (ca.certificate("own"), ca.certificate("next"));

    std::fs::rename(ca.path("next.pem"), ca.path("own.pem")).unwrap();
    assert_eq!([presented(), presented()], [Some(first.clone()), Some(first)]);
    assert!(logged(&member, "cannot reload the certificate").contains("does not match the key"));
    std::fs::rename(ca.path("next.key"), ca.path("own.key")).unwrap();
    assert_eq!(presented(), Some(next));
    assert!(logged(&member, "reloaded the certificate").contains("/CN=next"));
    assert_eq!(member.log().tail(100).matches("cannot reload the certificate").count(), 1);

    ca.revoke(&["ann"]);
    assert_eq!(presented(), None);
    assert!(logged(&member, "reloaded the CRL").contains("1 revoked"));
    assert!(logged(&member, "it is revoked").contains("/CN=ann"));
    std::fs::write(ca.path("revoked.der"), "text").unwrap();
    assert!(!admits(&member.client_url(), &ca.path("own")));
    assert!(logged(&member, "cannot reload the CRL").contains("revoked.der"));
}
