//! What this member knows about one peer: its URLs, its connection, its dial backoff, and the
//! identity that is recorded for it in the WAL.

use api::random::Random;
use net::peer::Watermark;

use super::reachability::Reachability;
use super::traffic::{TimedHeartbeat, Traffic};
use crate::ids::{ConnectionId, DialId};

/// The backoff after the first failed dial.
const BACKOFF_US_MIN: u64 = 50_000;

/// The maximum backoff.
const BACKOFF_US_MAX: u64 = 1_000_000;

/// Identifies a peer's data directory and one start of its process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PeerIdentity {
    pub birth_id: u64,
    pub incarnation: u64,
}

/// What this member knows about one peer.
#[derive(Debug, Default)]
pub(super) struct Peer {
    pub urls: Vec<String>,
    /// The index of the URL to dial next.
    pub url_next: usize,
    /// Whether the peer is in the configuration.
    pub is_member: bool,
    pub identity: Option<PeerIdentity>,
    /// The last watermark that the peer sent. It is stored in the same record as `identity`.
    pub watermark: Watermark,
    /// The number of the WAL metadata record that holds `identity`.
    pub record: u64,
    /// The record may have been lost, so it is rewritten at the next hello.
    pub is_record_stale: bool,
    /// The open Raft connection.
    pub link: Option<ConnectionId>,
    /// The dial or outbound handshake in progress.
    pub dialing: Option<Dialing>,
    pub redial_at_us: u64,
    pub backoff_us: u64,
    /// The connection was lost, and the peer has neither reconnected nor been reported as gone.
    pub is_link_lost: bool,
    pub reachability: Reachability,
    pub traffic: Traffic,
    /// The published value of the "connected" gauge, or `None` if it must be published again.
    pub published_active: Option<bool>,
    pub timed_heartbeat: Option<TimedHeartbeat>,
}

/// The stage of an outbound connection attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Dialing {
    Dial(DialId),
    Handshake(ConnectionId),
}

impl Peer {
    /// The furthest watermark that the peer is known to have reached.
    pub fn witnessed(&self) -> Watermark {
        match self.identity {
            Some(PeerIdentity { incarnation, .. }) if self.watermark.incarnation < incarnation => {
                Watermark { incarnation, start_id: 0, ..self.watermark }
            }
            _ => self.watermark,
        }
    }

    /// Schedules the next dial after a failure, with jitter, and moves on to the next URL.
    pub fn back_off(&mut self, now_us: u64, random: &mut Random) {
        self.backoff_us = (2 * self.backoff_us).clamp(BACKOFF_US_MIN, BACKOFF_US_MAX);
        self.redial_at_us = now_us + self.backoff_us / 2 + random.bits() % (self.backoff_us / 2);
        self.url_next = (self.url_next + 1) % self.urls.len().max(1);
    }

    pub fn wants_dial(&self) -> bool {
        self.is_member && self.link.is_none() && self.dialing.is_none() && !self.urls.is_empty()
    }
}

/// Encodes the WAL metadata record for a peer: its data-directory ID, incarnation and watermark.
pub(super) fn encode_peer_record(identity: PeerIdentity, watermark: Watermark) -> Vec<u8> {
    [
        &identity.birth_id.to_le_bytes()[..],
        &identity.incarnation.to_le_bytes(),
        &watermark.to_bytes(),
    ]
    .concat()
}

/// Decodes the WAL metadata record for a peer. Release 0.1 wrote it without a watermark.
pub(super) fn decode_peer_record(value: &[u8]) -> (Option<PeerIdentity>, Watermark) {
    let ([birth_id, incarnation, rest @ ..], _) = value.as_chunks() else {
        return (None, Watermark::default());
    };
    let [birth_id, incarnation] = [birth_id, incarnation].map(|word| u64::from_le_bytes(*word));
    let watermark = rest.as_flattened().first_chunk().map(Watermark::from_bytes);
    (Some(PeerIdentity { birth_id, incarnation }), watermark.unwrap_or_default())
}
