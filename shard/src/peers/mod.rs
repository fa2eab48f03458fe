//! The other members as this core reaches them: one connection for each, dialed by either side.
//!
//! Invariants: nothing of a member is heard before its birth and its start are durable here
//! (replication.md, Membership 4); of two connections with one member the one that the smaller id
//! dialed is kept; what belongs to an earlier start of either side never comes through; a member
//! is dialed again and again, at a bounded rate. What is said is not looked at here. All keyspaces
//! share one port: who dialed for another one is handed on before it is answered.
//! Source: replication.md, "Elections and slow disks" 1, "Membership" 2 and 4.

mod dialing;
mod handshake;
mod link;
mod traffic;

use std::collections::BTreeMap;

use api::ClusterVersion;
use api::random::Random;
use link::{Link, Phase};
use net::peer::{
    Event, Hello, PeerError, PeerMessage, Purpose, Refusal, SendError, Sniff, Watermark, is_hello,
    peek_cluster_id,
};
use serde_json::json;
use traffic::{TimedHeartbeat, Traffic};

use crate::config::{Config, DEFAULT_OWNER};
use crate::effect::{Effect, Effects, LogLevel};
use crate::input::{ConnectionId, CoreId, DialId};
use crate::limits::UNSENT_BYTES_MAX;
use crate::log_limiter::LogLimiter;
use crate::wal::ShardWal;

/// Members known here that the configuration does not name; more are refused until it does.
const NON_MEMBERS_MAX: usize = 16;
/// Connections of peers in all, state transfers and handshakes too; more are closed.
const LINKS_MAX: usize = 128;
/// Those of them whose other end has not said who it is.
const UNIDENTIFIED_LINKS_MAX: usize = 32;
/// A handshake takes no longer than this.
const HANDSHAKE_US_MAX: u64 = 2_000_000;

/// What the peers bring to the replica.
#[derive(Debug)]
pub(crate) enum PeerEvent {
    /// A member can be talked to.
    Opened { member: u64, cluster_version_max: u16 },
    /// A member has once seen this one at `watermark`. Comes before its `Opened`.
    Witnessed { member: u64, watermark: Watermark },
    /// A member knows this one with another data directory.
    DataDirectoryMismatch { member: u64 },
    /// A member says that this one was removed from the cluster.
    Removed,
    /// The connection with a member ended: what was on its way is lost.
    Closed { member: u64 },
    /// A member's process seems to be gone (see replication.md, "Elections", 1).
    Gone { member: u64 },
    /// A message. It came by the connection of the member, or by one for a state transfer.
    Message { member: u64, connection: ConnectionId, message: PeerMessage },
    /// A connection for a state transfer is open.
    SnapshotLinkOpened { member: u64, connection: ConnectionId },
    /// It ended, or came to nothing.
    SnapshotLinkClosed { member: u64, connection: Option<ConnectionId> },
}

/// What the handshake has to know of the group.
pub(crate) struct HandshakeContext<'a> {
    /// Members that were removed.
    pub removed_ids: &'a [u64],
    /// A peer has to support it.
    pub cluster_version: ClusterVersion,
}

/// A member as it was last met; durable before it is heard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct PeerIdentity {
    birth_id: u64,
    incarnation: u64,
}

/// One other member.
#[derive(Debug, Default)]
struct Peer {
    urls: Vec<String>,
    /// Which URL is dialed next.
    url_next: usize,
    /// The configuration names it.
    is_member: bool,
    identity: Option<PeerIdentity>,
    /// The last watermark that it sent; stored in the same note.
    watermark: Watermark,
    /// The note that says so.
    record: u64,
    /// What is noted of it may be lost: it is noted again.
    is_record_stale: bool,
    /// The open connection.
    link: Option<ConnectionId>,
    /// A dial, or a dialed connection before its handshake is over.
    dialing: Option<Dialing>,
    redial_at_us: u64,
    backoff_us: u64,
    /// The connection was lost and the member not met since.
    is_link_lost: bool,
    /// The last thing logged about it, so that it is not said again and again.
    last_logged_refusal: Option<Refusal>,
    traffic: Traffic,
    /// Whether there is a connection, as the figures say; `None` if they do not.
    published_active: Option<bool>,
    timed_heartbeat: Option<TimedHeartbeat>,
}

