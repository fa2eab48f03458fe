//! Metrics per peer: traffic, round-trip time and snapshots. They are kept in a fixed table within
//! an event-loop thread's array of metric counters, with one slot per peer.
//!
//! Invariants:
//! - A peer keeps its slot until it leaves the cluster. The slot is then zeroed.
//! - Peers that do not fit in the table are not counted.
//! - Names and labels are etcd's, with member IDs in hexadecimal.

use std::fmt::Write;

use super::begin_family;
use crate::metrics::counters::Counters;
use crate::metrics::histogram::{self, Unit};

/// The maximum number of peers that have metrics.
const SLOTS: usize = 16;
/// The number of counters in a slot. A slot holds the member ID (0 if the slot is free), one
/// counter per [`PeerScalar`], and the histograms.
const PER_SLOT: usize = histogram_start(HISTOGRAMS.len());
/// The number of counters in the table.
pub(crate) const COUNTERS: usize = SLOTS * PER_SLOT;

/// A counter or gauge that is kept per peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerScalar {
    /// 1 if the peer is connected, otherwise 0.
    Active,
    /// Connections to the peer that closed.
    Disconnects,
    /// Bytes handed to the driver for the peer.
    SentBytes,
    /// Messages that could not be sent.
    SentFailures,
    /// Bytes received from the peer.
    ReceivedBytes,
    /// Connections closed because of a protocol error.
    ReceivedFailures,
    /// Snapshots sent to the peer.
    SnapshotSendSuccess,
    /// Snapshot sends that failed.
    SnapshotSendFailures,
    /// Snapshot sends in progress.
    SnapshotSendInflights,
    /// Snapshots received from the peer.
    SnapshotReceiveSuccess,
    /// Snapshot receives that failed.
    SnapshotReceiveFailures,
    /// Snapshot receives in progress.
    SnapshotReceiveInflights,
}

/// A histogram that is kept per peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerHistogram {
    /// The time from a heartbeat to its response.
    RoundTrip,
    /// The time to send a snapshot.
    SnapshotSend,
    /// The time to receive and install a snapshot.
    SnapshotReceive,
}

struct Buckets {
    label: Label,
    name: &'static str,
    help: &'static str,
    /// The first bucket bound. Each further bound is twice the previous one.
    start_us: u64,
    count: usize,
}

/// In the order of `PeerHistogram`, with etcd's buckets.
const HISTOGRAMS: &[Buckets] = &[
    Buckets {
        label: Label::To,
        name: "peer_round_trip_time_seconds",
        help: "The time from sending a heartbeat to a peer until its response arrives.",
        start_us: 100,
        count: 16,
    },
    Buckets {
        label: Label::To,
        name: "snapshot_send_total_duration_seconds",
        help: "The time from a peer's first request for a snapshot until it has installed it.",
        start_us: 100_000,
        count: 10,
    },
    Buckets {
        label: Label::From,
        name: "snapshot_receive_total_duration_seconds",
        help: "The time to fetch a snapshot from a peer and install it.",
        start_us: 100_000,
        count: 10,
    },
];

/// The offset of a histogram in a slot. For `HISTOGRAMS.len()` this is the size of a slot.
const fn histogram_start(histogram: usize) -> usize {
    let mut start = 1 + FAMILIES.len();
    let mut before = 0;
    while before < histogram {
        start += HISTOGRAMS[before].count + 2;
        before += 1;
    }
    start
}

/// The labels that name the peer.
enum Label {
    LocalAndRemote,
    To,
    From,
}

impl Label {
    /// The labels for `member`, including the braces.
    fn render(&self, own_id: u64, member: u64) -> String {
        match self {
            Label::LocalAndRemote => format!("{{Local=\"{own_id:x}\",Remote=\"{member:x}\"}}"),
            Label::To => format!("{{To=\"{member:x}\"}}"),
            Label::From => format!("{{From=\"{member:x}\"}}"),
        }
    }
}

