//! Drives a core's write-ahead log, which all its Raft groups share. It issues the writes (group
//! commit), so that one sync covers the records of every group. `group.rs` is one group's view of it.
//!
//! Each write is one checksummed *frame*. Crash recovery can be sure that a frame was synced only
//! if it finds a later frame. To give the last frame such a successor, an extra *cover frame* is
//! written after 10 ms without a write.
//!
//! Commit indexes and the peers' watermarks are mostly *lazy* records, which a crash may lose. They
//! leave with the next frame, which may be the cover, or share one of their own after a second. That
//! frame gets no cover: if it decays, it is dropped like a torn write.
//!
//! Invariants:
//! - A frame is written only after the previous one is synced. Records appended in the meantime
//!   form the next frame.
//! - A WAL that no group has used in this run creates no file.
//!
//! Source: docs/design/write-path.md.

mod backlog;
mod group;
mod records;
mod segments;

use std::cmp::Ordering;

use backlog::Backlog;
use engine::wal::buffer::WalBuffer;
use engine::wal::position::{GroupId, SegmentId, WalPosition};
use engine::wal::writer::{Start, WalWrite, Writer};
pub(crate) use group::{GroupLog, GroupWal, HOSTED_PEER_RECORDS_MAX};
pub(crate) use records::{
    Metadata, REPLACING_KEY, interrupted_replacement, kind_from_number, metadata_by_group,
    wrapped_key, wrapped_value,
};
use segments::Segments;

use crate::config::Config;
use crate::cross_core::MemberWide;
use crate::effect::{Effect, Effects};
use crate::metrics::{Histogram, Metrics, Scalar};

/// A cover frame is written after this long without another frame.
const COVER_DELAY_US: u64 = 10_000;
/// Lazy records wait this long for another frame. Every peer sends its watermark within that time.
const LAZY_DELAY_US: u64 = 1_000_000;

/// The WAL of a core.
#[derive(Debug)]
pub(crate) struct ShardWal {
    writer: Writer,
    segments: Segments,
    backlog: Backlog,
    member: Option<MemberWide>,
    is_started: bool,
    in_flight: Option<InFlightWrite>,
    /// The number of this run's frames with records that are durable.
    frames_durable: u64,
    /// The number of metadata records that belong to hosted groups.
    hosted_records: usize,
    /// When a cover frame or the lazy records are written, unless another frame comes first.
    cover_at_us: Option<u64>,
    lazy_delay_us: u64,
    /// When the oldest record that is not in flight yet was appended.
    pending_since_us: Option<u64>,
    /// Whether any write of this run is durable.
    is_run_durable: bool,
    /// The bytes written to the log, including those that this run recovered.
    size_bytes: u64,
    sync_median_us: u64,
}

#[derive(Debug)]
struct InFlightWrite {
    end: WalPosition,
    started_us: u64,
    /// When the oldest record in the write was appended.
    since_us: u64,
    /// The value of `frames_durable` after this write.
    frames: u64,
}

impl ShardWal {
    /// Continues a recovered WAL, in which hosted groups have `hosted_records` metadata records.
    pub fn new(start: Start, config: &Config, hosted_records: usize) -> ShardWal {
        let (mut writer, is_log_retained) = (Writer::new(start), config.storage.is_log_retained);
        // The size of a fully retained log says nothing about the last checkpoint interval.
        let size_bytes = if is_log_retained { 0 } else { writer.retained_bytes() };
        ShardWal {
            segments: Segments::new(&mut writer, is_log_retained),
            writer,
            backlog: Backlog::default(),
            member: None,
            is_started: false,
            in_flight: None,
            frames_durable: 0,
            hosted_records,
            cover_at_us: None,
            lazy_delay_us: LAZY_DELAY_US,
            pending_since_us: None,
            is_run_durable: false,
            size_bytes,
            sync_median_us: 0,
        }
    }

    /// Lets the WAL begin to write, because a group needs it.
    pub fn start(&mut self) {
        self.is_started = true;
    }

    /// The member is stopping, so lazy records wait no longer.
    pub fn on_shutdown(&mut self) {
        self.lazy_delay_us = 0;
    }

    /// The number of this start of the member.
    pub fn incarnation(&self) -> u64 {
        self.writer.run().0
    }

    /// The memory of the buffers, apart from the write in flight.
    pub fn memory_bytes(&self) -> u64 {
        self.writer.memory_bytes() as u64
    }

    /// Age of the oldest record that is not durable yet, microseconds.
    pub fn sync_age_us(&self, now_us: u64) -> u64 {
        let in_flight_us = self.in_flight.as_ref().map(|write| write.since_us);
        in_flight_us.or(self.pending_since_us).map_or(0, |since_us| now_us - since_us)
    }

    /// Whether a cover frame or the lazy records are due, to which groups may add their commit indexes.
    #[inline]
    pub fn is_cover_due(&self, now_us: u64) -> bool {
        self.cover_at_us.is_some_and(|at_us| at_us <= now_us) && self.is_idle()
    }

