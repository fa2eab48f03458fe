//! Buffers a replica's metric updates and publishes them to its thread's `Metrics`. The buffer is
//! needed because the code that records an update has no access to `Metrics`.
//!
//! This module also counts and times snapshot transfers. A transfer begins with the receiver's
//! first request for pages, and may span several connections. It ends when the receiver has
//! installed the snapshot or has been silent for too long (`ABANDONED_US`).
//!
//! Invariants:
//! - Each update is published exactly once, at the end of the current pass of the event loop.
//! - Memory is bounded by the number of metrics and the number of members.

use std::collections::BTreeMap;

use api::{Reject, Response, ResponseOp, TxnResponse};
use raft::{RaftNode, ReplicaId};

use crate::call::{MemberChangeKind, Unavailable};
use crate::metrics::peer::{PeerHistogram, PeerScalar};
use crate::metrics::{Histogram, Metrics, Scalar};

/// A transfer that is silent for this long has failed. A receiver that only lost its connection
/// returns sooner.
const ABANDONED_US: u64 = 15_000_000;

/// Metric updates that are not yet published.
#[derive(Debug, Default)]
pub(crate) struct PendingCounters {
    scalars: Vec<(Scalar, u64)>,
    durations: Vec<(Histogram, u64)>,
    peer_updates: Vec<(u64, PeerUpdate)>,
    /// Outgoing snapshots, by receiver.
    sends: BTreeMap<u64, Send>,
    /// The sender and start time of the incoming snapshot.
    receiving: Option<(u64, u64)>,
    /// When each member was sent its last heartbeat in this term.
    heartbeats: BTreeMap<u64, u64>,
    /// The last known leader.
    leader: Option<ReplicaId>,
    /// What the source thread of a standby has measured last.
    pub standby_lag_us: u64,
    /// Until when that thread's report counts, that linearizable reads succeed.
    pub standby_current_until_us: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PeerUpdate {
    Add(PeerScalar),
    Set(PeerScalar, u64),
    Took(PeerHistogram, u64),
}

#[derive(Clone, Copy, Debug)]
struct Send {
    started_us: u64,
    active_us: u64,
    /// The snapshot's index. The transfer is complete once the receiver's log reaches it.
    index: u64,
}

impl PendingCounters {
    /// Whether there is nothing to publish.
    fn is_empty(&self) -> bool {
        self.scalars.is_empty()
            && self.durations.is_empty()
            && self.peer_updates.is_empty()
            && self.sends.is_empty()
    }

    /// Increments a counter.
    pub fn count(&mut self, scalar: Scalar) {
        match self.scalars.iter_mut().find(|(known, _)| *known == scalar) {
            Some((_, n)) => *n += 1,
            None => self.scalars.push((scalar, 1)),
        }
    }

    /// Records a duration in a histogram.
    pub fn observe_us(&mut self, histogram: Histogram, us: u64) {
        self.durations.push((histogram, us));
    }

    /// Records a heartbeat sent to `member`. As in etcd, it counts as late after two intervals.
    #[inline(never)]
    pub fn on_heartbeat(&mut self, member: u64, now_us: u64, interval_us: u64) {
        let last_us = self.heartbeats.insert(member, now_us);
        if last_us.is_some_and(|last_us| last_us + 2 * interval_us < now_us) {
            self.count(Scalar::HeartbeatFailures);
        }
    }

    /// Resets the heartbeat times after a change of term, role or leader. As in etcd, a leader
    /// change is counted when the new leader is known.
    pub fn on_role_change(&mut self, leader: Option<ReplicaId>) {
        self.heartbeats.clear();
        if leader.is_some() && leader != self.leader {
            self.count(Scalar::LeaderChanges);
        }
        self.leader = leader;
    }

    /// Counts a client's proposal that failed.
    pub fn on_proposal_failed(&mut self) {
        self.count(Scalar::ProposalsFailed);
    }

    /// Counts a refused learner promotion.
    pub fn on_promotion_refused(&mut self, why: Unavailable) {
        self.count(match why {
            Unavailable::LearnerNotReady => Scalar::PromotionsNotReady,
            Unavailable::NotEnoughStarted => Scalar::PromotionsNotEnoughStarted,
            _ => Scalar::PromotionsTimedOut,
        });
    }

    /// Counts a membership change that was applied or rejected.
    pub fn on_change_applied(&mut self, kind: MemberChangeKind, response: &Response) {
        if !matches!(kind, MemberChangeKind::Promoted { .. }) {
            return;
        }
        self.count(match response {
            Response::Rejected { reject: Reject::MemberNotLearner, .. } => {
                Scalar::PromotionsNotLearner
            }
            Response::Rejected { .. } => Scalar::PromotionsUnknown,
            _ => Scalar::Promotions,
        });
    }

    /// Records that `member` requested pages of the checkpoint at `index`.
    pub fn on_pages_requested(&mut self, member: u64, index: u64, now_us: u64) {
        let of_peers = &mut self.peer_updates;
        let send = self.sends.entry(member).or_insert_with(|| {
            of_peers.push((member, PeerUpdate::Set(PeerScalar::SnapshotSendInflights, 1)));
            Send { started_us: now_us, active_us: now_us, index }
        });
        (send.active_us, send.index) = (now_us, index);
    }

