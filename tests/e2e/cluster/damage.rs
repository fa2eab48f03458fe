//! Corrupts the WAL and page files of stopped members, and tests that they repair themselves from
//! their peers. No acknowledged write may be lost, even when every member has lost a different
//! entry.
//!
//! Source: docs/design/repair.md.

use std::process::Command;

use ::tests::process::wal_frames::{Frame, flip, newest_segment, wait_until_quiet};
use ::tests::process::{Cluster, corestone_binary};

use crate::ask::{assert_equal, insist, leader, member_id, metric, wait_for_metric, without};
use crate::load::{Load, Record, verify};
use crate::{alone, three};

const ALL: [usize; 3] = [0, 1, 2];
/// How many acknowledged writes, over all writers, to wait for before and after each corruption.
const WRITES: usize = 400;

#[test]
fn logs_damaged_in_different_places_mend_each_other() {
    let _turn = alone();
    let mut cluster = three();
    let urls: Vec<String> = ALL.iter().map(|&member| cluster.client_url(member)).collect();
    let load = Load::start(&urls, Vec::new());
    load.wait_for_new(WRITES);
    let mut records = load.stop();
    for round in 0..3 {
        // Corrupt one member, then two, then all three.
        for member in 0..=round {
            wait_until_quiet(cluster.member(member));
        }
        ALL.iter().for_each(|&member| cluster.member(member).kill());
        for member in 0..=round {
            // Use a different position in each log, so that no entry is lost on two members.
            alter(&mut cluster, member, 4 + 4 * member + round);
        }
        ALL.iter().for_each(|&member| cluster.member(member).spawn());
        for member in ALL {
            cluster.member(member).wait_until_ready().unwrap();
        }
        for member in 0..=round {
            let log = cluster.member(member).log();
            assert!(log.contains("the WAL is mended"), "{}", log.tail(20));
        }
        verify(&cluster, &ALL, &records);
        assert_equal(&cluster, &ALL);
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
    assert_equal(&cluster, &ALL);
}

#[test]
fn pages_damaged_on_a_follower_and_on_a_leader_are_repaired_from_the_others() {
    let _turn = alone();
    let mut cluster = three();
    let urls: Vec<String> = ALL.iter().map(|&member| cluster.client_url(member)).collect();
    let load = Load::start(&urls, Vec::new());
    load.wait_for_new(4 * WRITES);
    let mut records = load.stop();
    let follower = without(&ALL, leader(&cluster, &ALL))[0];
    for (member, leads) in [(follower, false), (leader(&cluster, &ALL), true)] {
        records = write_until_rest(&urls, records);
        wait_until_quiet(cluster.member(member));
        cluster.member(member).kill();
        let altered = alter_pages(&mut cluster, member);
        assert!(10 < altered, "only {altered} pages");
        assert!(!is_clean(&mut cluster, member), "inspect sees the damage");
        cluster.member(member).spawn();
        cluster.member(member).wait_until_ready().unwrap();
        if leads {
            hand_over_to(&cluster, member);
        }
        // Read everything through the corrupt member, then write through it.
        verify(&cluster, &[member], &records);
        assert_equal(&cluster, &ALL);
        let load = Load::start(&urls, records);
        load.wait_for_new(WRITES);
        records = load.stop();
        verify(&cluster, &ALL, &records);
        assert_equal(&cluster, &ALL);
        wait_for_metric(&urls[member], "corestone_pages_repaired_total", 1);
        let log = cluster.member(member).log();
        assert!(log.contains("a broken page was repaired from another member"));
        assert!(cluster.member(member).is_running());
        wait_until_quiet(cluster.member(member));
        cluster.member(member).kill();
        assert!(is_clean(&mut cluster, member), "the pages are whole on the disk");
        cluster.member(member).spawn();
        cluster.member(member).wait_until_ready().unwrap();
    }
    verify(&cluster, &ALL, &records);
    assert_equal(&cluster, &ALL);
}

/// Writes more keys, then waits for the idle checkpoints that move them all into the page file.
fn write_until_rest(urls: &[String], records: Vec<Record>) -> Vec<Record> {
    const CHECKPOINTS: &str = "corestone_checkpoints_total";
    let load = Load::start(urls, records);
    load.wait_for_new(WRITES);
    // A restarted member counts from 0, and makes no checkpoint while these writes continue.
    let before: Vec<u64> = urls.iter().map(|url| metric(url, CHECKPOINTS)).collect();
    let records = load.stop();
    for (url, before) in urls.iter().zip(before) {
        wait_for_metric(url, CHECKPOINTS, before + 3);
    }
    records
}

/// Transfers leadership to `member`.
fn hand_over_to(cluster: &Cluster, member: usize) {
    let old = leader(cluster, &ALL);
    if old != member {
        let target = format!("targetID: {}", member_id(&cluster.client_url(member)));
        insist(&cluster.client_url(old), "Maintenance.MoveLeader", &target);
    }
    assert_eq!(leader(cluster, &ALL), member);
}

/// Inverts a byte in every second leaf page, and returns the number of pages changed.
fn alter_pages(cluster: &mut Cluster, member: usize) -> usize {
    let path = cluster.member(member).data_directory().join("default.pages");
    let pages = std::fs::read(&path).unwrap();
    let leaves = pages.chunks_exact(PAGE_BYTES).enumerate().skip(2);
    let leaves = leaves.filter(|(_, page)| page[PAGE_KIND_AT] == PAGE_KIND_LEAF);
    let altered: Vec<usize> = leaves.map(|(number, _)| number).step_by(2).collect();
    altered.iter().for_each(|page| flip(&path, (page * PAGE_BYTES + 3000) as u64));
    altered.len()
}

/// Whether `corestone inspect pages` finds nothing wrong.
fn is_clean(cluster: &mut Cluster, member: usize) -> bool {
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
fn alter(cluster: &mut Cluster, member: usize, part: usize) {
    let (segment, frames) = newest_segment(cluster.member(member));
    let frames: Vec<&Frame> = frames.iter().filter(|one| one.has_entries).collect();
    let frame = frames[frames.len() * part / 16];
    flip(&segment, frame.offset + frame.payload_offset + frame.payload_size / 2);
}
