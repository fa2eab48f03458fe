//! The state of one connection to another member, from its first bytes through the handshake to
//! normal traffic. On an accepted connection, the first bytes show whether the other end speaks the
//! member-to-member protocol at all.
//!
//! Invariants:
//! - The I/O layer holds a bounded number of unsent bytes for the connection.
//! - The handshake records the peer's identity in the WAL. Until that record is durable, received
//!   messages are held back and the socket is not read.

use net::peer::{Event, Hello, PeerConnection, PeerMessage, Purpose};

use super::copies::Process;
use super::liveness::Liveness;
use crate::effect::{Effect, Effects};
use crate::ids::{ConnectionId, CoreId, DialId};
use crate::limits::UNSENT_BYTES_MAX;

#[derive(Debug)]
pub(super) struct Link {
    /// The peer's member ID, once it is known.
    pub member: Option<u64>,
    pub purpose: Purpose,
    /// The dial that made the connection, unless it was accepted.
    pub dial: Option<DialId>,
    /// The peer's process, once its hello has passed.
    pub process: Option<Process>,
    pub peer: PeerConnection,
    pub phase: Phase,
    pub opened_us: u64,
    pub received_us: u64,
    pub unsent_bytes: usize,
    pub liveness: Liveness,
    /// Why this member closes the connection, for the log.
    pub close_reason: Option<&'static str>,
}

#[derive(Debug)]
pub(super) enum Phase {
    /// Accepted, but too few bytes have arrived to detect the protocol.
    Sniffing(Vec<u8>),
    /// The connection is for another keyspace and moves to its core at the end of the step.
    HandingOver {
        /// The core that owns that keyspace.
        to: CoreId,
        /// The bytes received so far.
        bytes: Vec<u8>,
    },
    /// Waiting for the peer's hello.
    Handshake,
    /// This hello waits for a check of the peer's URLs (`copies.rs`).
    Checking(Box<Hello>),
    /// Waiting for the record of the peer's identity to become durable.
    Recording {
        /// The number of the WAL metadata record.
        record: u64,
        /// The peer's hello.
        hello: Box<Hello>,
        /// The messages received since the hello.
        held: Vec<Event>,
    },
    Open,
}

impl Link {
    pub fn accepted(now_us: u64) -> Link {
        Link {
            member: None,
            purpose: Purpose::Raft,
            dial: None,
            process: None,
            peer: PeerConnection::acceptor(),
            phase: Phase::Sniffing(Vec::new()),
            opened_us: now_us,
            received_us: now_us,
            unsent_bytes: 0,
            liveness: Liveness::default(),
            close_reason: None,
        }
    }

    pub fn dialed(
        dial: DialId,
        member: u64,
        purpose: Purpose,
        peer: PeerConnection,
        now_us: u64,
    ) -> Link {
        Link {
            member: Some(member),
            purpose,
            dial: Some(dial),
            process: None,
            peer,
            phase: Phase::Handshake,
            opened_us: now_us,
            received_us: now_us,
            unsent_bytes: 0,
            liveness: Liveness::default(),
            close_reason: None,
        }
    }

    pub fn is_dialed(&self) -> bool {
        self.dial.is_some()
    }

    pub fn is_checking(&self) -> bool {
        matches!(self.phase, Phase::Checking(_))
    }

    pub fn is_open(&self) -> bool {
        matches!(self.phase, Phase::Open)
    }

    /// Whether `message` is allowed on this connection. A snapshot connection carries only snapshot
    /// messages.
    pub fn expects(&self, message: &PeerMessage) -> bool {
        let is_snapshot = matches!(
            message,
            PeerMessage::MetaRequest
                | PeerMessage::Meta { .. }
                | PeerMessage::PageRequest { .. }
                | PeerMessage::Pages { .. }
        );
        is_snapshot || self.purpose == Purpose::Raft
    }

    /// Hands frames to the driver, up to the limit on unsent bytes. Returns the number of bytes.
    pub fn flush(&mut self, connection: ConnectionId, fx: &mut Effects) -> u64 {
        let before = self.unsent_bytes;
        while self.unsent_bytes < UNSENT_BYTES_MAX && self.peer.has_output() {
            let empty = fx.spare_outputs.pop().unwrap_or_default();
            let bytes = self.peer.take_frame(empty).expect("the connection has output");
            assert!(!bytes.is_empty());
            self.unsent_bytes += bytes.len();
            fx.push(Effect::Transmit { connection, bytes });
        }
        (self.unsent_bytes - before) as u64
    }
}
