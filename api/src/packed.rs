//! Lists of key-values and watch events, packed into buffers so that an item needs no allocation
//! of its own.
//!
//! Invariants:
//! - A list keeps its item count and its encoded size up to date as it grows, so both are available
//!   in constant time.
//! - A list is in one buffer unless the server built it with `KvList::push_in`.

use std::fmt;

use super::blocks::{BLOCK_BYTES, Blocks, prefetch_ahead};
use super::{Event, EventType, KeyValue, MemoryBudget};

/// A list of packed key-values. Read it with [`KvList::iter`] or [`KvList::first`].
///
/// Each item is packed as four little-endian `i64` (create revision, mod revision, version, lease),
/// the key length and the value length as `u32`, the key, and the value.
#[derive(Clone, Default)]
pub struct KvList {
    bytes: Vec<u8>,
    /// The items after those in `bytes`.
    blocks: Option<Box<Blocks>>,
    count: usize,
    messages_size_bytes: usize,
}

const KV_HEADER_SIZE_BYTES: usize = 40;
/// The size up to which a list's first buffer grows. Growing copies it; adding a block does not.
const GROWN_BYTES_MAX: usize = BLOCK_BYTES / 4;

impl KvList {
    /// Creates an empty list with capacity for `size_bytes` of packed data.
    pub fn with_capacity(size_bytes: usize) -> KvList {
        KvList { bytes: Vec::with_capacity(size_bytes), ..KvList::default() }
    }

    /// The number of key-values.
    pub fn len(&self) -> usize {
        self.count
    }

    /// Whether the list has no key-values.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// The size of the packed data.
    pub fn size_bytes(&self) -> usize {
        self.bytes.len() + self.blocks.as_ref().map_or(0, |blocks| blocks.size_bytes())
    }

    /// The size of all items as length-prefixed `mvccpb.KeyValue` protobuf messages. Takes constant
    /// time.
    pub fn messages_size_bytes(&self) -> usize {
        self.messages_size_bytes
    }

    /// The packed data, exactly as the binary protocol sends it.
    ///
    /// # Panics
    /// If the server has spread the list over several buffers. A client's lists are in one.
    pub fn packed(&self) -> &[u8] {
        assert!(self.blocks.is_none(), "the list is in one buffer");
        &self.bytes
    }

    /// Appends the packed data of any list to `output`.
    pub(crate) fn append_packed(&self, output: &mut Vec<u8>) {
        output.reserve(self.size_bytes());
        self.buffers().for_each(|buffer| output.extend_from_slice(buffer));
    }

    fn buffers(&self) -> impl Iterator<Item = &[u8]> {
        std::iter::once(&self.bytes[..]).chain(self.blocks.iter().flat_map(|blocks| blocks.iter()))
    }

    /// Builds a list from untrusted packed data. Returns `None` unless `bytes` is a sequence of
    /// complete items.
    pub fn check_packed(bytes: &[u8]) -> Option<KvList> {
        let mut rest = bytes;
        let (mut count, mut messages_size_bytes) = (0, 0);
        while !rest.is_empty() {
            let sizes = rest.get(32..KV_HEADER_SIZE_BYTES)?;
            let size = |at: usize| {
                u32::from_le_bytes([sizes[at], sizes[at + 1], sizes[at + 2], sizes[at + 3]])
            };
            let item_size = KV_HEADER_SIZE_BYTES as u64 + u64::from(size(0)) + u64::from(size(4));
            let behind = rest.get(usize::try_from(item_size).ok()?..)?;
            messages_size_bytes += element_size_bytes(&kv_at(rest).0);
            rest = behind;
            count += 1;
        }
        Some(KvList { bytes: bytes.to_vec(), blocks: None, count, messages_size_bytes })
    }

