//! Manages the connections that the hosted groups of one core share.
//!
//! Each member spreads its hosted groups over its own number of cores, called *hosts*. This core
//! has one connection to each host of another member with which it has a group in common, so no
//! message crosses cores. A member's number of hosts is assumed to equal this member's until a hello
//! says otherwise.
//!
//! One heartbeat per connection stands for those of all quiescent groups. `../liveness.rs` sends
//! it, and finds the connections that are silent.
//!
//! Invariants:
//! - A group uses only the connection that its slot selects on both members.
//! - A snapshot connection serves one group.
//!
//! Source: docs/design/keyspaces.md.

mod attachments;
mod pair;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use api::keyspace::{HostedId, host_of};
pub(crate) use attachments::Attachments;
use net::peer::limits::REACH_MEMBERS_MAX;
use net::peer::{PeerMessage, SendError, peek_cluster_id};
pub(crate) use pair::HostPair;

use super::{HandshakeContext, PeerEvent, Peers};
use crate::config::Config;
use crate::cross_core::MemberWide;
use crate::effect::{Effect, Effects};
use crate::ids::{ConnectionId, DialId};
use crate::input::Input;
use crate::metrics::Metrics;

/// The most sets of connections. A member has at most 64 hosts, and the rest are for hellos that
/// assume the wrong number.
const CHANNELS_MAX: usize = 256;
/// The most snapshots that the groups of a core fetch at a time.
const SNAPSHOTS_MAX: usize = 8;
/// A dial's ID has its channel's number above this many bits.
const DIAL_BITS: u32 = 32;

/// What the shared connections report to the hosted groups.
#[derive(Debug)]
pub(crate) enum SharedEvent {
    /// For the replica of one group.
    OfGroup(HostedId, PeerEvent),
    /// For all groups that this host of `member` runs, if it has `hosts` of them.
    OfHost { member: u64, host: u16, hosts: u16, change: LinkChange },
}

/// A change of the connection to one host of another member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LinkChange {
    Opened,
    Closed,
    /// The member's process seems to have exited.
    Gone,
    /// This connection has become silent, or no longer is.
    Silence {
        connection: ConnectionId,
        is_silent: bool,
    },
}

/// The connections to the host with one number on all other members.
struct Channel {
    number: u64,
    /// What this end's hellos name.
    pair: HostPair,
    peers: Peers,
    /// The open connections, each with the number of hosts that its hello gave.
    open: BTreeMap<u64, u16>,
    /// The groups that wait for a snapshot connection to a member, oldest first.
    snapshot_dials: VecDeque<(u64, HostedId)>,
}

/// What is known of another member.
#[derive(Debug)]
struct Remote {
    hosts: u16,
    cluster_version_max: u16,
    leader_priority: u16,
    urls: Vec<String>,
}

/// The shared connections of one core.
pub(crate) struct SharedPeers {
    config: Config,
    member: MemberWide,
    incarnation: u64,
    /// This core's number among the hosts, and their number.
    host: u8,
    hosts: u16,
    channels: Vec<Channel>,
    channels_created: u64,
    remotes: BTreeMap<u64, Remote>,
    /// The members' URLs in the default keyspace, which has the newest.
    listed: BTreeMap<u64, Vec<String>>,
    /// The members that each group wants to reach.
    wanted: BTreeMap<HostedId, Vec<u64>>,
    is_wanted_changed: bool,
    /// Accepted connections whose hosts are not known yet, with their bytes so far.
    arriving: BTreeMap<ConnectionId, Vec<u8>>,
    /// The group of each snapshot connection, and whether this member dialed it.
    snapshot_links: BTreeMap<ConnectionId, (HostedId, bool)>,
    next_heartbeat_us: u64,
    now_us: u64,
}

impl SharedPeers {
    pub fn new(config: &Config, member: &MemberWide, incarnation: u64) -> SharedPeers {
        let cores = config.hosting_cores();
        let host = cores.iter().position(|core| *core == config.core);
        SharedPeers {
            config: config.clone(),
            member: member.clone(),
            incarnation,
            host: host.and_then(|host| host.try_into().ok()).expect("this core is a host"),
            hosts: cores.len() as u16,
            channels: Vec::new(),
            channels_created: 0,
            remotes: BTreeMap::new(),
            listed: BTreeMap::new(),
            wanted: BTreeMap::new(),
            is_wanted_changed: false,
            arriving: BTreeMap::new(),
            snapshot_links: BTreeMap::new(),
            next_heartbeat_us: 0,
            now_us: 0,
        }
    }

