//! Decides when an event-loop thread writes the WAL, applies committed entries, replicates and
//! polls for I/O. A *step* is one pass of the event loop.
//!
//! One WAL write is in flight at a time, and everything that arrives meanwhile goes into the next
//! write (group commit, without a timer). There are four further rules:
//!
//! - **Overlap.** If a step has many entries to apply while the disk is idle, it starts the next
//!   WAL write and leaves the entries to the following step. They are then applied while the disk
//!   works.
//! - **Thrifty replication.** A leader sends entries immediately to just enough followers for a
//!   quorum, and to the others after a bounded delay. If a follower has no readers or watches, a
//!   message that carries only a new commit index is delayed too. The heartbeats that confirm a lone
//!   read are sent like entries.
//! - **Backpressure.** If a step leaves over 512 KiB of requests unprocessed, no client socket is read
//!   before the next step.
//! - **Coalescing.** If clients only write, in bulk, and are slower than the server, their sockets
//!   are read at intervals of up to 2 ms, which makes the batches larger.
//!
//! The last two would let one keyspace delay another. While several are active, nothing is coalesced,
//! and `session/pacing.rs` applies backpressure to each separately.
//!
//! Invariants:
//! - Each step ends with one [`IoHint`], which specifies what the I/O loop does before the next
//!   step. Each hint is counted in the metric `corestone_io_steps_total`.
//! - The overlap rule never postpones applying in two consecutive steps.
//! - A follower learns of a commit within `COMMIT_NOTICE_DELAY_US_MAX`.
//!
//! Source: docs/design/write-path.md.

mod coalescing;

pub(crate) use coalescing::Coalescing;
use net::peer::PeerMessage;
use raft::{CommitNoticeMode, RaftNode, ReplicaId, Role};

pub use crate::effect::IoHint;
use crate::metrics::{Metrics, Scalar};
use crate::peers::GroupPeers;

/// Applying this many entries takes about 130 us, three times as long as the extra step. A lower
/// threshold gains nothing for clients with hundreds of puts outstanding, and slows clients with a few dozen.
const OVERLAP_ENTRIES_MIN: usize = 64;
/// The longest that a leader holds back a commit notice.
const COMMIT_NOTICE_DELAY_US_MAX: u64 = 5_000;
/// A quorum has this many median syncs to acknowledge an entry, within the two bounds below. Then
/// the leader sends the entry to all followers.
const QUORUM_WAIT_SYNCS: u64 = 8;
const QUORUM_WAIT_US_MIN: u64 = 1_000;
const QUORUM_WAIT_US_MAX: u64 = 10_000;
/// A follower that served a read this recently expects another, and wants commits at once.
const RECENT_READ_US: u64 = 1_000_000;

impl IoHint {
    /// Combines what the parts of a shard need after a step, and counts the result.
    pub(crate) fn decide(
        requested: IoHint,
        is_write_first: bool,
        needs_backpressure: bool,
        coalesce_until_us: Option<u64>,
        metrics: &mut Metrics,
    ) -> IoHint {
        let hint = match (needs_backpressure, is_write_first) {
            (true, _) => IoHint::Backpressure,
            (false, true) => IoHint::WriteFirst,
            (false, false) => coalesce_until_us
                .map_or(requested, |until_us| requested.max(IoHint::Coalesce { until_us })),
        };
        let counter = match hint {
            IoHint::Wait => Scalar::IoWait,
            IoHint::Coalesce { .. } => Scalar::IoCoalesce,
            IoHint::Continue => Scalar::IoContinue,
            IoHint::WriteFirst => Scalar::IoWriteFirst,
            IoHint::Backpressure => Scalar::IoBackpressure,
        };
        metrics.add(counter, 1);
        hint
    }
}

/// Whether the current step lets the WAL write go ahead of applying.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Overlap {
    /// The step applies entries unless it finds that a write should go first.
    #[default]
    Undecided,
    /// The step ends with a WAL write and applies nothing more.
    WriteFirst,
    /// The step applies what the previous one postponed.
    MustApply,
}

impl Overlap {
    pub fn begin_step(&mut self) {
        *self = if self.is_write_first() { Overlap::MustApply } else { Overlap::Undecided };
    }

    /// Returns whether `entries` committed entries are left to the next step.
    pub fn postpones_apply(&mut self, entries: usize, is_write_due: bool) -> bool {
        if *self == Overlap::Undecided && is_write_due && OVERLAP_ENTRIES_MIN <= entries {
            *self = Overlap::WriteFirst;
        }
        self.is_write_first()
    }

    pub fn is_write_first(self) -> bool {
        self == Overlap::WriteFirst
    }
}

/// The timers of thrifty replication. Raft decides what may be held back; this bounds how long.
#[derive(Debug, Default)]
pub(crate) struct Thrifty {
    /// When this member last received a call that does not write.
    last_read_us: Option<u64>,
    /// The preference that this follower last sent, with the leader and term that it was sent to.
    preference: Option<(ReplicaId, u64, CommitNoticeMode)>,
    /// When this leader must send the commit notices that it holds back.
    notice_due_us: Option<u64>,
    /// The next index to commit, and when this leader stops waiting for a bare quorum to do so.
    quorum_due: Option<(u64, u64)>,
    /// The same for the heartbeat round of a lone read.
    round_due: Option<(u64, u64)>,
}

impl Thrifty {
    /// Records a call that does not write.
    pub fn on_read(&mut self, now_us: u64) {
        self.last_read_us = Some(now_us);
    }