/// In the order of `PeerScalar`: type, label, name, help.
const FAMILIES: &[(&str, Label, &str, &str)] = &[
    ("gauge", Label::LocalAndRemote, "active_peers", "1 if the peer is connected, otherwise 0."),
    (
        "counter",
        Label::LocalAndRemote,
        "disconnected_peers_total",
        "Times that the connection to a peer was lost.",
    ),
    ("counter", Label::To, "peer_sent_bytes_total", "Bytes sent to a peer."),
    (
        "counter",
        Label::To,
        "peer_sent_failures_total",
        "Messages not sent to a peer because it was disconnected or its queue was full.",
    ),
    ("counter", Label::From, "peer_received_bytes_total", "Bytes received from a peer."),
    (
        "counter",
        Label::From,
        "peer_received_failures_total",
        "Connections to a peer that were closed after a protocol error.",
    ),
    ("counter", Label::To, "snapshot_send_success", "Snapshots sent to a peer."),
    (
        "counter",
        Label::To,
        "snapshot_send_failures",
        "Snapshots that a peer started to fetch and did not finish.",
    ),
    (
        "gauge",
        Label::To,
        "snapshot_send_inflights_total",
        "1 while a snapshot is being sent to a peer, otherwise 0.",
    ),
    (
        "counter",
        Label::From,
        "snapshot_receive_success",
        "Snapshots received from a peer and installed.",
    ),
    (
        "counter",
        Label::From,
        "snapshot_receive_failures",
        "Snapshots from a peer that were interrupted.",
    ),
    (
        "gauge",
        Label::From,
        "snapshot_receive_inflights_total",
        "1 while a snapshot is being received from a peer, otherwise 0.",
    ),
];

/// A view of the table within a core's counters.
pub(crate) struct PeerTable<'a> {
    counters: &'a Counters,
    /// The index of the table's first counter.
    start: usize,
}

