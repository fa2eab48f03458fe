//! Checks both bounds of a lease's remaining TTL in seeded runs with long leases, long pauses and leader changes.
//! The simulator's runs are too short for those.

use api::wire::{Answer, Request};
use sim::random::Random;

use super::group::Group;
use super::held_leases::{crash_leader, idle, put};
use super::lease_expiry::{call, move_leader, remaining_s};

const SECOND_US: u64 = 1_000_000;
/// What the first leader change may add beside its share of the TTL.
const FIRST_CHANGE_US: u64 = 2_500_000;
const GRACE_US: u64 = 3 * SECOND_US;

/// What a client knows of its lease.
#[derive(Clone, Copy, Debug)]
struct Lease {
    id: i64,
    ttl_us: u64,
    /// When its grant or last renewal was acknowledged.
    renewed_us: u64,
    /// What the leader changes since then may have added.
    added_us: u64,
}

impl Lease {
    fn on_leader_change(&mut self, outage_us: u64) {
        self.added_us += outage_us
            + match self.added_us {
                0 => self.ttl_us / 2 + FIRST_CHANGE_US,
                _ => (self.ttl_us / 16).max(SECOND_US),
            };
    }

    /// Returns whether the lease exists.
    fn check(&self, group: &mut Group, seed: u64) -> bool {
        let (asked_us, left_s) = (group.now_us, remaining_s(group, self.id));
        let (end_us, context) = (self.renewed_us + self.ttl_us, (seed, self, asked_us, left_s));
        let above_us = (left_s + 1) as u64 * SECOND_US;
        assert!(end_us <= group.now_us + above_us, "it ends early: {context:?}");
        let late_us = if self.added_us == 0 { 200_000 } else { self.added_us + GRACE_US };
        let ends_us = asked_us + above_us.saturating_sub(SECOND_US);
        assert!(left_s < 0 || ends_us <= end_us + late_us, "it ends late: {context:?}");
        0 <= left_s
    }
}

fn run(seed: u64) {
    let mut random = Random::new(seed);
    let members = *random.pick(&[1, 3]);
    let ttls_s = *random.pick(&[[4, 20, 70], [70, 150, 600], [300, 600, 3_600]]);
    let (mut group, mut leases) = (Group::serving(members), Vec::<Lease>::new());
    for id in 1..=80 {
        let (slot, began_us) = (random.slot(members), group.now_us);
        match random.between(0, 10) {
            _ if leases.is_empty() || (leases.len() < 4 && random.chance(100)) => {
                let ttl_s = *random.pick(&ttls_s);
                call(&mut group, slot, &Request::LeaseGrant { id, ttl_s });
                let ttl_us = ttl_s as u64 * SECOND_US;
                leases.push(Lease { id, ttl_us, renewed_us: group.now_us, added_us: 0 });
            }
            0..4 => {
                let longest_us =
                    *random.pick(&[2 * SECOND_US, ttls_s[0].min(60) as u64 * SECOND_US]);
                idle(&mut group, random.between(0, longest_us));
            }
            4..7 => {
                let place = random.slot(leases.len());
                let lease = &mut leases[place];
                let renewed = call(&mut group, slot, &Request::LeaseKeepAlive { id: lease.id });
                if !matches!(renewed, Answer::LeaseKeepAlive { ttl_s: 0, .. }) {
                    (lease.renewed_us, lease.added_us) = (group.now_us, 0);
                }
            }
            7 => put(&mut group, slot),
            _ => {
                match members == 1 || random.chance(500) {
                    true => crash_leader(&mut group),
                    false => move_leader(&mut group),
                }
                remaining_s(&mut group, id);
                leases.iter_mut().for_each(|it| it.on_leader_change(group.now_us - began_us));
            }
        }
        leases.retain(|lease| lease.check(&mut group, seed));
    }
}

#[test]
fn no_lease_ends_early_and_leader_changes_add_only_their_share_of_its_ttl() {
    (0..6).for_each(run);
}
