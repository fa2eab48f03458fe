//! A map keyed by HTTP/2 stream ID that avoids hashing.
//!
//! Clients assign increasing IDs and most streams are short-lived, so the IDs in use are close
//! together. An array indexed by their low bits holds nearly all of them. A long-lived stream, such
//! as a watch, moves to a B-tree when a newer stream needs its bucket.
//!
//! Invariants:
//! - Each ID is in exactly one of the array and the tree.
//! - ID 0 is never stored.
//!
//! Source: RFC 9113, section 5.1.1.

use std::collections::BTreeMap;

use super::limits::RECYCLED_STREAMS_MAX;

/// Maps stream IDs to slot numbers.
#[derive(Debug, Default)]
pub(super) struct SlotIndex {
    /// Buckets indexed by the low bits of the ID. The length is 0 or a power of two.
    array: Vec<Entry>,
    /// Streams evicted from `array`. Not a hash map, because the client chooses the IDs.
    overflow: BTreeMap<u32, u32>,
    count: usize,
}

/// A bucket of the array. An empty bucket has ID 0.
#[derive(Clone, Copy, Debug, Default)]
struct Entry {
    id: u32,
    slot: u32,
}

/// The initial and maximum length of the array. With more concurrent streams, older ones overflow
/// to the tree.
const ARRAY_LEN_MIN: usize = 16;
const ARRAY_LEN_MAX: usize = 4 * RECYCLED_STREAMS_MAX;
const _: () = assert!(ARRAY_LEN_MIN.is_power_of_two() && ARRAY_LEN_MAX.is_power_of_two());

impl SlotIndex {
    /// The number of streams.
    pub fn count(&self) -> usize {
        self.count
    }

    /// The slot of a stream.
    #[inline]
    pub fn get(&self, id: u32) -> Option<usize> {
        match self.array.get(self.bucket(id)) {
            Some(entry) if entry.id == id && id != 0 => Some(entry.slot as usize),
            _ if self.overflow.is_empty() => None,
            _ => self.get_overflow(id),
        }
    }

    /// Kept out of line, so that callers inline only the fast path.
    #[cold]
    fn get_overflow(&self, id: u32) -> Option<usize> {
        self.overflow.get(&id).map(|slot| *slot as usize)
    }

    /// Adds a stream.
    #[inline]
    pub fn insert(&mut self, id: u32, slot: usize) {
        assert!(id != 0 && self.get(id).is_none(), "identifiers are not used twice");
        let is_free = self.array.get(self.bucket(id)).is_some_and(|entry| entry.id == 0);
        if !is_free {
            self.free_bucket(id);
        }
        let bucket = self.bucket(id);
        self.array[bucket] = Entry { id, slot: slot as u32 };
        self.count += 1;
    }

    /// Frees the bucket for `id`: grows the array if it is at least half full, and otherwise moves
    /// the occupant to the tree.
    #[cold]
    fn free_bucket(&mut self, id: u32) {
        if self.array.is_empty() {
            self.array = vec![Entry::default(); ARRAY_LEN_MIN];
        }
        while self.array[self.bucket(id)].id != 0
            && self.array.len() <= 2 * self.count
            && self.array.len() < ARRAY_LEN_MAX
        {
            // IDs that were in different buckets still are, so nothing is overwritten.
            let wider = vec![Entry::default(); 2 * self.array.len()];
            for entry in std::mem::replace(&mut self.array, wider) {
                let bucket = self.bucket(entry.id);
                if entry.id != 0 {
                    self.array[bucket] = entry;
                }
            }
        }
        let bucket = self.bucket(id);
        let older = std::mem::take(&mut self.array[bucket]);
        if older.id != 0 {
            self.overflow.insert(older.id, older.slot);
        }
    }

    /// Removes a stream and returns its slot.
    #[inline]
    pub fn remove(&mut self, id: u32) -> Option<usize> {
        let bucket = self.bucket(id);
        let slot = match self.array.get_mut(bucket) {
            Some(entry) if entry.id == id && id != 0 => std::mem::take(entry).slot,
            _ => self.remove_overflow(id)?,
        };
        self.count -= 1;
        Some(slot as usize)
    }

    #[cold]
    fn remove_overflow(&mut self, id: u32) -> Option<u32> {
        self.overflow.remove(&id)
    }

    /// Iterates over all IDs and their slots, in no particular order.
    pub fn iter(&self) -> impl Iterator<Item = (u32, usize)> {
        let near = self.array.iter().filter(|entry| entry.id != 0);
        let near = near.map(|entry| (entry.id, entry.slot as usize));
        near.chain(self.overflow.iter().map(|(id, slot)| (*id, *slot as usize)))
    }

    /// The bucket for `id`. It is out of bounds while the array is empty.
    #[inline]
    fn bucket(&self, id: u32) -> usize {
        // The lowest bit of a client's ID is always 1.
        (id >> 1) as usize & self.array.len().wrapping_sub(1)
    }
}

/// A map from stream ID to the application's state for that stream.
#[derive(Debug)]
pub struct StreamMap<T> {
    slots: Vec<Option<T>>,
    free: Vec<usize>,
    index: SlotIndex,
}

