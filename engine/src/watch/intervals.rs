//! An interval tree that finds the key ranges containing a key. It is a treap ordered by start, in
//! which each node knows the greatest end in its subtree.
//!
//! Invariants:
//! - No two nodes have the same start and end.
//! - A parent has a higher priority than its children.
//! - Priorities come from a fixed seed, so the shape depends only on the sequence of calls.
//! - A query costs O(log n) per interval found.

use std::cmp::Ordering;
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

use api::random::Random;

/// The ID of an interval, assigned by the caller. IDs are small and reused.
pub(crate) type IntervalSlot = u32;

/// Takes an interval's ID, and breaks with it to end a search.
pub(crate) type Found<'f> = dyn FnMut(IntervalSlot) -> ControlFlow<IntervalSlot> + 'f;

const NONE: u32 = u32::MAX;

#[derive(Clone, Debug)]
struct Node {
    start: Arc<[u8]>,
    /// `None` is unbounded.
    end: Option<Arc<[u8]>>,
    priority: u64,
    left: u32,
    right: u32,
    /// The node below (or this) whose interval ends last.
    farthest: u32,
}

/// Selects the intervals that overlap the keys from `from` up to `to`.
pub(crate) struct Query<'k> {
    pub from: &'k [u8],
    pub to: Bound<&'k [u8]>,
    /// The start and end of the last interval that an earlier search has found.
    pub after: Option<(&'k [u8], Option<&'k [u8]>)>,
}

/// The set of intervals.
#[derive(Clone, Debug)]
pub(crate) struct Intervals {
    nodes: Vec<Option<Node>>,
    root: u32,
    priorities: Random,
}

impl Default for Intervals {
    fn default() -> Intervals {
        Intervals { nodes: Vec::new(), root: NONE, priorities: Random::new(0) }
    }
}

fn compare_ends(one: Option<&[u8]>, other: Option<&[u8]>) -> Ordering {
    match (one, other) {
        (None, None) => Ordering::Equal,
        (None, Some(_)) => Ordering::Greater,
        (Some(_), None) => Ordering::Less,
        (Some(one), Some(other)) => one.cmp(other),
    }
}

impl Intervals {
    /// The memory of the nodes, without their keys.
    pub(crate) fn nodes_bytes(&self) -> usize {
        size_of_val(&self.nodes[..])
    }

    fn node(&self, slot: u32) -> &Node {
        self.nodes[slot as usize].as_ref().expect("links lead to nodes")
    }

    fn node_mut(&mut self, slot: u32) -> &mut Node {
        self.nodes[slot as usize].as_mut().expect("links lead to nodes")
    }

    fn compare(&self, start: &[u8], end: Option<&[u8]>, slot: u32) -> Ordering {
        let node = self.node(slot);
        start.cmp(&node.start).then_with(|| compare_ends(end, node.end.as_deref()))
    }

    /// The interval with exactly these bounds.
    pub(crate) fn find(&self, start: &[u8], end: Option<&[u8]>) -> Option<IntervalSlot> {
        let mut at = self.root;
        while at != NONE {
            match self.compare(start, end, at) {
                Ordering::Equal => return Some(at),
                Ordering::Less => at = self.node(at).left,
                Ordering::Greater => at = self.node(at).right,
            }
        }
        None
    }

    /// Adds a new interval under an unused ID.
    pub(crate) fn insert(&mut self, slot: IntervalSlot, start: Arc<[u8]>, end: Option<Arc<[u8]>>) {
        let index = slot as usize;
        if self.nodes.len() <= index {
            self.nodes.resize(index + 1, None);
        }
        assert!(self.nodes[index].is_none());
        let (left, right) = self.split(self.root, &start, end.as_deref());
        self.nodes[index] = Some(Node {
            start,
            end,
            priority: self.priorities.bits(),
            left: NONE,
            right: NONE,
            farthest: slot,
        });
        let left = self.merge(left, slot);
        self.root = self.merge(left, right);
    }

    /// Removes an interval.
    pub(crate) fn remove(&mut self, slot: IntervalSlot) {
        let node = self.node(slot);
        let (start, end) = (node.start.clone(), node.end.clone());
        let (left, rest) = self.split(self.root, &start, end.as_deref());
        let (removed, rest) = self.pop_first(rest);
        assert!(removed == slot);
        self.root = self.merge(left, rest);
        self.nodes[slot as usize] = None;
    }

    /// Calls `found` for the intervals that `query` selects, by start and end, until it breaks.
    #[inline]
    pub(crate) fn search(&self, query: &Query<'_>, found: &mut Found<'_>) -> ControlFlow<u32> {
        self.visit(self.root, query, found)
    }

    fn visit(&self, mut slot: u32, query: &Query<'_>, found: &mut Found<'_>) -> ControlFlow<u32> {
        let ends_after = |node: &Node| node.end.as_deref().is_none_or(|end| query.from < end);
        while slot != NONE && ends_after(self.node(self.node(slot).farthest)) {
            let node = self.node(slot);
            let is_new =
                query.after.is_none_or(|(start, end)| self.compare(start, end, slot).is_lt());
            if is_new && node.left != NONE {
                self.visit(node.left, query, found)?;
            }
            match query.to {
                Bound::Included(to) if to < &node.start[..] => break,
                Bound::Excluded(to) if to <= &node.start[..] => break,
                _ if is_new && (node.farthest == slot || ends_after(node)) => found(slot)?,
                _ => {}
            }
            slot = node.right;
        }
        ControlFlow::Continue(())
    }

