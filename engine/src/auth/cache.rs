//! Merges the permissions of roles into sets of keys, and caches the results.
//!
//! A user's keys are the union of a few sets. Each role has its own, which all its holders share. Of a
//! user with many roles, the smallest are merged into one.
//!
//! Invariants:
//! - A change of a role drops only the sets that contain it.
//! - The cache is bounded by the size of the users and roles, however those are combined.

use std::cell::{Cell, RefCell};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use api::{Access, allocated_bytes, tree_entry_bytes};

use super::{Auth, Interval, ROOT, User};

/// The most sets that a check searches.
pub(super) const SETS_MAX: usize = 8;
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

/// The sets of one user for reading and for writing, while the cache has them.
pub(super) type UserRanges = Derived<[RefCell<Vec<Weak<RangeSet>>>; 2]>;
pub(super) type Cache = Derived<Shared>;
/// Sets by whether they are for reading, and by the roles that they were merged from, in ascending order.
type Sets = RefCell<BTreeMap<(bool, Vec<String>), Arc<RangeSet>>>;

#[derive(Debug, Default)]
pub(super) struct Shared {
    of_one_role: Sets,
    of_several_roles: Sets,
    size_bytes: Cell<usize>,
}

impl Cache {
    pub fn size_bytes(&self) -> usize {
        self.0.size_bytes.get()
    }

    /// Drops the sets that contain the permissions of `role`.
    pub fn forget(&mut self, role: &str) {
        let Shared { of_one_role, of_several_roles, size_bytes } = &mut self.0;
        let role = role.to_string();
        for is_read in [false, true] {
            let set = of_one_role.get_mut().remove(&(is_read, vec![role.clone()]));
            *size_bytes.get_mut() -= set.map_or(0, |set| set.size_bytes);
        }
        let has_role =
            |(_, roles): &(bool, Vec<String>), _: &mut _| roles.binary_search(&role).is_ok();
        for (_, set) in of_several_roles.get_mut().extract_if(.., has_role) {
            *size_bytes.get_mut() -= set.size_bytes;
        }
    }
}

/// A set of keys, as ascending ranges that neither touch nor overlap.
#[derive(Debug)]
pub(super) struct RangeSet {
    ranges: Vec<(Vec<u8>, Option<Vec<u8>>)>,
    /// Its memory, with its entry in the cache.
    size_bytes: usize,
}

impl RangeSet {
    fn of(auth: &Auth, roles: &[String], wanted: Access) -> RangeSet {
        if roles == [ROOT] {
            return RangeSet::new(vec![(Vec::new(), None)], roles);
        }
        let permissions = roles.iter().filter_map(|role| auth.roles.get(role)).flatten();
        let all = permissions
            .filter(|(_, access)| **access == wanted || **access == Access::ReadWrite)
            .map(|((key, range_end), _)| (key.clone(), end_of(key, range_end)));
        RangeSet::new(all.collect(), roles)
    }

    fn new(mut all: Vec<(Vec<u8>, Option<Vec<u8>>)>, roles: &[String]) -> RangeSet {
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
        ranges.shrink_to_fit();
        let keys = ranges.iter().flat_map(|(start, end)| end.iter().chain([start]));
        let texts = keys.map(Vec::len).chain(roles.iter().map(String::len));
        let parts = [size_of_val(&ranges[..]), size_of_val(roles), 2 * size_of::<RangeSet>()];
        let size_bytes = tree_entry_bytes::<((bool, Vec<String>), Arc<RangeSet>)>()
            + texts.chain(parts).map(allocated_bytes).sum::<usize>();
        RangeSet { ranges, size_bytes }
    }

    /// The end of the range that contains `key`, or `None` if no range does.
    fn end_of_range_containing(&self, key: &[u8]) -> Option<Option<&[u8]>> {
        let after = self.ranges.partition_point(|(start, _)| start.as_slice() <= key);
        let (_, end) = self.ranges.get(after.checked_sub(1)?)?;
        let end = end.as_deref();
        end.is_none_or(|end| key < end).then_some(end)
    }
}

/// The keys to which a user has some access.
#[derive(Default)]
pub(super) struct Permitted([Option<Arc<RangeSet>>; SETS_MAX]);

impl Permitted {
    fn sets(&self) -> impl Iterator<Item = &RangeSet> {
        self.0.iter().map_while(Option::as_deref)
    }

    /// The end of a range that contains `key`, or `None` if no range does. Another may continue there.
    pub fn end_of_range_containing(&self, key: &[u8]) -> Option<Option<&[u8]>> {
        self.sets().find_map(|set| set.end_of_range_containing(key))
    }

