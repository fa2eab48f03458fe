//! Tests the staging file, which collects pages received from a peer until they are installed in
//! the store. The tests cover installing by copy and by rename, resuming an install after a crash,
//! and a full disk.

use engine::page::layout::PageRef;
use engine::page::limits::META_INDEXES_MAX;
use engine::page::meta::{Meta, check_meta};
use engine::wal::record::EntryId;

use super::*;

fn page(fill: u8, count: usize) -> Vec<u8> {
    vec![fill; count * PAGE_SIZE_BYTES]
}

fn opened() -> (StagingFile, File, tempfile::TempDir) {
    let directory = tempfile::tempdir().unwrap();
    let staging = StagingFile::for_page_file(&directory.path().join("default.pages"));
    let pages = OpenOptions::new()
        .read(true)
        .write(true)
        .create_new(true)
        .open(directory.path().join("default.pages"))
        .unwrap();
    (staging, pages, directory)
}

fn fill_of(pages: &File, page: u64) -> Option<u8> {
    let mut bytes = vec![0; PAGE_SIZE_BYTES];
    pages.read_exact_at(&mut bytes, page * PAGE_SIZE_BYTES as u64).ok()?;
    assert!(bytes.iter().all(|byte| *byte == bytes[0]), "page {page} is uniform");
    Some(bytes[0])
}

#[test]
fn only_the_runs_named_are_copied_and_again_after_a_crash() {
    let (mut staging, pages, directory) = opened();
    pages.write_all_at(&page(1, 400), 0).unwrap();
    staging.write(10, &page(2, 300), false).unwrap();
    staging.write(500, &page(3, 2), false).unwrap();
    assert!(staging.sync().unwrap());
    for _ in 0..2 {
        let runs = [(10, 3), (14, 200), (500, 2)];
        assert_eq!(staging.copy_to(&pages, &runs, &mut DropBehind::default()).unwrap(), 502);
        let fills: Vec<_> =
            [9, 10, 12, 13, 14, 213, 214, 500, 501].map(|n| fill_of(&pages, n)).into();
        assert_eq!(fills, [1, 2, 2, 1, 2, 2, 1, 3, 3].map(Some));
        assert_eq!(fill_of(&pages, 502), None);
        // Simulates a restart.
        staging = StagingFile::for_page_file(&directory.path().join("default.pages"));
    }
    staging.discard().unwrap();
    staging.discard().unwrap();
    assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 1);
}

#[test]
fn copying_an_unwritten_page_is_a_fault() {
    let (mut staging, pages, _directory) = opened();
    let fault = staging.copy_to(&pages, &[(2, 1)], &mut DropBehind::default()).unwrap_err();
    assert!(fault.to_string().contains("staging file from page 2"), "{fault}");
    staging.write(2, &page(1, 1), false).unwrap();
    assert!(staging.copy_to(&pages, &[(2, 2)], &mut DropBehind::default()).is_err());
    // An empty copy does not need the file.
    staging.discard().unwrap();
    assert_eq!(staging.copy_to(&pages, &[], &mut DropBehind::default()).unwrap(), 2);
}

/// The directory of a 40-page snapshot of which `runs` were received.
fn directory_of(runs: &[(u64, u64)]) -> Manifest {
    let meta = Meta {
        group: 1,
        interval: 5,
        applied_index: 70,
        page_count: 40,
        trees: Default::default(),
        range_tombstones: Vec::new(),
        state: Vec::new(),
        pending: PageRef::NONE,
        indexes: [PageRef::NONE; META_INDEXES_MAX],
    };
    let last = EntryId { index: 70, term: 3 };
    Manifest { last, meta_page: meta.encode(), runs: runs.to_vec() }
}

fn receive(staging: &mut StagingFile, directory: &Manifest) {
    for (n, (first, count)) in directory.runs.iter().enumerate() {
        staging.write(*first, &page(2 + n as u8, *count as usize), false).unwrap();
    }
    for (first, bytes) in directory.encode() {
        staging.write(first, &bytes, false).unwrap();
    }
    assert!(staging.sync().unwrap());
}

fn meta_of(pages: &File) -> Option<Meta> {
    let mut slot = vec![0; PAGE_SIZE_BYTES];
    pages.read_exact_at(&mut slot, PAGE_SIZE_BYTES as u64).unwrap();
    check_meta(&slot, 1)
}

