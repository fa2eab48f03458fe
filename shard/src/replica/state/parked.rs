//! Holds work that waits for a page, whether the page is being fetched from the disk or repaired.
//!
//! Invariants:
//! - Items that wait for the same page resume in the order in which they were parked.
//! - Resuming an item early is harmless: it tries again, and is parked again if it must.

use std::collections::BTreeMap;
use std::ops::Range;

/// Items by the first page of the run that each waits for. The owner bounds their number.
#[derive(Debug)]
pub(crate) struct Parked<T> {
    items: BTreeMap<(u64, u64), T>,
    next_sequence: u64,
}

impl<T> Default for Parked<T> {
    fn default() -> Self {
        Parked { items: BTreeMap::new(), next_sequence: 0 }
    }
}

impl<T> Parked<T> {
    pub fn len(&self) -> usize {
        self.items.len()
    }

    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.items.values()
    }

    pub fn park(&mut self, page: u64, item: T) {
        self.items.insert((page, self.next_sequence), item);
        self.next_sequence += 1;
    }

    /// Takes the items that wait for one of `pages`.
    pub fn take_for(&mut self, pages: Range<u64>) -> impl Iterator<Item = T> {
        std::iter::from_fn(move || {
            let key = *self.items.range((pages.start, 0)..(pages.end, 0)).next()?.0;
            self.items.remove(&key)
        })
    }

    /// Takes the items for which `is_taken` holds, such as those past their deadline.
    pub fn take_if(&mut self, mut is_taken: impl FnMut(&T) -> bool) -> Vec<T> {
        let taken = self.items.iter().filter(|(_, item)| is_taken(item));
        let keys: Vec<_> = taken.map(|(key, _)| *key).collect();
        keys.iter().filter_map(|key| self.items.remove(key)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_resume_by_page_in_the_order_of_parking() {
        let mut parked = Parked::default();
        for (page, item) in [(7, 'a'), (9, 'b'), (7, 'c'), (6, 'd'), (8, 'e')] {
            parked.park(page, item);
        }
        assert_eq!(parked.take_for(7..9).collect::<String>(), "ace");
        assert_eq!(parked.take_if(|item| *item == 'b'), ['b']);
        assert_eq!(parked.iter().collect::<String>(), "d");
    }
}
