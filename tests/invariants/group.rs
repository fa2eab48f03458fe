//! A test fixture that runs several members in one process, and lets the test control the traffic
//! between them.
//!
//! Invariants:
//! - All members see about the same time.
//! - Bytes between two members arrive in order, and not at all while the test holds back that
//!   direction.
//! - Bytes move and time passes only when the test calls a method, such as `pump` or `advance`.

use std::collections::BTreeSet;

use api::DeleteRangeRequest;
use api::wire::{ClientRequest, Request};
use raft::Role;
use shard::config::{Config, InitialMember, MemberOrigin, RaftOptions};
use shard::input::{ConnectionId, DialFailure, ListenerKind};
use sim::clients::binary::{Outcome, SimClient};
use sim::member::{SimMember, Storage, config};

/// The step in which `advance` moves time.
const SLICE_US: u64 = 2_000;

/// The members of a test cluster, indexed by slot. The member in slot 0 has ID 1.
pub struct Group {
    members: Vec<Option<SimMember>>,
    /// The files of the members that are not running.
    storages: Vec<Storage>,
    /// Each member's configuration. A test may change it between starts.
    pub configs: Vec<Config>,
    wires: Vec<Wire>,
    held: BTreeSet<(usize, usize)>,
    pub now_us: u64,
}

struct Wire {
    slots: [usize; 2],
    ends: [ConnectionId; 2],
    /// For each end, the bytes that it sent and that have not been delivered.
    waiting: [Vec<u8>; 2],
}

pub fn id_of(slot: usize) -> u64 {
    slot as u64 + 1
}

pub fn url_of(slot: usize) -> String {
    format!("http://m{slot}:2380")
}

pub fn initial_members(count: usize) -> Vec<InitialMember> {
    let member = |slot| InitialMember {
        id: id_of(slot),
        name: format!("m{slot}"),
        peer_urls: vec![url_of(slot)],
    };
    (0..count).map(member).collect()
}

/// The configuration of one of `count` initial members.
pub fn initial_config(slot: usize, count: usize) -> Config {
    Config {
        member_id: id_of(slot),
        birth_id: 0xb0 + slot as u64,
        origin: MemberOrigin::Initial { members: initial_members(count) },
        name: format!("m{slot}"),
        peer_urls: vec![url_of(slot)],
        client_urls: vec![format!("http://m{slot}:2379")],
        binary_urls: vec![format!("http://m{slot}:2378")],
        seed: 77 + slot as u64,
        raft: RaftOptions { learners_max: 1, is_strict_reconfig: false, ..config().raft },
        ..config()
    }
}

impl Group {
    /// A group whose members have not been started.
    pub fn new(count: usize) -> Group {
        Group {
            members: (0..count).map(|_| None).collect(),
            storages: vec![Storage::default(); count],
            configs: (0..count).map(|slot| initial_config(slot, count)).collect(),
            wires: Vec::new(),
            held: BTreeSet::new(),
            now_us: 1_000_000,
        }
    }

    /// A group whose members are all started and serving.
    pub fn serving(count: usize) -> Group {
        Group::serving_with(count, |_| {})
    }

    /// Like `serving`, but `configure` changes each member's configuration first.
    pub fn serving_with(count: usize, configure: impl Fn(&mut Config)) -> Group {
        let mut group = Group::new(count);
        group.configs.iter_mut().for_each(configure);
        group.start_all();
        group
    }

    /// Starts all members, and waits until they serve.
    pub fn start_all(&mut self) {
        let count = self.members.len();
        (0..count).for_each(|slot| self.start(slot));
        self.run_until("all serve", |group| (0..count).all(|slot| group.member(slot).is_serving));
    }

    pub fn start(&mut self, slot: usize) {
        self.start_on_disk(slot, false);
    }

    /// Starts a member. `is_held` holds back its WAL syncs from the very first write.
    pub fn start_on_disk(&mut self, slot: usize, is_held: bool) {
        assert!(self.members[slot].is_none());
        let storage = std::mem::take(&mut self.storages[slot]);
        let config = self.configs[slot].clone();
        let member = SimMember::start_on_disk(config, storage, self.now_us, is_held);
        let member = member.expect("the member starts");
        self.members[slot] = Some(member);
        self.pump();
    }

