//! The simulated network: TCP connections with latency, bandwidth limits, partitions and breaks.
//!
//! A partition blocks one direction between two hosts. Bytes in flight arrive after the partition
//! heals, unless the connection breaks first. A connection may break in the middle of a message. It
//! may also lose bytes without breaking, as it would behind a faulty middlebox.
//!
//! Invariants:
//! - The bytes of one connection arrive in order. Different connections have independent delays.
//! - The bytes in flight in each direction are bounded, like a socket buffer. The rest stay unsent
//!   until there is capacity.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use shard::input::ConnectionId;

use super::queue::{Event, Queue};
use crate::random::Random;

/// The simulator's ID for a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LinkId(pub u64);

/// The owner of one end of a connection: a member by slot, or a client by number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs)]
pub enum Host {
    Member(usize),
    Client(usize),
}

/// One end of a connection: its host, and the connection's ID at that host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct End {
    pub host: Host,
    pub connection: ConnectionId,
}

/// One direction of a connection.
#[derive(Debug, Default)]
struct Pipe {
    unsent: VecDeque<Vec<u8>>,
    unsent_bytes: usize,
    in_flight: VecDeque<(u64, Vec<u8>)>,
    in_flight_bytes: usize,
    last_us: u64,
    /// The receiver is not reading.
    is_paused: bool,
    /// The sender closes the connection once all bytes are sent.
    is_closing: bool,
    /// Bytes are accepted and discarded, and the sender's close does not pass either.
    is_dead: bool,
    /// Bytes are never dropped from this pipe.
    is_lossless: bool,
    /// Bytes have been dropped from this pipe.
    has_lost_bytes: bool,
}

#[derive(Debug)]
struct Link {
    ends: [End; 2],
    /// Indexed by the sending end.
    pipes: [Pipe; 2],
}

/// The latency, bandwidth and loss of the network.
#[derive(Clone, Debug)]
pub struct Conditions {
    /// The minimum one-way latency.
    pub latency_us: u64,
    /// The maximum random latency added to each packet.
    pub jitter_us: u64,
    /// The share of packets that are delayed by a latency spike.
    pub spike_permille: u64,
    /// The maximum delay of a latency spike.
    pub spike_us: u64,
    /// The bandwidth of each direction of a connection; 0 means unlimited.
    pub rate_bytes_per_ms: u64,
    /// The number of packets per million that lose some of their bytes.
    pub excise_per_million: u64,
}

impl Conditions {
    /// Draws a one-way latency.
    fn draw_us(&self, random: &mut Random) -> u64 {
        let jitter_us = random.between(0, self.jitter_us + 1);
        let is_late = random.chance(self.spike_permille);
        let spike_us = if is_late { random.between(0, self.spike_us + 1) } else { 0 };
        self.latency_us + jitter_us + spike_us
    }
}

/// All connections and partitions of a run.
#[derive(Debug)]
pub struct Network {
    links: BTreeMap<LinkId, Link>,
    next_link: u64,
    cuts: BTreeMap<u64, (Host, Host)>,
    next_cut: u64,
    /// The current conditions.
    pub conditions: Conditions,
    random: Random,
}

/// Bytes that arrived at an end.
#[derive(Debug)]
pub struct Arrival {
    /// The receiving end.
    pub end: End,
    /// The bytes.
    pub bytes: Vec<u8>,
}

impl Network {
    /// A network without connections.
    pub fn new(conditions: Conditions, random: Random) -> Network {
        Network {
            links: BTreeMap::new(),
            next_link: 1,
            cuts: BTreeMap::new(),
            next_cut: 1,
            conditions,
            random,
        }
    }

    /// A new connection between two ends.
    pub fn connect(&mut self, ends: [End; 2]) -> LinkId {
        let link = LinkId(self.next_link);
        self.next_link += 1;
        self.links.insert(link, Link { ends, pipes: [Pipe::default(), Pipe::default()] });
        link
    }

    /// Exempts a connection from dropped bytes. It may still break.
    pub fn make_lossless(&mut self, link: LinkId) {
        let state = self.links.get_mut(&link).expect("it was just made");
        state.pipes.iter_mut().for_each(|pipe| pipe.is_lossless = true);
    }

    /// Makes a connection discard all further bytes in the chosen directions, which are indexed by the sending
    /// end. It stays open, as behind a proxy that has lost its other side.
    pub fn kill(&mut self, link: LinkId, directions: [bool; 2]) {
        let pipes = &mut self.links.get_mut(&link).expect("the caller has listed it").pipes;
        pipes.iter_mut().zip(directions).for_each(|(pipe, is_dead)| pipe.is_dead |= is_dead);
    }

