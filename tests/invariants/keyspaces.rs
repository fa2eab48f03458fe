//! Tests membership in a cluster with several keyspaces. A keyspace is an independent key-value
//! store with its own Raft group. Membership is decided in the default keyspace, and the other
//! keyspaces follow its member list.
//!
//! In these tests each member has two keyspaces, each with its own event loop ("core") and its own
//! peer connections. So a member can be partitioned in one keyspace and not in the other.

use api::wire::{Answer, ClusterRequest, Request};
use api::{Member, PutRequest, RangeRequest};
use net::peer::{Hello, PeerConnection};
use shard::call::Message;
use shard::config::{Config, MemberOrigin};
use shard::input::{CoreId, ListenerKind};
use shard::keyspace::Keyspace;
use sim::clients::binary::Failure;
use sim::member::{SimMember, Storage};
use sim::random::Random;

use super::group::{Group, id_of, initial_members, url_of};
use super::joining::join;
use super::scripted::hello_of;

const DEFAULT: CoreId = CoreId(0);
const EVENTS: CoreId = CoreId(1);
const SLICE_US: u64 = 2_000;
/// Long enough for a leader to fetch the member list, propose a change and apply it.
const SOON_US: u64 = 3_000_000;
/// The number of seeds of the randomized test, and of faults in each of its rounds.
const SEEDS: u64 = 5;
const FAULTS: u64 = 15;

/// The Raft groups of two keyspaces on the same members.
struct TwoKeyspaces {
    default: Group,
    events: Group,
    /// The slots of the members that are running or will be restarted.
    present: Vec<usize>,
    /// If set, WAL syncs are held back, and this generator picks the one that completes next.
    syncs: Option<Random>,
}

fn config_on(core: CoreId, config: &Config) -> Config {
    let cluster_id = config.cluster_id;
    let keyspaces = vec![Keyspace::default_of(cluster_id), Keyspace::named("events", cluster_id)];
    Config { cores: 2, keyspaces, ..config.clone() }.on_core(core)
}

impl TwoKeyspaces {
    /// `count` initial members that have not been started, and one more slot for a joining member.
    fn new(count: usize) -> TwoKeyspaces {
        TwoKeyspaces::with_slots(count, count + 1)
    }

    /// `count` initial members that have not been started. The other slots are for joining members.
    fn with_slots(count: usize, slots: usize) -> TwoKeyspaces {
        let [default, events] = [Group::new(slots), Group::new(slots)];
        let mut cluster =
            TwoKeyspaces { default, events, present: (0..count).collect(), syncs: None };
        for (core, group) in [(DEFAULT, &mut cluster.default), (EVENTS, &mut cluster.events)] {
            for config in &mut group.configs {
                config.origin = MemberOrigin::Initial { members: initial_members(count) };
                *config = config_on(core, config);
            }
            for config in &mut group.configs[count..] {
                config.origin = MemberOrigin::Joined { members: initial_members(count) };
            }
        }
        cluster
    }

    /// `count` initial members that serve both keyspaces.
    fn serving(count: usize) -> TwoKeyspaces {
        TwoKeyspaces::new(count).started(count)
    }

    /// Like `serving`, but with WAL syncs that complete in random order.
    fn serving_slowly(count: usize, random: &mut Random) -> TwoKeyspaces {
        let mut cluster = TwoKeyspaces::new(count);
        cluster.syncs = Some(random.fork());
        cluster.started(count)
    }

    fn started(mut self, count: usize) -> TwoKeyspaces {
        (0..count).for_each(|slot| self.start(slot));
        self.run_until("all serve in both", |cluster| {
            serve(&mut cluster.default, count) && serve(&mut cluster.events, count)
        });
        self.forward_between_cores();
        self
    }

    fn start(&mut self, slot: usize) {
        for group in [&mut self.default, &mut self.events] {
            group.start(slot);
            group.member(slot).hold_disk(self.syncs.is_some());
        }
    }