    /// Kills a member's process. What it wrote stays readable.
    pub fn kill(&mut self, slot: usize) {
        let member = self.members[slot].take().expect("it runs");
        self.storages[slot] = member.kill();
        self.pump();
    }

    /// Kills a member and starts it again with an empty page cache.
    #[allow(dead_code)]
    pub fn restart_cold(&mut self, slot: usize) {
        self.kill(slot);
        self.storages[slot].drop_cache();
        self.start(slot);
    }

    /// Cuts a member's power, which loses everything that was not synced.
    pub fn lose_power(&mut self, slot: usize) {
        let member = self.members[slot].take().expect("it runs");
        self.storages[slot] = member.lose_power(|| false);
        self.pump();
    }

    /// The files of a member that is not running.
    pub fn stored(&self, slot: usize) -> &Storage {
        assert!(self.members[slot].is_none());
        &self.storages[slot]
    }

    /// Replaces the files of a member that is not running.
    pub fn restore(&mut self, slot: usize, storage: Storage) {
        assert!(self.members[slot].is_none());
        self.storages[slot] = storage;
    }

    pub fn member(&mut self, slot: usize) -> &mut SimMember {
        self.members[slot].as_mut().expect("it runs")
    }

    pub fn slots(&self) -> Vec<usize> {
        (0..self.members.len()).filter(|slot| self.members[*slot].is_some()).collect()
    }

    /// Holds back or releases the bytes from one member to another.
    pub fn hold(&mut self, from: usize, to: usize, is_held: bool) {
        match is_held {
            true => self.held.insert((from, to)),
            false => self.held.remove(&(from, to)),
        };
    }

    /// Holds back or releases the bytes between a member and all others, in both directions.
    pub fn isolate(&mut self, slot: usize, is_held: bool) {
        for other in (0..self.members.len()).filter(|other| *other != slot) {
            self.hold(slot, other, is_held);
            self.hold(other, slot, is_held);
        }
    }

    /// Holds back or releases all bytes sent to a member.
    pub fn hold_inbound(&mut self, slot: usize, is_held: bool) {
        for other in (0..self.members.len()).filter(|other| *other != slot) {
            self.hold(other, slot, is_held);
        }
    }

    /// Breaks all peer connections of a member, dropping the bytes in flight.
    pub fn cut(&mut self, slot: usize) {
        for wire in std::mem::take(&mut self.wires) {
            if !wire.slots.contains(&slot) {
                self.wires.push(wire);
                continue;
            }
            for side in 0..2 {
                if let Some(member) = &mut self.members[wire.slots[side]] {
                    member.disconnect(wire.ends[side]);
                }
            }
        }
    }

    /// Delivers bytes and steps members until all are idle, without advancing time.
    pub fn pump(&mut self) {
        loop {
            let mut has_moved = self.complete_dials();
            has_moved |= self.carry_all();
            has_moved |= self.drop_ended_wires();
            for member in self.members.iter_mut().flatten() {
                if member.has_inputs() {
                    member.settle();
                    has_moved = true;
                }
            }
            if !has_moved {
                return;
            }
        }
    }

    /// Delivers the bytes that are not held, without stepping any member. Returns whether there were any.
    pub fn carry_all(&mut self) -> bool {
        let mut has_moved = false;
        for wire in 0..self.wires.len() {
            for side in 0..2 {
                has_moved |= self.carry(wire, side);
            }
        }
        has_moved
    }

    /// Delivers all bytes addressed to a member, even held ones, without stepping it.
    pub fn deliver_held(&mut self, to: usize) {
        let held = std::mem::take(&mut self.held);
        for wire in 0..self.wires.len() {
            for side in 0..2 {
                if self.wires[wire].slots[1 - side] == to {
                    self.carry(wire, side);
                }
            }
        }
        self.held = held;
    }

