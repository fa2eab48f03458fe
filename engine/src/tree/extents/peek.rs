//! Copies bytes out of leaves without verifying them, for a caller that has a checksum of just those bytes.
//! It also prefetches the leaves of several spans together.
//!
//! Invariants:
//! - A leaf may hold any bytes, so every offset that is taken from it is checked.
//! - Branches are verified as in any other read.
//! - Nothing here requests a leaf or reports one as corrupt. The caller falls back to [`super::read`].

use super::{LastLeaf, Span, Subtree};
use crate::page::cache::{prefetch, prefetch_at};
use crate::page::layout::{LEAF_CELL_FIXED_BYTES, PAGE_HEADER_BYTES, SLOT_BYTES, header};
use crate::page::map::{Page, PageError};
use crate::page::node::{Node, head_of};
use crate::page::pager::Trust;
use crate::page::store::Store;
use crate::tree::Tree;

const KEY_BYTES: usize = size_of::<u64>();
/// A leaf's header, and the slots of as many extents as it usually has.
const FRONT_BYTES: usize = 128;
/// What is prefetched of one span. The CPU continues by itself in a longer one.
const PREFETCHED_BYTES_MAX: u64 = 2048;

/// The leaves that hold the beginnings of the next few spans, with the part that each has.
#[derive(Clone, Debug, Default)]
pub(crate) struct LeavesAhead(Vec<(Subtree, Span)>);

impl LeavesAhead {
    /// Replaces the leaves with those of `spans`, and prefetches their bytes. Each stage does all spans, so
    /// that their cache misses overlap.
    pub(crate) fn prefetch(
        &mut self,
        tree: &Tree,
        store: &Store,
        spans: impl Iterator<Item = Span>,
    ) {
        self.0.clear();
        let mut last = LastLeaf::default();
        for Span { mut start, end } in spans {
            let end = end.min(start.saturating_add(PREFETCHED_BYTES_MAX));
            while start < end {
                let Ok(leaf) = last.find(tree, store, start) else { return };
                store.peek_ahead(leaf.page, &mut |page| prefetch(&page[..FRONT_BYTES]));
                let part = start..end.min(leaf.bounds.end);
                start = part.end;
                self.0.push((leaf, part));
            }
        }
        for (leaf, part) in &self.0 {
            store.peek_ahead(leaf.page, &mut |page| prefetch_part(page, part));
        }
    }

    /// Whether the span that begins at `address` was prefetched.
    pub(crate) fn has(&self, address: u64) -> bool {
        self.leaf_of(address).is_some()
    }

    fn leaf_of(&self, address: u64) -> Option<&Subtree> {
        self.0.iter().find(|(_, part)| part.start == address).map(|(leaf, _)| leaf)
    }
}

/// Copies what the leaves have for `span` to `buffer`. Returns `None` if a leaf is not in memory,
/// cannot be read, or lacks its part. `ahead` must be of the same state of the tree.
pub(crate) fn copy(
    (tree, store): (&Tree, &Store),
    mut span: Span,
    ahead: &LeavesAhead,
    buffer: &mut Vec<u8>,
) -> Result<Option<Trust>, PageError> {
    buffer.clear();
    buffer.reserve((span.end - span.start) as usize);
    let (mut last, mut least_trust) = (LastLeaf::default(), Trust::Verified);
    while !span.is_empty() {
        let leaf = match ahead.leaf_of(span.start) {
            Some(leaf) => leaf.clone(),
            None => last.find(tree, store, span.start)?,
        };
        let mut part = span.start..span.end.min(leaf.bounds.end);
        let trust = store.peek(leaf.page, leaf.checksum, &mut |page| {
            while !part.is_empty()
                && let Some(bytes) = bytes_from(page, part.start)
            {
                let size = bytes.len().min((part.end - part.start) as usize);
                buffer.extend_from_slice(&bytes[..size]);
                part.start += size as u64;
            }
        });
        let Some(trust) = trust.filter(|_| part.is_empty()) else { return Ok(None) };
        (span.start, least_trust) = (part.end, least_trust.min(trust));
    }
    Ok(Some(least_trust))
}

/// The bytes from `address` to the end of its extent, of which there is at least one.
fn bytes_from(leaf: &Page, address: u64) -> Option<&[u8]> {
    let in_extent = |slot: &[u8; SLOT_BYTES]| {
        let cell = leaf.get(cell_start(*slot)..)?;
        let (fixed, rest) = cell.split_first_chunk::<LEAF_CELL_FIXED_BYTES>()?;
        let (key, rest) = rest.split_first_chunk::<KEY_BYTES>()?;
        let skipped = usize::try_from(address.checked_sub(u64::from_be_bytes(*key))?).ok()?;
        let size = usize::from(u16::from_le_bytes([fixed[2], fixed[3]]));
        rest.get(skipped..size).filter(|bytes| !bytes.is_empty())
    };
    likely_slot(leaf, address)
        .and_then(in_extent)
        .or_else(|| slots(leaf).iter().find_map(in_extent))
}

fn prefetch_part(leaf: &Page, part: &Span) {
    let Some(slot) = likely_slot(leaf, part.start) else { return };
    let prefix_size = usize::from(header(leaf).prefix_size);
    // The heads also show roughly how far into its extent the part begins.
    let heads =
        head_of(&part.start.to_be_bytes(), prefix_size).saturating_sub(Node::head_in(*slot));
    let skipped = u64::from(heads) << (8 * (KEY_BYTES - 2).saturating_sub(prefix_size));
    let rest = leaf.get(cell_start(*slot)..).and_then(|cell| cell.get(skipped as usize..));
    let size = LEAF_CELL_FIXED_BYTES + KEY_BYTES + (part.end - part.start) as usize;
    prefetch_at(leaf, cell_start(*slot));
    prefetch(rest.map_or(&[], |rest| &rest[..size.min(rest.len())]));
}

/// The extent of `address` according to the heads, which needs no cell. They rarely mislead.
fn likely_slot(leaf: &Page, address: u64) -> Option<&[u8; SLOT_BYTES]> {
    let (head, slots) =
        (head_of(&address.to_be_bytes(), header(leaf).prefix_size.into()), slots(leaf));
    slots.get(slots.partition_point(|slot| Node::head_in(*slot) <= head).checked_sub(1)?)
}

fn slots(leaf: &Page) -> &[[u8; SLOT_BYTES]] {
    let all = leaf[PAGE_HEADER_BYTES..].as_chunks().0;
    &all[..all.len().min(header(leaf).count.get().into())]
}

fn cell_start([low, high, ..]: [u8; SLOT_BYTES]) -> usize {
    u16::from_le_bytes([low, high]).into()
}
