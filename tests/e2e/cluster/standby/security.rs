//! Tests a standby of a source that requires a client certificate and a user.

use kit::ca::CertificateAuthority;
use kit::fields::text;
use kit::grpc::{Client, Method};
use kit::process::{Cluster, Member};
use kit::runtime::block_on;
use rcgen::ExtendedKeyUsagePurpose::ClientAuth;

use super::{
    QUICK_ELECTIONS, assert_refused, ctl, follow_flag, for_each_source, put, start_source,
    wait_for_refusal,
};
use crate::query::{WAIT, retry_rpc};
use crate::{corestone, run_in_pairs};

fn call_as_root(url: &str, name: &str, request: &str) {
    let login = retry_rpc(url, "Auth.Authenticate", r#"name: "root" password: "secret""#);
    let (method, token) = (Method::named(name), vec![("token".to_owned(), text(&login, "token"))]);
    block_on(async { Client::lazy(url).call(&method, method.request(request), &token).await })
        .unwrap();
}

#[test]
fn an_https_url_for_a_source_without_tls_is_explained() {
    let _guard = run_in_pairs();
    let source = start_source(&corestone(), 1);
    let follow = follow_flag(&source).replace("http", "https");
    let standby = Cluster::start(&corestone(), 1, &[&follow]);
    wait_for_refusal(&standby.members()[0], "follow status", "this port does not use TLS");
}

#[test]
fn users_and_roles_are_those_of_the_source_at_the_promotion() {
    let _guard = run_in_pairs();
    for_each_source(|program| {
        let ca = CertificateAuthority::new();
        ca.sign_for_peers("server");
        ca.sign("standby", ClientAuth);
        let file_flag = |flag: &str, name: &str| format!("--{flag}={}", ca.path(name).display());
        let mut source = Member::unstarted(program, &QUICK_ELECTIONS);
        // The test uses the plain URL, and the standby the spare port.
        let (url, tls_url) = (source.client_url(), source.keyspace_url().replace("http", "https"));
        for flag in [
            format!("--listen-client-urls={url},{tls_url}"),
            file_flag("cert-file", "server.pem"),
            file_flag("key-file", "server.key"),
            file_flag("trusted-ca-file", "ca.pem"),
            "--client-cert-auth".to_owned(),
            "--bcrypt-cost=4".to_owned(),
        ] {
            source.add_flag(&flag);
        }
        source.restart();
        put(&url, "open", "for ann");
        for (name, request) in [
            ("Auth.UserAdd", r#"name: "root" password: "secret""#),
            ("Auth.UserGrantRole", r#"user: "root" role: "root""#),
            ("Auth.UserAdd", r#"name: "ann" password: "first""#),
            ("Auth.UserAdd", r#"name: "bob" password: "own""#),
            ("Auth.RoleAdd", r#"name: "reader""#),
            ("Auth.RoleGrantPermission", r#"name: "reader" perm { key: "open" }"#),
            ("Auth.UserGrantRole", r#"user: "ann" role: "reader""#),
            ("Auth.AuthEnable", ""),
        ] {
            retry_rpc(&url, name, request);
        }

        std::fs::write(ca.path("password"), "secret\n").unwrap();
        let start_standby = |user: &[&str]| {
            let flags = [
                format!("--follow={tls_url}"),
                file_flag("follow-cacert", "ca.pem"),
                file_flag("follow-cert", "standby.pem"),
                file_flag("follow-key", "standby.key"),
            ];
            Cluster::start(&corestone(), 1, &[&flags.each_ref().map(String::as_str), user].concat())
        };
        let refused = start_standby(&["--follow-user=ann", "--follow-password=first"]);
        refused.members()[0].log().wait_for("the role root", crate::TIMEOUT).unwrap();
        let refused = start_standby(&["--follow-user=root", "--follow-password=mistaken"]);
        wait_for_refusal(&refused.members()[0], "follow status", "authentication failed");
        assert!(!refused.members()[0].log().contains("mistaken"));

        let password_file = file_flag("follow-password-file", "password");
        let standby = start_standby(&["--follow-user=root", &password_file]);
        let member = &standby.members()[0];
        assert_eq!(
            WAIT.until("the user is copied", || ctl(member, "--user=ann:first get open")),
            "open\nfor ann\n"
        );
        assert_refused(ctl(member, "get open"), "user name is empty");
        for words in ["get closed", "follow status", "follow promote --force"] {
            assert_refused(ctl(member, &format!("--user=ann:first {words}")), "permission denied");
        }
        // A read that waited for the source would fail for another reason now.
        source.pause();
        assert_refused(ctl(member, "get open"), "user name is empty");
        assert_refused(ctl(member, "--user=ann:first get closed"), "permission denied");
        source.resume();

        call_as_root(&url, "Auth.UserChangePassword", r#"name: "ann" password: "second""#);
        call_as_root(&url, "Auth.UserDelete", r#"name: "bob""#);
        ctl(member, "--user=root:secret follow promote --fence").unwrap();
        assert_eq!(ctl(member, "--user=ann:second get open").unwrap(), "open\nfor ann\n");
        assert_refused(ctl(member, "--user=ann:second put open v"), "permission denied");
        for user in ["ann:first", "bob:own"] {
            assert_refused(
                ctl(member, &format!("--user={user} get open")),
                "authentication failed",
            );
        }
        ctl(member, "--user=root:secret put closed v").unwrap();
    });
}
