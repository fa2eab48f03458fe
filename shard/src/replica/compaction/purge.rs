//! Requests a *purge* for a defragmentation: a sweep that removes every byte of the compacted values.
//! Any member may propose its beginning. The leader proposes its steps, like those of a compaction.
//!
//! Invariant: a proposal that is lost is made again.

use crate::replica::state::context::Context;
use crate::replica::write::propose::Proposals;

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) enum PurgeRequest {
    #[default]
    None,
    Wanted,
    Proposed,
}

impl PurgeRequest {
    pub fn request(&mut self) {
        *self = PurgeRequest::Wanted;
    }

    pub fn on_task_lost(&mut self) {
        if *self == PurgeRequest::Proposed {
            self.request();
        }
    }

    #[inline]
    pub fn run(&mut self, cx: &mut Context, proposals: &mut Proposals) {
        if *self == PurgeRequest::None || proposals.is_task_pending() || cx.leader().is_none() {
            return;
        }
        match cx.engine.purge_command().filter(|_| *self == PurgeRequest::Wanted) {
            Some(command) => proposals.propose_task(cx, &command),
            None => *self = PurgeRequest::None,
        }
        if proposals.is_task_pending() {
            *self = PurgeRequest::Proposed;
        }
    }
}
