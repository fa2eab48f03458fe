//! Read-only access to a page file (a store's B+trees), which a running member may be writing.
//!
//! [`PageReader`] reads the two meta pages, which hold the tree roots, and the checksummed pages
//! below them. [`CopiedPages`] lets the storage engine read the trees through a `PageReader`.
//!
//! Invariants:
//! - Every page that is returned is a private copy with a verified checksum, so later writes to the
//!   file cannot change it.

use std::cell::{Cell, OnceCell};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use engine::page::map::{
    Cause, Checksum, PAGE_SIZE_BYTES, PageError, PageMap, PageNumber, checksum,
};
use engine::page::meta::{Meta, check_meta};
use engine::snapshot::manifest::Manifest;
use engine::wal::record::Install;

use super::{READ_ATTEMPTS_MAX, ReadError};

/// The state of one of the two meta pages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Slot {
    /// The page is zero, or beyond the end of the file.
    NeverWritten,
    /// The page holds this checkpoint.
    Valid(Box<Meta>),
    /// The page is torn, altered or in an unknown format.
    Corrupt,
    /// The read failed.
    Unreadable,
}

/// An open page file. Clones share its descriptors.
#[derive(Clone, Debug)]
pub struct PageReader {
    file: Arc<File>,
    /// The staging file of a snapshot from the leader, whose pages may not be in `file` yet.
    staging: Option<Arc<File>>,
}

impl PageReader {
    /// Opens the page file. Returns `None` if it does not exist.
    ///
    /// # Errors
    /// Fails if the file exists but cannot be opened.
    pub fn open(path: &Path) -> Result<Option<PageReader>, ReadError> {
        match File::open(path) {
            Ok(file) => Ok(Some(PageReader { file: Arc::new(file), staging: None })),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(ReadError::Unreadable(path.to_path_buf(), error)),
        }
    }

    /// Opens a page file at its newest valid checkpoint, which may be that of `install`.
    pub fn open_newest(path: &Path, install: Option<Install>) -> Option<(PageReader, Meta)> {
        let mut reader = PageReader::open(path).ok()??;
        let received = install.and_then(|install| reader.add_staging_file(path, install));
        let metas = received.into_iter().chain(reader.newest());
        Some((reader, metas.max_by_key(|meta| meta.applied_index)?))
    }

    /// Makes reads also look in the staging file of the page file at `path`, and returns its
    /// checkpoint, if that is the unfinished snapshot that `install` identifies.
    pub fn add_staging_file(&mut self, path: &Path, install: Install) -> Option<Meta> {
        let staging = File::open(path.with_extension("pages.side")).ok()?;
        let mut read = |first: u64, bytes: &mut [u8]| {
            let offset = first.checked_mul(PAGE_SIZE_BYTES as u64);
            offset.is_some_and(|offset| staging.read_exact_at(bytes, offset).is_ok())
        };
        let meta = Manifest::decode(install, &mut read)?.meta();
        self.staging = Some(Arc::new(staging));
        Some(meta)
    }

    /// Reads both meta pages. A corrupt one is read again, because a running member may be writing
    /// it.
    pub fn slots(&self) -> [Slot; 2] {
        [0, 1].map(|number| {
            let mut slot = self.slot(number);
            for _ in 1..READ_ATTEMPTS_MAX {
                if slot != Slot::Corrupt {
                    break;
                }
                slot = self.slot(number);
            }
            slot
        })
    }

    fn slot(&self, number: u64) -> Slot {
        let mut bytes = vec![0; PAGE_SIZE_BYTES];
        match self.file.read_exact_at(&mut bytes, number * PAGE_SIZE_BYTES as u64) {
            // The file ends before this slot.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Slot::NeverWritten,
            Err(_) => Slot::Unreadable,
            Ok(()) if bytes.iter().all(|byte| *byte == 0) => Slot::NeverWritten,
            Ok(()) => match check_meta(&bytes, number) {
                Some(meta) => Slot::Valid(Box::new(meta)),
                None => Slot::Corrupt,
            },
        }
    }

    /// Returns the newest valid checkpoint.
    pub fn newest(&self) -> Option<Meta> {
        let valid = self.slots().into_iter().filter_map(|slot| match slot {
            Slot::Valid(meta) => Some(*meta),
            _ => None,
        });
        valid.max_by_key(|meta| meta.interval)
    }

    /// Reads `count` pages starting at `first`.
    ///
    /// # Errors
    /// Fails if the pages cannot be read or do not have the `expected` checksum.
    pub fn pages(
        &self,
        first: PageNumber,
        count: u32,
        expected: Checksum,
    ) -> Result<Box<[u8]>, PageError> {
        let offset = first.0.checked_mul(PAGE_SIZE_BYTES as u64);
        let mut bytes = vec![0; count as usize * PAGE_SIZE_BYTES].into_boxed_slice();
        let mut found = None;
        for file in self.staging.iter().chain([&self.file]) {
            let read = offset.map(|offset| file.read_exact_at(&mut bytes, offset));
            found = read.and_then(Result::ok).map(|()| checksum(&bytes));
            if found == Some(expected) {
                return Ok(bytes);
            }
        }
        Err(PageError { page: first, count, expected, cause: Cause::of(found) })
    }
}

/// The pages of one checkpoint, each copied into memory on first use.
#[derive(Debug)]
pub struct CopiedPages {
    reader: PageReader,
    /// Indexed by the number of the first page.
    copies: Vec<OnceCell<(Checksum, Box<[u8]>)>>,
    copied_bytes: Cell<usize>,
}

impl CopiedPages {
    /// Starts with no page of the checkpoint `meta` in memory.
    pub fn new(reader: &PageReader, meta: &Meta) -> CopiedPages {
        let pages = usize::try_from(meta.page_count).expect("checked against PAGES_MAX");
        let copies = std::iter::repeat_with(OnceCell::new).take(pages).collect();
        CopiedPages { reader: reader.clone(), copies, copied_bytes: Cell::new(0) }
    }
}

impl PageMap for CopiedPages {
    fn pages(&self, first: PageNumber, count: u32, expected: Checksum) -> Result<&[u8], PageError> {
        let slot = usize::try_from(first.0).ok().and_then(|first| self.copies.get(first));
        let Some(slot) = slot else {
            return Err(PageError { page: first, count, expected, cause: Cause::Unreadable });
        };
        if slot.get().is_none() {
            let bytes = self.reader.pages(first, count, expected)?;
            self.copied_bytes.set(self.copied_bytes.get() + bytes.len());
            // Cannot fail: the slot is empty.
            let _ = slot.set((expected, bytes));
        }
        let (found, bytes) = slot.get().expect("set above");
        if *found != expected || bytes.len() != count as usize * PAGE_SIZE_BYTES {
            return Err(PageError { page: first, count, expected, cause: Cause::Mismatch(*found) });
        }
        Ok(bytes)
    }

    fn read_copy(
        &self,
        first: PageNumber,
        count: u32,
        expected: Checksum,
    ) -> Result<Vec<u8>, PageError> {
        self.reader.pages(first, count, expected).map(Vec::from)
    }

    fn trim(&mut self) {
        if TRIM_SIZE_BYTES < self.copied_bytes.get() {
            self.copies.iter_mut().for_each(|copy| drop(copy.take()));
            self.copied_bytes.set(0);
        }
    }
}

/// The amount of copied data above which [`PageMap::trim`] drops it.
const TRIM_SIZE_BYTES: usize = 128 << 20;