    /// Whether nothing from this end passes.
    pub fn is_dead(&self, link: LinkId, end: usize) -> bool {
        self.links.get(&link).is_some_and(|state| state.pipes[end].is_dead)
    }

    /// The connections that pass nothing in some direction.
    pub fn dead_links(&self) -> Vec<LinkId> {
        self.links()
            .into_iter()
            .filter(|link| self.is_dead(*link, 0) || self.is_dead(*link, 1))
            .collect()
    }

    /// The connections of clients that have lost bytes. One end may wait for the rest of a message for ever.
    pub fn damaged_client_links(&self) -> Vec<LinkId> {
        let is_damaged = |link: &Link| {
            link.ends.iter().any(|end| matches!(end.host, Host::Client(_)))
                && link.pipes.iter().any(|pipe| pipe.has_lost_bytes)
        };
        self.links.iter().filter(|(_, link)| is_damaged(link)).map(|(id, _)| *id).collect()
    }

    /// Records that the host at one end now knows a connection by another ID.
    pub fn rename(&mut self, link: LinkId, end: usize, connection: ConnectionId) {
        self.links.get_mut(&link).expect("its host has it").ends[end].connection = connection;
    }

    /// Draws a one-way latency under the current conditions.
    pub fn latency_us(&mut self) -> u64 {
        self.conditions.draw_us(&mut self.random)
    }

    /// Whether traffic from one host to another is blocked.
    pub fn is_cut(&self, from: Host, to: Host) -> bool {
        self.cuts.values().any(|cut| *cut == (from, to))
    }

    /// Blocks traffic from one host to another. Returns an ID for `heal`.
    pub fn cut(&mut self, from: Host, to: Host) -> u64 {
        let cut = self.next_cut;
        self.next_cut += 1;
        self.cuts.insert(cut, (from, to));
        cut
    }

    /// Removes a partition, so that the delayed bytes arrive.
    pub fn heal(&mut self, cut: u64, now_us: u64, queue: &mut Queue) {
        if self.cuts.remove(&cut).is_none() {
            return;
        }
        for (link, state) in &self.links {
            for (from_end, pipe) in state.pipes.iter().enumerate() {
                if !pipe.in_flight.is_empty() {
                    let arrives = Event::Arrives { link: *link, from_end };
                    queue.push(now_us + self.conditions.latency_us, arrives);
                }
            }
        }
    }

    /// Removes all partitions.
    pub fn heal_all(&mut self, now_us: u64, queue: &mut Queue) {
        let cuts: Vec<u64> = self.cuts.keys().copied().collect();
        for cut in cuts {
            self.heal(cut, now_us, queue);
        }
    }

    /// Makes all bytes in flight arrive, in order, within the minimum latency. Otherwise the
    /// backlog of a throttled connection would arrive long after the faults ended, later than any
    /// router's queue would hold it.
    pub fn drain_backlog(&mut self, now_us: u64, queue: &mut Queue) {
        let soon_us = now_us + self.conditions.latency_us;
        for (link, state) in &mut self.links {
            for (from_end, pipe) in state.pipes.iter_mut().enumerate() {
                pipe.last_us = pipe.last_us.min(soon_us);
                for (at_us, _) in &mut pipe.in_flight {
                    *at_us = (*at_us).min(soon_us);
                }
                if !pipe.in_flight.is_empty() {
                    queue.push(soon_us, Event::Arrives { link: *link, from_end });
                }
            }
        }
    }

    /// The two ends of a connection, if it still exists.
    pub fn ends(&self, link: LinkId) -> Option<[End; 2]> {
        self.links.get(&link).map(|state| state.ends)
    }

    /// Connections that a host has an end of.
    pub fn links_of(&self, host: Host) -> Vec<LinkId> {
        let is_of = |state: &Link| state.ends.iter().any(|end| end.host == host);
        self.links.iter().filter(|(_, state)| is_of(state)).map(|(link, _)| *link).collect()
    }

    /// Connections between two hosts.
    pub fn links_between(&self, one: Host, other: Host) -> Vec<LinkId> {
        let hosts = BTreeSet::from([one, other]);
        let is_between = |state: &Link| BTreeSet::from(state.ends.map(|end| end.host)) == hosts;
        self.links.iter().filter(|(_, state)| is_between(state)).map(|(link, _)| *link).collect()
    }

    /// All connections.
    pub fn links(&self) -> Vec<LinkId> {
        self.links.keys().copied().collect()
    }

    /// Queues bytes for sending from one end. Returns how many the socket accepted at once.
    pub fn transmit(
        &mut self,
        link: LinkId,
        end: usize,
        bytes: Vec<u8>,
        now_us: u64,
        queue: &mut Queue,
    ) -> usize {
        let Some(state) = self.links.get_mut(&link) else { return bytes.len() };
        let pipe = &mut state.pipes[end];
        pipe.unsent_bytes += bytes.len();
        pipe.unsent.push_back(bytes);
        self.pump(link, end, now_us, queue)
    }

