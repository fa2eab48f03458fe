//! Performs the handshake with another member: validates the peer's first message (its *hello*),
//! records the peer's identity in the WAL, and then opens the connection for traffic.
//!
//! The identity is recorded to detect a peer whose data directory was replaced or rolled back to an
//! old copy. It includes the directory's random ID and the peer's *incarnation*, a number that
//! rises with each start.
//!
//! Invariants:
//! - No message is delivered before the peer's identity is durable in this member's WAL.
//! - A hello that fails validation is refused and logged. `check_hello` lists the reasons.
//! - A peer that is not yet in the Raft configuration may connect. Its URLs are taken from its
//!   hello. The exception is the default port of a member without peers, which no operator has asked for:
//!   a peer can read the whole store, whatever protects the client ports.
//!
//! Source: docs/design/replication.md.

use net::peer::{Event, Hello, MessageKind, PeerMessage, Purpose, Refusal, VERSION};
use serde_json::json;

use super::copies::{Process, Verdict};
use super::link::Phase;
use super::peer::{Dialing, Peer, PeerIdentity, encode_peer_record};
use super::reachability::Failure;
use super::warnings::Refuser;
use super::{HandshakeContext, PeerEvent, Peers};
use crate::effect::{Effect, Effects};
use crate::ids::ConnectionId;
use crate::log_fields::hex_id;
use crate::wal::GroupWal;

/// A connection that has been silent for this long may be replaced by a new one from the same peer.
const SILENCE_US: u64 = 1_000_000;
/// The maximum number of known peers that are not in the configuration. Further ones are refused.
const NON_MEMBERS_MAX: usize = 16;

/// Whether the connections of the group `own`, or the shared ones for `None`, carry this message.
#[inline]
fn is_carried(own: Option<u64>, group: u64, message: &PeerMessage) -> bool {
    own.is_none_or(|own| own == group && !matches!(message, PeerMessage::Hosted(_)))
}

impl Peers {
    pub(super) fn on_event(
        &mut self,
        connection: ConnectionId,
        event: Event,
        context: &mut HandshakeContext<'_>,
        fx: &mut Effects,
    ) {
        let Some(link) = self.links.get_mut(&connection) else { return };
        match event {
            _ if self.is_withdrawn => self.close(connection, fx),
            Event::Hello(hello) if link.purpose == Purpose::Check => {
                self.on_check_response(connection, Ok(hello), fx)
            }
            Event::Refused(refusal) if link.purpose == Purpose::Check => {
                self.on_check_response(connection, Err(refusal), fx)
            }
            Event::Hello(hello) => self.on_hello(connection, hello, context, fx),
            Event::Refused(refusal) => self.on_refused(connection, refusal, fx),
            Event::Message { group, message }
                if !is_carried(self.group, group, &message) || !link.expects(&message) =>
            {
                self.warn_of_unexpected_message(connection, group, &message, fx);
                self.close_because(connection, "the peer sent an unexpected message", fx);
            }
            Event::Message { message: PeerMessage::Reach { members }, .. } => {
                link.liveness.peer_reach = Some(members);
            }
            Event::Message { group, message } => match &mut link.phase {
                Phase::Recording { held, .. } => held.push(Event::Message { group, message }),
                Phase::Open => {
                    let member = link.member.expect("an open link has its member");
                    self.events.push(PeerEvent::Message { group, member, connection, message });
                }
                Phase::Sniffing(_)
                | Phase::HandingOver { .. }
                | Phase::Handshake
                | Phase::Checking(_) => {
                    unreachable!("the decoder yields no message before the handshake")
                }
            },
        }
    }

