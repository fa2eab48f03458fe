//! Tests the lines about changes to the membership.

use kit::process::{Cluster, Member};
use kit::tool::Tool;
use kit::wait::wait_for;
use serde_json::json;

use super::{PROGRAM, id_of, line};

#[test]
fn each_change_names_the_member_and_its_urls_and_is_not_repeated_at_a_restart() {
    let mut cluster = Cluster::start(&PROGRAM, 1, &["--strict-reconfig-check=false"]);
    let (joiner, moved) = (cluster.candidate(), cluster.candidate());
    let (url, moved_url) = (joiner.peer_url(), moved.peer_url());
    Tool::ctl(cluster.member(0)).ok(&format!("member add m1 --learner --peer-urls {url}"));
    let added = line(cluster.member(0), r#""added-peer-is-learner":true"#);
    assert_eq!(added["msg"], "added member");
    assert_eq!(added["added-peer-peer-urls"], json!([url]));
    cluster.join(&[0], joiner);
    cluster.member(1).wait_until_ready().unwrap();
    let id = id_of(cluster.member(1));
    assert_eq!(added["added-peer-id"], id);

    // A learner is refused until the leader knows that it has caught up.
    let ctl = Tool::ctl(cluster.member(0));
    wait_for("the learner catches up", || ctl.run(&format!("member promote {id}")).result());
    let both = format!("{url},{moved_url}");
    ctl.ok(&format!("member update {id} --peer-urls {both}"));
    for member in cluster.members() {
        assert_eq!(line(member, "promote member")["promoted-member-id"], id);
        let updated = line(member, "updated member");
        assert_eq!(updated["previous-peer-urls"], json!([url]));
        assert!(updated["updated-remote-peer-urls"].to_string().contains(&moved_url), "{updated}");
    }
    ctl.ok(&format!("member remove {id}"));
    let removed = line(cluster.member(0), "removed member");
    assert_eq!((&removed["removed-remote-peer-id"], &removed["name"]), (&json!(id), &json!("m1")));

    // The next write makes the commit of the removal durable, so the restart replays it.
    let member = cluster.member(0);
    Tool::ctl(member).ok("put a 1");
    member.kill();
    member.restart();
    let members = &line(member, "published this member")["members"];
    assert_eq!(members.as_array().unwrap().len(), 1, "{members}");
    for change in ["added", "promote", "updated", "removed"] {
        assert!(!member.log().contains(&format!("{change} member")), "{change}");
    }
}

#[test]
fn the_lines_of_another_keyspace_name_it() {
    let mut member = Member::unstarted(&PROGRAM, &[]);
    member.add_fixed_keyspace("events");
    member.restart();
    let elected = format!(r#"elected leader {} at term 1","#, id_of(&member));
    line(&member, &format!(r#"{elected}"keyspace":"events""#));
    line(&member, &format!(r#"{elected}"member-id""#));
}
