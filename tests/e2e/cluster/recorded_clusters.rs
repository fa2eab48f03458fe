//! Opens the three members that were recorded from each release. They were killed under load, with unequal
//! checkpoints and with uncommitted puts at the end of the leader's logs.

use kit::fields::id;
use kit::namespace::Namespace;
use kit::process::Release;

use crate::formats::{NEWEST, SERVED_MIN};
use crate::query::{member_id, retry_rpc};
use crate::recording::{ALL, BEHIND, FIXED, FOLLOWER, LEADER, Recording, recorded_releases};
use crate::{TIMEOUT, run_in_pairs};

#[test]
fn the_last_release_has_a_recording() {
    assert!(recorded_releases().iter().any(|name| name == Release::last().name));
}

#[test]
fn the_cluster_of_every_release_opens_and_commits_its_tail() {
    open_each(LEADER, FOLLOWER);
}

#[test]
fn the_cluster_of_every_release_opens_and_discards_its_tail() {
    open_each(FOLLOWER, LEADER);
}

/// The member `late` starts once the others serve. Their election decides what becomes of the tail.
fn open_each(early: usize, late: usize) {
    let _guard = run_in_pairs();
    let Some(namespace) = Namespace::enter() else { return };
    for release in recorded_releases() {
        let mut recording = Recording::unpack(&namespace, &release);
        // This tree's own release is recorded before it is listed.
        let listed = Release::all().into_iter().find(|it| it.name == release);
        let version = listed.map_or(NEWEST, |it| it.cluster_version.max(SERVED_MIN));
        for members in [&[BEHIND, early][..], &[late]] {
            recording.start(members);
            recording.wait_for_version(members, version);
            recording.for_each(members, |group, member| {
                assert_eq!(group.assert_acknowledged(member), early == LEADER, "{}", group.name);
                group.assert_history(member);
            });
        }
        recording.assert_equal_stores(&ALL);
        // This tree has applied entries there that the release applied on the others. A snapshot would
        // hide a difference.
        assert!(!recording.cluster.members()[BEHIND].log().contains("fetching a snapshot"));
    }
}

#[test]
fn a_fixed_keyspace_survives_the_replacement_of_all_members() {
    let _guard = run_in_pairs();
    let Some(namespace) = Namespace::enter() else { return };
    let mut recording = Recording::unpack(&namespace, "0.1.0");
    recording.start(&ALL);
    let mut present = ALL.to_vec();
    for old in ALL {
        let cluster = &mut recording.cluster;
        // No flag names the keyspace.
        let candidate = cluster.candidate();
        let add = format!("peerURLs: {:?}", candidate.peer_url());
        let added =
            id(&retry_rpc(&cluster.client_url(old), "Cluster.MemberAdd", &add), "member.ID");
        let new = cluster.join(&present, candidate);
        cluster.member(new).wait_until_ready().unwrap();
        let url = cluster.client_url(new);
        assert_eq!(member_id(&url), added);
        let remove = format!("ID: {}", member_id(&cluster.client_url(old)));
        retry_rpc(&url, "Cluster.MemberRemove", &remove);
        // A removed member exits once every keyspace has let it go.
        assert!(cluster.member(old).wait_for_exit(TIMEOUT).is_some(), "member {old} still runs");
        present.retain(|number| *number != old);
        present.push(new);
    }

    // Only a port of its own serves a fixed keyspace.
    for number in &present {
        let member = recording.cluster.member(*number);
        member.kill();
        member.add_keyspace(FIXED);
    }
    recording.start(&present);
    recording.for_each(&present, |group, member| {
        group.assert_acknowledged(member);
        group.assert_history(member);
    });
    recording.assert_equal_stores(&present);
}
