//! Tests joining a cluster through URLs that lead elsewhere, and through Unix sockets.

use kit::ca::CertificateAuthority;
use kit::process::Member;

use super::{CORESTONE, assert_refused, call, etcd, membership_of, named};

/// Asserts that a new member whose only peer is at `url` gives up with `text`, without a retry.
#[track_caller]
fn assert_refused_at_once(url: &str, is_joining: bool, text: &str) {
    let mut member = named(&CORESTONE, "b");
    member.add_flag("--peer-auto-tls");
    let cluster = format!("a={url},{}", member.initial_cluster_entry());
    member.set_initial_cluster(&cluster, is_joining);
    assert_refused(&mut member, &format!("cannot use {url} as a peer: {text}"));
    assert!(!member.log().contains("retrying"));
    assert!(!member.data_directory().join("corestone.json").exists());
}

#[test]
fn an_etcd_cluster_is_not_joined() {
    let Some(etcd) = etcd() else { return };
    let etcd = Member::start(&etcd, &[]);
    for is_joining in [true, false] {
        assert_refused_at_once(&etcd.peer_url(), is_joining, "it is an etcd member");
        assert_refused_at_once(&etcd.client_url(), is_joining, "it is a client port");
    }
}

#[test]
fn a_wrong_port_or_scheme_ends_a_join() {
    let mut peer = named(&CORESTONE, "a");
    let secure_url = peer.keyspace_url().replace("http:", "https:");
    peer.add_flag(&format!("--listen-peer-urls={},{secure_url}", peer.peer_url()));
    peer.add_flag("--peer-auto-tls");
    peer.restart();
    for is_joining in [true, false] {
        assert_refused_at_once(&peer.client_url(), is_joining, "it is a client port");
    }
    let (host, port) = peer.binary_address();
    let binary_url = format!("http://{host}:{port}");
    for url in [binary_url, peer.keyspace_url(), peer.peer_url().replace("http:", "https:")] {
        assert_refused_at_once(&url, true, "it is not a peer port");
    }
}

#[test]
fn a_member_joins_through_unix_sockets() {
    let ca = CertificateAuthority::new();
    ca.sign_for_hosts("peer", Vec::new(), &["localhost"]);
    for scheme in ["unix", "unixs"] {
        let folder = tempfile::tempdir().unwrap();
        let urls = [1, 2].map(|n| format!("{scheme}://{}/localhost:{n}", folder.path().display()));
        let mut members = [named(&CORESTONE, "a"), named(&CORESTONE, "b")];
        for (member, url) in members.iter_mut().zip(&urls) {
            member.add_flag(&format!("--listen-peer-urls={url}"));
            member.add_flag(&format!("--initial-advertise-peer-urls={url}"));
            for (flag, file) in
                [("cert", "peer.pem"), ("key", "peer.key"), ("trusted-ca", "ca.pem")]
            {
                member.add_flag(&format!("--peer-{flag}-file={}", ca.path(file).display()));
            }
        }
        members[0].set_initial_cluster(&format!("a={}", urls[0]), false);
        members[0].restart();
        call(&members[0], "Cluster.MemberAdd", &format!("peerURLs: {:?}", urls[1])).unwrap();
        members[1].set_initial_cluster(&format!("a={},b={}", urls[0], urls[1]), true);
        members[1].spawn();
        let (_, list) = membership_of(&mut members);
        assert!(list.iter().any(|(_, name, listed)| name == "b" && listed[..] == urls[1..]));
    }
}
