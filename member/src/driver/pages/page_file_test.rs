//! Tests I/O on the page file, which holds a store's B+trees: writing, checksum-verified reads
//! through the memory map, hole punching, and installing pages received from a peer.

use std::ops::Range;

use engine::page::checkpoint::PageBytes;

use super::*;
use crate::driver::pages::page_worker::{PageJob, PageReport};
use crate::driver::workers::thread::Worker;

const QUOTA_BYTES: u64 = 2 << 20;

struct Opened {
    map: PageFileMap,
    worker: PageWorker,
    meta: [Option<Vec<u8>>; 2],
    path: std::path::PathBuf,
    _directory: tempfile::TempDir,
}

fn opened() -> Opened {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("default.pages");
    let (map, worker, meta) = open(&path, QUOTA_BYTES, None).unwrap();
    Opened { map, worker, meta, path, _directory: directory }
}

fn page(fill: u8, count: usize) -> PageBytes {
    vec![fill; count * PAGE_SIZE_BYTES].into()
}

#[test]
fn written_pages_are_verified_and_read_through_the_map() {
    let mut file = opened();
    assert_eq!(file.meta, [Some(Vec::new()), Some(Vec::new())]);
    let bytes = page(7, 3);
    let job = PageJob::Write { pages: vec![(10, bytes.clone())] };
    assert_eq!(file.worker.work(job).unwrap(), None);
    let synced = file.worker.work(PageJob::Sync { interval: 4 }).unwrap();
    assert_eq!(synced, Some(PageReport::Synced { interval: 4 }));
    let read = file.map.pages(PageNumber(10), 3, checksum(&bytes)).unwrap();
    assert_eq!(read, &bytes[..]);
    let corrupt = file.map.pages(PageNumber(10), 3, Checksum(1)).unwrap_err();
    assert_eq!(corrupt.cause, Cause::Mismatch(checksum(&bytes)));
}

#[test]
fn a_page_altered_on_disk_is_an_error_before_its_first_use() {
    let mut file = opened();
    let bytes = page(1, 1);
    file.worker.work(PageJob::Write { pages: vec![(2, bytes.clone())] }).unwrap();
    let raw = OpenOptions::new().write(true).open(&file.path).unwrap();
    raw.write_all_at(&[9], 2 * PAGE_SIZE_BYTES as u64 + 100).unwrap();
    let error = file.map.pages(PageNumber(2), 1, checksum(&bytes)).unwrap_err();
    assert_eq!(error.page, PageNumber(2));
    assert!(matches!(error.cause, Cause::Mismatch(_)));
}

#[test]
fn a_page_or_run_that_changes_after_it_was_read_is_an_error() {
    let mut file = opened();
    let raw = OpenOptions::new().write(true).open(&file.path).unwrap();
    for (first, count) in [(2, 1), (3, 40)] {
        let bytes = page(1, count as usize);
        file.worker.work(PageJob::Write { pages: vec![(first, bytes.clone())] }).unwrap();
        file.map.pages(PageNumber(first), count, checksum(&bytes)).unwrap();
        raw.write_all_at(&[9], (first + u64::from(count)) * PAGE_SIZE_BYTES as u64 - 1).unwrap();
        let error = file.map.pages(PageNumber(first), count, checksum(&bytes)).unwrap_err();
        assert!(matches!(error.cause, Cause::Mismatch(_)));
    }
}

#[test]
fn a_mapped_page_that_cannot_be_read_is_an_error_until_it_is_repaired() {
    let mut file = opened();
    let raw = OpenOptions::new().write(true).open(&file.path).unwrap();
    // Zeros would match the checksum if the failed read went unnoticed.
    for (fill, readable_pages) in [(1, 0), (2, 17), (0, 0)] {
        let bytes = page(fill, 40);
        file.worker.work(PageJob::Write { pages: vec![(32, bytes.clone())] }).unwrap();
        assert_eq!(file.map.pages(PageNumber(32), 40, checksum(&bytes)).unwrap(), &bytes[..]);
        // Truncation raises the same signal as a read error of the disk.
        raw.set_len((32 + readable_pages) * PAGE_SIZE_BYTES as u64).unwrap();
        let error = file.map.pages(PageNumber(32), 40, checksum(&bytes)).unwrap_err();
        assert_eq!(error.cause, Cause::Unreadable);
    }
}

