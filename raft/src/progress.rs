//! The leader's record of one follower: how much of the log it has, what to send next, and the
//! flow-control window.
//!
//! Invariants:
//! - `matched`, the last index that the follower is known to have, is less than `next`, the next
//!   index to send.
//! - In the state `Probe` (searching for where the logs match), at most one append is in flight. A
//!   lost one is resent only after a heartbeat response.
//! - In `Replicate` (pipelining), `next` advances as appends are sent, within the window.
//! - In `Snapshot` (sending a snapshot), no append is sent.
//!
//! Source: Ongaro, "Consensus: Bridging Theory and Practice", section 10.2.

use std::collections::{BTreeMap, VecDeque};

use crate::disk_monitor::DiskComparison;
use crate::thrifty::ThriftyState;
use crate::types::{DiskHealth, Index, ReplicaId};

/// How entries are sent to a follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ProgressState {
    /// The leader does not know where the logs match, and sends one append at a time.
    Probe,
    /// The leader pipelines appends without waiting for responses.
    Replicate,
    /// The follower needs entries that the leader has compacted, so a snapshot is being sent.
    Snapshot {
        /// The last index that the snapshot contains.
        pending: Index,
    },
}

/// The result of sending a snapshot, as seen by the sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotOutcome {
    /// The receiver has the whole snapshot.
    Succeeded,
    /// Sending was aborted.
    Failed,
}

/// The progress of every voter and learner other than this replica.
pub(crate) type Peers = BTreeMap<ReplicaId, Progress>;

/// The unacknowledged appends to one follower, bounded in number and in bytes.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Inflights {
    /// The last index and the size of each append, oldest first.
    sent: VecDeque<(Index, usize)>,
    size_bytes: usize,
    count_max: usize,
    size_bytes_max: usize,
}

/// One follower or learner, as its leader sees it.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Progress {
    pub matched: Index,
    pub next: Index,
    pub state: ProgressState,
    /// In `Probe`, whether an append has been sent and has had no response.
    pub is_probe_sent: bool,
    /// Whether a periodic heartbeat was sent, whose response triggers a check for lost appends.
    pub is_resend_due: bool,
    /// Whether the follower has responded in the current check-quorum period.
    pub is_recently_active: bool,
    /// Whether the caller has found that the follower could not lead all the voters that this leader does.
    pub is_cut_off: bool,
    /// The highest commit index sent to the follower, or that it has reached through an offer.
    pub commit_sent: Index,
    /// The highest index for which the follower should get a commit offer.
    pub offer_wanted: Index,
    /// The highest index offered since messages to the follower may last have been lost.
    pub offer_sent: Index,
    pub thrifty: ThriftyState,
    /// The newest heartbeat round that the follower acknowledged.
    pub round: u64,
    /// Whether it was in the quorum that first acknowledged the last round that went to all voters.
    pub is_quick: bool,
    pub disk: DiskHealth,
    pub disk_comparison: DiskComparison,
    pub inflights: Inflights,
}

impl Inflights {
    pub(crate) fn new(count_max: usize, size_bytes_max: usize) -> Inflights {
        Inflights { sent: VecDeque::new(), size_bytes: 0, count_max, size_bytes_max }
    }

    /// Whether the window has no space for another append. The last append may overshoot the byte
    /// limit, so an append of any size can be sent.
    pub(crate) fn is_full(&self) -> bool {
        self.sent.len() == self.count_max || self.size_bytes_max <= self.size_bytes
    }

    pub(crate) fn add(&mut self, last: Index, size_bytes: usize) {
        assert!(!self.is_full());
        assert!(self.sent.back().is_none_or(|(before, _)| *before < last));
        self.sent.push_back((last, size_bytes));
        self.size_bytes += size_bytes;
    }

    /// Frees every append up to `matched`.
    pub(crate) fn free_to(&mut self, matched: Index) {
        while let Some((last, size_bytes)) = self.sent.front() {
            if matched < *last {
                break;
            }
            self.size_bytes -= size_bytes;
            self.sent.pop_front();
        }
    }

    pub(crate) fn reset(&mut self) {
        self.sent.clear();
        self.size_bytes = 0;
    }

