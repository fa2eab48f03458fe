//! Tests the lines about peers that are lost, and about peer URLs that lead to something else.

use kit::process::{Cluster, Member, Program, etcd_binary};
use kit::tool::Tool;

use super::{PROGRAM, id_of, line};

#[test]
fn a_paused_peer_and_a_killed_one_are_logged_with_different_reasons() {
    let mut cluster = Cluster::start(&PROGRAM, 2, &[]);
    let id = id_of(cluster.member(1));
    line(cluster.member(0), "peer became active");
    cluster.member(1).pause();
    let silent = line(cluster.member(0), "nothing arrives");
    assert_eq!(silent["msg"], "peer became inactive (message send to peer failed)");
    assert_eq!(silent["peer-id"], id);
    assert_eq!(silent["remote-peer-name"], "m1");
    line(cluster.member(0), "lost leader");

    cluster.member(1).kill();
    cluster.member(1).restart();
    line(cluster.member(1), "peer became active");
    let id = id_of(cluster.member(0));
    cluster.member(0).kill();
    let killed = line(cluster.member(1), "connection refused");
    assert_eq!((&killed["level"], &killed["peer-id"]), (&"warn".into(), &id.into()));
    assert!(killed["dial-error"].to_string().contains("refused"), "{killed}");
}

#[test]
fn a_peer_url_that_leads_to_a_client_port_is_logged() {
    let member = Member::start(&PROGRAM, &["--max-learners=2"]);
    let (host, port) = member.binary_address();
    for url in [member.client_url(), format!("http://{host}:{port}")] {
        Tool::ctl(&member).ok(&format!("member add wrong --learner --peer-urls {url}"));
        let wrong = line(&member, &format!(r#""url":"{url}""#));
        assert!(wrong["msg"].to_string().contains("not lead to a corestone peer port"), "{wrong}");
        assert!(wrong["response"].to_string().contains("port"), "{wrong}");
    }
}

#[test]
fn a_peer_that_is_etcd_is_logged() {
    let Some(binary) = etcd_binary() else { return };
    let etcd = Member::start(&Program::Etcd(binary), &[]);
    let member = Member::start(&PROGRAM, &[]);
    Tool::ctl(&member)
        .run_words(&["member", "add", "etcd", "--learner", "--peer-urls", &etcd.peer_url()])
        .succeeds();
    // etcd responds to a hello that happens to contain a newline, and otherwise stays silent.
    let wrong = line(&member, "etcd cannot be a peer of corestone");
    assert!(wrong.to_string().contains(&etcd.peer_url()), "{wrong}");
}
