//! The two lists that the lease calls return. Each keeps its sizes as it grows, so that a long one can be
//! made in slices, and then charged and sent without another pass over its items.

use crate::{ResponseSize, varint_size_bytes};

/// The IDs of leases, none of which is 0.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaseIds {
    ids: Vec<i64>,
    varints_size_bytes: usize,
}

impl LeaseIds {
    /// The memory that is charged for each ID.
    pub const ITEM_BYTES: usize = 12;

    /// Appends an ID.
    #[inline]
    pub fn push(&mut self, id: i64) {
        assert!(id != 0);
        self.ids.push(id);
        self.varints_size_bytes += varint_size_bytes(id.cast_unsigned());
    }

    /// The IDs, in the order in which they were appended.
    pub fn as_slice(&self) -> &[i64] {
        &self.ids
    }

    /// The memory that is charged for the list.
    pub fn size(&self) -> ResponseSize {
        ResponseSize { bytes: self.ids.len() * LeaseIds::ITEM_BYTES, items: self.ids.len() }
    }

    /// The size of all IDs as protobuf varints.
    pub fn varints_size_bytes(&self) -> usize {
        self.varints_size_bytes
    }
}

/// The keys of a lease, in the layout of the binary protocol: each follows its size.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaseKeys {
    bytes: Vec<u8>,
    count: usize,
    delimited_size_bytes: usize,
}

impl LeaseKeys {
    /// Appends a key.
    pub fn push(&mut self, key: &[u8]) {
        let size = u32::try_from(key.len()).expect("a key is shorter than 4 GiB");
        self.bytes.extend_from_slice(&size.to_le_bytes());
        self.bytes.extend_from_slice(key);
        self.count += 1;
        self.delimited_size_bytes += varint_size_bytes(size.into()) + key.len();
    }

    /// The key that begins at `offset` in the layout, and the offset of the next.
    #[inline]
    pub fn key_at(&self, offset: usize) -> Option<(&[u8], usize)> {
        let (size, rest) = self.bytes[offset..].split_first_chunk()?;
        let key = &rest[..u32::from_le_bytes(*size) as usize];
        Some((key, offset + size.len() + key.len()))
    }

    /// The keys, in the order in which they were appended.
    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        std::iter::successors(self.key_at(0), |(_, next)| self.key_at(*next)).map(|(key, _)| key)
    }

    /// The memory that is charged for the list.
    pub fn size(&self) -> ResponseSize {
        LeaseKeys::size_of(self.count, self.bytes.len() - self.count * size_of::<u32>())
    }

    /// The same for `count` keys of `keys_bytes` in all. It covers a buffer for each, which they have
    /// while they are read.
    pub fn size_of(count: usize, keys_bytes: usize) -> ResponseSize {
        ResponseSize { bytes: keys_bytes + count * 48, items: count }
    }

    /// The size of all keys, each with its length as a protobuf varint.
    pub fn delimited_size_bytes(&self) -> usize {
        self.delimited_size_bytes
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }
}

impl<K: AsRef<[u8]>> FromIterator<K> for LeaseKeys {
    fn from_iter<I: IntoIterator<Item = K>>(keys: I) -> LeaseKeys {
        let mut list = LeaseKeys::default();
        keys.into_iter().for_each(|key| list.push(key.as_ref()));
        list
    }
}
