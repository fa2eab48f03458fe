//! Drives the write-ahead log. It appends what Raft must persist, issues the writes (group commit),
//! tracks what is durable, and prepares, recycles and deletes segment files.
//!
//! Each write is one checksummed *frame*. Crash recovery can be sure that a frame was synced only
//! if it finds a later frame. To give the last frame such a successor, an extra *cover frame* is
//! written after 10 ms without a write.
//!
//! Invariants:
//! - A frame is written only after the previous one is synced. Records appended in the meantime
//!   form the next frame.
//! - A Raft `Ready` (a batch of state to persist) is confirmed to Raft as soon as its last byte and
//!   everything before it are durable.
//! - A commit index is never written before the entries that it covers. Otherwise a crash could
//!   leave a commit index on disk without its entries.
//!
//! Source: docs/design/write-path.md.

use std::cmp::Ordering;
use std::collections::{BTreeMap, VecDeque};

use engine::wal::buffer::WalBuffer;
use engine::wal::position::{GroupId, SegmentId, WalPosition};
use engine::wal::record::{EntryId, EntryRecord, HardState, Install};
use engine::wal::writer::{SegmentFile, WalWrite, Writer};
use raft::{Entry, EntryKind, Index, Ready, ReadyNumber};

use crate::config::Config;
use crate::effect::{Effect, Effects, SegmentOrigin};
use crate::metrics::{Histogram, Metrics, Scalar};

/// A cover frame is written after this long without another frame.
const COVER_DELAY_US: u64 = 10_000;
/// The number of released segment files kept for recycling. Further ones are deleted.
const SPARE_SEGMENTS_MAX: usize = 2;

/// The WAL of a shard.
#[derive(Debug)]
pub(crate) struct ShardWal {
    writer: Writer,
    /// The shard's only Raft group.
    group: GroupId,
    /// Never release a segment, so that the log is kept from the first start.
    is_log_retained: bool,
    in_flight: Option<InFlightWrite>,
    appended: GroupProgress,
    /// For each unwritten frame number, the progress that is durable once that frame is. Oldest
    /// first.
    marks: VecDeque<(u64, GroupProgress)>,
    durable_index: u64,
    /// The hard state that was appended last.
    hard_state: raft::HardState,
    /// The current commit index, which may not have been appended yet.
    commit: u64,
    /// The record number of the last hard state, for [`ShardWal::is_record_durable`].
    commit_record: u64,
    spare: VecDeque<SegmentFile>,
    /// Segment files that an earlier run prepared but never wrote to.
    unused_segments: Vec<SegmentFile>,
    /// The segment that the driver is preparing.
    preparing: Option<SegmentId>,
    cover_at_us: Option<u64>,
    /// When the oldest record that is not in flight yet was appended.
    pending_since_us: Option<u64>,
    /// The number of the last durable hard-state or metadata record.
    records_durable: u64,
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
    /// The progress that this write makes durable, or `None` if it adds none.
    progress: Option<GroupProgress>,
}

/// A position in the log: the last `Ready`, the last entry, and the number of hard-state and
/// metadata records.
#[derive(Clone, Copy, Debug)]
struct GroupProgress {
    number: ReadyNumber,
    index: u64,
    records: u64,
}

impl ShardWal {
    /// Continues a recovered WAL. Everything that recovery found is durable.
    pub fn new(
        mut writer: Writer,
        config: &Config,
        last_index: u64,
        hard_state: raft::HardState,
    ) -> ShardWal {
        let is_log_retained = config.storage.is_log_retained;
        // The size of a fully retained log says nothing about the last checkpoint interval.
        let size_bytes = if is_log_retained { 0 } else { writer.retained_bytes() };
        let unbegun = writer.take_unused();
        ShardWal {
            writer,
            group: GroupId(config.group),
            is_log_retained,
            in_flight: None,
            appended: GroupProgress {
                number: ReadyNumber::default(),
                index: last_index,
                records: 0,
            },
            marks: VecDeque::new(),
            durable_index: last_index,
            hard_state,
            commit: 0,
            commit_record: 0,
            spare: VecDeque::new(),
            unused_segments: unbegun,
            preparing: None,
            cover_at_us: None,
            pending_since_us: None,
            records_durable: 0,
            is_run_durable: false,
            size_bytes,
            sync_median_us: 0,
        }
    }

