//! Tests forced recovery by following the steps that `corestone inspect compare` prints.

use kit::process::{Cluster, Member};
use serde_json::Value;

use crate::shell::{GROUPS, Shell};
use crate::{inspect, start};

const ROOT: &str = "--user=root:secret";

fn enable_authentication(shell: &Shell, member: &Member) {
    GROUPS.iter().for_each(|group| shell.put(member, group, "", "old"));
    for keyspace in ["events", "orders", "users", "default"] {
        for words in ["user add root:secret", "user grant-role root root", "auth enable"] {
            shell.ctl(member, keyspace, words).expect(0, &[]);
        }
    }
}

/// Does the steps of a plan that continues with `member`.
fn follow(shell: &Shell, plan: &Value, member: &mut Member) {
    assert_eq!(plan["member"], member.name(), "{plan:#}");
    for step in plan["steps"].as_array().unwrap() {
        let commands: Vec<Vec<String>> = serde_json::from_value(step["commands"].clone()).unwrap();
        let action = step["action"].as_str().unwrap();
        for words in &commands {
            let peer = format!("--initial-advertise-peer-urls={}", member.peer_url());
            let report = match action {
                "ctl" => shell.ctl(member, "default", &format!("{ROOT} {}", words[2..].join(" "))),
                "rebuild" => shell.run(&format!("{} {peer}", words.join(" "))),
                _ => shell.run(&words.join(" ")),
            };
            report.expect(0, &[]);
        }
        if action == "force" {
            member.add_flag("--force-new-cluster");
            member.restart();
            member.add_flag("--force-new-cluster=false");
        } else if action == "rebuild" {
            member.add_flag(&format!("--data-dir={}", commands[0].last().unwrap()));
            member.restart();
        }
    }
}

fn assert_protected(shell: &Shell, member: &Member, group: &str, value: &str) {
    assert_eq!(shell.get(member, group, ROOT), value, "{group}");
    shell.ctl(member, group, "user list").expect(1, &["user name is empty"]);
}

/// Stops all members, with m0 ahead in `default` and `users/0`, and m1 in the other groups.
fn diverge(shell: &Shell, cluster: &mut Cluster) {
    // With one of three down, both others hold every acknowledged write.
    cluster.member(2).terminate();
    GROUPS.iter().for_each(|group| shell.put(&cluster.members()[0], group, ROOT, "old"));
    // An earlier copy of a core's files is what it would leave if it had lagged. A page file's name
    // ends with its group's slot.
    let lagging = [
        &["wal-1", "1.pages", "3.pages", "wal-events", "events.pages"][..],
        &["wal-0", "2.pages", "default.pages"],
    ];
    let mut paths = Vec::new();
    for (number, endings) in lagging.into_iter().enumerate() {
        cluster.member(number).kill();
        let data = cluster.member(number).data_directory();
        let entries = data.read_dir().unwrap().chain(data.join("groups").read_dir().unwrap());
        let all = entries.map(|entry| entry.unwrap().path().display().to_string());
        paths.extend(all.filter(|path| endings.iter().any(|ending| path.ends_with(ending))));
    }
    for (number, path) in paths.iter().enumerate() {
        shell.run(&format!("cp -a --sparse=always {path} {number}")).expect(0, &[]);
    }
    (0..2).for_each(|number| cluster.member(number).spawn());
    (0..2).for_each(|number| cluster.member(number).wait_until_ready().unwrap());
    GROUPS.iter().for_each(|group| shell.put(&cluster.members()[0], group, ROOT, "new"));
    (0..2).for_each(|number| cluster.member(number).kill());
    for (number, path) in paths.iter().enumerate() {
        shell.run(&format!("rm -r {path}")).expect(0, &[]);
        shell.run(&format!("mv {number} {path}")).expect(0, &[]);
    }
}

