//! Tests the import of three members, which may have stopped at different points of the log.

use std::process::Command;
use std::time::Duration;

use kit::fields::id;
use kit::grpc::{Client, Metadata};
use kit::process::{Cluster, Member, Program, etcdutl_binary};
use kit::runtime::block_on;

use super::{
    CORESTONE, FLAGS, Session, TIMEOUT, assert_refused, call, has_key, put, releases, state_of,
    switch_to_corestone,
};
use crate::backup::{restore_flags, save, stdout_of};
use crate::real_etcd;

const KEPT: &str = "imported etcd's data";
pub(super) const REPLACED: &str = "receiving that store from the leader";

fn start(etcd: &Program) -> Cluster {
    let cluster = Cluster::start(etcd, 3, FLAGS);
    let first = &cluster.members()[0];
    call(first, "Lease.LeaseGrant", "ID: 7 TTL: 900");
    call(first, "KV.Put", r#"key: "leased" lease: 7"#);
    put(first, "before");
    call(first, "KV.Compact", "revision: 3 physical: true");
    // A linearizable read shows that a member has applied everything.
    assert!(cluster.members().iter().all(|member| has_key(member, "before")));
    cluster
}

/// Starts these members as corestone, and waits until they serve.
pub(super) fn import(cluster: &mut Cluster, numbers: &[usize]) {
    for &number in numbers {
        let member = cluster.member(number);
        if !member.is_running() {
            switch_to_corestone(member);
            member.spawn();
        }
    }
    numbers.iter().for_each(|number| cluster.member(*number).wait_until_ready().unwrap());
}

/// Checks that all members have the state `expected`, and go on together through a restart, which
/// compares their pages.
fn assert_all_have(cluster: &mut Cluster, expected: &[String]) {
    cluster.members().iter().for_each(|member| assert_eq!(state_of(member), expected));
    put(cluster.member(0), "after");
    for number in 0..3 {
        cluster.member(number).kill();
        cluster.member(number).add_flag("--feature-gates=InitialCorruptCheck=true");
    }
    import(cluster, &[0, 1, 2]);
    assert!(cluster.members().iter().all(|member| has_key(member, "after")));
}

#[test]
fn members_that_agree_keep_their_own_stores_and_one_may_come_late() {
    for etcd in releases() {
        let mut cluster = start(&etcd);
        let expected = state_of(cluster.member(0));
        let own_id = |it: &Member| id(&call(it, "Maintenance.Status", ""), "header.member_id");
        let ids = Vec::from_iter(cluster.members().iter().map(own_id));
        for number in 0..3 {
            cluster.member(number).terminate();
        }
        import(&mut cluster, &[0, 1]);
        import(&mut cluster, &[2]);
        assert!(cluster.members().iter().all(|member| member.log().contains(KEPT)), "{etcd:?}");
        assert_eq!(Vec::from_iter(cluster.members().iter().map(own_id)), ids);
        assert_all_have(&mut cluster, &expected);
    }
}

#[test]
fn a_member_that_is_imported_while_the_others_run_etcd_waits_and_then_catches_up() {
    let Some(etcd) = real_etcd() else { return };
    let mut cluster = start(&etcd);
    cluster.member(0).terminate();
    switch_to_corestone(cluster.member(0));
    cluster.member(0).spawn();
    cluster.member(0).log().wait_for("it still runs etcd", TIMEOUT).unwrap();
    put(cluster.member(1), "meanwhile");
    let expected = state_of(cluster.member(2));
    assert_eq!(state_of(cluster.member(1)), expected);

    // With one newer member, the first cannot know whether the third is newer still.
    cluster.member(1).terminate();
    cluster.member(2).terminate();
    switch_to_corestone(cluster.member(1));
    cluster.member(1).spawn();
    cluster.member(1).log().wait_for("waiting for the other members", TIMEOUT).unwrap();
    assert!(!cluster.member(0).data_directory().join("corestone.json").exists());
    import(&mut cluster, &[0, 1, 2]);
    assert!(cluster.member(0).log().contains(REPLACED));
    assert_all_have(&mut cluster, &expected);
}

#[test]
fn members_that_started_empty_do_not_outvote_etcds_data() {
    let Some(etcd) = real_etcd() else { return };
    let mut cluster = start(&etcd);
    for number in 0..3 {
        cluster.member(number).terminate();
    }
    // As with a disk that is not mounted, and without the flag that would notice it. The IDs are the same as etcd's.
    for number in [1, 2] {
        std::fs::remove_dir_all(cluster.member(number).data_directory()).unwrap();
        cluster.member(number).set_program(CORESTONE);
        cluster.member(number).spawn();
    }
    for number in [1, 2] {
        cluster.member(number).wait_until_ready().unwrap();
    }
    switch_to_corestone(cluster.member(0));
    cluster.member(0).spawn();
    cluster.member(0).log().wait_for("it runs without etcd's data", TIMEOUT).unwrap();
    assert!(!cluster.member(0).data_directory().join("corestone.json").exists());
}

#[test]
fn members_that_all_differ_take_the_newest_log_over_tls() {
    let Some(etcd) = real_etcd() else { return };
    // The last member must stay the leader for a moment after it has lost its quorum.
    let mut cluster = Cluster::unstarted(&etcd, 3, &["--peer-auto-tls"]);
    for number in 0..3 {
        cluster.member(number).set_command_hook(use_peer_tls);
    }
    cluster.bootstrap().unwrap();
    let status = |member: &Member| call(member, "Maintenance.Status", "");
    let is_leader = |it: &Member| id(&status(it), "leader") == id(&status(it), "header.member_id");
    let leader = cluster.members().iter().position(is_leader).unwrap();
    let [first, second] = [(leader + 1) % 3, (leader + 2) % 3];
    cluster.member(first).kill();
    put(cluster.member(leader), "acknowledged");
    cluster.member(second).kill();
    block_on(async {
        let client = Client::connect(&cluster.client_url(leader)).await;
        let put = client.rpc("KV.Put", r#"key: "in doubt""#);
        let outcome = tokio::time::timeout(Duration::from_millis(500), put).await;
        assert!(!matches!(outcome, Ok(Ok(_))));
    });
    cluster.member(leader).kill();
    for number in 0..3 {
        cluster.member(number).set_program(CORESTONE);
        cluster.member(number).add_flag("--import-etcd-data");
        cluster.member(number).spawn();
    }
    import(&mut cluster, &[0, 1, 2]);
    assert!(cluster.member(first).log().contains(REPLACED));
    let expected = state_of(cluster.member(leader));
    for member in cluster.members() {
        assert!(has_key(member, "acknowledged"));
        assert_eq!(state_of(member), expected);
    }
}

/// Repeats the flags that hold peer URLs, with https.
fn use_peer_tls(command: &mut Command) {
    let words = command.get_args().filter_map(|word| word.to_str());
    let flags =
        words.filter(|it| it.contains("-peer-urls=") || it.starts_with("--initial-cluster="));
    let flags: Vec<_> = flags.map(|flag| flag.replace("http://", "https://")).collect();
    command.args(flags);
}

#[test]
fn the_only_survivor_is_imported_with_force() {
    let Some(etcd) = real_etcd() else { return };
    let mut cluster = start(&etcd);
    (0..3).for_each(|number| cluster.member(number).kill());
    cluster.member(0).add_flag("--force-new-cluster");
    import(&mut cluster, &[0]);
    put(cluster.member(0), "after");
    assert!(has_key(cluster.member(0), "before"));
}

#[test]
fn restored_members_need_the_same_backup() {
    let Some(tool) = etcdutl_binary() else { return };
    let source = Member::start(&CORESTONE, FLAGS);
    let backups = ["old", "new"].map(|key| {
        put(&source, key);
        let path = source.data_directory().with_file_name(key);
        let saved = async { save(&Session::open(&source).await.client, &Metadata::new()).await };
        std::fs::write(&path, block_on(saved)).unwrap();
        path
    });
    let mut cluster = Cluster::unstarted(&CORESTONE, 3, FLAGS);
    let entries = Vec::from_iter(cluster.members().iter().map(Member::initial_cluster_entry));
    let restore = |member: &Member, backup: usize| {
        let _ = std::fs::remove_dir_all(member.data_directory());
        let mut command = Command::new(&tool);
        command.args(["snapshot", "restore"]).arg(&backups[backup]).args(restore_flags(member));
        stdout_of(command.arg(format!("--initial-cluster={}", entries.join(","))));
    };
    for (number, backup) in [0, 0, 1].into_iter().enumerate() {
        restore(cluster.member(number), backup);
    }
    // A leftover flag must not separate a restored member from the others.
    cluster.member(0).add_flag("--force-new-cluster");
    (0..2).for_each(|number| cluster.member(number).spawn());
    import(&mut cluster, &[0, 1]);
    assert!(cluster.member(0).log().contains("--force-new-cluster is ignored"));
    assert_refused(cluster.member(2), "restore the same backup on all members");
    restore(cluster.member(2), 0);
    cluster.member(2).restart();
    assert!(has_key(cluster.member(2), "old") && !has_key(cluster.member(2), "new"));

    // A member that has run must not start from the backup again while the others go on.
    cluster.member(2).kill();
    restore(cluster.member(2), 0);
    cluster.member(2).spawn();
    cluster.member(2).log().wait_for("it has already run with this member", TIMEOUT).unwrap();
}
