//! Key-values and events packed one after the other: few allocations however many there are.
//!
//! Invariant: what is said of a list's sizes is true without walking through it.

use std::fmt;

use super::{Event, EventType, KeyValue};

/// Key-values packed one after the other: one allocation however many there are, and it can cross
/// cores. Layout of an item: 4 x i64, key length u32, value length u32, key, value.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct KvList {
    bytes: Vec<u8>,
    count: usize,
    messages_size_bytes: usize,
}

const KV_HEADER_SIZE_BYTES: usize = 40;

impl KvList {
    /// An empty list with room for so many packed bytes.
    pub fn with_capacity(size_bytes: usize) -> KvList {
        KvList { bytes: Vec::with_capacity(size_bytes), ..KvList::default() }
    }

    /// How many key-values there are.
    pub fn len(&self) -> usize {
        self.count
    }

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Size of the packed bytes.
    pub fn size_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// What all of them take as `mvccpb.KeyValue`, each behind its length. Known at once: to measure a long
    /// list is a long step.
    pub fn messages_size_bytes(&self) -> usize {
        self.messages_size_bytes
    }

    /// The packed items, in the layout above: what crosses a wire as it is.
    pub fn packed(&self) -> &[u8] {
        &self.bytes
    }

    /// Takes packed items from untrusted bytes; `None` unless they are a row of whole items.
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
        Some(KvList { bytes: bytes.to_vec(), count, messages_size_bytes })
    }

    /// Adds one at the end.
    pub fn push(&mut self, kv: KeyValue<'_>) {
        self.bytes.reserve(kv.packed_size_bytes());
        for field in [kv.create_revision, kv.mod_revision, kv.version, kv.lease] {
            self.bytes.extend_from_slice(&field.to_le_bytes());
        }
        for part in [kv.key, kv.value] {
            let size = u32::try_from(part.len())
                .expect("keys and values are bounded by the request limit");
            self.bytes.extend_from_slice(&size.to_le_bytes());
        }
        self.bytes.extend_from_slice(kv.key);
        self.bytes.extend_from_slice(kv.value);
        self.count += 1;
        self.messages_size_bytes += element_size_bytes(&kv);
    }

    /// Forgets all, keeps the memory.
    pub fn clear(&mut self) {
        self.bytes.clear();
        (self.count, self.messages_size_bytes) = (0, 0);
    }

    /// In the order of pushing.
    pub fn iter(&self) -> impl Iterator<Item = KeyValue<'_>> {
        let mut rest = &self.bytes[..];
        std::iter::from_fn(move || {
            if rest.is_empty() {
                return None;
            }
            let (kv, size) = kv_at(rest);
            rest = &rest[size..];
            Some(kv)
        })
    }

    /// The one whose packed bytes begin at `offset`, and the offset of the next: 0 is that of the
    /// first, and the list ends where there is none.
    pub fn at(&self, offset: usize) -> Option<(KeyValue<'_>, usize)> {
        assert!(offset <= self.bytes.len());
        let rest = &self.bytes[offset..];
        (!rest.is_empty()).then(|| {
            let (kv, size) = kv_at(rest);
            (kv, offset + size)
        })
    }

    /// The first one.
    pub fn first(&self) -> Option<KeyValue<'_>> {
        self.iter().next()
    }
}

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

/// Events packed one after the other, in revision order; those of one revision are neighbours.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct EventList {
    kvs: KvList,
    /// Per event: bit 0 delete, bit 1 a previous state follows as the next key-value.
    kinds: Vec<u8>,
    /// Per event: where its key-value begins in the packed bytes.
    starts: Vec<usize>,
}