    /// Starts a write if none is in flight and there is something to write.
    pub fn maybe_write(&mut self, now_us: u64, metrics: &mut Metrics, fx: &mut Effects) {
        if !self.is_started {
            return;
        }
        self.segments.prepare(&mut self.writer, now_us, fx);
        if self.pending_since_us.is_none() && !self.writer.is_empty() {
            self.pending_since_us = Some(now_us);
        }
        if self.in_flight.is_some() {
            return;
        }
        let Some(write) = self.next_write(now_us, fx) else { return };
        self.cover_at_us = None;
        self.size_bytes += write.buffer.size_bytes() as u64;
        metrics.add(Scalar::WalWrites, 1);
        let bytes = metrics.value(Scalar::WalWriteBytes) + write.buffer.size_bytes() as u64;
        metrics.set(Scalar::WalWriteBytes, bytes);
        let since_us = self.pending_since_us.take().unwrap_or(now_us);
        let frames = self.writer.frames_finished();
        self.in_flight =
            Some(InFlightWrite { end: write.end, started_us: now_us, since_us, frames });
        fx.push(Effect::WalWrite(write));
        self.segments.prepare(&mut self.writer, now_us, fx);
    }

    fn next_write(&mut self, now_us: u64, fx: &mut Effects) -> Option<WalWrite> {
        if !self.writer.is_empty() {
            return self.writer.finish_frame();
        }
        let delay_us = match (self.writer.needs_sync_marker(), self.writer.has_lazy_records()) {
            (false, false) => return None,
            (false, true) => self.lazy_delay_us,
            (true, false) => COVER_DELAY_US,
            (true, true) => COVER_DELAY_US.min(self.lazy_delay_us),
        };
        let at_us = self.cover_at_us.unwrap_or(u64::MAX).min(now_us + delay_us);
        self.cover_at_us = Some(at_us);
        if now_us < at_us {
            fx.wake_at(at_us);
            return None;
        }
        if !self.writer.has_lazy_records() {
            return self.writer.finish_empty_frame();
        }
        self.writer.close_lazy_frame();
        self.writer.finish_frame()
    }

    /// Handles a completed write. The groups learn of it through [`GroupLog::on_synced`].
    pub fn on_synced(
        &mut self,
        end: WalPosition,
        buffer: WalBuffer,
        now_us: u64,
        metrics: &mut Metrics,
    ) {
        let in_flight = self.in_flight.take().expect("a write is in flight");
        assert!(in_flight.end == end, "writes complete in order");
        self.writer.synced(end);
        self.writer.recycle(buffer);
        self.is_run_durable = true;
        let took_us = now_us - in_flight.started_us;
        if !self.member.as_ref().is_some_and(|member| member.lone().skips_syncs()) {
            metrics.observe(Histogram::WalSync, took_us);
        }
        // Each sample moves the estimate one step towards itself, so it settles at the median.
        self.sync_median_us = match took_us.cmp(&self.sync_median_us) {
            Ordering::Greater if self.sync_median_us == 0 => took_us,
            Ordering::Greater => self.sync_median_us + (self.sync_median_us / 16).max(1),
            Ordering::Less => self.sync_median_us - (self.sync_median_us / 16).max(1),
            Ordering::Equal => self.sync_median_us,
        };
        self.frames_durable = in_flight.frames;
        self.backlog.on_synced(self.frames_durable);
    }

    /// Whether a later start will find evidence of this run in the WAL.
    pub fn is_run_durable(&self) -> bool {
        self.is_run_durable
    }

    /// The estimated median duration of a write and its sync, in microseconds.
    pub fn sync_median_us(&self) -> u64 {
        self.sync_median_us
    }

    /// Whether records are waiting and no write is in flight.
    pub fn is_write_due(&self) -> bool {
        self.in_flight.is_none() && !self.writer.is_empty()
    }

    /// Whether the unwritten records fill half of the space allowed for them.
    pub fn is_half_full(&self) -> bool {
        self.writer.is_half_full()
    }

    /// Whether proposals must wait until a write completes or a segment is available.
    pub fn is_full(&self) -> bool {
        self.writer.is_full() || self.segments.is_stalled()
    }

    /// Whether the disk has too little space for large segments.
    pub fn is_space_short(&self) -> bool {
        self.segments.is_space_short()
    }

    /// The disk was measured, and has too little space for large segments.
    pub fn on_space_short(&mut self) {
        self.segments.on_space_short(&self.writer);
    }

    /// The size that new segments usually have now.
    pub fn segment_bytes(&self) -> u64 {
        self.segments.size_bytes()
    }

    /// The disk has become full, or has space again.
    pub fn on_disk_space(&mut self, is_low: bool) {
        self.segments.on_disk_space(is_low);
    }

    /// The disk lacks the space for the segment that was requested.
    pub fn on_segment_refused(&mut self, now_us: u64, fx: &mut Effects) {
        self.segments.on_refused(now_us, fx);
    }

    /// Handles a segment file that the driver has finished preparing.
    pub fn on_segment_ready(&mut self, segment: SegmentId) {
        self.segments.on_ready(segment);
        self.writer.segment_ready(segment);
    }

    /// Recycles or deletes the segments that no group needs any more.
    pub fn release(&mut self, fx: &mut Effects) {
        self.segments.release(&mut self.writer, fx);
    }

    /// The number of segments from the oldest that a group needs to the newest.
    pub fn needed_segments(&self) -> usize {
        self.writer.needed_segments()
    }

    /// The groups that need the oldest segment, each with the first and the last index of a range
    /// of its entries there.
    pub fn held_by_oldest(&self) -> Vec<(GroupId, u64, u64)> {
        self.writer.held_by_oldest().collect()
    }

    /// The number of this run's frames with records that are durable, and of all of them.
    pub fn frames(&self) -> (u64, u64) {
        (self.frames_durable, self.writer.last_frame())
    }

    /// Whether everything that was appended is durable, apart from lazy records that still wait.
    pub fn is_idle(&self) -> bool {
        !self.is_started || (self.in_flight.is_none() && self.writer.is_empty())
    }
}