    /// The number of bytes queued at an end that its socket has not accepted yet.
    pub fn unsent_bytes(&self, link: LinkId, end: usize) -> usize {
        self.links.get(&link).map_or(0, |state| state.pipes[end].unsent_bytes)
    }

    /// Stops or resumes reading at one end.
    pub fn pause(
        &mut self,
        link: LinkId,
        end: usize,
        is_paused: bool,
        now_us: u64,
        queue: &mut Queue,
    ) {
        let Some(state) = self.links.get_mut(&link) else { return };
        state.pipes[1 - end].is_paused = is_paused;
        if !is_paused {
            queue.push(now_us, Event::Arrives { link, from_end: 1 - end });
        }
    }

    /// Marks an end as closing once all its bytes are sent. Returns true if they already are.
    pub fn close(&mut self, link: LinkId, end: usize) -> bool {
        let Some(state) = self.links.get_mut(&link) else { return true };
        state.pipes[end].is_closing = true;
        state.pipes[end].unsent_bytes == 0
    }

    /// The arrival time of the last bytes that an end's socket accepted.
    pub fn last_us(&self, link: LinkId, end: usize) -> u64 {
        self.links.get(&link).map_or(0, |state| state.pipes[end].last_us)
    }

    /// Whether an end has been marked as closing.
    pub fn is_closing(&self, link: LinkId, end: usize) -> bool {
        self.links.get(&link).is_some_and(|state| state.pipes[end].is_closing)
    }

    /// Removes a connection and drops its bytes in flight. Returns its two ends if it existed.
    pub fn remove(&mut self, link: LinkId) -> Option<[End; 2]> {
        self.links.remove(&link).map(|state| state.ends)
    }

    /// Moves the bytes of one direction that are due into `arrivals`. Returns how many more bytes
    /// the sender's socket accepted as a result.
    pub fn arrive(
        &mut self,
        link: LinkId,
        from_end: usize,
        now_us: u64,
        arrivals: &mut Vec<Arrival>,
        queue: &mut Queue,
    ) -> usize {
        let Some(state) = self.links.get(&link) else { return 0 };
        let [from, to] = [state.ends[from_end], state.ends[1 - from_end]];
        if self.is_cut(from.host, to.host) {
            return 0;
        }
        let pipe = &mut self.links.get_mut(&link).expect("seen above").pipes[from_end];
        while !pipe.is_paused
            && pipe.in_flight.front().is_some_and(|(at_us, _)| *at_us <= now_us)
            && let Some((_, bytes)) = pipe.in_flight.pop_front()
        {
            pipe.in_flight_bytes -= bytes.len();
            arrivals.push(Arrival { end: to, bytes });
        }
        self.pump(link, from_end, now_us, queue)
    }

    /// Moves unsent bytes into flight while the socket has capacity. Returns how many.
    fn pump(&mut self, link: LinkId, end: usize, now_us: u64, queue: &mut Queue) -> usize {
        let Network { links, conditions, random, .. } = self;
        let pipe = &mut links.get_mut(&link).expect("the caller has it").pipes[end];
        let mut taken = 0;
        while pipe.in_flight_bytes < SOCKET_BYTES_MAX
            && let Some(mut bytes) = pipe.unsent.pop_front()
        {
            let size = bytes.len().min(PIECE_BYTES_MAX);
            if size < bytes.len() {
                let rest = bytes.split_off(size);
                pipe.unsent.push_front(rest);
            }
            pipe.unsent_bytes -= size;
            taken += size;
            if pipe.is_dead {
                continue;
            }
            let mut at_us = (now_us + conditions.draw_us(random)).max(pipe.last_us);
            if let Some(slow_us) = (size as u64 * 1_000).checked_div(conditions.rate_bytes_per_ms) {
                at_us += slow_us;
            }
            pipe.last_us = at_us;
            let is_struck = random.between(0, 1_000_000) < conditions.excise_per_million;
            if is_struck && 1 < size && !pipe.is_lossless {
                let from = random.slot(size);
                let to = (from + 1 + random.slot(64)).min(size);
                bytes.drain(from..to);
                pipe.has_lost_bytes = true;
            }
            pipe.in_flight_bytes += bytes.len();
            if !bytes.is_empty() {
                pipe.in_flight.push_back((at_us, bytes));
                queue.push(at_us, Event::Arrives { link, from_end: end });
            }
        }
        taken
    }
}

