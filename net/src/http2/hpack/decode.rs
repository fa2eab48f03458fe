//! Decodes HPACK header blocks.
//!
//! Three caches make repeated headers cheap:
//! - The caller can store a numeric *tag* with each HPACK table entry. When the client refers to
//!   that entry again, the caller recognises the header by its tag, without comparing strings.
//! - The `:path` values that the caller recognises are cached in encoded form. Clients built on the
//!   h2 crate send the path unindexed and Huffman-coded with every call.
//! - A block that is identical to the previous one need not be decoded at all; see
//!   [`Decoder::repeated`].
//!
//! Invariants:
//! - The dynamic table never exceeds the size that the client chose, and the client cannot choose
//!   more than the server's limit.
//! - Decoding does not allocate in the steady state.
//!
//! Source: RFC 7541, sections 2 to 6.

use std::collections::VecDeque;

use super::huffman;
use super::tables::{INDEX_PATH, INDEX_PATH_INDEX_HTML, STATIC_ENTRIES, STATIC_FIELDS};
use crate::http2::limits::{HEADER_LIST_SIZE_BYTES_STOP, PATH_MEMOS_MAX};

/// The caller's classification of a field; 0 means not classified yet.
pub type Tag = u32;

/// Why a header block cannot be decoded. Either error ends the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DecodeError {
    /// The block is not valid HPACK.
    Malformed,
    /// The decoded list exceeds [`HEADER_LIST_SIZE_BYTES_STOP`].
    TooLarge,
}

/// The dynamic table and caches of one connection.
pub struct Decoder {
    entries: VecDeque<Entry>,
    /// The names and values of `entries`, oldest first.
    arena: Vec<u8>,
    /// The number of bytes that have been dropped from the front of `arena`. Entry offsets include
    /// them.
    arena_begin: u64,
    /// The size of the dynamic table, as defined in RFC 7541, section 4.1.
    size_bytes: usize,
    /// The bound on `size_bytes` that the client chose.
    size_bytes_max: usize,
    /// The server's bound on `size_bytes_max`.
    size_bytes_limit: usize,
    scratch: Vec<u8>,
    static_tags: [Tag; STATIC_ENTRIES],
    path_memos: Vec<PathMemo>,
    memorable_tag_min: Tag,
    /// The previous block, or empty if it changed the table.
    last_block: Vec<u8>,
    last_list_size_bytes: usize,
}

struct Entry {
    offset: u64,
    name_size_bytes: u32,
    value_size_bytes: u32,
    tag: Tag,
}

impl Entry {
    fn size_bytes(&self) -> usize {
        (self.name_size_bytes + self.value_size_bytes) as usize + FIELD_OVERHEAD_BYTES
    }
}

/// A cached `:path` literal. `coded` includes the length, so a prefix match is an exact match.
struct PathMemo {
    coded: Vec<u8>,
    path: Vec<u8>,
    tag: Tag,
}

/// The size that each field counts in addition to its name and value (RFC 7541, section 4.1).
pub const FIELD_OVERHEAD_BYTES: usize = 32;
/// Longest encoded path that is cached.
const PATH_MEMO_SIZE_BYTES_MAX: usize = 128;
/// Longest block that is compared with the next.
const LAST_BLOCK_SIZE_BYTES_MAX: usize = 256;
/// Bytes that may follow an integer's prefix; values stay below 2^28.
const INTEGER_CONTINUATIONS_MAX: u32 = 4;

impl Decoder {
    /// The memory of the tables and buffers.
    #[inline]
    pub fn heap_bytes(&self) -> usize {
        self.entries.capacity() * size_of::<Entry>()
            + self.arena.capacity()
            + self.scratch.capacity()
            + self.path_memos.len() * (size_of::<PathMemo>() + PATH_MEMO_SIZE_BYTES_MAX)
    }

    /// Creates a decoder whose dynamic table holds at most `size_bytes_limit`. Paths with a tag of
    /// at least `memorable_tag_min` are cached in encoded form.
    pub fn new(size_bytes_limit: usize, memorable_tag_min: Tag) -> Decoder {
        assert!(0 < memorable_tag_min);
        Decoder {
            entries: VecDeque::new(),
            arena: Vec::new(),
            arena_begin: 0,
            size_bytes: 0,
            size_bytes_max: size_bytes_limit,
            size_bytes_limit,
            scratch: Vec::new(),
            static_tags: [0; STATIC_ENTRIES],
            path_memos: Vec::new(),
            memorable_tag_min,
            last_block: Vec::new(),
            last_list_size_bytes: 0,
        }
    }

    /// If `block` equals the previous block and would decode to the same fields, returns the size
    /// of its header list. The caller can then reuse its previous result.
    pub fn repeated(&self, block: &[u8]) -> Option<usize> {
        let is_repeated = !block.is_empty() && self.last_block == block;
        is_repeated.then_some(self.last_list_size_bytes)
    }

