//! Asks the kernel which pages of a mapped file are in its page cache, keeps pages in it by mapping them, and
//! takes pages out of it.
//!
//! The kernel caches a file in *folios*, each of one or more system pages. A large write can make a
//! large folio, which the kernel drops only as a whole unless it is first made to split it.
//! Splitting folios at eviction lets checkpoints keep their large writes. Before Linux 5.14, a large folio
//! leaves only if all of it is evicted at once, or when the kernel needs the memory.
//!
//! Every resident page is mapped, because some hosts drop unmapped pages even with memory to spare: by
//! `drop_caches`, or by proactive reclaim in a virtual machine.
//!
//! | A page becomes resident because | It is mapped by |
//! |---|---|
//! | A checkpoint has written it | The page thread, after the write |
//! | A survey has found it in the cache | The page thread |
//! | A background fetch, or a fetch of several pages, has read it | The thread that read it |
//! | A client's fetch of that one page has read it | The read that waited for it, by using it |
//!
//! Invariants:
//! - [`probe`] and [`evict`] start no disk I/O, so an event loop may call them.
//! - Only worker threads call [`map_cached`] and [`map`], which read a page that the kernel has just dropped.
//! - Only the given pages leave the cache. If system pages are larger than the store's, a page
//!   therefore leaves only together with all the others of its system page.
//!
//! Source: mincore(2), madvise(2), posix_fadvise(2).

use std::fs::File;
use std::io;
use std::num::NonZeroU64;
use std::ops::Range;

use engine::page::map::PAGE_SIZE_BYTES;
use rustix::fs::{Advice, fadvise};

use super::mapped_file::MappedFile;

/// The most pages in one call of mincore.
const PROBED_AT_ONCE: usize = 256;

