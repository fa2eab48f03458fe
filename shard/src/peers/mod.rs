//! Manages the connections to the other members: one per peer for Raft, and extra ones for
//! snapshots. Messages are delivered to the replica (this member's Raft node and store) as
//! [`PeerEvent`]s and are not interpreted here.
//!
//! All of a member's keyspaces (independent stores with their own Raft groups) share one peer port.
//! An incoming connection moves to the thread that runs its keyspace before anything is sent on it.
//! A keyspace with a core to itself has its own connections. Hosted groups share theirs (`shared/`).
//!
//! Invariants:
//! - No message from a peer is delivered before this member has recorded the peer's identity
//!   durably in the WAL. The identity includes the random ID of the peer's data directory and the
//!   number of times the peer has started. Shared connections leave this to the default keyspace.
//! - Either side may dial the Raft connection. If both do, the connection dialed by the member with
//!   the smaller ID is kept.
//! - A message that was sent before either side restarted is never delivered.
//! - A copy of a member is refused while its original responds (`copies.rs`).
//! - A disconnected member is redialed indefinitely, at a bounded rate. So is a silent one (`liveness.rs`).
//!   Only a member that has withdrawn stops that (`replica/state/lost_files.rs`).
//!
//! Source: docs/design/replication.md.

mod copies;
mod dialing;
mod event;
mod handshake;
mod link;
mod liveness;
mod peer;
mod reachability;
pub(crate) mod shared;
mod traffic;
mod transport;
mod view;
mod warnings;

use std::collections::BTreeMap;

use api::ClusterVersion;
use api::random::Random;
use copies::Address;
pub(crate) use event::PeerEvent;
use link::Link;
use net::peer::{Event, Hello, Purpose, Watermark};
use peer::{Dialing, Peer, decode_peer_record, encode_peer_record};
use reachability::{Failure, Observation};
use shared::HostPair;
use traffic::{ROUND_TRIP_US_MAX, TimedHeartbeat};
pub(crate) use view::GroupPeers;
use warnings::Warnings;

use crate::config::{Config, DEFAULT_OWNER};
use crate::effect::{Effect, Effects};
use crate::ids::{ConnectionId, CoreId, DialId};
use crate::input::Input;
use crate::metrics::Metrics;
use crate::metrics::peer::PeerScalar;
use crate::wal::GroupWal;

/// The maximum number of peer connections, including snapshot connections and handshakes.
const LINKS_MAX: usize = 128;
/// The maximum number of connections that have not sent a hello yet.
const UNIDENTIFIED_LINKS_MAX: usize = 32;

/// The group's state that the handshake checks a hello against.
pub(crate) struct HandshakeContext<'a> {
    /// The IDs of removed members, sorted.
    pub removed_ids: &'a [u64],
    /// The cluster version, which a peer must support.
    pub cluster_version: ClusterVersion,
    /// Where the peer's identity is recorded. `None` for a shared connection.
    pub wal: Option<GroupWal<'a>>,
}

impl HandshakeContext<'_> {
    /// Shared connections leave these checks to the default keyspace.
    fn shared() -> Self {
        HandshakeContext { removed_ids: &[], cluster_version: ClusterVersion::default(), wal: None }
    }
}

/// The connections to all other members, for one Raft group or for the hosted groups of a pair of
/// cores.
pub(crate) struct Peers {
    own_hello: Hello,
    /// The cluster ID that a peer's hello must have.
    expected_id: u64,
    /// The Raft group whose messages are carried, or `None` for any hosted group.
    group: Option<u64>,
    /// The cluster ID and core of each other keyspace whose connections are accepted here.
    other_keyspaces: Vec<(u64, CoreId)>,
    /// The cores that run hosted groups, if their connections are accepted here.
    hosts: Vec<CoreId>,
    peers: BTreeMap<u64, Peer>,
    /// The stored peer URLs of each member, and which process responds there.
    addresses: BTreeMap<u64, Address>,
    /// A member has dialed this one's stored peer URL, and has reached this process.
    was_dialed: bool,
    /// No connection to a member is kept, accepted or dialed any more.
    is_withdrawn: bool,
    /// The operator has opened the peer port. Otherwise it is closed to strangers while there is no other member.
    is_port_named: bool,
    links: BTreeMap<ConnectionId, Link>,
    /// Links that were not open when last checked. Every link starts here and never returns once it
    /// is open. The list is usually empty, which saves each step a scan of all links.
    unopened: Vec<ConnectionId>,
    /// The member and purpose of each dial in progress.
    dials: BTreeMap<DialId, (u64, Purpose)>,
    next_dial: u64,
    /// Links that may have output to flush.
    touched: Vec<ConnectionId>,
    events: Vec<PeerEvent>,
    /// Peers whose latest watermark is not in the WAL yet.
    unstored_watermarks: Vec<u64>,
    /// A reusable buffer for decoded events.
    received: Vec<Event>,
    /// Recovery lost WAL metadata records, and this has not been logged yet.
    is_metadata_lost: bool,
    /// The member list changed since metrics were last published.
    have_members_changed: bool,
    warnings: Warnings,
    random: Random,
    /// When a group's own connections are checked next.
    next_check_us: u64,
    now_us: u64,
}

