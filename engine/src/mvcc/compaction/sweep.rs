//! The *sweep*, which ends a compaction: it removes the bytes of dropped values from the values tree.
//!
//! Values die in another order than they are stored. Removing each at once would rewrite a leaf many
//! times, so compaction only lists them in the garbage tree. The sweep then goes through that list in
//! the order of addresses, and judges one *window* at a time: the leaves under one branch. It rewrites
//! a window that has enough garbage, and leaves the garbage of the others for a later sweep.
//!
//! From cluster version 14 on, a sweep of a large store is *lazy*: it leaves a window until a third of it
//! is garbage. A member that lacks the space for that names a lower threshold in a log entry.
//!
//! A *purge*, which an operator requests, is a sweep that leaves no garbage. It may rewrite the whole
//! tree, so it has its own position and pauses for every compaction.
//!
//! Invariants:
//! - A sweep changes nothing that any read can see, so it need not wait for a pin.
//! - No history is removed during a sweep, unless it is a purge. The garbage therefore does not grow, and the
//!   sweep comes to an end.
//!
//! Source: `docs/design/storage.md`.

use super::cleanup::Cleanup;
use crate::limits::{
    SWEEP_GARBAGE_SHARE, SWEEP_LAZY_PERCENT, SWEEP_SPAN_WEIGHT_BYTES, SWEEP_STEP_LEAVES_MAX,
    SWEEP_STEP_SPANS_MAX, SWEEP_STEP_WINDOWS_MAX, SWEEP_UNSWEPT_SHARE,
};
use crate::mvcc::trees::Trees;
use crate::page::map::{PAGE_SIZE_BYTES, PageError};
use crate::tree::extents::{self, Span, address_of, subtract};
use crate::tree::read_ahead::{ReadAhead, Scan};

/// Begins a sweep if there is enough new garbage to pay for going through all of it, or if the store
/// `is_full` and has any. For example, with 128 MiB of live packed values, over 1 MiB must have become
/// garbage since the last sweep began.
pub(crate) fn begin_if_due(trees: &mut Trees, is_full: bool) {
    let packing = &mut trees.packing;
    let is_due = is_full || packing.live_bytes / SWEEP_UNSWEPT_SHARE < packing.unswept_bytes;
    if is_due && packing.sweep_from.is_none() && 0 < trees.garbage.entries {
        packing.is_sweep_thorough = is_full;
        // A store that is small or full, or whose version has no runs, keeps as little garbage as it can.
        begin(trees, if trees.store.allocates_in_runs() { SWEEP_LAZY_PERCENT } else { 0 });
    }
}

fn begin(trees: &mut Trees, percent: u8) {
    (trees.packing.sweep_from, trees.packing.unswept_bytes) = (Some(0), 0);
    (trees.sweeps.percent, trees.sweeps.is_uneven) = (percent, false);
}

/// Lowers the threshold to `percent`, for a member that lacks space. Nothing happens if the sweep in
/// progress, or the last one, already has a threshold that low.
///
/// If `may_continue`, a sweep in progress goes on from where it is, because beginning again would delay the
/// space that it is about to free. Otherwise a sweep begins at the first address.
pub(crate) fn tighten(trees: &mut Trees, percent: i64, may_continue: bool) {
    if !(0..trees.sweeps.percent.into()).contains(&percent) {
        return;
    }
    match trees.packing.sweep_from {
        Some(1..) if may_continue => {
            (trees.sweeps.percent, trees.sweeps.is_uneven) = (percent as u8, true);
        }
        _ => begin(trees, percent as u8),
    }
}

/// Records that a member waits for the compaction in progress, so that any leader runs it at full speed.
pub(crate) fn hurry(trees: &mut Trees) {
    trees.sweeps.is_hurried = trees.has_lazy_sweeps;
    end_hurry_if_done(trees);
}

/// Clears `is_hurried` once no history is left to remove, and no sweep is in progress.
pub(super) fn end_hurry_if_done(trees: &mut Trees) {
    trees.sweeps.is_hurried &=
        trees.compact_mark < super::end(trees) || trees.packing.sweep_from.is_some();
}

/// The compact revision has risen.
pub(crate) fn on_compaction(trees: &mut Trees) {
    let packing = &mut trees.packing;
    if std::mem::take(&mut packing.is_sweep_thorough) {
        // Abandon the thorough sweep, because it would hold up the removal of history, which frees space much
        // faster. The high `unswept_bytes` makes another sweep due when that removal ends.
        (packing.sweep_from, packing.unswept_bytes) = (None, packing.live_bytes + 1);
    } else {
        // A sweep usually begins when the removal of history ends. Pins or frequent compactions may keep that
        // from ever happening, so a sweep that is due begins now, ahead of the removal.
        begin_if_due(trees, false);
    }
}

/// Begins a purge, or takes the one in progress back to the first address.
pub(crate) fn begin_purge(trees: &mut Trees) {
    if 0 < trees.values.entries {
        trees.packing.purge_from = Some(0);
    }
}

/// The address of the next step, if that belongs to a sweep or a purge.
pub(crate) fn position(trees: &Trees) -> Option<u64> {
    let purge_from = trees.packing.purge_from.filter(|_| super::end(trees) <= trees.compact_mark);
    trees.packing.sweep_from.or(purge_from)
}

