//! What a replica counts where the core's metrics are out of reach, until the end of the step.
//!
//! Invariants: nothing is lost and nothing counted twice; what gathers is bounded by the kinds of
//! figures there are, and for transfers by the members that take part. A transfer of state is
//! counted once: it is under way from the first request for its pages until its receiver has it,
//! or until nothing is heard of it for a while, however many connections it needs.
//! Source: fact sheet of operations, section 4.

use std::collections::BTreeMap;

use api::{Reject, Response};
use raft::{RaftNode, ReplicaId};

use crate::call::{MemberChangeKind, Unavailable};
use crate::metrics::peer::{PeerHistogram, PeerScalar};
use crate::metrics::{Metrics, Scalar};

/// A transfer of which nothing was heard for so long has failed: a receiver that lost its connection
/// comes back sooner.
const ABANDONED_US: u64 = 15_000_000;

/// Figures on their way into the metrics.
#[derive(Debug, Default)]
pub(crate) struct PendingCounters {
    scalars: Vec<(Scalar, u64)>,
    peer_updates: Vec<(u64, PeerUpdate)>,
    /// To others: whom, and what is known of it.
    sends: BTreeMap<u64, Send>,
    /// To this member: from whom, and since when.
    receiving: Option<(u64, u64)>,
    /// When each member was sent its last heartbeat in this term.
    heartbeats: BTreeMap<u64, u64>,
    /// Who led when this was looked at last.
    leader: Option<ReplicaId>,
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
    /// Who has applied or logged this has the state.
    index: u64,
}

impl PendingCounters {
    /// Whether there is nothing to tell.
    fn is_empty(&self) -> bool {
        self.scalars.is_empty() && self.peer_updates.is_empty() && self.sends.is_empty()
    }

    /// One more.
    pub fn count(&mut self, scalar: Scalar) {
        match self.scalars.iter_mut().find(|(known, _)| *known == scalar) {
            Some((_, n)) => *n += 1,
            None => self.scalars.push((scalar, 1)),
        }
    }

    /// A leader's heartbeat leaves; after two intervals it is late, as etcd counts it.
    #[inline(never)]
    pub fn on_heartbeat(&mut self, member: u64, now_us: u64, interval_us: u64) {
        let last_us = self.heartbeats.insert(member, now_us);
        if last_us.is_some_and(|last_us| last_us + 2 * interval_us < now_us) {
            self.count(Scalar::HeartbeatFailures);
        }
    }

    /// Another term, another role in it or another leader: what was before is no measure. A change of the
    /// leader counts when the next one is known, as etcd counts it.
    pub fn on_role_change(&mut self, leader: Option<ReplicaId>) {
        self.heartbeats.clear();
        if leader.is_some() && leader != self.leader {
            self.count(Scalar::LeaderChanges);
        }
        self.leader = leader;
    }

    /// A proposal of a client came to nothing.
    pub fn on_proposal_failed(&mut self) {
        self.count(Scalar::ProposalsFailed);
    }

    /// A learner was to be promoted and is not.
    pub fn on_promotion_refused(&mut self, why: Unavailable) {
        self.count(match why {
            Unavailable::LearnerNotReady => Scalar::PromotionsNotReady,
            Unavailable::NotEnoughStarted => Scalar::PromotionsNotEnoughStarted,
            _ => Scalar::PromotionsTimedOut,
        });
    }