    fn complete_dials(&mut self) -> bool {
        let mut has_moved = false;
        for slot in self.slots() {
            for (dial, url) in std::mem::take(&mut self.member(slot).dials) {
                has_moved = true;
                let known = (0..self.members.len()).find(|other| url_of(*other) == url);
                let target = known.filter(|target| self.members[*target].is_some());
                let Some(target) = target else {
                    self.member(slot).dial_failed(dial, DialFailure::Refused);
                    continue;
                };
                if self.held.contains(&(slot, target)) || self.held.contains(&(target, slot)) {
                    self.member(slot).dial_failed(dial, DialFailure::Unreachable);
                    continue;
                }
                let accepted = self.member(target).connect(ListenerKind::Peer);
                let dialed = self.member(slot).dialed(dial);
                let (slots, ends) = ([slot, target], [dialed, accepted]);
                self.wires.push(Wire { slots, ends, waiting: Default::default() });
            }
        }
        has_moved
    }

    fn carry(&mut self, wire: usize, side: usize) -> bool {
        let wire = &mut self.wires[wire];
        let (from, to) = (wire.slots[side], wire.slots[1 - side]);
        if let Some(member) = &mut self.members[from] {
            wire.waiting[side].extend(member.take_sent(wire.ends[side]));
        }
        if self.held.contains(&(from, to)) || wire.waiting[side].is_empty() {
            return false;
        }
        let bytes = std::mem::take(&mut wire.waiting[side]);
        if let Some(member) = &mut self.members[to]
            && member.is_connected(wire.ends[1 - side])
        {
            member.receive(wire.ends[1 - side], bytes);
        }
        true
    }

    fn drop_ended_wires(&mut self) -> bool {
        let before = self.wires.len();
        for wire in std::mem::take(&mut self.wires) {
            let lives = [0, 1].map(|side| {
                let member = self.members[wire.slots[side]].as_ref();
                member.is_some_and(|member| member.is_connected(wire.ends[side]))
            });
            if lives == [true; 2] {
                self.wires.push(wire);
                continue;
            }
            for (side, lives) in lives.into_iter().enumerate() {
                if lives {
                    let member = self.members[wire.slots[side]].as_mut().expect("it runs");
                    member.disconnect(wire.ends[side]);
                }
            }
        }
        self.wires.len() < before
    }

    /// Advances time by `us`, delivering bytes as it goes.
    pub fn advance(&mut self, us: u64) {
        let until_us = self.now_us + us;
        while self.now_us < until_us {
            self.now_us = until_us.min(self.now_us + SLICE_US);
            for member in self.members.iter_mut().flatten() {
                member.advance(self.now_us.saturating_sub(member.now_us()));
            }
            self.pump();
        }
    }

    /// Advances time until `holds` is true, and returns the time that took. Panics after ten
    /// seconds.
    pub fn run_until(&mut self, what: &str, holds: impl Fn(&mut Group) -> bool) -> u64 {
        let begin_us = self.now_us;
        while !holds(self) {
            assert!(self.now_us < begin_us + 10_000_000, "timed out waiting until {what}");
            self.advance(SLICE_US);
        }
        self.now_us - begin_us
    }

    /// The leader of the highest term.
    pub fn leader(&mut self) -> Option<usize> {
        let leaders = self.slots().into_iter().filter_map(|slot| {
            let status = self.member(slot).raft_status();
            (status.role == Role::Leader).then_some((status.term, slot))
        });
        leaders.max().map(|(_, slot)| slot)
    }

    /// Waits for a leader other than `old`.
    pub fn next_leader(&mut self, old: usize) -> usize {
        self.run_until("a new leader", |group| group.leader().is_some_and(|slot| slot != old));
        self.leader().expect("checked above")
    }

    /// A running member other than the leader.
    pub fn follower(&mut self) -> usize {
        let leader = self.leader().expect("there is a leader");
        self.slots().into_iter().find(|slot| *slot != leader).expect("there are others")
    }

    pub fn connect(&mut self, slot: usize) -> SimClient {
        SimClient::connect(self.member(slot))
    }

    /// Sends a request from `client` to its member, pumps, and returns the request's ID.
    pub fn send(
        &mut self,
        slot: usize,
        client: &mut SimClient,
        request: &impl ClientRequest,
    ) -> u64 {
        let id = client.send(request);
        client.flush(self.member(slot));
        self.pump();
        id
    }

