//! Tests a copy of a member's data directory, and a member that looks like one because it has moved.

use kit::process::{Cluster, Member, Release};
use kit::tool::Tool;

use crate::load::{Load, verify};
use crate::query::{assert_same_hash, ctl};
use crate::{TIMEOUT, corestone, disaster, run_in_pairs};

const ALL: [usize; 3] = [0, 1, 2];
const REFUSED: &str = "refused a copy of a member";

/// Three members with a sharded keyspace.
fn start_cluster() -> Cluster {
    let mut cluster = Cluster::unstarted(&corestone(), 3, &["--cores=2"]);
    cluster.bootstrap().unwrap();
    ctl(cluster.member(0)).ok("keyspace create orders --shards=2");
    ctl(cluster.member(1)).ok("--keyspace=orders put key before");
    cluster
}

/// Stops `original`, and returns a member with its files, other ports and another number of cores.
fn copy_of(original: &mut Member) -> Member {
    let mut copy = Member::unstarted(&corestone(), &["--cores=3"]);
    copy.set_name(original.name());
    original.terminate();
    disaster::copy(&original.data_directory(), &copy.data_directory());
    copy
}

fn assert_ends_as_copy(copy: &mut Member) {
    assert!(copy.wait_for_exit(TIMEOUT).is_some_and(|status| !status.success()));
    let line = copy.log().wait_for("is a copy of member", TIMEOUT).unwrap();
    assert!(line.contains("--force-new-cluster"), "{line}");
}

fn value_at(member: &Member) -> String {
    ctl(member).ok("--keyspace=orders get key --print-value-only").trim().to_owned()
}

fn assert_undisturbed(original: &Member) {
    assert_eq!(value_at(original), "before");
    assert!(!original.log().contains("older than a peer remembers"));
}

#[test]
fn a_copy_with_the_flags_of_its_original_is_refused_until_it_is_forced() {
    let _guard = run_in_pairs();
    let mut cluster = start_cluster();
    let mut copy = copy_of(cluster.member(1));
    cluster.member(1).restart();
    copy.add_flag(&format!("--initial-advertise-peer-urls={}", cluster.member(1).peer_url()));
    copy.spawn();
    assert_ends_as_copy(&mut copy);
    assert!(!copy.log().contains("ready to serve"));
    assert_undisturbed(cluster.member(1));
    assert!(cluster.members().iter().any(|member| member.log().contains(REFUSED)));

    // A supervisor keeps starting the copy, also while the original restarts.
    cluster.member(1).kill();
    copy.spawn();
    assert_ends_as_copy(&mut copy);
    cluster.member(1).restart();

    copy.add_flag(&format!("--initial-advertise-peer-urls={}", copy.peer_url()));
    for (flag, value) in [("true", "before"), ("false", "in-the-copy")] {
        copy.add_flag(&format!("--force-new-cluster={flag}"));
        copy.restart();
        assert_eq!(value_at(&copy), value);
        ctl(&copy).ok("--keyspace=orders put key in-the-copy");
        copy.kill();
    }
    assert_undisturbed(cluster.member(1));
}

#[test]
fn a_copy_with_its_own_peer_url_stays_out_once_it_has_run_beside_its_original() {
    let _guard = run_in_pairs();
    let mut cluster = start_cluster();
    let mut copy = copy_of(cluster.member(1));
    cluster.member(1).restart();
    copy.spawn();
    assert_ends_as_copy(&mut copy);
    assert_undisturbed(cluster.member(1));

    // Nothing responds at the stored URL now, so only its mark keeps the copy out.
    cluster.member(1).kill();
    copy.spawn();
    assert_ends_as_copy(&mut copy);
    assert!(!copy.log().contains("ready to serve"));
    cluster.member(1).restart();
    assert_undisturbed(cluster.member(1));
}