    #[cold]
    #[inline(never)]
    fn on_hello(
        &mut self,
        connection: ConnectionId,
        hello: Hello,
        context: &mut HandshakeContext<'_>,
        fx: &mut Effects,
    ) {
        let link = &self.links[&connection];
        let is_other = link.member != Some(hello.from_member) || link.purpose != hello.purpose;
        if link.is_dialed() && is_other {
            // Another member listens at that address, or it responded for another purpose.
            let refusal = Refusal::WrongMember { member_id: hello.from_member };
            let dialed = link.member.expect("a dialed link has its member");
            self.log_refusal(dialed, Refuser::Peer, refusal, fx);
            return self.close_because(connection, "the peer's URL leads to another member", fx);
        }
        let (member, process, is_dialed) =
            (hello.from_member, Process::of(&hello), link.is_dialed());
        if self.end_beside_original(&hello, is_dialed, fx) {
            return self.close(connection, fx);
        }
        let is_for_this = matches!(self.check_ids(&hello), Ok(()) | Err(Refusal::SelfConnection));
        // A snapshot may also be fetched from a URL that was only advertised.
        self.was_dialed |= is_for_this && !is_dialed && hello.purpose != Purpose::Snapshot;
        if hello.purpose == Purpose::Check && is_for_this {
            return self.respond_to_check(connection, member, fx);
        }
        if let Err(refusal) = self.check_hello(&hello, context) {
            return self.refuse(connection, &hello, refusal, fx);
        }
        let verdict = match is_dialed {
            true => Verdict::Admitted,
            false => self.judge(member, process, Some(connection), fx),
        };
        let checked = match verdict {
            Verdict::Pending => {
                let link = self.links.get_mut(&connection).expect("the link received the hello");
                return link.phase = Phase::Checking(Box::new(hello));
            }
            Verdict::Copy => {
                self.warnings.on_copy(self.now_us, &hello, fx);
                Err(Refusal::Copy)
            }
            _ if self.yields_to_connected(&hello, verdict) => Err(Refusal::Busy),
            _ => self.reserve_metadata_record(member, context),
        };
        if let Err(refusal) = checked {
            return self.refuse(connection, &hello, refusal, fx);
        }
        if is_dialed {
            self.on_verified(member, process);
        } else if verdict == Verdict::Unverified {
            self.on_unverified(&hello, fx);
        }
        self.close_other_processes(member, process, fx);
        self.record_peer(connection, hello, context, fx);
    }

    /// Whether the member's connection is still in use, and `hello` has no better claim to it: nothing
    /// responds at its URL, or it is a delayed hello of an earlier incarnation.
    fn yields_to_connected(&self, hello: &Hello, verdict: Verdict) -> bool {
        let Some(peer) = self.peers.get(&hello.from_member) else { return false };
        let is_earlier = peer.identity.is_some_and(|it| hello.incarnation < it.incarnation);
        (is_earlier || verdict == Verdict::Unverified)
            && peer.link.is_some_and(|it| self.now_us < self.links[&it].received_us + SILENCE_US)
    }

    /// Records the identity in a valid hello, and admits the connection once that is durable.
    fn record_peer(
        &mut self,
        connection: ConnectionId,
        hello: Hello,
        context: &mut HandshakeContext<'_>,
        fx: &mut Effects,
    ) {
        let link = self.links.get_mut(&connection).expect("the link received the hello");
        link.process = Some(Process::of(&hello));
        link.purpose = hello.purpose;
        link.member = Some(hello.from_member);
        let peer = self.peers.entry(hello.from_member).or_default();
        if !peer.is_member && peer.urls != hello.peer_urls {
            peer.urls.clone_from(&hello.peer_urls);
            peer.url_next = 0;
        }
        // Carry what is known of earlier incarnations over into the new record.
        peer.watermark = peer.witnessed();
        let identity = PeerIdentity { birth_id: hello.birth_id, incarnation: hello.incarnation };
        let is_recorded =
            peer.identity == Some(identity) && !std::mem::take(&mut peer.is_record_stale);
        if is_recorded && context.wal.as_ref().is_none_or(|it| it.is_record_durable(peer.record)) {
            return self.admit(connection, &hello, fx);
        }
        let record = context.wal.as_mut().map(|wal| match is_recorded {
            true => peer.record,
            false => wal
                .append_metadata(hello.from_member, &encode_peer_record(identity, peer.watermark)),
        });
        if peer.identity != Some(identity) && (peer.is_link_lost || peer.link.is_some()) {
            // The peer has restarted, so its previous process is gone.
            peer.is_link_lost = false;
            self.events.push(PeerEvent::Gone { member: hello.from_member });
        }
        peer.identity = Some(identity);
        let Some(record) = record else { return self.admit(connection, &hello, fx) };
        peer.record = record;
        fx.push(Effect::PauseReceive { connection, allows_half_close: false });
        let link = self.links.get_mut(&connection).expect("the link received the hello");
        link.phase = Phase::Recording { record, hello: Box::new(hello), held: Vec::new() };
    }