    /// Appends everything that `ready` needs persisted. `install` describes its snapshot, if it has
    /// one.
    #[inline(never)]
    pub fn append(&mut self, ready: &Ready, install: Option<Install>) {
        assert!(ready.must_persist());
        assert!(ready.snapshot.is_some() == install.is_some());
        let commit = self.commit_before(ready);
        self.set_commit(commit.0);
        match ready.hard_state {
            Some(state) => {
                let commit = state.commit.min(commit);
                self.append_hard_state(raft::HardState { commit, ..state });
            }
            None => self.append_commit(),
        }
        if let Some(install) = install {
            self.append_install(install);
        }
        if let (Some(first), Some(last)) = (ready.entries.first(), ready.entries.last()) {
            self.on_replaced(first.index.0);
            let records = ready.entries.iter().map(|entry| record_of_entry(self.group, entry));
            self.writer.append_entries(self.group, records);
            self.appended.index = last.index.0;
        }
        assert!(self.appended.number < ready.number);
        self.appended.number = ready.number;
        self.mark();
        self.set_commit(ready.commit.0);
    }

    /// Records that everything appended so far becomes durable with the current last frame.
    fn mark(&mut self) {
        let frame = self.writer.last_frame();
        match self.marks.back_mut() {
            Some((last, mark)) if *last == frame => *mark = self.appended,
            _ => self.marks.push_back((frame, self.appended)),
        }
    }

    /// The highest commit index that is valid for the log before `ready` is appended. Entries that
    /// `ready` replaces were never committed, and they stay on disk until the new ones are durable.
    fn commit_before(&self, ready: &Ready) -> Index {
        match (&ready.snapshot, ready.entries.first()) {
            (Some(_), _) => Index(self.commit.max(self.hard_state.commit.0)),
            (None, Some(first)) => ready.commit.min(Index(first.index.0 - 1)),
            (None, None) => ready.commit,
        }
    }

    /// Records that a snapshot replaces the log. Its pages may be installed once this is durable.
    #[cold]
    #[inline(never)]
    pub fn append_install(&mut self, install: Install) {
        self.on_replaced(install.last.index);
        self.writer.append_install(self.group, install);
        self.clear_replacing();
        self.appended.index = install.last.index;
    }

    /// Appends a hard state.
    pub fn append_hard_state(&mut self, state: raft::HardState) {
        self.appended.records += 1;
        self.hard_state = state;
        self.commit_record = self.appended.records;
        self.writer.append_hard_state(self.group, record_of(&state));
        self.mark();
    }

    /// Writes an entry that a corrupt log was missing. If `replaces` is set, it replaces all
    /// entries from its index on. Otherwise it fills the gap.
    pub fn write_repaired_entry(&mut self, entry: &Entry, replaces: bool) {
        let record = record_of_entry(self.group, entry);
        if !replaces {
            return self.writer.rewrite_entry(record);
        }
        self.on_replaced(entry.index.0);
        self.writer.append_entry(record);
        self.appended.index = entry.index.0;
    }

    /// Records that everything recovery could not read has been written again.
    pub fn append_repaired(&mut self) {
        self.writer.append_repaired(self.group);
        self.clear_replacing();
    }

    /// Updates the commit index. It is written with the next append or cover frame. Raft does not
    /// need it to be durable, but the files of a killed member should show what was acknowledged.
    pub fn set_commit(&mut self, commit: u64) {
        // After a restart, Raft's commit index may start below the one in the WAL.
        self.commit = self.commit.max(commit);
    }

