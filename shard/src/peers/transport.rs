//! Moves bytes on the peer connections: decodes input, queues outgoing messages, and hands output
//! to the I/O layer.
//!
//! Invariants:
//! - A message is queued only on a connection whose handshake is complete.
//! - A protocol error closes the connection.
//! - Connections are flushed in the order of their IDs, so the order of the socket writes is
//!   deterministic.

use net::peer::{PeerError, PeerMessage, SendError, Sniff, is_hello, peek_cluster_id};
use serde_json::json;

use super::link::Phase;
use super::shared::HostPair;
use super::traffic::Traffic;
use super::{Diverted, HandshakeContext, Peers};
use crate::config::DEFAULT_OWNER;
use crate::effect::{Effect, Effects};
use crate::ids::ConnectionId;
use crate::limits::UNSENT_BYTES_MAX;
use crate::log_fields::hex_id;

impl Peers {
    /// Handles received bytes. Returns the connection to the caller if it is for another part of
    /// this core.
    pub fn on_received(
        &mut self,
        connection: ConnectionId,
        bytes: &[u8],
        context: &mut HandshakeContext<'_>,
        fx: &mut Effects,
    ) -> Option<Diverted> {
        let link = self.links.get_mut(&connection)?;
        (link.received_us, link.liveness.has_received) = (self.now_us, true);
        if let Phase::HandingOver { .. } | Phase::Sniffing(_) = link.phase {
            return self.sniff(connection, bytes, context, fx);
        }
        self.feed(connection, bytes, context, fx);
        None
    }

    /// Detects a new connection's protocol and keyspace from its first bytes.
    #[cold]
    #[inline(never)]
    fn sniff(
        &mut self,
        connection: ConnectionId,
        bytes: &[u8],
        context: &mut HandshakeContext<'_>,
        fx: &mut Effects,
    ) -> Option<Diverted> {
        let link = self.links.get_mut(&connection)?;
        if let Phase::HandingOver { bytes: held, .. } = &mut link.phase {
            held.extend_from_slice(bytes);
            return None;
        }
        if let Phase::Sniffing(sniffed) = &mut link.phase {
            sniffed.extend_from_slice(bytes);
            let cluster_id = peek_cluster_id(sniffed);
            match is_hello(sniffed) {
                Sniff::No => {
                    let bytes = std::mem::take(sniffed);
                    self.links.remove(&connection);
                    return Some(Diverted::OtherProtocol(bytes));
                }
                Sniff::Yes if self.hosts.is_empty() || cluster_id.is_some() => {
                    let bytes = std::mem::take(sniffed);
                    let other = self.other_keyspaces.iter().find(|(id, _)| Some(*id) == cluster_id);
                    let pair = cluster_id.and_then(|id| HostPair::decode(id, self.expected_id));
                    // This core's hello corrects a dialer that assumes too many hosts.
                    let host = pair.and_then(|pair| {
                        self.hosts.get(usize::from(pair.to)).or(self.hosts.first())
                    });
                    if host == Some(&DEFAULT_OWNER) {
                        self.links.remove(&connection);
                        return Some(Diverted::Shared(bytes));
                    }
                    if let Some(to) = other.map(|(_, to)| to).or(host) {
                        link.phase = Phase::HandingOver { to: *to, bytes };
                        self.touch(connection);
                        return None;
                    }
                    link.phase = Phase::Handshake;
                    self.feed(connection, &bytes, context, fx);
                    return None;
                }
                Sniff::NeedMore | Sniff::Yes => return None,
            }
        }
        None
    }

    fn feed(
        &mut self,
        connection: ConnectionId,
        bytes: &[u8],
        context: &mut HandshakeContext<'_>,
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
            // The handshake may have produced output.
            self.touch(connection);
        }
        for event in received.drain(..) {
            self.on_event(connection, event, context, fx);
        }
        self.received = received;
        if let Err(error) = result {
            self.on_protocol_error(connection, member, error, bytes, fx);
        }
    }

    #[cold]
    #[inline(never)]
    fn on_protocol_error(
        &mut self,
        connection: ConnectionId,
        member: Option<u64>,
        error: PeerError,
        bytes: &[u8],
        fx: &mut Effects,
    ) {
        let reason = if let (PeerError::Magic, Some(member)) = (error, member) {
            // An accepted connection gets this far only with the right magic, so this one was dialed.
            let url = self.peers.get(&member).and_then(|peer| peer.urls.get(peer.url_next));
            self.warnings.on_other_service(self.now_us, member, url, bytes, fx)
        } else if let PeerError::Version { min, max } = error {
            self.warnings.on_other_protocol(self.now_us, (min, max), fx)
        } else {
            let mut fields = vec![("error", json!(error.to_string()))];
            fields.extend(member.map(|member| ("remote-peer-id", hex_id(member))));
            let message = "closing a peer connection after a protocol error; check the network \
                           and any proxy between the members";
            self.warnings.warn(self.now_us, message, fields, fx);
            "the peer protocol was violated"
        };
        if let Some(link) = self.links.get_mut(&connection) {
            link.close_reason = Some(reason);
        }
        self.flush_link(connection, fx);
        self.close(connection, fx);
    }

    /// Sends a message on a member's Raft connection.
    ///
    /// # Errors
    /// The connection is not open, or its send queue is full.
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

    /// Sends a message on a specific connection.
    ///
    /// # Errors
    /// As for [`Peers::send`].
    pub fn send_on(
        &mut self,
        connection: ConnectionId,
        message: &PeerMessage,
    ) -> Result<(), SendError> {
        self.send_as(self.group.unwrap_or(0), connection, message)
    }

    /// Sends a message of `group` on a specific connection.
    pub(super) fn send_as(
        &mut self,
        group: u64,
        connection: ConnectionId,
        message: &PeerMessage,
    ) -> Result<(), SendError> {
        let link = self.links.get_mut(&connection).ok_or(SendError::NotOpen)?;
        if !matches!(link.phase, Phase::Open) {
            return Err(SendError::NotOpen);
        }
        link.peer.send(group, message)?;
        self.touch(connection);
        Ok(())
    }

    /// Records that the kernel accepted `size_bytes` of a connection's output.
    pub fn on_transmitted(&mut self, connection: ConnectionId, size_bytes: usize) {
        let Some(link) = self.links.get_mut(&connection) else { return };
        assert!(size_bytes <= link.unsent_bytes);
        // Output can be waiting only if the limit was reached.
        let was_full = UNSENT_BYTES_MAX <= link.unsent_bytes;
        link.unsent_bytes -= size_bytes;
        if was_full {
            self.touch(connection);
        }
    }

    /// Marks a connection for the next `flush`.
    pub(super) fn touch(&mut self, connection: ConnectionId) {
        if !self.touched.contains(&connection) {
            self.touched.push(connection);
        }
    }

    /// Hands pending output to the driver, up to each connection's limit.
    pub fn flush(&mut self, fx: &mut Effects) {
        while !self.touched.is_empty() {
            let mut touched = std::mem::take(&mut self.touched);
            touched.sort_unstable();
            for connection in touched.drain(..) {
                self.flush_link(connection, fx);
            }
            if self.touched.is_empty() {
                // No link was marked during the flush, so the allocation can be reused.
                return self.touched = touched;
            }
        }
    }

    pub(super) fn flush_link(&mut self, connection: ConnectionId, fx: &mut Effects) {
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

    /// The traffic counts of a member, if it is known.
    fn traffic(&mut self, member: Option<u64>) -> Option<&mut Traffic> {
        self.peers.get_mut(&member?).map(|peer| &mut peer.traffic)
    }
}
