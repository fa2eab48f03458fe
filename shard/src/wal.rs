//! The shard's WAL between Raft's demands and the driver's completions: what is being filled, what
//! flies, which segments are prepared, recycled, deleted.
//!
//! Invariants: one write is in flight, the next one fills; a Ready is confirmed as soon as the last
//! byte of it is synced, and everything before it is; no commit index is written down before the
//! entries that it counts, since frames become durable one by one; after ten milliseconds without a
//! next frame an empty one covers the last (storage.md, WAL rule 3).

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

/// A frame is covered by an empty one after this long without a next one.
const COVER_DELAY_US: u64 = 10_000;
/// Released segment files kept for recycling; more are deleted.
const SPARE_SEGMENTS_MAX: usize = 2;

/// The WAL of a shard.
#[derive(Debug)]
pub(crate) struct ShardWal {
    writer: Writer,
    /// Whose log this is: a shard has one group.
    group: GroupId,
    /// No segment is released: the log is kept since the first start, as long as there is room.
    is_log_retained: bool,
    in_flight: Option<InFlightWrite>,
    appended: GroupProgress,
    /// What is durable when the frame of that number is, oldest first.
    marks: VecDeque<(u64, GroupProgress)>,
    durable_index: u64,
    /// As it was appended last.
    hard_state: raft::HardState,
    /// Commit index now.
    commit: u64,
    /// Covers the hard state that was appended last; see [`ShardWal::is_note_durable`].
    commit_record: u64,
    spare: VecDeque<SegmentFile>,
    /// Files that an earlier run prepared and never began.
    unused_segments: Vec<SegmentFile>,
    /// The segment that was asked for and is not there yet.
    preparing: Option<SegmentId>,
    cover_at_us: Option<u64>,
    /// When the oldest record that is not in flight yet was appended.
    pending_since_us: Option<u64>,
    /// How many notes are durable.
    records_durable: u64,
    /// Something of this run is durable, and with it that there was one.
    is_run_durable: bool,
    /// Bytes of the log so far, those that this run found included.
    size_bytes: u64,
    sync_median_us: u64,
}

#[derive(Debug)]
struct InFlightWrite {
    end: WalPosition,
    started_us: u64,
    /// When the oldest record in it was appended.
    since_us: u64,
    /// What is durable when it is; `None` where that is no more than before.
    progress: Option<GroupProgress>,
}

/// How far the group's log has got: the last Ready, the last entry, and how many notes there are.
#[derive(Clone, Copy, Debug)]
struct GroupProgress {
    number: ReadyNumber,
    index: u64,
    records: u64,
}

