//! Tests how `snapshot salvage` reports read errors and truncation in the WAL. That command makes a
//! backup from a stopped member's possibly corrupt files.

use std::ops::Range;

use engine::wal::position::{LogId, RunNumber};
use engine::wal::record::EntryRecord;
use engine::wal::writer::{Start, Writer};

use super::*;

const GROUP: GroupId = GroupId(1);
const BLOCK: u64 = BLOCK_SIZE_BYTES as u64;

/// A single WAL segment. Reads that touch the bytes in `unreadable` fail.
#[derive(Clone)]
struct Disk {
    bytes: Vec<u8>,
    unreadable: Range<u64>,
}

impl SegmentSource for Disk {
    fn segments(&self) -> Vec<SegmentFile> {
        vec![SegmentFile { id: SegmentId(1), size_bytes: self.bytes.len() as u64 }]
    }

    fn read(&self, _: SegmentId, offset: u64, bytes: &mut [u8]) -> Result<(), ReadFailed> {
        if offset < self.unreadable.end && self.unreadable.start < offset + bytes.len() as u64 {
            return Err(ReadFailed);
        }
        bytes.copy_from_slice(&self.bytes[offset as usize..][..bytes.len()]);
        Ok(())
    }
}

/// Builds a WAL of five entries, each in a three-block frame. Also returns the frames' offsets.
fn disk() -> (Disk, Vec<u64>) {
    let mut writer = Writer::new(Start::fresh(LogId(7), RunNumber(1)));
    let segment = writer.wants_segment().unwrap();
    let mut bytes = vec![0; segment.size_bytes as usize];
    writer.segment_ready(segment.id);
    let mut frames = Vec::new();
    for index in 1..=5 {
        let data = &[1; 2 * BLOCK_SIZE_BYTES];
        writer.append_entry(EntryRecord { group: GROUP, index, term: 1, kind: 1, data });
        let mut end = 0;
        while !writer.is_empty() {
            let write = writer.finish_frame().unwrap();
            let written = write.buffer.as_bytes();
            bytes[write.offset_bytes as usize..][..written.len()].copy_from_slice(written);
            end = write.end.offset_bytes();
            writer.synced(write.end);
        }
        frames.push(end - 3 * BLOCK);
    }
    (Disk { bytes, unreadable: 0..0 }, frames)
}

/// Returns the `lost:` lines of a salvage that applies every entry it can reach.
fn losses(disk: Disk) -> Vec<String> {
    let log = Log::recover(disk, GROUP);
    let mut report = Report::default();
    log.report_rest(log.end_after(0), None, &mut report);
    let text = report.to_string();
    text.lines().filter_map(|line| line.strip_prefix("lost: ")).map(str::to_owned).collect()
}

#[test]
fn a_read_error_in_the_middle_is_reported_as_one() {
    let (disk, frames) = disk();
    let lost = losses(Disk { unreadable: frames[2] + BLOCK..frames[2] + 2 * BLOCK, ..disk });
    assert_eq!(lost.len(), 2, "{lost:?}");
    assert!(lost[0].starts_with("log entry 3: the WAL has a read error"), "{lost:?}");
    assert!(lost[1].starts_with("log entries 4 to 5: not applied"), "{lost:?}");
}

#[test]
fn an_unreadable_or_truncated_tail_is_not_taken_for_the_end_of_the_log() {
    let (disk, frames) = disk();
    for start in [frames[3], frames[3] + BLOCK] {
        let lost = losses(Disk { unreadable: start..u64::MAX, ..disk.clone() });
        let expected =
            format!("any log entries after 3: WAL segment 1 has a read error at byte {start}");
        assert_eq!(lost, [expected]);
    }
    let lost = losses(Disk { unreadable: 0..u64::MAX, ..disk.clone() });
    assert_eq!(lost, ["any log entries after 0: the WAL cannot be read"]);
    let size = frames[3] as usize + 100;
    let lost = losses(Disk { bytes: disk.bytes[..size].to_vec(), ..disk });
    let expected = format!("any log entries after 3: WAL segment 1 is truncated to {size} bytes");
    assert_eq!(lost, [expected]);
}

#[test]
fn a_read_error_in_unused_space_loses_nothing() {
    let (disk, frames) = disk();
    let unused = frames[4] + 10 * BLOCK;
    assert_eq!(losses(Disk { unreadable: unused..unused + BLOCK, ..disk }), [""; 0]);
}
