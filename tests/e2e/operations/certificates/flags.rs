//! Tests what `--client-cert-auth` and its relatives do without a CA file.

use kit::ca::CertificateAuthority;
use kit::process::StartError;
use rustls::version::TLS13;

use super::handshake::{admits, request};
use super::{CORESTONE, logged, programs, unstarted, use_client_tls, use_files, use_peer_tls};

#[test]
fn auto_tls_turns_off_client_cert_auth_with_a_warning() {
    let flags = ["--auto-tls", "--client-cert-auth", "--peer-auto-tls", "--peer-client-cert-auth"];
    for program in programs() {
        let mut member = unstarted(&program, &flags);
        use_client_tls(&mut member);
        use_peer_tls(&mut member);
        member.restart();
        for url in [member.client_url(), member.peer_url()] {
            request(&url, None, &TLS13).unwrap();
        }
        if program == CORESTONE {
            logged(&member, "--client-cert-auth has no effect with --auto-tls");
            logged(&member, "--peer-client-cert-auth has no effect with --peer-auto-tls");
        }
    }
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
    let error = member.try_restart().unwrap_err();
    assert!(
        matches!(&error, StartError::Exited(log) if log.contains("requires --trusted-ca-file"))
    );
    use_files(&mut member, "", &ca.path("ann"), &ca.path("ca.pem"));
    member.restart();
    assert_eq!(
        ["ann", "bob"].map(|name| admits(&member.client_url(), &ca.path(name))),
        [true, false]
    );
    assert!(logged(&member, "client certificate authentication failed").contains("/CN=bob"));
}
