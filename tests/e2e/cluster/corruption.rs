//! Tests that members repair themselves from their peers after their WAL or B+tree page files were
//! corrupted. No acknowledged write may be lost, even when every member has lost a different log
//! entry.
//!
//! Source: docs/design/repair.md.

use std::path::PathBuf;
use std::process::Command;

use kit::process::wal_frames::{Frame, flip, newest_segment, wait_for_idle_frame};
use kit::process::{Cluster, corestone_binary};

use crate::load::{Load, Record, verify};
use crate::query::{
    assert_same_hash, leader, member_id, metric_or_zero, retry_rpc, wait_for_metric, without,
};
use crate::{corestone, run_exclusively, three_members};

const ALL: [usize; 3] = [0, 1, 2];
/// How many acknowledged writes, over all writers, to wait for before and after each corruption.
const WRITES: usize = 400;

#[test]
fn wals_corrupt_in_different_places_are_repaired_from_each_other() {
    let _guard = run_exclusively();
    let mut cluster = three_members();
    let urls: Vec<String> = ALL.iter().map(|&member| cluster.client_url(member)).collect();
    let mut ends = ALL.map(|member| wal_end(&mut cluster, member));
    let load = Load::start(&urls, Vec::new());
    load.wait_for_new(WRITES);
    let mut records = load.stop();
    for round in 0..3 {
        // Corrupt one member, then two, then all three.
        for member in 0..=round {
            wait_for_idle_frame(cluster.member(member));
        }
        ALL.iter().for_each(|&member| cluster.member(member).kill());
        for (member, end) in ends[..=round].iter().enumerate() {
            // Use a different position in each log, so that no entry is lost on two members.
            corrupt_wal_frame(&mut cluster, member, end, 4 + 4 * member + round);
        }
        ALL.iter().for_each(|&member| cluster.member(member).spawn());
        for member in ALL {
            cluster.member(member).wait_until_ready().unwrap();
        }
        for member in 0..=round {
            let log = cluster.member(member).log();
            assert!(log.contains("repaired the WAL"), "{}", log.tail(20));
        }
        verify(&cluster, &ALL, &records);
        assert_same_hash(&cluster, &ALL);
        ends = ALL.map(|member| wal_end(&mut cluster, member));
        let load = Load::start(&urls, records);
        load.wait_for_new(WRITES);
        records = load.stop();
    }
    // The repair is durable: it survives another kill.
    ALL.iter().for_each(|&member| cluster.member(member).kill());
    ALL.iter().for_each(|&member| cluster.member(member).spawn());
    for member in ALL {
        cluster.member(member).wait_until_ready().unwrap();
    }
    verify(&cluster, &ALL, &records);
    assert_same_hash(&cluster, &ALL);
}

#[test]
fn corrupt_pages_on_a_follower_and_on_a_leader_are_repaired_from_peers() {
    let _guard = run_exclusively();
    let mut cluster = three_members();
    let urls: Vec<String> = ALL.iter().map(|&member| cluster.client_url(member)).collect();
    let load = Load::start(&urls, Vec::new());
    load.wait_for_new(4 * WRITES);
    let mut records = load.stop();
    let follower = without(&ALL, leader(&cluster, &ALL))[0];
    for (member, leads) in [(follower, false), (leader(&cluster, &ALL), true)] {
        records = write_and_checkpoint(&urls, records);
        wait_for_idle_frame(cluster.member(member));
        cluster.member(member).kill();
        let corrupted = corrupt_leaves(&mut cluster, member);
        assert!(10 < corrupted, "only {corrupted} pages");
        assert!(!is_clean(&mut cluster, member), "inspect reports the corruption");
        cluster.member(member).spawn();
        cluster.member(member).wait_until_ready().unwrap();
        if leads {
            move_leader(&cluster, member);
        }
        // Read everything through the corrupt member, then write through it.
        verify(&cluster, &[member], &records);
        assert_same_hash(&cluster, &ALL);
        let load = Load::start(&urls, records);
        load.wait_for_new(WRITES);
        records = load.stop();
        verify(&cluster, &ALL, &records);
        assert_same_hash(&cluster, &ALL);
        wait_for_metric(&urls[member], "corestone_pages_repaired_total", 1);
        let log = cluster.member(member).log();
        assert!(log.contains("repaired a corrupt page from another member"));
        assert!(cluster.member(member).is_running());
        wait_for_idle_frame(cluster.member(member));
        cluster.member(member).kill();
        assert!(is_clean(&mut cluster, member), "the repaired pages are on disk");
        cluster.member(member).spawn();
        cluster.member(member).wait_until_ready().unwrap();
    }
    verify(&cluster, &ALL, &records);
    assert_same_hash(&cluster, &ALL);
}