    #[cold]
    #[inline(never)]
    fn warn_of_unexpected_message(
        &mut self,
        connection: ConnectionId,
        group: u64,
        message: &PeerMessage,
        fx: &mut Effects,
    ) {
        let link = &self.links[&connection];
        let fields = vec![
            ("remote-peer-id", hex_id(link.member.unwrap_or(0))),
            ("group", json!(group)),
            ("kind", json!(format!("{:?}", MessageKind::of(message)))),
            ("purpose", json!(format!("{:?}", link.purpose))),
        ];
        let warning = "closing a peer connection that carried an unexpected message; check that \
                       the peer runs a supported release";
        self.warnings.warn(self.now_us, warning, fields, fx);
    }

    /// Checks that a hello is for this member, and from another one of its cluster.
    pub(super) fn check_ids(&self, hello: &Hello) -> Result<(), Refusal> {
        Hello { cluster_id: self.expected_id, ..self.own_hello.clone() }.check(hello)
    }

    /// Decides whether to refuse a hello. The main reasons are:
    /// - Its cluster ID or its epoch (which `--force-new-cluster` raises) is not this member's.
    /// - The peer was removed, or its release is too old for the cluster version.
    /// - Its data-directory ID differs from the recorded one.
    ///
    /// A peer that runs on an old copy of its data directory is admitted, because it detects the
    /// rollback from this member's hello and recovers.
    fn check_hello(&self, hello: &Hello, context: &HandshakeContext<'_>) -> Result<(), Refusal> {
        self.check_ids(hello)?;
        if context.removed_ids.binary_search(&hello.from_member).is_ok() {
            return Err(Refusal::Removed);
        }
        if hello.cluster_version_max < context.cluster_version.number() {
            return Err(Refusal::Version { min: VERSION, max: VERSION });
        }
        let Some(peer) = self.peers.get(&hello.from_member) else {
            let is_alone = self.addresses.keys().all(|id| *id == self.own_hello.from_member);
            if is_alone && !self.is_port_named {
                // A member that was just added dials again.
                return Err(Refusal::Busy);
            }
            // Removed members were refused above and do not count against the limit.
            let is_removed = |member: &u64| context.removed_ids.binary_search(member).is_ok();
            let non_members = self.peers.iter().filter(|(id, it)| !it.is_member && !is_removed(id));
            let non_members = non_members.count();
            return if non_members < NON_MEMBERS_MAX { Ok(()) } else { Err(Refusal::Busy) };
        };
        if peer.identity.is_some_and(|identity| identity.birth_id != hello.birth_id) {
            return Err(Refusal::DataDirectory);
        }
        Ok(())
    }

    /// Makes sure that the WAL, which holds a bounded number of metadata records, can take one for
    /// `member`. If necessary the record of a removed member is deleted, which is safe because
    /// removed members are refused anyway.
    fn reserve_metadata_record(
        &mut self,
        member: u64,
        context: &mut HandshakeContext<'_>,
    ) -> Result<(), Refusal> {
        let Some(wal) = &mut context.wal else { return Ok(()) };
        let has_identity = |peer: &Peer| peer.identity.is_some();
        let recorded = self.peers.values().filter(|peer| has_identity(peer)).count();
        if recorded < crate::limits::PEER_RECORDS_MAX
            || self.peers.get(&member).is_some_and(has_identity)
        {
            return Ok(());
        }
        let is_removed = |id: &u64| context.removed_ids.binary_search(id).is_ok();
        let removed = self.peers.iter_mut().find(|(id, peer)| has_identity(peer) && is_removed(id));
        let (id, peer) = removed.ok_or(Refusal::Busy)?;
        peer.identity = None;
        wal.append_metadata(*id, &[]);
        Ok(())
    }

