//! Fuzzes recovery from the write-ahead log (docs/format/wal.md).
//!
//! The log consists of segment files. Each holds a sequence of frames, and a frame is one
//! checksummed disk write. One log holds the entries of several Raft groups.
//!
//! Input: a mode byte, which selects whether the rest is one raw segment or a list of frames. Each
//! frame in the list is given as:
//! - a control byte (see `build_log`);
//! - a byte for the run number, which distinguishes frames written before and after a restart;
//! - the frame's directory (a summary of its payload), length-prefixed;
//! - the payload, length-prefixed;
//! - the corruption to apply to the finished frame, length-prefixed.
//!
//! The target computes the positions and checksums, and links each frame to the previous one.
//!
//! Invariants:
//! - A Raft group's recovered entries have ascending indexes, all above its checkpoint index.
//! - Every index between a group's checkpoint and the end of its log is either recovered or
//!   reported missing.

use engine::wal::limits::BLOCK_SIZE_BYTES;
use engine::wal::position::{SegmentId, WalPosition};
use engine::wal::recovery::{recover, recover_history};
use engine::wal::source::{ReadFailed, SegmentSource};
use engine::wal::writer::SegmentFile;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::golden::hex;
use crate::input::{Input, corrupt, field};

pub fn run(data: &[u8]) -> bool {
    let mut input = Input(data);
    let segments = if input.byte() == 0 {
        let mut raw = input.0.to_vec();
        raw.resize(raw.len().next_multiple_of(BLOCK_SIZE_BYTES), 0);
        Segments(vec![raw])
    } else {
        build_log(input)
    };
    let _ = recover_history(&segments);
    let Ok(recovered) = recover(&segments) else { return false };
    for group in recovered.groups.values() {
        let mut ranges = group.missing.clone();
        assert!(group.entries.iter().is_sorted_by(|a, b| a.index < b.index));
        ranges.extend(group.entries.iter().map(|entry| (entry.index, entry.index)));
        ranges.sort_unstable();
        let mut covered = group.state.checkpoint.index;
        for (first, last) in ranges {
            assert_eq!(first, covered + 1, "{group:?}");
            covered = last;
        }
        assert!(group.last().index <= covered, "{group:?}");
    }
    !recovered.groups.is_empty()
}

/// Builds up to 16 frames. In a control byte, bits 0 and 1 are the frame's flags (bit 0 starts a
/// segment), bit 2 says that earlier frames were not synced, and bit 3 drops the previous frame
/// from the chain, as a restart after a torn write does.
fn build_log(mut input: Input<'_>) -> Segments {
    let mut segments: Vec<Vec<u8>> = Vec::new();
    // The checksum and end position of each frame in the chain.
    let mut chain: Vec<(u64, u64)> = Vec::new();
    let mut synced = 0;
    for _ in 0..16 {
        if input.is_empty() {
            break;
        }
        let (control, run) = (input.byte(), input.byte());
        let (directory, payload, edits) = (input.field(), input.field(), input.field());
        if control & 1 == 1 || segments.is_empty() {
            segments.push(Vec::new());
        }
        if control & 8 != 0 {
            chain.pop();
        }
        let (previous, previous_end) = chain.last().copied().unwrap_or_default();
        if control & 4 == 0 {
            synced = previous_end;
        }
        let id = SegmentId(segments.len() as u64);
        let segment = segments.last_mut().expect("the first frame starts a segment");
        let position = WalPosition::new(id, segment.len() as u64).0;
        let links = [LOG_ID, run.into(), position, previous, previous_end, synced];
        let (mut frame, checksum) = seal(control & 3, links, directory, payload);
        chain.push((checksum, position + frame.len() as u64));
        corrupt(&mut frame, edits);
        segment.extend(frame);
    }
    Segments(segments)
}

/// Lays out one frame and returns it with the checksum of its header.
fn seal(flags: u8, links: [u64; 6], directory: &[u8], payload: &[u8]) -> (Vec<u8>, u64) {
    let hash = |bytes: &[u8]| xxh3_64_with_seed(bytes, LOG_ID);
    let count = directory.len() / DIRECTORY_LINE_SIZE;
    let directory = &directory[..count * DIRECTORY_LINE_SIZE];
    let edge = HEADER_SIZE + directory.len();
    let offset = edge.max(512);
    let size = (offset + payload.len() + edge).next_multiple_of(BLOCK_SIZE_BYTES);

    let mut fields = [*b"WALF", [1, 0, flags, 0]].concat();
    fields.extend(links.map(u64::to_le_bytes).as_flattened());
    fields.extend([directory, payload].map(|part| hash(part).to_le_bytes()).as_flattened());
    fields.extend([size, offset, payload.len(), count].map(|n| (n as u32).to_le_bytes()).concat());
    let checksum = hash(&fields);
    let header = [&checksum.to_le_bytes(), &fields[..]].concat();

    let mut frame = [&header, directory].concat();
    frame.resize(offset, 0);
    frame.extend(payload);
    frame.resize(size - edge, 0);
    frame.extend([directory, &header].concat());
    (frame, checksum)
}

/// Segment files in memory, with ids from 1.
struct Segments(Vec<Vec<u8>>);

impl SegmentSource for Segments {
    fn segments(&self) -> Vec<SegmentFile> {
        let files = (1..).map(SegmentId).zip(&self.0);
        files.map(|(id, bytes)| SegmentFile { id, size_bytes: bytes.len() as u64 }).collect()
    }

    fn read(&self, id: SegmentId, offset: u64, out: &mut [u8]) -> Result<(), ReadFailed> {
        out.copy_from_slice(&self.0[id.0 as usize - 1][offset as usize..][..out.len()]);
        Ok(())
    }
}

const LOG_ID: u64 = 7;
const HEADER_SIZE: usize = 96;
const DIRECTORY_LINE_SIZE: usize = 112;

pub fn seeds() -> Vec<Vec<u8>> {
    let mut segment = vec![0; 16 << 10];
    for line in include_str!("../../../../engine/testdata/wal-1.hex").lines() {
        let (offset, row) = line.split_once(": ").expect("an offset and a row");
        let offset = usize::from_str_radix(offset, 16).expect("a hexadecimal offset");
        segment[offset..offset + 16].copy_from_slice(&hex(&row.replace(' ', "")));
    }
    let mut seeds = vec![[&[0], &segment[..]].concat()];
    // No corruption; a corrupt payload; both copies of the header corrupt.
    for edits in [&[][..], &[0, 2, 1], &[0, 0, 1, 0xff, 0x0f, 1]] {
        let mut seed = vec![1];
        for (number, frame) in segment.chunks(4096).cycle().take(6).enumerate() {
            let size = |at: usize| usize::from(u16::from_le_bytes([frame[at], frame[at + 1]]));
            seed.extend([frame[14], 1]);
            seed.extend(field(&frame[96..][..size(92) * 112]));
            seed.extend(field(&frame[size(84)..][..size(88)]));
            seed.extend(field(if number == 2 { edits } else { &[] }));
        }
        seeds.push(seed);
    }
    seeds
}