    /// Appends a key-value.
    pub fn push(&mut self, kv: KeyValue<'_>) {
        let bytes = match &mut self.blocks {
            Some(blocks) => blocks.appendable(kv.packed_size_bytes()),
            None => &mut self.bytes,
        };
        bytes.reserve(kv.packed_size_bytes());
        let mut header = [0; KV_HEADER_SIZE_BYTES];
        let numbers = [kv.create_revision, kv.mod_revision, kv.version, kv.lease];
        for (field, number) in header.chunks_exact_mut(8).zip(numbers) {
            field.copy_from_slice(&number.to_le_bytes());
        }
        for (field, part) in header[32..].chunks_exact_mut(4).zip([kv.key, kv.value]) {
            let size = u32::try_from(part.len())
                .expect("keys and values are bounded by the request limit");
            field.copy_from_slice(&size.to_le_bytes());
        }
        bytes.extend_from_slice(&header);
        bytes.extend_from_slice(kv.key);
        bytes.extend_from_slice(kv.value);
        self.count += 1;
        self.messages_size_bytes += element_size_bytes(&kv);
    }

    /// Like [`KvList::push`], but a long list continues in blocks that `memory` keeps for reuse.
    #[doc(hidden)]
    #[inline]
    pub fn push_in(&mut self, kv: KeyValue<'_>, memory: &MemoryBudget) {
        let size_bytes = self.bytes.len() + kv.packed_size_bytes();
        let is_long = !self.is_empty() && GROWN_BYTES_MAX < size_bytes;
        if is_long && self.blocks.is_none() {
            self.blocks = memory.spare_blocks().map(|spare| Box::new(Blocks::new(spare.clone())));
        }
        self.push(kv);
    }

    /// Frees the unused end of the last block, which the memory budget does not count.
    #[doc(hidden)]
    #[inline]
    pub fn trim_blocks(&mut self) {
        if let Some(blocks) = &mut self.blocks {
            blocks.trim();
        }
    }

    /// Removes all key-values and keeps the allocation.
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.blocks = None;
        (self.count, self.messages_size_bytes) = (0, 0);
    }

    /// Iterates over the key-values in order.
    pub fn iter(&self) -> impl Iterator<Item = KeyValue<'_>> {
        let mut rest = &self.bytes[..];
        let mut blocks = self.blocks.as_ref().map(|blocks| blocks.iter());
        std::iter::from_fn(move || {
            if rest.is_empty() {
                rest = blocks.as_mut()?.next()?;
            }
            let (kv, size) = kv_at(rest);
            rest = &rest[size..];
            Some(kv)
        })
    }

    /// Returns the key-value at byte `offset` and the offset of the next one, or `None` at the end
    /// of the list. `offset` must be 0 or a value that this method returned.
    ///
    /// # Panics
    /// As [`KvList::packed`].
    pub fn at(&self, offset: usize) -> Option<(KeyValue<'_>, usize)> {
        let rest = &self.packed()[offset..];
        (!rest.is_empty()).then(|| {
            let (kv, size) = kv_at(rest);
            (kv, offset + size)
        })
    }

    /// The first key-value, or `None` if the list is empty.
    pub fn first(&self) -> Option<KeyValue<'_>> {
        self.iter().next()
    }
}

impl PartialEq for KvList {
    fn eq(&self, other: &KvList) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for KvList {}

impl fmt::Debug for KvList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

impl<'a> FromIterator<KeyValue<'a>> for KvList {
    fn from_iter<I: IntoIterator<Item = KeyValue<'a>>>(kvs: I) -> KvList {
        let mut list = KvList::default();
        kvs.into_iter().for_each(|kv| list.push(kv));
        list
    }
}

/// A [`KvList`] that is consumed from the front. Each block is given up as soon as it has been read.
#[derive(Debug)]
pub struct KvQueue {
    /// The list's first buffer. It is empty once it has been read.
    bytes: Vec<u8>,
    blocks: Option<Box<Blocks>>,
    /// The position of the first key-value in its buffer or block.
    offset: usize,
}

impl From<KvList> for KvQueue {
    fn from(list: KvList) -> KvQueue {
        KvQueue { bytes: list.bytes, blocks: list.blocks, offset: 0 }
    }
}

impl KvQueue {
    /// The size of the packed data that is left.
    pub fn size_bytes(&self) -> usize {
        self.bytes.len() + self.blocks.as_ref().map_or(0, |rest| rest.size_bytes()) - self.offset
    }