#[test]
fn the_steps_keep_the_newest_copy_of_every_keyspace() {
    let (shell, mut cluster) = Shell::with_cluster(3);
    enable_authentication(&shell, &cluster.members()[0]);
    diverge(&shell, &mut cluster);
    let report = inspect(&["report"], &cluster.members()[1].data_directory()).expect(0, &[]);
    std::fs::write(shell.path().join("m1.json"), report.text).unwrap();
    let data = cluster.members()[0].data_directory();
    let compare = format!("corestone inspect compare m1.json {}", data.display());
    shell.run(&compare).expect(0, &["Force m0", "drop --yes orders"]);
    let plan = shell.run(&format!("{compare} -w json")).expect(0, &[]).text;
    let plan: Value = serde_json::from_str(&plan).unwrap();
    let kept: Vec<_> = plan["groups"].as_array().unwrap().iter().map(|it| &it["keep"]).collect();
    assert_eq!(kept, ["m0", "m1", "m1", "m0", "m1"]);

    let member = cluster.member(0);
    follow(&shell, &plan, member);
    GROUPS.iter().for_each(|group| assert_protected(&shell, member, group, "new"));
    member.kill();
    shell.run(&compare).expect(2, &["has been forced"]);
    member.restart();
    GROUPS.iter().for_each(|group| shell.put(member, group, ROOT, "later"));
    let list = shell.ctl(member, "default", &format!("{ROOT} keyspace list -w json"));
    list.expect(0, &["7000000000", "5400s"]);
}

#[test]
fn a_member_that_is_ahead_but_cannot_start_is_rebuilt() {
    let (shell, mut cluster) = Shell::with_cluster(3);
    enable_authentication(&shell, &cluster.members()[0]);
    diverge(&shell, &mut cluster);
    let [first, second] = [0, 1].map(|number| cluster.members()[number].data_directory());
    std::fs::remove_dir_all(first.join("wal-1")).unwrap();
    let plan = inspect(&["compare", "-w=json", first.to_str().unwrap()], &second);
    let plan = plan.expect(1, &["keyspace orders may lose writes that only m0 had"]);
    let member = cluster.member(0);
    follow(&shell, &serde_json::from_str(&plan.text).unwrap(), member);
    // `events` is a created keyspace now.
    for group in ["default", "events/0", "orders", "users/0", "users/1"] {
        assert_protected(&shell, member, group, "new");
    }
}

#[test]
fn damaged_and_dropped_copies_are_not_kept() {
    let (shell, mut cluster) = Shell::with_cluster(1);
    GROUPS.iter().for_each(|group| shell.put(&cluster.members()[0], group, "", "old"));
    cluster.member(0).terminate();
    let data = cluster.members()[0].data_directory();
    let mut other: Value = serde_json::from_str(&inspect(&["report"], &data).text).unwrap();
    (other["name"], other["member_id"]) = ("other".into(), "1".into());
    let shard = &mut other["groups"][3];
    (shard["state"], shard["problem"], shard["term"]) = ("damaged".into(), "bad".into(), 99.into());
    std::fs::write(shell.path().join("other.json"), other.to_string()).unwrap();
    cluster.member(0).restart();
    shell.ctl(cluster.member(0), "default", "keyspace drop orders --yes").expect(0, &[]);
    cluster.member(0).terminate();
    let plan = shell.run(&format!("corestone inspect compare other.json {}", data.display()));
    let plan = plan.expect(1, &["(dropped)", "users/0 may lose writes that only other had"]);
    assert!(plan.text.contains("1. On m0, start") && !plan.text.contains("\n2."), "{plan:?}");
}

#[test]
fn only_stopped_members_of_one_cluster_are_compared() {
    let mut members = [start(), start()];
    let [first, second] = members.each_ref().map(Member::data_directory);
    inspect(&["compare"], &first).expect(2, &["is running"]);
    members.iter_mut().for_each(Member::kill);
    let words = ["compare", first.to_str().unwrap()];
    inspect(&words, &first).expect(2, &["the same member"]);
    inspect(&words, &second).expect(2, &["different clusters"]);
    inspect(&words, &second.join("corestone.json")).expect(2, &["is not a report"]);
}
