//! Finds *frames* (checksummed batches of records) in the files of the write-ahead log. A frame is
//! found by the header in its first block, or by the copy of that header in its last block. The
//! caller must check that the frames form an unbroken sequence.
//!
//! Invariants:
//! - The scanner accepts a frame only if its header holds this log's ID and the position at which
//!   the frame was found.
//! - A block that the device cannot read is treated as zeros, so it counts as corruption and not as
//!   an I/O error.

use bytes::Bytes;
use zerocopy::FromBytes;

use super::frame::{DirectoryLine, FLAG_SEGMENT_HEAD, FrameHeader, HEADER_SIZE_BYTES, NoFrame};
use super::limits::*;
use super::position::{LogId, SEGMENT_ID_RECOVERED_MAX, SegmentFile, SegmentId, WalPosition};
use super::recovered::RecoverError;
use super::source::SegmentSource;

/// The readable parts of a frame.
pub(crate) struct Frame {
    pub header: FrameHeader,
    /// Verified bytes of the directory, from either end; `None` if both are lost.
    directory: Option<Bytes>,
    /// Verified payload; `None` if it is lost.
    pub payload: Option<Bytes>,
}

impl Frame {
    /// The lines of the directory, unless both copies are lost.
    pub(crate) fn lines(&self) -> Option<&[DirectoryLine]> {
        let bytes = self.directory.as_ref()?;
        Some(<[DirectoryLine]>::ref_from_bytes(bytes).expect("verified by check_directory"))
    }

    /// Whether everything that recovery needs from the frame is readable.
    pub(crate) fn is_intact(&self) -> bool {
        let needs_directory = self.header.has_flag(FLAG_SEGMENT_HEAD);
        self.payload.is_some() && (self.directory.is_some() || !needs_directory)
    }

    /// Where the next frame begins, in this segment.
    pub(crate) fn end(&self) -> WalPosition {
        frame_end(&self.header)
    }
}

fn frame_end(header: &FrameHeader) -> WalPosition {
    let position = header.position();
    WalPosition::new(position.segment(), position.offset_bytes() + header.size_bytes() as u64)
}

/// Reads the segments of one log.
pub(crate) struct Scanner<'a, S> {
    source: &'a S,
    pub files: Vec<SegmentFile>,
    pub log_id: LogId,
    window: Option<Window>,
}

struct Window {
    segment: SegmentId,
    offset_bytes: u64,
    bytes: Bytes,
}

impl<'a, S: SegmentSource> Scanner<'a, S> {
    /// Validates the list of files and finds the segment heads, oldest first. If every head is
    /// lost, the first surviving frame is returned instead.
    pub(crate) fn open(source: &'a S) -> Result<(Self, Vec<FrameHeader>), RecoverError> {
        let files = check_files(source.segments())?;
        let mut scanner = Scanner { source, files, log_id: LogId::default(), window: None };
        let mut heads: Vec<FrameHeader> = Vec::new();
        for slot in 0..scanner.files.len() {
            let Some(head) = scanner.head(scanner.files[slot])? else { continue };
            if let Some(first) = heads.first()
                && first.log_id() != head.log_id()
            {
                return Err(RecoverError::MixedLogs(first.log_id(), head.log_id()));
            }
            heads.push(head);
        }
        if heads.is_empty() {
            heads.extend(scanner.first_frame());
        }
        match heads.first() {
            Some(first) => scanner.log_id = first.log_id(),
            None => return Err(RecoverError::NoFrames),
        }
        Ok((scanner, heads))
    }

    /// The file of a segment.
    pub(crate) fn file(&self, segment: SegmentId) -> Option<SegmentFile> {
        let slot = self.files.binary_search_by_key(&segment, |file| file.id).ok()?;
        Some(self.files[slot])
    }

    /// The header of the segment's first frame, from either end of it.
    fn head(&mut self, file: SegmentFile) -> Result<Option<FrameHeader>, RecoverError> {
        let is_head = |header: &FrameHeader| {
            header.has_flag(FLAG_SEGMENT_HEAD) && header.position() == WalPosition::new(file.id, 0)
        };
        let block = self.read(file, 0, BLOCK_SIZE_BYTES);
        match FrameHeader::check(&block) {
            Ok(header) if is_head(&header) => return Ok(Some(header)),
            Err(NoFrame::OtherVersion { version, position })
                if position == WalPosition::new(file.id, 0) =>
            {
                return Err(RecoverError::OtherVersion(version));
            }
            _ => {}
        }
        let reach = file.size_bytes.min(HEAD_SIZE_BYTES_MAX);
        let mut end = BLOCK_SIZE_BYTES as u64;
        while end <= reach {
            let block = self.read(file, end - BLOCK_SIZE_BYTES as u64, BLOCK_SIZE_BYTES);
            if let Some(header) = check_tail(&block, file, end)
                && is_head(&header)
            {
                return Ok(Some(header));
            }
            end += BLOCK_SIZE_BYTES as u64;
        }
        Ok(None)
    }

    /// The first header of any file that lies where it was written.
    fn first_frame(&mut self) -> Option<FrameHeader> {
        self.files.clone().into_iter().find_map(|file| {
            let mut offsets = (0..file.size_bytes).step_by(BLOCK_SIZE_BYTES);
            offsets.find_map(|at| check_at(&self.read(file, at, BLOCK_SIZE_BYTES), file, at))
        })
    }

