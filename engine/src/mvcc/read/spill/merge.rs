//! Merges sorted runs of a spill file, with one buffer for each.
//!
//! Invariant: a record is returned only while the next record of every other run is known and intact.
//! After a failure, the records returned so far are therefore exactly those up to some position.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::run::{Head, RunReader, SortedRun};
use super::{SpillPort, Stop};
use crate::mvcc::version::Position;

/// Smaller reads would be slower than merging in several rounds.
const READ_BYTES_MIN: usize = 16 << 10;
const READ_BYTES_MAX: usize = 256 << 10;
/// A very small window has smaller reads, of this fraction of its size.
const READ_SHARE: usize = 8;

#[derive(Clone, Debug)]
pub(super) struct Merge {
    readers: Vec<RunReader>,
    /// The next position of each reader, with the reader's index.
    heads: BinaryHeap<Reverse<(Position, usize)>>,
    /// The readers whose next position is unknown. If a read of the file is in progress, it is for
    /// the last of them.
    unknown: Vec<usize>,
}

impl Merge {
    /// How many of the first `runs` can be merged in `size_bytes_max`. Two always can.
    pub(super) fn width(runs: &[SortedRun], size_bytes_max: usize) -> usize {
        let (read_bytes, mut size_bytes) = (READ_BYTES_MIN.min(size_bytes_max / READ_SHARE), 0);
        let fitting = runs.iter().take_while(|run| {
            size_bytes += run.record_bytes_max + read_bytes;
            size_bytes <= size_bytes_max
        });
        fitting.count().max(2).min(runs.len())
    }

    pub(super) fn new(runs: &[SortedRun], size_bytes_max: usize) -> Merge {
        let needed_bytes = runs.iter().map(|run| run.record_bytes_max).sum();
        let spare_bytes = size_bytes_max.saturating_sub(needed_bytes) / runs.len();
        let reader = |run| RunReader::new(run, spare_bytes.min(READ_BYTES_MAX));
        Merge {
            readers: runs.iter().map(reader).collect(),
            heads: BinaryHeap::new(),
            unknown: (0..runs.len()).collect(),
        }
    }

    pub(super) fn size_bytes(&self) -> usize {
        self.readers.iter().map(RunReader::size_bytes).sum()
    }

    /// Passes the next record to `sink`. Returns false at the end.
    pub(super) fn take(
        &mut self,
        port: &mut SpillPort,
        sink: impl FnOnce(Position, &[u8]),
    ) -> Result<bool, Stop> {
        while let Some(&index) = self.unknown.last() {
            let head = match port.poll()? {
                Some(bytes) => self.readers[index].on_read(bytes),
                None => self.readers[index].head(),
            };
            match head {
                Head::Record(at) => self.heads.push(Reverse((at, index))),
                Head::Unread(job) => return Err(port.request(job)),
                Head::Corrupt => return Err(port.on_corrupt()),
                Head::End => {}
            }
            self.unknown.pop();
        }
        let Some(Reverse((at, index))) = self.heads.pop() else { return Ok(false) };
        sink(at, self.readers[index].take());
        self.unknown.push(index);
        Ok(true)
    }
}