    /// Both ends forget a preference when their connection closes.
    pub fn on_peer_closed(&mut self, member: u64) {
        self.preference.take_if(|(leader, ..)| leader.0 == member);
    }

    /// On a follower, sends the leader its preference for commit notices when that changes. Notices
    /// may wait if `is_unwatched` (the member serves and has no watch) and no read came recently.
    pub fn update_preference(
        &mut self,
        now_us: u64,
        is_unwatched: bool,
        raft: &RaftNode,
        peers: &mut GroupPeers<'_>,
    ) {
        let soft = raft.soft_state();
        let Some(leader) = soft.leader.filter(|_| soft.role != Role::Leader) else { return };
        let is_read = self.last_read_us.is_some_and(|read_us| now_us < read_us + RECENT_READ_US);
        let wanted = if is_unwatched && !is_read {
            CommitNoticeMode::Piggybacked
        } else {
            CommitNoticeMode::Immediate
        };
        let sent = match self.preference {
            Some((to, term, sent)) if (to, term) == (leader, soft.term.0) => sent,
            _ => CommitNoticeMode::Immediate,
        };
        if wanted != sent {
            self.send_preference(leader, soft.term.0, wanted, peers);
        }
    }

    #[inline(never)]
    fn send_preference(
        &mut self,
        leader: ReplicaId,
        term: u64,
        mode: CommitNoticeMode,
        peers: &mut GroupPeers<'_>,
    ) {
        if peers.send(leader.0, &PeerMessage::CommitNoticeMode { mode }).is_ok() {
            self.preference = Some((leader, term, mode));
        }
    }

    /// On a leader, releases the notices, entries and heartbeats whose time is up. Returns whether Raft now has
    /// messages to send.
    pub fn release_overdue(
        &mut self,
        now_us: u64,
        sync_median_us: u64,
        raft: &mut RaftNode,
        metrics: &mut Metrics,
    ) -> bool {
        let mut has_released = false;
        self.notice_due_us = match self.notice_due_us {
            _ if !raft.has_unsent_commit() => None,
            None => Some(now_us + COMMIT_NOTICE_DELAY_US_MAX),
            Some(due_us) if due_us <= now_us => {
                raft.broadcast_commit();
                metrics.add(Scalar::ThriftyNoticeTimeouts, 1);
                has_released = true;
                None
            }
            later => later,
        };
        let awaited = raft.commit().0 + 1;
        self.quorum_due = match self.quorum_due {
            _ if !raft.has_held_entries() => None,
            Some((index, due_us)) if index == awaited && due_us <= now_us => {
                raft.release_held_entries();
                metrics.add(Scalar::ThriftyQuorumTimeouts, 1);
                has_released = true;
                None
            }
            Some((index, due_us)) if index == awaited => Some((index, due_us)),
            _ => {
                let wait_us = QUORUM_WAIT_SYNCS * sync_median_us;
                Some((awaited, now_us + wait_us.clamp(QUORUM_WAIT_US_MIN, QUORUM_WAIT_US_MAX)))
            }
        };
        self.round_due = match (raft.held_round(), self.round_due) {
            (None, _) => None,
            (Some(held), Some((round, due_us))) if held == round && due_us <= now_us => {
                raft.release_held_round();
                metrics.add(Scalar::ThriftyRoundTimeouts, 1);
                has_released = true;
                None
            }
            (Some(held), Some((round, due_us))) if held == round => Some((round, due_us)),
            (Some(held), _) => Some((held, now_us + QUORUM_WAIT_US_MIN)),
        };
        has_released
    }

    pub fn next_wake_us(&self) -> Option<u64> {
        let dues_us = self.quorum_due.into_iter().chain(self.round_due).map(|(_, due_us)| due_us);
        dues_us.chain(self.notice_due_us).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn apply_is_postponed_only_for_many_entries_and_never_twice_in_a_row() {
        let mut overlap = Overlap::default();
        assert!(!overlap.postpones_apply(OVERLAP_ENTRIES_MIN - 1, true));
        assert!(!overlap.postpones_apply(OVERLAP_ENTRIES_MIN, false));
        assert!(overlap.postpones_apply(OVERLAP_ENTRIES_MIN, true));
        overlap.begin_step();
        assert!(!overlap.postpones_apply(OVERLAP_ENTRIES_MIN, true));
        overlap.begin_step();
        assert!(overlap.postpones_apply(OVERLAP_ENTRIES_MIN, true));
    }

    #[test]
    fn the_strongest_hint_wins_and_is_counted() {
        let mut metrics = Metrics::new(0);
        let coalesce = IoHint::Coalesce { until_us: 7 };
        for (requested, is_write_first, is_deferred, until_us, expected, counter) in [
            (IoHint::Wait, false, false, None, IoHint::Wait, Scalar::IoWait),
            (IoHint::Wait, false, false, Some(7), coalesce, Scalar::IoCoalesce),
            (IoHint::Continue, false, false, Some(7), IoHint::Continue, Scalar::IoContinue),
            (IoHint::Continue, true, false, Some(7), IoHint::WriteFirst, Scalar::IoWriteFirst),
            (IoHint::Continue, true, true, Some(7), IoHint::Backpressure, Scalar::IoBackpressure),
        ] {
            let hint =
                IoHint::decide(requested, is_write_first, is_deferred, until_us, &mut metrics);
            assert_eq!((hint, metrics.value(counter)), (expected, 1));
        }
    }
}
