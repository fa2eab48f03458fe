//! The reads of a scripted member's page file: fetches into the page cache, and direct reads that
//! bypass it. A test can list them, hold them back, and complete or fail them in any order.
//!
//! Invariant: every read completes once, after the step that issued it.

use engine::page::checkpoint::PageBytes;
use engine::page::heap::HeapPages;
use engine::page::map::PageNumber;
use shard::effect::ReadId;
use shard::input::Input;

/// A `PageFetch` that the member issued.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct IssuedFetch {
    pub first: u64,
    pub count: u32,
    pub is_background: bool,
}

/// A `PageRead` that the member issued.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct IssuedRead {
    pub id: ReadId,
    pub first: u64,
    pub count: u32,
}

/// The fetches and direct reads of one member.
#[derive(Debug, Default)]
pub struct PageReads {
    /// Every fetch so far, in order.
    pub fetches: Vec<IssuedFetch>,
    /// Every direct read so far, in order.
    pub direct_reads: Vec<IssuedRead>,
    are_fetches_held: bool,
    are_direct_reads_held: bool,
    held_fetches: Vec<IssuedFetch>,
    /// Each with what the disk held when it was issued.
    held_direct_reads: Vec<(IssuedRead, Option<PageBytes>)>,
    /// The reads that complete before the next step.
    released: Vec<Released>,
}

#[derive(Debug)]
enum Released {
    Fetch(IssuedFetch),
    DirectRead(IssuedRead),
    /// The result no longer depends on the disk.
    Decided(Input),
}

impl PageReads {
    /// Holds back fetches, or releases all of them.
    pub fn hold_fetches(&mut self, is_held: bool) {
        self.are_fetches_held = is_held;
        if !is_held {
            self.release_fetches();
        }
    }

    /// The fetches that are held back, the oldest first.
    pub fn held_fetches(&self) -> Vec<IssuedFetch> {
        self.held_fetches.clone()
    }

    /// Releases the fetches that are held back now.
    pub fn release_fetches(&mut self) {
        self.released.extend(self.held_fetches.drain(..).map(Released::Fetch));
    }

    /// Releases the held fetch that covers `page`. Returns false if there is none.
    pub fn release_fetch(&mut self, page: u64) -> bool {
        self.end_fetch(page, Released::Fetch)
    }

    /// Fails the held fetch that covers `page`. Returns false if there is none.
    pub fn fail_fetch(&mut self, page: u64) -> bool {
        self.end_fetch(page, |IssuedFetch { first, count, .. }| {
            Released::Decided(Input::PageFetched { first, count, is_read: false })
        })
    }

    fn end_fetch(&mut self, page: u64, end: impl FnOnce(IssuedFetch) -> Released) -> bool {
        let at = self.held_fetches.iter().position(|held| covers(held.first, held.count, page));
        self.released.extend(at.map(|at| end(self.held_fetches.remove(at))));
        at.is_some()
    }

    /// Holds back direct reads, or releases all of them.
    pub fn hold_direct_reads(&mut self, is_held: bool) {
        self.are_direct_reads_held = is_held;
        if !is_held {
            self.release_direct_reads();
        }
    }

    /// The direct reads that are held back, the oldest first.
    pub fn held_direct_reads(&self) -> Vec<IssuedRead> {
        self.held_direct_reads.iter().map(|(read, _)| *read).collect()
    }

    /// Releases the direct reads that are held back now.
    pub fn release_direct_reads(&mut self) {
        let held = self.held_direct_reads.drain(..);
        self.released.extend(held.map(|(read, _)| Released::DirectRead(read)));
    }

    /// Releases the held direct read that covers `page`. It sees the disk as it is at its
    /// completion. Returns false if there is none.
    pub fn release_direct_read(&mut self, page: u64) -> bool {
        self.end_direct_read(page, |read, _| Released::DirectRead(read))
    }

    /// Like `release_direct_read`, but the read sees the disk as it was when it was issued.
    pub fn release_stale_direct_read(&mut self, page: u64) -> bool {
        self.end_direct_read(page, |read, bytes| {
            Released::Decided(Input::PageRead { id: read.id, bytes })
        })
    }

    /// Fails the held direct read that covers `page`. Returns false if there is none.
    pub fn fail_direct_read(&mut self, page: u64) -> bool {
        self.end_direct_read(page, |read, _| {
            Released::Decided(Input::PageRead { id: read.id, bytes: None })
        })
    }

    fn end_direct_read(
        &mut self,
        page: u64,
        end: impl FnOnce(IssuedRead, Option<PageBytes>) -> Released,
    ) -> bool {
        let mut held = self.held_direct_reads.iter();
        let Some(at) = held.position(|(read, _)| covers(read.first, read.count, page)) else {
            return false;
        };
        let (read, bytes) = self.held_direct_reads.remove(at);
        self.released.push(end(read, bytes));
        true
    }

    pub(super) fn on_fetch(&mut self, fetch: IssuedFetch) {
        self.fetches.push(fetch);
        match self.are_fetches_held {
            true => self.held_fetches.push(fetch),
            false => self.released.push(Released::Fetch(fetch)),
        }
    }

    pub(super) fn on_direct_read(&mut self, read: IssuedRead, disk: &HeapPages) {
        self.direct_reads.push(read);
        match self.are_direct_reads_held {
            true => self.held_direct_reads.push((read, copy(disk, read))),
            false => self.released.push(Released::DirectRead(read)),
        }
    }

    pub(super) fn has_released(&self) -> bool {
        !self.released.is_empty()
    }

    /// Carries out the released reads. Fetches load their pages into `map`.
    pub(super) fn complete(&mut self, disk: &HeapPages, map: &HeapPages, inputs: &mut Vec<Input>) {
        inputs.extend(self.released.drain(..).map(|released| match released {
            Released::Fetch(IssuedFetch { first, count, .. }) => {
                Input::PageFetched { first, count, is_read: map.fetch(PageNumber(first), count) }
            }
            Released::DirectRead(read) => Input::PageRead { id: read.id, bytes: copy(disk, read) },
            Released::Decided(input) => input,
        }));
    }
}

fn covers(first: u64, count: u32, page: u64) -> bool {
    (first..first + u64::from(count)).contains(&page)
}

fn copy(disk: &HeapPages, read: IssuedRead) -> Option<PageBytes> {
    disk.read(PageNumber(read.first), read.count).map(PageBytes::copy_from_slice)
}
