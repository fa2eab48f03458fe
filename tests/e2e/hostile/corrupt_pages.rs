//! Tests a single member whose page file, which holds its B+trees, is corrupted while the member is
//! running or stopped. Requests that need a corrupt page must fail, and no response may contain
//! wrong data.
//!
//! Source: docs/format/page.md.

#[path = "corrupt_cluster.rs"]
mod cluster;

use std::os::unix::fs::FileExt;
use std::path::Path;

use corestone_client::{DeleteRangeRequest, Error};
use kit::http;
use kit::process::wal_frames::flip;
use kit::process::{Member, Program, StartError};
use kit::runtime::block_on;
use kit::scrape::metric;
use tempfile::TempDir;

use crate::witness::{Witness, connect};
use crate::{TIMEOUT, WAIT};

/// Flips bytes in leaf pages, in an overflow run, and in the newest meta page.
pub fn flipped_bytes(program: &Program) {
    let (mut member, witness) = checkpointed(program);
    let saved = Saved::of(&member);
    let path = member.data_directory().join("default.pages");
    let intact = std::fs::read(&path).unwrap();
    let leaves = pages_where(&intact, |page| page[24] == 1 && holds(page, b"value-of-000003-"));
    assert!(!leaves.is_empty(), "an early key is in some leaf");
    let run = pages_where(&intact, |page| page.starts_with(b"value-of-000060-value-of-000060-"));
    assert!(!run.is_empty(), "a large value is in an overflow run");
    for (what, pages) in [("leaves", leaves), ("a run", run)] {
        for page in &pages {
            flip(&path, page * PAGE_BYTES + 3000);
        }
        match member.try_restart() {
            Ok(()) => {
                let refused = witness.refused_reads(&member);
                assert!(!refused.is_empty(), "no read failed on corrupt {what} {pages:?}");
                assert!(refused.len() < witness.count() / 2, "{} of {what}", refused.len());
                assert!(refused.iter().all(|text| text.contains("corrupt")), "{refused:?}");
                assert!(member.is_running(), "reads ended the process");
                assert_other_writes_succeed(&mut member);
                member.kill();
            }
            Err(StartError::Exited(log)) => assert!(log.contains("page"), "{what}: {log}"),
            Err(StartError::NotReady(log)) => panic!("{what}: {log}"),
        }
        saved.restore(&member);
    }
    // Either the older meta page and the WAL recover everything, or the member refuses to start.
    let newest = u64::from(meta_interval(&intact, 0) < meta_interval(&intact, 1));
    flip(&path, newest * PAGE_BYTES + 100);
    match member.try_restart() {
        Ok(()) => {
            witness.check_reads(&member);
            member.kill();
        }
        Err(StartError::Exited(log)) => assert!(log.contains("page"), "{log}"),
        Err(StartError::NotReady(log)) => panic!("{log}"),
    }
    saved.restore(&member);
    member.restart();
    witness.check_reads(&member);
}

/// A copy of a complete data directory. The page file and the WAL must be restored together.
struct Saved {
    copy: TempDir,
}

impl Saved {
    fn of(member: &Member) -> Saved {
        let copy = TempDir::new().unwrap();
        copy_files(&member.data_directory(), copy.path());
        Saved { copy }
    }

    fn restore(&self, member: &Member) {
        std::fs::remove_dir_all(member.data_directory()).unwrap();
        copy_files(self.copy.path(), &member.data_directory());
    }
}

fn copy_files(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let path = entry.unwrap().path();
        let target = to.join(path.file_name().unwrap());
        if path.is_dir() {
            copy_files(&path, &target);
        } else {
            std::fs::copy(&path, &target).unwrap();
        }
    }
}

/// Asserts that a key far from the corrupt page can be written.
fn assert_other_writes_succeed(member: &mut Member) {
    block_on(async {
        let client = connect(member).await;
        client.put("zebra", "1").await.unwrap();
    });
    assert!(member.is_running());
}

/// A write that needs a corrupt page is refused. It must not crash the process, because replaying
/// the entry would crash it again at every start.
pub fn writes(program: &Program) {
    let (mut member, witness) = checkpointed(program);
    let path = member.data_directory().join("default.pages");
    let intact = std::fs::read(&path).unwrap();
    for page in pages_where(&intact, |page| page[24] == 1 && holds(page, b"value-of-000003-")) {
        flip(&path, page * PAGE_BYTES + 3000);
    }
    member.restart();
    let outcome = block_on(async {
        let client = connect(&member).await;
        client.put("witness/000003", "new").await
    });
    assert!(member.is_running(), "a write ended the process: {}", member.log().tail(3));
    assert!(matches!(outcome, Err(Error::Status { .. })), "{outcome:?}");
    assert_other_writes_succeed(&mut member);
    for range_end in [b"\0".as_slice(), b"witness/000900"] {
        let delete = DeleteRangeRequest { key: b"a", range_end, ..DeleteRangeRequest::default() };
        let outcome = block_on(async { connect(&member).await.delete_range(delete).await });
        assert!(member.is_running(), "a deletion ended the process: {}", member.log().tail(3));
        assert!(matches!(outcome, Err(Error::Status { .. })), "{outcome:?}");
    }
    assert_other_writes_succeed(&mut member);
    member.kill();
    member.restart();
    assert!(!witness.refused_reads(&member).is_empty());
}

