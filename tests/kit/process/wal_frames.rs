//! Locates the frames (checksummed disk writes) in a member's WAL files, so that tests can corrupt
//! chosen bytes.
//!
//! Source: docs/format/wal.md.

#![allow(clippy::unwrap_used, reason = "test helpers may unwrap too")]

use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::Member;

/// The location of a frame in a segment file.
#[derive(Clone, Copy, Debug)]
pub struct Frame {
    /// The frame's offset in the file.
    pub offset: u64,
    /// The frame's total size in bytes.
    pub size: u64,
    /// The payload's offset in the frame.
    pub payload_offset: u64,
    /// The payload's size in bytes.
    pub payload_size: u64,
    /// Whether the frame holds at least one Raft entry.
    pub has_entries: bool,
    /// Whether it holds at most hard states and metadata, as the frame that ends an idle WAL does.
    pub is_cover: bool,
}

/// Inverts the byte at `offset`.
///
/// # Panics
/// If the file has no such byte.
pub fn flip(path: &Path, offset: u64) {
    let file = std::fs::File::options().read(true).write(true).open(path).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset).unwrap();
    file.write_all_at(&[!byte[0]], offset).unwrap();
}

/// Returns the newest segment that holds a frame, and its frames.
///
/// # Panics
/// If the WAL has no frames.
pub fn newest_segment(member: &Member) -> (PathBuf, Vec<Frame>) {
    let folder = member.data_directory().join("wal-0");
    let mut names: Vec<PathBuf> =
        std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).collect();
    names.sort();
    let found = names.into_iter().rev().find_map(|path| {
        let frames = frames_of(&path);
        (!frames.is_empty()).then_some((path, frames))
    });
    found.expect("a WAL has frames")
}

/// The frames of a segment, in order: each begins where the one before ended.
///
/// # Panics
/// When the file cannot be read.
pub fn frames_of(path: &Path) -> Vec<Frame> {
    let stem = path.file_stem().unwrap().to_string_lossy();
    let Ok(segment) = u64::from_str_radix(&stem, 16) else { return Vec::new() };
    let bytes = std::fs::read(path).unwrap();
    let mut frames = Vec::new();
    let mut offset = 0;
    while let Some(header) = bytes.get(offset..offset + 96) {
        let long = |at: usize| u64::from_le_bytes(header[at..at + 8].try_into().unwrap());
        let short =
            |at: usize| u64::from(u32::from_le_bytes(header[at..at + 4].try_into().unwrap()));
        let position = segment << 32 | offset as u64;
        if &header[8..12] != b"WALF" || long(32) != position {
            break;
        }
        let (size, payload_offset, payload_size) = (short(80), short(84), short(88));
        let payload = &bytes[offset..][payload_offset as usize..][..payload_size as usize];
        let (kinds, offset_bytes) = (record_kinds(payload), offset as u64);
        frames.push(Frame {
            offset: offset_bytes,
            size,
            payload_offset,
            payload_size,
            has_entries: kinds.contains(&APPEND),
            is_cover: kinds.iter().all(|kind| [HARD_STATE, METADATA].contains(kind)),
        });
        offset += usize::try_from(size).unwrap();
    }
    frames
}

fn record_kinds(payload: &[u8]) -> Vec<u8> {
    let (mut kinds, mut at) = (Vec::new(), 0);
    while let Some(&[kind, _, _, _, a, b, c, d]) = payload.get(at..at + 8) {
        kinds.push(kind);
        let size = u32::from_le_bytes([a, b, c, d]) as usize;
        at += RECORD_HEADER_BYTES + size.next_multiple_of(8);
    }
    kinds
}

/// Kinds of records.
const APPEND: u8 = 1;
const HARD_STATE: u8 = 3;
const METADATA: u8 = 8;
const RECORD_HEADER_BYTES: usize = 16;

/// Waits for the cover frame that an idle member appends to record that the previous frame was
/// synced.
///
/// # Panics
/// If it does not appear in time.
pub fn wait_for_idle_frame(member: &Member) {
    let deadline = Instant::now() + TIMEOUT;
    while !newest_segment(member).1.last().unwrap().is_cover {
        assert!(Instant::now() < deadline, "an idle WAL gets a cover frame");
        std::thread::yield_now();
    }
}

/// How long to wait for the cover frame on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(30);
