//! Tests how long writes pause, in simulated time, when the leader is killed, stopped or frozen, or its disk hangs.

use api::PutRequest;
use api::wire::Request;
use sim::clients::binary::SimClient;

use super::group::Group;

const ELECTION_TIMEOUT_US: u64 = 1_000_000;
const SLOW_SYNC_US: u64 = 20_000;
const PUT_INTERVAL_US: u64 = 2_000;

/// Three members, and a client that puts through a follower.
struct Site {
    group: Group,
    leader: usize,
    through: usize,
    client: SimClient,
}

impl Site {
    /// A site for each follower, with each of several seeds for the members' timers.
    fn all() -> impl Iterator<Item = Site> {
        (0..8).map(|round| {
            let mut group = Group::serving_with(3, |config| config.seed += 10 * (round / 2));
            group.advance(300_000);
            let leader = group.leader().unwrap();
            let through = (leader + 1 + round as usize % 2) % 3;
            Site { client: group.connect(through), group, leader, through }
        })
    }

    /// The time that a put takes, which must succeed. `meanwhile` is called with the time so far.
    fn put_us(&mut self, mut meanwhile: impl FnMut(&mut Group, u64)) -> u64 {
        let put = Request::Put(PutRequest { key: b"k", value: b"v", ..PutRequest::default() });
        let id = self.group.send(self.through, &mut self.client, &put);
        let mut us = 0;
        loop {
            if let Some(outcome) = self.group.response(self.through, &mut self.client, id) {
                assert!(outcome.is_ok(), "{outcome:?} after {us} µs");
                return us;
            }
            self.group.advance(PUT_INTERVAL_US);
            us += PUT_INTERVAL_US;
            meanwhile(&mut self.group, us);
        }
    }

    /// The longest time that a put takes during the next `us`.
    fn slowest_put_us(&mut self, us: u64) -> u64 {
        let (until_us, mut slowest_us) = (self.group.now_us + us, 0);
        while self.group.now_us < until_us {
            slowest_us = slowest_us.max(self.put_us(|_, _| {}));
            self.group.advance(PUT_INTERVAL_US);
        }
        slowest_us
    }

    fn has_new_leader(&mut self) -> bool {
        self.group.leader().is_some_and(|slot| slot != self.leader)
    }
}

#[test]
fn writes_pause_for_100_ms_at_most_when_the_leader_is_killed() {
    for mut site in Site::all() {
        site.group.kill(site.leader);
        let us = site.put_us(|_, _| {});
        assert!(us <= 100_000, "{us} µs");
    }
}

#[test]
fn a_voter_with_a_slow_disk_adds_only_its_syncs_to_an_election() {
    for mut site in Site::all() {
        let slow = 3 - site.leader - site.through;
        site.group.member(slow).hold_disk(true);
        site.group.kill(site.leader);
        let us = site.put_us(|group, us| {
            if us % SLOW_SYNC_US == 0 {
                group.member(slow).sync_one();
            }
        });
        assert!(us <= 100_000 + 4 * SLOW_SYNC_US, "{us} µs");
    }
}

#[test]
fn writes_pause_for_20_ms_at_most_when_the_leader_stops() {
    for mut site in Site::all() {
        site.group.member(site.leader).shut_down();
        let us = site.slowest_put_us(50_000);
        assert!(us <= 20_000 && site.has_new_leader(), "{us} µs");
    }
}

/// The connections stay open, so the followers must wait for the election timeout.
#[test]
fn a_frozen_leader_is_replaced_within_one_and_a_half_election_timeouts() {
    for mut site in Site::all() {
        site.group.isolate(site.leader, true);
        let us = site.put_us(|_, _| {});
        assert!(us <= ELECTION_TIMEOUT_US * 3 / 2, "{us} µs");
    }
}

/// The followers commit without the leader, and then one of them takes over.
#[test]
fn writes_pause_for_50_ms_at_most_when_the_leaders_disk_hangs() {
    for mut site in Site::all() {
        site.group.member(site.leader).hold_disk(true);
        let us = site.slowest_put_us(ELECTION_TIMEOUT_US * 3 / 2);
        assert!(us <= 50_000 && site.has_new_leader(), "{us} µs");
    }
}