#[test]
fn a_peek_sees_any_bytes_and_fails_for_a_page_that_cannot_be_read() {
    let mut file = opened();
    let raw = OpenOptions::new().write(true).open(&file.path).unwrap();
    let peek = |map: &PageFileMap, number| {
        let mut copy = Vec::new();
        map.peek(PageNumber(number), &mut |page| copy.extend(&page[..2])).then_some(copy)
    };
    for fill in [1, 2] {
        file.worker.work(PageJob::Write { pages: vec![(32, page(fill, 1))] }).unwrap();
        raw.write_all_at(&[9], 32 * PAGE_SIZE_BYTES as u64).unwrap();
        assert_eq!((peek(&file.map, 32), peek(&file.map, 33)), (Some(vec![9, fill]), None));
        raw.set_len(0).unwrap();
        assert_eq!(peek(&file.map, 32), None);
    }
}

#[test]
fn copying_pages_for_a_peer_does_not_mark_them_verified() {
    let mut file = opened();
    // Simulates a lost write: `new` never reaches the file.
    let (old, new) = (page(1, 2), page(2, 2));
    file.worker.work(PageJob::Write { pages: vec![(2, old.clone())] }).unwrap();
    let copied = file.map.read_copy(PageNumber(2), 2, checksum(&old)).unwrap();
    assert_eq!(copied, &old[..]);
    let error = file.map.pages(PageNumber(2), 2, checksum(&new)).unwrap_err();
    assert_eq!(error.cause, Cause::Mismatch(checksum(&old)));
    // A page verified for the local tree must still match the checksum that a peer requests.
    file.map.pages(PageNumber(2), 2, checksum(&old)).unwrap();
    file.map.read_copy(PageNumber(2), 2, checksum(&new)).unwrap_err();
    file.map.read_copy(PageNumber(3), 2, checksum(&old)).unwrap_err();
}

#[test]
fn reading_beyond_the_file_is_an_error_not_a_signal() {
    let mut file = opened();
    file.worker.work(PageJob::Write { pages: vec![(2, page(1, 1))] }).unwrap();
    for (first, count) in [(3, 1), (2, 2), (u64::MAX, 1), (1 << 40, 1)] {
        let error = file.map.pages(PageNumber(first), count, Checksum(0)).unwrap_err();
        assert_eq!(error.cause, Cause::Unreadable);
    }
}

/// The runs among `pages` that stay in the cache when the host drops all that is not mapped.
fn kept_runs(file: &Opened, pages: Range<u64>) -> Vec<Range<u64>> {
    page_cache::drop_cached(&file.map.mapped.file, pages.clone());
    page_cache::runs_where(&file.map.mapped, pages, true)
}

#[test]
fn written_pages_stay_when_the_idle_cache_is_dropped() {
    let mut file = opened();
    let runs = [512..528, 1_024..1_040];
    let pages = runs.iter().map(|run| (run.start, page(1, 16))).collect();
    file.worker.work(PageJob::Write { pages }).unwrap();
    file.worker.work(PageJob::Sync { interval: 1 }).unwrap();
    assert_eq!(kept_runs(&file, 512..1_040), runs);
}

#[test]
fn mapping_keeps_the_cached_pages_and_reads_no_other() {
    let mut file = opened();
    let raw = OpenOptions::new().write(true).open(&file.path).unwrap();
    for first in [512, 1_024, 1_536] {
        raw.write_all_at(&page(1, 16), first * PAGE_SIZE_BYTES as u64).unwrap();
    }
    raw.sync_all().unwrap();
    page_cache::drop_cached(&raw, 1_024..1_040);
    file.worker.work(PageJob::MapCached { pages: 0..1_500 }).unwrap();
    assert_eq!(kept_runs(&file, 512..1_552), vec![512..528; 1]);
}

