//! The bytes of bbolt's pages. All numbers are little-endian, as on every machine that etcd
//! supports.
//!
//! A page begins with its number, kind, count of elements, and how many pages more it takes.
//! Elements follow, each with the place of its key counted from itself; keys and values stand
//! behind them.

/// Size of the pages that are written here. Others are read as well.
pub(super) const PAGE_SIZE_BYTES: usize = 4096;
/// Before the elements.
pub(super) const HEADER_SIZE_BYTES: usize = 16;
/// Of an element, in leaves and branches.
pub(super) const ELEMENT_SIZE_BYTES: usize = 16;
/// A bucket's value: its root page and a sequence number.
pub(super) const BUCKET_SIZE_BYTES: usize = 16;
/// Of what a meta page says, behind the page's header.
const META_SIZE_BYTES: usize = 64;
const MAGIC: u32 = 0xed0c_daed;
const VERSION: u32 = 2;
/// The flag of a leaf's element whose value is a bucket.
pub(super) const ELEMENT_IS_BUCKET: u32 = 1;

/// What a page is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Branch = 0x01,
    Leaf = 0x02,
    Meta = 0x04,
    Freelist = 0x10,
}

/// The beginning of a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Header {
    pub number: u64,
    /// Of [`Kind`]; what is read may be anything.
    pub flags: u16,
    pub count: u16,
    /// Pages that it takes beside the first.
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

/// What a meta page says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Meta {
    pub page_size_bytes: u32,
    /// The leaf or branch at the top of the buckets.
    pub root: u64,
    pub freelist: u64,
    /// Pages of the file.
    pub pages: u64,
    /// Of two meta pages the one with the higher number counts.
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
        let is_whole = u32_at(bytes, 0)? == MAGIC
            && u32_at(bytes, 4)? == VERSION
            && u64_at(bytes, 56)? == fnv_1a(&bytes[..56]);
        is_whole.then_some(())?;
        Some(Meta {
            page_size_bytes: u32_at(bytes, 8)?,
            root: u64_at(bytes, 16)?,
            freelist: u64_at(bytes, 32)?,
            pages: u64_at(bytes, 40)?,
            transaction: u64_at(bytes, 48)?,
        })
    }
}

/// The hash of meta pages: FNV-1a with 64 bits.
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
