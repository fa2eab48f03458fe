//! The leader's side of a cut. It keeps clients' writes and lease expiries out of the log, and later says
//! whether that has worked.
//!
//! Invariants:
//! - A hold ends after [`hold_us_max`] at the latest. Cuts that overlap share it, and do not extend it.
//! - Whether a write has followed a mark is read from the log. A hold that fails or ends early therefore
//!   cannot make a cut wrong.

use engine::command;
use net::peer::HoldMessage;
use raft::{EntryId, Index};

use crate::config::RaftOptions;
use crate::replica::state::context::Context;
use crate::replica::write::throttle::Throttle;

/// The most requests that share a hold. Further ones do not keep it from ending.
const HOLDERS_MAX: usize = 256;
/// The most entries after a mark that are examined.
const ENTRIES_MAX: u64 = 1_024;

#[derive(Debug, Default)]
pub(super) struct Hold {
    /// The member and the sequence number of each request.
    holders: Vec<(u64, u64)>,
    until_us: Option<u64>,
}

/// An election timeout is at least ten round trips, so this covers two.
fn hold_us_max(options: &RaftOptions) -> u64 {
    (options.election_timeout_us / 4).max(250_000)
}

impl Hold {
    pub fn until_us(&self) -> Option<u64> {
        self.until_us
    }

    /// Returns the response to a request of `member`, which may be this member.
    pub fn serve(
        &mut self,
        cx: &Context,
        throttle: &mut Throttle,
        member: u64,
        request: HoldMessage,
    ) -> HoldMessage {
        let (sequence, mark) = match request {
            HoldMessage::Begin { sequence } if cx.is_leader() => {
                self.holders
                    .extend((self.holders.len() < HOLDERS_MAX).then_some((member, sequence)));
                self.until_us.get_or_insert(cx.step.now_us() + hold_us_max(&cx.config.raft));
                throttle.is_held_for_cut = true;
                (sequence, Some(cx.raft.status().last))
            }
            HoldMessage::End { sequence, mark } => {
                self.holders.retain(|holder| *holder != (member, sequence));
                (sequence, is_last_write(cx, mark).then_some(mark))
            }
            HoldMessage::Begin { sequence } | HoldMessage::Response { sequence, .. } => {
                (sequence, None)
            }
        };
        HoldMessage::Response { sequence, mark }
    }

    /// Ends the hold if it is over.
    pub fn run(&mut self, cx: &mut Context, throttle: &mut Throttle) {
        let Some(until_us) = self.until_us else { return };
        if self.holders.is_empty() || until_us <= cx.step.now_us() || !cx.is_leader() {
            *self = Hold::default();
            throttle.is_held_for_cut = false;
            cx.step.run_again();
        }
    }
}

/// Whether this member still leads in the term of `mark`, and has appended no write after it.
fn is_last_write(cx: &Context, mark: EntryId) -> bool {
    let (count, mut entries) = (cx.raft.last_index().0.checked_sub(mark.index.0), Vec::new());
    let are_read = match count {
        Some(0) => true,
        Some(..=ENTRIES_MAX) => {
            cx.raft.entries(Index(mark.index.0 + 1), usize::MAX, &mut entries).is_ok()
        }
        _ => false,
    };
    let has_write = entries.iter().any(|entry| command::is_write(&entry.data));
    cx.is_leader() && cx.term() == mark.term.0 && are_read && !has_write
}
