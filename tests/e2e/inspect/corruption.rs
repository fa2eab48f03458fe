//! Tests that `corestone inspect` finds and locates corrupt B+tree pages and corrupt WAL writes. It
//! must not report the torn write that a crash leaves as corruption.

use std::os::unix::fs::FileExt;
use std::path::Path;

use kit::process::Member;
use kit::process::wal_frames::{flip, newest_segment, wait_for_idle_frame};
use kit::wait::wait_for;

use crate::files::tree;
use crate::{fill, inspect, start};

/// A killed member with a checkpoint on its disk.
fn checkpointed() -> Member {
    let mut member = start();
    // Writing more than 64 MiB triggers a checkpoint.
    fill(&member, 900, 100_000);
    let directory = member.data_directory();
    wait_for("a checkpoint after 64 MiB", || {
        inspect(&["pages"], &directory).text != "no checkpoint yet\n"
    });
    wait_for_idle_frame(&member);
    member.kill();
    member
}

#[test]
fn a_flipped_byte_in_any_kind_of_page_is_reported() {
    let member = checkpointed();
    let directory = member.data_directory();
    let path = directory.join("default.pages");
    let intact = inspect(&["pages"], &directory);
    assert_eq!(intact.status, 0, "{intact:?}");
    let lines: Vec<&str> = intact.text.lines().collect();
    assert!(lines[0].starts_with("checkpoint: interval "), "{intact:?}");
    let names = ["keys", "history", "system", "values", "garbage", "buried", "freelist"];
    for (line, name) in lines[1..8].iter().zip(names) {
        assert!(line.starts_with(&format!("{name}: ")), "{intact:?}");
    }
    assert!(lines[8].starts_with("store: revision "), "{intact:?}");
    assert_eq!(
        lines[9], "every page is intact and referenced once, and the keys are in order",
        "{intact:?}"
    );
    let meta = inspect(&["meta"], &directory);
    assert_eq!(meta.status, 0, "{meta:?}");
    assert!(meta.text.contains("  keys: root ") && meta.text.contains("newest: slot "), "{meta:?}");

    let bytes = std::fs::read(&path).unwrap();
    let of_kind = |kind: u8| {
        let pages = bytes.chunks_exact(PAGE_BYTES as usize).enumerate().skip(2);
        // Free pages can look like live ones, so corrupt them all. Only live pages are reported.
        let like = pages.filter(move |(number, page)| {
            page[24] == kind && page[8..16] == (*number as u64).to_le_bytes()
        });
        like.map(|(number, _)| number as u64).collect::<Vec<_>>()
    };
    let runs: Vec<u64> = bytes
        .chunks_exact(PAGE_BYTES as usize)
        .enumerate()
        .filter(|(_, page)| page.starts_with(b"value-of-000060-value-of-000060-"))
        .map(|(number, _)| number as u64)
        .collect();
    for (what, pages) in [("leaf", of_kind(1)), ("branch", of_kind(2)), ("run", runs)] {
        assert!(!pages.is_empty(), "there is a {what}");
        for page in &pages {
            flip(&path, page * PAGE_BYTES + 3000);
        }
        let report = inspect(&["pages"], &directory);
        assert_eq!(report.status, 1, "{what}: {report:?}");
        let is_named =
            |page: &u64| report.text.contains(&format!("DAMAGED: page {page} is corrupt"));
        assert!(pages.iter().any(is_named), "{what} {pages:?}: {report:?}");
        std::fs::write(&path, &bytes).unwrap();
    }
    assert_eq!(inspect(&["pages"], &directory).text, intact.text);
    flipped_meta_pages(&directory, &path, &bytes);
}

