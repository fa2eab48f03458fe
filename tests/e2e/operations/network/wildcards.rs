//! Tests that wildcard addresses listen on IPv4 and IPv6.

use std::io::Write;

use kit::namespace::Namespace;

use super::*;

fn wildcard_member() -> Member {
    let flags = [
        "--listen-client-urls=http://0.0.0.0:2379",
        "--listen-peer-urls=http://[::]:2380,http://0.0.0.0:2380",
        "--listen-metrics-urls=http://:2381",
    ];
    Member::start(&CORESTONE, &flags)
}

fn assert_serves(host: &str) {
    assert_healthy(connect((host, 2379)));
    assert!(request(connect((host, 2380)), "/members", "").contains("peerURLs"));
    assert_healthy(connect((host, 2381)));
}

#[test]
fn every_wildcard_serves_both_families_and_logs_ipv4_clients_as_ipv4() {
    let Some(_namespace) = Namespace::enter().filter(Namespace::has_ipv6) else { return };
    let member = wildcard_member();
    for host in ["127.0.0.1", "::1"] {
        assert_serves(host);
        let mut stream = connect((host, 2379));
        stream.write_all(super::plaintext::TLS_HELLO).unwrap();
        logged(&member, &format!(r#""remote-addr":"{}""#, stream.local_addr().unwrap()));
    }
}

#[test]
fn wildcards_serve_a_host_without_ipv6_addresses() {
    let Some(namespace) = Namespace::enter() else { return };
    namespace.remove_ipv6();
    let _member = wildcard_member();
    assert_serves("127.0.0.1");
}

#[test]
fn an_ipv4_wildcard_shares_its_port_with_an_ipv6_address() {
    let Some(_namespace) = Namespace::enter().filter(Namespace::has_ipv6) else { return };
    let flag = "--listen-client-urls=http://0.0.0.0:2379,http://[::1]:2379";
    let member = Member::start(&CORESTONE, &[flag]);
    logged(&member, "listening on IPv4 only");
    assert_healthy(connect("127.0.0.1:2379"));
    assert_healthy(connect("[::1]:2379"));
}

#[test]
fn peer_certificates_match_addresses_of_either_family() {
    let Some(_namespace) = Namespace::enter().filter(Namespace::has_ipv6) else { return };
    for (host, in_url) in [("127.0.0.1", "127.0.0.1"), ("::1", "[::1]")] {
        let ca = authority(&[host]);
        let cluster = format!("m1=https://{in_url}:2381,m2=https://{in_url}:2382");
        let mut members = [1, 2].map(|n| {
            let mut member = member(&CORESTONE, &format!("m{n}"), &tls_flags(&ca, "peer-"));
            member.add_flag(&format!("--listen-peer-urls=https://0.0.0.0:238{n}"));
            member.add_flag(&format!("--initial-advertise-peer-urls=https://{in_url}:238{n}"));
            member.set_initial_cluster(&cluster, false);
            member
        });
        start_all(&mut members);
        assert!(!members.iter().any(|member| member.log().contains("rejected connection")));
    }
}
