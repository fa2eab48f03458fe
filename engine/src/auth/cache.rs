//! Merges the permissions of a user's roles into a set of keys, and caches the result.
//!
//! Invariants:
//! - Users with the same roles share one set.
//! - The cache is bounded by the size of the users and roles, however those are combined.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use api::{Access, allocated_bytes, tree_entry_bytes, tree_root_bytes};

use super::{Auth, ROOT, User};

/// The cache starts over once it takes twice as much as the users and roles, and this much more.
const SLACK_BYTES: usize = 256 << 10;

/// The exclusive end of a range; `None` is unbounded. A single key ends at its immediate successor.
fn end_of(key: &[u8], range_end: &[u8]) -> Option<Vec<u8>> {
    match range_end {
        [] => Some([key, &[0]].concat()),
        [0] => None,
        _ => Some(range_end.to_vec()),
    }
}

/// State that is derived from the roles. It takes no part in comparisons, and a clone is empty.
#[derive(Debug, Default)]
pub(super) struct Derived<T>(T);

impl<T: Default> Clone for Derived<T> {
    fn clone(&self) -> Derived<T> {
        Derived::default()
    }
}

impl<T> PartialEq for Derived<T> {
    fn eq(&self, _: &Derived<T>) -> bool {
        true
    }
}

impl<T> Eq for Derived<T> {}

/// The keys that one user may read and write, while the cache has them.
pub(super) type UserRanges = Derived<[RefCell<Weak<RangeSet>>; 2]>;
pub(super) type Cache = Derived<Shared>;
/// Whether a set is for reading, and the roles that it was merged from.
type SetKey = (bool, BTreeSet<String>);

#[derive(Debug, Default)]
pub(super) struct Shared {
    sets: RefCell<BTreeMap<SetKey, Arc<RangeSet>>>,
    size_bytes: Cell<usize>,
}

impl Cache {
    pub fn size_bytes(&self) -> usize {
        self.0.size_bytes.get()
    }
}

/// A set of keys, as ascending ranges that neither touch nor overlap.
#[derive(Debug)]
pub(super) struct RangeSet {
    pub ranges: Vec<(Vec<u8>, Option<Vec<u8>>)>,
}

impl RangeSet {
    fn of(auth: &Auth, user: &User, wanted: Access) -> RangeSet {
        if user.roles.contains(ROOT) {
            return RangeSet { ranges: vec![(Vec::new(), None)] };
        }
        let permissions = user.roles.iter().filter_map(|role| auth.roles.get(role)).flatten();
        let mut all: Vec<_> = permissions
            .filter(|(_, access)| **access == wanted || **access == Access::ReadWrite)
            .map(|((key, range_end), _)| (key.clone(), end_of(key, range_end)))
            .collect();
        all.sort_unstable();
        let mut ranges: Vec<(Vec<u8>, Option<Vec<u8>>)> = Vec::new();
        for (start, end) in all {
            match ranges.last_mut() {
                // An unbounded range covers all later ones.
                Some((_, None)) => break,
                Some((_, Some(last))) if start <= *last => match end {
                    Some(end) => *last = end.max(std::mem::take(last)),
                    None => ranges.last_mut().expect("just seen").1 = None,
                },
                _ => ranges.push((start, end)),
            }
        }
        RangeSet { ranges }
    }

    fn size_bytes(&self) -> usize {
        let keys = self.ranges.iter().flat_map(|(start, end)| end.iter().chain([start]));
        size_of_val(&self.ranges[..]) + keys.map(|key| allocated_bytes(key.len())).sum::<usize>()
    }

    /// The end of the range that contains `key`, or `None` if no range does.
    pub fn end_of_range_containing(&self, key: &[u8]) -> Option<Option<&[u8]>> {
        let after = self.ranges.partition_point(|(start, _)| start.as_slice() <= key);
        let (_, end) = self.ranges.get(after.checked_sub(1)?)?;
        let end = end.as_deref();
        end.is_none_or(|end| key < end).then_some(end)
    }

    pub fn covers(&self, key: &[u8], range_end: &[u8]) -> bool {
        match (self.end_of_range_containing(key), end_of(key, range_end)) {
            (None, _) | (Some(Some(_)), None) => false,
            (Some(None), _) => true,
            (Some(Some(end)), Some(wanted_end)) => wanted_end.as_slice() <= end,
        }
    }
}

impl Auth {
    /// The keys to which a user has the `wanted` access.
    #[inline]
    pub(super) fn permitted_ranges(&self, user: &User, wanted: Access) -> Arc<RangeSet> {
        let mut known = user.permissions.0[usize::from(wanted != Access::Read)].borrow_mut();
        known.upgrade().unwrap_or_else(|| {
            let ranges = self.find_or_merge(user, wanted);
            *known = Arc::downgrade(&ranges);
            ranges
        })
    }

    #[cold]
    fn find_or_merge(&self, user: &User, wanted: Access) -> Arc<RangeSet> {
        let Shared { sets, size_bytes } = &self.cache.0;
        let mut sets = sets.borrow_mut();
        if 2 * self.records_bytes + SLACK_BYTES < size_bytes.get() {
            sets.clear();
            size_bytes.set(0);
        }
        Arc::clone(sets.entry((wanted == Access::Read, user.roles.clone())).or_insert_with(|| {
            let set = RangeSet::of(self, user, wanted);
            let names = user
                .roles
                .iter()
                .map(|it| tree_entry_bytes::<String>() + allocated_bytes(it.len()));
            let key_bytes = tree_root_bytes::<String>() + names.sum::<usize>();
            size_bytes.set(size_bytes.get() + key_bytes + set.size_bytes());
            Arc::new(set)
        }))
    }
}
