//! Finds the watchers of a key, using an ordered map for single keys and an interval tree for
//! ranges.
//!
//! The index has one entry, a *target*, per watched key or range, and each target lists its
//! watchers. Matching an event therefore costs one search, not a pass over all watchers.
//!
//! Invariants:
//! - Every target has at least one watcher.
//! - Every watcher is in exactly one target's list.
//! - The caller stores each watcher's position in that list. Removing a watcher can move another
//!   into its position, and `remove` returns the watcher that moved.

use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

use api::{allocated_bytes, tree_entry_bytes};

use super::intervals::{Found, Intervals, Query};

/// A watched key or range, with etcd's conventions. All indexes share one copy of its bytes.
#[derive(Clone, Debug)]
pub(crate) struct SharedRange {
    pub key: Arc<[u8]>,
    pub range_end: Arc<[u8]>,
}

impl SharedRange {
    pub(crate) fn new(key: &[u8], range_end: &[u8]) -> SharedRange {
        let range_end = if range_end.is_empty() { Arc::default() } else { range_end.into() };
        SharedRange { key: key.into(), range_end }
    }

    pub(crate) fn bounds(&self) -> (&[u8], &[u8]) {
        (&self.key, &self.range_end)
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        api::range_contains(&self.key, &self.range_end, key)
    }
}

/// A watched range and its watchers.
#[derive(Clone, Debug)]
struct Target {
    range: SharedRange,
    watchers: Vec<u32>,
}

/// Watchers by range.
#[derive(Clone, Debug, Default)]
pub(crate) struct Index {
    targets: Vec<Option<Target>>,
    free: Vec<u32>,
    singles: BTreeMap<Arc<[u8]>, u32>,
    ranges: Intervals,
    keys_bytes: usize,
}

/// Converts an etcd range end into an interval end, where `None` is unbounded.
fn interval_end(range_end: &[u8]) -> Option<&[u8]> {
    match range_end {
        [0] => None,
        _ => Some(range_end),
    }
}

/// The memory of a [`SharedRange`].
pub(crate) fn keys_bytes((key, range_end): (&[u8], &[u8])) -> usize {
    let counted = [key, range_end].into_iter().filter(|bytes| !bytes.is_empty());
    counted.map(|bytes| allocated_bytes(2 * size_of::<usize>() + bytes.len())).sum()
}

impl Index {
    /// The memory of the targets, without their keys. A removed target's memory is kept for the next one.
    pub(crate) fn size_bytes(&self) -> usize {
        // A list of watchers begins with a capacity of four.
        (self.targets.len() - self.free.len()) * allocated_bytes(size_of::<[u32; 4]>())
            + size_of_val(&self.targets[..])
            + self.singles.len() * tree_entry_bytes::<(Arc<[u8]>, u32)>()
            + self.ranges.nodes_bytes()
    }

    pub(crate) fn keys_bytes(&self) -> usize {
        self.keys_bytes
    }

    /// Adds a watcher. Returns its target and its position in that target's list.
    pub(crate) fn add(&mut self, range: &SharedRange, watcher: u32) -> (u32, u32) {
        let slot = self.find(range).unwrap_or_else(|| self.add_target(range));
        let target = self.targets[slot as usize].as_mut().expect("found or added");
        target.watchers.push(watcher);
        (slot, target.watchers.len() as u32 - 1)
    }

    fn find(&self, range: &SharedRange) -> Option<u32> {
        match range.bounds() {
            (key, []) => self.singles.get(key).copied(),
            (key, range_end) => self.ranges.find(key, interval_end(range_end)),
        }
    }

    fn add_target(&mut self, range: &SharedRange) -> u32 {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.targets.push(None);
            self.targets.len() as u32 - 1
        });
        self.keys_bytes += keys_bytes(range.bounds());
        self.targets[slot as usize] = Some(Target { range: range.clone(), watchers: Vec::new() });
        let SharedRange { key, range_end } = range.clone();
        match range_end[..] {
            [] => _ = self.singles.insert(key, slot),
            [0] => self.ranges.insert(slot, key, None),
            _ => self.ranges.insert(slot, key, Some(range_end)),
        }
        slot
    }

    /// Removes a watcher from its target. Returns the watcher that moved into its position, if any.
    pub(crate) fn remove(&mut self, slot: u32, position: u32) -> Option<u32> {
        let target = self.targets[slot as usize].as_mut().expect("a watcher knows its target");
        target.watchers.swap_remove(position as usize);
        if target.watchers.is_empty() {
            let target = self.targets[slot as usize].take().expect("it was there");
            self.keys_bytes -= keys_bytes(target.range.bounds());
            if target.range.range_end.is_empty() {
                self.singles.remove(&target.range.key);
            } else {
                self.ranges.remove(slot);
            }
            self.free.push(slot);
            return None;
        }
        if 4 * target.watchers.len() < target.watchers.capacity() {
            target.watchers.shrink_to(2 * target.watchers.len());
        }
        target.watchers.get(position as usize).copied()
    }

    /// Removes the last watcher of a range, which must have one.
    pub(crate) fn remove_last(&mut self, range: &SharedRange) {
        let slot = self.find(range).expect("the range was added");
        self.remove(slot, self.watchers(slot).len() as u32 - 1);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.targets.len() == self.free.len()
    }

    /// The range of a target.
    #[inline]
    pub(crate) fn range(&self, slot: u32) -> &SharedRange {
        &self.targets[slot as usize].as_ref().expect("a watcher knows its target").range
    }

    /// The watchers of a target, which may have been removed since it was found.
    #[inline]
    pub(crate) fn watchers(&self, slot: u32) -> &[u32] {
        self.targets.get(slot as usize).and_then(Option::as_ref).map_or(&[], |it| &it.watchers)
    }

    /// Whether any watcher covers `key`.
    pub(crate) fn wants(&self, key: &[u8]) -> bool {
        self.search((key, &[]), None, &mut ControlFlow::Break).is_break()
    }

    /// Calls `found` for the targets that have keys in common with a range, until it breaks. A later
    /// search continues `after` the range of that target.
    #[inline]
    pub(crate) fn search(
        &self,
        (key, range_end): (&[u8], &[u8]),
        after: Option<&SharedRange>,
        found: &mut Found<'_>,
    ) -> ControlFlow<u32> {
        let to = match range_end {
            [] => Bound::Included(key),
            [0] => Bound::Unbounded,
            _ if range_end <= key => return ControlFlow::Continue(()),
            _ => Bound::Excluded(range_end),
        };
        let mut query = Query { from: key, to, after: None };
        match (after.map(SharedRange::bounds), range_end) {
            (Some((start, end @ [_, ..])), _) => query.after = Some((start, interval_end(end))),
            (Some(_), []) => {}
            (None, []) => self.singles.get(key).into_iter().try_for_each(|slot| found(*slot))?,
            (after, _) => {
                let from = after.map_or(Bound::Included(key), |(last, _)| Bound::Excluded(last));
                self.singles.range::<[u8], _>((from, to)).try_for_each(|(_, slot)| found(*slot))?;
            }
        }
        self.ranges.search(&query, found)
    }
}
