//! Tests that the commands of `corestone ctl` that use gRPC take the same endpoints and TLS flags as
//! those that use the binary protocol, and what they report when they cannot connect.

use std::net::TcpListener;

use kit::ca::CertificateAuthority;
use kit::process::Member;
use kit::relay::Relay;
use kit::tool::{CORESTONE, Tool, binary_endpoint, member};
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};

/// One command of each kind of connection.
const COMMANDS: [&str; 3] = ["put a 1", "user list", "lock a true"];

#[test]
fn a_client_certificate_names_the_user_over_tcp_and_unix_sockets() {
    let ca = CertificateAuthority::new();
    ca.sign_for_hosts("server", vec![ServerAuth], &["127.0.0.1", "localhost"]);
    ca.sign("root", ClientAuth);
    ca.sign("guest", ClientAuth);
    let path = |name: &str| ca.path(name).display().to_string();
    let mut member = Member::unstarted(&CORESTONE, &["--client-cert-auth"]);
    let (tcp, unix) = (binary_endpoint(&member), format!("unixs://{}", path("localhost:1")));
    member.add_flag(&format!("--listen-binary-urls=https://{tcp},{unix}"));
    member.add_flag(&format!("--cert-file={}", path("server.pem")));
    member.add_flag(&format!("--key-file={}", path("server.key")));
    member.add_flag(&format!("--trusted-ca-file={}", path("ca.pem")));
    member.restart();
    let as_user = |endpoint: &str, name: &str| {
        let (ca, own) = (path("ca.pem"), path(name));
        Tool::ctl_at(endpoint).with(&format!("--cacert={ca} --cert={own}.pem --key={own}.key"))
    };
    as_user(&tcp, "root").ok("user add root --no-password");
    as_user(&tcp, "root").ok("auth enable");
    let other_ca = CertificateAuthority::new();
    for command in COMMANDS {
        for endpoint in [&tcp, &format!("https://{tcp}"), &unix] {
            as_user(endpoint, "root").ok(command);
        }
        as_user(&tcp, "guest").fails(command, 1, "etcdserver: ");
        let distrusting = format!("--cacert={}", other_ca.path("ca.pem").display());
        as_user(&tcp, "root").with(&distrusting).fails(command, 1, "certificate");
        Tool::ctl_at(&tcp).fails(command, 1, "TLS");
    }
    as_user(&tcp, "root").ok(&format!("snapshot save {}", path("backup.db")));
}

#[test]
fn an_endpoint_that_is_down_or_silent_is_passed_over() {
    let (member, stopped) = (member(&[]), Member::unstarted(&CORESTONE, &[]));
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let (down, silent) = (binary_endpoint(&stopped), silent.local_addr().unwrap());
    let ctl = Tool::ctl_at(&format!("{down},{silent},{}", binary_endpoint(&member)));
    assert_eq!(ctl.ok("role add a --dial-timeout=2s"), "Role a created\n");
    Tool::ctl_at(&down).fails("user list --command-timeout=1s", 1, "Connection refused");
}

#[test]
fn a_command_waits_for_a_member_that_is_starting() {
    let mut member = Member::unstarted(&CORESTONE, &[]);
    let status = Tool::ctl(&member).start("auth status");
    member.restart();
    status.line_with("Authentication Status: false");
}

#[test]
fn the_wrong_port_or_scheme_is_named() {
    let member = member(&[]);
    Tool::ctl_at(&member.peer_url()).fails("put a 1", 1, "--listen-client-urls");
    let with_tls = Tool::ctl(&member).with("--insecure-skip-tls-verify");
    for command in COMMANDS {
        Tool::ctl_at(&member.client_url()).ok(command);
        with_tls.fails(command, 1, "does not use TLS");
    }
}

/// Stands in for a proxy that forwards only gRPC.
fn grpc_proxy(member: &Member) -> Relay {
    // The peer port refuses the binary protocol.
    let refusing = member.peer_url().replace("http://", "");
    let hook = move |header: &mut [u8; 32]| {
        (!header.starts_with(b"PRI * HTTP/2.0")).then(|| refusing.clone())
    };
    let relay = Relay::to(&binary_endpoint(member));
    relay.with(|it| it.on_start = Some(Box::new(hook)));
    relay
}

#[test]
fn a_proxy_for_grpc_serves_the_commands_of_etcdctl() {
    let member = member(&[]);
    Tool::ctl(&member).ok("keyspace create jobs");
    Tool::ctl(&member).ok("keyspace create wide --shards=2");
    let relay = grpc_proxy(&member);
    let ctl = Tool::ctl_at(&relay.address);
    for line in COMMANDS.into_iter().chain(["put a 2 --keyspace=jobs", "endpoint health", "status"])
    {
        ctl.ok(line);
    }
    assert_eq!(ctl.ok("get a") + &ctl.ok("get a --keyspace=jobs"), "a\n1\na\n2\n");
    ctl.fails("del a z --keyspace=wide", 1, "shard");
    ctl.fails("del a --keyspace=absent", 1, "keyspace");
    ctl.fails("keyspace list", 1, "own client URL");
}