/// A connection on the peer port that another part of this core takes over, with the bytes
/// received so far.
#[derive(Debug)]
pub(crate) enum Diverted {
    /// It does not use the peer protocol.
    OtherProtocol(Vec<u8>),
    /// It is for this core's hosted groups.
    Shared(Vec<u8>),
}

impl Peers {
    /// Starts with the peers that have a WAL metadata record. `is_metadata_lost` means that some
    /// records were in an unreadable part of the WAL.
    pub fn new(config: &Config, wal: &GroupWal<'_>, is_metadata_lost: bool) -> Peers {
        let mut peers = BTreeMap::new();
        for (member, value) in
            wal.metadata_records().filter(|(member, _)| *member != config.member_id)
        {
            let (identity, watermark) = decode_peer_record(value);
            peers.insert(member, Peer { identity, watermark, ..Peer::default() });
        }
        Peers {
            group: Some(config.group),
            other_keyspaces: other_keyspaces_of(config),
            hosts: if config.core == DEFAULT_OWNER { config.hosting_cores() } else { Vec::new() },
            peers,
            is_metadata_lost,
            warnings: Warnings::new(!config.follows_default()),
            ..Peers::empty(config, wal.incarnation())
        }
    }

    /// Creates the connections that hosted groups share between the two hosts of `pair`. Their dials
    /// get the IDs after `first_dial`.
    fn shared(
        config: &Config,
        incarnation: u64,
        pair: HostPair,
        first_dial: DialId,
        now_us: u64,
    ) -> Peers {
        let mut peers = Peers::empty(config, incarnation);
        peers.own_hello.cluster_id = pair.encode(config.cluster_id);
        peers.own_hello.cores = config.hosting_cores().len() as u16;
        let expected_id = pair.reversed().encode(config.cluster_id);
        Peers { expected_id, next_dial: first_dial.0, now_us, ..peers }
    }

    fn empty(config: &Config, incarnation: u64) -> Peers {
        let own_hello = Hello {
            cluster_id: config.cluster_id,
            epoch: config.epoch,
            from_member: config.member_id,
            to_member: 0,
            birth_id: config.birth_id,
            incarnation,
            purpose: Purpose::Raft,
            cores: config.cores,
            name: config.name.clone(),
            peer_urls: config.peer_urls.clone(),
            cluster_version_max: ClusterVersion::NEWEST.number(),
            leader_priority: config.raft.leader_priority,
            witnessed: Watermark::default(),
            process_id: config.process_id(),
        };
        Peers {
            own_hello,
            expected_id: config.cluster_id,
            group: None,
            other_keyspaces: Vec::new(),
            hosts: Vec::new(),
            peers: BTreeMap::new(),
            addresses: BTreeMap::new(),
            was_dialed: false,
            is_withdrawn: false,
            is_port_named: config.raft.is_peer_port_named,
            links: BTreeMap::new(),
            unopened: Vec::new(),
            dials: BTreeMap::new(),
            next_dial: 0,
            touched: Vec::new(),
            events: Vec::new(),
            unstored_watermarks: Vec::new(),
            received: Vec::new(),
            is_metadata_lost: false,
            have_members_changed: false,
            warnings: Warnings::new(false),
            random: Random::new(config.seed ^ 0x7065_6572),
            next_check_us: 0,
            now_us: 0,
        }
    }

