//! Holds changes of keys before they enter the log, while the core is behind with its watch events.
//!
//! Writers that wait for their responses then slow down to the pace of the deliveries. Without that, they
//! would outrun watches whose clients read all that they get, until a compaction ended those watches.
//! A member holds the changes of its own clients. A leader also holds the changes that others forward.
//!
//! Invariants:
//! - Changes leave in the order of their arrival, after [`HOLD_US_MAX`] at the latest.
//! - No other command is held, so leases, members and alarms do not depend on watches.
//! - Nothing is refused. The changes of other members leave early if they exceed their bound in bytes, and
//!   this member's own are charged already.
//! - The hold says nothing about the disk, and is no reason to hand over the leadership.
//!
//! Source: docs/design/watches.md.

use engine::command::{self, Operation};

use super::add_gate::Proposer;
use super::held::HeldWrites;
use super::propose::Proposals;
use crate::peers::GroupPeers;
use crate::replica::state::context::{Context, Stage};
use crate::replica::state::step::STEP_WORK_UNITS;

/// The longest that a change is held, by all members together.
const HOLD_US_MAX: u64 = 1_000_000;

#[derive(Debug, Default)]
pub(crate) struct WatchHold {
    /// The watches were behind at the end of the last step.
    is_on: bool,
    pub(super) held: HeldWrites,
}

impl WatchHold {
    #[inline]
    pub fn is_holding(&self) -> bool {
        !self.held.is_empty()
    }

    /// Whether the watches were behind in the last step, or changes still wait.
    #[inline]
    pub fn is_active(&self) -> bool {
        self.is_on || self.is_holding()
    }

    /// Whether a command must be added to the held ones.
    #[inline]
    pub(super) fn stops(&self, entry: &[u8]) -> bool {
        use Operation::{DeleteRange, Put, Txn};
        self.is_active() && matches!(command::operation(entry), Some(Put | DeleteRange | Txn))
    }

    /// When the oldest change must leave.
    #[inline]
    pub fn next_release_us(&self, cx: &Context) -> Option<u64> {
        let first = self.held.first()?;
        // A forwarded change may be held by its own member and by the leader, so each has half of the time.
        let is_shared = !cx.is_leader() || self.held.has_peers_writes();
        let hold_us = if is_shared { HOLD_US_MAX / 2 } else { HOLD_US_MAX };
        Some(cx.arrival_us(first.deadline_us) + hold_us)
    }
}

impl Proposals {
    /// Turns the hold on or off until the next step, and passes on the changes that need not wait any longer.
    #[cold]
    #[inline(never)]
    pub fn follow_watches(
        &mut self,
        cx: &mut Context,
        are_behind: bool,
        peers: &mut GroupPeers<'_>,
    ) {
        self.watch_hold.is_on = are_behind && cx.stage() == Stage::Serving;
        for _ in 0..cx.step.part_of(STEP_WORK_UNITS) {
            let hold = &mut self.watch_hold;
            let Some(release_us) = hold.next_release_us(cx) else { break };
            if hold.is_on && cx.step.now_us() < release_us && hold.held.has_capacity(cx) {
                break;
            }
            let write = hold.held.pop().expect("it has a time");
            match write.proposer {
                Proposer::Own { counter } => self.forwarding.hold_in_order(counter, write.command),
                Proposer::Peer(proposal) => {
                    self.admit_for_peer(cx, proposal, write.command, write.deadline_us, peers);
                }
            }
            cx.step.run_again();
        }
    }
}
