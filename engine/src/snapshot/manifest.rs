//! Encodes and decodes the manifest that describes a received snapshot.
//!
//! A snapshot transfers the sender's on-disk store (a checkpoint). The receiver fetches the pages
//! that it lacks into a *staging file*, and then installs them in its own store. The manifest names
//! the checkpoint and lists the pages in the staging file.
//!
//! Invariants:
//! - The manifest and the pages are synced before the WAL records the installation.
//! - That WAL record identifies the manifest by checksum, so the installation can start again after
//!   a crash.
//! - Decoding verifies a checksum over the whole manifest.
//! - Integers are little-endian.
//!
//! Source: `docs/format/staging-file.md`.

use xxhash_rust::xxh3::Xxh3;
use zerocopy::little_endian::U64;
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use crate::page::checkpoint::PageBytes;
use crate::page::map::{PAGE_SIZE_BYTES, checksum};
use crate::page::meta::{Meta, check_meta};
use crate::wal::record::{EntryId, Install};

/// The description of a staging file's contents.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Manifest {
    /// The last entry that the checkpoint holds.
    pub last: EntryId,
    /// Its meta page.
    pub meta_page: Vec<u8>,
    /// Runs of pages to be copied: first page and count, ascending and disjoint.
    pub runs: Vec<(u64, u64)>,
}

impl Manifest {
    /// The pages to write into the staging file, each with its page number.
    ///
    /// A staging file is laid out like the store's page file, and adding the pages that were not
    /// received would make it a valid one. The checkpoint's meta page, which holds the tree roots,
    /// is page 0 or page 1, and the other of the two is zero. A header and the list of received
    /// page ranges follow the checkpoint's last page.
    ///
    /// Panics if `meta_page` is invalid.
    pub fn encode(&self) -> Vec<(u64, PageBytes)> {
        let meta = self.meta();
        let mut header = Header {
            checksum: U64::new(0),
            magic: U64::new(MAGIC),
            last_index: U64::new(self.last.index),
            last_term: U64::new(self.last.term),
            list_first: U64::new(meta.page_count + 1),
            runs_count: U64::new(self.runs.len() as u64),
            content_checksum: U64::new(self.checksum()),
        };
        header.checksum = U64::new(checksum(&header.as_bytes()[8..]).0);
        let mut slots = vec![0; 2 * PAGE_SIZE_BYTES];
        let slot = meta.slot() as usize * PAGE_SIZE_BYTES;
        slots[slot..slot + PAGE_SIZE_BYTES].copy_from_slice(&self.meta_page);
        let mut tail = header.as_bytes().to_vec();
        tail.resize(PAGE_SIZE_BYTES, 0);
        tail.reserve_exact((self.runs.len() * RUN_SIZE_BYTES).next_multiple_of(PAGE_SIZE_BYTES));
        self.encode_list(|piece| tail.extend_from_slice(piece));
        tail.resize(tail.len().next_multiple_of(PAGE_SIZE_BYTES), 0);
        vec![(0, slots.into()), (meta.page_count, tail.into())]
    }

    /// The WAL record that identifies this snapshot.
    pub fn install(&self) -> Install {
        Install { last: self.last, checksum: self.checksum() }
    }

    /// The decoded meta page.
    ///
    /// Panics if `meta_page` is invalid.
    pub fn meta(&self) -> Meta {
        let meta = (0..2).find_map(|slot| check_meta(&self.meta_page, slot));
        meta.expect("a manifest holds a validated meta page")
    }

    /// Reads the manifest of a staging file. `read` fills a buffer with whole pages from a page
    /// number on, and returns whether it succeeded. Returns `None` unless the manifest is the one
    /// that `install` names.
    pub fn decode(
        install: Install,
        read: &mut dyn FnMut(u64, &mut [u8]) -> bool,
    ) -> Option<Manifest> {
        let mut slots = vec![0; 2 * PAGE_SIZE_BYTES];
        if !read(0, &mut slots) {
            return None;
        }
        let (slot_0, slot_1) = slots.split_at(PAGE_SIZE_BYTES);
        let meta_page = if check_meta(slot_0, 0).is_some() { slot_0 } else { slot_1 }.to_vec();
        let meta = (0..2).find_map(|slot| check_meta(&meta_page, slot))?;
        let mut head = vec![0; PAGE_SIZE_BYTES];
        if !read(meta.page_count, &mut head) {
            return None;
        }
        let (header, _) = Header::read_from_prefix(&head).expect("a page is longer");
        let is_valid = header.magic.get() == MAGIC
            && header.checksum.get() == checksum(&header.as_bytes()[8..]).0
            && header.last_index.get() == install.last.index
            && header.last_term.get() == install.last.term
            && header.content_checksum.get() == install.checksum;
        let runs_count = header.runs_count.get();
        let list_first = meta.page_count + 1;
        if !is_valid || header.list_first.get() != list_first || meta.page_count < runs_count {
            return None;
        }
        let size_bytes = usize::try_from(runs_count).ok()?.checked_mul(RUN_SIZE_BYTES)?;
        let mut list = vec![0; size_bytes.next_multiple_of(PAGE_SIZE_BYTES)];
        if !list.is_empty() && !read(list_first, &mut list) {
            return None;
        }
        let word = |bytes: &[u8]| U64::read_from_bytes(bytes).expect("eight bytes").get();
        let runs = list[..size_bytes].chunks_exact(RUN_SIZE_BYTES);
        let runs = runs.map(|run| (word(&run[..8]), word(&run[8..]))).collect();
        let manifest = Manifest { last: install.last, meta_page, runs };
        (manifest.checksum() == install.checksum).then_some(manifest)
    }

    /// Passes the encoded list of runs to `sink` in pieces, because it may take many megabytes.
    fn encode_list(&self, mut sink: impl FnMut(&[u8])) {
        let mut piece = Vec::new();
        for runs in self.runs.chunks(PAGE_SIZE_BYTES / RUN_SIZE_BYTES) {
            piece.clear();
            piece.extend(runs.iter().map(|(first, count)| [U64::new(*first), U64::new(*count)]));
            sink(piece.as_bytes());
        }
    }

    fn checksum(&self) -> u64 {
        let mut hasher = Xxh3::new();
        hasher.update(&self.meta_page);
        hasher.update(&self.last.index.to_le_bytes());
        hasher.update(&self.last.term.to_le_bytes());
        self.encode_list(|piece| hasher.update(piece));
        hasher.digest()
    }
}

/// The first bytes after the checkpoint's pages.
#[derive(Clone, Copy, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct Header {
    /// xxh3 of the fields after this one.
    checksum: U64,
    magic: U64,
    last_index: U64,
    last_term: U64,
    list_first: U64,
    runs_count: U64,
    content_checksum: U64,
}

/// "csside02" read as a little-endian number.
const MAGIC: u64 = 0x3230_6564_6973_7363;

/// A run in the list: first page and count.
const RUN_SIZE_BYTES: usize = 16;