#[test]
fn an_original_that_was_down_or_frozen_replaces_its_copy_and_no_write_is_lost() {
    let _guard = run_in_pairs();
    let mut cluster = start_cluster();
    let load = Load::start(&ALL.map(|number| cluster.client_url(number)), Vec::new());
    for (number, is_frozen) in [(1, false), (2, true)] {
        let original = cluster.member(number);
        let mut copy = copy_of(original);
        if is_frozen {
            original.restart();
            original.pause();
        }
        // Only the original's peer URL lets the copy serve.
        copy.add_flag(&format!("--initial-advertise-peer-urls={}", original.peer_url()));
        copy.restart();
        ctl(&copy).ok(&format!("--keyspace=orders put key {number}"));
        load.wait_for_new(50);
        if is_frozen {
            original.resume()
        } else {
            original.restart()
        }
        assert_ends_as_copy(&mut copy);
        ctl(cluster.member(0)).ok("cluster check --wait=30s");
        assert_eq!(value_at(cluster.member(number)), number.to_string());
    }
    verify(&cluster, &ALL, &load.stop());
    assert_same_hash(&cluster, &ALL);
}

#[test]
fn a_member_that_has_moved_starts_once_its_former_process_has_stopped() {
    let _guard = run_in_pairs();
    let mut cluster = start_cluster();
    let id = crate::query::member_id(&cluster.client_url(2));
    let mut moved = copy_of(cluster.member(2));
    ctl(cluster.member(0)).ok(&format!("member update {id:x} --peer-urls={}", moved.peer_url()));
    cluster.member(2).restart();
    moved.spawn();
    assert_ends_as_copy(&mut moved);
    cluster.member(2).kill();
    moved.restart();
    assert_eq!(value_at(&moved), "before");
}

#[test]
fn a_member_at_another_peer_url_votes_but_serves_only_after_member_update() {
    let _guard = run_in_pairs();
    let mut cluster = start_cluster();
    let id = crate::query::member_id(&cluster.client_url(2));
    let mut moved = copy_of(cluster.member(2));
    let probes = format!("http://127.0.0.1:{}", kit::ports::free_port());
    moved.add_flag(&format!("--listen-metrics-urls={probes}"));
    cluster.member(1).kill();
    moved.spawn();
    let line = moved.log().wait_for("may be a copy", TIMEOUT).expect("it reports the doubt");
    assert!(line.contains("member update") && line.contains(&format!("{id:x}")), "{line}");

    // Without its vote, there would be no quorum.
    let other = ctl(cluster.member(0));
    other.ok("--keyspace=orders put key meanwhile");
    assert!(cluster.member(0).log().contains("does not respond at its stored peer URL"));
    Tool::plain_ctl(&moved.client_url()).run("put key in-the-copy").fails_with("may be a copy");
    let statuses = ["/health", "/readyz", "/livez"].map(|it| kit::http::get(&probes, it).status);
    assert_eq!(statuses, [503, 503, 200]);
    assert!(!moved.log().contains("ready to serve"));

    let lists_url = |words| other.ok(words).contains(&moved.client_url());
    assert!(!lists_url("member list") && !lists_url("--keyspace=orders member list"));

    other.ok(&format!("member update {id:x} --peer-urls={}", moved.peer_url()));
    moved.wait_until_ready().unwrap();
    assert!(other.ok("member list").contains(&moved.client_url()));
    other.wait_for("--keyspace=orders member list", &moved.client_url());
    assert_eq!(value_at(&moved), "meanwhile");
}

#[test]
fn a_member_whose_flag_is_outdated_serves_beside_either_release() {
    let _guard = run_in_pairs();
    for binary in [None].into_iter().chain(Release::last().binary().map(Some)) {
        let mut cluster = Cluster::unstarted(&corestone(), 2, &["--cores=1"]);
        (0..2).for_each(|number| cluster.member(number).set_binary(binary.as_deref()));
        cluster.bootstrap().unwrap();
        let member = cluster.member(1);
        member.terminate();
        member.set_binary(None);
        member.add_flag("--initial-advertise-peer-urls=http://127.0.0.2:1");
        member.restart();
        ctl(member).ok("put key 1");
        assert!(!member.log().contains("may be a copy"));
    }
}