impl EventList {
    /// How many events there are.
    pub fn len(&self) -> usize {
        self.kinds.len()
    }

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.kinds.is_empty()
    }

    /// Size of the packed bytes.
    pub fn size_bytes(&self) -> usize {
        self.kvs.size_bytes() + self.kinds.len()
    }

    /// The packed parts: one kind byte an event (bit 0 delete, bit 1 a previous state follows), and
    /// the key-values.
    pub fn parts(&self) -> (&[u8], &KvList) {
        (&self.kinds, &self.kvs)
    }

    /// Takes the parts from untrusted bytes; `None` unless they fit each other.
    pub fn check_parts(kinds: &[u8], kvs: KvList) -> Option<EventList> {
        let known = kinds.iter().all(|kind| *kind < 4);
        let kvs_count = kinds.len() + kinds.iter().filter(|kind| **kind & 2 != 0).count();
        if !known || kvs_count != kvs.len() {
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

    /// Adds one at the end.
    pub fn push(&mut self, event: Event<'_>) {
        let kind = match event.event_type {
            EventType::Put => 0,
            EventType::Delete => 1,
        };
        self.starts.push(self.kvs.size_bytes());
        self.kinds.push(kind | if event.prev_kv.is_some() { 2 } else { 0 });
        self.kvs.push(event.kv);
        if let Some(prev_kv) = event.prev_kv {
            self.kvs.push(prev_kv);
        }
    }

    /// Forgets all, keeps the memory.
    pub fn clear(&mut self) {
        self.kvs.clear();
        self.kinds.clear();
        self.starts.clear();
    }

    /// The event at `slot`, counted from 0 in the order of pushing.
    pub fn event(&self, slot: usize) -> Event<'_> {
        let kind = self.kinds[slot];
        let bytes = &self.kvs.bytes[self.starts[slot]..];
        let (kv, size) = kv_at(bytes);
        let prev_kv = (kind & 2 != 0).then(|| kv_at(&bytes[size..]).0);
        let event_type = if kind & 1 != 0 { EventType::Delete } else { EventType::Put };
        Event { event_type, kv, prev_kv }
    }

    /// Where the list ends now.
    pub fn mark(&self) -> EventListMark {
        EventListMark {
            kvs_size_bytes: self.kvs.bytes.len(),
            kvs: self.kvs.count,
            messages_size_bytes: self.kvs.messages_size_bytes,
            events: self.kinds.len(),
        }
    }

    /// Forgets what was pushed since `mark`.
    pub fn truncate(&mut self, mark: EventListMark) {
        assert!(mark.events <= self.kinds.len() && mark.kvs <= self.kvs.count);
        self.kvs.bytes.truncate(mark.kvs_size_bytes);
        self.kvs.count = mark.kvs;
        self.kvs.messages_size_bytes = mark.messages_size_bytes;
        self.kinds.truncate(mark.events);
        self.starts.truncate(mark.events);
    }

    /// In the order of pushing.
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

/// A place in an [`EventList`]: where it ended at some time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EventListMark {
    kvs_size_bytes: usize,
    kvs: usize,
    messages_size_bytes: usize,
    events: usize,
}

impl EventListMark {
    /// Size of the packed bytes before it.
    pub fn size_bytes(&self) -> usize {
        self.kvs_size_bytes + self.events
    }
}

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
    /// Its size in an [`EventList`].
    pub fn packed_size_bytes(&self) -> usize {
        1 + self.kv.packed_size_bytes() + self.prev_kv.map_or(0, |kv| kv.packed_size_bytes())
    }
}

impl KeyValue<'_> {
    /// Its size in a [`KvList`].
    pub fn packed_size_bytes(&self) -> usize {
        KV_HEADER_SIZE_BYTES + self.key.len() + self.value.len()
    }

    /// Its size as `mvccpb.KeyValue`: a byte that names the field before each value, and nothing for what is 0
    /// or empty.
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
        bytes(self.key) + bytes(self.value) + numbers.map(number).iter().sum::<usize>()
    }
}

/// The same behind its length, as an element of a list.
fn element_size_bytes(kv: &KeyValue<'_>) -> usize {
    let size_bytes = kv.message_size_bytes();
    varint_size_bytes(size_bytes as u64) + size_bytes
}

/// Size of a protobuf varint: seven bits a byte; 0 takes a byte as well.
#[inline]
pub fn varint_size_bytes(number: u64) -> usize {
    (64 - (number | 1).leading_zeros() as usize).div_ceil(7)
}

#[cfg(test)]
mod tests {
    use super::*;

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