    /// Completes some pending WAL writes one at a time, letting the members react after each.
    fn sync_some(&mut self) {
        let Some(mut random) = self.syncs.take() else { return };
        for _ in 0..random.between(0, 2 * self.present.len() as u64 + 1) {
            let group = if random.chance(500) { &mut self.default } else { &mut self.events };
            let slots = group.slots();
            if !slots.is_empty() && group.member(*random.pick(&slots)).sync_one() {
                group.pump();
                self.forward_between_cores();
            }
        }
        self.syncs = Some(random);
    }

    /// Delivers the messages between the two cores of each member.
    fn forward_between_cores(&mut self) {
        loop {
            let mut has_moved = false;
            for slot in self.default.slots() {
                let default = self.default.member(slot);
                if !self.events.slots().contains(&slot) {
                    // The member was started without that keyspace.
                    default.forwarded.clear();
                    continue;
                }
                let events = self.events.member(slot);
                for (to, message) in std::mem::take(&mut default.forwarded) {
                    assert_eq!(to, EVENTS);
                    events.receive_from_core(DEFAULT, message);
                    has_moved = true;
                }
                for (to, message) in std::mem::take(&mut events.forwarded) {
                    assert_eq!(to, DEFAULT);
                    default.receive_from_core(EVENTS, message);
                    has_moved = true;
                }
            }
            if !has_moved {
                return;
            }
            self.default.pump();
            self.events.pump();
        }
    }

    fn advance(&mut self, us: u64) {
        for _ in 0..us / SLICE_US {
            self.default.advance(SLICE_US);
            self.events.advance(SLICE_US);
            self.forward_between_cores();
            self.sync_some();
        }
    }

    fn run_until(&mut self, what: &str, holds: impl Fn(&mut TwoKeyspaces) -> bool) {
        let until_us = self.default.now_us + 10_000_000;
        while !holds(self) {
            assert!(self.default.now_us < until_us, "timed out waiting until {what}");
            self.advance(SLICE_US);
        }
    }

    /// Makes a membership change through the default keyspace's leader.
    fn change(&mut self, request: &ClusterRequest<'_>) -> Answer {
        self.try_to_change(request).expect("the change is made")
    }

    /// Adds the member in `slot` without starting it, and returns its ID.
    fn add(&mut self, slot: usize, is_learner: bool) -> u64 {
        let url = url_of(slot);
        let add = ClusterRequest::MemberAdd { is_learner, peer_urls: vec![&url] };
        let Answer::MemberAdd { id, .. } = self.change(&add) else { panic!("it is added") };
        for group in [&mut self.default, &mut self.events] {
            group.configs[slot].member_id = id;
        }
        id
    }

    fn try_to_change(&mut self, request: &ClusterRequest<'_>) -> Result<Answer, Failure> {
        let leader = self.default.leader().expect("there is one");
        let mut client = self.default.connect(leader);
        let id = self.default.send(leader, &mut client, request);
        loop {
            if let Some(outcome) = self.default.response(leader, &mut client, id) {
                return outcome.map(|(_, response)| response);
            }
            self.advance(SLICE_US);
        }
    }

    /// Starts holding back WAL syncs or, for `None`, stops doing so.
    fn slow_down(&mut self, syncs: Option<Random>) {
        for group in [&mut self.default, &mut self.events] {
            for slot in group.slots() {
                group.member(slot).hold_disk(syncs.is_some());
            }
        }
        self.syncs = syncs;
    }

    /// Injects a series of random faults and changes, with random pauses between them.
    fn inject_faults(&mut self, random: &mut Random) {
        let syncs = random.chance(500).then(|| random.fork());
        self.slow_down(syncs);
        for number in 0..FAULTS {
            self.inject_fault(random, number);
            self.advance(random.between(0, 400_000));
        }
    }