    /// A change of a member was applied, or refused at apply.
    pub fn on_change_applied(&mut self, kind: MemberChangeKind, response: &Response) {
        if kind != MemberChangeKind::Promoted {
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

    /// Pages of the checkpoint at `index` are asked for by a member.
    pub fn on_pages_requested(&mut self, member: u64, index: u64, now_us: u64) {
        let of_peers = &mut self.peer_updates;
        let send = self.sends.entry(member).or_insert_with(|| {
            of_peers.push((member, PeerUpdate::Set(PeerScalar::SnapshotSendInflights, 1)));
            Send { started_us: now_us, active_us: now_us, index }
        });
        (send.active_us, send.index) = (now_us, index);
    }

    /// Looks at what `matched` says that members have: their transfers are over, or abandoned.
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

    /// This member begins to fetch the state from another one.
    pub fn on_receive_begun(&mut self, from: u64, now_us: u64) {
        self.receiving = Some((from, now_us));
        self.peer_updates.push((from, PeerUpdate::Set(PeerScalar::SnapshotReceiveInflights, 1)));
    }

    /// It came to nothing.
    pub fn on_receive_failed(&mut self) {
        if let Some(from) = self.end_receive() {
            self.peer_updates.push((from, PeerUpdate::Add(PeerScalar::SnapshotReceiveFailures)));
        }
    }

    /// It is not needed any more.
    pub fn on_receive_dropped(&mut self) {
        self.end_receive();
    }

    /// It is in place.
    pub fn on_receive_installed(&mut self, now_us: u64) {
        let Some((_, started_us)) = self.receiving else { return };
        let from = self.end_receive().expect("there is one");
        let took = PeerUpdate::Took(PeerHistogram::SnapshotReceive, now_us - started_us);
        self.peer_updates.push((from, PeerUpdate::Add(PeerScalar::SnapshotReceiveSuccess)));
        self.peer_updates.push((from, took));
    }

    fn end_receive(&mut self) -> Option<u64> {
        let (from, _) = self.receiving.take()?;
        self.peer_updates.push((from, PeerUpdate::Set(PeerScalar::SnapshotReceiveInflights, 0)));
        Some(from)
    }

    /// Hands everything over.
    fn publish(&mut self, metrics: &mut Metrics) {
        for (scalar, n) in self.scalars.drain(..) {
            metrics.add(scalar, n);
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

#[cfg(test)]
mod tests {
    use super::*;

    fn value(metrics: &Metrics, line: &str) -> Option<String> {
        let identity = crate::metrics::Identity {
            member_id: 1,
            server_version: "3.7.0",
            methods: &[],
            process: "",
        };
        let text = crate::metrics::render(&[metrics.counters().snapshot()], &identity);
        let found = text.lines().find_map(|found| found.strip_prefix(line));
        found.map(|rest| rest.trim().to_owned())
    }

    #[test]
    fn a_change_of_the_leader_is_counted_once_whatever_roles_are_between() {
        let (mut metrics, mut figures) = (Metrics::new(0), PendingCounters::default());
        let [first, second] = [1, 2].map(|id| Some(ReplicaId(id)));
        // An election, a new term under the same leader, a transfer.
        for leader in [None, None, first, first, None, None, second] {
            figures.on_role_change(leader);
        }
        figures.publish(&mut metrics);
        let changes = value(&metrics, "etcd_server_leader_changes_seen_total ");
        assert_eq!(changes.as_deref(), Some("2"));
    }

    #[test]
    fn a_snapshot_is_counted_once_however_many_requests_it_takes() {
        let mut metrics = Metrics::new(0);
        metrics.set_peers(&[7]);
        let mut figures = PendingCounters::default();
        for now_us in [1_000_000, 2_000_000, 9_000_000] {
            figures.on_pages_requested(7, 50, now_us);
            figures.settle_sends(now_us, |_| 49);
        }
        figures.publish(&mut metrics);
        let send = |metrics: &Metrics, name: &str| {
            value(metrics, &format!("etcd_network_snapshot_send_{name}{{To=\"7\"}}"))
        };
        assert_eq!(send(&metrics, "inflights_total").as_deref(), Some("1"));
        figures.settle_sends(9_500_000, |_| 50);
        figures.settle_sends(9_600_000, |_| 51);
        figures.publish(&mut metrics);
        assert_eq!(send(&metrics, "inflights_total").as_deref(), Some("0"));
        assert_eq!(send(&metrics, "success").as_deref(), Some("1"));
        assert_eq!(send(&metrics, "failures").as_deref(), Some("0"));
        assert_eq!(send(&metrics, "total_duration_seconds_sum").as_deref(), Some("8.5"));
        // One that goes silent has failed.
        figures.on_pages_requested(7, 90, 10_000_000);
        figures.settle_sends(10_000_000 + ABANDONED_US - 1, |_| 51);
        figures.publish(&mut metrics);
        assert_eq!(send(&metrics, "failures").as_deref(), Some("0"));
        figures.settle_sends(10_000_000 + ABANDONED_US, |_| 51);
        figures.publish(&mut metrics);
        assert_eq!(send(&metrics, "failures").as_deref(), Some("1"));
        assert_eq!(send(&metrics, "total_duration_seconds_count").as_deref(), Some("1"));
    }

    #[test]
    fn a_received_snapshot_is_counted_as_failed_dropped_or_installed() {
        let mut metrics = Metrics::new(0);
        metrics.set_peers(&[7]);
        let mut figures = PendingCounters::default();
        figures.on_receive_begun(7, 1_000_000);
        figures.on_receive_failed();
        figures.on_receive_failed();
        figures.on_receive_begun(7, 2_000_000);
        figures.on_receive_dropped();
        figures.on_receive_begun(7, 3_000_000);
        figures.on_receive_installed(5_000_000);
        figures.on_receive_installed(6_000_000);
        figures.publish(&mut metrics);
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
        let mut figures = PendingCounters::default();
        for (member, now_us) in [(7, 0), (7, 200), (8, 900), (7, 401)] {
            figures.on_heartbeat(member, now_us, 100);
        }
        assert_eq!(figures.scalars, [(Scalar::HeartbeatFailures, 1)]);
        figures.on_role_change(None);
        figures.on_heartbeat(7, 9_000, 100);
        assert_eq!(figures.scalars, [(Scalar::HeartbeatFailures, 1)]);
    }

    #[test]
    fn promotions_are_counted_by_their_reason() {
        let mut metrics = Metrics::new(0);
        let mut figures = PendingCounters::default();
        figures.on_promotion_refused(Unavailable::LearnerNotReady);
        figures.on_promotion_refused(Unavailable::LearnerNotReady);
        let rejected = |reject| Response::Rejected { revision: 1, reject };
        let kind = MemberChangeKind::Promoted;
        figures.on_change_applied(kind, &rejected(Reject::MemberNotLearner));
        figures.on_change_applied(kind, &Response::Done { revision: 1 });
        figures.on_change_applied(MemberChangeKind::Removed, &Response::Done { revision: 1 });
        figures.publish(&mut metrics);
        assert_eq!(metrics.value(Scalar::Promotions), 1);
        assert_eq!(metrics.value(Scalar::PromotionsNotLearner), 1);
        let not_ready = "etcd_server_learner_promote_failures{Reason=\"etcdserver: can only \
                         promote a learner member which is in sync with leader\"}";
        assert_eq!(value(&metrics, not_ready).as_deref(), Some("2"));
    }
}