    /// Passes key-values to `take` and removes them, until it returns false for one, which stays.
    /// Returns whether the queue is empty.
    pub fn pop_while(&mut self, mut take: impl FnMut(KeyValue<'_>) -> bool) -> bool {
        while let Some(buffer) = match &self.bytes[..] {
            [] => self.blocks.as_ref().and_then(|blocks| blocks.front()),
            bytes => Some(bytes),
        } {
            while self.offset < buffer.len() {
                let (kv, size) = kv_at(&buffer[self.offset..]);
                prefetch_ahead(buffer, self.offset, size);
                if !take(kv) {
                    return false;
                }
                self.offset += size;
            }
            self.pop_buffer();
        }
        true
    }

    /// The next packed bytes, as far as they are contiguous.
    pub(crate) fn next_bytes(&self) -> &[u8] {
        match &self.blocks {
            Some(blocks) if self.bytes.is_empty() => &blocks.front().unwrap_or(&[])[self.offset..],
            _ => &self.bytes[self.offset..],
        }
    }

    /// Removes the start of [`KvQueue::next_bytes`]. The rest can then be read only as bytes.
    pub(crate) fn skip_bytes(&mut self, size_bytes: usize) {
        self.offset += size_bytes;
        if self.next_bytes().is_empty() {
            self.pop_buffer();
        }
    }

    fn pop_buffer(&mut self) {
        self.offset = 0;
        match &mut self.blocks {
            Some(blocks) if self.bytes.is_empty() => blocks.pop_front(),
            _ => self.bytes = Vec::new(),
        }
    }
}

/// A list of watch events in revision order. The events of one revision are adjacent. Read it with
/// [`EventList::iter`].
#[derive(Clone, Default, PartialEq, Eq)]
pub struct EventList {
    kvs: KvList,
    /// One byte per event. Bit 0 marks a deletion; bit 1 means that the previous key-value follows
    /// the event's own in `kvs`.
    kinds: Vec<u8>,
    /// The offset of each event's key-value in `kvs`.
    starts: Vec<usize>,
}

impl EventList {
    /// The number of events.
    pub fn len(&self) -> usize {
        self.kinds.len()
    }

    /// Whether the list has no events.
    pub fn is_empty(&self) -> bool {
        self.kinds.is_empty()
    }

    /// The size of the packed data.
    pub fn size_bytes(&self) -> usize {
        self.kvs.size_bytes() + self.kinds.len()
    }

    /// The packed representation: one byte per event, and the key-values. In each byte, bit 0 marks
    /// a deletion and bit 1 means that the previous key-value follows the event's own.
    pub fn parts(&self) -> (&[u8], &KvList) {
        (&self.kinds, &self.kvs)
    }

    /// Builds a list from untrusted [`parts`](EventList::parts). Returns `None` if they are
    /// inconsistent.
    pub fn check_parts(kinds: &[u8], kvs: KvList) -> Option<EventList> {
        let known = kinds.iter().all(|kind| *kind < 4);
        let kvs_count = kinds.len() + kinds.iter().filter(|kind| **kind & 2 != 0).count();
        if !known || kvs_count != kvs.len() || kvs.blocks.is_some() {
            return None;
        }
        let mut starts = Vec::with_capacity(kinds.len());
        let mut at = 0;
        for kind in kinds {
            starts.push(at);
            at += kv_at(&kvs.bytes[at..]).1;
            if kind & 2 != 0 {
                at += kv_at(&kvs.bytes[at..]).1;
            }
        }
        Some(EventList { kvs, kinds: kinds.to_vec(), starts })
    }

    /// Appends an event.
    pub fn push(&mut self, event: Event<'_>) {
        let kind = match event.event_type {
            EventType::Put => 0,
            EventType::Delete => 1,
        };
        self.kvs.bytes.reserve(event.packed_size_bytes());
        self.starts.push(self.kvs.size_bytes());
        self.kinds.push(kind | if event.prev_kv.is_some() { 2 } else { 0 });
        self.kvs.push(event.kv);
        if let Some(prev_kv) = event.prev_kv {
            self.kvs.push(prev_kv);
        }
    }