    fn inject_fault(&mut self, random: &mut Random, number: u64) {
        let slot = *random.pick(&self.present);
        let is_running = self.default.slots().contains(&slot);
        let is_held = random.chance(500);
        match random.between(0, 7) {
            0 => self.default.isolate(slot, is_held),
            1 => self.events.isolate(slot, is_held),
            2 | 3 if !is_running => self.start(slot),
            2 => {
                self.default.kill(slot);
                self.events.kill(slot);
            }
            3 => {
                // A power cut loses everything that was not synced.
                self.default.lose_power(slot);
                self.events.lose_power(slot);
            }
            _ => self.request_change(slot, random, number),
        }
    }

    /// Removes all faults, restarts all members and waits for leaders.
    fn recover(&mut self) {
        self.slow_down(None);
        for slot in self.present.clone() {
            self.default.isolate(slot, false);
            self.events.isolate(slot, false);
            if !self.default.slots().contains(&slot) {
                self.start(slot);
            }
        }
        self.run_until("both keyspaces have a leader", |cluster| {
            cluster.default.leader().is_some() && cluster.events.leader().is_some()
        });
    }

    /// Waits until every member has the same member list in both keyspaces.
    fn assert_equal_soon(&mut self) {
        self.run_until("they agree", |cluster| {
            let known: Vec<_> = cluster.present.clone().into_iter().collect();
            known.into_iter().all(|slot| {
                let is_serving = cluster.default.member(slot).is_serving
                    && cluster.events.member(slot).is_serving;
                if !is_serving {
                    return false;
                }
                let there = members(&mut cluster.events, slot);
                there.len() == cluster.present.len() && there == members(&mut cluster.default, slot)
            })
        });
    }

    /// Requests a change without waiting for it: new peer URLs for a member, or a leadership
    /// transfer in the second keyspace.
    fn request_change(&mut self, slot: usize, random: &mut Random, number: u64) {
        if !self.default.slots().contains(&slot) {
            return;
        }
        let of = *random.pick(&self.present);
        let id = self.default.configs[of].member_id;
        if random.chance(300) {
            let mut client = self.events.connect(slot);
            self.events.send(slot, &mut client, &ClusterRequest::MoveLeader { target_id: id });
            return;
        }
        // Keep one URL at which the member can be reached.
        let (reached, other) = (url_of(of), format!("http://{number}:2380"));
        let mut client = self.default.connect(slot);
        let request = ClusterRequest::MemberUpdate { id, peer_urls: vec![&reached, &other] };
        self.default.send(slot, &mut client, &request);
    }
}

/// The IDs and peer URLs in one member's local member list.
fn members(group: &mut Group, slot: usize) -> Vec<(u64, Vec<String>)> {
    let mut client = group.connect(slot);
    let request = ClusterRequest::MemberList { is_linearizable: false };
    let (_, response) = group.call(slot, &mut client, &request).expect("it is local");
    let Answer::MemberList(members) = response else { panic!("{response:?}") };
    let known = |member: &Member| (member.id, member.peer_urls.clone());
    members.iter().map(known).collect()
}

fn serve(group: &mut Group, count: usize) -> bool {
    (0..count).all(|slot| group.member(slot).is_serving)
}

fn voters(group: &mut Group, slot: usize) -> usize {
    group.member(slot).raft_status().configuration.voters.len()
}

#[test]
fn other_keyspaces_mirror_additions_promotions_and_removals() {
    let mut cluster = TwoKeyspaces::serving(3);
    let id = cluster.add(3, true);
    cluster.advance(SOON_US);
    let leader = cluster.events.leader().unwrap();
    assert_eq!(
        members(&mut cluster.events, leader).len(),
        3,
        "it has not connected in that keyspace"
    );
    cluster.start(3);
    let is_there = |group: &mut Group| group.member(3).is_serving;
    let is_in_both = |cluster: &mut TwoKeyspaces| {
        is_there(&mut cluster.default) && is_there(&mut cluster.events)
    };
    cluster.run_until("it serves in both", is_in_both);
    assert_eq!(voters(&mut cluster.events, 3), 3, "it learns there as well");
    cluster.change(&ClusterRequest::MemberPromote { id });
    cluster.run_until("it votes there too", |cluster| voters(&mut cluster.events, 3) == 4);

    let gone = (0..3)
        .find(|slot| cluster.events.leader() == Some(*slot))
        .expect("an initial member leads");
    cluster.change(&ClusterRequest::MemberRemove { id: id_of(gone) });
    cluster.run_until("it is gone there too", |cluster| voters(&mut cluster.events, 3) == 3);
    for slot in (0..4).filter(|slot| *slot != gone) {
        assert_eq!(members(&mut cluster.events, slot), members(&mut cluster.default, slot));
    }
}

