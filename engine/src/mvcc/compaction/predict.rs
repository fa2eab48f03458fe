//! Predicts where a compaction step will end, before the steps ahead of it have run.
//!
//! Invariants:
//! - Nothing is changed.
//! - A prediction for history is exact, because earlier steps only free whole leaves. One for a sweep
//!   is wrong in the rare case that an earlier step moves leaves to another branch.

use super::cleanup::{Cleanup, join_packed};
use super::{Phase, plan_history, preflight_cleanups, sweep};
use crate::mvcc::trees::Trees;
use crate::mvcc::version::Position;
use crate::page::map::PageError;

/// The mark after the step at `mark`, if that step and the next both remove events.
pub(crate) fn history_step(trees: &Trees, mark: Position) -> Result<Option<Position>, PageError> {
    let Phase::History(bound) = Phase::of(trees, mark) else { return Ok(None) };
    let (cleanups, next) = plan_history(trees, &mark.to_key(), bound)?;
    request_pages(trees, cleanups)?;
    Ok(next.filter(|next| *next < bound))
}

/// The address after the step at `from`, unless the sweep ends there.
pub(crate) fn sweep_step(trees: &Trees, from: u64) -> Result<Option<u64>, PageError> {
    let (cleanups, next) = sweep::plan(trees, from)?;
    request_pages(trees, cleanups)?;
    Ok((next != u64::MAX).then_some(next))
}

fn request_pages(trees: &Trees, cleanups: Vec<Cleanup>) -> Result<(), PageError> {
    if !trees.store.pager().may_miss() {
        return Ok(());
    }
    preflight_cleanups(trees, &join_packed(cleanups), false)
}