/// The socket buffer: the limit on bytes in flight in one direction.
const SOCKET_BYTES_MAX: usize = 256 << 10;
/// The maximum size of a packet, which arrives all at once.
const PIECE_BYTES_MAX: usize = 64 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    fn conditions() -> Conditions {
        Conditions {
            latency_us: 100,
            jitter_us: 50,
            spike_permille: 0,
            spike_us: 0,
            rate_bytes_per_ms: 0,
            excise_per_million: 0,
        }
    }

    fn pair(conditions: Conditions) -> (Network, LinkId, Queue) {
        let mut network = Network::new(conditions, Random::new(1));
        let end = |host, number| End { host, connection: ConnectionId(number) };
        let link = network.connect([end(Host::Member(0), 1), end(Host::Member(1), 2)]);
        (network, link, Queue::default())
    }

    /// Processes all events, and returns the bytes that arrived.
    fn drain(network: &mut Network, queue: &mut Queue) -> Vec<u8> {
        let mut bytes = Vec::new();
        while let Some((at_us, event)) = queue.pop() {
            let Event::Arrives { link, from_end } = event else { panic!() };
            let mut arrivals = Vec::new();
            network.arrive(link, from_end, at_us, &mut arrivals, queue);
            for arrival in arrivals {
                bytes.extend(arrival.bytes);
            }
        }
        bytes
    }

    #[test]
    fn bytes_come_in_order_and_within_the_sockets_bound() {
        let (mut network, link, mut queue) = pair(conditions());
        let sent: Vec<u8> = (0..1 << 20).map(|n: u32| (n / 1000) as u8).collect();
        let taken = network.transmit(link, 0, sent.clone(), 0, &mut queue);
        assert!(taken < sent.len(), "the socket is full");
        assert_eq!(network.unsent_bytes(link, 0), sent.len() - taken);
        assert_eq!(drain(&mut network, &mut queue), sent);
        assert_eq!(network.unsent_bytes(link, 0), 0);
    }

    #[test]
    fn a_cut_holds_bytes_one_way() {
        let (mut network, link, mut queue) = pair(conditions());
        let cut = network.cut(Host::Member(0), Host::Member(1));
        network.transmit(link, 0, vec![1; 10], 0, &mut queue);
        network.transmit(link, 1, vec![2; 10], 0, &mut queue);
        assert_eq!(drain(&mut network, &mut queue), [2; 10]);
        network.heal(cut, 5_000, &mut queue);
        assert_eq!(drain(&mut network, &mut queue), [1; 10]);
    }

    #[test]
    fn a_paused_end_receives_nothing_until_it_resumes() {
        let (mut network, link, mut queue) = pair(conditions());
        network.pause(link, 1, true, 0, &mut queue);
        network.transmit(link, 0, vec![1; 10], 0, &mut queue);
        assert!(drain(&mut network, &mut queue).is_empty());
        network.pause(link, 1, false, 9_000, &mut queue);
        assert_eq!(drain(&mut network, &mut queue), [1; 10]);
    }

    #[test]
    fn a_backlog_arrives_at_once_when_the_throttle_is_gone() {
        let (mut network, link, mut queue) =
            pair(Conditions { rate_bytes_per_ms: 1, ..conditions() });
        let sent: Vec<u8> = (0..200_000).map(|n: u32| (n / 1000) as u8).collect();
        network.transmit(link, 0, sent.clone(), 0, &mut queue);
        assert!(60_000_000 < network.last_us(link, 0), "it would take minutes");
        network.conditions.rate_bytes_per_ms = 0;
        network.drain_backlog(5_000, &mut queue);
        assert!(network.last_us(link, 0) <= 5_000 + network.conditions.latency_us);
        let mut bytes = Vec::new();
        while let Some((at_us, event)) = queue.pop()
            && at_us <= 5_000 + 2 * network.conditions.latency_us
        {
            let Event::Arrives { link, from_end } = event else { panic!() };
            let mut arrivals = Vec::new();
            network.arrive(link, from_end, at_us, &mut arrivals, &mut queue);
            bytes.extend(arrivals.into_iter().flat_map(|arrival| arrival.bytes));
        }
        assert_eq!(bytes, sent, "in its order");
    }

    #[test]
    fn bytes_can_be_cut_out_and_connections_end() {
        let (mut network, link, mut queue) =
            pair(Conditions { excise_per_million: 1_000_000, ..conditions() });
        network.transmit(link, 0, vec![1; 1000], 0, &mut queue);
        assert!(drain(&mut network, &mut queue).len() < 1000);
        assert!(network.remove(link).is_some());
        assert_eq!(network.transmit(link, 0, vec![1; 10], 0, &mut queue), 10);
        assert!(drain(&mut network, &mut queue).is_empty());
        assert!(network.links_of(Host::Member(0)).is_empty());
    }
}
