//! Tests cuts on real members, through the JSON gateway: which users may take one, and what prevents one.

use kit::http::{authorization, post};
use kit::process::{Cluster, Member, Release};
use serde_json::{Value, json};

use crate::query::{WAIT, ctl};
use crate::{corestone, run_in_pairs};

fn call(member: &Member, (shard, token): (u16, Option<&str>), path: &str, body: &Value) -> Value {
    let headers = format!(
        "corestone-keyspace: team/{shard}\r\n{}",
        token.map_or(String::new(), authorization)
    );
    post(&member.client_url(), &format!("/v3/{path}"), &headers, &body.to_string()).json()
}

fn cut(member: &Member, caller: (u16, Option<&str>)) -> Value {
    call(member, caller, "cuts/cut", &json!({}))
}

#[test]
fn a_cut_needs_root_and_an_open_shard_does_not_cut_a_protected_one() {
    let _guard = run_in_pairs();
    let member = &Member::start(&corestone(), &["--bcrypt-cost=4"]);
    ctl(member).ok("keyspace create team --shards=2");
    assert_eq!(cut(member, (0, None))["revisions"], json!(["1", "1"]));
    for line in
        ["user add root:root", "user grant-role root root", "user add ann:ann", "auth enable"]
    {
        ctl(member).ok(&format!("--keyspace=team/1 {line}"));
    }
    let [root, ann] = ["root", "ann"].map(|name| {
        let login =
            call(member, (1, None), "auth/authenticate", &json!({"name": name, "password": name}));
        login["token"].as_str().unwrap().to_owned()
    });
    for (caller, text) in [
        ((0, None), "shard 1 failed the cut: etcdserver: permission denied"),
        ((1, None), "user name is empty"),
        ((1, Some(&*ann)), "permission denied"),
    ] {
        let response = cut(member, caller);
        assert!(response["message"].as_str().is_some_and(|it| it.contains(text)), "{response}");
    }
    let kept = call(member, (1, Some(&root)), "cuts/cut", &json!({"id": 7}));
    assert_eq!(kept["revisions"], json!(["1", "1"]));
    // Knowing the ID renews the backups, but downloads none.
    assert_eq!(call(member, (1, None), "cuts/cut", &json!({"id": 7, "renew": true})), json!({}));
    let download = call(member, (1, None), "maintenance/snapshot", &json!({"cut": 7}));
    assert!(download.to_string().contains("user name is empty"), "{download}");
}

#[test]
fn a_leader_of_the_last_release_is_not_asked_and_its_upgrade_is_enough() {
    let _guard = run_in_pairs();
    let Some(older) = Release::last().binary() else { return };
    let mut cluster = Cluster::unstarted(&corestone(), 3, &[]);
    (0..3).for_each(|number| cluster.member(number).set_binary(Some(&older)));
    cluster.bootstrap().unwrap();
    let upgrade = |cluster: &mut Cluster, number| {
        cluster.member(number).terminate();
        cluster.member(number).set_binary(None);
        cluster.member(number).restart();
    };
    upgrade(&mut cluster, 0);
    // Each member is the preferred leader of some of these shards.
    ctl(&cluster.members()[0]).ok("keyspace create team --shards=6");
    WAIT.until("the cut names the reason", || {
        cut(&cluster.members()[0], (0, None)).to_string().contains("a release before 0.3.0")
    });
    ctl(&cluster.members()[0]).ok("--keyspace=team put key value");
    assert!(!cluster.members().iter().any(|member| member.log().contains("protocol error")));

    (1..3).for_each(|number| upgrade(&mut cluster, number));
    for member in cluster.members() {
        WAIT.until("a cut has the put", || {
            let revisions = cut(member, (0, None))["revisions"].as_array().cloned();
            revisions.is_some_and(|all| all.len() == 6 && all.contains(&json!("2")))
        });
    }
}
