//! Tests what each signal says while one keyspace or one member is in trouble.

use api::random::Random;
use kit::process::Member;

use crate::faults::exhaust;
use crate::link::BYTES_PER_S;
use crate::members::{change, listing, start_learner};
use crate::oracle::eventually;
use crate::recovery::start_forced;
use crate::site::{Shape, Site};

fn site() -> Site {
    let site = Site::start(Random::new(1), Shape::PLAIN, None);
    site.wait_for_signal(0);
    site
}

#[track_caller]
fn assert_has(text: &str, parts: &[&str]) {
    parts.iter().for_each(|part| assert!(text.contains(part), "no {part:?} in: {text}"));
}

fn wait_for_metric(site: &Site, at: usize, line: &str) {
    eventually(line, || {
        site.hosts[at].get("/metrics")?.contains(line).then_some(()).ok_or_else(String::new)
    });
}

/// Replaces m2 with a learner that has the default keyspace, and needs half a minute for `large`.
fn start_slow_learner(site: &mut Site, large: &str) {
    site.hosts.iter().for_each(|host| host.link.set_rate(u64::MAX));
    site.oracle.group(large).fill(400).unwrap();
    site.hosts[2].lose();
    change(site, 0, 2, "remove", |line| line.is_none());
    site.hosts.iter().for_each(|host| host.link.set_rate(BYTES_PER_S / 2));
    start_learner(site, 0, 2, &site.all());
    site.hosts[2].member.wait_until_ready().unwrap();
    for name in ["events", "orders", "users"].into_iter().filter(|name| *name != large) {
        wait_for_metric(site, 2, &format!(r#""{name}",shard="0",state="running""#));
    }
    wait_for_metric(site, 2, &format!(r#""{large}",shard="0",state="catching_up""#));
}

#[test]
fn a_full_keyspace_is_shown_everywhere_but_leaves_the_member_ready() {
    let mut site = site();
    exhaust(&site, "users/1");
    assert_has(&site.ctl(1, "alarm list"), &["alarm:NOSPACE keyspace:users shard:1"]);
    assert_has(&site.ctl(1, "alarm list -w json"), &[r#""keyspace":"users","shard":1"#]);
    for words in ["endpoint health", "endpoint status", "keyspace list"] {
        assert_has(&site.ctl(1, words), &["users/1 (NOSPACE alarm)"]);
    }
    assert_has(&site.try_ctl(2, "cluster check").unwrap_err(), &["NOSPACE alarm at m"]);
    site.ctl(2, "cluster check --stop m1");
    wait_for_metric(
        &site,
        1,
        r#"corestone_keyspace_state{keyspace="users",shard="1",state="alarmed"} 1"#,
    );
    assert_has(&site.hosts[1].get("/readyz?verbose").unwrap(), &["[+]keyspaces ok"]);
    site.hosts[1].get("/health").unwrap();

    site.hosts[2].member.kill();
    site.oracle.verify();
    assert_has(&site.ctl(0, "keyspace update users --quota-backend-bytes=5000000"), &["disarm"]);
    site.ctl(
        0,
        "keyspace update users --auto-compaction-mode=revision --auto-compaction-retention=2",
    );
    assert_has(&site.ctl(1, "alarm disarm"), &["keyspace:users shard:1"]);
    site.hosts[2].member.spawn();
    site.wait_for_signal(2);
    wait_for_metric(&site, 2, r#"quota_bytes{keyspace="users",shard="1"} 5000000"#);
    assert_has(&site.ctl(2, "keyspace list"), &["users, 2, 5.0 MB, 2 revisions"]);
    let old = eventually("compaction", || {
        site.ctl_in(0, "users/1", "get a z --rev=2").map_or_else(Ok, Err)
    });
    assert_has(&old, &["compacted"]);
    for (name, error) in [("default", "flags"), ("events", "flags"), ("none", "no keyspace")] {
        let words = format!("keyspace update {name} --quota-backend-bytes=1");
        assert_has(&site.try_ctl(0, &words).unwrap_err(), &[error]);
    }
}

#[test]
fn commands_name_the_keyspaces_that_they_leave_out_only_to_root() {
    let site = site();
    for (words, flag) in
        [("defrag", "--keyspace"), ("usage", "--keyspace"), ("snapshot save one.db", "--all")]
    {
        assert_has(&site.ctl(0, words), &[flag, "events, orders, users"]);
    }
    site.ctl(0, "user add ann:pw");
    let endpoint = site.hosts[0].endpoint("default");
    let as_ann =
        |words| site.run(&format!("corestone ctl --endpoints={endpoint} --user=ann:pw {words}"));
    assert_has(&as_ann("alarm list").unwrap(), &["only root can list"]);
    for words in ["cluster check --wait", "keyspace update orders --quota-backend-bytes=1"] {
        assert_has(&as_ann(words).unwrap_err(), &["permission denied"]);
    }
    assert_has(
        &site.ctl_in(0, "events", "cluster check").unwrap_err(),
        &["only the default keyspace"],
    );
}

#[test]
fn probes_wake_no_group_and_a_frozen_member_is_not_current() {
    let site = site();
    let idle = "corestone_hosted_groups_quiescent 3";
    eventually("probes that leave all groups idle", || {
        wait_for_metric(&site, 0, idle);
        site.hosts[0].get("/readyz").and(site.hosts[0].get("/health")).unwrap();
        // A leader may have been moved meanwhile. A probe that woke a group would do so every time.
        site.hosts[0].get("/metrics")?.contains(idle).then_some(()).ok_or_else(String::new)
    });
    site.hosts[2].member.pause();
    site.try_ctl(0, "cluster check --stop m1").unwrap_err();
    assert_has(&site.ctl(0, "cluster check --stop m2 --wait 1m"), &["no response at m2"]);
    assert_has(&site.try_ctl(0, "cluster check --stop m1").unwrap_err(), &["do not stop m1"]);
    let id = listing(&site, 0, 1).unwrap();
    let removal = site.try_ctl(0, &format!("member remove {}", id.split(',').next().unwrap()));
    assert_has(&removal.unwrap_err(), &["unhealthy"]);
    site.hosts[2].member.resume();
    site.wait_for_signal(2);
}

#[test]
fn a_learner_is_ready_and_promoted_only_with_every_keyspace() {
    let mut site = site();
    start_slow_learner(&mut site, "orders");
    let ready = "/readyz?exclude=non_learner";
    assert_has(&site.hosts[2].get(ready).unwrap_err(), &["[-]keyspaces failed"]);
    site.hosts[2].get(&format!("{ready}&exclude=keyspaces")).unwrap();
    site.hosts[2].get("/livez").unwrap();
    let promote =
        format!("member promote {}", listing(&site, 0, 2).unwrap().split(',').next().unwrap());
    (0..2).for_each(|at| assert_has(&site.try_ctl(at, &promote).unwrap_err(), &["in sync"]));
    site.hosts.iter().for_each(|host| host.link.set_rate(u64::MAX));
    site.wait_for_signal(0);
    site.ctl(0, &promote);
    site.hosts[1].lose();
    site.oracle.assert_survives();
}

#[test]
fn a_forced_member_does_not_found_a_created_keyspace_again() {
    let mut site = site();
    start_slow_learner(&mut site, "orders");
    site.hosts.iter_mut().for_each(|host| host.member.kill());
    start_forced(&mut site, 2).unwrap();
    assert_has(&site.ctl_in(2, "orders", "put k v").unwrap_err(), &["cannot open the keyspace"]);
    assert_has(&site.try_ctl(2, "cluster check").unwrap_err(), &["failed at m2"]);
    wait_for_metric(&site, 2, r#""orders",shard="0",state="failed""#);
    site.hosts[2].get("/readyz").unwrap();
    site.hosts[2].member.kill();
    site.hosts[2].member.restart();
    eventually("/readyz", || site.hosts[2].get("/readyz"));
    assert_has(&site.try_ctl(2, "cluster check").unwrap_err(), &["no quorum at m2"]);
    site.ctl(2, "keyspace drop orders --yes");
    site.ctl(2, "cluster check --wait 1m");
}

#[test]
fn a_forced_member_does_not_found_a_fixed_keyspace_again() {
    let mut site = site();
    start_slow_learner(&mut site, "events");
    site.hosts.iter_mut().for_each(|host| host.member.kill());
    assert_has(&start_forced(&mut site, 2).unwrap_err(), &["keyspace events", "never received"]);
    site.hosts[2].member.add_flag("--listen-keyspace-urls=");
    site.hosts[2].member.add_flag("--listen-keyspace-binary-urls=");
    std::fs::remove_file(site.hosts[2].member.data_directory().join("events.pages")).unwrap();
    start_forced(&mut site, 2).unwrap();
    assert!(!site.ctl(2, "cluster check --wait 1m").contains("events"));
}

#[test]
fn a_standby_passes_the_check_and_names_the_keyspaces_that_it_lacks() {
    let site = site();
    site.ctl(0, "auth disable");
    let follow = format!("--follow={}", site.hosts[0].member.client_url());
    let standby = Member::start(site.hosts[0].member.program(), &[&follow]);
    let ctl =
        |words| site.run(&format!("corestone ctl --endpoints={} {words}", standby.client_url()));
    ctl("cluster check --wait 1m").unwrap();
    for words in ["follow status", "follow promote --fence --leave-keyspaces"] {
        assert_has(
            &eventually(words, || ctl(words)),
            &["neither copied nor fenced: events, orders, users"],
        );
    }
    assert_has(&site.try_ctl(0, "cluster check").unwrap_err(), &["CORRUPT alarm"]);
}

#[test]
fn a_member_with_64_cores_reports_every_shard() {
    let mut site = site();
    site.hosts[0].member.terminate();
    site.hosts[0].set_cores(64);
    site.hosts[0].member.restart();
    site.ctl(1, "keyspace create wide --shards=64 --command-timeout=2m");
    let table = site.ctl(1, "cluster check --wait 2m");
    assert_eq!(table.matches("3 of 3").count(), 5 + 64, "{table}");
    site.hosts[0].get("/readyz").unwrap();
}
