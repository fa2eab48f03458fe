//! Simulates a slow or hung WAL disk for tests. A slow disk completes each write after an extra
//! delay. A hung disk completes no write for as long as a given file exists.
//!
//! This module wraps the real WAL writer, which still performs the writes immediately. Only the
//! completions are reported late, and the event loop never blocks.
//!
//! Invariants:
//! - Completions are reported in order, each exactly once.
//! - This wrapper is used only when a test flag enables it.

use std::collections::VecDeque;
use std::os::fd::BorrowedFd;
use std::sync::Arc;
use std::time::Duration;

use engine::wal::position::SegmentId;
use engine::wal::writer::WalWrite;
use shard::input::Input;

use super::open_segments::OpenSegment;
use super::writer::WalWriter;
use crate::base::error::Fault;
use crate::config::WalFaults;
use crate::driver::clock::Clock;

/// A WAL writer that delays the completions of another.
pub struct FaultyWalWriter {
    writer: Box<dyn WalWriter>,
    faults: WalFaults,
    clock: Clock,
    /// Withheld completions, each with the earliest time to report it.
    held: VecDeque<(u64, Input)>,
    /// Scratch space for completions taken from the wrapped writer.
    fresh: Vec<Input>,
    /// The hang file existed at the last check.
    is_hanging: bool,
}

impl FaultyWalWriter {
    /// Wraps `writer`.
    pub fn new(writer: Box<dyn WalWriter>, faults: WalFaults, clock: Clock) -> FaultyWalWriter {
        FaultyWalWriter {
            writer,
            faults,
            clock,
            held: VecDeque::new(),
            fresh: Vec::new(),
            is_hanging: false,
        }
    }

    fn take_fresh(&mut self) -> Result<(), Fault> {
        self.writer.completed(&mut self.fresh)?;
        let delay_us = u64::try_from(self.faults.sync_delay.as_micros()).unwrap_or(u64::MAX);
        let due_us = self.clock.now_us().saturating_add(delay_us);
        self.held.extend(self.fresh.drain(..).map(|input| (due_us, input)));
        Ok(())
    }
}

impl WalWriter for FaultyWalWriter {
    fn attach(&mut self, segment: SegmentId, open: OpenSegment) {
        self.writer.attach(segment, open);
    }

    fn detach(&mut self, segment: SegmentId) -> Option<Arc<OpenSegment>> {
        self.writer.detach(segment)
    }

    fn write(&mut self, write: WalWrite) -> Result<(), Fault> {
        self.writer.write(write)
    }

    fn wake_file(&self) -> Option<BorrowedFd<'_>> {
        self.writer.wake_file()
    }

    fn on_event(&mut self) {
        self.writer.on_event();
    }

    fn completed(&mut self, inputs: &mut Vec<Input>) -> Result<(), Fault> {
        self.take_fresh()?;
        // Check for the file only while there is a completion to withhold.
        self.is_hanging = !self.held.is_empty()
            && self.faults.hang_file.as_ref().is_some_and(|path| path.exists());
        let now_us = self.clock.now_us();
        while !self.is_hanging && self.held.front().is_some_and(|(due_us, _)| *due_us <= now_us) {
            inputs.extend(self.held.pop_front().map(|(_, input)| input));
        }
        Ok(())
    }

    fn take_write_duration(&mut self) -> Option<Duration> {
        self.writer.take_write_duration()
    }

    fn is_quiet(&mut self) -> bool {
        // Withheld completions are covered by `deadline_us`.
        self.writer.is_quiet()
    }

    fn is_idle(&self) -> bool {
        self.held.is_empty() && self.writer.is_idle()
    }

    fn deadline_us(&self) -> Option<u64> {
        let due_us = self.held.front().map(|(due_us, _)| *due_us)?;
        Some(if self.is_hanging { self.clock.now_us() + HANG_POLL_INTERVAL_US } else { due_us })
    }
}

/// The interval between checks for the hang file.
const HANG_POLL_INTERVAL_US: u64 = 5_000;
