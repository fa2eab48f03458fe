//! Counts the traffic to and from each peer, measures heartbeat round trips, and publishes both as
//! metrics.
//!
//! Invariants:
//! - Counts accumulate during a step and are reset when they are published at its end.
//! - At most one heartbeat per peer is timed at a time.

use super::Peers;
use crate::metrics::Metrics;
use crate::metrics::peer::{PeerHistogram, PeerScalar};

/// One peer's traffic since it was last published.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Traffic {
    pub sent_bytes: u64,
    pub sent_failures: u64,
    pub received_bytes: u64,
    pub received_failures: u64,
    pub disconnects: u64,
    /// The round-trip time of the timed heartbeat.
    pub round_trip_us: Option<u64>,
}

/// A heartbeat whose round trip is being measured.
#[derive(Clone, Copy, Debug)]
pub(super) struct TimedHeartbeat {
    round: u64,
    sent_us: u64,
}

impl Peers {
    /// Adds this step's traffic to the metrics.
    pub fn publish(&mut self, metrics: &mut Metrics) {
        if std::mem::take(&mut self.have_members_changed) {
            let members = self.peers.iter().filter(|(_, peer)| peer.is_member);
            let members: Vec<_> = members.map(|(member, _)| *member).collect();
            metrics.set_peers(&members);
            self.peers.values_mut().for_each(|peer| peer.published_active = None);
        }
        for (member, peer) in &mut self.peers {
            let is_active = peer.link.is_some();
            if peer.published_active != Some(is_active) {
                peer.published_active = Some(is_active);
                metrics.set_for_peer(*member, PeerScalar::Active, u64::from(is_active));
            }
            if peer.traffic == Traffic::default() {
                continue;
            }
            let traffic = std::mem::take(&mut peer.traffic);
            for (scalar, n) in [
                (PeerScalar::SentBytes, traffic.sent_bytes),
                (PeerScalar::SentFailures, traffic.sent_failures),
                (PeerScalar::ReceivedBytes, traffic.received_bytes),
                (PeerScalar::ReceivedFailures, traffic.received_failures),
                (PeerScalar::Disconnects, traffic.disconnects),
            ] {
                if 0 < n {
                    metrics.add_for_peer(*member, scalar, n);
                }
            }
            if let Some(us) = traffic.round_trip_us {
                metrics.observe_for_peer_us(*member, PeerHistogram::RoundTrip, us);
            }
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

    /// The traffic counts of a member, if it is known.
    pub(super) fn traffic(&mut self, member: Option<u64>) -> Option<&mut Traffic> {
        self.peers.get_mut(&member?).map(|peer| &mut peer.traffic)
    }
}

/// A timed heartbeat without a response for this long counts as lost.
const ROUND_TRIP_US_MAX: u64 = 5_000_000;
