//! Tests growing a cluster with `corestone ctl member add`, and the reports of settings that would prevent it.

use std::time::Duration;

use kit::process::{Cluster, Member, Release, etcd};
use kit::tool::Tool;

use crate::{corestone, run_in_pairs};

const MINUTE: Duration = Duration::from_secs(60);

/// Adds a member. Returns its ID, the `--initial-cluster` to start it with, and the notes and warnings.
fn add(ctl: &Tool, name: &str, peer_url: &str) -> (String, String, String) {
    let added = ctl.run(&format!("member add {name} --peer-urls={peer_url}")).succeeds();
    let id = added.stdout.split_whitespace().nth(1).unwrap();
    let (_, rest) = added.stdout.split_once("ETCD_INITIAL_CLUSTER=\"").unwrap();
    (id.to_owned(), rest.split('"').next().unwrap().to_owned(), added.stderr)
}

#[test]
fn a_wrong_url_can_be_taken_back_and_the_right_member_is_promoted_in_every_keyspace() {
    let _guard = run_in_pairs();
    let mut cluster = Cluster::start(&corestone(), 1, &["--bcrypt-cost=4"]);
    let anonymous = Tool::ctl(cluster.member(0));
    anonymous.ok("keyspace create parts --shards 2");
    anonymous.ok("user add root:top");
    anonymous.ok("auth enable");
    let (ctl, candidate) = (anonymous.with("--user=root:top"), cluster.candidate());
    let add_candidate = format!("member add m1 --peer-urls={}", candidate.peer_url());
    anonymous.fails(&add_candidate, 1, "user name is empty");

    let (mistyped, ..) = add(&ctl, "m1", "http://127.0.0.1:1");
    ctl.ok("put a 1");
    ctl.fails(&add_candidate, 1, &format!("member {mistyped} is still joining"));
    let check = ctl.run("cluster check");
    assert!(check.code == 1 && check.stdout.contains("is joining"), "{check:?}");
    ctl.ok(&format!("member remove {mistyped}"));

    ctl.ok(&add_candidate);
    cluster.member(0).kill();
    cluster.member(0).restart();
    cluster.join(&[0], candidate);
    ctl.ok("cluster check --wait=1m");
    assert!(!ctl.ok("member list").contains("true"));
    ctl.fails("cluster check --stop=m1", 1, "no quorum in default, parts/0, parts/1");
}

#[test]
fn etcd_and_the_last_release_get_a_learner_and_the_command_that_promotes_it() {
    let _guard = run_in_pairs();
    let older = Release::last().binary().map(|binary| {
        let mut member = Member::unstarted(&corestone(), &[]);
        member.set_binary(Some(&binary));
        member.restart();
        member
    });
    let check = |member: &Member| {
        let ctl = Tool::ctl_at(&member.client_url());
        let (id, _, notes) = add(&ctl, "m1", "http://127.0.0.1:1");
        assert!(notes.contains(&format!("member promote {id}")), "{notes}");
        assert!(ctl.ok("member list").contains("http://127.0.0.1:1, , true"));
        ctl.ok(&format!("member remove {id}"));
    };
    etcd().inspect(|etcd| check(&Member::start(etcd, &[])));
    let Some(mut member) = older else { return };
    check(&member);
    // This release, before the switch to its cluster version.
    member.terminate();
    member.set_binary(None);
    member.restart();
    check(&member);
}

#[test]
fn flags_that_disagree_with_the_member_list_are_reported_with_their_remedy() {
    let _guard = run_in_pairs();
    let mut cluster = Cluster::start(&corestone(), 1, &["--strict-reconfig-check=false"]);
    let ctl = Tool::ctl(cluster.member(0));
    assert_eq!(ctl.run("cluster check").succeeds().stderr, "");
    let unused = cluster.candidate();
    let port = unused.peer_url().rsplit(':').next().unwrap().parse().unwrap();
    cluster.member(0).terminate();
    cluster.member(0).set_peer_port(port);
    let entry = cluster.member(0).initial_cluster_entry();
    cluster.member(0).set_initial_cluster(&entry, false);
    cluster.member(0).restart();
    cluster.member(0).log().wait_for("member update", MINUTE).unwrap();
    let warning = ctl.run("cluster check").succeeds().stderr;
    let (_, remedy) = warning.split_once("`corestone ctl ").unwrap();
    ctl.ok(remedy.split('`').next().unwrap());
    assert_eq!(ctl.run("cluster check").succeeds().stderr, "");

    // The printed settings work although the name is taken.
    let mut twin = cluster.candidate();
    twin.set_name("m0");
    let (_, initial_cluster, notes) = add(&ctl, "m0", &twin.peer_url());
    assert!(notes.contains("share the name m0"), "{notes}");
    twin.set_initial_cluster(&initial_cluster, true);
    twin.restart();
    twin.log().wait_for("a --name of its own", MINUTE).unwrap();
    assert!(ctl.run("cluster check --wait=1m").succeeds().stderr.contains("share the name m0"));
}