/// Corrupts one meta page, then both, which leaves no checkpoint to inspect.
fn flipped_meta_pages(directory: &Path, path: &Path, bytes: &[u8]) {
    flip(path, 100);
    let one = inspect(&["meta"], directory);
    flip(path, PAGE_BYTES + 100);
    let both = inspect(&["meta"], directory);
    // Slot 0 may be unused if the file has only one checkpoint.
    assert!(one.status == 1 || one.text.contains("slot 0: never written"), "{one:?}");
    assert_eq!(both.status, 1, "{both:?}");
    assert!(both.text.contains("slot 1: DAMAGED: ") && both.text.contains("newest: none"));
    let pages = inspect(&["pages"], directory);
    assert_eq!((pages.status, &pages.text[..]), (1, "DAMAGED: no meta page is valid\n"));
    std::fs::write(path, bytes).unwrap();
}

#[test]
fn a_corrupt_wal_is_distinguished_from_a_torn_one() {
    let mut member = start();
    fill(&member, 50, 200);
    wait_for_idle_frame(&member);
    member.kill();
    let directory = member.data_directory();
    let (segment, frames) = newest_segment(&member);
    let intact = std::fs::read(&segment).unwrap();
    let log = inspect(&["log"], &directory);
    let is_intact = |text: &str| !text.contains("DAMAGED") && !text.contains("torn");
    let report = inspect(&["wal"], &directory);
    assert!(report.status == 0 && is_intact(&report.text), "{report:?}");

    // Tear the last frame, which holds no acknowledged write.
    let last = frames.last().unwrap();
    assert!(last.is_cover, "an idle WAL ends with a cover frame");
    flip(&segment, last.offset + 40);
    flip(&segment, last.offset + last.size - 96 + 40);
    let torn = inspect(&["wal"], &directory);
    assert!(torn.status == 0 && !torn.text.contains("DAMAGED"), "{torn:?}");
    let cut = inspect(&["log"], &directory);
    // The last line has the commit index, which that frame may have raised.
    let entries = |text: &str| text.rsplit_once(r#"{"commit":"#).unwrap().0.to_owned();
    assert_eq!((cut.status, entries(&cut.text), &cut.stderr[..]), (0, entries(&log.text), ""));
    std::fs::write(&segment, &intact).unwrap();

    let with_payload: Vec<_> = frames.iter().filter(|one| one.has_entries).collect();
    let middle = with_payload[with_payload.len() / 2];
    flip(&segment, middle.offset + middle.payload_offset + middle.payload_size / 2);
    let before = tree(&directory);
    let report = inspect(&["wal"], &directory);
    assert_eq!(report.status, 1, "{report:?}");
    let number = u64::from_str_radix(&segment.file_stem().unwrap().to_string_lossy(), 16).unwrap();
    let gap = format!(
        "  DAMAGED: synced frames from {number}:{} to {number}:{} are lost; their contents are \
         listed in the frame directory",
        middle.offset,
        middle.offset + middle.size
    );
    assert!(report.text.lines().any(|line| line == gap), "{gap}\n{}", report.text);
    assert!(report.text.contains("    DAMAGED: entries "), "{report:?}");
    let holed = inspect(&["log"], &directory);
    assert_eq!(holed.status, 1, "{holed:?}");
    assert!(holed.stderr.contains("are lost"), "{holed:?}");
    // The output holds the surviving entries and nothing else.
    let left: Vec<&str> = holed.text.lines().collect();
    assert!(left.len() < log.text.lines().count());
    assert!(left.iter().all(|line| line.contains("commit") || log.text.contains(line)));
    assert_eq!(tree(&directory), before, "something was written");
    std::fs::write(&segment, &intact).unwrap();

    let file = std::fs::File::options().write(true).open(&segment).unwrap();
    file.set_len(middle.offset).unwrap();
    let report = inspect(&["wal"], &directory);
    assert_eq!(report.status, 1, "{report:?}");
    assert!(report.text.contains("DAMAGED: not a valid segment size"), "{report:?}");
    file.set_len(0).unwrap();
    let report = inspect(&["wal"], &directory);
    assert_eq!(report.status, 1, "{report:?}");
    assert!(report.text.contains("wal-0: DAMAGED: WAL segment"), "{report:?}");
    file.write_all_at(&intact, 0).unwrap();
    assert_eq!(inspect(&["log"], &directory).text, log.text);
}

const PAGE_BYTES: u64 = 4096;
