//! Accumulates one peer's traffic counts and heartbeat round trips, and publishes them as metrics.
//!
//! Invariants:
//! - Counts accumulate during one pass of the event loop. At the end of the pass they are published
//!   and reset.
//! - At most one heartbeat per peer is timed at a time.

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
    pub round: u64,
    pub sent_us: u64,
}

/// A timed heartbeat without a response for this long counts as lost.
pub(super) const ROUND_TRIP_US_MAX: u64 = 5_000_000;

impl Traffic {
    /// Adds the counts to the metrics of `member` and resets them.
    #[inline]
    pub fn publish(&mut self, member: u64, metrics: &mut Metrics) {
        if *self == Traffic::default() {
            return;
        }
        let traffic = std::mem::take(self);
        for (scalar, n) in [
            (PeerScalar::SentBytes, traffic.sent_bytes),
            (PeerScalar::SentFailures, traffic.sent_failures),
            (PeerScalar::ReceivedBytes, traffic.received_bytes),
            (PeerScalar::ReceivedFailures, traffic.received_failures),
            (PeerScalar::Disconnects, traffic.disconnects),
        ] {
            if 0 < n {
                metrics.add_for_peer(member, scalar, n);
            }
        }
        if let Some(us) = traffic.round_trip_us {
            metrics.observe_for_peer_us(member, PeerHistogram::RoundTrip, us);
        }
    }
}
