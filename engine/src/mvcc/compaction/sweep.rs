//! The *sweep*, which ends a compaction: it removes the bytes of dropped values from the values tree.
//!
//! Values die in another order than they are stored. Removing each at once would rewrite a leaf many
//! times, so compaction only lists them in the garbage tree. The sweep then goes through that list in
//! the order of addresses, and judges one *window* at a time: the leaves under one branch. It rewrites
//! a window that has enough garbage, and leaves the garbage of the others for a later sweep.
//!
//! A *purge*, which an operator requests, is a sweep that leaves no garbage. It may rewrite the whole
//! tree, so it has its own position and pauses for every compaction.
//!
//! Invariants:
//! - A sweep changes nothing that any read can see, so it need not wait for a pin.
//! - No history is removed during any other sweep, so the garbage does not grow and it ends.
//!
//! Source: `docs/design/storage.md`.

use super::cleanup::Cleanup;
use crate::limits::{
    SWEEP_GARBAGE_SHARE, SWEEP_SPAN_WEIGHT_BYTES, SWEEP_STEP_LEAVES_MAX, SWEEP_STEP_SPANS_MAX,
    SWEEP_STEP_WINDOWS_MAX, SWEEP_UNSWEPT_SHARE,
};
use crate::mvcc::trees::Trees;
use crate::page::map::{PAGE_SIZE_BYTES, PageError};
use crate::tree::extents::{self, Span, address_of, subtract};
use crate::tree::read_ahead::{ReadAhead, Scan};

/// Begins a sweep if there is enough new garbage to pay for going through all of it, or if the store
/// `is_full` and has any.
pub(crate) fn begin_if_due(trees: &mut Trees, is_full: bool) {
    let packing = &mut trees.packing;
    let is_due = is_full || packing.live_bytes / SWEEP_UNSWEPT_SHARE < packing.unswept_bytes;
    if is_due && packing.sweep_from.is_none() && 0 < trees.garbage.entries {
        (packing.sweep_from, packing.unswept_bytes) = (Some(0), 0);
        packing.is_sweep_thorough = is_full;
    }
}

/// The compact revision has risen.
pub(crate) fn on_compaction(trees: &mut Trees) {
    let packing = &mut trees.packing;
    if std::mem::take(&mut packing.is_sweep_thorough) {
        // Removing history frees space much faster. Another sweep is due after that.
        (packing.sweep_from, packing.unswept_bytes) = (None, packing.live_bytes + 1);
    } else {
        // Pins or frequent compactions may keep the removal from ever reaching its own sweep.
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
}

/// The address after the first window of the step at `from`. No corrupt page makes this fail.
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
    let (is_purge, is_thorough) =
        (trees.packing.sweep_from.is_none(), trees.packing.is_sweep_thorough);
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
        if is_purge || is_worth_rewriting(&window, leaves.len(), &garbage, is_thorough) {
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

fn is_worth_rewriting(window: &Span, leaves: usize, garbage: &[Span], is_thorough: bool) -> bool {
    let overlap = |span: &Span| span.end.min(window.end) - span.start.max(window.start);
    let garbage_bytes = garbage.iter().map(overlap).sum::<u64>() as usize;
    let weight = garbage_bytes + SWEEP_SPAN_WEIGHT_BYTES * garbage.len();
    leaves * PAGE_SIZE_BYTES <= SWEEP_GARBAGE_SHARE * weight
        || (is_thorough && PAGE_SIZE_BYTES <= garbage_bytes)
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