    fn member_id(&self) -> u64 {
        self.config.member_id
    }

    fn known_members(&self) -> impl Iterator<Item = u64> {
        self.remotes.keys().copied()
    }

    fn opened_event(&self, member: u64) -> PeerEvent {
        let Remote { hosts, cluster_version_max, leader_priority, .. } = self.remotes[&member];
        PeerEvent::Opened { member, cluster_version_max, leader_priority, cores: hosts }
    }

    /// Whether there is no connection, and none is wanted.
    #[inline]
    pub fn is_unused(&self) -> bool {
        self.channels.is_empty() && self.arriving.is_empty() && !self.is_wanted_changed
    }

    fn remote(&mut self, member: u64) -> &mut Remote {
        let unknown = Remote {
            hosts: self.hosts,
            cluster_version_max: 0,
            leader_priority: 0,
            urls: Vec::new(),
        };
        self.remotes.entry(member).or_insert(unknown)
    }

    /// Takes the members' peer URLs from the default keyspace.
    pub fn set_urls(&mut self, members: &[api::Member]) {
        self.listed = members.iter().map(|it| (it.id, it.peer_urls.clone())).collect();
        for channel in &mut self.channels {
            channel.peers.set_addresses(self.listed.iter().map(|(id, urls)| (*id, &urls[..])));
        }
        for member in members {
            self.remote(member.id).urls.clone_from(&member.peer_urls);
        }
        self.is_wanted_changed |= !self.wanted.is_empty();
    }

    /// Sets the members that a group wants to reach.
    pub fn set_members<'a>(
        &mut self,
        group: HostedId,
        members: impl Iterator<Item = (u64, &'a [String])>,
    ) {
        let mut ids = Vec::new();
        for (member, urls) in members {
            let is_listed = self.listed.contains_key(&member);
            let remote = self.remote(member);
            if !is_listed && remote.urls.is_empty() {
                remote.urls = urls.to_vec();
            }
            ids.push(member);
        }
        ids.retain(|member| *member != self.config.member_id);
        self.wanted.insert(group, ids);
        self.is_wanted_changed = true;
    }

    /// Forgets a group that no longer runs, and closes its snapshot connections.
    pub fn forget(&mut self, group: HostedId, fx: &mut Effects) {
        self.is_wanted_changed |= self.wanted.remove(&group).is_some();
        let links = self.snapshot_links.iter().filter(|(_, (id, _))| *id == group);
        for connection in links.map(|(connection, _)| *connection).collect::<Vec<_>>() {
            self.close_snapshot_link(connection, fx);
        }
    }

    /// What this end's hello names on the connection that `group` uses to reach `member`.
    fn pair_for(&self, group: HostedId, member: u64) -> Option<HostPair> {
        let to = host_of(group.slot(), self.remotes.get(&member)?.hosts).try_into().ok()?;
        Some(HostPair { from: self.host, to })
    }

    /// The open connection that `group` uses to reach `member`.
    fn route(&self, group: HostedId, member: u64) -> Option<ConnectionId> {
        let pair = self.pair_for(group, member)?;
        let channel = self.channels.iter().find(|channel| channel.pair == pair)?;
        channel.peers.connection_of(member).filter(|_| channel.open.contains_key(&member))
    }

    /// The channel for `pair`, which is created if there is capacity.
    fn channel(&mut self, pair: HostPair) -> Option<&mut Channel> {
        if let Some(at) = self.channels.iter().position(|channel| channel.pair == pair) {
            return Some(&mut self.channels[at]);
        }
        if CHANNELS_MAX <= self.channels.len() {
            return None;
        }
        self.channels_created += 1;
        let number = self.channels_created;
        let first_dial = DialId(number << DIAL_BITS);
        let mut peers =
            Peers::shared(&self.config, self.incarnation, pair, first_dial, self.now_us);
        peers.is_withdrawn = self.member.is_withdrawn();
        peers.set_addresses(self.listed.iter().map(|(id, urls)| (*id, &urls[..])));
        let (open, snapshot_dials) = Default::default();
        self.channels.push(Channel { number, pair, peers, open, snapshot_dials });
        self.channels.last_mut()
    }