impl<T> Default for StreamMap<T> {
    fn default() -> StreamMap<T> {
        StreamMap { slots: Vec::new(), free: Vec::new(), index: SlotIndex::default() }
    }
}

impl<T> StreamMap<T> {
    /// The memory of the slots that are kept for reuse.
    #[inline]
    pub fn spare_bytes(&self) -> usize {
        self.free.len() * size_of::<Option<T>>()
    }

    /// The number of streams.
    pub fn count(&self) -> usize {
        self.index.count()
    }

    /// Returns a stream's value.
    #[inline]
    pub fn get(&self, id: u32) -> Option<&T> {
        self.slots[self.index.get(id)?].as_ref()
    }

    /// Returns a stream's value mutably.
    #[inline]
    pub fn get_mut(&mut self, id: u32) -> Option<&mut T> {
        self.slots[self.index.get(id)?].as_mut()
    }

    /// Adds a stream, which must not be in the map.
    #[inline]
    pub fn insert(&mut self, id: u32, value: T) {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.slots.len() - 1
        });
        self.index.insert(id, slot);
        self.slots[slot] = Some(value);
    }

    /// Removes a stream and returns its value.
    pub fn remove(&mut self, id: u32) -> Option<T> {
        let slot = self.index.remove(id)?;
        let value = self.slots[slot].take();
        self.free_slot(slot);
        value
    }

    /// Removes a stream and drops its value without moving it.
    #[inline]
    pub fn forget(&mut self, id: u32) {
        if let Some(slot) = self.index.remove(id) {
            self.slots[slot] = None;
            self.free_slot(slot);
        }
    }

    /// Frees a slot. A large map releases its memory when its last stream ends.
    #[inline]
    fn free_slot(&mut self, slot: usize) {
        self.free.push(slot);
        if self.index.count() == 0 && RECYCLED_STREAMS_MAX < self.slots.len() {
            *self = StreamMap::default();
        }
    }

    /// Iterates over all streams, in no particular order.
    pub fn iter(&self) -> impl Iterator<Item = (u32, &T)> {
        self.index.iter().filter_map(move |(id, slot)| Some((id, self.slots[slot].as_ref()?)))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    /// Opens the streams `ids` and compares the map with a `BTreeMap` after each. A stream closes
    /// when `is_over` says so, or when more than `open_max` would be open.
    #[track_caller]
    fn check(ids: impl Iterator<Item = u32>, open_max: usize, is_over: impl Fn(u32, u32) -> bool) {
        let mut map: StreamMap<u64> = StreamMap::default();
        let mut model: BTreeMap<u32, u64> = BTreeMap::new();
        for id in ids {
            let over = model.keys().copied().filter(|open| is_over(*open, id));
            for open in over.collect::<Vec<_>>() {
                assert_eq!(map.remove(open), model.remove(&open));
            }
            if open_max <= model.len() {
                let (oldest, _) = model.pop_first().expect("the list is not empty");
                map.forget(oldest);
                assert_eq!(map.get(oldest), None);
                assert_eq!(map.remove(oldest), None);
            }
            map.insert(id, u64::from(id) * 3);
            model.insert(id, u64::from(id) * 3);
            assert_eq!(map.index.count(), model.len());
            for near in id.saturating_sub(40)..id + 3 {
                assert_eq!(map.get(near), model.get(&near));
            }
        }
        let mut all: Vec<_> = map.iter().map(|(id, value)| (id, *value)).collect();
        all.sort_unstable();
        assert_eq!(all, model.iter().map(|(id, value)| (*id, *value)).collect::<Vec<_>>());
        for (id, mut value) in model {
            assert_eq!(map.get_mut(id), Some(&mut value));
        }
    }

    #[test]
    fn streams_are_found_until_they_are_taken_out() {
        let counted = || (0..3000).map(|number| 2 * number + 1);
        for open_max in [1, 2, 15, 16, 17, 100, 2000] {
            check(counted(), open_max, |_, _| false);
            // One in seven stays while many newer ones come and go.
            check(counted(), open_max, |open, id| open % 7 != 1 && open + 6 < id);
        }
    }

    #[test]
    fn colliding_streams_are_all_found() {
        let step = 2 * ARRAY_LEN_MAX as u32;
        check((0..500).map(|number| step * number + 1), 300, |_, _| false);
    }

    #[test]
    fn many_slots_are_given_back_when_the_last_stream_ends() {
        let mut map = StreamMap::default();
        let ids = || (0..2 * ARRAY_LEN_MAX as u32).map(|number| 2 * number + 1);
        ids().for_each(|id| map.insert(id, [0_u8; 100]));
        ids().skip(1).for_each(|id| map.forget(id));
        assert!(ARRAY_LEN_MAX < map.slots.capacity(), "one is left");
        assert!(map.remove(1).is_some());
        assert_eq!(
            (map.slots.capacity(), map.free.capacity(), map.index.array.capacity()),
            (0, 0, 0)
        );
        map.insert(1, [0; 100]);
    }

    #[test]
    fn nothing_is_found_under_0() {
        let mut map = StreamMap::default();
        assert_eq!((map.get(0), map.get(1)), (None, None));
        map.insert(1, ());
        assert_eq!((map.get(0), map.get(1)), (None, Some(&())));
        assert_eq!(map.remove(0), None);
    }
}