    /// Whether [`Peers::continue_handshakes`] may have anything to do.
    #[inline]
    pub fn has_handshakes(&self) -> bool {
        !self.unopened.is_empty()
    }

    /// Continues the handshakes that wait for a URL check, or for a peer's record to become durable.
    #[cold]
    #[inline(never)]
    pub fn continue_handshakes(&mut self, context: &mut HandshakeContext<'_>, fx: &mut Effects) {
        for connection in self.unopened.clone() {
            if let Some(link) = self.links.get_mut(&connection).filter(|link| link.is_checking())
                && let Phase::Checking(hello) = std::mem::replace(&mut link.phase, Phase::Handshake)
            {
                self.on_hello(connection, *hello, context, fx);
            }
        }
        if let Some(wal) = &context.wal {
            self.admit_recorded(wal, fx);
        }
    }

    fn admit_recorded(&mut self, wal: &GroupWal<'_>, fx: &mut Effects) {
        let durable = |phase: &Phase| match phase {
            Phase::Recording { record, .. } => wal.is_record_durable(*record),
            _ => false,
        };
        let ready: Vec<_> = self.links.iter().filter(|(_, link)| durable(&link.phase)).collect();
        let ready: Vec<_> = ready.into_iter().map(|(connection, _)| *connection).collect();
        for connection in ready {
            let link = self.links.get_mut(&connection).expect("the key was listed above");
            let phase = std::mem::replace(&mut link.phase, Phase::Handshake);
            let Phase::Recording { hello, held, .. } = phase else {
                unreachable!("only recording links were selected")
            };
            fx.push(Effect::ResumeReceive { connection });
            self.admit(connection, &hello, fx);
            let is_open = self.links.get(&connection).is_some_and(|link| link.is_open());
            let member = hello.from_member;
            for event in held {
                if let (true, Event::Message { group, message }) = (is_open, event) {
                    self.events.push(PeerEvent::Message { group, member, connection, message });
                }
            }
        }
    }

    /// Opens a validated connection, unless an existing connection to the same peer takes
    /// precedence.
    fn admit(&mut self, connection: ConnectionId, hello: &Hello, fx: &mut Effects) {
        let member = hello.from_member;
        let link = self.links.get_mut(&connection).expect("a link being admitted is in the table");
        let is_dialed = link.is_dialed();
        if hello.purpose == Purpose::Snapshot {
            self.open(connection, hello);
            return self.events.push(PeerEvent::SnapshotLinkOpened {
                member,
                connection,
                is_dialed,
            });
        }
        let peer = self.peers.get_mut(&member).expect("a link's member is known");
        if peer.dialing == Some(Dialing::Handshake(connection)) {
            peer.dialing = None;
        }
        if let Some(other) = peer.link
            && !self.is_replaced_by_new(other, is_dialed, member)
        {
            return self.refuse(connection, hello, Refusal::Busy, fx);
        }
        let peer = self.peers.get_mut(&member).expect("a link's member is known");
        if let Some(other) = peer.link.take() {
            let replaced = self.links.remove(&other);
            assert!(replaced.is_some(), "an open connection is in the table");
            self.touched.retain(|touched| *touched != other);
            fx.push(Effect::Close { connection: other });
            self.events.push(PeerEvent::Closed { member });
        }
        self.open(connection, hello);
        let peer = self.peers.get_mut(&member).expect("a link's member is known");
        peer.link = Some(connection);
        peer.is_link_lost = false;
        peer.backoff_us = 0;
        peer.reachability.on_connected(&hello.name);
        self.warnings.forget(member);
        let Hello { witnessed: watermark, cluster_version_max, leader_priority, cores, .. } =
            *hello;
        self.events.push(PeerEvent::Witnessed { member, watermark });
        self.events.push(PeerEvent::Opened { member, cluster_version_max, leader_priority, cores });
    }