impl ShardWal {
    /// A WAL that goes on with `writer`: what was recovered of the group is durable.
    pub fn new(
        mut writer: Writer,
        config: &Config,
        last_index: u64,
        hard_state: raft::HardState,
    ) -> ShardWal {
        let is_log_retained = config.storage.is_log_retained;
        // A log that is kept whole says nothing of the last interval.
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

    /// Lays out what a Ready wants to be durable; `install` names the pages of its snapshot.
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

    /// What was appended so far is durable when the frame that holds the last of it is.
    fn mark(&mut self) {
        let frame = self.writer.last_frame();
        match self.marks.back_mut() {
            Some((last, mark)) if *last == frame => *mark = self.appended,
            _ => self.marks.push_back((frame, self.appended)),
        }
    }

    /// The highest commit index that is true of the log before a Ready changes it. What it replaces
    /// was never committed, and lies there until the frame with the new entries is durable.
    fn commit_before(&self, ready: &Ready) -> Index {
        match (&ready.snapshot, ready.entries.first()) {
            (Some(_), _) => Index(self.commit.max(self.hard_state.commit.0)),
            (None, Some(first)) => ready.commit.min(Index(first.index.0 - 1)),
            (None, None) => ready.commit,
        }
    }

    /// A received state replaces the group's log: its pages may be copied when this is durable.
    #[cold]
    #[inline(never)]
    pub fn append_install(&mut self, install: Install) {
        self.on_replaced(install.last.index);
        self.writer.append_install(self.group, install);
        self.clear_replacing();
        self.appended.index = install.last.index;
    }

    /// Writes down the group's hard state by itself.
    pub fn append_hard_state(&mut self, state: raft::HardState) {
        self.appended.records += 1;
        self.hard_state = state;
        self.commit_record = self.appended.records;
        self.writer.append_hard_state(self.group, record_of(&state));
        self.mark();
    }

    /// Writes an entry that a damaged log lacked: into its hole, or over all that stands at its
    /// index and behind it.
    pub fn write_repaired_entry(&mut self, entry: &Entry, replaces: bool) {
        let record = record_of_entry(self.group, entry);
        if !replaces {
            return self.writer.rewrite_entry(record);
        }
        self.on_replaced(entry.index.0);
        self.writer.append_entry(record);
        self.appended.index = entry.index.0;
    }

    /// What recovery could not find of the group has been written again.
    pub fn append_repaired(&mut self) {
        self.writer.append_repaired(self.group);
        self.clear_replacing();
    }

    /// The group's commit index is this now. It goes to the WAL along with something else, or with
    /// the frame that covers the last one: it need not be durable, but who looks at the files of a
    /// killed member should see what was acknowledged.
    pub fn set_commit(&mut self, commit: u64) {
        // After a restart it begins at what is held here, which may be below what was written down.
        self.commit = self.commit.max(commit);
    }

    /// Writes down a commit index that rose. Most need not be durable; one that a change of members
    /// has taken effect by is, since who left cannot tell it any more.
    pub fn append_commit(&mut self) {
        if self.hard_state.commit.0 < self.commit {
            let commit = Index(self.commit);
            self.append_hard_state(raft::HardState { commit, ..self.hard_state });
        }
    }

    /// The commit index that was written down last, to be given to [`ShardWal::is_note_durable`].
    pub fn commit_record(&self) -> u64 {
        self.commit_record
    }

    /// The frame that covers the last one: empty, unless a commit index rose meanwhile.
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

    /// Entries from `first` on are written again: what stood there does not count as durable, not
    /// even when the write that carries it ends.
    fn on_replaced(&mut self, first: u64) {
        let kept = first - 1;
        if self.appended.index < first {
            // They go on from the end of what was appended: nothing that was said speaks of them.
            return;
        }
        self.durable_index = self.durable_index.min(kept);
        let flying = self.in_flight.iter_mut().flat_map(|flight| &mut flight.progress);
        let marked = self.marks.iter_mut().map(|(_, progress)| progress);
        for progress in flying.chain(marked) {
            progress.index = progress.index.min(kept);
        }
    }

    /// Writes down something small under `key`, which replaces what was there; the answer is given
    /// to [`ShardWal::is_note_durable`].
    pub fn append_metadata(&mut self, key: u64, value: &[u8]) -> u64 {
        self.writer.append_metadata(key, value);
        self.appended.records += 1;
        self.mark();
        self.appended.records
    }

    /// Whether a note is durable.
    pub fn is_record_durable(&self, note: u64) -> bool {
        note <= self.records_durable
    }

    /// What was noted of members, as of the last write.
    pub fn metadata_records(&self) -> impl Iterator<Item = (u64, &[u8])> {
        self.writer.metadata().filter(|(key, _)| *key != REPLACING_KEY)
    }

    /// Entries from `first` up to `last` are about to take the place of what the log holds: whoever finds it
    /// before [`ShardWal::append_mended`] knows that nothing there is to be trusted.
    pub fn mark_replacing(&mut self, first: u64, last: EntryId) {
        let words = [first, last.index, last.term].map(u64::to_le_bytes);
        self.append_metadata(REPLACING_KEY, words.as_flattened());
    }

    /// What was to be replaced is replaced, or does not count any more.
    pub fn clear_replacing(&mut self) {
        self.append_metadata(REPLACING_KEY, &[]);
    }

    /// Bytes of the log since the first start that they are known of; only differences say something.
    pub fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    /// Age of the oldest record that is not durable yet, microseconds.
    pub fn sync_age_us(&self, now_us: u64) -> u64 {
        let flying_us = self.in_flight.as_ref().map(|flight| flight.since_us);
        flying_us.or(self.pending_since_us).map_or(0, |since_us| now_us - since_us)
    }

    /// Begins a write if none is in flight and there is something to write.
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

    /// A write begins: with it everything is durable up to its frame, or all there is.
    fn take_progress(&mut self, is_all_sealed: bool) -> Option<GroupProgress> {
        if is_all_sealed {
            self.marks.clear();
            return Some(self.appended);
        }
        let frame = self.writer.frames_finished();
        let reached = self.marks.partition_point(|(of, _)| *of <= frame);
        self.marks.drain(..reached).next_back().map(|(_, progress)| progress)
    }

    /// A write is durable: says up to which Ready everything is, if that is news.
    pub fn on_synced(
        &mut self,
        end: WalPosition,
        buffer: WalBuffer,
        now_us: u64,
        metrics: &mut Metrics,
    ) -> Option<ReadyNumber> {
        let flight = self.in_flight.take().expect("a write is in flight");
        assert!(flight.end == end, "writes complete in order");
        self.writer.synced(end);
        self.writer.recycle(buffer);
        self.is_run_durable = true;
        let took_us = now_us - flight.started_us;
        metrics.observe_us(Histogram::WalSync, took_us);
        // Half of the writes push it up and half down, so it settles at their median.
        self.sync_median_us = match took_us.cmp(&self.sync_median_us) {
            Ordering::Greater if self.sync_median_us == 0 => took_us,
            Ordering::Greater => self.sync_median_us + (self.sync_median_us / 16).max(1),
            Ordering::Less => self.sync_median_us - (self.sync_median_us / 16).max(1),
            Ordering::Equal => self.sync_median_us,
        };
        let progress = flight.progress?;
        assert!(progress.number <= self.appended.number);
        self.durable_index = progress.index;
        self.records_durable = progress.records;
        Some(progress.number)
    }

    /// Whether a later start will know that there was this one.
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

    /// About the median time of a write and its sync, microseconds.
    pub fn sync_median_us(&self) -> u64 {
        self.sync_median_us
    }

    /// Whether there is something to write, and no write in flight for it to wait for.
    pub fn is_write_due(&self) -> bool {
        self.in_flight.is_none() && !self.writer.is_empty()
    }

    /// Whether half of what may wait to be written waits.
    pub fn is_half_full(&self) -> bool {
        self.writer.is_half_full()
    }

    /// Whether nothing more should be proposed before something is written or released.
    pub fn is_full(&self) -> bool {
        self.writer.is_full()
    }

    /// A segment file is there.
    pub fn on_segment_ready(&mut self, segment: SegmentId) {
        assert!(self.preparing == Some(segment));
        self.preparing = None;
        self.writer.segment_ready(segment);
    }

    /// A checkpoint is durable: what lies at or below the older one may go.
    pub fn on_checkpoint(&mut self, older: EntryId) {
        if 0 < older.index {
            self.writer.append_checkpoint(self.group, older);
        }
    }

    /// The pages of the last install lie in their places, durable.
    pub fn append_installed(&mut self) {
        self.writer.append_installed(self.group);
    }

    /// Lets go of segments that nobody needs: what says so is durable. A log that is to be kept
    /// whole keeps them all; where [`engine::wal::limits::SEGMENTS_MAX`] are used up it is full, and
    /// proposals are refused.
    pub fn release(&mut self, fx: &mut Effects) {
        // The run has begun its first segment and asked for the next: they took what they could.
        for file in self.unused_segments.drain(..) {
            fx.push(Effect::WalSegmentDelete { segment: file.id });
        }
        if self.is_log_retained {
            return;
        }
        while let Some(file) = self.writer.release() {
            // The oldest go first: what is left is one piece of the log without a hole.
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

    /// A file that nobody needs becomes the new segment, if one is as large.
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

/// From where and up to where the log is being replaced, if it is; no member has this id.
const REPLACING_KEY: u64 = 0;

/// What a note says of a log that was being replaced.
pub(crate) fn interrupted_replacement(notes: &BTreeMap<u64, Vec<u8>>) -> Option<(u64, EntryId)> {
    let (words, []) = notes.get(&REPLACING_KEY)?.as_chunks::<8>() else { return None };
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
