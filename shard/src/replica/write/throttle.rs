//! Holds writes on a leader whose disk does not keep up with its checkpoint, and lets them into the log as
//! the disk advances. `disk/pace.rs` says how many bytes may pass. If the writes waited in the log instead, they
//! would hold up reads, renewals and health checks too. A cut (`cut/hold.rs`) stops the same queue for a moment.
//!
//! Invariants:
//! - Writes leave in the order of their arrival, whichever member they came through.
//! - Other commands are never held.
//! - A write is not held until it times out while the interval has space for it. The time of another member's
//!   write counts from its arrival.
//! - The writes of other members that wait are bounded in bytes. This member's own are charged already.
//!
//! Source: docs/design/storage.md.

use engine::command;

use super::add_gate::Proposer;
use super::held::{HeldWrite, HeldWrites};
use super::propose::Proposals;
use crate::peers::GroupPeers;
use crate::replica::disk::pace::Allowance;
use crate::replica::state::context::Context;

/// A write with only this long left until its timeout may use any space that the interval has left.
const URGENT_US: u64 = 2_000_000;

#[derive(Debug, Default)]
pub(crate) struct Throttle {
    /// `None` while the disk keeps up.
    allowance: Option<Allowance>,
    pub(super) held: HeldWrites,
    /// No write may enter the log.
    pub is_held_for_cut: bool,
}

impl Throttle {
    #[inline]
    pub fn is_holding(&self) -> bool {
        !self.held.is_empty()
    }

    /// Whether writes wait because the disk is behind.
    #[inline]
    pub fn waits_for_disk(&self) -> bool {
        self.is_holding() && self.allowance.is_some() && !self.is_held_for_cut
    }

    /// Whether the disk was behind in the last step, a cut is being taken, or writes still wait.
    #[inline]
    pub fn is_active(&self) -> bool {
        self.allowance.is_some() || self.is_holding() || self.is_held_for_cut
    }

    /// Whether background jobs must not change more pages now.
    #[inline]
    pub fn holds_jobs(&self) -> bool {
        self.allowance.is_some_and(|allowance| allowance.is_overdrawn)
    }

    /// Whether a command may be appended now. If not, add it to the held ones.
    #[inline]
    pub(super) fn admits(&mut self, entry: &[u8]) -> bool {
        !self.is_active()
            || !command::is_write(entry)
            || !self.is_holding() && !self.is_held_for_cut && self.spend(entry.len(), false)
    }

    fn spend(&mut self, size_bytes: usize, is_urgent: bool) -> bool {
        let Some(Allowance { even_bytes, most_bytes, .. }) = &mut self.allowance else {
            return true;
        };
        let fits = 0 < if is_urgent { *most_bytes } else { *even_bytes };
        for bytes in [even_bytes, most_bytes].into_iter().filter(|_| fits) {
            *bytes = bytes.saturating_sub(size_bytes as u64);
        }
        fits
    }
}

impl Proposals {
    /// Sets the allowance until the next step, and appends the held writes that it covers. A member that no
    /// longer leads passes them on instead.
    #[cold]
    #[inline(never)]
    pub fn release_writes(
        &mut self,
        cx: &mut Context,
        allowance: Option<Allowance>,
        peers: &mut GroupPeers<'_>,
    ) {
        self.throttle.allowance = allowance.filter(|_| cx.is_leader());
        let (now_us, mut unsent) = (cx.step.now_us(), Vec::new());
        for _ in 0..cx.step.part_of(crate::replica::state::step::STEP_WORK_UNITS) {
            let Some(first) = self.throttle.held.first() else { break };
            let (proposer, size_bytes) = (first.proposer, first.command.len());
            let is_urgent = first.deadline_us <= now_us + URGENT_US;
            let (is_wanted, fits) = match proposer {
                Proposer::Own { counter } => {
                    (self.is_wanted(cx, counter), self.fits_in_flight(cx, size_bytes))
                }
                Proposer::Peer(_) => (now_us < first.deadline_us, true),
            };
            // During a transfer it stays first, and the next tick tries again.
            let may_append = fits && !cx.step.is_wal_full() && cx.raft.check_may_propose().is_ok();
            let may_leave = (may_append && !self.throttle.is_held_for_cut) || !cx.is_leader();
            if is_wanted && !(may_leave && self.throttle.spend(size_bytes, is_urgent)) {
                break;
            }
            let HeldWrite { command, deadline_us, .. } =
                self.throttle.held.pop().expect("it is first");
            match proposer {
                _ if !is_wanted => {}
                Proposer::Peer(proposal) => self.append_for_peer(cx, proposal, command, peers),
                Proposer::Own { counter } if !cx.is_leader() => unsent.push((counter, command)),
                Proposer::Own { counter } => {
                    // While too much is uncommitted, it stays first too.
                    if let Err(command) = self.append_own(cx, counter, command) {
                        let write = HeldWrite { proposer, command, deadline_us };
                        return self.throttle.held.put_back(write);
                    }
                }
            }
            cx.step.run_again();
        }
        for (counter, command) in unsent {
            self.forwarding.hold_in_order(counter, command);
        }
    }
}