    /// Sets the group's members and their peer URLs.
    pub fn set_members<'a>(&mut self, members: impl Iterator<Item = (u64, &'a [String])>) {
        let members: Vec<_> = members.collect();
        self.set_addresses(members.iter().copied());
        self.set_dialed_members(members.into_iter());
    }

    /// Sets the members that are dialed.
    fn set_dialed_members<'a>(&mut self, members: impl Iterator<Item = (u64, &'a [String])>) {
        self.have_members_changed = true;
        for peer in self.peers.values_mut() {
            peer.is_member = false;
        }
        for (member, urls) in members.filter(|(member, _)| *member != self.own_hello.from_member) {
            let peer = self.peers.entry(member).or_default();
            peer.is_member = true;
            if peer.urls != urls {
                peer.urls = urls.to_vec();
                peer.url_next = 0;
                peer.redial_at_us = 0;
            }
        }
        let others = self.peers.iter().filter(|(_, peer)| peer.is_member);
        self.warnings.set_other_members(others.map(|(member, _)| *member).collect());
    }

    /// Closes the connections of removed members. They get no more entries, so one that lags would
    /// wait forever. When it redials, the refusal notifies it of its removal.
    pub fn disconnect_removed(&mut self, removed_ids: &[u64], fx: &mut Effects) {
        let is_removed =
            |link: &Link| link.member.is_some_and(|id| removed_ids.binary_search(&id).is_ok());
        let removed = self.links.iter().filter(|(_, link)| is_removed(link));
        let removed: Vec<_> = removed.map(|(connection, _)| *connection).collect();
        for connection in removed {
            // The queued messages may notify the member of its removal sooner than a refusal would.
            self.flush_link(connection, fx);
            self.close(connection, fx);
        }
    }

    /// Closes the connections to all members, and ends each later handshake, so that they take this process
    /// for gone. Call it in each step, because a dial may still complete.
    #[cold]
    #[inline(never)]
    pub fn withdraw(&mut self, fx: &mut Effects) {
        self.is_withdrawn = true;
        let known =
            self.links.iter().filter(|(_, link)| link.member.is_some() || link.is_checking());
        for connection in known.map(|(connection, _)| *connection).collect::<Vec<_>>() {
            self.close_because(connection, "this member has lost its files", fx);
        }
    }

    /// Handles a connection accepted on the peer port.
    pub fn on_accepted(&mut self, connection: ConnectionId, fx: &mut Effects) {
        let unidentified = self.links.values().filter(|link| link.member.is_none()).count();
        let is_full = LINKS_MAX <= self.links.len() || UNIDENTIFIED_LINKS_MAX <= unidentified;
        if is_full && !self.close_oldest_unidentified(fx) {
            return fx.push(Effect::Close { connection });
        }
        self.add_link(connection, Link::accepted(self.now_us));
    }

    /// Closes the oldest connection that has not sent a hello. Returns false if there is none.
    #[cold]
    #[inline(never)]
    fn close_oldest_unidentified(&mut self, fx: &mut Effects) -> bool {
        let unidentified = self.links.iter().filter(|(_, link)| link.member.is_none());
        let oldest = unidentified.min_by_key(|(_, link)| link.opened_us).map(|(id, _)| *id);
        if let Some(oldest) = oldest {
            self.close(oldest, fx);
        }
        oldest.is_some()
    }

    fn add_link(&mut self, connection: ConnectionId, link: Link) {
        let known = self.links.insert(connection, link);
        assert!(known.is_none(), "connection IDs are never reused");
        self.unopened.push(connection);
    }

    /// Whether `connection` is a peer connection.
    pub fn has(&self, connection: ConnectionId) -> bool {
        self.links.contains_key(&connection)
    }

    /// Handles the closing of one of these connections, or the result of one of their dials. Returns
    /// any other input.
    pub fn on_input(&mut self, input: Input) -> Option<Input> {
        match input {
            Input::Closed { connection } if self.has(connection) => self.on_closed(connection),
            Input::Dialed { dial, connection } if self.dials.contains_key(&dial) => {
                self.on_dialed(dial, connection);
            }
            Input::DialError { dial, error } if self.dials.contains_key(&dial) => {
                self.on_dial_error(dial, error);
            }
            Input::DialFailed { dial, failure } if self.dials.contains_key(&dial) => {
                self.on_dial_failed(dial, failure);
            }
            other => return Some(other),
        }
        None
    }

    /// Whether there is no connection, and none is wanted.
    fn is_unused(&self) -> bool {
        let has_members = self.peers.values().any(|peer| peer.is_member);
        self.links.is_empty() && self.dials.is_empty() && self.events.is_empty() && !has_members
    }

    /// The open Raft connection to a member.
    fn connection_of(&self, member: u64) -> Option<ConnectionId> {
        self.peers.get(&member)?.link
    }

    fn on_closed(&mut self, connection: ConnectionId) {
        let Some(link) = self.links.remove(&connection) else { return };
        self.on_link_removed(connection, &link);
    }

    /// Records a watermark that a member sent.
    pub fn on_watermark(&mut self, member: u64, watermark: Watermark) {
        if let Some(peer) = self.peers.get_mut(&member) {
            peer.watermark = watermark;
            self.unstored_watermarks.push(member);
        }
    }

    /// Writes new watermarks to the WAL.
    pub fn store_watermarks(&mut self, wal: &mut GroupWal<'_>) {
        while let Some(member) = self.unstored_watermarks.pop() {
            if let Some(Peer { identity: Some(identity), watermark, .. }) = self.peers.get(&member)
            {
                wal.append_lazy_metadata(member, &encode_peer_record(*identity, *watermark));
            }
        }
    }

    /// The sequence number of the next proposal forwarded to a member.
    pub fn next_sequence(&self, member: u64) -> Option<u64> {
        let link = self.links.get(&self.peers.get(&member)?.link?)?;
        Some(link.peer.next_sequence())
    }

    /// Whether this member dialed the connection.
    pub fn is_dialed(&self, connection: ConnectionId) -> bool {
        self.links.get(&connection).is_some_and(|link| link.is_dialed())
    }

    /// Whether the connection is dedicated to a snapshot.
    pub fn is_snapshot_link(&self, connection: ConnectionId) -> bool {
        self.links.get(&connection).is_some_and(|link| link.purpose == Purpose::Snapshot)
    }

    /// Whether the Raft connection to a member is open.
    pub fn is_open(&self, member: u64) -> bool {
        self.peers.get(&member).is_some_and(|peer| peer.link.is_some())
    }

    /// Closes a connection.
    pub fn close(&mut self, connection: ConnectionId, fx: &mut Effects) {
        if let Some(link) = self.links.remove(&connection) {
            fx.push(Effect::Close { connection });
            self.on_link_removed(connection, &link);
        }
    }

    /// Whether any events are waiting.
    pub fn has_events(&self) -> bool {
        !self.events.is_empty()
    }

    /// Takes the waiting events, oldest first.
    pub fn take_events(&mut self) -> Vec<PeerEvent> {
        std::mem::take(&mut self.events)
    }

    /// Returns the emptied list from `take_events`, so that its allocation is reused.
    pub fn recycle_events(&mut self, events: Vec<PeerEvent>) {
        assert!(events.is_empty());
        if self.events.is_empty() {
            self.events = events;
        }
    }

    /// Logs the peers that were lost or are back. Call it at each Raft tick.
    pub fn review(&mut self, fx: &mut Effects) {
        for (member, peer) in &mut self.peers {
            let link = peer.link.map(|connection| &self.links[&connection]);
            let seen = Observation {
                now_us: self.now_us,
                own_id: self.own_hello.from_member,
                peer_id: *member,
                urls: &peer.urls,
                is_member: peer.is_member,
                is_connected: link.is_some(),
                silent_us: link.filter(|it| it.liveness.is_silent).map(|it| it.liveness.quiet_us),
            };
            peer.reachability.review(&seen, fx);
        }
    }

    /// Closes a connection, and keeps `reason` for the log.
    fn close_because(&mut self, connection: ConnectionId, reason: &'static str, fx: &mut Effects) {
        if let Some(link) = self.links.get_mut(&connection) {
            link.close_reason = Some(reason);
        }
        self.close(connection, fx);
    }

    /// Updates the peer's state and emits events after a link was removed from the table.
    #[cold]
    #[inline(never)]
    fn on_link_removed(&mut self, connection: ConnectionId, link: &Link) {
        self.touched.retain(|touched| *touched != connection);
        let Some(member) = link.member.filter(|_| link.purpose != Purpose::Check) else { return };
        if link.purpose == Purpose::Snapshot {
            let (connection, is_dialed) = (Some(connection), link.is_dialed());
            return self.events.push(PeerEvent::SnapshotLinkClosed {
                member,
                connection,
                is_dialed,
            });
        }
        let peer = self.peers.get_mut(&member).expect("a link's member is known");
        if peer.dialing == Some(Dialing::Handshake(connection)) {
            peer.dialing = None;
            let reason = link.close_reason.unwrap_or(
                "the other end closed the connection during the handshake; check that the URL is \
                 a corestone member's peer URL, and that the TLS settings of the members match",
            );
            peer.reachability.on_failure(Failure::Handshake(reason));
            self.on_dial_rejected(member);
        } else if peer.link == Some(connection) {
            peer.link = None;
            let reason =
                link.close_reason.unwrap_or("the connection was closed, reset or timed out");
            peer.reachability.on_lost(reason);
            peer.traffic.disconnects += 1;
            peer.timed_heartbeat = None;
            peer.is_link_lost = true;
            peer.redial_at_us = self.now_us;
            peer.backoff_us = 0;
            self.events.push(PeerEvent::Closed { member });
        }
    }

    /// Handles a dial that was refused, or that closed during the handshake.
    fn on_dial_rejected(&mut self, member: u64) {
        let peer = self.peers.get_mut(&member).expect("a dialed member is known");
        peer.back_off(self.now_us, &mut self.random);
        if peer.is_link_lost && peer.link.is_none() {
            peer.is_link_lost = false;
            self.events.push(PeerEvent::Gone { member });
        }
    }

    /// The bytes that wait to be sent, here and in the driver.
    pub fn unsent_bytes(&self) -> u64 {
        let unsent = |link: &Link| (link.peer.unsent_size_bytes() + link.unsent_bytes) as u64;
        self.links.values().map(unsent).sum()
    }

    /// Adds this step's traffic to the metrics.
    pub fn publish(&mut self, metrics: &mut Metrics) {
        if std::mem::take(&mut self.have_members_changed) {
            let members = self.peers.iter().filter(|(_, peer)| peer.is_member);
            let members: Vec<_> = members.map(|(member, _)| *member).collect();
            metrics.set_peers(&members);
            self.peers.values_mut().for_each(|peer| peer.published_active = None);
        }
        for (member, peer) in &mut self.peers {
            let is_active = peer.link.is_some_and(|link| !self.links[&link].liveness.is_silent);
            if peer.published_active != Some(is_active) {
                peer.published_active = Some(is_active);
                metrics.set_for_peer(*member, PeerScalar::Active, u64::from(is_active));
            }
            peer.traffic.publish(*member, metrics);
        }
    }

    /// Starts timing a heartbeat, unless an earlier one is still being timed and has not timed out.
    #[inline(never)]
    pub fn on_heartbeat_sent(&mut self, member: u64, round: u64) {
        let now_us = self.now_us;
        let Some(peer) = self.peers.get_mut(&member) else { return };
        if peer.timed_heartbeat.is_none_or(|timed| timed.sent_us + ROUND_TRIP_US_MAX <= now_us) {
            peer.timed_heartbeat = Some(TimedHeartbeat { round, sent_us: now_us });
        }
    }

    /// Completes the measurement if this is the response to the timed heartbeat.
    #[inline(never)]
    pub fn on_heartbeat_response(&mut self, member: u64, round: u64) {
        let Some(peer) = self.peers.get_mut(&member) else { return };
        if let Some(timed) = peer.timed_heartbeat.take_if(|timed| timed.round == round) {
            peer.traffic.round_trip_us = Some(self.now_us - timed.sent_us);
        }
    }

    /// This member's hello for `member`.
    fn hello_for(&self, member: u64, purpose: Purpose) -> Hello {
        let witnessed = self.peers.get(&member).map(Peer::witnessed).unwrap_or_default();
        Hello { to_member: member, purpose, witnessed, ..self.own_hello.clone() }
    }
}

/// The keyspaces whose connections this core hands over. Only the default keyspace's core listens
/// on the peer port.
fn other_keyspaces_of(config: &Config) -> Vec<(u64, CoreId)> {
    if config.core != DEFAULT_OWNER {
        return Vec::new();
    }
    let cores = (0..).map(CoreId).zip(&config.keyspaces).skip(1);
    cores.map(|(core, keyspace)| (keyspace.cluster_id, core)).collect()
}