#[test]
fn a_joining_member_is_promoted_only_once_it_has_caught_up_in_every_keyspace() {
    let mut cluster = TwoKeyspaces::serving(3);
    let leader = cluster.default.leader().unwrap();
    let id = join(&mut cluster.default, leader, &url_of(3)).unwrap();
    for group in [&mut cluster.default, &mut cluster.events] {
        group.configs[3].member_id = id;
    }
    cluster.start(3);
    cluster.events.isolate(3, true);
    cluster.run_until("it serves", |cluster| cluster.default.member(3).is_serving);
    cluster.advance(2 * SOON_US);
    assert_eq!(voters(&mut cluster.default, leader), 3);
    cluster.events.isolate(3, false);
    cluster.run_until("it votes in both", |cluster| {
        voters(&mut cluster.default, 3) == 4 && voters(&mut cluster.events, 3) == 4
    });
}

/// The default keyspace elects its first leader after the other keyspace, whose leader requests the
/// member list before the default keyspace has recorded it.
#[test]
fn an_empty_default_member_list_removes_no_member() {
    let mut cluster = TwoKeyspaces::new(3);
    (0..3).for_each(|slot| cluster.events.start(slot));
    while !serve(&mut cluster.events, 3) {
        cluster.events.advance(SLICE_US);
    }
    for slot in 0..3 {
        cluster.default.start(slot);
        cluster.default.member(slot).hold_disk(true);
    }
    // Complete one sync at a time, so that the other keyspace sees every intermediate state.
    while !serve(&mut cluster.default, 3) {
        cluster.advance(SLICE_US);
        for slot in 0..3 {
            cluster.default.member(slot).sync_one();
            cluster.default.pump();
            cluster.forward_between_cores();
        }
    }
    (0..3).for_each(|slot| cluster.default.member(slot).hold_disk(false));
    cluster.advance(SOON_US);
    for slot in 0..3 {
        assert_eq!(voters(&mut cluster.events, slot), 3);
        assert_eq!(members(&mut cluster.events, slot), members(&mut cluster.default, slot));
    }
}

/// With two members, the remaining one needs the removed one's vote until the last keyspace has
/// applied the removal.
#[test]
fn a_removed_member_runs_until_every_keyspace_has_removed_it() {
    let mut cluster = TwoKeyspaces::serving(2);
    let (stays, goes) = (0, 1);
    cluster.events.isolate(goes, true);
    cluster.change(&ClusterRequest::MemberRemove { id: id_of(goes) });
    cluster.advance(SOON_US);
    assert_eq!(voters(&mut cluster.default, stays), 1);
    assert_eq!(voters(&mut cluster.events, stays), 2, "a quorum takes both");
    assert!(!cluster.default.member(goes).has_exited, "its process has to go on");
    cluster.events.isolate(goes, false);
    cluster.run_until("the process ends", |cluster| cluster.default.member(1).has_exited);
    let mut client = cluster.events.connect(stays);
    let put = Request::Put(PutRequest { key: b"a", value: b"v", ..PutRequest::default() });
    cluster.events.call(stays, &mut client, &put).expect("one is a quorum of one");
}