    /// Appends the commit index if it has advanced. It must be durable before a membership change
    /// takes effect, because removed members can no longer supply it.
    pub fn append_commit(&mut self) {
        if self.hard_state.commit.0 < self.commit {
            let commit = Index(self.commit);
            self.append_hard_state(raft::HardState { commit, ..self.hard_state });
        }
    }

    /// The record number of the last appended commit index, for [`ShardWal::is_record_durable`].
    pub fn commit_record(&self) -> u64 {
        self.commit_record
    }

    /// Finishes the cover frame, which is empty unless the commit index has advanced.
    #[cold]
    #[inline(never)]
    fn seal_cover(&mut self) -> Option<WalWrite> {
        self.append_commit();
        if self.writer.is_empty() {
            self.writer.finish_empty_frame()
        } else {
            self.writer.finish_frame()
        }
    }

    /// Notes that the entries from `first` on are being replaced. The old ones no longer count as
    /// durable, even when a write that contains them completes.
    fn on_replaced(&mut self, first: u64) {
        let kept = first - 1;
        if self.appended.index < first {
            // This is a plain append, so no recorded progress is affected.
            return;
        }
        self.durable_index = self.durable_index.min(kept);
        let in_flight = self.in_flight.iter_mut().flat_map(|write| &mut write.progress);
        let marked = self.marks.iter_mut().map(|(_, progress)| progress);
        for progress in in_flight.chain(marked) {
            progress.index = progress.index.min(kept);
        }
    }

    /// Appends a small metadata record, which replaces any earlier one with the same key. Returns
    /// its number, for [`ShardWal::is_record_durable`].
    pub fn append_metadata(&mut self, key: u64, value: &[u8]) -> u64 {
        self.writer.append_metadata(key, value);
        self.appended.records += 1;
        self.mark();
        self.appended.records
    }

    /// Whether the hard-state or metadata record with this number is durable.
    pub fn is_record_durable(&self, record: u64) -> bool {
        record <= self.records_durable
    }

    /// The latest metadata record for each member, keyed by member ID.
    pub fn metadata_records(&self) -> impl Iterator<Item = (u64, &[u8])> {
        self.writer.metadata().filter(|(key, _)| *key != REPLACING_KEY)
    }

    /// Records that the entries from `first` to `last` are about to be replaced. If recovery finds
    /// this before [`ShardWal::append_repaired`], it trusts none of them.
    pub fn mark_replacing(&mut self, first: u64, last: EntryId) {
        let words = [first, last.index, last.term].map(u64::to_le_bytes);
        self.append_metadata(REPLACING_KEY, words.as_flattened());
    }

    /// Deletes the record written by [`ShardWal::mark_replacing`].
    pub fn clear_replacing(&mut self) {
        self.append_metadata(REPLACING_KEY, &[]);
    }