    /// Calls `on_field(name, value, tag)` for each field of a complete block, and returns the size
    /// of the header list. The value left in `tag` is passed in again whenever the client refers to
    /// the same table entry.
    pub fn decode(
        &mut self,
        block: &[u8],
        mut on_field: impl FnMut(&[u8], &[u8], &mut Tag),
    ) -> Result<usize, DecodeError> {
        let mut reader = Reader { bytes: block, position: 0 };
        let mut list_size_bytes = 0;
        let mut fields_seen = false;
        let mut changes_table = false;
        self.last_block.clear();
        while let Some(&first) = block.get(reader.position) {
            if first & 0xe0 == 0x20 {
                let size_bytes_max = reader.integer(5)?;
                if fields_seen || self.size_bytes_limit < size_bytes_max {
                    return Err(DecodeError::Malformed);
                }
                changes_table = true;
                self.size_bytes_max = size_bytes_max;
                self.evict_down_to(size_bytes_max);
                continue;
            }
            fields_seen = true;
            list_size_bytes += FIELD_OVERHEAD_BYTES;
            list_size_bytes += if first & 0x80 != 0 {
                self.on_indexed(reader.integer(7)?, &mut on_field)?
            } else if first & 0x40 != 0 {
                changes_table = true;
                self.on_literal_indexed(&mut reader, &mut on_field)?
            } else {
                self.on_literal(&mut reader, &mut on_field)?
            };
            if HEADER_LIST_SIZE_BYTES_STOP < list_size_bytes {
                return Err(DecodeError::TooLarge);
            }
        }
        assert!(self.size_bytes <= self.size_bytes_max);
        if !changes_table && block.len() <= LAST_BLOCK_SIZE_BYTES_MAX {
            self.last_block.extend_from_slice(block);
            self.last_list_size_bytes = list_size_bytes;
        }
        Ok(list_size_bytes)
    }

    fn on_indexed(
        &mut self,
        index: usize,
        on_field: &mut impl FnMut(&[u8], &[u8], &mut Tag),
    ) -> Result<usize, DecodeError> {
        if 0 < index && index <= STATIC_ENTRIES {
            let (name, value) = STATIC_FIELDS[index - 1];
            on_field(name, value, &mut self.static_tags[index - 1]);
            return Ok(name.len() + value.len());
        }
        let slot = index.checked_sub(STATIC_ENTRIES + 1).ok_or(DecodeError::Malformed)?;
        let entry = self.entries.get_mut(slot).ok_or(DecodeError::Malformed)?;
        let begin = (entry.offset - self.arena_begin) as usize;
        let field = &self.arena[begin..begin + entry.size_bytes() - FIELD_OVERHEAD_BYTES];
        let (name, value) = field.split_at(entry.name_size_bytes as usize);
        on_field(name, value, &mut entry.tag);
        Ok(field.len())
    }

    fn on_literal_indexed(
        &mut self,
        reader: &mut Reader<'_>,
        on_field: &mut impl FnMut(&[u8], &[u8], &mut Tag),
    ) -> Result<usize, DecodeError> {
        let name_index = reader.integer(6)?;
        let name_size_bytes = self.literal_to_scratch(reader, name_index)?;
        let (name, value) = self.scratch.split_at(name_size_bytes);
        let mut tag = 0;
        on_field(name, value, &mut tag);
        self.insert(name_size_bytes, tag);
        Ok(self.scratch.len())
    }

    fn on_literal(
        &mut self,
        reader: &mut Reader<'_>,
        on_field: &mut impl FnMut(&[u8], &[u8], &mut Tag),
    ) -> Result<usize, DecodeError> {
        let name_index = reader.integer(4)?;
        let begin = reader.position;
        let is_path = INDEX_PATH <= name_index && name_index <= INDEX_PATH_INDEX_HTML;
        if is_path {
            let rest = &reader.bytes[begin..];
            let memo = self.path_memos.iter().find(|memo| rest.starts_with(&memo.coded));
            if let Some(memo) = memo {
                reader.position += memo.coded.len();
                let mut tag = memo.tag;
                on_field(STATIC_FIELDS[INDEX_PATH - 1].0, &memo.path, &mut tag);
                return Ok(STATIC_FIELDS[INDEX_PATH - 1].0.len() + memo.path.len());
            }
        }
        let name_size_bytes = self.literal_to_scratch(reader, name_index)?;
        let (name, value) = self.scratch.split_at(name_size_bytes);
        let mut tag = 0;
        on_field(name, value, &mut tag);
        if is_path && self.memorable_tag_min <= tag {
            self.remember_path(&reader.bytes[begin..reader.position], name_size_bytes, tag);
        }
        Ok(self.scratch.len())
    }