    /// Ends the outgoing transfers that completed or were abandoned. `matched` gives a member's
    /// match index.
    pub fn settle_sends(&mut self, now_us: u64, matched: impl Fn(u64) -> u64) {
        let of_peers = &mut self.peer_updates;
        self.sends.retain(|member, send| {
            let is_done = send.index <= matched(*member);
            let is_over = is_done || send.active_us + ABANDONED_US <= now_us;
            if is_done {
                let took_us = now_us - send.started_us;
                of_peers.push((*member, PeerUpdate::Add(PeerScalar::SnapshotSendSuccess)));
                of_peers.push((*member, PeerUpdate::Took(PeerHistogram::SnapshotSend, took_us)));
            } else if is_over {
                of_peers.push((*member, PeerUpdate::Add(PeerScalar::SnapshotSendFailures)));
            }
            if is_over {
                of_peers.push((*member, PeerUpdate::Set(PeerScalar::SnapshotSendInflights, 0)));
            }
            !is_over
        });
    }

    /// Records that this member began to fetch a snapshot.
    pub fn on_receive_begun(&mut self, from: u64, now_us: u64) {
        self.receiving = Some((from, now_us));
        self.peer_updates.push((from, PeerUpdate::Set(PeerScalar::SnapshotReceiveInflights, 1)));
    }

    /// Records that the incoming snapshot failed.
    pub fn on_receive_failed(&mut self) {
        if let Some(from) = self.end_receive() {
            self.peer_updates.push((from, PeerUpdate::Add(PeerScalar::SnapshotReceiveFailures)));
        }
    }

    /// Records that the incoming snapshot is no longer needed.
    pub fn on_receive_dropped(&mut self) {
        self.end_receive();
    }

    /// Records that the incoming snapshot was installed.
    pub fn on_receive_installed(&mut self, now_us: u64) {
        let Some((_, started_us)) = self.receiving else { return };
        let from = self.end_receive().expect("there is one");
        let took = PeerUpdate::Took(PeerHistogram::SnapshotReceive, now_us - started_us);
        self.peer_updates.push((from, PeerUpdate::Add(PeerScalar::SnapshotReceiveSuccess)));
        self.peer_updates.push((from, took));
        self.observe_us(Histogram::SnapshotSave, now_us - started_us);
    }

    fn end_receive(&mut self) -> Option<u64> {
        let (from, _) = self.receiving.take()?;
        self.peer_updates.push((from, PeerUpdate::Set(PeerScalar::SnapshotReceiveInflights, 0)));
        Some(from)
    }

    /// Moves all updates into `metrics`.
    fn publish(&mut self, metrics: &mut Metrics) {
        for (scalar, n) in self.scalars.drain(..) {
            metrics.add(scalar, n);
        }
        for (histogram, us) in self.durations.drain(..) {
            metrics.observe(histogram, us);
        }
        for (member, figure) in self.peer_updates.drain(..) {
            match figure {
                PeerUpdate::Add(scalar) => metrics.add_for_peer(member, scalar, 1),
                PeerUpdate::Set(scalar, value) => metrics.set_for_peer(member, scalar, value),
                PeerUpdate::Took(histogram, us) => {
                    metrics.observe_for_peer_us(member, histogram, us)
                }
            }
        }
    }

    /// Moves what the step counted into the metrics.
    #[inline]
    pub fn flush(&mut self, raft: &RaftNode, now_us: u64, metrics: &mut Metrics) {
        if !self.is_empty() {
            self.settle_and_publish(raft, now_us, metrics);
        }
    }

