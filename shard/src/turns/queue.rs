//! A queue that serves keyspaces in turn.
//!
//! Invariants:
//! - The items of one keyspace leave in the order of their arrival.
//! - A keyspace's first item waits for at most one item of each other keyspace.
//! - With one keyspace, it does the work of a plain queue.

use std::collections::{BTreeMap, VecDeque};
use std::mem::replace;

use super::KeyspaceId;

/// A round-robin queue. Its user bounds its length.
#[derive(Debug)]
pub struct Turns<T> {
    /// The keyspace that had the last turn, and its items.
    last: (KeyspaceId, VecDeque<T>),
    /// The items of the other keyspaces. No queue is empty.
    others: BTreeMap<KeyspaceId, VecDeque<T>>,
    /// The keys of `others`, in the order of their turns.
    order: VecDeque<KeyspaceId>,
    count: usize,
}

impl<T> Default for Turns<T> {
    fn default() -> Turns<T> {
        let (last, others, order) = Default::default();
        Turns { last, others, order, count: 0 }
    }
}

impl<T> Turns<T> {
    /// The number of items.
    pub fn len(&self) -> usize {
        self.count
    }

    /// Whether no item waits.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Whether an item of a keyspace for which `is_ready` holds waits.
    pub fn has_any(&self, is_ready: impl Fn(KeyspaceId) -> bool) -> bool {
        let last = (!self.last.1.is_empty()).then_some(self.last.0);
        self.order.iter().copied().chain(last).any(is_ready)
    }

    /// Adds an item after the others of its keyspace.
    #[inline]
    pub fn push(&mut self, keyspace: KeyspaceId, item: T) {
        self.count += 1;
        if keyspace == self.last.0 {
            return self.last.1.push_back(item);
        }
        let items = self.others.entry(keyspace).or_default();
        if items.is_empty() {
            self.order.push_back(keyspace);
        }
        items.push_back(item);
    }

    /// Takes the oldest item of the next keyspace.
    pub fn pop(&mut self) -> Option<T> {
        self.pop_if(|_| true)
    }

    /// Like [`Turns::pop`], among the keyspaces for which `is_ready` holds. The others keep their
    /// places.
    #[inline]
    pub fn pop_if(&mut self, is_ready: impl Fn(KeyspaceId) -> bool) -> Option<T> {
        match self.order.iter().position(|keyspace| is_ready(*keyspace)) {
            Some(position) => self.pass_turn(position),
            None if is_ready(self.last.0) => {}
            None => return None,
        }
        self.last.1.pop_front().inspect(|_| self.count -= 1)
    }

    /// Keeps those items of `keyspace` for which `is_kept` holds, and all of the other keyspaces.
    pub fn retain(&mut self, keyspace: KeyspaceId, is_kept: impl Fn(&T) -> bool) {
        let last = (keyspace == self.last.0).then_some(&mut self.last.1);
        let Some(items) = last.or(self.others.get_mut(&keyspace)) else { return };
        self.count -= items.len();
        items.retain(is_kept);
        self.count += items.len();
        if items.is_empty() && self.others.remove(&keyspace).is_some() {
            self.order.retain(|other| *other != keyspace);
        }
    }

    #[inline(never)]
    fn pass_turn(&mut self, position: usize) {
        let next = self.order.remove(position).and_then(|next| self.others.remove_entry(&next));
        let (keyspace, items) =
            replace(&mut self.last, next.expect("a keyspace in line has items"));
        if !items.is_empty() {
            self.others.insert(keyspace, items);
            self.order.push_back(keyspace);
        }
    }
}
