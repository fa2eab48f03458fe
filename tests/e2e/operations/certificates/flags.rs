//! Tests what `--client-cert-auth` and its relatives do without a CA file, or without a listener for them.

use kit::ca::CertificateAuthority;
use kit::ports::free_port;
use kit::process::{Member, StartError};
use rustls::version::TLS13;

use super::handshake::{admits, request};
use super::{
    CORESTONE, https, logged, programs, unstarted, use_client_tls, use_files, use_peer_tls,
};

#[test]
fn a_requirement_that_no_listener_enforces_prevents_the_start() {
    for (prefix, side) in [("", "client"), ("peer-", "peer")] {
        let use_tls = if prefix.is_empty() { use_client_tls } else { use_peer_tls };
        let (switch, auto_tls) =
            (format!("--{prefix}client-cert-auth"), format!("--{prefix}auto-tls"));
        let asks = format!("{switch} asks for {side} certificates");

        let mut self_signed = unstarted(&CORESTONE, &[&switch, &auto_tls]);
        use_tls(&mut self_signed);
        assert_refused(&mut self_signed, &asks);

        let ca = CertificateAuthority::new();
        ca.sign_for_peers("ann");
        let mut member = unstarted(&CORESTONE, &[]);
        use_files(&mut member, prefix, &ca.path("ann"), &ca.path("ca.pem"));
        member.restart();
        logged(&member, &format!("the {side} TLS flags have no effect"));
        member.kill();
        member.add_flag(&switch);
        assert_refused(&mut member, &asks);

        // Neither a metrics listener nor a port that also takes plaintext protects the store.
        let plain = if prefix.is_empty() { member.client_url() } else { member.peer_url() };
        let other = https(&member.keyspace_url());
        member.add_flag(&format!("--listen-{side}-urls={plain},{}", https(&plain)));
        if prefix.is_empty() {
            member.add_flag(&format!("--listen-metrics-urls=https://127.0.0.1:{}", free_port()));
        }
        assert_refused(&mut member, &asks);

        member.add_flag(&format!("--listen-{side}-urls={plain},{other}"));
        member.restart();
        assert!(admits(&other, &ca.path("ann")) && request(&other, None, &TLS13).is_err());
    }
}

#[test]
fn a_requirement_beside_a_configuration_file_must_be_met_by_the_file() {
    let ca = CertificateAuthority::new();
    ca.sign_for_peers("ann");
    let (file, folder) = (ca.path("settings.yaml"), ca.path(""));
    let mut member = unstarted(&CORESTONE, &[&format!("--config-file={}", file.display())]);
    let (url, folder) = (https(&member.client_url()), folder.display());
    let settings = format!(
        "data-dir: {}\nspace-reserve-bytes: 0\nlisten-client-urls: {url}\nadvertise-client-urls: {url}\n\
         listen-peer-urls: {}\nclient-transport-security:\n  cert-file: {folder}ann.pem\n  \
         key-file: {folder}ann.key\n",
        member.data_directory().display(),
        member.peer_url(),
    );
    std::fs::write(&file, &settings).unwrap();
    member.set_command_hook(|command| _ = command.env("ETCD_CLIENT_CERT_AUTH", "true"));
    assert_refused(&mut member, "ignored beside a configuration file");
    member.add_flag("--client-cert-auth=false");
    member.restart();
    member.kill();
    member.add_flag("--trusted-ca-file=ca.pem");
    assert_refused(&mut member, "--trusted-ca-file asks for client certificates");

    std::fs::write(&file, format!("{settings}  trusted-ca-file: {folder}ca.pem\n")).unwrap();
    member.add_flag("--client-cert-auth");
    member.restart();
    assert!(request(&url, None, &TLS13).is_err());
    member.kill();
    member.add_flag("--peer-client-cert-auth");
    assert_refused(&mut member, "--peer-client-cert-auth asks for peer certificates");
}

#[test]
fn public_cas_alone_are_not_enough() {
    let ca = CertificateAuthority::new();
    ca.sign_for_peers("ann");
    let mut member = unstarted(&CORESTONE, &["--client-cert-auth"]);
    use_client_tls(&mut member);
    use_files(&mut member, "", &ca.path("ann"), "".as_ref());
    member.set_command_hook(|it| _ = it.env_remove("SSL_CERT_FILE").env_remove("SSL_CERT_DIR"));
    assert_refused(&mut member, "any CA that the system trusts; set --trusted-ca-file");
}

#[track_caller]
fn assert_refused(member: &mut Member, text: &str) {
    let outcome = member.try_restart();
    assert!(matches!(&outcome, Err(StartError::Exited(log)) if log.contains(text)), "{outcome:?}");
}

#[test]
fn client_cert_auth_without_a_ca_file_trusts_the_system() {
    let [system, other] = [(); 2].map(|()| CertificateAuthority::new());
    system.sign_for_peers("ann");
    other.sign_for_peers("bob");
    for program in programs() {
        let mut member = unstarted(&program, &["--client-cert-auth"]);
        use_client_tls(&mut member);
        use_files(&mut member, "", &system.path("ann"), "".as_ref());
        // The hook cannot capture the path, so it takes it from the certificate's flag.
        member.set_command_hook(|command| {
            let mut flags = command.get_args().filter_map(|flag| flag.to_str());
            let own = flags.find_map(|flag| flag.strip_prefix("--cert-file=")).unwrap();
            let store = own.replace("ann.pem", "ca.pem");
            command.env("SSL_CERT_FILE", store);
        });
        member.restart();
        let url = member.client_url();
        assert!(admits(&url, &system.path("ann")), "{program:?}");
        assert!(!admits(&url, &other.path("bob")), "{program:?}");
        assert!(request(&url, None, &TLS13).is_err(), "{program:?}");
        if program == CORESTONE {
            logged(&member, "from any CA that the system trusts");
        }
    }
}

#[test]
fn an_allowed_name_is_enforced_or_the_start_is_refused() {
    let ca = CertificateAuthority::new();
    ["ann", "bob"].iter().for_each(|name| ca.sign_for_peers(name));
    let mut member = unstarted(&CORESTONE, &["--client-cert-allowed-cn=ann"]);
    use_client_tls(&mut member);
    use_files(&mut member, "", &ca.path("ann"), "".as_ref());
    assert_refused(&mut member, "requires --trusted-ca-file");
    use_files(&mut member, "", &ca.path("ann"), &ca.path("ca.pem"));
    member.restart();
    assert_eq!(
        ["ann", "bob"].map(|name| admits(&member.client_url(), &ca.path(name))),
        [true, false]
    );
    assert!(logged(&member, "client certificate authentication failed").contains("/CN=bob"));
}
