//! The byte layout of bbolt pages.
//!
//! A page starts with a header: its number, kind, element count and number of overflow pages.
//! Fixed-size elements follow, then the keys and values. Each element gives the offset of its key
//! relative to the element itself. All numbers are little-endian, as on every platform that etcd
//! supports.

/// Page size of the files written here. The reader accepts other sizes too.
pub(super) const PAGE_SIZE_BYTES: usize = 4096;
/// Size of the page header.
pub(super) const HEADER_SIZE_BYTES: usize = 16;
/// Size of a leaf or branch element.
pub(super) const ELEMENT_SIZE_BYTES: usize = 16;
/// Size of a bucket's value: its root page and a sequence number.
pub(super) const BUCKET_SIZE_BYTES: usize = 16;
/// Size of a meta page's contents, after the page header.
const META_SIZE_BYTES: usize = 64;
const MAGIC: u32 = 0xed0c_daed;
const VERSION: u32 = 2;
/// Flags a leaf element whose value is a bucket.
pub(super) const ELEMENT_IS_BUCKET: u32 = 1;

/// The type of a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Branch = 0x01,
    Leaf = 0x02,
    Meta = 0x04,
    Freelist = 0x10,
}

/// The page header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Header {
    pub number: u64,
    /// A [`Kind`] in a valid file; not validated when decoded.
    pub flags: u16,
    pub count: u16,
    /// Number of pages that it occupies after the first.
    pub overflow: u32,
}

impl Header {
    pub(super) fn encode(&self) -> [u8; HEADER_SIZE_BYTES] {
        let mut bytes = [0; HEADER_SIZE_BYTES];
        bytes[..8].copy_from_slice(&self.number.to_le_bytes());
        bytes[8..10].copy_from_slice(&self.flags.to_le_bytes());
        bytes[10..12].copy_from_slice(&self.count.to_le_bytes());
        bytes[12..].copy_from_slice(&self.overflow.to_le_bytes());
        bytes
    }

    /// `None` if there are too few bytes.
    pub(super) fn decode(bytes: &[u8]) -> Option<Header> {
        let count_and_flags = u32_at(bytes, 8)?;
        Some(Header {
            number: u64_at(bytes, 0)?,
            flags: count_and_flags as u16,
            count: (count_and_flags >> 16) as u16,
            overflow: u32_at(bytes, 12)?,
        })
    }
}

/// The contents of a meta page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Meta {
    pub page_size_bytes: u32,
    /// Root page of the tree of buckets.
    pub root: u64,
    pub freelist: u64,
    /// Number of pages in the file.
    pub pages: u64,
    /// Of the two meta pages, the one with the higher transaction number is current.
    pub transaction: u64,
}

impl Meta {
    pub(super) fn encode(&self) -> [u8; META_SIZE_BYTES] {
        let mut bytes = [0; META_SIZE_BYTES];
        bytes[..4].copy_from_slice(&MAGIC.to_le_bytes());
        bytes[4..8].copy_from_slice(&VERSION.to_le_bytes());
        bytes[8..12].copy_from_slice(&self.page_size_bytes.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.root.to_le_bytes());
        bytes[32..40].copy_from_slice(&self.freelist.to_le_bytes());
        bytes[40..48].copy_from_slice(&self.pages.to_le_bytes());
        bytes[48..56].copy_from_slice(&self.transaction.to_le_bytes());
        let sum = fnv_1a(&bytes[..56]);
        bytes[56..].copy_from_slice(&sum.to_le_bytes());
        bytes
    }

    /// `None` unless magic, version and checksum are right.
    pub(super) fn decode(bytes: &[u8]) -> Option<Meta> {
        let is_valid = u32_at(bytes, 0)? == MAGIC
            && u32_at(bytes, 4)? == VERSION
            && u64_at(bytes, 56)? == fnv_1a(&bytes[..56]);
        is_valid.then_some(())?;
        Some(Meta {
            page_size_bytes: u32_at(bytes, 8)?,
            root: u64_at(bytes, 16)?,
            freelist: u64_at(bytes, 32)?,
            pages: u64_at(bytes, 40)?,
            transaction: u64_at(bytes, 48)?,
        })
    }
}

/// The checksum of meta pages: 64-bit FNV-1a.
fn fnv_1a(bytes: &[u8]) -> u64 {
    let step = |sum: u64, byte: &u8| (sum ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, step)
}

pub(super) fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_le_bytes(*bytes.get(at..)?.first_chunk()?))
}

pub(super) fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    Some(u64::from_le_bytes(*bytes.get(at..)?.first_chunk()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_and_meta_pages_round_trip() {
        let header = Header { number: 7, flags: Kind::Leaf as u16, count: 9, overflow: 3 };
        assert_eq!(Header::decode(&header.encode()), Some(header));
        assert_eq!(Header::decode(&header.encode()[..15]), None);
        let meta = Meta { page_size_bytes: 4096, root: 3, freelist: 2, pages: 4, transaction: 1 };
        let mut bytes = meta.encode();
        assert_eq!(Meta::decode(&bytes), Some(meta));
        for at in 0..META_SIZE_BYTES {
            bytes[at] ^= 1;
            assert_eq!(Meta::decode(&bytes), None, "byte {at}");
            bytes[at] ^= 1;
        }
    }

    /// The published test vectors of the hash.
    #[test]
    fn the_hash_is_fnv_1a() {
        assert_eq!(fnv_1a(b""), 0xcbf2_9ce4_8422_2325);
        assert_eq!(fnv_1a(b"a"), 0xaf63_dc4c_8601_ec8c);
        assert_eq!(fnv_1a(b"foobar"), 0x8594_4171_f739_67e8);
    }
}
