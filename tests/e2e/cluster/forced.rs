//! Tests when `--force-new-cluster` acts: once, and never beside a quorum that serves.

use std::path::Path;

use kit::process::{Cluster, Member, Release, StartError};
use kit::tool::Tool;

use crate::query::{WAIT, assert_same_hash, ctl, member_id};
use crate::{corestone, disaster, membership, run_in_pairs};

const FORCE: &str = "--force-new-cluster";
const IGNORED: &str = "--force-new-cluster is ignored";

fn member_count(member: &Member) -> usize {
    ctl(member).ok("member list").lines().count()
}

fn identity(member: &Member) -> String {
    std::fs::read_to_string(member.data_directory().join("corestone.json")).unwrap()
}

fn assert_refused(member: &mut Member) {
    let before = identity(member);
    let Err(StartError::Exited(log)) = member.try_restart() else { panic!("it was not refused") };
    assert!(log.contains("the cluster still serves with a quorum"), "{log}");
    assert_eq!(identity(member), before);
}

fn advertise_alias(member: &mut Member) {
    let alias = member.peer_url().replace("127.0.0.1", "localhost");
    assert_ne!(alias, member.peer_url());
    member.add_flag(&format!("--initial-advertise-peer-urls={alias}"));
}

fn advertise_own_url(member: &mut Member) {
    member.add_flag(&format!("--initial-advertise-peer-urls={}", member.peer_url()));
}

/// Forces member 0 of three, and adds two members. The flag stays. Returns the three members.
fn rebuild(binary: Option<&Path>) -> (Cluster, [usize; 3]) {
    let mut cluster = Cluster::unstarted(&corestone(), 3, &["--cores=1"]);
    (0..3).for_each(|number| cluster.member(number).set_binary(binary));
    cluster.bootstrap().unwrap();
    ctl(cluster.member(0)).ok("keyspace create orders");
    ctl(cluster.member(0)).ok("--keyspace=orders put key before");
    (0..3).for_each(|number| cluster.member(number).kill());
    cluster.member(0).add_flag(FORCE);
    cluster.member(0).restart();
    let mut present = vec![0];
    for _ in 0..2 {
        let mut candidate = cluster.candidate();
        candidate.set_binary(binary);
        present.push(membership::add_candidate(&mut cluster, &present, candidate));
    }
    ctl(cluster.member(0)).ok("cluster check --wait=30s");
    (cluster, present.try_into().unwrap())
}

fn assert_one_cluster(cluster: &mut Cluster, present: [usize; 3]) {
    for number in present {
        assert_eq!(member_count(cluster.member(number)), 3);
        ctl(cluster.member(number)).ok(&format!("--keyspace=orders put key {number}"));
    }
    let value = ctl(cluster.member(0)).ok("--keyspace=orders get key --print-value-only");
    assert_eq!(value.trim(), present[2].to_string());
    assert_same_hash(cluster, &present);
}

#[test]
fn a_flag_that_stays_set_acts_again_only_after_a_start_without_it() {
    let _guard = run_in_pairs();
    let (mut cluster, present) = rebuild(None);
    // No quorum serves at this start, so only the record prevents a split.
    present.iter().for_each(|number| cluster.member(*number).kill());
    cluster.member(0).spawn();
    assert!(cluster.member(0).log().wait_for(IGNORED, crate::TIMEOUT).is_some());
    present[1..].iter().for_each(|number| cluster.member(*number).restart());
    cluster.member(0).wait_until_ready().unwrap();
    assert_one_cluster(&mut cluster, present);

    // Another name for the same listener is no new peer URL.
    cluster.member(0).terminate();
    advertise_alias(cluster.member(0));
    cluster.member(0).restart();
    assert!(cluster.member(0).log().contains(IGNORED));
    assert_one_cluster(&mut cluster, present);

    // The member moves while it is stopped, so its own files do not have the new URL.
    let (id, port) = (member_id(&cluster.client_url(0)), kit::ports::free_port());
    cluster.member(0).terminate();
    cluster.member(0).set_peer_port(port);
    advertise_own_url(cluster.member(0));
    let update = format!("member update {id:x} --peer-urls={}", cluster.member(0).peer_url());
    ctl(cluster.member(present[1])).ok(&update);
    cluster.member(0).restart();
    assert_one_cluster(&mut cluster, present);

    present.iter().for_each(|number| cluster.member(*number).kill());
    let member = cluster.member(0);
    member.add_flag("--force-new-cluster=false");
    member.spawn();
    WAIT.until("the record is gone", || !member.data_directory().join("forced").exists());
    member.kill();
    member.add_flag(FORCE);
    member.restart();
    assert_eq!(member_count(member), 1);
}