    pub fn peers_of(&self, connection: ConnectionId) -> Option<&Peers> {
        self.channels.iter().map(|channel| &channel.peers).find(|peers| peers.has(connection))
    }

    fn peers_mut(&mut self, connection: ConnectionId) -> Option<&mut Peers> {
        let mut all = self.channels.iter_mut().map(|channel| &mut channel.peers);
        all.find(|peers| peers.has(connection))
    }

    /// Whether `connection` is a shared connection.
    pub fn has(&self, connection: ConnectionId) -> bool {
        self.peers_of(connection).is_some() || self.arriving.contains_key(&connection)
    }

    /// Sends a message of `group`.
    ///
    /// # Errors
    /// The connection is not open, or its send queue is full.
    #[inline]
    pub fn send_on(
        &mut self,
        connection: ConnectionId,
        group: HostedId,
        message: &PeerMessage,
    ) -> Result<(), SendError> {
        let peers = self.peers_mut(connection).ok_or(SendError::NotOpen)?;
        peers.send_as(group.group(), connection, message)
    }

    /// Takes over a connection whose hello names two hosts. Core 0 has seen enough of it for that.
    pub fn on_accepted(&mut self, connection: ConnectionId) {
        self.arriving.insert(connection, Vec::new());
    }

    /// Handles received bytes.
    pub fn on_received(&mut self, connection: ConnectionId, bytes: &[u8], fx: &mut Effects) {
        let mut context = HandshakeContext::shared();
        if let Some(peers) = self.peers_mut(connection) {
            peers.on_received(connection, bytes, &mut context, fx);
            return;
        }
        let Some(mut first_bytes) = self.arriving.remove(&connection) else { return };
        first_bytes.extend_from_slice(bytes);
        let Some(named_id) = peek_cluster_id(&first_bytes) else {
            self.arriving.insert(connection, first_bytes);
            return;
        };
        let pair = HostPair::decode(named_id, self.config.cluster_id);
        let Some(channel) = pair.and_then(|pair| self.channel(pair.reversed())) else {
            return fx.push(Effect::Close { connection });
        };
        channel.peers.on_accepted(connection, fx);
        channel.peers.on_received(connection, &first_bytes, &mut context, fx);
    }

    pub fn on_transmitted(&mut self, connection: ConnectionId, size_bytes: usize) {
        if let Some(peers) = self.peers_mut(connection) {
            peers.on_transmitted(connection, size_bytes);
        }
    }

    /// Handles the closing of a shared connection, or the result of a dial for one. Returns any
    /// other input.
    pub fn on_input(&mut self, input: Input) -> Option<Input> {
        let peers = match input {
            Input::Closed { connection } if self.arriving.remove(&connection).is_some() => {
                return None;
            }
            Input::Closed { connection } => self.peers_mut(connection),
            Input::Dialed { dial, .. }
            | Input::DialError { dial, .. }
            | Input::DialFailed { dial, .. } => {
                let mut channels = self.channels.iter_mut();
                channels.find(|it| it.number == dial.0 >> DIAL_BITS).map(|it| &mut it.peers)
            }
            _ => None,
        };
        match peers {
            Some(peers) => peers.on_input(input),
            None => Some(input),
        }
    }

    /// Dials a connection for a snapshot of `group`. Returns false if none could be started.
    pub fn dial_for_snapshot(&mut self, group: HostedId, member: u64, fx: &mut Effects) -> bool {
        let dialing: usize = self.channels.iter().map(|it| it.snapshot_dials.len()).sum();
        let fetching = self.snapshot_links.values().filter(|(_, is_dialed)| *is_dialed).count();
        let pair = self.pair_for(group, member).filter(|_| dialing + fetching < SNAPSHOTS_MAX);
        let Some(channel) = pair.and_then(|pair| self.channel(pair)) else { return false };
        let is_dialed = channel.peers.dial_for_snapshot(member, fx);
        channel.snapshot_dials.extend(is_dialed.then_some((member, group)));
        is_dialed
    }