#[test]
fn an_unreadable_staging_file_is_not_installed() {
    // The last run lies beyond the end of the file.
    let directory = directory_of(&[(4, 2), (50, 2)]);
    let (mut staging, pages, opened) = opened();
    pages.write_all_at(&page(1, 40), 0).unwrap();
    staging.write(4, &page(2, 2), false).unwrap();
    for (first, bytes) in directory.encode() {
        staging.write(first, &bytes, false).unwrap();
    }
    assert!(staging.sync().unwrap());
    for _ in 0..2 {
        let mut next = StagingFile::for_page_file(&opened.path().join("default.pages"));
        assert!(!next.resume_install(&pages, Some(directory.install())).unwrap());
        assert!(next.exists() && meta_of(&pages).is_none(), "nothing was installed");
    }
    // An unwritable page file, in contrast, is a fault.
    let path = opened.path().join("default.pages");
    let read_only = File::open(&path).unwrap();
    let fault = staging.resume_install(&read_only, Some(directory.install())).unwrap_err();
    assert!(matches!(fault, Fault::Pages { .. }), "{fault}");
}

#[test]
fn an_install_that_a_crash_interrupted_is_finished_by_the_next_start() {
    let directory = directory_of(&[(4, 2), (30, 9)]);
    let (mut staging, pages, opened) = opened();
    let path = opened.path().join("default.pages");
    let staging_path = staging.path.clone();
    pages.write_all_at(&page(1, 40), 0).unwrap();
    receive(&mut staging, &directory);
    // Simulates a crash after 0, 1 or 2 runs were copied.
    for copied in [0, 1, 2] {
        staging.copy_to(&pages, &directory.runs[..copied], &mut DropBehind::default()).unwrap();
        let mut next = StagingFile::for_page_file(&path);
        let kept = std::fs::read(&staging_path).unwrap();
        assert!(next.resume_install(&pages, Some(directory.install())).unwrap());
        let fills = [3, 4, 5, 6, 30, 38, 39].map(|number| fill_of(&pages, number));
        assert_eq!(fills, [1, 2, 2, 1, 3, 3, 1].map(Some));
        assert_eq!(meta_of(&pages), Some(directory.meta()));
        assert!(!next.exists(), "the staging file was removed");
        std::fs::write(&staging_path, kept).unwrap();
        pages.write_all_at(&page(1, 40), 0).unwrap();
        staging = StagingFile::for_page_file(&path);
    }
    // The WAL records a different snapshot: nothing is changed, and recovery fails later.
    let install = directory.install();
    let other = Install { checksum: install.checksum ^ 1, ..install };
    assert!(!StagingFile::for_page_file(&path).resume_install(&pages, Some(other)).unwrap());
    assert!(staging.exists() && fill_of(&pages, 4) == Some(1));
    // The download never reached its install.
    assert!(!StagingFile::for_page_file(&path).resume_install(&pages, None).unwrap());
    assert!(!staging.exists() && fill_of(&pages, 4) == Some(1));
}

#[test]
fn a_mostly_complete_snapshot_is_installed_by_rename() {
    let directory = directory_of(&[(4, 2), (10, 28)]);
    let expected = [2, 3, 4, 5, 6, 9, 10, 37, 38, 39];
    // Simulates a crash after this many gaps were filled.
    for added in 0..=3 {
        for is_start in [false, true] {
            let (mut staging, pages, opened) = opened();
            let path = opened.path().join("default.pages");
            pages.write_all_at(&page(1, 50), 0).unwrap();
            receive(&mut staging, &directory);
            for (first, count) in [(2, 2), (6, 4), (38, 2)].into_iter().take(added) {
                staging.write(first, &page(1, count), false).unwrap();
            }
            let mut staging = StagingFile::for_page_file(&path);
            if is_start {
                assert!(staging.resume_install(&pages, Some(directory.install())).unwrap());
            } else {
                let runs = &directory.runs;
                let staged = StagedPages { runs, snapshot_pages: Some(40) };
                let outcome = staging.install(&pages, staged).unwrap();
                assert!(matches!(outcome, InstallOutcome::Renamed(_)), "{outcome:?}");
            }
            assert!(!staging.exists());
            let pages = File::open(&path).unwrap();
            let fills = expected.map(|number| fill_of(&pages, number));
            assert_eq!(fills, [1, 1, 2, 2, 1, 1, 3, 3, 1, 1].map(Some));
            assert_eq!(meta_of(&pages), Some(directory.meta()));
            assert_eq!(fill_of(&pages, 0), Some(0), "the other meta slot is empty");
            staging.discard().unwrap();
            assert!(path.exists(), "discarding keeps the renamed file");
        }
    }
}