    /// Removes all events and keeps the allocations.
    pub fn clear(&mut self) {
        self.kvs.clear();
        self.kinds.clear();
        self.starts.clear();
    }

    /// The event at position `slot`, counted from 0.
    ///
    /// # Panics
    /// If `slot` is out of bounds.
    pub fn event(&self, slot: usize) -> Event<'_> {
        let kind = self.kinds[slot];
        let bytes = &self.kvs.bytes[self.starts[slot]..];
        let (kv, size) = kv_at(bytes);
        let prev_kv = (kind & 2 != 0).then(|| kv_at(&bytes[size..]).0);
        let event_type = if kind & 1 != 0 { EventType::Delete } else { EventType::Put };
        Event { event_type, kv, prev_kv }
    }

    /// Marks the current end of the list, for [`EventList::truncate`].
    pub fn mark(&self) -> EventListMark {
        EventListMark {
            kvs_size_bytes: self.kvs.bytes.len(),
            kvs: self.kvs.count,
            messages_size_bytes: self.kvs.messages_size_bytes,
            events: self.kinds.len(),
        }
    }

    /// Removes the events that were pushed after `mark` was taken.
    pub fn truncate(&mut self, mark: EventListMark) {
        assert!(mark.events <= self.kinds.len() && mark.kvs <= self.kvs.count);
        self.kvs.bytes.truncate(mark.kvs_size_bytes);
        self.kvs.count = mark.kvs;
        self.kvs.messages_size_bytes = mark.messages_size_bytes;
        self.kinds.truncate(mark.events);
        self.starts.truncate(mark.events);
    }

    /// Iterates over the events in order.
    pub fn iter(&self) -> impl Iterator<Item = Event<'_>> {
        (0..self.len()).map(|slot| self.event(slot))
    }
}

impl fmt::Debug for EventList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

impl<'a> FromIterator<Event<'a>> for EventList {
    fn from_iter<I: IntoIterator<Item = Event<'a>>>(events: I) -> EventList {
        let mut list = EventList::default();
        events.into_iter().for_each(|event| list.push(event));
        list
    }
}

/// A position in an [`EventList`], returned by [`EventList::mark`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EventListMark {
    kvs_size_bytes: usize,
    kvs: usize,
    messages_size_bytes: usize,
    events: usize,
}

impl EventListMark {
    /// The size of the packed data before this position.
    pub fn size_bytes(&self) -> usize {
        self.kvs_size_bytes + self.events
    }
}

#[inline]
fn kv_at(bytes: &[u8]) -> (KeyValue<'_>, usize) {
    assert!(bytes.len() >= KV_HEADER_SIZE_BYTES);
    let field = |slot: usize| {
        let at = slot * 8;
        i64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
    };
    let size =
        |at: usize| u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes")) as usize;
    let (key_size, value_size) = (size(32), size(36));
    let key_end = KV_HEADER_SIZE_BYTES + key_size;
    let kv = KeyValue {
        key: &bytes[KV_HEADER_SIZE_BYTES..key_end],
        value: &bytes[key_end..key_end + value_size],
        create_revision: field(0),
        mod_revision: field(1),
        version: field(2),
        lease: field(3),
    };
    (kv, key_end + value_size)
}

impl Event<'_> {
    /// The number of bytes that the event takes in an [`EventList`].
    pub fn packed_size_bytes(&self) -> usize {
        1 + self.kv.packed_size_bytes() + self.prev_kv.map_or(0, |kv| kv.packed_size_bytes())
    }
}

