//! Tests upgrades of the cluster version, the replicated number that determines which log entries
//! may be used. Also tests the commands that version 2 adds: lease clock ticks, lease renewals and
//! the membership reset. Version 15 adds long ticks and held leases.

use api::{BootstrapMember, ClusterVersion, Command};

use crate::common::{GENESIS, Replica};

const UPGRADE: Command<'static> = Command::ClusterUpgrade(ClusterVersion::V2);
const HELD: u64 = u64::MAX;

fn ages_ms(replica: &Replica) -> Vec<u64> {
    replica
        .engine
        .lease_ages()
        .unwrap()
        .into_iter()
        .map(|(_, age_ms)| age_ms.unwrap_or(HELD))
        .collect()
}

fn tick(replica: &mut Replica, count: usize, elapsed_ms: u32) {
    for _ in 0..count {
        replica.apply(&Command::LeaseTick { elapsed_ms });
    }
}

#[test]
fn the_version_only_rises_and_its_entries_do_nothing_before() {
    let mut replica = Replica::with_genesis(&GENESIS, 100);
    replica.apply(&Command::LeaseGrant { id: 1, ttl_s: 60 });
    tick(&mut replica, 3, 1_000);
    replica.apply(&Command::MembersReset(BootstrapMember {
        member_id: 7,
        ..BootstrapMember::default()
    }));
    assert_eq!(replica.engine.cluster_version(), ClusterVersion::V1);
    assert_eq!((ages_ms(&replica), replica.engine.members().unwrap()), (vec![0], Vec::new()));
    replica.apply(&UPGRADE);
    replica.apply(&Command::ClusterUpgrade(ClusterVersion::V1));
    assert_eq!(replica.engine.cluster_version(), ClusterVersion::V2);
}

#[test]
fn lease_age_excludes_the_tick_of_its_renewal() {
    let mut replica = Replica::with_genesis(&GENESIS, 100);
    replica.apply(&Command::LeaseGrant { id: 1, ttl_s: 60 });
    replica.apply(&UPGRADE);
    replica.apply(&Command::LeaseGrant { id: 2, ttl_s: 60 });
    tick(&mut replica, 1, u32::MAX);
    assert_eq!(ages_ms(&replica), [1_500, 0]);
    tick(&mut replica, 4, 1_000);
    assert_eq!(ages_ms(&replica), [5_500, 4_000]);
    replica.apply(&Command::LeaseRenew { ids: vec![0, 1, 3] });
    tick(&mut replica, 2, 1_000);
    assert_eq!(ages_ms(&replica), [500, 6_000]);
}

#[test]
fn long_ticks_and_held_leases_begin_with_version_15() {
    let hold = Command::LeaseAges { ages_ms: vec![(0, None), (1, None), (3, None)] };
    let mut replica = Replica::with_genesis(&GENESIS, 100);
    replica.apply(&Command::ClusterUpgrade(ClusterVersion::V14));
    replica.apply(&Command::LeaseGrant { id: 1, ttl_s: 600 });
    replica.apply(&Command::LeaseGrant { id: 2, ttl_s: 600 });
    replica.apply(&hold);
    tick(&mut replica, 2, 60_000);
    assert_eq!(ages_ms(&replica), [1_500, 1_500]);
    replica.apply(&Command::ClusterUpgrade(ClusterVersion::V15));
    replica.apply(&hold);
    tick(&mut replica, 1, 60_000);
    assert_eq!(ages_ms(&replica), [HELD, 61_500]);
    replica.apply(&Command::LeaseAges { ages_ms: vec![(1, Some(20_000)), (2, Some(0))] });
    tick(&mut replica, 1, 2_000);
    assert_eq!(ages_ms(&replica), [20_500, 500]);
}

#[test]
fn the_age_of_a_revoked_lease_does_not_pass_to_a_new_one_with_its_id() {
    let mut replica = Replica::with_genesis(&GENESIS, 100);
    replica.apply(&Command::ClusterUpgrade(ClusterVersion::V15));
    tick(&mut replica, 1, 60_000);
    replica.apply(&Command::LeaseGrant { id: 1, ttl_s: 60 });
    replica.apply(&Command::LeaseAges { ages_ms: vec![(1, Some(30_000))] });
    tick(&mut replica, 1, 2_000);
    assert_eq!(ages_ms(&replica), [500]);
}

#[test]
fn a_reset_brings_a_removed_member_back_as_the_only_one() {
    let member = |member_id, url| BootstrapMember { member_id, name: "m", peer_urls: vec![url] };
    let mut replica = Replica::with_genesis(&GENESIS, 100);
    replica.apply(&UPGRADE);
    replica.apply(&Command::MembersBootstrap {
        initial_members: vec![member(1, "a"), member(2, "b")],
    });
    replica.apply(&Command::MemberRemove { member_id: 1 });
    // Its replacement has taken its address.
    replica.apply(&Command::MemberAdd { member_id: 3, peer_urls: vec!["a"], is_learner: true });
    replica.apply(&Command::MembersReset(member(1, "a")));
    let members = replica.engine.members().unwrap();
    assert_eq!(members.iter().map(|it| (it.id, it.is_learner)).collect::<Vec<_>>(), [(1, false)]);
    assert_eq!(replica.engine.removed_ids().unwrap(), [2, 3]);
}