/// Only one member has the second keyspace so far, so removing that member would lose its data.
#[test]
fn a_member_that_another_keyspace_needs_is_not_removed() {
    let mut cluster = TwoKeyspaces::serving(1);
    // The first member added never starts, and does not block later changes.
    let absent = "http://absent:2380";
    let add = ClusterRequest::MemberAdd { is_learner: true, peer_urls: vec![absent] };
    cluster.change(&add);
    cluster.add(1, false);
    cluster.default.start(1);
    cluster.run_until("it serves", |cluster| cluster.default.member(1).is_serving);
    let remove = ClusterRequest::MemberRemove { id: id_of(0) };
    let refused = cluster.try_to_change(&remove).expect_err("the events would go with it");
    assert!(refused.message.contains("not enough started members"), "{refused:?}");

    cluster.events.start(1);
    cluster.run_until("it serves there too", |cluster| cluster.events.member(1).is_serving);
    cluster.advance(SOON_US);
    cluster.change(&remove);
    cluster.run_until("the first one may end", |cluster| cluster.default.member(0).has_exited);
    assert_eq!(voters(&mut cluster.events, 1), 1);
}

/// After a restart, removals are refused until every keyspace has reported which members have it.
#[test]
fn no_member_is_removed_before_all_keyspaces_have_reported() {
    let mut cluster = TwoKeyspaces::serving(1);
    cluster.add(1, false);
    cluster.default.start(1);
    cluster.run_until("it serves", |cluster| cluster.default.member(1).is_serving);
    cluster.default.kill(0);
    cluster.events.kill(0);
    cluster.default.start(0);
    cluster.run_until("both keyspaces have a leader", |cluster| cluster.default.leader().is_some());
    cluster.advance(SOON_US);
    let remove = ClusterRequest::MemberRemove { id: id_of(0) };
    let refused = cluster.try_to_change(&remove).expect_err("the events may go with it");
    assert!(refused.message.contains("not enough started members"), "{refused:?}");

    cluster.events.start(0);
    cluster.events.start(1);
    cluster.run_until("both vote there", |cluster| voters(&mut cluster.events, 1) == 2);
    cluster.advance(SOON_US);
    cluster.change(&remove);
    cluster.run_until("the first one may end", |cluster| cluster.default.member(0).has_exited);
}

/// A new member votes in the default keyspace at once, but may need long to receive another, large
/// keyspace.
#[test]
fn a_keyspace_is_not_left_to_a_member_that_has_not_caught_up() {
    let mut cluster = TwoKeyspaces::serving(1);
    cluster.add(1, false);
    cluster.start(1);
    cluster.events.member(1).hold_disk(true);
    cluster.run_until("it serves", |cluster| cluster.default.member(1).is_serving);
    cluster.advance(SOON_US);
    assert_eq!(members(&mut cluster.events, 0).len(), 2);
    assert_eq!(voters(&mut cluster.events, 0), 1);
    let mut client = cluster.events.connect(0);
    let put = Request::Put(PutRequest { key: b"a", value: b"v", ..PutRequest::default() });
    cluster.events.call(0, &mut client, &put).expect("writes do not wait for the new member");
    let remove = ClusterRequest::MemberRemove { id: id_of(0) };
    let refused = cluster.try_to_change(&remove).expect_err("the events would go with it");
    assert!(refused.message.contains("not enough started members"), "{refused:?}");

    cluster.events.member(1).hold_disk(false);
    cluster.run_until("it votes there too", |cluster| voters(&mut cluster.events, 0) == 2);
    cluster.advance(SOON_US);
    cluster.change(&remove);
    cluster.run_until("the first one may end", |cluster| cluster.default.member(0).has_exited);
    assert_eq!(voters(&mut cluster.events, 1), 1);
}

/// A new member may lead the default keyspace before another keyspace has added it. It then does not
/// know which members hold that keyspace.
#[test]
fn a_leader_that_has_not_joined_a_keyspace_removes_no_member() {
    let mut cluster = TwoKeyspaces::serving(1);
    let id = cluster.add(1, false);
    cluster.events.isolate(1, true);
    cluster.start(1);
    cluster.run_until("it serves", |cluster| cluster.default.member(1).is_serving);
    cluster.change(&ClusterRequest::MoveLeader { target_id: id });
    cluster.advance(SOON_US);
    assert_eq!(cluster.default.leader(), Some(1));
    let remove = ClusterRequest::MemberRemove { id: id_of(0) };
    let refused = cluster.try_to_change(&remove).expect_err("the events would go with it");
    assert!(refused.message.contains("not enough started members"), "{refused:?}");

    cluster.events.isolate(1, false);
    cluster.run_until("it votes there too", |cluster| voters(&mut cluster.events, 1) == 2);
    cluster.change(&remove);
    cluster.run_until("the first one may end", |cluster| cluster.default.member(0).has_exited);
    assert_eq!(voters(&mut cluster.events, 1), 1);
}