impl KeyValue<'_> {
    /// The number of bytes that the key-value takes in a [`KvList`].
    pub fn packed_size_bytes(&self) -> usize {
        KV_HEADER_SIZE_BYTES + self.key.len() + self.value.len()
    }

    /// The size of the key-value as an `mvccpb.KeyValue` protobuf message, in which zero and empty
    /// fields are omitted.
    #[inline]
    pub fn message_size_bytes(&self) -> usize {
        let number = |number: i64| match number {
            0 => 0,
            number => 1 + varint_size_bytes(number.cast_unsigned()),
        };
        let bytes = |bytes: &[u8]| match bytes.len() {
            0 => 0,
            size => 1 + varint_size_bytes(size as u64) + size,
        };
        let numbers = [self.create_revision, self.mod_revision, self.version, self.lease];
        bytes(self.key) + bytes(self.value) + numbers.into_iter().map(number).sum::<usize>()
    }
}

/// The size of `kv` as a protobuf message plus its length prefix.
#[inline]
fn element_size_bytes(kv: &KeyValue<'_>) -> usize {
    let size_bytes = kv.message_size_bytes();
    varint_size_bytes(size_bytes as u64) + size_bytes
}

/// The encoded size of a protobuf varint: one byte per seven bits, and at least one.
#[inline]
pub fn varint_size_bytes(number: u64) -> usize {
    (64 - (number | 1).leading_zeros() as usize).div_ceil(7)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_in_blocks_reads_like_one_in_a_single_buffer() {
        let (memory, value) = (MemoryBudget::new(1 << 30, 0), vec![7; 2 * BLOCK_BYTES]);
        let sizes = [0, 1_000, 30_000, 1, value.len(), 1_000].into_iter().cycle();
        let kvs = sizes.zip(1..50).map(|(size, version)| KeyValue {
            key: b"k",
            value: &value[..size],
            version,
            ..KeyValue::default()
        });
        let (single, mut spread) = (kvs.clone().collect::<KvList>(), KvList::default());
        kvs.for_each(|kv| spread.push_in(kv, &memory));
        assert!(2 < spread.buffers().count());
        assert!(spread == single && spread.size() == single.size());
        assert_eq!(spread.messages_size_bytes(), single.messages_size_bytes());
        let mut packed = Vec::new();
        spread.append_packed(&mut packed);
        assert!(packed == single.packed());

        let (mut queue, mut taken) = (KvQueue::from(spread), KvList::default());
        for count in 1..=single.len() {
            let is_empty =
                queue.pop_while(|kv| (taken.len() < count).then(|| taken.push(kv)).is_some());
            assert_eq!(is_empty, count == single.len());
            assert_eq!(queue.size_bytes() + taken.size_bytes(), single.size_bytes());
            assert!(count < 20 || 0 < memory.spare_bytes(), "blocks are given up on the way");
        }
        assert!(taken == single);
    }

    #[test]
    fn packed_events_round_trip() {
        let kv = KeyValue {
            key: b"k",
            value: b"v",
            create_revision: 2,
            mod_revision: 3,
            version: 2,
            lease: 9,
        };
        let gone = KeyValue { key: b"k", mod_revision: 4, ..KeyValue::default() };
        let mut list = EventList::default();
        list.push(Event { event_type: EventType::Put, kv, prev_kv: None });
        list.push(Event { event_type: EventType::Delete, kv: gone, prev_kv: Some(kv) });
        let events: Vec<_> = list.iter().collect();
        assert_eq!(events.len(), 2);
        assert_eq!(events[0], Event { event_type: EventType::Put, kv, prev_kv: None });
        assert_eq!(events[1], Event { event_type: EventType::Delete, kv: gone, prev_kv: Some(kv) });

        let (kinds, kvs) = list.parts();
        let taken = KvList::check_packed(kvs.packed()).unwrap();
        assert_eq!(EventList::check_parts(kinds, taken.clone()).unwrap(), list);
        assert_eq!(list.event(1), events[1]);
        assert_eq!(EventList::check_parts(&kinds[1..], taken), None);
        let cut = &kvs.packed()[..kvs.packed().len() - 1];
        assert_eq!(KvList::check_packed(cut), None);

        let (mark, before) = (list.mark(), list.clone());
        list.push(Event { event_type: EventType::Put, kv, prev_kv: Some(kv) });
        assert_eq!(mark.size_bytes(), before.size_bytes());
        list.truncate(mark);
        assert_eq!(list, before);
    }
}