#[test]
fn a_first_use_is_refused_beside_a_quorum_except_with_a_new_peer_url() {
    let _guard = run_in_pairs();
    let mut cluster = Cluster::start(&corestone(), 3, &["--cores=1"]);
    let leader = crate::query::leader(&cluster, &[0, 1, 2]);
    let [second, third] = [1, 2].map(|offset| (leader + offset) % 3);
    cluster.member(leader).kill();
    cluster.member(leader).add_flag(FORCE);
    assert_refused(cluster.member(leader));
    advertise_alias(cluster.member(leader));
    assert_refused(cluster.member(leader));
    advertise_own_url(cluster.member(leader));

    // The copy of a directory that has its record is forced too.
    let mut original = cluster.member(leader).data_directory();
    let mut copies = [(); 2].map(|()| Member::unstarted(&corestone(), &["--cores=1", FORCE]));
    for copy in &mut copies {
        disaster::copy(&original, &copy.data_directory());
        copy.restart();
        assert!(ctl(copy).ok("member list").contains(&copy.peer_url()));
        assert_eq!(member_count(copy), 1);
        copy.kill();
        original = copy.data_directory();
    }

    // One member of three is no quorum, but a forced member is.
    cluster.member(third).kill();
    cluster.member(leader).restart();
    assert_eq!(member_count(cluster.member(leader)), 1);
    cluster.member(second).kill();
    cluster.member(second).add_flag(FORCE);
    assert_refused(cluster.member(second));
}

#[test]
fn a_leftover_flag_does_not_split_a_restored_cluster() {
    let _guard = run_in_pairs();
    let source = Member::start(&corestone(), &["--cores=1"]);
    let backup = source.data_directory().with_file_name("backup").display().to_string();
    ctl(&source).ok(&format!("snapshot save {backup}"));
    let mut cluster = Cluster::unstarted(&corestone(), 3, &["--cores=1", FORCE]);
    let entries = Vec::from_iter(cluster.members().iter().map(Member::initial_cluster_entry));
    for number in 0..3 {
        let member = cluster.member(number);
        Tool::corestone().ok(&format!(
            "snapshot restore {backup} --name={} --data-dir={} --initial-advertise-peer-urls={} \
             --initial-cluster={}",
            member.name(),
            member.data_directory().display(),
            member.peer_url(),
            entries.join(",")
        ));
        member.spawn();
        assert!(member.log().wait_for(IGNORED, crate::TIMEOUT).is_some());
    }
    for number in 0..3 {
        cluster.member(number).wait_until_ready().unwrap();
        assert_eq!(member_count(cluster.member(number)), 3);
    }
}

#[test]
fn a_flag_that_is_left_from_the_last_release_does_not_split_the_cluster() {
    let Some(binary) = Release::last().binary() else { return };
    let _guard = run_in_pairs();
    let (mut cluster, present) = rebuild(Some(&binary));
    let member = cluster.member(0);
    member.terminate();
    member.set_binary(None);
    assert_refused(member);
    member.add_flag("--force-new-cluster=false");
    member.restart();
    assert_one_cluster(&mut cluster, present);
}
