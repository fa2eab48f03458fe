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
use std::ops::Bound;

use api::{allocated_bytes, tree_entry_bytes};

use super::intervals::Intervals;

/// A watched range and its watchers.
#[derive(Clone, Debug)]
struct Target {
    key: Box<[u8]>,
    range_end: Box<[u8]>,
    watchers: Vec<u32>,
}

/// Watchers by range.
#[derive(Clone, Debug, Default)]
pub(crate) struct Index {
    targets: Vec<Option<Target>>,
    free: Vec<u32>,
    singles: BTreeMap<Box<[u8]>, u32>,
    ranges: Intervals,
    /// The memory of the targets' keys and lists.
    heap_bytes: usize,
    /// (target, event slot) pairs of a list that is being matched.
    matches: Vec<(u32, u32)>,
}

/// Capacity that the list of matches keeps between uses.
const MATCHES_KEPT_MAX: usize = 64 << 10;

/// Converts an etcd range end into an interval end, where `None` is unbounded.
fn interval_end(range_end: &[u8]) -> Option<&[u8]> {
    match range_end {
        [0] => None,
        _ => Some(range_end),
    }
}

/// The memory of a target's first list of watchers, and of its keys, which are stored twice.
pub(crate) fn target_bytes(key: &[u8], range_end: &[u8]) -> usize {
    2 * (allocated_bytes(key.len()) + allocated_bytes(range_end.len())) + allocated_bytes(1)
}

impl Index {
    /// The memory of the targets. That of a removed one is kept for the next.
    pub(crate) fn size_bytes(&self) -> usize {
        let singles_bytes = self.singles.len() * tree_entry_bytes::<(Box<[u8]>, u32)>();
        self.heap_bytes + size_of_val(&self.targets[..]) + singles_bytes + self.ranges.nodes_bytes()
    }

    /// Adds a watcher. Returns its target and its position in that target's list.
    pub(crate) fn add(&mut self, key: &[u8], range_end: &[u8], watcher: u32) -> (u32, u32) {
        let slot = match self.find(key, range_end) {
            Some(slot) => slot,
            None => self.add_target(key, range_end),
        };
        let target = self.targets[slot as usize].as_mut().expect("found or added");
        target.watchers.push(watcher);
        (slot, target.watchers.len() as u32 - 1)
    }

    fn find(&self, key: &[u8], range_end: &[u8]) -> Option<u32> {
        match range_end {
            [] => self.singles.get(key).copied(),
            _ => self.ranges.find(key, interval_end(range_end)),
        }
    }

    fn add_target(&mut self, key: &[u8], range_end: &[u8]) -> u32 {
        let slot = match self.free.pop() {
            Some(slot) => slot,
            None => {
                self.targets.push(None);
                self.targets.len() as u32 - 1
            }
        };
        let target = Target { key: key.into(), range_end: range_end.into(), watchers: Vec::new() };
        self.heap_bytes += target_bytes(key, range_end);
        self.targets[slot as usize] = Some(target);
        if range_end.is_empty() {
            self.singles.insert(key.into(), slot);
        } else {
            self.ranges.insert(slot, key, interval_end(range_end));
        }
        slot
    }

    /// Removes a watcher from its target. Returns the watcher that moved into its position, if any.
    pub(crate) fn remove(&mut self, slot: u32, position: u32) -> Option<u32> {
        let target = self.targets[slot as usize].as_mut().expect("a watcher knows its target");
        target.watchers.swap_remove(position as usize);
        if target.watchers.is_empty() {
            let target = self.targets[slot as usize].take().expect("it was there");
            self.heap_bytes -= target_bytes(&target.key, &target.range_end);
            if target.range_end.is_empty() {
                self.singles.remove(&target.key);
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
    pub(crate) fn remove_last(&mut self, key: &[u8], range_end: &[u8]) {
        let slot = self.find(key, range_end).expect("the range was added");
        self.remove(slot, self.watchers(slot).len() as u32 - 1);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.targets.len() == self.free.len()
    }

    /// The range of a target.
    pub(crate) fn range(&self, slot: u32) -> (&[u8], &[u8]) {
        let target = self.targets[slot as usize].as_ref().expect("a watcher knows its target");
        (&target.key, &target.range_end)
    }

    /// The watchers of a target.
    pub(crate) fn watchers(&self, slot: u32) -> &[u32] {
        let target = self.targets[slot as usize].as_ref().expect("found by a match");
        &target.watchers
    }

    /// Forgets all watchers.
    pub(crate) fn clear(&mut self) {
        *self = Index { matches: std::mem::take(&mut self.matches), ..Index::default() };
        self.matches.clear();
        self.matches.shrink_to(MATCHES_KEPT_MAX);
    }

    /// Whether any watcher covers `key`.
    pub(crate) fn wants(&self, key: &[u8]) -> bool {
        let mut is_wanted = self.singles.contains_key(key);
        if !is_wanted {
            self.ranges.containing(key, &mut |_| is_wanted = true);
        }
        is_wanted
    }

    /// The targets that have keys in common with a range.
    pub(crate) fn overlapping(&self, key: &[u8], range_end: &[u8]) -> Vec<u32> {
        let mut targets: Vec<u32> = Vec::new();
        if range_end.is_empty() {
            targets.extend(self.singles.get(key));
            self.ranges.containing(key, &mut |target| targets.push(target));
            return targets;
        }
        let end = interval_end(range_end);
        if end.is_some_and(|end| end <= key) {
            return targets;
        }
        let upper = end.map_or(Bound::Unbounded, Bound::Excluded);
        let singles = self.singles.range::<[u8], _>((Bound::Included(key), upper));
        targets.extend(singles.map(|(_, target)| *target));
        self.ranges.overlapping(key, end, &mut |target| targets.push(target));
        targets
    }

    /// Records a match with the event at `event_slot` for each target that covers `key`. Returns
    /// whether there was one.
    pub(crate) fn record_matches(&mut self, key: &[u8], event_slot: u32) -> bool {
        let before = self.matches.len();
        if let Some(target) = self.singles.get(key) {
            self.matches.push((*target, event_slot));
        }
        let matches = &mut self.matches;
        self.ranges.containing(key, &mut |target| matches.push((target, event_slot)));
        before < self.matches.len()
    }

    /// The memory of the recorded matches, which grows with the number of events times the number
    /// of overlapping ranges.
    pub(crate) fn matches_size_bytes(&self) -> usize {
        size_of_val(self.matches.as_slice())
    }

    /// Drops the matches of the events at or after `event_slot`.
    pub(crate) fn drop_matches_from(&mut self, event_slot: u32) {
        self.matches.retain(|(_, slot)| *slot < event_slot);
    }

    /// Takes the recorded matches, sorted by target and event. Return the list with `put_matches`.
    pub(crate) fn take_matches(&mut self) -> Vec<(u32, u32)> {
        let mut matches = std::mem::take(&mut self.matches);
        matches.sort_unstable();
        matches
    }

    /// Takes the list of matches back to reuse its memory.
    pub(crate) fn put_matches(&mut self, mut matches: Vec<(u32, u32)>) {
        matches.clear();
        matches.shrink_to(MATCHES_KEPT_MAX);
        self.matches = matches;
    }
}
