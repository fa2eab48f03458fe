//! Writes and reads the *sorted runs* of a spill file.
//!
//! A sorted run is a sequence of records in the order of their positions. A record has a checksum of
//! its other bytes, the size of its payload, its position and the payload.
//!
//! Invariant: a record's offset seeds its checksum, so it is valid only where it was written.

use std::ops::Range;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::SpillJob;
use crate::mvcc::version::{POSITION_SIZE_BYTES, Position};

const CHECKSUM_BYTES: usize = size_of::<u64>();
const POSITION_OFFSET: usize = CHECKSUM_BYTES + size_of::<u32>();
const HEAD_BYTES: usize = POSITION_OFFSET + POSITION_SIZE_BYTES;

#[derive(Clone, Debug)]
pub(super) struct SortedRun {
    pub(super) offsets: Range<u64>,
    /// The size of its largest record.
    pub(super) record_bytes_max: usize,
}

#[derive(Clone, Debug)]
pub(super) struct RunWriter {
    pub(super) run: SortedRun,
    /// The end of the run, which is not in the file yet.
    pub(super) unwritten: Vec<u8>,
}

impl RunWriter {
    pub(super) fn new(offset_bytes: u64) -> RunWriter {
        let run = SortedRun { offsets: offset_bytes..offset_bytes, record_bytes_max: 0 };
        RunWriter { run, unwritten: Vec::new() }
    }

    pub(super) fn push(&mut self, at: Position, payload: &[u8]) {
        let (RunWriter { run, unwritten }, record_bytes) = (self, HEAD_BYTES + payload.len());
        let begin = unwritten.len();
        unwritten.extend_from_slice(&[0; CHECKSUM_BYTES]);
        unwritten.extend_from_slice(&(payload.len() as u32).to_le_bytes());
        unwritten.extend_from_slice(&at.to_key());
        unwritten.extend_from_slice(payload);
        let (checksum, rest) = unwritten[begin..].split_at_mut(CHECKSUM_BYTES);
        checksum.copy_from_slice(&xxh3_64_with_seed(rest, run.offsets.end).to_le_bytes());
        run.offsets.end += record_bytes as u64;
        run.record_bytes_max = run.record_bytes_max.max(record_bytes);
    }
}

#[derive(Clone, Debug)]
pub(super) struct RunReader {
    /// The records that have not been taken.
    offsets: Range<u64>,
    /// The size of one read, which any record fits in.
    read_bytes: usize,
    buffer: Vec<u8>,
    taken_bytes: usize,
}

/// What comes next in a run.
pub(super) enum Head {
    Record(Position),
    Unread(SpillJob),
    Corrupt,
    End,
}

impl RunReader {
    /// A reader whose buffer is `spare_bytes` larger than it must be.
    pub(super) fn new(run: &SortedRun, spare_bytes: usize) -> RunReader {
        let (offsets, read_bytes) = (run.offsets.clone(), run.record_bytes_max + spare_bytes);
        RunReader { offsets, read_bytes, buffer: Vec::new(), taken_bytes: 0 }
    }

    pub(super) fn size_bytes(&self) -> usize {
        self.buffer.capacity()
    }

    /// Verifies the next record.
    pub(super) fn head(&mut self) -> Head {
        let offset_bytes = self.offsets.start;
        if let Some(record) = self.record() {
            let (checksum, rest) = record.split_at(CHECKSUM_BYTES);
            if checksum != xxh3_64_with_seed(rest, offset_bytes).to_le_bytes() {
                return Head::Corrupt;
            }
            return Head::Record(Position::from_key(&record[POSITION_OFFSET..HEAD_BYTES]));
        }
        (self.buffer, self.taken_bytes) = (Vec::new(), 0);
        match (self.offsets.end - offset_bytes).min(self.read_bytes as u64) as usize {
            0 => Head::End,
            size_bytes => Head::Unread(SpillJob::Read { offset_bytes, size_bytes }),
        }
    }

    /// Takes the result of the job in [`Head::Unread`], and verifies the next record.
    pub(super) fn on_read(&mut self, bytes: Vec<u8>) -> Head {
        assert!(self.buffer.is_empty());
        self.buffer = bytes;
        if self.record().is_some() { self.head() } else { Head::Corrupt }
    }

    /// Takes the record that was verified last, and returns its payload.
    pub(super) fn take(&mut self) -> &[u8] {
        let record_bytes = self.record().expect("the record was verified").len();
        self.offsets.start += record_bytes as u64;
        self.taken_bytes += record_bytes;
        &self.buffer[self.taken_bytes - record_bytes + HEAD_BYTES..self.taken_bytes]
    }

    /// The next record, if the buffer has all of it.
    fn record(&self) -> Option<&[u8]> {
        let rest = &self.buffer[self.taken_bytes..];
        let size = rest.get(CHECKSUM_BYTES..)?.first_chunk()?;
        rest.get(..HEAD_BYTES + u32::from_le_bytes(*size) as usize)
    }
}