#[test]
fn the_scrub_repairs_pages_that_go_bad_on_a_running_member() {
    const PASSES: &str = "corestone_store_scrubs_total";
    let _guard = run_exclusively();
    let mut cluster = Cluster::start(&corestone(), 3, &["--test-scrub-interval-ms=200"]);
    let urls: Vec<String> = ALL.iter().map(|&member| cluster.client_url(member)).collect();
    write_and_checkpoint(&urls, Vec::new());
    let member = without(&ALL, leader(&cluster, &ALL))[0];
    let url = &urls[member];
    wait_for_metric(url, PASSES, metric_or_zero(url, PASSES) + 1);
    assert_eq!(metric_or_zero(url, "corestone_pages_broken_total"), 0);

    // No client reads or writes from here on.
    assert!(0 < corrupt_leaves(&mut cluster, member));
    wait_for_metric(url, "corestone_pages_repaired_total", 1);
    wait_for_metric(url, PASSES, metric_or_zero(url, PASSES) + 2);
    assert!(cluster.member(member).log().contains("repaired a corrupt page from"));
    assert_eq!(metric_or_zero(url, "corestone_store_corrupt"), 0);
    cluster.member(member).kill();
    assert!(is_clean(&mut cluster, member), "the repaired pages are on disk");
}

/// Writes more keys, then waits for the idle checkpoints that move them all into the page file.
pub fn write_and_checkpoint(urls: &[String], records: Vec<Record>) -> Vec<Record> {
    const CHECKPOINTS: &str = "corestone_checkpoints_total";
    let load = Load::start(urls, records);
    load.wait_for_new(WRITES);
    // A restarted member counts from 0, and makes no checkpoint while these writes continue.
    let before: Vec<u64> = urls.iter().map(|url| metric_or_zero(url, CHECKPOINTS)).collect();
    let records = load.stop();
    // Each pause brings one checkpoint. After three, the WAL no longer has the keys.
    for count in 1..=3 {
        if 1 < count {
            retry_rpc(&urls[0], "KV.DeleteRange", "key: 'absent'");
        }
        for (url, before) in urls.iter().zip(&before) {
            wait_for_metric(url, CHECKPOINTS, before + count);
        }
    }
    records
}

/// Transfers leadership to `member`.
fn move_leader(cluster: &Cluster, member: usize) {
    let old = leader(cluster, &ALL);
    if old != member {
        let target = format!("targetID: {}", member_id(&cluster.client_url(member)));
        retry_rpc(&cluster.client_url(old), "Maintenance.MoveLeader", &target);
    }
    assert_eq!(leader(cluster, &ALL), member);
}

/// Inverts a byte in every second leaf page, and returns the number of pages changed.
pub fn corrupt_leaves(cluster: &mut Cluster, member: usize) -> usize {
    let path = cluster.member(member).data_directory().join("default.pages");
    let pages = std::fs::read(&path).unwrap();
    let leaves = pages.chunks_exact(PAGE_BYTES).enumerate().skip(2);
    let leaves = leaves.filter(|(_, page)| page[PAGE_KIND_AT] == PAGE_KIND_LEAF);
    let corrupted: Vec<usize> = leaves.map(|(number, _)| number).step_by(2).collect();
    corrupted.iter().for_each(|page| flip(&path, (page * PAGE_BYTES + 3000) as u64));
    corrupted.len()
}

/// Whether `corestone inspect pages` finds nothing wrong.
pub fn is_clean(cluster: &mut Cluster, member: usize) -> bool {
    let directory = cluster.member(member).data_directory();
    let mut inspect = Command::new(corestone_binary());
    let output = inspect.args(["inspect", "pages"]).arg(directory).output().unwrap();
    output.status.success()
}

const PAGE_BYTES: usize = 4096;
/// The offset of the kind byte in a page, and its value for a leaf (docs/format/page.md).
const PAGE_KIND_AT: usize = 24;
const PAGE_KIND_LEAF: u8 = 1;

/// Inverts a payload byte of the entry frame that is `part` sixteenths into the newest segment.
///
/// Only frames after `end` count. Idle checkpoints may cover the earlier ones, which then need no
/// repair.
fn corrupt_wal_frame(cluster: &mut Cluster, member: usize, end: &(PathBuf, usize), part: usize) {
    let (segment, frames) = newest_segment(cluster.member(member));
    let earlier = if segment == end.0 { end.1 } else { 0 };
    let frames: Vec<&Frame> = frames[earlier..].iter().filter(|one| one.has_entries).collect();
    let frame = frames[frames.len() * part / 16];
    flip(&segment, frame.offset + frame.payload_offset + frame.payload_size / 2);
}

/// The member's newest WAL segment, and its number of frames.
fn wal_end(cluster: &mut Cluster, member: usize) -> (PathBuf, usize) {
    let (segment, frames) = newest_segment(cluster.member(member));
    (segment, frames.len())
}
