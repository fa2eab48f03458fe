//! Puts any number of payloads in the order of their positions, in bounded memory and in slices.
//!
//! Each full [`Window`] becomes a sorted run of the spill file, and the runs are merged as they are
//! taken. If they are too many for one merge, the first ones are merged into longer runs beforehand.
//!
//! Invariants:
//! - What fits the window needs no file.
//! - Beyond the size of its window, the sorter holds only one write's buffer and a few payloads.

use super::merge::Merge;
use super::run::{RunWriter, SortedRun};
use super::{SpillJob, SpillPort, Stop};
use crate::mvcc::budget::WorkBudget;
use crate::mvcc::read::window::Window;
use crate::mvcc::version::Position;

/// A write has this size, or this fraction of a small window.
const WRITE_BYTES: usize = 256 << 10;
const WRITE_SHARE: usize = 8;
/// Moving a payload takes one work unit, and one more for each time that it has this size.
const PAYLOAD_BYTES_PER_UNIT: usize = 512;

#[derive(Clone, Debug)]
pub(crate) struct Sorter {
    window: Window,
    /// In the order of their offsets.
    runs: Vec<SortedRun>,
    /// The run that is being written: from `merge` if there is one, and else from the window.
    writer: Option<RunWriter>,
    merge: Option<Merge>,
    is_appending: bool,
    /// The last chunk of the window that was taken and kept.
    kept: Option<Position>,
}

/// Whether the payloads that are taken will be needed again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Taking {
    /// [`Sorter::rewind`] will follow.
    Keep,
    Release,
}

impl Sorter {
    pub(crate) fn new(size_bytes_max: usize) -> Sorter {
        let (window, runs) = (Window::new(size_bytes_max), Vec::new());
        Sorter { window, runs, writer: None, merge: None, is_appending: false, kept: None }
    }

    pub(crate) fn size_bytes(&self) -> usize {
        self.window.size_bytes()
            + self.writer.as_ref().map_or(0, |writer| writer.unwritten.capacity())
            + self.merge.as_ref().map_or(0, Merge::size_bytes)
    }

    /// Whether [`Sorter::make_space`] must succeed before more is added.
    pub(crate) fn is_full(&self) -> bool {
        self.writer.is_some() || self.window.size_bytes_max() < self.window.size_bytes()
    }

    /// Adds a payload. No two have the same position.
    pub(crate) fn add(&mut self, at: Position, payload: &[u8], budget: &mut WorkBudget) {
        assert!(!self.is_full() && self.merge.is_none());
        budget.spend(units_of(payload));
        self.window.insert(at, payload, budget);
    }

    /// One slice of writing the window to the file, if it is full.
    pub(crate) fn make_space(
        &mut self,
        port: &mut SpillPort,
        budget: &mut WorkBudget,
    ) -> Result<(), Stop> {
        if self.is_full() { self.write_run(port, budget) } else { Ok(()) }
    }

    /// Passes the next few payloads to `sink`, and returns false at the end. Nothing may be added
    /// afterwards.
    pub(crate) fn take(
        &mut self,
        taking: Taking,
        port: &mut SpillPort,
        budget: &mut WorkBudget,
        mut sink: impl FnMut(Position, &[u8]),
    ) -> Result<bool, Stop> {
        let mut units = 0;
        let sink = |at, payload: &[u8]| {
            units += units_of(payload);
            sink(at, payload);
        };
        let has_taken = if !self.runs.is_empty() || self.writer.is_some() {
            self.last_merge(port, budget)?.take(port, sink)?
        } else if taking == Taking::Keep {
            self.window.read_chunk(&mut self.kept, budget, sink)
        } else {
            self.window.take_chunk(budget, sink)
        };
        budget.spend(units);
        Ok(has_taken)
    }

    /// Goes back to the first payload, after all were taken and kept.
    pub(crate) fn rewind(&mut self) {
        assert!(self.writer.is_none());
        (self.merge, self.kept) = (None, None);
    }

    /// Works towards the merge of everything that was added.
    fn last_merge(
        &mut self,
        port: &mut SpillPort,
        budget: &mut WorkBudget,
    ) -> Result<&mut Merge, Stop> {
        while self.merge.is_none() || self.writer.is_some() {
            if self.writer.is_some() || 0 < self.window.size_bytes() {
                self.write_run(port, budget)?;
            }
            let size_bytes_max = self.window.size_bytes_max();
            let width = Merge::width(&self.runs, size_bytes_max);
            self.merge = Some(Merge::new(&self.runs[..width], size_bytes_max));
            if width < self.runs.len() {
                self.writer = Some(RunWriter::new(self.file_size_bytes()));
                self.runs.drain(..width);
            }
        }
        Ok(self.merge.as_mut().expect("the loop has ended"))
    }

    /// Begins or continues a run, and succeeds when all of it is in the file.
    fn write_run(&mut self, port: &mut SpillPort, budget: &mut WorkBudget) -> Result<(), Stop> {
        if self.is_appending || self.writer.is_none() {
            port.poll()?;
            self.is_appending = false;
        }
        let write_bytes = WRITE_BYTES.min(self.window.size_bytes_max() / WRITE_SHARE);
        let offset_bytes = self.file_size_bytes();
        let writer = self.writer.get_or_insert_with(|| RunWriter::new(offset_bytes));
        loop {
            let mut units = 0;
            let push = |at, payload: &[u8]| {
                units += units_of(payload);
                writer.push(at, payload);
            };
            let has_taken = match &mut self.merge {
                Some(merge) => merge.take(port, push)?,
                None => self.window.take_chunk(budget, push),
            };
            budget.spend(units);
            if !has_taken || write_bytes <= writer.unwritten.len() {
                break;
            }
            if budget.is_spent() {
                return Err(Stop::Pending);
            }
        }
        if !writer.unwritten.is_empty() {
            self.is_appending = true;
            return Err(port.request(SpillJob::Append(std::mem::take(&mut writer.unwritten))));
        }
        self.runs.extend(self.writer.take().map(|writer| writer.run));
        self.merge = None;
        Ok(())
    }

    fn file_size_bytes(&self) -> u64 {
        self.runs.last().map_or(0, |run| run.offsets.end)
    }
}

fn units_of(payload: &[u8]) -> u32 {
    1 + (payload.len() / PAYLOAD_BYTES_PER_UNIT) as u32
}