    pub(crate) fn count(&self) -> usize {
        self.sent.len()
    }
}

impl Progress {
    /// The progress of a follower about which nothing is known. Probing starts at `next`.
    pub(crate) fn new(next: Index, inflights: Inflights) -> Progress {
        assert!(Index(0) < next);
        Progress {
            matched: Index(0),
            next,
            state: ProgressState::Probe,
            is_probe_sent: false,
            is_resend_due: false,
            is_recently_active: false,
            is_cut_off: false,
            commit_sent: Index(0),
            offer_wanted: Index(0),
            offer_sent: Index(0),
            thrifty: ThriftyState::new(),
            round: 0,
            is_quick: false,
            disk: DiskHealth::default(),
            disk_comparison: DiskComparison::default(),
            inflights,
        }
    }

    pub(crate) fn become_probe(&mut self) {
        // After a snapshot the follower has everything up to `pending`, even if it has not
        // acknowledged that yet.
        self.next = match self.state {
            ProgressState::Snapshot { pending } => self.matched.next().max(pending.next()),
            ProgressState::Probe | ProgressState::Replicate => self.matched.next(),
        };
        self.reset(ProgressState::Probe);
        self.commit_sent = self.commit_sent.min(self.next.previous());
    }

    pub(crate) fn become_replicate(&mut self) {
        self.reset(ProgressState::Replicate);
        self.next = self.matched.next();
        self.commit_sent = self.commit_sent.min(self.matched);
    }

    pub(crate) fn become_snapshot(&mut self, pending: Index) {
        assert!(self.matched < pending);
        self.reset(ProgressState::Snapshot { pending });
        self.next = pending.next();
        self.commit_sent = pending;
    }

    fn reset(&mut self, state: ProgressState) {
        self.is_probe_sent = false;
        self.state = state;
        (self.offer_wanted, self.offer_sent) = (Index(0), Index(0));
        self.inflights.reset();
    }

    /// Whether no append may be sent now.
    pub(crate) fn is_paused(&self) -> bool {
        match self.state {
            ProgressState::Probe => self.is_probe_sent,
            ProgressState::Replicate => self.inflights.is_full(),
            ProgressState::Snapshot { .. } => true,
        }
    }

    /// Records an append with `size_bytes` of entries up to `last`.
    pub(crate) fn on_sent(&mut self, last: Index, size_bytes: usize) {
        assert!(self.next <= last);
        match self.state {
            ProgressState::Replicate => {
                self.next = last.next();
                self.inflights.add(last, size_bytes);
            }
            ProgressState::Probe => self.is_probe_sent = true,
            ProgressState::Snapshot { .. } => panic!("append sent during a snapshot"),
        }
    }

    /// Records that the follower has everything up to `matched`. Returns whether the match index
    /// advanced.
    pub(crate) fn maybe_advance(&mut self, matched: Index) -> bool {
        let has_advanced = self.matched < matched;
        if has_advanced {
            self.matched = matched;
            self.is_probe_sent = false;
        }
        self.next = self.next.max(self.matched.next());
        has_advanced
    }

    /// Moves `next` back after the follower rejected an append that followed index `rejected`.
    /// `hint` is the last index that could match. Returns false if the rejection is stale.
    pub(crate) fn maybe_step_back(&mut self, rejected: Index, hint: Index) -> bool {
        match self.state {
            ProgressState::Replicate => {
                if rejected <= self.matched {
                    return false;
                }
                self.become_probe();
                true
            }
            ProgressState::Snapshot { .. } => false,
            ProgressState::Probe => {
                // Only one probe is in flight, so any other rejection is stale.
                if self.next.previous() != rejected {
                    return false;
                }
                // The follower lost entries that it had acknowledged. Another probe would only be
                // rejected again.
                if rejected <= self.matched {
                    return false;
                }
                let agreed = rejected.min(hint.next()).max(Index(1));
                self.next = agreed.max(self.matched.next());
                self.is_probe_sent = false;
                self.commit_sent = self.commit_sent.min(self.next.previous());
                true
            }
        }
    }
}

#[cfg(test)]
#[path = "progress_test.rs"]
mod tests;