    fn remember_path(&mut self, coded: &[u8], name_size_bytes: usize, tag: Tag) {
        if self.path_memos.len() < PATH_MEMOS_MAX && coded.len() <= PATH_MEMO_SIZE_BYTES_MAX {
            let path = self.scratch[name_size_bytes..].to_vec();
            self.path_memos.push(PathMemo { coded: coded.to_vec(), path, tag });
        }
    }

    /// Decodes a literal's name and value into `scratch`, and returns the size of the name.
    fn literal_to_scratch(
        &mut self,
        reader: &mut Reader<'_>,
        name_index: usize,
    ) -> Result<usize, DecodeError> {
        self.scratch.clear();
        if name_index == 0 {
            reader.string(&mut self.scratch)?;
        } else if name_index <= STATIC_ENTRIES {
            self.scratch.extend_from_slice(STATIC_FIELDS[name_index - 1].0);
        } else {
            let slot = name_index - STATIC_ENTRIES - 1;
            let entry = self.entries.get(slot).ok_or(DecodeError::Malformed)?;
            let begin = (entry.offset - self.arena_begin) as usize;
            let name = &self.arena[begin..begin + entry.name_size_bytes as usize];
            self.scratch.extend_from_slice(name);
        }
        let name_size_bytes = self.scratch.len();
        reader.string(&mut self.scratch)?;
        Ok(name_size_bytes)
    }

    /// Inserts the field in `scratch` into the table. A field larger than the table empties it and
    /// is not inserted (RFC 7541, section 4.4).
    fn insert(&mut self, name_size_bytes: usize, tag: Tag) {
        let field_size_bytes = self.scratch.len() + FIELD_OVERHEAD_BYTES;
        self.evict_down_to(self.size_bytes_max.saturating_sub(field_size_bytes));
        if self.size_bytes_max < field_size_bytes {
            return;
        }
        self.entries.push_front(Entry {
            offset: self.arena_begin + self.arena.len() as u64,
            name_size_bytes: name_size_bytes as u32,
            value_size_bytes: (self.scratch.len() - name_size_bytes) as u32,
            tag,
        });
        self.arena.extend_from_slice(&self.scratch);
        self.size_bytes += field_size_bytes;
        assert!(self.size_bytes <= self.size_bytes_max);
    }

    fn evict_down_to(&mut self, size_bytes: usize) {
        while size_bytes < self.size_bytes {
            let entry = self.entries.pop_back().expect("a table with a non-zero size has entries");
            self.size_bytes -= entry.size_bytes();
        }
        let arena_end = self.arena_begin + self.arena.len() as u64;
        let live_begin = self.entries.back().map_or(arena_end, |entry| entry.offset);
        let dead = (live_begin - self.arena_begin) as usize;
        // Compact rarely, so that each byte is moved less than once on average.
        if 2 * self.size_bytes_limit < dead {
            self.arena.drain(..dead);
            self.arena_begin = live_begin;
        }
    }

    #[cfg(test)]
    fn table(&self) -> Vec<(String, String)> {
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
        let entry = |entry: &Entry| {
            let begin = (entry.offset - self.arena_begin) as usize;
            let middle = begin + entry.name_size_bytes as usize;
            let end = middle + entry.value_size_bytes as usize;
            (text(&self.arena[begin..middle]), text(&self.arena[middle..end]))
        };
        self.entries.iter().map(entry).collect()
    }
}

/// A position in a header block.
struct Reader<'a> {
    bytes: &'a [u8],
    position: usize,
}

impl Reader<'_> {
    fn byte(&mut self) -> Result<u8, DecodeError> {
        let &byte = self.bytes.get(self.position).ok_or(DecodeError::Malformed)?;
        self.position += 1;
        Ok(byte)
    }

    fn integer(&mut self, prefix_bits: u8) -> Result<usize, DecodeError> {
        let prefix_max = (1usize << prefix_bits) - 1;
        let mut value = usize::from(self.byte()?) & prefix_max;
        if value < prefix_max {
            return Ok(value);
        }
        for continuation in 0..INTEGER_CONTINUATIONS_MAX {
            let byte = self.byte()?;
            value += usize::from(byte & 127) << (7 * continuation);
            if byte < 128 {
                return Ok(value);
            }
        }
        Err(DecodeError::Malformed)
    }

    fn string(&mut self, out: &mut Vec<u8>) -> Result<(), DecodeError> {
        let &first = self.bytes.get(self.position).ok_or(DecodeError::Malformed)?;
        let size_bytes = self.integer(7)?;
        let end = self.position + size_bytes;
        let coded = self.bytes.get(self.position..end).ok_or(DecodeError::Malformed)?;
        self.position = end;
        if first & 0x80 == 0 {
            out.extend_from_slice(coded);
            return Ok(());
        }
        huffman::decode(coded, out).map_err(|_| DecodeError::Malformed)
    }
}

#[cfg(test)]
#[path = "decode_test.rs"]
mod tests;
