//! One read of consecutive pages from the page file: its buffer, and how a thread carries it out.
//!
//! Invariants:
//! - A read succeeds only if every page was read. Nothing here verifies checksums.
//! - A fetch leaves its pages in the page cache, and maps them. The exception is a client's fetch of one page,
//!   which the read that waits for it maps by using it.
//! - A copy leaves the cache as it was.
//!
//! Source: open(2), O_DIRECT.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use api::keyspace::HostedId;
use engine::page::checkpoint::PageBytes;
use engine::page::map::PAGE_SIZE_BYTES;
use shard::effect::ReadId;
use shard::input::Input;

use crate::driver::of_group;
use crate::driver::pages::mapped_file::{DirectAccess, MappedFile};
use crate::driver::pages::page_cache::{drop_cached, map_cached, runs_where};
use crate::driver::wal::files::refuses_direct_io;

/// A longer fetch goes through a buffer of this size piece by piece.
const SCRATCH_BYTES_MAX: usize = 1 << 20;

/// What a read is for.
#[derive(Clone, Copy, Debug)]
pub enum Purpose {
    /// To bring the pages into the page cache.
    Fetch {
        /// No request waits for the pages.
        is_background: bool,
    },
    /// To get a copy of what is on the disk.
    Copy(ReadId),
}

impl Purpose {
    pub(super) fn is_background(self) -> bool {
        !matches!(self, Purpose::Fetch { is_background: false })
    }
}

/// A read that has not started, and so holds no buffer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Request {
    /// `None` is the core's own keyspace.
    pub group: Option<HostedId>,
    pub purpose: Purpose,
    pub first: u64,
    pub count: u32,
}

impl Request {
    fn pages(self) -> Range<u64> {
        self.first..self.first + u64::from(self.count)
    }

    /// Whether this is a fetch with pages that no read may use soon. A thread maps them, because the ring
    /// cannot, and the core must not risk waiting for the disk.
    fn maps_pages(self) -> bool {
        matches!(self.purpose, Purpose::Fetch { is_background } if is_background || 1 < self.count)
    }
}

/// A read that has started.
#[derive(Debug)]
pub struct Read {
    request: Request,
    file: Arc<MappedFile>,
    buffer: Vec<u8>,
    /// The bytes at the start of `buffer` that are skipped, to align the rest for direct I/O.
    padding: usize,
}

/// The result of a read.
#[derive(Debug)]
pub(super) struct Finished {
    pub request: Request,
    pub input: Input,
}

impl Read {
    pub(super) fn new(request: Request, file: Arc<MappedFile>) -> Read {
        let size_bytes = request.count as usize * PAGE_SIZE_BYTES;
        let (buffer, padding) = match request.purpose {
            // Reading its last byte loads a whole page.
            Purpose::Fetch { .. } if request.count == 1 => (vec![0], 0),
            Purpose::Fetch { .. } => (vec![0; size_bytes.min(SCRATCH_BYTES_MAX)], 0),
            Purpose::Copy(_) => {
                let mut buffer = vec![0; size_bytes + PAGE_SIZE_BYTES];
                let padding = buffer.as_ptr().addr().wrapping_neg() % PAGE_SIZE_BYTES;
                buffer.truncate(padding + size_bytes);
                (buffer, padding)
            }
        };
        Read { request, file, buffer, padding }
    }

    pub(super) fn group(&self) -> Option<HostedId> {
        self.request.group
    }

    pub(super) fn is_of(&self, file: &Arc<MappedFile>) -> bool {
        Arc::ptr_eq(&self.file, file)
    }

    /// The number of bytes to read. They end with the last page.
    pub fn size_bytes(&self) -> usize {
        match self.request {
            Request { purpose: Purpose::Fetch { .. }, count: 1, .. } => 1,
            Request { count, .. } => count as usize * PAGE_SIZE_BYTES,
        }
    }

    /// The offset of the first byte to read, unless the pages lie beyond the map.
    fn offset(&self) -> Option<u64> {
        let end = self.request.first.checked_add(self.request.count.into())?;
        let is_mapped = end <= self.file.size_pages();
        is_mapped.then(|| end * PAGE_SIZE_BYTES as u64 - self.size_bytes() as u64)
    }

    /// The file, offset and buffer of a single system call that does the whole read, if one can.
    pub fn as_one_call(&mut self) -> Option<(&File, u64, &mut [u8])> {
        let (offset, size_bytes) = (self.offset()?, self.size_bytes());
        let file = match (self.request.purpose, &self.file.direct) {
            _ if self.request.maps_pages() => return None,
            (Purpose::Fetch { .. }, _) => &*self.file.file,
            (Purpose::Copy(_), DirectAccess::Open(direct)) => direct,
            (Purpose::Copy(_), _) => return None,
        };
        Some((file, offset, self.buffer[self.padding..].get_mut(..size_bytes)?))
    }

