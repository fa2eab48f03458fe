//! Tests discovery through DNS SRV records, and host names that resolve only after a member has
//! started.

use std::process::Command;

use kit::ca::CertificateAuthority;
use kit::process::Member;

use super::private_dns::{Zone, with_private_dns};
use super::{
    CORESTONE, assert_refused, call, etcd, logged, membership_after_replacing, membership_of, named,
};

fn host_of(member: &Member) -> String {
    format!("{}.cluster.test", member.name())
}

fn named_peer_url(member: &Member) -> String {
    member.peer_url().replace("127.0.0.1", &host_of(member))
}

fn discovering(name: &str) -> Member {
    let mut member = named(&CORESTONE, name);
    member.set_initial_cluster("", false);
    member.add_flag("--discovery-srv=cluster.test");
    member
}

fn add_records(zone: &Zone, service: &str, members: &[Member]) {
    let port_of = |member: &Member| member.peer_url().rsplit(':').next().unwrap().parse().unwrap();
    let targets: Vec<_> = members.iter().map(|member| (host_of(member), port_of(member))).collect();
    zone.add_service(&format!("{service}._tcp.cluster.test"), &targets);
}

#[test]
fn members_wait_for_their_records_and_get_etcds_ids() {
    with_private_dns(|zone| {
        let mut members = ["a", "b", "c"].map(discovering);
        for member in &mut members {
            member.add_flag("--discovery-srv-name=blue");
            member.add_flag("--initial-cluster-token=other");
            member.spawn();
        }
        assert!(logged(&members[0], "during SRV discovery").contains("_etcd-server-blue._tcp"));
        members[..2].iter().for_each(|member| zone.add_host(&host_of(member)));
        add_records(zone, "_etcd-server-blue", &members);
        // The first two must not form a cluster without the third.
        assert!(logged(&members[0], "failed to resolve URL Host").contains("c.cluster.test"));
        zone.add_host(&host_of(&members[2]));
        let membership = membership_of(&mut members);
        let mut found: Vec<_> = membership.1.iter().map(|it| (&*it.1, it.2.join(","))).collect();
        found.sort();
        assert_eq!(found, members.each_ref().map(|it| (it.name(), named_peer_url(it))));
        if let Some(etcd) = etcd() {
            assert_eq!(membership_after_replacing(&mut members, &etcd), membership);
        }
    });
}

#[test]
fn a_member_joins_through_records() {
    with_private_dns(|zone| {
        let mut members = ["a", "b"].map(discovering);
        members.iter().for_each(|member| zone.add_host(&host_of(member)));
        add_records(zone, "_etcd-server", &members[..1]);
        members[0].restart();
        let request = format!("peerURLs: {:?}", named_peer_url(&members[1]));
        call(&members[0], "Cluster.MemberAdd", &request).unwrap();
        add_records(zone, "_etcd-server", &members[1..]);
        members[1].set_initial_cluster("", true);
        members[1].spawn();
        membership_of(&mut members);

        let mut plain = [discovering("a")];
        plain[0].add_flag("--discovery-srv-name=tls");
        add_records(zone, "_etcd-server-ssl-tls", &plain);
        assert_refused(&mut plain[0], "scheme mismatch");
    });
}

/// Two members with TLS, whose certificates have their host and, if `has_domain`, the domain. The
/// system trusts the CA.
fn with_tls(
    zone: &Zone,
    ca: &CertificateAuthority,
    service: &str,
    has_domain: bool,
) -> [Member; 2] {
    let mut members = ["a", "b"].map(discovering);
    add_records(zone, &format!("_etcd-server-ssl-{service}"), &members);
    for member in &mut members {
        let host = host_of(member);
        let hosts = [&*host, "cluster.test"];
        let name = format!("{service}-{}", member.name());
        ca.sign_for_hosts(&name, Vec::new(), &hosts[..1 + usize::from(has_domain)]);
        let url = member.peer_url().replace("http:", "https:");
        member.add_flag(&format!("--discovery-srv-name={service}"));
        member.add_flag(&format!("--listen-peer-urls={url}"));
        member.add_flag(&format!("--initial-advertise-peer-urls={url}"));
        member.add_flag(&format!("--peer-cert-file={}.pem", ca.path(&name).display()));
        member.add_flag(&format!("--peer-key-file={}.key", ca.path(&name).display()));
        member.set_command_hook(|command: &mut Command| {
            let own =
                command.get_args().find_map(|it| it.to_str()?.strip_prefix("--peer-key-file="));
            let bundle = std::path::Path::new(own.unwrap()).with_file_name("ca.pem");
            command.env("SSL_CERT_FILE", bundle);
        });
    }
    members
}

#[test]
fn without_a_ca_file_peers_need_the_domain_in_their_certificates() {
    with_private_dns(|zone| {
        zone.add_host("a.cluster.test");
        zone.add_host("b.cluster.test");
        let ca = CertificateAuthority::new();
        let mut members = with_tls(zone, &ca, "domain", true);
        members.iter_mut().for_each(Member::spawn);
        membership_of(&mut members);

        let mut members = with_tls(zone, &ca, "host", false);
        members.iter_mut().for_each(Member::spawn);
        logged(&members[0], "not cluster.test");
        for member in &mut members {
            member.add_flag(&format!("--peer-trusted-ca-file={}", ca.path("ca.pem").display()));
        }
        membership_after_replacing(&mut members, &CORESTONE);
    });
}

#[test]
fn names_that_resolve_late_are_waited_for() {
    with_private_dns(|zone| {
        // An initial member lists itself by name, but advertises its address.
        let mut members = ["a", "b"].map(|name| named(&CORESTONE, name));
        let [a, b] = members.each_ref().map(named_peer_url);
        members[0].set_initial_cluster(&format!("a={a}"), false);
        members[0].spawn();
        assert!(logged(&members[0], "failed to resolve URL Host").contains(&a));
        zone.add_host("a.cluster.test");
        members[0].wait_until_ready().unwrap();

        // A joining member needs its peer's name, and then its own, to match the cluster's list.
        let request = format!("peerURLs: {:?}", members[1].peer_url());
        call(&members[0], "Cluster.MemberAdd", &request).unwrap();
        let alias = a.replace("a.cluster", "alias.cluster");
        members[1].set_initial_cluster(&format!("a={alias},b={b}"), true);
        members[1].spawn();
        for (url, host) in [(alias, "alias.cluster.test"), (b, "b.cluster.test")] {
            assert!(logged(&members[1], &format!("\"url\":{url:?}")).contains("failed to resolve"));
            zone.add_host(host);
        }
        membership_of(&mut members);
    });
}

#[test]
fn a_member_forms_no_cluster_without_a_target_that_does_not_resolve() {
    with_private_dns(|zone| {
        let mut members = ["a", "b"].map(discovering);
        zone.add_host(&host_of(&members[0]));
        add_records(zone, "_etcd-server", &members);
        assert_refused(&mut members[0], "publish its address or remove its SRV record");
        zone.add_host(&host_of(&members[1]));
        members.iter_mut().for_each(Member::spawn);
        assert_eq!(membership_of(&mut members).1.len(), 2);
    });
}