    fn is_snapshot_link_of(&self, group: HostedId, connection: ConnectionId) -> bool {
        self.snapshot_links.get(&connection).is_some_and(|(id, _)| *id == group)
    }

    /// Closes `connection` if it is dedicated to a snapshot.
    pub fn close_snapshot_link(&mut self, connection: ConnectionId, fx: &mut Effects) {
        if let Some(peers) = self.peers_mut(connection).filter(|it| it.is_snapshot_link(connection))
        {
            peers.close(connection, fx);
        }
    }

    /// The bytes that wait to be sent, here and in the driver.
    pub fn unsent_bytes(&self) -> u64 {
        self.channels.iter().map(|channel| channel.peers.unsent_bytes()).sum()
    }

    /// Adds the traffic since the last call to the metrics.
    pub fn publish(&mut self, metrics: &mut Metrics) {
        let peers = self.channels.iter_mut().flat_map(|channel| &mut channel.peers.peers);
        for (member, peer) in peers {
            // These two describe the default keyspace's connection.
            (peer.traffic.disconnects, peer.traffic.round_trip_us) = (0, None);
            peer.traffic.publish(*member, metrics);
        }
    }

    pub fn begin_step(&mut self, now_us: u64) {
        self.now_us = now_us;
    }

    /// Dials the hosts that are due, exchanges heartbeats, and appends what has happened to `events`.
    pub fn run(&mut self, events: &mut Vec<SharedEvent>, fx: &mut Effects) {
        let is_heartbeat_due = self.next_heartbeat_us <= self.now_us;
        for at in 0..self.channels.len() {
            let peers = &mut self.channels[at].peers;
            if self.member.is_withdrawn() {
                peers.withdraw(fx);
            }
            peers.tick(self.now_us, fx);
            if peers.has_handshakes() {
                peers.continue_handshakes(&mut HandshakeContext::shared(), fx);
            }
            if is_heartbeat_due {
                peers.check_silence(&self.config.raft, fx);
            }
            let mut reported = self.channels[at].peers.take_events();
            reported.drain(..).for_each(|event| self.on_event(at, event, events));
            self.channels[at].peers.recycle_events(reported);
        }
        if is_heartbeat_due {
            self.send_heartbeats();
            self.next_heartbeat_us = self.now_us + self.config.raft.peer_check_interval_us();
            self.channels.retain(|channel| !channel.peers.is_unused());
        }
        if std::mem::take(&mut self.is_wanted_changed) {
            self.close_outdated(fx);
            self.update_channels();
            fx.step_again();
        }
        fx.wake_at(self.next_heartbeat_us);
    }

    #[inline]
    fn on_event(&mut self, at: usize, event: PeerEvent, events: &mut Vec<SharedEvent>) {
        match event {
            PeerEvent::Message { group, connection, .. } => {
                let Some(id) = HostedId::from_group(group) else { return };
                if self.channels[at].peers.is_snapshot_link(connection) {
                    self.snapshot_links.entry(connection).or_insert((id, false));
                }
                events.push(SharedEvent::OfGroup(id, event));
            }
            event => self.on_link_event(at, event, events),
        }
    }