impl<'a> PeerTable<'a> {
    pub fn new(counters: &'a Counters, start: usize) -> PeerTable<'a> {
        assert!(start + COUNTERS <= counters.count());
        PeerTable { counters, start }
    }

    /// Gives each of `members` a slot and frees all other slots. `members` must be sorted.
    pub fn set_members(&mut self, members: &[u64]) {
        assert!(members.is_sorted());
        for slot in self.slots() {
            if members.binary_search(&self.counters.get(slot)).is_err() {
                (slot..slot + PER_SLOT).for_each(|at| self.counters.set(at, 0));
            }
        }
        for member in members.iter().filter(|member| **member != 0) {
            if self.slot_of(*member).is_none()
                && let Some(free) = self.slot_of(0)
            {
                self.counters.set(free, *member);
            }
        }
    }

    /// Adds `n` to a metric, if the member has a slot.
    pub fn add(&mut self, member: u64, scalar: PeerScalar, n: u64) {
        assert!(member != 0);
        if let Some(slot) = self.slot_of(member) {
            self.counters.add(slot + 1 + scalar as usize, n);
        }
    }

    /// Sets a metric, if the member has a slot.
    pub fn set(&mut self, member: u64, scalar: PeerScalar, value: u64) {
        assert!(member != 0);
        if let Some(slot) = self.slot_of(member) {
            self.counters.set(slot + 1 + scalar as usize, value);
        }
    }

    /// Records a duration, if the member has a slot.
    pub fn observe_us(&mut self, member: u64, histogram: PeerHistogram, us: u64) {
        assert!(member != 0);
        let Some(slot) = self.slot_of(member) else { return };
        let start = slot + histogram_start(histogram as usize);
        let Buckets { start_us, count, .. } = HISTOGRAMS[histogram as usize];
        histogram::observe(
            self.counters,
            start,
            histogram::exponential_bounds(start_us, count),
            us,
            1,
        );
    }

    /// The index of each slot's first counter.
    fn slots(&self) -> impl Iterator<Item = usize> + use<> {
        (self.start..self.start + COUNTERS).step_by(PER_SLOT)
    }

    /// The slot of `member`. Member 0 finds a free slot.
    fn slot_of(&self, member: u64) -> Option<usize> {
        self.slots().find(|slot| self.counters.get(*slot) == member)
    }
}

/// Adds up the tables of all cores, for the peers in the first, which is the keyspace's owner's.
pub(crate) fn sum(tables: &[&[u64]]) -> Vec<u64> {
    let mut total = tables[0][..COUNTERS].to_vec();
    let slots = tables[1..].iter().flat_map(|table| table[..COUNTERS].chunks_exact(PER_SLOT));
    for slot in slots.filter(|slot| slot[0] != 0) {
        if let Some(same) = total.chunks_exact_mut(PER_SLOT).find(|same| same[0] == slot[0]) {
            same.iter_mut().zip(slot).skip(1).for_each(|(sum, n)| *sum = sum.wrapping_add(*n));
        }
    }
    total
}

/// Appends the peer metrics in a table to `text`.
pub(crate) fn render(text: &mut String, counters: &[u64], own_id: u64) {
    assert!(counters.len() == COUNTERS);
    let slots: Vec<_> = counters.chunks_exact(PER_SLOT).filter(|slot| slot[0] != 0).collect();
    let name = "etcd_network_known_peers";
    begin_family(text, name, "gauge", "1 for each other member of the cluster.");
    for slot in &slots {
        let _ = writeln!(text, "{name}{{Local=\"{own_id:x}\",Remote=\"{:x}\"}} 1", slot[0]);
    }
    for (n, (kind, label, name, help)) in FAMILIES.iter().enumerate() {
        let name = format!("etcd_network_{name}");
        begin_family(text, &name, kind, help);
        for slot in &slots {
            let (member, value) = (slot[0], slot[1 + n]);
            let _ = writeln!(text, "{name}{} {value}", label.render(own_id, member));
        }
    }
    for n in 0..HISTOGRAMS.len() {
        render_histogram(text, n, &slots, own_id);
    }
}

fn render_histogram(text: &mut String, histogram: usize, slots: &[&[u64]], own_id: u64) {
    let Buckets { label, name, help, start_us, count } = &HISTOGRAMS[histogram];
    let name = format!("etcd_network_{name}");
    begin_family(text, &name, "histogram", help);
    for slot in slots {
        let counters = &slot[histogram_start(histogram)..];
        let labels = label.render(own_id, slot[0]);
        let labels = labels.trim_matches(['{', '}']);
        let bounds_us = histogram::exponential_bounds(*start_us, *count);
        histogram::render(text, &name, labels, Unit::Seconds, bounds_us, |offset| counters[offset]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_keeps_its_metrics_until_it_leaves() {
        let counters = Counters::new(7 + COUNTERS);
        let mut table = PeerTable::new(&counters, 7);
        table.set_members(&[5, 9]);
        table.add(9, PeerScalar::SentBytes, 70);
        table.set(5, PeerScalar::Active, 1);
        // A reused slot starts at zero, and a member without a slot is ignored.
        table.set_members(&[3, 9]);
        table.add(5, PeerScalar::SentBytes, 1);
        let mut text = String::new();
        render(&mut text, &counters.snapshot()[7..], 0xabc);
        assert!(text.contains("\netcd_network_peer_sent_bytes_total{To=\"9\"} 70\n"), "{text}");
        assert!(text.contains("\netcd_network_peer_received_bytes_total{From=\"3\"} 0\n"));
        assert!(text.contains("\netcd_network_active_peers{Local=\"abc\",Remote=\"3\"} 0\n"));
        assert!(text.contains("\netcd_network_known_peers{Local=\"abc\",Remote=\"9\"} 1\n"));
        assert!(!text.contains("Remote=\"5\""), "{text}");
    }

    #[test]
    fn round_trips_fall_into_etcds_buckets() {
        let counters = Counters::new(COUNTERS);
        let mut table = PeerTable::new(&counters, 0);
        table.set_members(&[10]);
        for us in [90, 150, 60_000_000] {
            table.observe_us(10, PeerHistogram::RoundTrip, us);
            table.observe_us(11, PeerHistogram::RoundTrip, us);
        }
        let mut text = String::new();
        render(&mut text, &counters.snapshot(), 1);
        let name = "etcd_network_peer_round_trip_time_seconds";
        for (le, count) in [("0.0001", 1), ("0.0002", 2), ("3.2768", 2), ("+Inf", 3)] {
            let line = format!("{name}_bucket{{To=\"a\",le=\"{le}\"}} {count}\n");
            assert!(text.contains(&line), "{line} in {text}");
        }
        assert!(text.contains(&format!("{name}_sum{{To=\"a\"}} 60.00024\n")), "{text}");
        assert!(!text.contains("To=\"b\""));
    }

    #[test]
    fn members_beyond_the_table_are_not_counted() {
        let counters = Counters::new(COUNTERS);
        let mut table = PeerTable::new(&counters, 0);
        let members: Vec<u64> = (1..=SLOTS as u64 + 3).collect();
        table.set_members(&members);
        let counted = members.iter().filter(|member| table.slot_of(**member).is_some());
        assert_eq!(counted.count(), SLOTS);
        table.set_members(&[]);
        assert!(counters.snapshot().iter().all(|counter| *counter == 0));
    }
}