    #[inline(never)]
    fn settle_and_publish(&mut self, raft: &RaftNode, now_us: u64, metrics: &mut Metrics) {
        if !self.sends.is_empty() {
            let status = raft.status();
            self.settle_sends(now_us, |member| {
                let peer = status.peers.iter().find(|peer| peer.id.0 == member);
                peer.map_or(0, |peer| peer.matched.0)
            });
        }
        self.publish(metrics);
    }
}

/// Counts a transaction's puts, deletes and ranges.
pub(crate) fn count_operations(txn: &TxnResponse, metrics: &mut Metrics) {
    for response in &txn.responses {
        match response {
            ResponseOp::Put(_) => metrics.add(Scalar::Puts, 1),
            ResponseOp::DeleteRange(_) => metrics.add(Scalar::Deletes, 1),
            ResponseOp::Range(_) => metrics.add(Scalar::Ranges, 1),
            ResponseOp::Txn(nested) => count_operations(nested, metrics),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(metrics: &Metrics, line: &str) -> Option<String> {
        let text = crate::metrics::render_one(metrics);
        let found = text.lines().find_map(|found| found.strip_prefix(line));
        found.map(|rest| rest.trim().to_owned())
    }

    #[test]
    fn a_change_of_the_leader_is_counted_once_whatever_roles_are_between() {
        let (mut metrics, mut counters) = (Metrics::new(0), PendingCounters::default());
        let [first, second] = [1, 2].map(|id| Some(ReplicaId(id)));
        // An election, a new term under the same leader, a transfer.
        for leader in [None, None, first, first, None, None, second] {
            counters.on_role_change(leader);
        }
        counters.publish(&mut metrics);
        let changes = value(&metrics, "etcd_server_leader_changes_seen_total ");
        assert_eq!(changes.as_deref(), Some("2"));
    }

    #[test]
    fn a_snapshot_is_counted_once_however_many_requests_it_takes() {
        let mut metrics = Metrics::new(0);
        metrics.set_peers(&[7]);
        let mut counters = PendingCounters::default();
        for now_us in [1_000_000, 2_000_000, 9_000_000] {
            counters.on_pages_requested(7, 50, now_us);
            counters.settle_sends(now_us, |_| 49);
        }
        counters.publish(&mut metrics);
        let send = |metrics: &Metrics, name: &str| {
            value(metrics, &format!("etcd_network_snapshot_send_{name}{{To=\"7\"}}"))
        };
        assert_eq!(send(&metrics, "inflights_total").as_deref(), Some("1"));
        counters.settle_sends(9_500_000, |_| 50);
        counters.settle_sends(9_600_000, |_| 51);
        counters.publish(&mut metrics);
        assert_eq!(send(&metrics, "inflights_total").as_deref(), Some("0"));
        assert_eq!(send(&metrics, "success").as_deref(), Some("1"));
        assert_eq!(send(&metrics, "failures").as_deref(), Some("0"));
        assert_eq!(send(&metrics, "total_duration_seconds_sum").as_deref(), Some("8.5"));
        // A transfer whose receiver goes silent has failed.
        counters.on_pages_requested(7, 90, 10_000_000);
        counters.settle_sends(10_000_000 + ABANDONED_US - 1, |_| 51);
        counters.publish(&mut metrics);
        assert_eq!(send(&metrics, "failures").as_deref(), Some("0"));
        counters.settle_sends(10_000_000 + ABANDONED_US, |_| 51);
        counters.publish(&mut metrics);
        assert_eq!(send(&metrics, "failures").as_deref(), Some("1"));
        assert_eq!(send(&metrics, "total_duration_seconds_count").as_deref(), Some("1"));
    }

    #[test]
    fn a_received_snapshot_is_counted_as_failed_dropped_or_installed() {
        let mut metrics = Metrics::new(0);
        metrics.set_peers(&[7]);
        let mut counters = PendingCounters::default();
        counters.on_receive_begun(7, 1_000_000);
        counters.on_receive_failed();
        counters.on_receive_failed();
        counters.on_receive_begun(7, 2_000_000);
        counters.on_receive_dropped();
        counters.on_receive_begun(7, 3_000_000);
        counters.on_receive_installed(5_000_000);
        counters.on_receive_installed(6_000_000);
        counters.publish(&mut metrics);
        let receive = |name: &str| {
            value(&metrics, &format!("etcd_network_snapshot_receive_{name}{{From=\"7\"}}"))
        };
        assert_eq!(receive("failures").as_deref(), Some("1"));
        assert_eq!(receive("success").as_deref(), Some("1"));
        assert_eq!(receive("inflights_total").as_deref(), Some("0"));
        assert_eq!(receive("total_duration_seconds_sum").as_deref(), Some("2"));
    }

    #[test]
    fn a_heartbeat_is_late_after_two_intervals() {
        let mut counters = PendingCounters::default();
        for (member, now_us) in [(7, 0), (7, 200), (8, 900), (7, 401)] {
            counters.on_heartbeat(member, now_us, 100);
        }
        assert_eq!(counters.scalars, [(Scalar::HeartbeatFailures, 1)]);
        counters.on_role_change(None);
        counters.on_heartbeat(7, 9_000, 100);
        assert_eq!(counters.scalars, [(Scalar::HeartbeatFailures, 1)]);
    }

    #[test]
    fn promotions_are_counted_by_their_reason() {
        let mut metrics = Metrics::new(0);
        let mut counters = PendingCounters::default();
        counters.on_promotion_refused(Unavailable::LearnerNotReady);
        counters.on_promotion_refused(Unavailable::LearnerNotReady);
        let rejected = |reject| Response::Rejected { revision: 1, reject };
        let kind = MemberChangeKind::Promoted { id: 2 };
        counters.on_change_applied(kind, &rejected(Reject::MemberNotLearner));
        counters.on_change_applied(kind, &Response::Done { revision: 1 });
        counters.on_change_applied(MemberChangeKind::Removed, &Response::Done { revision: 1 });
        counters.publish(&mut metrics);
        assert_eq!(metrics.value(Scalar::Promotions), 1);
        assert_eq!(metrics.value(Scalar::PromotionsNotLearner), 1);
        let not_ready = "etcd_server_learner_promote_failures{Reason=\"etcdserver: can only \
                         promote a learner member which is in sync with leader\"}";
        assert_eq!(value(&metrics, not_ready).as_deref(), Some("2"));
    }
}