#[test]
fn an_install_by_rename_preserves_holes() {
    use std::os::unix::fs::MetadataExt;
    let directory = directory_of(&[(2, 10), (25, 15)]);
    let (mut staging, pages, opened) = opened();
    // Pages 14 to 21 are free.
    pages.write_all_at(&page(1, 14), 0).unwrap();
    pages.write_all_at(&page(1, 18), 22 * PAGE_SIZE_BYTES as u64).unwrap();
    // An earlier snapshot left pages in the free range.
    staging.write(16, &page(9, 2), false).unwrap();
    receive(&mut staging, &directory);
    let blocks_before = staging.open(false).unwrap().metadata().unwrap().blocks();
    let staged = StagedPages { runs: &directory.runs, snapshot_pages: Some(40) };
    let outcome = staging.install(&pages, staged).unwrap();
    assert!(matches!(outcome, InstallOutcome::Renamed(_)), "{outcome:?}");
    let pages = File::open(opened.path().join("default.pages")).unwrap();
    let fills = [11, 12, 13, 14, 16, 21, 22, 24, 25].map(|number| fill_of(&pages, number));
    assert_eq!(fills, [2, 1, 1, 0, 0, 0, 1, 1, 3].map(Some));
    let blocks = pages.metadata().unwrap().blocks();
    // Pages 12, 13 and 22 to 24 were added, and 16 and 17 removed. A page is 8 blocks.
    assert_eq!(blocks, blocks_before + 3 * 8);
}

#[test]
fn a_truncated_staging_file_is_not_renamed() {
    let (mut staging, pages, _directory) = opened();
    pages.write_all_at(&page(1, 4), 0).unwrap();
    staging.write(4, &page(2, 36), false).unwrap();
    let runs = &[(4, 36)];
    let fault =
        staging.install(&pages, StagedPages { runs, snapshot_pages: Some(40) }).unwrap_err();
    assert!(fault.to_string().contains("truncated staging file"), "{fault}");
    // Without a directory the pages are copied.
    let outcome = staging.install(&pages, StagedPages { runs, snapshot_pages: None }).unwrap();
    assert!(matches!(outcome, InstallOutcome::Copied { end: 40 }), "{outcome:?}");
    assert_eq!(fill_of(&pages, 39), Some(2));
}

#[test]
fn a_discarded_staging_file_leaves_nothing_for_the_next_snapshot() {
    let (mut staging, pages, directory) = opened();
    staging.write(2, &page(9, 5), false).unwrap();
    let mut next = StagingFile::for_page_file(&directory.path().join("default.pages"));
    next.discard().unwrap();
    next.write(3, &page(7, 1), false).unwrap();
    assert!(next.sync().unwrap());
    next.copy_to(&pages, &[(3, 1)], &mut DropBehind::default()).unwrap();
    assert_eq!(fill_of(&pages, 3), Some(7));
    assert!(
        next.copy_to(&pages, &[(4, 1)], &mut DropBehind::default()).is_err(),
        "the old pages were discarded"
    );
}

#[test]
fn sync_reports_lack_of_space_until_the_file_is_discarded() {
    let (mut staging, pages, _directory) = opened();
    let check_space = |staging: &mut StagingFile, runs, snapshot_pages| {
        staging.check_space(&pages, StagedPages { runs, snapshot_pages }).unwrap();
        staging.sync().unwrap()
    };
    pages.write_all_at(&page(1, 4), 0).unwrap();
    staging.write(2, &page(2, 2), false).unwrap();
    // Too large to copy on any disk, but a rename needs no space.
    let large = &[(2, 1 << 40)];
    assert!(check_space(&mut staging, large, Some(4)));
    assert!(!check_space(&mut staging, large, None));
    staging.write(9, &page(3, 1), false).unwrap();
    assert!(!staging.sync().unwrap());
    assert_eq!(fill_of(staging.open(false).unwrap(), 9), None, "the write was skipped");
    staging.discard().unwrap();
    staging.write(9, &page(3, 1), false).unwrap();
    assert!(check_space(&mut staging, &[(9, 1)], None));
}

#[test]
fn sorted_ranges_are_intersected() {
    let (first, second) = ([2..5, 8..20, 30..31], [0..3, 4..9, 10..12, 20..30, 30..40]);
    assert_eq!(intersection(&first, &second), [2..3, 4..5, 8..9, 10..12, 30..31]);
    assert_eq!(intersection(&second, &first), intersection(&first, &second));
    assert!(intersection(&first, &[]).is_empty());
}