    /// Whether a new connection to `member` replaces the open one. Both sides apply the same rule:
    /// keep the connection that the smaller member ID dialed, unless it has gone silent.
    fn is_replaced_by_new(&self, open: ConnectionId, is_new_dialed: bool, member: u64) -> bool {
        let link = &self.links[&open];
        let is_own_smaller = self.own_hello.from_member < member;
        let is_new_preferred = is_new_dialed == is_own_smaller;
        let is_open_preferred = link.is_dialed() == is_own_smaller;
        let is_silent = link.received_us + SILENCE_US <= self.now_us;
        is_new_preferred || !is_open_preferred || is_silent
    }

    fn open(&mut self, connection: ConnectionId, hello: &Hello) {
        let own_hello = self.hello_for(hello.from_member, hello.purpose);
        let link = self.links.get_mut(&connection).expect("a link being admitted is in the table");
        if !link.is_dialed() {
            link.peer.accept(&own_hello);
        }
        link.phase = Phase::Open;
        link.opened_us = self.now_us;
        self.touch(connection);
    }

    /// Refuses a peer's hello and closes the connection.
    fn refuse(
        &mut self,
        connection: ConnectionId,
        hello: &Hello,
        refusal: Refusal,
        fx: &mut Effects,
    ) {
        self.log_refusal(hello.from_member, Refuser::Local, refusal, fx);
        let link = self.links.get_mut(&connection).expect("the link received the hello");
        if let (Some(member), true, Purpose::Snapshot) =
            (link.member.take(), link.is_dialed(), link.purpose)
        {
            let (connection, is_dialed) = (Some(connection), true);
            self.events.push(PeerEvent::SnapshotLinkClosed { member, connection, is_dialed });
        }
        if !link.is_dialed() {
            link.peer.refuse(refusal);
            self.flush_link(connection, fx);
        }
        let peer = self.peers.get_mut(&hello.from_member);
        if let Some(peer) = peer.filter(|peer| peer.dialing == Some(Dialing::Handshake(connection)))
        {
            peer.dialing = None;
            peer.back_off(self.now_us, &mut self.random);
        }
        self.close(connection, fx);
    }

    /// Handles a peer's refusal of this member's hello.
    #[cold]
    #[inline(never)]
    fn on_refused(&mut self, connection: ConnectionId, refusal: Refusal, fx: &mut Effects) {
        let link = self.links.get_mut(&connection).expect("the link received the refusal");
        let member = link.member.take().expect("a dialed link has its member");
        if link.purpose == Purpose::Snapshot {
            let (connection, is_dialed) = (Some(connection), true);
            self.events.push(PeerEvent::SnapshotLinkClosed { member, connection, is_dialed });
        } else {
            let peer = self.peers.get_mut(&member).expect("a dialed member is known");
            peer.dialing = None;
            peer.back_off(self.now_us, &mut self.random);
        }
        match refusal {
            Refusal::Removed => self.events.push(PeerEvent::Removed),
            Refusal::Copy => fx.push(Effect::EndAsCopy),
            Refusal::DataDirectory => self.events.push(PeerEvent::DataDirectoryMismatch { member }),
            _ => {}
        }
        self.log_refusal(member, Refuser::Peer, refusal, fx);
        self.close(connection, fx);
    }

    /// Logs a refusal, and keeps it as the reason why the peer is not connected.
    fn log_refusal(&mut self, member: u64, refuser: Refuser, refusal: Refusal, fx: &mut Effects) {
        let refused = (refuser, refusal);
        let error = self.warnings.on_refusal(self.now_us, &self.own_hello, member, refused, fx);
        if let (Some(error), Some(peer)) = (error, self.peers.get_mut(&member)) {
            peer.reachability.on_failure(Failure::Handshake(error));
        }
    }
}