#[test]
fn the_kernel_is_not_advised_to_ignore_the_use_of_pages() {
    let file = opened();
    let maps = std::fs::read_to_string("/proc/self/smaps").unwrap();
    let (_, entry) = maps.split_once(file.path.to_str().unwrap()).unwrap();
    let flags = entry.lines().find(|line| line.starts_with("VmFlags:")).unwrap();
    assert!(!flags.contains(" rr") && !flags.contains(" sr"), "{flags}");
}

#[test]
fn the_map_follows_the_quota_and_grows_with_a_file_that_outgrows_it() {
    let mut file = opened();
    assert_eq!(file.map.mapped.map.len() as u64, 4 * QUOTA_BYTES);
    let (bytes, beyond) = (page(1, 16), file.map.mapped.size_pages());
    let pages = vec![(512, bytes.clone()), (beyond, bytes.clone())];
    file.worker.work(PageJob::Write { pages }).unwrap();
    file.worker.work(PageJob::Sync { interval: 1 }).unwrap();
    file.map.switch_to_larger();
    file.worker.on_idle();
    assert_eq!(kept_runs(&file, 512..beyond + 16), [512..528, beyond..beyond + 16]);
    assert_eq!(file.map.pages(PageNumber(beyond), 16, checksum(&bytes)).unwrap(), &bytes[..]);
}

#[test]
fn meta_pages_are_found_again() {
    let mut file = opened();
    let job = PageJob::Meta { interval: 9, slot: 1, bytes: page(5, 1) };
    let report = file.worker.work(job).unwrap();
    assert!(matches!(report, Some(PageReport::MetaSynced { interval: 9, .. })), "{report:?}");
    let (_, _, meta) = open(&file.path, QUOTA_BYTES, None).unwrap();
    assert_eq!(meta[0].as_deref(), Some(&page(0, 1)[..]));
    assert_eq!(meta[1].as_deref(), Some(&page(5, 1)[..]));
}

#[test]
fn punched_pages_take_no_space_and_keep_the_length() {
    use std::os::unix::fs::MetadataExt;
    let mut file = opened();
    file.worker.work(PageJob::Write { pages: vec![(2, page(1, 64))] }).unwrap();
    file.worker.work(PageJob::Sync { interval: 1 }).unwrap();
    let before = std::fs::metadata(&file.path).unwrap();
    file.worker.work(PageJob::Punch { runs: vec![(16, 32)] }).unwrap();
    let after = std::fs::metadata(&file.path).unwrap();
    assert_eq!(before.len(), after.len());
    assert!(after.blocks() < before.blocks());
}

#[test]
fn a_failed_hole_punch_is_reported_once_and_is_not_fatal() {
    let mut file = opened();
    // A read-only descriptor makes the hole punch fail, as a full disk can.
    file.worker.file = Arc::new(File::open(&file.path).unwrap());
    let punch = || PageJob::Punch { runs: vec![(16, 32), (64, 32)] };
    let report = file.worker.work(punch()).unwrap();
    assert!(matches!(report, Some(PageReport::PunchFailed { .. })), "{report:?}");
    assert_eq!(file.worker.work(punch()).unwrap(), None);
}

#[test]
fn installed_pages_are_visible_and_verified_again() {
    let mut file = opened();
    let (old, new) = (page(1, 4), page(2, 4));
    // More pages stay than are received, so the install copies.
    file.worker.work(PageJob::Write { pages: vec![(2, old.clone()), (30, page(1, 20))] }).unwrap();
    assert_eq!(file.map.pages(PageNumber(2), 4, checksum(&old)).unwrap(), &old[..]);
    for first in [2, 20] {
        let bytes = new.clone();
        assert_eq!(
            file.worker.work(PageJob::StagingWrite { first, bytes, is_urgent: false }).unwrap(),
            None
        );
    }
    let synced = file.worker.work(PageJob::StagingSync { number: 8 }).unwrap();
    assert!(matches!(synced, Some(PageReport::StagingSynced { number: 8, .. })), "{synced:?}");
    // The old pages remain readable until the install.
    assert_eq!(file.map.pages(PageNumber(2), 4, checksum(&old)).unwrap(), &old[..]);
    let job = PageJob::Install { runs: vec![(2, 4), (20, 4)], snapshot_pages: Some(50) };
    assert_eq!(file.worker.work(job).unwrap(), Some(PageReport::Installed));
    let error = file.map.pages(PageNumber(2), 4, checksum(&old)).unwrap_err();
    assert_eq!(error.cause, Cause::Mismatch(checksum(&new)));
    for first in [2, 20] {
        let read = file.map.pages(PageNumber(first), 4, checksum(&new)).unwrap();
        assert_eq!(read, &new[..]);
    }
    assert_eq!(file.worker.work(PageJob::StagingDiscard).unwrap(), None);
    let mut staging = file.path.clone().into_os_string();
    staging.push(".side");
    assert!(!std::path::Path::new(&staging).exists());
}