    /// The header in the block at `position`, if one was written there.
    pub(crate) fn header_at(&mut self, position: WalPosition) -> Option<FrameHeader> {
        let file = self.file(position.segment())?;
        let offset = position.offset_bytes();
        if file.size_bytes <= offset {
            return None;
        }
        let block = self.read(file, offset, BLOCK_SIZE_BYTES);
        let header = check_at(&block, file, offset)?;
        (header.log_id() == self.log_id).then_some(header)
    }

    /// Everything that can be read of the frame with this header.
    pub(crate) fn frame(&mut self, header: FrameHeader) -> Frame {
        let position = header.position();
        let file = self.file(position.segment()).expect("a header is found in a file");
        let bytes = self.read(file, position.offset_bytes(), header.size_bytes());
        let size = header.directory_size_bytes();
        let tail = bytes.len() - HEADER_SIZE_BYTES - size;
        let directory = [HEADER_SIZE_BYTES, tail]
            .into_iter()
            .map(|start| bytes.slice(start..start + size))
            .find(|copy| header.check_directory(copy).is_some());
        // Recovered entries refer to the payload. A slice would keep the whole window in memory, of
        // which a log of small writes uses a few percent.
        let payload =
            header.check_payload(&bytes).map(|range| Bytes::copy_from_slice(&bytes[range]));
        Frame { header, directory, payload }
    }

    /// The headers of all frames at or after `from`, by position, including those that a later run
    /// discarded.
    pub(crate) fn survey(&mut self, from: WalPosition) -> Vec<FrameHeader> {
        let mut found = Vec::new();
        for slot in 0..self.files.len() {
            let file = self.files[slot];
            if file.id < from.segment() {
                continue;
            }
            let start = if file.id == from.segment() { from.offset_bytes() } else { 0 };
            let mut offset = start;
            while offset < file.size_bytes {
                let block = self.read(file, offset, BLOCK_SIZE_BYTES);
                let end = offset + BLOCK_SIZE_BYTES as u64;
                let ends = [check_at(&block, file, offset), check_tail(&block, file, end)];
                let log_id = self.log_id;
                let is_ours =
                    |header: &FrameHeader| header.log_id() == log_id && from <= header.position();
                found.extend(ends.into_iter().flatten().filter(is_ours));
                offset = end;
            }
        }
        found.sort_by_key(FrameHeader::position);
        found.dedup_by_key(|header| header.position());
        found
    }

    /// `size` bytes at `offset`, zeros where the device fails or the file ends.
    fn read(&mut self, file: SegmentFile, offset: u64, size: usize) -> Bytes {
        if let Some(window) = &self.window
            && window.segment == file.id
            && window.offset_bytes <= offset
            && offset + size as u64 <= window.offset_bytes + window.bytes.len() as u64
        {
            let start = (offset - window.offset_bytes) as usize;
            return window.bytes.slice(start..start + size);
        }
        let rest = file.size_bytes.saturating_sub(offset);
        let wanted = rest.min(WINDOW_SIZE_BYTES as u64) as usize;
        let mut bytes = vec![0; wanted.max(size)];
        let readable = bytes.len().min(rest as usize);
        self.fill(file, offset, &mut bytes[..readable]);
        let bytes = Bytes::from(bytes);
        let result = bytes.slice(..size);
        self.window = Some(Window { segment: file.id, offset_bytes: offset, bytes });
        result
    }

    fn fill(&self, file: SegmentFile, offset: u64, bytes: &mut [u8]) {
        if self.source.read(file.id, offset, bytes).is_ok() {
            return;
        }
        for (slot, block) in bytes.chunks_mut(BLOCK_SIZE_BYTES).enumerate() {
            let at = offset + (slot * BLOCK_SIZE_BYTES) as u64;
            if self.source.read(file.id, at, block).is_err() {
                block.fill(0);
            }
        }
    }
}

/// The header at the start of `block`, if it was written at this position.
fn check_at(block: &[u8], file: SegmentFile, offset: u64) -> Option<FrameHeader> {
    let header = FrameHeader::check(block).ok()?;
    let is_here = header.position() == WalPosition::new(file.id, offset);
    (is_here && offset + header.size_bytes() as u64 <= file.size_bytes).then_some(header)
}

/// The header copy at the end of `block`, if its frame was written to end at this position.
fn check_tail(block: &[u8], file: SegmentFile, end: u64) -> Option<FrameHeader> {
    let header = FrameHeader::check(&block[block.len() - HEADER_SIZE_BYTES..]).ok()?;
    let position = header.position();
    let is_here = position.segment() == file.id
        && position.offset_bytes().is_multiple_of(BLOCK_SIZE_BYTES as u64)
        && position.offset_bytes() + header.size_bytes() as u64 == end;
    is_here.then_some(header)
}

fn check_files(mut files: Vec<SegmentFile>) -> Result<Vec<SegmentFile>, RecoverError> {
    if SEGMENT_FILES_MAX < files.len() {
        return Err(RecoverError::TooManySegments(files.len()));
    }
    files.sort_by_key(|file| file.id);
    let mut previous = SegmentId(0);
    for file in &files {
        if file.id <= previous || SEGMENT_ID_RECOVERED_MAX < file.id.0 {
            return Err(RecoverError::BadSegmentId(file.id));
        }
        if file.size_bytes == 0
            || SEGMENT_SIZE_BYTES_MAX < file.size_bytes
            || !file.size_bytes.is_multiple_of(BLOCK_SIZE_BYTES as u64)
        {
            return Err(RecoverError::BadSegmentSize(*file));
        }
        previous = file.id;
    }
    Ok(files)
}