/// Calls mincore once.
///
/// # Errors
/// A seccomp filter refuses the call. It may kill the process instead.
pub fn try_mincore() -> io::Result<()> {
    let (mut page, mut state) = (memmap2::MmapMut::map_anon(1)?, 0);
    // SAFETY: the range is one system page, for which the kernel writes one byte.
    match unsafe { libc::mincore(page.as_mut_ptr().cast(), 1, &raw mut state) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Sets each element of `cached` to 1 if its page, counting from `first`, is in the page cache, and
/// to 0 otherwise. If the kernel refuses the question, all pages count as cached, since no fetch could
/// change the result.
pub fn probe(mapped: &MappedFile, first: u64, cached: &mut [u8]) {
    probe_or(mapped, first, cached, true);
}

fn probe_or(mapped: &MappedFile, first: u64, cached: &mut [u8], is_cached_if_refused: bool) {
    let ratio = pages_per_system_page();
    for (first, cached) in (first..).step_by(PROBED_AT_ONCE).zip(cached.chunks_mut(PROBED_AT_ONCE))
    {
        let lead = first % ratio;
        let (address, size_bytes) = locate(mapped, first - lead..first + cached.len() as u64);
        let mut states = [0; PROBED_AT_ONCE];
        // SAFETY: the kernel writes one byte per system page, and the range has no more system
        // pages than `cached` has elements.
        if unsafe { libc::mincore(address, size_bytes, states.as_mut_ptr()) } != 0 {
            states.fill(is_cached_if_refused.into());
        }
        spread(&states, lead, ratio, cached);
    }
}

/// Gives each page the state of its system page. `lead` pages precede the first in its system page.
fn spread(states: &[u8], lead: u64, ratio: u64, cached: &mut [u8]) {
    for (page, cached) in (lead..).zip(cached) {
        *cached = states[(page >> ratio.ilog2()) as usize] & 1;
    }
}

/// Unmaps pages and drops them from the page cache. A failure only costs memory.
///
/// `FADV_DONTNEED` is the cheapest way, but it would start the write-back of a dirty folio, which
/// can wait for the disk. `MADV_PAGEOUT` skips dirty folios and splits large ones, but sees only
/// pages that are mapped.
pub fn evict(mapped: &MappedFile, pages: Range<u64>, may_be_dirty: bool) {
    let pages = whole_system_pages(pages, pages_per_system_page());
    if pages.is_empty() {
        return;
    }
    if may_be_dirty {
        advise(mapped, pages.clone(), libc::MADV_PAGEOUT);
    } else {
        advise(mapped, pages.clone(), libc::MADV_DONTNEED);
        drop_cached(&mapped.file, pages.clone());
    }
    // Splitting a folio unmaps it, so it takes a second round to drop its pages.
    for _ in 0..2 {
        let left = runs_where(mapped, pages.clone(), true);
        if left.is_empty() {
            return;
        }
        for run in left {
            advise(mapped, run.clone(), libc::MADV_POPULATE_READ);
            advise(mapped, run, libc::MADV_PAGEOUT);
        }
    }
    advise(mapped, pages, libc::MADV_DONTNEED);
}

/// Maps each of `pages` that is in the page cache, as far as the map reaches.
pub fn map_cached(mapped: &MappedFile, pages: Range<u64>) {
    let end = pages.end.min(mapped.size_pages());
    // Short parts leave the core little time to evict a page between the question and the mapping.
    for first in (pages.start..end).step_by(PROBED_AT_ONCE) {
        let part = first..end.min(first + PROBED_AT_ONCE as u64);
        runs_where(mapped, part, true).into_iter().for_each(|run| map(mapped, run));
    }
}

/// Maps pages that the caller knows to be in the page cache, as far as the map reaches. Hosts drop unmapped
/// pages first, and some do so with memory to spare. A failure only loses that protection.
pub fn map(mapped: &MappedFile, pages: Range<u64>) {
    let start = pages.start - pages.start % pages_per_system_page();
    let end = pages.end.min(mapped.size_pages());
    if start < end {
        advise(mapped, start..end, libc::MADV_POPULATE_READ);
    }
}

/// The runs among `pages` that are known to be in the page cache, or known not to be.
pub fn runs_where(mapped: &MappedFile, pages: Range<u64>, is_cached: bool) -> Vec<Range<u64>> {
    let mut runs: Vec<Range<u64>> = Vec::new();
    let mut states = [0; PROBED_AT_ONCE];
    for first in pages.clone().step_by(PROBED_AT_ONCE) {
        let states = &mut states[..(pages.end - first).min(PROBED_AT_ONCE as u64) as usize];
        probe_or(mapped, first, states, !is_cached);
        for (page, _) in (first..).zip(states).filter(|(_, state)| (**state == 1) == is_cached) {
            match runs.last_mut() {
                Some(run) if run.end == page => run.end += 1,
                _ => runs.push(page..page + 1),
            }
        }
    }
    runs
}

/// Drops the clean, unmapped folios within `pages` from the page cache, and starts the write-back
/// of dirty ones. A failure only costs memory.
pub fn drop_cached(file: &File, pages: Range<u64>) {
    let size = PAGE_SIZE_BYTES as u64;
    if let Some(size_bytes) = NonZeroU64::new((pages.end - pages.start) * size) {
        let _ = fadvise(file, pages.start * size, Some(size_bytes), Advice::DontNeed);
    }
}

fn advise(mapped: &MappedFile, pages: Range<u64>, advice: libc::c_int) {
    let (address, size_bytes) = locate(mapped, pages);
    // SAFETY: the range lies in a shared, read-only map of a file. This module's advice only maps
    // or unmaps its pages, which are read from the file again on their next use.
    unsafe { libc::madvise(address, size_bytes, advice) };
}

/// The address and size of pages in the map.
fn locate(mapped: &MappedFile, pages: Range<u64>) -> (*mut libc::c_void, usize) {
    assert!(pages.end <= mapped.size_pages());
    let [start, end] = [pages.start, pages.end].map(|page| page as usize * PAGE_SIZE_BYTES);
    (mapped.map.as_mut_ptr().wrapping_add(start).cast(), end - start)
}

fn pages_per_system_page() -> u64 {
    (rustix::param::page_size() / PAGE_SIZE_BYTES) as u64
}

fn whole_system_pages(pages: Range<u64>, ratio: u64) -> Range<u64> {
    pages.start.next_multiple_of(ratio)..pages.end - pages.end % ratio
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_share_the_state_of_a_64_kib_system_page() {
        let mut cached = [9; 20];
        spread(&[1, 0, 0xff], 14, 16, &mut cached);
        assert_eq!(cached[..], [&[1; 2][..], &[0; 16], &[1; 2]].concat());
        assert_eq!(whole_system_pages(14..50, 16), 16..48);
        assert!(whole_system_pages(17..31, 16).is_empty());
    }
}