/// A killed member with a checkpoint on its disk.
fn checkpointed(program: &Program) -> (Member, Witness) {
    let mut member = Member::start(program, &["--quota-backend-bytes=-1"]);
    let mut witness = Witness::start(&member);
    // Writing more than 64 MiB triggers a checkpoint.
    witness.write(&member, 900, 100_000);
    wait_for_checkpoint(&member);
    member.kill();
    (member, witness)
}

/// The numbers of the pages, other than the meta pages, that satisfy `predicate`.
fn pages_where(bytes: &[u8], predicate: impl Fn(&[u8]) -> bool) -> Vec<u64> {
    let pages = bytes.chunks_exact(PAGE_BYTES as usize).enumerate().skip(2);
    pages.filter(|(_, page)| predicate(page)).map(|(number, _)| number as u64).collect()
}

fn holds(page: &[u8], part: &[u8]) -> bool {
    page.windows(part.len()).any(|window| window == part)
}

/// The checkpoint interval stored in a meta page, or 0 if the slot is empty.
fn meta_interval(bytes: &[u8], slot: usize) -> u64 {
    let Some(page) = bytes.get(slot * PAGE_BYTES as usize..).and_then(|rest| rest.get(..40)) else {
        return 0;
    };
    if &page[8..16] != b"cspage01" {
        return 0;
    }
    u64::from_le_bytes(page[32..40].try_into().unwrap())
}

fn wait_for_checkpoint(member: &Member) {
    let path = member.data_directory().join("default.pages");
    WAIT.every_ms(1).until("a checkpoint after 64 MiB", || {
        let mut head = vec![0; 2 * PAGE_BYTES as usize];
        let file = std::fs::File::open(&path).unwrap();
        let is_read = file.read_exact_at(&mut head, 0).is_ok();
        is_read && (0..2).any(|slot| 0 < meta_interval(&head, slot))
    });
}

const PAGE_BYTES: u64 = 4096;

/// Returns a member whose keys are all in the page file, and the file offsets to corrupt: one set
/// in leaf pages and one in an overflow run.
fn running_with_pages() -> (Member, Witness, [Vec<u64>; 2]) {
    let member = Member::start(&crate::portable(), &[]);
    let mut witness = Witness::start(&member);
    witness.write(&member, 2, 20_000);
    wait_for_idle_checkpoints(&member);
    let intact = std::fs::read(member.data_directory().join("default.pages")).unwrap();
    let offsets = [b"value-of-000003-", b"value-of-000051-"].map(|mark| {
        let pages = pages_where(&intact, |page| holds(page, mark));
        pages.into_iter().map(|page| page * PAGE_BYTES + 3_000).collect()
    });
    (member, witness, offsets)
}

/// Waits until every key is in the page file and no page of it is served from memory.
fn wait_for_idle_checkpoints(member: &Member) {
    let count = || metric(&member.client_url(), "corestone_checkpoints_total");
    let before = count();
    // An idle store makes three checkpoints, the first of them a second after the last write.
    WAIT.until("the idle checkpoints", || (before + 1).max(3) <= count());
}

fn assert_alarmed(member: &mut Member, cause: &str) {
    assert!(member.is_running(), "{}", member.log().tail(5));
    assert!(http::get(&member.client_url(), "/health").text.contains("ALARM CORRUPT"));
    let line = member.log().wait_for("corestone snapshot salvage", TIMEOUT).unwrap();
    assert!(line.contains(cause), "{line}");
}

#[test]
fn pages_corrupted_under_a_running_member_are_neither_served_nor_rewritten() {
    let (mut member, witness, offsets) = running_with_pages();
    let path = member.data_directory().join("default.pages");
    // Read only once, so that the page is not copied to memory, where it would stay intact.
    block_on(async { connect(&member).await.get("witness/000003").await.unwrap() });
    offsets.iter().flatten().for_each(|offset| flip(&path, *offset));
    let written = block_on(async { connect(&member).await.put("witness/000002", "new").await });
    assert!(matches!(written, Err(Error::Status { .. })), "{written:?}");
    assert_alarmed(&mut member, "is corrupt");
    member.kill();
    // The put is in the log, which cannot be applied.
    member.restart();
    assert_alarmed(&mut member, "is corrupt");
    assert_eq!(witness.refused_reads(&member).len(), witness.count());
}

#[test]
fn a_corrupt_overflow_run_or_unreadable_page_file_does_not_crash_the_member() {
    let (mut member, witness, [_, run]) = running_with_pages();
    let path = member.data_directory().join("default.pages");
    witness.check_reads(&member);
    flip(&path, run[0]);
    assert_eq!(witness.refused_reads(&member).len(), 1);
    assert_alarmed(&mut member, "is corrupt");
    // Reading a truncated file through its map raises the same signal as a read error.
    let file = std::fs::File::options().write(true).open(&path).unwrap();
    file.set_len(2 * PAGE_BYTES).unwrap();
    assert!(1 < witness.refused_reads(&member).len());
    assert!(member.log().wait_for("read error", TIMEOUT).is_some() && member.is_running());
}