    #[cold]
    #[inline(never)]
    fn on_link_event(&mut self, at: usize, event: PeerEvent, events: &mut Vec<SharedEvent>) {
        let channel = &mut self.channels[at];
        let mut take_dial = |member: u64| {
            let place = channel.snapshot_dials.iter().position(|(to, _)| *to == member)?;
            channel.snapshot_dials.remove(place).map(|(_, group)| group)
        };
        let (member, hosts, change) = match event {
            PeerEvent::Opened { member, cluster_version_max, leader_priority, cores } => {
                channel.open.insert(member, cores);
                let remote = self.remote(member);
                (remote.hosts, remote.cluster_version_max) = (cores, cluster_version_max);
                remote.leader_priority = leader_priority;
                self.is_wanted_changed = true;
                (member, Some(cores), LinkChange::Opened)
            }
            PeerEvent::Closed { member } => {
                (member, channel.open.remove(&member), LinkChange::Closed)
            }
            PeerEvent::Silence { member, is_silent } => {
                let Some(connection) = channel.peers.connection_of(member) else { return };
                let change = LinkChange::Silence { connection, is_silent };
                (member, channel.open.get(&member).copied(), change)
            }
            PeerEvent::Gone { member } => {
                (member, self.remotes.get(&member).map(|it| it.hosts), LinkChange::Gone)
            }
            PeerEvent::SnapshotLinkOpened { member, connection, is_dialed } => {
                if let Some(id) = is_dialed.then(|| take_dial(member)).flatten() {
                    self.snapshot_links.insert(connection, (id, true));
                    events.push(SharedEvent::OfGroup(id, event));
                }
                return;
            }
            PeerEvent::SnapshotLinkClosed { member, connection, is_dialed } => {
                let known = connection.and_then(|it| self.snapshot_links.remove(&it));
                let id =
                    known.map(|(id, _)| id).or_else(|| is_dialed.then(|| take_dial(member))?);
                return events.extend(id.map(|id| SharedEvent::OfGroup(id, event)));
            }
            // The default keyspace's connection reports these.
            PeerEvent::Witnessed { .. }
            | PeerEvent::DataDirectoryMismatch { .. }
            | PeerEvent::Removed => return,
            PeerEvent::Message { .. } => unreachable!("the caller has handled it"),
        };
        events.extend(hosts.and_then(|hosts| self.event_of_host(at, member, hosts, change)));
    }

    /// The event for a change of a connection, unless no group uses its channel.
    fn event_of_host(
        &self,
        at: usize,
        member: u64,
        hosts: u16,
        change: LinkChange,
    ) -> Option<SharedEvent> {
        let HostPair { from, to } = self.channels[at].pair;
        (from == self.host).then(|| SharedEvent::OfHost { member, host: to.into(), hosts, change })
    }

    /// A member counts as reached if any of this core's connections to it works.
    #[inline(never)]
    fn send_heartbeats(&mut self) {
        let reach: BTreeSet<_> = self.channels.iter().flat_map(|it| it.peers.reach()).collect();
        let reach: Vec<_> = reach.into_iter().take(REACH_MEMBERS_MAX).collect();
        self.channels.iter_mut().for_each(|channel| channel.peers.send_reach(&reach));
    }

    /// Closes the connections to a member's former process, if the new one has another number of hosts.
    /// A frozen process that returns must send a new hello, because the groups' routes follow the last.
    #[cold]
    fn close_outdated(&mut self, fx: &mut Effects) {
        for Channel { peers, open, .. } in &mut self.channels {
            for (member, _) in open.iter().filter(|(id, hosts)| self.remotes[id].hosts != **hosts) {
                if let Some(connection) = peers.connection_of(*member) {
                    peers.close_because(connection, "the peer has another number of cores", fx);
                }
            }
        }
    }

    /// Gives each channel the members that a group wants to reach through it.
    #[cold]
    #[inline(never)]
    fn update_channels(&mut self) {
        let mut by_host: BTreeMap<u8, BTreeSet<u64>> = BTreeMap::new();
        for (group, members) in &self.wanted {
            for member in members {
                if let Some(pair) = self.pair_for(*group, *member) {
                    by_host.entry(pair.to).or_default().insert(*member);
                }
            }
        }
        for to in by_host.keys() {
            self.channel(HostPair { from: self.host, to: *to });
        }
        for Channel { pair, peers, .. } in &mut self.channels {
            let members = by_host.get(&pair.to).filter(|_| pair.from == self.host);
            let members = members.into_iter().flatten();
            peers.set_dialed_members(members.map(|id| (*id, self.remotes[id].urls.as_slice())));
        }
    }

    /// Hands pending output to the driver. Requests another step if there is more to do.
    pub fn flush(&mut self, fx: &mut Effects) {
        self.channels.iter_mut().for_each(|channel| channel.peers.flush(fx));
        if self.is_wanted_changed || self.channels.iter().any(|it| it.peers.has_events()) {
            fx.step_again();
        }
    }
}