    pub fn covers(&self, key: &[u8], range_end: &[u8]) -> bool {
        let mut from = key;
        loop {
            match (self.end_of_range_containing(from), range_end) {
                (None, _) => return false,
                (Some(None), _) | (Some(_), []) => return true,
                (Some(Some(end)), _) if range_end != [0] && range_end <= end => return true,
                (Some(Some(end)), _) => from = end,
            }
        }
    }

    /// The keys, as ascending ranges that neither touch nor overlap.
    pub fn intervals(&self) -> Vec<Interval> {
        let all = self.sets().flat_map(|set| set.ranges.iter().cloned());
        let ranges = RangeSet::new(all.collect(), &[]).ranges;
        ranges.into_iter().map(|(start, end)| Interval { start, end }).collect()
    }
}

impl Auth {
    /// The keys to which a user has the `wanted` access.
    #[inline]
    pub(super) fn permitted_ranges(&self, user: &User, wanted: Access) -> Permitted {
        let mut known = user.permissions.0[usize::from(wanted != Access::Read)].borrow_mut();
        let (mut permitted, mut is_complete) = (Permitted::default(), !known.is_empty());
        for (place, set) in permitted.0.iter_mut().zip(known.iter()) {
            *place = set.upgrade();
            is_complete &= place.is_some();
        }
        if !is_complete {
            permitted = self.find_sets(user, wanted);
            *known = permitted.0.iter().flatten().map(Arc::downgrade).collect();
        }
        permitted
    }

    #[cold]
    fn find_sets(&self, user: &User, wanted: Access) -> Permitted {
        let Shared { of_one_role, of_several_roles, size_bytes } = &self.cache.0;
        if 2 * self.records_bytes + SLACK_BYTES < size_bytes.get() {
            of_one_role.borrow_mut().clear();
            of_several_roles.borrow_mut().clear();
            size_bytes.set(0);
        }
        let mut roles = match user.roles.get(ROOT) {
            Some(root) => vec![root.clone()],
            None => user.roles.iter().cloned().collect(),
        };
        let mut permitted = Permitted::default();
        if SETS_MAX < roles.len() {
            roles.sort_by_cached_key(|role| Reverse(self.roles.get(role).map_or(0, BTreeMap::len)));
            let mut smallest = roles.split_off(SETS_MAX - 1);
            smallest.sort_unstable();
            permitted.0[SETS_MAX - 1] =
                Some(self.find_or_merge(of_several_roles, smallest, wanted));
        }
        for (place, role) in permitted.0.iter_mut().zip(roles) {
            *place = Some(self.find_or_merge(of_one_role, vec![role], wanted));
        }
        permitted
    }

    fn find_or_merge(&self, sets: &Sets, roles: Vec<String>, wanted: Access) -> Arc<RangeSet> {
        let merge = |(_, roles): &(bool, Vec<String>)| {
            let set = RangeSet::of(self, roles, wanted);
            self.cache.0.size_bytes.update(|size_bytes| size_bytes + set.size_bytes);
            Arc::new(set)
        };
        let mut sets = sets.borrow_mut();
        Arc::clone(sets.entry((wanted == Access::Read, roles)).or_insert_with_key(merge))
    }
}

#[cfg(test)]
mod tests {
    use api::AuthChange;

    use super::*;

    fn grant(auth: &mut Auth, role: &str, key: &str) {
        let (access, key) = (Access::Read, key.as_bytes());
        let change = AuthChange::RoleGrantPermission { role, access, key, range_end: b"" };
        auth.change(&change).unwrap();
    }

    #[test]
    fn a_common_role_is_merged_once_and_outlives_the_changes_of_others() {
        let mut auth = Auth::default();
        auth.change(&AuthChange::RoleAdd { role: "common" }).unwrap();
        (0..200).for_each(|number| grant(&mut auth, "common", &format!("common/{number}")));
        let mut common: Option<Weak<RangeSet>> = None;
        for number in 0..50 {
            let name = &format!("user{number}");
            auth.change(&AuthChange::UserAdd { name, password_hash: "" }).unwrap();
            auth.change(&AuthChange::UserGrantRole { name, role: "common" }).unwrap();
            // Some have more roles than sets.
            for role in &Vec::from_iter((0..number).map(|it| format!("{name}/{it}"))) {
                auth.change(&AuthChange::RoleAdd { role }).unwrap();
                grant(&mut auth, role, role);
                auth.change(&AuthChange::UserGrantRole { name, role }).unwrap();
            }
            let permitted = auth.permitted_ranges(&auth.users[name], Access::Read);
            assert_eq!(permitted.intervals().len(), 200 + number);
            let set = Arc::downgrade(permitted.0[0].as_ref().unwrap());
            assert!(common.get_or_insert(set.clone()).ptr_eq(&set), "{name}");
        }
        let roles: Vec<_> = auth.roles.keys().cloned().collect();
        roles.iter().for_each(|role| auth.cache.forget(role));
        assert_eq!(auth.cache.size_bytes(), 0);
    }
}