/// Without the removed voter, the keyspace would have two voters, of which one is down.
#[test]
fn a_keyspace_keeps_a_removed_voter_while_its_quorum_needs_it() {
    let mut cluster = TwoKeyspaces::serving(3);
    let leader = cluster.events.leader().unwrap();
    let (down, goes) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.events.kill(down);
    cluster.change(&ClusterRequest::MemberRemove { id: id_of(goes) });
    cluster.advance(SOON_US);
    // A short absence of that voter does not change this.
    for _ in 0..10 {
        cluster.events.kill(goes);
        cluster.advance(300_000);
        cluster.events.start(goes);
        cluster.advance(400_000);
    }
    cluster.advance(SOON_US);
    assert_eq!(voters(&mut cluster.events, leader), 3);
    let mut client = cluster.events.connect(leader);
    let put = Request::Put(PutRequest { key: b"a", value: b"v", ..PutRequest::default() });
    cluster.events.call(leader, &mut client, &put).expect("the keyspace still has a quorum");

    cluster.events.start(down);
    cluster.run_until("the removed one ends", |cluster| cluster.default.member(goes).has_exited);
    assert_eq!(voters(&mut cluster.events, leader), 2);
}

/// The default keyspace goes from four voters to three, so no other keyspace may be left with two.
#[test]
fn a_keyspace_keeps_a_replaced_voter_until_the_new_one_votes() {
    let mut cluster = TwoKeyspaces::serving(3);
    let leader = cluster.events.leader().unwrap();
    let goes = (leader + 1) % 3;
    cluster.add(3, false);
    cluster.start(3);
    cluster.events.member(3).hold_disk(true);
    cluster.run_until("it serves", |cluster| cluster.default.member(3).is_serving);
    cluster.change(&ClusterRequest::MemberRemove { id: id_of(goes) });
    cluster.advance(SOON_US);
    assert_eq!(voters(&mut cluster.events, leader), 3);

    cluster.events.member(3).hold_disk(false);
    cluster.run_until("the removed one ends", |cluster| {
        assert!(3 <= voters(&mut cluster.events, leader));
        cluster.default.member(goes).has_exited
    });
    assert_eq!(members(&mut cluster.events, 3), members(&mut cluster.default, 3));
}

/// The new voter never catches up, so the removal ends only because the operator stops that voter.
#[test]
fn a_keyspace_does_not_wait_for_a_new_voter_that_is_down() {
    let mut cluster = TwoKeyspaces::serving(3);
    let goes = (cluster.events.leader().unwrap() + 1) % 3;
    cluster.add(3, false);
    cluster.start(3);
    cluster.events.member(3).hold_disk(true);
    cluster.run_until("it serves", |cluster| cluster.default.member(3).is_serving);
    cluster.change(&ClusterRequest::MemberRemove { id: id_of(goes) });
    cluster.advance(SOON_US);
    cluster.default.kill(3);
    cluster.events.kill(3);
    cluster.run_until("the removed one ends", |cluster| cluster.default.member(goes).has_exited);
}

/// A new voter passes through the role of a learner in the other keyspaces.
#[test]
fn the_limit_of_learners_does_not_keep_a_new_voter_out_of_a_keyspace() {
    let mut cluster = TwoKeyspaces::with_slots(1, 3);
    for config in cluster.default.configs.iter_mut().chain(&mut cluster.events.configs) {
        config.raft.learners_max = 1;
    }
    let mut cluster = cluster.started(1);
    for (slot, is_learner) in [(1, true), (2, false)] {
        cluster.add(slot, is_learner);
        cluster.start(slot);
        cluster.run_until("it serves there", |cluster| cluster.events.member(slot).is_serving);
    }
    cluster.run_until("the new voter votes there", |cluster| voters(&mut cluster.events, 0) == 2);
}