impl Peer {
    /// The furthest that this member is known to have come.
    fn witnessed(&self) -> Watermark {
        match self.identity {
            Some(PeerIdentity { incarnation, .. }) if self.watermark.incarnation < incarnation => {
                Watermark { incarnation, start_id: 0, ..self.watermark }
            }
            _ => self.watermark,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Dialing {
    Dial(DialId),
    Handshake(ConnectionId),
}

/// All other members.
pub(crate) struct Peers {
    own_hello: Hello,
    /// The group that is spoken of.
    group: u64,
    /// Other keyspaces whose connections come in here: cluster id and core.
    other_keyspaces: Vec<(u64, CoreId)>,
    peers: BTreeMap<u64, Peer>,
    links: BTreeMap<ConnectionId, Link>,
    /// Links that were not open when they were last looked at. Each begins here, and none that is open
    /// comes back: mostly there is none, and a step need not go through all links to know it.
    unopened: Vec<ConnectionId>,
    /// What each dial is for.
    dials: BTreeMap<DialId, (u64, Purpose)>,
    next_dial: u64,
    /// Links that may have output.
    touched: Vec<ConnectionId>,
    events: Vec<PeerEvent>,
    /// Members whose watermark is not yet in the WAL.
    unstored_watermarks: Vec<u64>,
    /// Reused.
    received: Vec<Event>,
    /// What is known of the members may be older than what was noted.
    is_metadata_lost: bool,
    /// The figures name other members than before.
    have_members_changed: bool,
    /// Lines of the log that anybody who reaches the door can bring about.
    log_limiter: LogLimiter,
    random: Random,
    now_us: u64,
}

/// A connection on the peers' port that does not speak their protocol.
#[derive(Debug)]
pub(crate) struct NonPeerConnection {
    /// What it said so far.
    pub bytes: Vec<u8>,
}

impl Peers {
    /// Nobody is known yet but those whose birth is in the WAL's notes.
    /// `are_notes_lost` if some of these lay in a part of the WAL that cannot be read any more.
    pub fn new(config: &Config, incarnation: u64, wal: &ShardWal, are_notes_lost: bool) -> Peers {
        let own = Hello {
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
            witnessed: Watermark::default(),
        };
        let mut peers = BTreeMap::new();
        for (member, value) in
            wal.metadata_records().filter(|(member, _)| *member != config.member_id)
        {
            let (met, watermark) = handshake::decode_peer_record(value);
            peers.insert(member, Peer { identity: met, watermark, ..Peer::default() });
        }
        Peers {
            own_hello: own,
            group: config.group,
            other_keyspaces: other_keyspaces_of(config),
            peers,
            links: BTreeMap::new(),
            unopened: Vec::new(),
            dials: BTreeMap::new(),
            next_dial: 0,
            touched: Vec::new(),
            events: Vec::new(),
            unstored_watermarks: Vec::new(),
            received: Vec::new(),
            is_metadata_lost: are_notes_lost,
            have_members_changed: false,
            log_limiter: LogLimiter::default(),
            random: Random::new(config.seed ^ 0x7065_6572),
            now_us: 0,
        }
    }

    /// Who belongs to the group and where each is reached.
    pub fn set_members<'a>(&mut self, members: impl Iterator<Item = (u64, &'a [String])>) {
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
    }

    /// Ends the connections of members that were removed. Nothing is sent to them any more, so one
    /// that lagged would wait for ever; when it dials again it is told.
    pub fn disconnect_removed(&mut self, removed_ids: &[u64], fx: &mut Effects) {
        let is_removed =
            |link: &Link| link.member.is_some_and(|id| removed_ids.binary_search(&id).is_ok());
        let parted = self.links.iter().filter(|(_, link)| is_removed(link));
        let parted: Vec<_> = parted.map(|(connection, _)| *connection).collect();
        for connection in parted {
            // What it is still told may spare it the way by a refusal.
            self.flush_link(connection, fx);
            self.close(connection, fx);
        }
    }

    /// A connection came in by the peers' door.
    pub fn on_accepted(&mut self, connection: ConnectionId, fx: &mut Effects) {
        let unknown = self.links.values().filter(|link| link.member.is_none()).count();
        let is_full = LINKS_MAX <= self.links.len() || UNIDENTIFIED_LINKS_MAX <= unknown;
        if is_full && !self.close_oldest_unidentified(fx) {
            return fx.push(Effect::Close { connection });
        }
        self.add_link(connection, Link::accepted(self.now_us));
    }

    /// Whoever has not said who it is makes room for who may; false if there is nobody like that.
    #[cold]
    #[inline(never)]
    fn close_oldest_unidentified(&mut self, fx: &mut Effects) -> bool {
        let strangers = self.links.iter().filter(|(_, link)| link.member.is_none());
        let oldest = strangers.min_by_key(|(_, link)| link.opened_us).map(|(id, _)| *id);
        if let Some(oldest) = oldest {
            self.close(oldest, fx);
        }
        oldest.is_some()
    }

    fn add_link(&mut self, connection: ConnectionId, link: Link) {
        let known = self.links.insert(connection, link);
        assert!(known.is_none(), "connection numbers are not used twice");
        self.unopened.push(connection);
    }

    /// There may be output: `flush` is to come by.
    fn touch(&mut self, connection: ConnectionId) {
        if !self.touched.contains(&connection) {
            self.touched.push(connection);
        }
    }

    /// Whether a connection is one of a peer's.
    pub fn has(&self, connection: ConnectionId) -> bool {
        self.links.contains_key(&connection)
    }

    /// Bytes of a peer. Gives the connection back if it does not speak the peers' protocol.
    pub fn on_received(
        &mut self,
        connection: ConnectionId,
        bytes: &[u8],
        roll: &HandshakeContext<'_>,
        wal: &mut ShardWal,
        fx: &mut Effects,
    ) -> Option<NonPeerConnection> {
        let link = self.links.get_mut(&connection)?;
        link.received_us = self.now_us;
        if let Phase::HandingOver { .. } | Phase::Sniffing(_) = link.phase {
            return self.sniff(connection, bytes, roll, wal, fx);
        }
        self.feed(connection, bytes, roll, wal, fx);
        None
    }

    /// Finds out who is meant by the first bytes of a connection.
    #[cold]
    #[inline(never)]
    fn sniff(
        &mut self,
        connection: ConnectionId,
        bytes: &[u8],
        roll: &HandshakeContext<'_>,
        wal: &mut ShardWal,
        fx: &mut Effects,
    ) -> Option<NonPeerConnection> {
        let link = self.links.get_mut(&connection)?;
        if let Phase::HandingOver { bytes: held, .. } = &mut link.phase {
            held.extend_from_slice(bytes);
            return None;
        }
        if let Phase::Sniffing(sniffed) = &mut link.phase {
            sniffed.extend_from_slice(bytes);
            let meant = peek_cluster_id(sniffed);
            match is_hello(sniffed) {
                Sniff::No => {
                    let bytes = std::mem::take(sniffed);
                    self.links.remove(&connection);
                    return Some(NonPeerConnection { bytes });
                }
                Sniff::Yes if self.other_keyspaces.is_empty() || meant.is_some() => {
                    let bytes = std::mem::take(sniffed);
                    let other = self.other_keyspaces.iter().find(|(id, _)| Some(*id) == meant);
                    if let Some((_, to)) = other {
                        link.phase = Phase::HandingOver { to: *to, bytes };
                        self.touch(connection);
                        return None;
                    }
                    link.phase = Phase::Handshake;
                    self.feed(connection, &bytes, roll, wal, fx);
                    return None;
                }
                Sniff::NeedMore | Sniff::Yes => return None,
            }
        }
        None
    }

    /// The kernel took bytes.
    pub fn on_transmitted(&mut self, connection: ConnectionId, size_bytes: usize) {
        let Some(link) = self.links.get_mut(&connection) else { return };
        assert!(size_bytes <= link.unsent_bytes);
        // Only then has anything waited for this.
        let was_full = UNSENT_BYTES_MAX <= link.unsent_bytes;
        link.unsent_bytes -= size_bytes;
        if was_full {
            self.touch(connection);
        }
    }

    /// A connection is gone.
    pub fn on_closed(&mut self, connection: ConnectionId) {
        let Some(link) = self.links.remove(&connection) else { return };
        self.on_link_removed(connection, &link);
    }

    /// Sends a message to a member by its connection.
    ///
    /// # Errors
    /// It was not taken: there is no connection, or too much waits on it.
    pub fn send(&mut self, member: u64, message: &PeerMessage) -> Result<(), SendError> {
        let connection = self.peers.get(&member).and_then(|peer| peer.link);
        let sent = connection
            .ok_or(SendError::NotOpen)
            .and_then(|connection| self.send_on(connection, message));
        if let (Err(_), Some(traffic)) = (&sent, self.traffic(Some(member))) {
            traffic.sent_failures += 1;
        }
        sent
    }

    /// Sends a message that only newer releases know. Returns false if it should be sent again later; a
    /// member with an older release is skipped.
    pub fn send_if_supported(&mut self, member: u64, message: &PeerMessage) -> bool {
        let Some(connection) = self.peers.get(&member).and_then(|peer| peer.link) else {
            return false;
        };
        matches!(self.send_on(connection, message), Ok(()) | Err(SendError::Version))
    }

    /// A member has sent its watermark.
    pub fn on_watermark(&mut self, member: u64, watermark: Watermark) {
        if let Some(peer) = self.peers.get_mut(&member) {
            peer.watermark = watermark;
            self.unstored_watermarks.push(member);
        }
    }

    /// Writes new watermarks to the WAL.
    pub fn store_watermarks(&mut self, wal: &mut ShardWal) {
        while let Some(member) = self.unstored_watermarks.pop() {
            if let Some(Peer { identity: Some(met), watermark, .. }) = self.peers.get(&member) {
                wal.append_metadata(member, &handshake::encode_peer_record(*met, *watermark));
            }
        }
    }

    /// Sends a message by a given connection, if that is still there.
    ///
    /// # Errors
    /// As [`Peers::send`].
    pub fn send_on(
        &mut self,
        connection: ConnectionId,
        message: &PeerMessage,
    ) -> Result<(), SendError> {
        let link = self.links.get_mut(&connection).ok_or(SendError::NotOpen)?;
        if !matches!(link.phase, Phase::Open) {
            return Err(SendError::NotOpen);
        }
        link.peer.send(self.group, message)?;
        self.touch(connection);
        Ok(())
    }

    /// The number of the next proposal sent to a member.
    pub fn next_sequence(&self, member: u64) -> Option<u64> {
        let link = self.links.get(&self.peers.get(&member)?.link?)?;
        Some(link.peer.next_sequence())
    }

    /// Whether this side dialed a connection.
    pub fn is_dialed(&self, connection: ConnectionId) -> bool {
        self.links.get(&connection).is_some_and(|link| link.is_dialed)
    }

    /// Whether a connection is there for a state transfer alone.
    pub fn is_snapshot_link(&self, connection: ConnectionId) -> bool {
        self.links.get(&connection).is_some_and(|link| link.purpose == Purpose::Snapshot)
    }

    /// Whether a member can be talked to.
    pub fn is_open(&self, member: u64) -> bool {
        self.peers.get(&member).is_some_and(|peer| peer.link.is_some())
    }

    /// Ends a connection.
    pub fn close(&mut self, connection: ConnectionId, fx: &mut Effects) {
        if let Some(link) = self.links.remove(&connection) {
            fx.push(Effect::Close { connection });
            self.on_link_removed(connection, &link);
        }
    }

    /// Whether something came since the last time.
    pub fn has_events(&self) -> bool {
        !self.events.is_empty()
    }

    /// What came since the last time, in order.
    pub fn take_events(&mut self) -> Vec<PeerEvent> {
        std::mem::take(&mut self.events)
    }

    /// Takes the list back, to be filled again.
    pub fn recycle_events(&mut self, events: Vec<PeerEvent>) {
        assert!(events.is_empty());
        if self.events.is_empty() {
            self.events = events;
        }
    }

    fn feed(
        &mut self,
        connection: ConnectionId,
        bytes: &[u8],
        roll: &HandshakeContext<'_>,
        wal: &mut ShardWal,
        fx: &mut Effects,
    ) {
        let link = self.links.get_mut(&connection).expect("the caller looked it up");
        let mut received = std::mem::take(&mut self.received);
        let result = link.peer.receive(bytes, &mut received);
        let (member, is_open, is_error) = (link.member, link.is_open(), result.is_err());
        if let Some(traffic) = self.traffic(member) {
            traffic.received_bytes += bytes.len() as u64;
            traffic.received_failures += u64::from(is_error);
        }
        if !is_open {
            // Its handshake may have something to say.
            self.touch(connection);
        }
        for event in received.drain(..) {
            self.on_event(connection, event, roll, wal, fx);
        }
        self.received = received;
        if let Err(error) = result {
            self.on_protocol_error(connection, error, fx);
        }
    }

    #[cold]
    #[inline(never)]
    fn on_protocol_error(&mut self, connection: ConnectionId, error: PeerError, fx: &mut Effects) {
        let fields = vec![("error", json!(error.to_string()))];
        self.warn("closing a peer's connection: what came is not the protocol", fields, fx);
        self.flush_link(connection, fx);
        self.close(connection, fx);
    }

    /// Writes a line as long as there are not too many; says whether it did.
    fn warn(
        &mut self,
        message: &str,
        mut fields: Vec<(&'static str, serde_json::Value)>,
        fx: &mut Effects,
    ) -> bool {
        let Some(left_out) = self.log_limiter.take(self.now_us) else { return false };
        if 0 < left_out {
            fields.push(("left-out", json!(left_out)));
        }
        fx.log(LogLevel::Warn, message.to_string(), fields);
        true
    }

    /// A link that is no longer in the table: what depended on it.
    #[cold]
    #[inline(never)]
    fn on_link_removed(&mut self, connection: ConnectionId, link: &Link) {
        self.touched.retain(|touched| *touched != connection);
        let Some(member) = link.member else { return };
        if link.purpose == Purpose::Snapshot {
            let connection = Some(connection);
            return self.events.push(PeerEvent::SnapshotLinkClosed { member, connection });
        }
        let peer = self.peers.get_mut(&member).expect("a link's member is known");
        if peer.dialing == Some(Dialing::Handshake(connection)) {
            peer.dialing = None;
            self.on_dial_rejected(member);
        } else if peer.link == Some(connection) {
            peer.link = None;
            peer.traffic.disconnects += 1;
            peer.timed_heartbeat = None;
            peer.is_link_lost = true;
            peer.redial_at_us = self.now_us;
            peer.backoff_us = 0;
            self.events.push(PeerEvent::Closed { member });
        }
    }

    /// A dial of a member came to nothing.
    fn on_dial_rejected(&mut self, member: u64) {
        let peer = self.peers.get_mut(&member).expect("a dialed member is known");
        peer.back_off(self.now_us, &mut self.random);
        if peer.is_link_lost && peer.link.is_none() {
            peer.is_link_lost = false;
            self.events.push(PeerEvent::Gone { member });
        }
    }

    /// Hands output over, as far as the bounds allow.
    pub fn flush(&mut self, fx: &mut Effects) {
        while !self.touched.is_empty() {
            let mut touched = std::mem::take(&mut self.touched);
            touched.sort_unstable();
            for connection in touched.drain(..) {
                self.flush_link(connection, fx);
            }
            if self.touched.is_empty() {
                // Nobody was touched meanwhile: the memory is used again.
                return self.touched = touched;
            }
        }
    }

    fn flush_link(&mut self, connection: ConnectionId, fx: &mut Effects) {
        let Some(link) = self.links.get_mut(&connection) else { return };
        if let Phase::HandingOver { to, bytes } = &mut link.phase {
            let (to, bytes) = (*to, std::mem::take(bytes));
            self.links.remove(&connection);
            return fx.push(Effect::HandOver { connection, to, bytes });
        }
        let sent_bytes = link.flush(connection, fx);
        let member = link.member;
        if let Some(traffic) = self.traffic(member) {
            traffic.sent_bytes += sent_bytes;
        }
        let Some(link) = self.links.get_mut(&connection) else { return };
        if link.peer.is_closed() && !link.peer.has_output() {
            self.close(connection, fx);
        }
    }

    /// This member's hello for `member`.
    fn hello_for(&self, member: u64, purpose: Purpose) -> Hello {
        let witnessed = self.peers.get(&member).map(Peer::witnessed).unwrap_or_default();
        Hello { to_member: member, purpose, witnessed, ..self.own_hello.clone() }
    }
}

/// The keyspaces whose peers are handed on: the peers' door is at the default one's core.
fn other_keyspaces_of(config: &Config) -> Vec<(u64, CoreId)> {
    if config.core != DEFAULT_OWNER {
        return Vec::new();
    }
    let cores = (0..).map(CoreId).zip(&config.keyspaces).skip(1);
    cores.map(|(core, keyspace)| (keyspace.cluster_id, core)).collect()
}