    /// A running total of the bytes written to the log. Only differences are meaningful.
    pub fn size_bytes(&self) -> u64 {
        self.size_bytes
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

    /// Starts a write if none is in flight and there is something to write.
    pub fn maybe_write(&mut self, now_us: u64, metrics: &mut Metrics, fx: &mut Effects) {
        self.prepare_segment(fx);
        if self.pending_since_us.is_none() && !self.writer.is_empty() {
            self.pending_since_us = Some(now_us);
        }
        if self.in_flight.is_some() {
            return;
        }
        let write = if !self.writer.is_empty() {
            self.writer.finish_frame()
        } else if self.writer.needs_sync_marker() {
            match self.cover_at_us {
                Some(at_us) if at_us <= now_us => self.seal_cover(),
                Some(at_us) => {
                    fx.wake_at(at_us);
                    None
                }
                None => {
                    self.cover_at_us = Some(now_us + COVER_DELAY_US);
                    fx.wake_at(now_us + COVER_DELAY_US);
                    None
                }
            }
        } else {
            None
        };
        let Some(write) = write else { return };
        self.cover_at_us = None;
        let is_all_sealed = self.writer.is_empty();
        let progress = self.take_progress(is_all_sealed);
        self.size_bytes += write.buffer.size_bytes() as u64;
        metrics.add(Scalar::WalWrites, 1);
        let bytes = metrics.value(Scalar::WalWriteBytes) + write.buffer.size_bytes() as u64;
        metrics.set(Scalar::WalWriteBytes, bytes);
        let since_us = self.pending_since_us.take().unwrap_or(now_us);
        let (end, started_us) = (write.end, now_us);
        self.in_flight = Some(InFlightWrite { end, started_us, since_us, progress });
        fx.push(Effect::WalWrite(write));
        self.prepare_segment(fx);
    }

    /// Returns the progress that the write now starting will make durable.
    fn take_progress(&mut self, is_all_sealed: bool) -> Option<GroupProgress> {
        if is_all_sealed {
            self.marks.clear();
            return Some(self.appended);
        }
        let frame = self.writer.frames_finished();
        let reached = self.marks.partition_point(|(of, _)| *of <= frame);
        self.marks.drain(..reached).next_back().map(|(_, progress)| progress)
    }

    /// Handles a completed write. Returns the last `Ready` that is now durable, if the write made
    /// progress.
    pub fn on_synced(
        &mut self,
        end: WalPosition,
        buffer: WalBuffer,
        now_us: u64,
        metrics: &mut Metrics,
    ) -> Option<ReadyNumber> {
        let in_flight = self.in_flight.take().expect("a write is in flight");
        assert!(in_flight.end == end, "writes complete in order");
        self.writer.synced(end);
        self.writer.recycle(buffer);
        self.is_run_durable = true;
        let took_us = now_us - in_flight.started_us;
        metrics.observe(Histogram::WalSync, took_us);
        // Each sample moves the estimate one step towards itself, so it settles at the median.
        self.sync_median_us = match took_us.cmp(&self.sync_median_us) {
            Ordering::Greater if self.sync_median_us == 0 => took_us,
            Ordering::Greater => self.sync_median_us + (self.sync_median_us / 16).max(1),
            Ordering::Less => self.sync_median_us - (self.sync_median_us / 16).max(1),
            Ordering::Equal => self.sync_median_us,
        };
        let progress = in_flight.progress?;
        assert!(progress.number <= self.appended.number);
        self.durable_index = progress.index;
        self.records_durable = progress.records;
        Some(progress.number)
    }

    /// Whether a later start will find evidence of this run in the WAL.
    pub fn is_run_durable(&self) -> bool {
        self.is_run_durable
    }

    /// The term and the last index that the log holds, durable or not.
    pub fn term_and_last_index(&self) -> (u64, u64) {
        (self.hard_state.term.0, self.appended.index)
    }

    /// The index up to which the group's entries are durable.
    pub fn durable_index(&self) -> u64 {
        self.durable_index
    }

    /// Whether the group's entries are durable up to `index`.
    pub fn is_synced_to(&self, index: u64) -> bool {
        index <= self.durable_index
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

    /// Whether proposals must wait until a write completes or a segment is released.
    pub fn is_full(&self) -> bool {
        self.writer.is_full()
    }

    /// Handles a segment file that the driver has finished preparing.
    pub fn on_segment_ready(&mut self, segment: SegmentId) {
        assert!(self.preparing == Some(segment));
        self.preparing = None;
        self.writer.segment_ready(segment);
    }

    /// Handles a durable checkpoint. Entries up to `older`, the previous checkpoint, may be
    /// released.
    pub fn on_checkpoint(&mut self, older: EntryId) {
        if 0 < older.index {
            self.writer.append_checkpoint(self.group, older);
        }
    }

    /// Records that the pages of the last snapshot are durable in the page file.
    pub fn append_installed(&mut self) {
        self.writer.append_installed(self.group);
    }

    /// Releases the segments that a durable checkpoint record has made obsolete. A retained log
    /// releases none: once it has [`engine::wal::limits::SEGMENTS_MAX`] segments it is full, and
    /// proposals are refused.
    pub fn release(&mut self, fx: &mut Effects) {
        // By now this run has recycled as many of these files as it can use.
        for file in self.unused_segments.drain(..) {
            fx.push(Effect::WalSegmentDelete { segment: file.id });
        }
        if self.is_log_retained {
            return;
        }
        while let Some(file) = self.writer.release() {
            // Delete the oldest first, so that the remaining segments have no gap.
            self.spare.push_back(file);
            if SPARE_SEGMENTS_MAX < self.spare.len()
                && let Some(oldest) = self.spare.pop_front()
            {
                fx.push(Effect::WalSegmentDelete { segment: oldest.id });
            }
        }
    }

    /// Whether everything that was appended is durable.
    pub fn is_idle(&self) -> bool {
        self.in_flight.is_none() && self.writer.is_empty()
    }

    fn prepare_segment(&mut self, fx: &mut Effects) {
        if self.preparing.is_some() {
            return;
        }
        let Some(file) = self.writer.wants_segment() else { return };
        self.preparing = Some(file.id);
        let size_bytes = file.size_bytes;
        let origin = self.segment_origin(size_bytes, fx);
        fx.push(Effect::WalSegmentPrepare { segment: file.id, size_bytes, origin });
    }

    /// Recycles an unneeded file for the new segment, if one has the right size.
    fn segment_origin(&mut self, size_bytes: u64, fx: &mut Effects) -> SegmentOrigin {
        let fits = |file: &SegmentFile| file.size_bytes == size_bytes;
        if let Some(slot) = self.unused_segments.iter().position(fits) {
            return SegmentOrigin::Recycled(self.unused_segments.remove(slot).id);
        }
        while let Some(spare) = self.spare.pop_front() {
            if fits(&spare) {
                return SegmentOrigin::Recycled(spare.id);
            }
            fx.push(Effect::WalSegmentDelete { segment: spare.id });
        }
        SegmentOrigin::Fresh
    }
}

/// The metadata key for the range of entries being replaced. Other keys are member IDs, which are
/// never 0.
const REPLACING_KEY: u64 = 0;

/// The range of entries that was being replaced when the member stopped, if any.
pub(crate) fn interrupted_replacement(records: &BTreeMap<u64, Vec<u8>>) -> Option<(u64, EntryId)> {
    let (words, []) = records.get(&REPLACING_KEY)?.as_chunks::<8>() else { return None };
    let [first, index, term] = words else { return None };
    let [first, index, term] = [first, index, term].map(|word| u64::from_le_bytes(*word));
    Some((first, EntryId { index, term }))
}

fn record_of(state: &raft::HardState) -> HardState {
    HardState {
        term: state.term.0,
        vote: state.vote.map_or(0, |vote| vote.0),
        commit: state.commit.0,
    }
}

fn record_of_entry(group: GroupId, entry: &Entry) -> EntryRecord<'_> {
    EntryRecord {
        group,
        index: entry.index.0,
        term: entry.term.0,
        kind: kind_number(entry),
        data: &entry.data,
    }
}

fn kind_number(entry: &Entry) -> u8 {
    match entry.kind {
        EntryKind::Empty => 0,
        EntryKind::Command => 1,
        EntryKind::ConfigChange => 2,
    }
}

/// The kind of an entry read back from the WAL.
pub(crate) fn kind_from_number(number: u8) -> Option<EntryKind> {
    match number {
        0 => Some(EntryKind::Empty),
        1 => Some(EntryKind::Command),
        2 => Some(EntryKind::ConfigChange),
        _ => None,
    }
}