    /// Carries out the read, waiting for the disk.
    pub(super) fn perform(mut self) -> Finished {
        let is_read = self.offset().is_some_and(|offset| match self.request.purpose {
            Purpose::Fetch { .. } => self.fetch(offset).is_ok(),
            Purpose::Copy(_) => self.copy(offset).is_ok(),
        });
        self.finish(is_read)
    }

    fn fetch(&mut self, offset: u64) -> io::Result<()> {
        let size_bytes = self.size_bytes();
        (0..size_bytes).step_by(SCRATCH_BYTES_MAX).try_for_each(|done| {
            let piece = &mut self.buffer[..SCRATCH_BYTES_MAX.min(size_bytes - done)];
            self.file.file.read_exact_at(piece, offset + done as u64)
        })?;
        if self.request.maps_pages() {
            map_cached(&self.file, self.request.pages());
        }
        Ok(())
    }

    fn copy(&mut self, offset: u64) -> io::Result<()> {
        let bytes = &mut self.buffer[self.padding..];
        let mut read = |direct: &File| direct.read_exact_at(bytes, offset);
        let outcome = match &self.file.direct {
            DirectAccess::Open(direct) => Some(read(direct)),
            DirectAccess::ByPath(path) => self.file.reopen_direct(path).as_ref().map(read),
            DirectAccess::Refused => None,
        };
        // A file system may accept the flag and still refuse the read, for its alignment.
        match outcome {
            Some(Err(error)) if refuses_direct_io(&error) => {}
            Some(outcome) => return outcome,
            None => {}
        }
        let absent = runs_where(&self.file, self.request.pages(), false);
        let outcome = self.file.file.read_exact_at(bytes, offset);
        absent.into_iter().for_each(|pages| drop_cached(&self.file.file, pages));
        outcome
    }

    pub(super) fn finish(self, is_read: bool) -> Finished {
        let Request { group, purpose, first, count } = self.request;
        let input = match purpose {
            Purpose::Fetch { .. } => Input::PageFetched { first, count, is_read },
            Purpose::Copy(id) => {
                let bytes = is_read.then(|| PageBytes::from(self.buffer).slice(self.padding..));
                Input::PageRead { id, bytes }
            }
        };
        Finished { request: self.request, input: of_group(group, input) }
    }
}

#[cfg(test)]
mod tests {
    use shard::effect::PageReader;

    use super::*;
    use crate::driver::pages::mapped_file::Usage;

    #[test]
    fn the_pages_of_a_long_fetch_stay_when_the_idle_cache_is_dropped() {
        let named = tempfile::NamedTempFile::new().unwrap();
        named.as_file().write_all_at(&[1; 64 * PAGE_SIZE_BYTES], 0).unwrap();
        named.as_file().sync_all().unwrap();
        let file = Arc::new(named.reopen().unwrap());
        let file = Arc::new(MappedFile::new(file, named.path(), Usage::Hosted).unwrap());
        drop_cached(&file.file, 0..64);
        let purpose = Purpose::Fetch { is_background: false };
        let fetch = Request { group: None, purpose, first: 16, count: 16 };
        let mut read = Read::new(fetch, Arc::clone(&file));
        assert!(read.as_one_call().is_none(), "the ring cannot map pages");
        read.perform();
        drop_cached(&file.file, 0..64);
        assert_eq!(runs_where(&file, 0..64, true), vec![16..32; 1]);
    }

    #[test]
    fn a_copy_without_direct_io_leaves_the_cache_as_it_was() {
        let named = tempfile::NamedTempFile::new().unwrap();
        let written: Vec<u8> = (0..64 * PAGE_SIZE_BYTES).map(|at| (at / 1000) as u8).collect();
        named.as_file().write_all_at(&written, 0).unwrap();
        named.as_file().sync_all().unwrap();
        let file = Arc::new(named.reopen().unwrap());
        let mut mapped =
            MappedFile::new(file, named.path(), Usage::Own { quota_bytes: 0 }).unwrap();
        mapped.direct = DirectAccess::Refused;
        let file = Arc::new(mapped);
        drop_cached(&file.file, 0..64);
        let purpose = Purpose::Fetch { is_background: false };
        let fetch = Request { group: None, purpose, first: 16, count: 16 };
        Read::new(fetch, Arc::clone(&file)).perform();
        let before = runs_where(&file, 0..64, true);
        let purpose = Purpose::Copy(ReadId { reader: PageReader::Scrub, number: 1 });
        let copy = Request { group: None, purpose, first: 0, count: 64 };
        let copy = Read::new(copy, Arc::clone(&file)).perform();
        assert!(
            matches!(copy.input, Input::PageRead { bytes: Some(bytes), .. } if bytes == written)
        );
        assert_eq!(runs_where(&file, 0..64, true), before);
    }
}
