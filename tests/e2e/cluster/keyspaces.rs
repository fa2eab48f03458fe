//! Tests clusters with a *fixed* keyspace, which an earlier release has made. It has a core to itself, and
//! the same members as the default keyspace.

use std::time::Duration;

use kit::fields::{list, number, text, value};
use kit::process::{Cluster, Member, Release};

use crate::load::{Load, verify_at};
use crate::query::{RETRY, ctl, member_id, metric_or_zero, retry_rpc};
use crate::{TIMEOUT, corestone, run_exclusively, run_in_pairs};

const NAME: &str = "events";
const WRITES: usize = 60;
const LARGE_PUTS: usize = 35;
const EXIT_TIMEOUT: Duration = Duration::from_secs(15);

fn cluster_of(size: usize) -> Cluster {
    let mut cluster = Cluster::unstarted(&corestone(), size, &[]);
    (0..size).for_each(|member| cluster.member(member).add_fixed_keyspace(NAME));
    cluster.bootstrap().unwrap();
    cluster
}

fn urls(cluster: &Cluster, members: &[usize]) -> Vec<String> {
    members.iter().map(|&member| cluster.members()[member].keyspace_url()).collect()
}

fn value_of(url: &str) -> Option<String> {
    let found = retry_rpc(url, "KV.Range", r#"key: "shared""#);
    list(&found, "kvs").first().map(|kv| text(kv, "value"))
}

#[test]
fn keyspaces_are_independent_on_every_member() {
    let _guard = run_in_pairs();
    let mut cluster = cluster_of(3);
    let keyspace = urls(&cluster, &[0, 1, 2]);
    for round in 1..=5 {
        let put = format!(r#"key: "shared" value: "{round}""#);
        retry_rpc(&keyspace[round % 3], "KV.Put", &put);
    }
    retry_rpc(&cluster.client_url(0), "KV.Put", r#"key: "shared" value: "default""#);
    (0..3).for_each(|member| cluster.member(member).kill());
    (0..3).for_each(|member| cluster.member(member).spawn());
    for (member, own) in keyspace.iter().enumerate() {
        let default = cluster.client_url(member);
        assert_eq!(value_of(own).as_deref(), Some("5"), "through member {member}");
        assert_eq!(value_of(&default).as_deref(), Some("default"));
        let revision =
            |url: &str| number(&retry_rpc(url, "KV.Range", r#"key: "a""#), "header.revision");
        assert_eq!((revision(own), revision(&default)), (6, 2));
        let current = "etcd_debugging_mvcc_current_revision";
        assert!(
            2 < metric_or_zero(own, current) && metric_or_zero(&default, current) <= 2,
            "metrics are per keyspace"
        );
    }
}

/// Members are added and removed through the default keyspace while clients write to the other one.
#[test]
fn a_keyspace_follows_the_members_under_load() {
    let _guard = run_in_pairs();
    let mut cluster = cluster_of(1);
    let load = Load::start(&urls(&cluster, &[0, 0]), Vec::new());
    load.wait_for_new(WRITES);
    let mut present = vec![0];
    while present.len() < 3 {
        let mut candidate = cluster.candidate();
        candidate.add_keyspace(NAME);
        present.push(join(&mut cluster, candidate));
        load.wait_for_new(WRITES);
        wait_for_members(&cluster, &present);
    }
    while 1 < present.len() {
        let removed = present.pop().unwrap();
        let id = member_id(&cluster.client_url(removed));
        retry_rpc(&cluster.client_url(0), "Cluster.MemberRemove", &format!("ID: {id}"));
        let member = cluster.member(removed);
        let ended = member.wait_for_exit(EXIT_TIMEOUT);
        assert!(ended.is_some(), "a removed member still runs:\n{}", member.log().tail(10));
        load.wait_for_new(WRITES);
        wait_for_members(&cluster, &present);
    }
    let records = load.stop();
    verify_at(&urls(&cluster, &present), &records);
}

/// An operator may stop a `--force-new-cluster` run as soon as it logs that it is ready. By then
/// the other keyspace must have dropped its peers too, even if it has a long log to replay.
#[test]
fn every_keyspace_has_dropped_its_peers_when_a_forced_member_is_ready() {
    let _guard = run_exclusively();
    let mut cluster = cluster_of(3);
    let keyspace = cluster.members()[0].keyspace_url();
    let large = "x".repeat(1_400_000);
    for key in 0..LARGE_PUTS {
        retry_rpc(&keyspace, "KV.Put", &format!(r#"key: "{key}" value: "{large}""#));
    }
    (0..3).for_each(|member| cluster.member(member).kill());
    for is_forced in [true, false] {
        let survivor = cluster.member(0);
        survivor.add_flag(&format!("--force-new-cluster={is_forced}"));
        survivor.restart();
        if is_forced {
            survivor.kill();
        }
    }
    for url in [keyspace, cluster.client_url(0)] {
        retry_rpc(&url, "KV.Put", r#"key: "shared" value: "alone""#);
    }
}

/// Adds a member to all that the cluster has had, and waits until it is ready.
fn join(cluster: &mut Cluster, candidate: Member) -> usize {
    let added = format!("peerURLs: {:?}", candidate.peer_url());
    retry_rpc(&cluster.client_url(0), "Cluster.MemberAdd", &added);
    let joiner = cluster.join(&Vec::from_iter(0..cluster.size()), candidate);
    cluster.member(joiner).wait_until_ready().unwrap();
    joiner
}

/// The fixed keyspaces in the member's identity.
fn fixed_of(member: &Member) -> Vec<String> {
    let text = std::fs::read(member.data_directory().join("corestone.json")).unwrap();
    let identity: serde_json::Value = serde_json::from_slice(&text).unwrap();
    serde_json::from_value::<Option<_>>(identity["keyspaces"].clone()).unwrap().unwrap_or_default()
}

#[test]
fn a_late_initial_member_and_one_that_joins_learn_of_the_keyspace_from_their_peers() {
    let _guard = run_in_pairs();
    let mut cluster = Cluster::unstarted(&corestone(), 3, &[]);
    let initial = Vec::from_iter(cluster.members().iter().map(Member::initial_cluster_entry));
    (0..3).for_each(|number| cluster.member(number).set_initial_cluster(&initial.join(","), false));
    for number in 0..2 {
        cluster.member(number).add_fixed_keyspace(NAME);
        cluster.member(number).spawn();
    }
    retry_rpc(&urls(&cluster, &[0])[0], "KV.Put", r#"key: "shared" value: "kept""#);
    (0..2).for_each(|number| cluster.member(number).wait_until_ready().unwrap());
    cluster.member(2).restart();
    let mut candidate = cluster.candidate();
    candidate.add_keyspace("unknown");
    join(&mut cluster, candidate);
    ctl(cluster.member(0)).ok("cluster check --wait=1m");
    for number in [2, 3] {
        let member = cluster.member(number);
        assert_eq!(fixed_of(member), [NAME]);
        member.terminate();
        member.add_keyspace(NAME);
        member.restart();
        assert_eq!(value_of(&member.keyspace_url()).as_deref(), Some("kept"));
    }
}

/// The pod of a member gets its identity before the member starts.
#[test]
fn a_member_that_reaches_no_peer_at_its_first_start_asks_again_at_the_next() {
    let _guard = run_in_pairs();
    let mut cluster = cluster_of(1);
    retry_rpc(&urls(&cluster, &[0])[0], "KV.Put", r#"key: "shared" value: "kept""#);
    let candidate = cluster.candidate();
    let added = format!("peerURLs: {:?} isLearner: true", candidate.peer_url());
    let added = retry_rpc(&cluster.client_url(0), "Cluster.MemberAdd", &added);
    let founder = std::fs::read(cluster.member(0).data_directory().join("corestone.json")).unwrap();
    let mut identity: serde_json::Value = serde_json::from_slice(&founder).unwrap();
    identity["member_id"] = format!("{:x}", value(&added, "member.ID").as_u64().unwrap()).into();
    identity["birth"] = serde_json::json!({ "joiner": identity["birth"]["founder"] });
    (identity["birth_id"], identity["keyspaces"]) = ("1".into(), serde_json::json!([]));
    std::fs::create_dir(candidate.data_directory()).unwrap();
    for (name, text) in [("corestone.new", String::new()), ("corestone.json", identity.to_string())]
    {
        std::fs::write(candidate.data_directory().join(name), text).unwrap();
    }
    cluster.member(0).terminate();
    cluster.join(&[0], candidate);
    cluster.member(1).log().wait_for("no other member responded", TIMEOUT).unwrap();
    cluster.member(0).restart();
    let joiner = cluster.member(1);
    joiner.wait_until_ready().unwrap();
    assert_eq!(fixed_of(joiner), [""; 0]);
    joiner.terminate();
    joiner.restart();
    assert_eq!(fixed_of(joiner), [NAME]);
    ctl(cluster.member(0)).ok("cluster check --wait=1m");
}

/// The last release reports no fixed keyspaces, and takes them only from its flags.
#[test]
fn members_join_beside_the_last_release_and_go_back_to_it() {
    let Some(last) = Release::last().binary() else { return };
    let _guard = run_in_pairs();
    let mut cluster = Cluster::unstarted(&corestone(), 1, &[]);
    cluster.member(0).set_binary(Some(&last));
    cluster.member(0).add_fixed_keyspace(NAME);
    cluster.bootstrap().unwrap();
    retry_rpc(&urls(&cluster, &[0])[0], "KV.Put", r#"key: "shared" value: "kept""#);
    let candidate = |cluster: &Cluster, further: &str| {
        let mut member = cluster.candidate();
        let url = member.keyspace_url();
        member.add_flag(&format!("--listen-keyspace-urls={NAME}={url}{further}"));
        member
    };
    let switch = |member: &mut Member, binary| {
        member.terminate();
        member.set_binary(binary);
        member.restart();
    };
    let with_typo = candidate(&cluster, ",evnets=http://127.0.0.1:0");
    join(&mut cluster, with_typo);
    assert_eq!(fixed_of(cluster.member(1)), [NAME, "evnets"]);
    wait_for_members(&cluster, &[0, 1]);
    switch(cluster.member(0), None);

    // No group has the second name, so it does not spread, and its member gives it up.
    let (new, mut old) = (cluster.candidate(), candidate(&cluster, ""));
    old.set_name("old");
    old.set_binary(Some(&last));
    join(&mut cluster, new);
    switch(cluster.member(1), None);
    join(&mut cluster, old);
    ctl(cluster.member(0)).ok("cluster check --wait=1m");
    (1..3).for_each(|number| switch(cluster.member(number), Some(&last)));
    for member in cluster.members() {
        assert_eq!(fixed_of(member), [NAME], "{}", member.name());
    }
    for url in urls(&cluster, &[0, 1, 3]) {
        assert_eq!(value_of(&url).as_deref(), Some("kept"));
    }
}

/// Waits until the keyspace lists as many members as `present`, on each of them.
fn wait_for_members(cluster: &Cluster, present: &[usize]) {
    for url in urls(cluster, present) {
        let count = || list(&retry_rpc(&url, "Cluster.MemberList", ""), "members").len();
        RETRY.until(&format!("{url} lists the right members"), || count() == present.len());
    }
}