/// Moves the [`position`] forward to `address`. The highest address ends the sweep or the purge.
pub(crate) fn advance(trees: &mut Trees, address: u64) {
    if position(trees).is_none_or(|from| address <= from) {
        return;
    }
    let (packing, next) = (&mut trees.packing, (address != u64::MAX).then_some(address));
    match packing.sweep_from {
        Some(_) => packing.sweep_from = next,
        None => packing.purge_from = next,
    }
    packing.is_sweep_thorough &= next.is_some();
    if next.is_none() && std::mem::take(&mut trees.sweeps.is_uneven) {
        // This sweep judged its first windows by a higher threshold, so they may have kept too much garbage.
        // Record the lazy threshold, so that `tighten` accepts the same request again from a member that
        // still lacks space.
        trees.sweeps.percent = SWEEP_LAZY_PERCENT;
    }
    end_hurry_if_done(trees);
}

/// The address after the first window of the step at `from`. A sweep skips to it when that window has a lost
/// page, so no corrupt page makes this fail.
pub(crate) fn after_window(trees: &Trees, from: u64) -> Result<u64, PageError> {
    let address = match garbage_in(trees, from..u64::MAX, 1).as_deref() {
        Ok([]) => return Ok(u64::MAX),
        Ok([first, ..]) => first.start.max(from),
        Err(error) if error.is_corruption() => from,
        Err(error) => return Err(*error),
    };
    extents::end_of_siblings(&trees.values, &trees.store, address)
}

/// Decodes an entry of the garbage tree, which maps the end of a span to its start.
pub(crate) fn garbage_span(key: &[u8], value: &[u8]) -> Span {
    address_of(value)..address_of(key)
}

/// Returns the edits of the step at address `from`, and the address to [`advance`] to.
pub(super) fn plan(trees: &Trees, mut from: u64) -> Result<(Vec<Cleanup>, u64), PageError> {
    let (mut cleanups, mut windows, mut swept) = (Vec::new(), Vec::new(), Vec::new());
    let (mut rewritten_leaves, mut examined_spans) = (0, 0);
    let is_purge = trees.packing.sweep_from.is_none();
    for _ in 0..SWEEP_STEP_WINDOWS_MAX {
        let Some(first) = garbage_in(trees, from..u64::MAX, 1)?.pop() else {
            from = u64::MAX;
            break;
        };
        let mut leaves = extents::siblings(&trees.values, &trees.store, first.start.max(from))?;
        leaves.retain(|leaf| from < leaf.bounds.end);
        let window = leaves[0].bounds.start..leaves[leaves.len() - 1].bounds.end;
        let garbage = garbage_in(trees, window.clone(), usize::MAX)?;
        (from, examined_spans) = (window.end, examined_spans + garbage.len());
        if is_purge || is_worth_rewriting(trees, &window, leaves.len(), &garbage) {
            rewritten_leaves += leaves.len();
            swept.extend_from_slice(&garbage);
            windows.push(window.clone());
            cleanups.push(Cleanup::Sweep { window, garbage });
        }
        if SWEEP_STEP_LEAVES_MAX <= rewritten_leaves || SWEEP_STEP_SPANS_MAX <= examined_spans {
            break;
        }
    }
    // A span may reach into several windows, and beyond them.
    swept.dedup();
    for span in swept {
        cleanups.push(Cleanup::Unlist(span.end));
        cleanups.extend(subtract(span, &windows).map(Cleanup::List));
    }
    Ok((cleanups, from))
}

fn is_worth_rewriting(trees: &Trees, window: &Span, leaves: usize, garbage: &[Span]) -> bool {
    let (garbage_bytes, size_bytes) =
        (bytes_within(window, garbage) as usize, leaves * PAGE_SIZE_BYTES);
    let weight = garbage_bytes + SWEEP_SPAN_WEIGHT_BYTES * garbage.len();
    let reaches_threshold = size_bytes * usize::from(trees.sweeps.percent) <= 100 * garbage_bytes;
    (reaches_threshold && size_bytes <= SWEEP_GARBAGE_SHARE * weight)
        || (trees.packing.is_sweep_thorough && PAGE_SIZE_BYTES <= garbage_bytes)
}

/// The bytes of `garbage` that are in `window`. Each of its spans overlaps the window.
pub(super) fn bytes_within(window: &Span, garbage: &[Span]) -> u64 {
    garbage.iter().map(|span| span.end.min(window.end) - span.start.max(window.start)).sum()
}

/// The first `count_max` spans of garbage that overlap `window`.
fn garbage_in(trees: &Trees, window: Span, count_max: usize) -> Result<Vec<Span>, PageError> {
    let Trees { store, garbage, .. } = trees;
    let from = window.start.saturating_add(1).to_be_bytes();
    let scan = Scan { from: &from, end: None, entries_max: SWEEP_STEP_SPANS_MAX as u64 };
    let read_ahead = |_: &PageError| ReadAhead::default().leaves(store, garbage, scan);
    let (mut cursor, mut spans) = (garbage.cursor(store), Vec::new());
    let mut on_entry = cursor.seek_at_or_after(&from).inspect_err(read_ahead)?;
    while on_entry && spans.len() < count_max {
        let span = garbage_span(cursor.key()?, cursor.value());
        if window.end <= span.start {
            break;
        }
        spans.push(span);
        on_entry = cursor.next().inspect_err(read_ahead)?;
    }
    Ok(spans)
}