    /// The result of a request, if it has arrived.
    pub fn response(&mut self, slot: usize, client: &mut SimClient, id: u64) -> Option<Outcome> {
        client.fetch(self.member(slot));
        client.outcome(id)
    }

    /// Sends a request and waits for its result, for at most ten seconds.
    pub fn call(
        &mut self,
        slot: usize,
        client: &mut SimClient,
        request: &impl ClientRequest,
    ) -> Outcome {
        let id = self.send(slot, client, request);
        self.wait(slot, client, id)
    }

    pub fn wait(&mut self, slot: usize, client: &mut SimClient, id: u64) -> Outcome {
        for _ in 0..10_000_000 / SLICE_US {
            if let Some(outcome) = self.response(slot, client, id) {
                return outcome;
            }
            self.advance(SLICE_US);
        }
        panic!("no response arrived");
    }

    /// Adds so many entries that the idle checkpoint follows after a second, and not after 30 s. They
    /// change no page.
    pub fn hasten_checkpoint(&mut self) {
        let leader = self.leader().expect("there is a leader");
        let mut client = self.connect(leader);
        let absent = DeleteRangeRequest { key: b"absent", range_end: b"", prev_kv: false };
        let ids: Vec<_> = (0..256).map(|_| client.send(&Request::DeleteRange(absent))).collect();
        client.flush(self.member(leader));
        self.pump();
        for id in ids {
            self.wait(leader, &mut client, id).expect("it is applied");
        }
    }

    /// Sends a GET on a new connection and returns the response.
    pub fn http_get(&mut self, slot: usize, listener: ListenerKind, path: &str) -> String {
        self.http(slot, listener, &format!("GET {path}"), "")
    }

    /// Sends a JSON body to the gateway and returns the response.
    pub fn http_post(&mut self, slot: usize, path: &str, body: &str) -> String {
        self.http(slot, ListenerKind::Client, &format!("POST {path}"), body)
    }

    /// Asks a member to defragment, and returns the connection on which it will respond.
    pub fn begin_defragment(&mut self, slot: usize) -> ConnectionId {
        self.send_http(slot, ListenerKind::Client, "POST /v3/maintenance/defragment", "{}")
    }

    /// Waits for the response to that. An error is the whole response.
    pub fn end_defragment(&mut self, slot: usize, connection: ConnectionId) -> Result<(), String> {
        self.await_http(slot, connection).map(drop)
    }

    /// Like `http_post`, for a request that takes time. An error is a response without success.
    pub fn post_and_wait(&mut self, slot: usize, path: &str, body: &str) -> Result<String, String> {
        let connection = self.send_http(slot, ListenerKind::Client, &format!("POST {path}"), body);
        self.await_http(slot, connection)
    }

    /// Waits for at most a minute.
    fn await_http(&mut self, slot: usize, connection: ConnectionId) -> Result<String, String> {
        for _ in 0..60_000_000 / SLICE_US {
            match String::from_utf8(self.member(slot).take_sent(connection)).unwrap() {
                response if response.is_empty() => self.advance(SLICE_US),
                response if response.starts_with("HTTP/1.1 200 ") => return Ok(response),
                response => return Err(response),
            }
        }
        panic!("no response arrived");
    }

    pub fn defragment(&mut self, slot: usize) -> Result<(), String> {
        let connection = self.begin_defragment(slot);
        self.end_defragment(slot, connection)
    }

    fn http(&mut self, slot: usize, listener: ListenerKind, request: &str, body: &str) -> String {
        let connection = self.send_http(slot, listener, request, body);
        String::from_utf8(self.member(slot).take_sent(connection)).expect("HTTP is text")
    }

    fn send_http(
        &mut self,
        slot: usize,
        listener: ListenerKind,
        request: &str,
        body: &str,
    ) -> ConnectionId {
        let connection = self.member(slot).connect(listener);
        let size = body.len();
        let request =
            format!("{request} HTTP/1.1\r\nHost: m{slot}\r\nContent-Length: {size}\r\n\r\n{body}");
        self.member(slot).receive(connection, request.into_bytes());
        self.pump();
        connection
    }
}