    /// Splits a subtree into the nodes before `(start, end)` and the rest.
    fn split(&mut self, slot: u32, start: &[u8], end: Option<&[u8]>) -> (u32, u32) {
        if slot == NONE {
            return (NONE, NONE);
        }
        if self.compare(start, end, slot) == Ordering::Greater {
            let (middle, right) = self.split(self.node(slot).right, start, end);
            self.node_mut(slot).right = middle;
            self.refresh(slot);
            (slot, right)
        } else {
            let (left, middle) = self.split(self.node(slot).left, start, end);
            self.node_mut(slot).left = middle;
            self.refresh(slot);
            (left, slot)
        }
    }

    /// Joins two subtrees, all of the first before all of the second.
    fn merge(&mut self, left: u32, right: u32) -> u32 {
        if left == NONE || right == NONE {
            return if left == NONE { right } else { left };
        }
        if self.node(right).priority < self.node(left).priority {
            let joined = self.merge(self.node(left).right, right);
            self.node_mut(left).right = joined;
            self.refresh(left);
            left
        } else {
            let joined = self.merge(left, self.node(right).left);
            self.node_mut(right).left = joined;
            self.refresh(right);
            right
        }
    }

    /// Takes the first node out of a subtree.
    fn pop_first(&mut self, slot: u32) -> (u32, u32) {
        assert!(slot != NONE);
        let (left, right) = (self.node(slot).left, self.node(slot).right);
        if left == NONE {
            return (slot, right);
        }
        let (first, left) = self.pop_first(left);
        self.node_mut(slot).left = left;
        self.refresh(slot);
        (first, slot)
    }

    fn refresh(&mut self, slot: u32) {
        let node = self.node(slot);
        let mut farthest = slot;
        for child in [node.left, node.right] {
            if child == NONE {
                continue;
            }
            let candidate = self.node(child).farthest;
            let (one, other) = (&self.node(candidate).end, &self.node(farthest).end);
            if compare_ends(other.as_deref(), one.as_deref()) == Ordering::Less {
                farthest = candidate;
            }
        }
        self.node_mut(slot).farthest = farthest;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    type Bounds = (Vec<u8>, Option<Vec<u8>>);

    /// Pauses the search after each interval.
    fn search_one_by_one(tree: &Intervals, from: &[u8], to: Bound<&[u8]>) -> Vec<usize> {
        let (mut query, mut found) = (Query { from, to, after: None }, Vec::new());
        while let ControlFlow::Break(slot) = tree.search(&query, &mut ControlFlow::Break) {
            found.push(slot as usize);
            query.after = Some((&tree.node(slot).start, tree.node(slot).end.as_deref()));
        }
        found.sort_unstable();
        found
    }

    fn check(steps: Vec<(bool, Vec<u8>, Option<Vec<u8>>)>, probes: &[Vec<u8>]) {
        let mut tree = Intervals::default();
        let mut model: Vec<Option<Bounds>> = Vec::new();
        for (is_insert, start, end) in steps {
            let found = tree.find(&start, end.as_deref());
            let known = model.iter().position(|bounds| {
                bounds.as_ref().is_some_and(|(one, other)| (one, other) == (&start, &end))
            });
            assert_eq!(found.map(|slot| slot as usize), known);
            match found {
                None if is_insert => {
                    let slot = model.iter().position(Option::is_none).unwrap_or(model.len());
                    model.resize(model.len().max(slot + 1), None);
                    tree.insert(slot as u32, start[..].into(), end.as_deref().map(Arc::from));
                    model[slot] = Some((start, end));
                }
                Some(slot) if !is_insert => {
                    tree.remove(slot);
                    model[slot as usize] = None;
                }
                _ => {}
            }
            for probe in probes {
                let found = search_one_by_one(&tree, probe, Bound::Included(probe));
                let contains = |bounds: &Option<Bounds>| {
                    bounds.as_ref().is_some_and(|(start, end)| {
                        start <= probe && end.as_ref().is_none_or(|end| probe < end)
                    })
                };
                let expected: Vec<usize> =
                    (0..model.len()).filter(|slot| contains(&model[*slot])).collect();
                assert_eq!(found, expected);
            }
            for pair in probes.windows(2).filter(|pair| pair[0] < pair[1]) {
                let (from, to) = (&pair[0], &pair[1]);
                let found = search_one_by_one(&tree, from, Bound::Excluded(to));
                let overlaps = |bounds: &Option<Bounds>| {
                    bounds.as_ref().is_some_and(|(start, end)| {
                        start < to && end.as_ref().is_none_or(|end| from < end)
                    })
                };
                let expected: Vec<usize> =
                    (0..model.len()).filter(|slot| overlaps(&model[*slot])).collect();
                assert_eq!(found, expected);
            }
        }
    }

    proptest! {
        #[test]
        fn the_tree_finds_what_a_linear_scan_finds(
            steps in proptest::collection::vec(
                (
                    any::<bool>(),
                    proptest::collection::vec(0_u8..4, 0..3),
                    proptest::option::of(proptest::collection::vec(0_u8..4, 0..3)),
                ),
                0..60,
            ),
            probes in proptest::collection::vec(proptest::collection::vec(0_u8..4, 0..4), 1..6),
        ) {
            check(steps, &probes);
        }
    }

    #[test]
    fn sorted_insertions_keep_the_tree_balanced() {
        let mut tree = Intervals::default();
        for slot in 0..20_000_u32 {
            tree.insert(slot, slot.to_be_bytes().into(), Some((slot + 1).to_be_bytes().into()));
        }
        fn depth(tree: &Intervals, slot: u32) -> usize {
            if slot == NONE {
                return 0;
            }
            let node = tree.node(slot);
            1 + depth(tree, node.left).max(depth(tree, node.right))
        }
        assert!(depth(&tree, tree.root) < 60);
    }
}
