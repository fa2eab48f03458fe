//! Proposes removal steps while earlier ones are still in the log, so that compaction keeps pace with
//! the writes however long a commit takes.
//!
//! A step must name the mark that the step before it leaves, so the leader predicts that mark.
//! Waiting for each commit instead would limit the pace. With 20 ms per commit, 50 steps a second would
//! remove the history of only about 20,000 writes.
//!
//! Invariants:
//! - A wrong prediction does no harm, because a step that names another mark changes nothing.
//! - A step is proposed early only if it is known to end before the compact revision and every pin.
//!
//! Source: docs/design/storage.md.

use std::collections::VecDeque;

use engine::engine::CompactMark;
use engine::limits::COMPACT_STEP_PAGES_MAX;
use engine::page::map::PageError;

use crate::replica::disk::ladder::has_any_alarm;
use crate::replica::state::context::Context;
use crate::replica::state::jobs::Job;
use crate::replica::write::pending::Waiter;
use crate::replica::write::propose::Proposals;

/// Another step is due each time the log has grown by this many entries. That outpaces the writes,
/// because a step removes the history of about 400 of Kubernetes' writes.
const ENTRIES_PER_STEP: u64 = 256;

#[derive(Debug, Default)]
pub(super) struct Pipeline {
    /// The log index and the mark of each step that is not yet applied, oldest first.
    steps: VecDeque<(u64, CompactMark)>,
    term: u64,
    /// The mark that the newest step leaves, once it is predicted.
    next: Option<CompactMark>,
    /// Another step is due when the log reaches this index. If `None`, no step is proposed until all
    /// those in flight are applied.
    due_index: Option<u64>,
}

impl Pipeline {
    /// The newest entry of the log is the step at `mark`, and no other step is in flight.
    pub fn begin(&mut self, cx: &Context, mark: CompactMark) {
        let index = cx.raft.last_index().0;
        self.steps.push_back((index, mark));
        (self.term, self.next, self.due_index) = (cx.term(), None, Some(index + ENTRIES_PER_STEP));
    }

    /// Forgets the steps that were applied or lost, and returns whether any is left.
    pub fn has_steps(&mut self, cx: &Context) -> bool {
        let is_same_term = self.term == cx.term();
        self.steps.retain(|(index, _)| is_same_term && cx.engine.applied_index() < *index);
        !self.steps.is_empty()
    }

    /// Proposes one more step if it is due, and returns whether it has. If the writes have `earned` a
    /// step, it is due however few entries they took. Fails with a page that must be fetched first.
    pub fn extend(
        &mut self,
        cx: &mut Context,
        proposals: &mut Proposals,
        pinned: Option<i64>,
        earned: bool,
    ) -> Result<bool, PageError> {
        let last_index = cx.raft.last_index().0;
        let is_due = |index: &u64| (earned || *index <= last_index) && !cx.engine.is_removing();
        let Some(due_index) = self.due_index.filter(is_due) else { return Ok(false) };
        let predicted = cx.engine.store().pager().without_blocking(|| self.predict(cx, pinned));
        cx.step.on_job(Job::Planning, COMPACT_STEP_PAGES_MAX as u32);
        self.due_index = match predicted {
            Err(error) if !error.is_corruption() => return Err(error),
            Ok(Some((mark, next)))
                if proposals.propose_own(cx, &mark.step(), Waiter::Unattended) =>
            {
                let index = cx.raft.last_index().0;
                self.steps.push_back((index, mark));
                self.next = Some(next);
                // Count from the index at which this step was due, so that a wait for pages does not
                // lower the pace. For example, if it was due at 1,000 and appended at 1,100, the next
                // is due at 1,256.
                Some(index.max(due_index.min(index) + ENTRIES_PER_STEP))
            }
            _ => None,
        };
        Ok(self.due_index.is_some())
    }

    /// The marks before and after one more step, if that may be proposed early.
    fn predict(
        &mut self,
        cx: &Context,
        pinned: Option<i64>,
    ) -> Result<Option<(CompactMark, CompactMark)>, PageError> {
        let (engine, (_, oldest)) = (&cx.engine, self.steps[0]);
        // While pages may be corrupt or NOSPACE is raised, propose no step early. Each step is then
        // checked against the state in which it will run.
        let needs_care = cx.repair.is_verifying() || has_any_alarm(engine);
        if needs_care || engine.compact_pending() != Some(oldest) {
            return Ok(None);
        }
        if self.next.is_none() {
            self.next = engine.predict_step(oldest)?;
        }
        let Some(mark) = self.next else { return Ok(None) };
        let spares = |next: &CompactMark| next.is_sweep() || pinned.is_none_or(|it| next.main < it);
        Ok(engine.predict_step(mark)?.filter(spares).map(|next| (mark, next)))
    }
}