#[test]
fn a_repaired_page_is_read_again() {
    let mut file = opened();
    let (whole, lost) = (page(1, 4), page(2, 1));
    let pages = vec![(2, whole.clone()), (9, page(3, 1))];
    file.worker.work(PageJob::Write { pages }).unwrap();
    assert_eq!(file.map.pages(PageNumber(2), 4, checksum(&whole)).unwrap(), &whole[..]);
    file.map.pages(PageNumber(9), 1, checksum(&lost)).unwrap_err();
    file.worker
        .work(PageJob::StagingWrite { first: 9, bytes: lost.clone(), is_urgent: false })
        .unwrap();
    let job = PageJob::Install { runs: vec![(9, 1)], snapshot_pages: None };
    assert_eq!(file.worker.work(job).unwrap(), Some(PageReport::Installed));
    assert_eq!(file.map.pages(PageNumber(9), 1, checksum(&lost)).unwrap(), &lost[..]);
    assert_eq!(file.map.pages(PageNumber(2), 4, checksum(&whole)).unwrap(), &whole[..]);
}

#[test]
fn a_snapshot_installed_by_rename_is_visible_after_refresh() {
    let mut file = opened();
    let (old, new) = (page(1, 30), page(2, 20));
    file.worker.work(PageJob::Write { pages: vec![(2, old.clone())] }).unwrap();
    // The snapshot has 22 pages, followed by its directory.
    for (first, bytes) in [(2, new.clone()), (22, page(0, 1))] {
        file.worker.work(PageJob::StagingWrite { first, bytes, is_urgent: false }).unwrap();
    }
    file.worker.work(PageJob::StagingSync { number: 1 }).unwrap();
    let job = PageJob::Install { runs: vec![(2, 20)], snapshot_pages: Some(22) };
    assert_eq!(file.worker.work(job).unwrap(), Some(PageReport::Installed));
    let meta = PageJob::Meta { interval: 9, slot: 1, bytes: page(5, 1) };
    file.worker.work(meta).unwrap();
    // Discarding must not drop the new mapping before the map has taken it.
    assert_eq!(file.worker.work(PageJob::StagingDiscard).unwrap(), None);
    assert!(file.map.is_within(2, 30), "the old file is still mapped");
    let old_file = Arc::downgrade(&file.map.mapped);
    file.map.refresh();
    assert!(old_file.upgrade().is_some(), "the core must not close the old file");
    assert_eq!(file.map.pages(PageNumber(2), 20, checksum(&new)).unwrap(), &new[..]);
    assert!(!file.map.is_within(2, 30));
    assert_eq!(file.worker.work(PageJob::StagingDiscard).unwrap(), None);
    assert!(old_file.upgrade().is_none(), "the old file was dropped");
    // The new file grows like any page file, and is found after a restart.
    file.worker.work(PageJob::Write { pages: vec![(22, old.clone())] }).unwrap();
    assert_eq!(file.map.pages(PageNumber(22), 30, checksum(&old)).unwrap(), &old[..]);
    file.map.refresh();
    assert_eq!(file.map.pages(PageNumber(2), 20, checksum(&new)).unwrap(), &new[..]);
    let (map, _, meta) = open(&file.path, QUOTA_BYTES, None).unwrap();
    assert_eq!(meta[1].as_deref(), Some(&page(5, 1)[..]));
    assert_eq!(map.pages(PageNumber(2), 20, checksum(&new)).unwrap(), &new[..]);
}