/// The member's replica of that keyspace has no peer that could notify it of its removal.
#[test]
fn a_removed_member_that_never_joined_a_keyspace_still_exits() {
    let mut cluster = TwoKeyspaces::serving(2);
    let id = cluster.add(2, false);
    cluster.events.isolate(2, true);
    cluster.start(2);
    cluster.run_until("it serves", |cluster| cluster.default.member(2).is_serving);
    cluster.change(&ClusterRequest::MemberRemove { id });
    cluster.advance(SOON_US);
    assert!(!cluster.default.member(2).has_exited, "that keyspace may be about to add it");
    cluster.advance(4 * SOON_US);
    assert!(cluster.default.member(2).has_exited);
}

/// A new leader of the second keyspace may have an older list from the default keyspace than its
/// predecessor had.
#[test]
fn a_leader_that_lags_in_the_default_keyspace_does_not_revert_the_members() {
    let mut cluster = TwoKeyspaces::serving(3);
    let first = cluster.events.leader().unwrap();
    let lagging =
        (0..3).find(|slot| ![Some(first), cluster.default.leader()].contains(&Some(*slot)));
    let lagging = lagging.expect("three members");
    cluster.default.isolate(lagging, true);
    let (moved, url) = (id_of(first), "http://moved:2380");
    cluster.change(&ClusterRequest::MemberUpdate { id: moved, peer_urls: vec![url] });
    let is_moved = |members: &[(u64, Vec<String>)]| {
        members.iter().any(|(id, urls)| (*id, urls.as_slice()) == (moved, &[url.to_string()]))
    };
    cluster.run_until("they follow", |cluster| is_moved(&members(&mut cluster.events, first)));
    assert!(!is_moved(&members(&mut cluster.default, lagging)), "it does not know yet");

    let mut client = cluster.events.connect(first);
    let transfer = ClusterRequest::MoveLeader { target_id: id_of(lagging) };
    cluster.events.call(first, &mut client, &transfer).expect("it is a voter");
    cluster.advance(SOON_US);
    assert_eq!(cluster.events.leader(), Some(lagging));
    assert!(is_moved(&members(&mut cluster.events, lagging)), "its own old list did not count");
    cluster.default.isolate(lagging, false);
    cluster.advance(SOON_US);
    assert!(is_moved(&members(&mut cluster.events, lagging)));
}

/// The notification of a change overtakes a response that has the list from before that change.
#[test]
fn a_member_list_that_changes_during_its_read_is_read_again() {
    let mut cluster = TwoKeyspaces::serving(3);
    let old = cluster.events.leader().unwrap();
    let leader = cluster.events.follower();
    let mut client = cluster.events.connect(old);
    let transfer = ClusterRequest::MoveLeader { target_id: id_of(leader) };
    cluster.events.call(old, &mut client, &transfer).expect("it is a voter");
    cluster.events.run_until("the new leader reads the list", |events| {
        events.member(leader).forwarded.iter().any(|(_, it)| matches!(it, Message::Call(..)))
    });
    for (_, message) in std::mem::take(&mut cluster.events.member(leader).forwarded) {
        cluster.default.member(leader).receive_from_core(EVENTS, message);
    }
    cluster.default.pump();
    let held = std::mem::take(&mut cluster.default.member(leader).forwarded);
    assert!(held.iter().any(|(_, it)| matches!(it, Message::Response(_))));

    let url = url_of(old);
    let peer_urls = vec![&url, "http://added:2380"];
    cluster.change(&ClusterRequest::MemberUpdate { id: id_of(old), peer_urls });
    cluster.advance(200_000);
    assert_ne!(members(&mut cluster.events, leader), members(&mut cluster.default, leader));
    cluster.default.member(leader).forwarded.extend(held);
    cluster.assert_equal_soon();
}

/// The keyspaces agree in the end despite random partitions, crashes and changes, also while a
/// member is being replaced.
#[test]
fn all_keyspaces_converge_on_the_same_members() {
    for seed in 1..=SEEDS {
        let mut random = Random::new(seed);
        let mut cluster = match random.chance(500) {
            true => TwoKeyspaces::serving_slowly(3, &mut random),
            false => TwoKeyspaces::serving(3),
        };
        cluster.inject_faults(&mut random);
        cluster.recover();
        cluster.assert_equal_soon();

        let gone = random.slot(3);
        cluster.change(&ClusterRequest::MemberRemove { id: id_of(gone) });
        // The process exits once both keyspaces have removed the member, whatever happens
        // meanwhile.
        cluster.inject_faults(&mut random);
        cluster.recover();
        cluster
            .run_until("the removed one ends", |cluster| cluster.default.member(gone).has_exited);
        cluster.default.kill(gone);
        cluster.events.kill(gone);
        cluster.present.retain(|slot| *slot != gone);
        cluster.assert_equal_soon();

        cluster.add(3, false);
        cluster.present.push(3);
        cluster.start(3);
        cluster.inject_faults(&mut random);
        cluster.recover();
        cluster.assert_equal_soon();
    }
}

#[test]
fn members_are_changed_only_in_the_default_keyspace() {
    let mut cluster = TwoKeyspaces::serving(1);
    let mut client = cluster.events.connect(0);
    let add = ClusterRequest::MemberAdd { is_learner: false, peer_urls: vec!["http://x:2380"] };
    let refused = cluster.events.call(0, &mut client, &add).expect_err("it follows");
    assert!(refused.message.contains("default keyspace"), "{refused:?}");
    // The keyspaces share no keys.
    let put = Request::Put(PutRequest { key: b"a", value: b"v", ..PutRequest::default() });
    cluster.events.call(0, &mut client, &put).expect("it is a store");
    let mut client = cluster.default.connect(0);
    let range = Request::Range(RangeRequest { key: b"a", ..RangeRequest::default() });
    let (_, response) = cluster.default.call(0, &mut client, &range).expect("so is this");
    assert!(matches!(&response, Answer::Range(found) if found.count == 0), "{response:?}");
}

/// Other members hold the data, so an empty keyspace would look like data loss, and have no users.
#[test]
fn a_forced_member_founds_no_keyspace_that_it_never_received() {
    let mut group = Group::new(1);
    let mut config = group.configs[0].clone();
    config.raft.is_force_new_cluster = true;
    let joined = MemberOrigin::Joined { members: initial_members(3)[1..].to_vec() };
    for origin in [MemberOrigin::Initial { members: initial_members(3) }, joined] {
        config.origin = origin;
        let started =
            SimMember::start_on_disk(config_on(EVENTS, &config), Storage::default(), 0, false);
        assert!(matches!(started, Err(shard::StartError::NeverReceived)));
    }
    group.configs[0] = config_on(DEFAULT, &config);
    group.start(0);
    group.advance(SOON_US);
    assert!(!group.member(0).is_serving && group.member(0).has_exited);
}

/// All keyspaces share the peer port. The dialer's hello names the keyspace.
#[test]
fn a_peer_connection_for_another_keyspace_is_handed_to_its_core() {
    let mut cluster = TwoKeyspaces::serving(1);
    let cluster_id = Keyspace::named("events", 0xcd).cluster_id;
    let mut dialer = PeerConnection::dialer(&Hello { cluster_id, ..hello_of(2) });
    let hello = dialer.take_frame(Vec::new()).expect("it is there at once");
    for cut in [1, 9, 40, 55, 56, hello.len() - 1, hello.len()] {
        let member = cluster.default.member(0);
        let connection = member.connect(ListenerKind::Peer);
        member.receive(connection, hello[..cut].to_vec());
        member.receive(connection, hello[cut..].to_vec());
        member.settle();
        let handed = std::mem::take(&mut member.handed_over);
        assert_eq!(handed, [(EVENTS, hello.clone())], "cut at {cut}");
    }
}
