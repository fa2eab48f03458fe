//! The writer of the write-ahead log (WAL). It batches records into checksummed *frames*, assigns
//! the frames to *segment* files, and tracks which segments can be recycled.
//!
//! The writer does no I/O. The caller must do the following:
//! 1. Prepare the file that `wants_segment` names, then call `segment_ready`.
//! 2. Submit the writes from `finish_frame` in order, and sync them.
//! 3. Call `synced` after each sync, and return the buffer with `recycle`.
//!
//! Never call `synced` before the device has confirmed the sync. Later frames record the position
//! that was passed to `synced`, and recovery uses it to distinguish a torn tail from corruption.
//!
//! A *lazy* record is one that recovery can do without. It makes no write due, so it leaves with the
//! next other record, or after `close_lazy_frame`. A frame of such records needs no sync marker.
//!
//! Invariants:
//! - Records are written in the order in which they were appended, lazy or not.
//! - No disk block is written twice.
//! - A frame lies within one segment.
//! - Every segment begins with a *head* frame that has the full state of each Raft group, so
//!   releasing a segment never loses a vote.
//!
//! Source: `docs/format/wal.md`.

use std::collections::{BTreeMap, VecDeque};

use super::buffer::WalBuffer;
use super::frame::{FLAG_SEGMENT_HEAD, FrameBinding, GroupDirectory};
use super::group::GroupState;
use super::limits::*;
use super::pending::PendingFrame;
pub use super::position::SegmentFile;
use super::position::{GroupId, LogId, RunNumber, SegmentId, WalPosition};
use super::record::{EntryId, EntryRecord, HardState, Install, Record, RecoveredEntry};

/// One write to the device, to be followed by a sync.
#[derive(Debug)]
pub struct WalWrite {
    /// The file.
    pub segment: SegmentId,
    /// The offset in the file, a multiple of the block size.
    pub offset_bytes: u64,
    /// The data, a whole number of blocks. Return it with [`Writer::recycle`].
    pub buffer: WalBuffer,
    /// The position to pass to [`Writer::synced`] once this write is synced.
    pub end: WalPosition,
}

/// The initial state of a writer: an empty log, or what recovery found.
#[derive(Clone, Debug)]
pub struct Start {
    /// The log's identity.
    pub log_id: LogId,
    /// This run; higher than any that wrote a WAL of this member.
    pub run: RunNumber,
    /// A segment number never used before.
    pub next_segment: SegmentId,
    /// The header checksum of the last good frame; 0 if there is none.
    pub chain: u64,
    /// End of the last good frame. The caller has synced every segment up to here.
    pub end: WalPosition,
    /// Segments that were begun, oldest first.
    pub segments: Vec<SegmentFile>,
    /// Files that were prepared but never used. A new segment may reuse one.
    pub unused: Vec<SegmentFile>,
    /// The groups that continue in this WAL.
    pub groups: BTreeMap<GroupId, GroupState>,
    /// Entries to rewrite, so that the oldest segments can be released.
    pub rewritten: Vec<(GroupId, RecoveredEntry)>,
    /// The metadata records to carry over.
    pub metadata: BTreeMap<u64, Vec<u8>>,
    /// Sizes of the segments to come.
    pub sizes: SegmentSizes,
}

/// Sizes of segments. The default is what a server uses; entries must be smaller than a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentSizes {
    /// The size of a run's first segment, and of later ones that must save disk space.
    pub first_bytes: u64,
    /// The size of every other segment.
    pub other_bytes: u64,
}

impl Default for SegmentSizes {
    fn default() -> SegmentSizes {
        SegmentSizes { first_bytes: SEGMENT_FIRST_SIZE_BYTES, other_bytes: SEGMENT_SIZE_BYTES }
    }
}

impl Start {
    /// A new log.
    pub fn fresh(log_id: LogId, run: RunNumber) -> Start {
        Start {
            log_id,
            run,
            next_segment: SegmentId(1),
            chain: 0,
            end: WalPosition::START,
            segments: Vec::new(),
            unused: Vec::new(),
            groups: BTreeMap::new(),
            rewritten: Vec::new(),
            metadata: BTreeMap::new(),
            sizes: SegmentSizes::default(),
        }
    }
}

/// The segment being filled.
#[derive(Clone, Copy, Debug)]
struct Current {
    file: SegmentFile,
    offset_bytes: u64,
    head_end: WalPosition,
    /// It takes no further frame.
    is_ended: bool,
}

/// The segment to be filled after it.
#[derive(Clone, Copy, Debug)]
struct Next {
    file: SegmentFile,
    is_ready: bool,
}

/// The writing side of one shard's WAL.
#[derive(Debug)]
pub struct Writer {
    log_id: LogId,
    run: RunNumber,
    current: Option<Current>,
    next: Next,
    sizes: SegmentSizes,
    /// Segments kept, oldest first, the current one last.
    segments: VecDeque<SegmentFile>,
    unused: Vec<SegmentFile>,
    /// Segments that can be released once the paired position is synced.
    to_release: VecDeque<(SegmentFile, WalPosition)>,
    groups: BTreeMap<GroupId, GroupState>,
    /// The last entry of each group's log, including pending records.
    tails: BTreeMap<GroupId, EntryId>,
    metadata: BTreeMap<u64, Vec<u8>>,
    chain: u64,
    finished: WalPosition,
    synced: WalPosition,
    /// The end of the last frame that was a head, or had a record that is not lazy.
    content_end: WalPosition,
    /// The synced position that the last frame records.
    recorded_synced: WalPosition,
    queue: VecDeque<PendingFrame>,
    queue_bytes: usize,
    filling: PendingFrame,
    /// The number of frames with records that were finished in this run.
    frames_finished: u64,
    lines: Vec<GroupDirectory>,
    spare: Vec<WalBuffer>,
    spare_bytes_max: usize,
    appended_bytes: u64,
    rewritten_bytes: u64,
}

impl Writer {
    /// Creates a writer that continues from `start` in a new segment.
    pub fn new(start: Start) -> Writer {
        assert!(0 < start.run.0);
        assert!(start.segments.iter().all(|file| file.id < start.next_segment));
        assert!(start.end.segment() < start.next_segment);
        assert!(start.groups.len() <= GROUPS_MAX);
        let tails = start.groups.iter().map(|(group, state)| (*group, state.last)).collect();
        for size in [start.sizes.first_bytes, start.sizes.other_bytes] {
            assert!(size.is_multiple_of(BLOCK_SIZE_BYTES as u64));
            assert!(size <= SEGMENT_SIZE_BYTES_MAX);
        }
        let file = SegmentFile { id: start.next_segment, size_bytes: start.sizes.first_bytes };
        let mut writer = Writer {
            log_id: start.log_id,
            run: start.run,
            current: None,
            next: Next { file, is_ready: false },
            sizes: start.sizes,
            segments: start.segments.into(),
            unused: start.unused,
            to_release: VecDeque::new(),
            groups: start.groups,
            tails,
            metadata: start.metadata,
            chain: start.chain,
            finished: start.end,
            synced: start.end,
            content_end: start.end,
            recorded_synced: start.end,
            queue: VecDeque::new(),
            queue_bytes: 0,
            filling: PendingFrame::default(),
            frames_finished: 0,
            lines: Vec::new(),
            spare: Vec::new(),
            spare_bytes_max: usize::MAX,
            appended_bytes: 0,
            rewritten_bytes: 0,
        };
        for (group, entry) in &start.rewritten {
            let RecoveredEntry { index, term, kind, data } = entry;
            let (group, index, term, kind) = (*group, *index, *term, *kind);
            writer.rewrite_entry(EntryRecord { group, index, term, kind, data });
        }
        writer
    }

    /// Takes the files found at the start that hold no valid frames. The caller must reuse or
    /// delete them before any segment is released: they may hold a discarded tail, which recovery
    /// would mistake for the start of the log if it outlived the later segments.
    pub fn take_unused(&mut self) -> Vec<SegmentFile> {
        std::mem::take(&mut self.unused)
    }

    /// This run's number.
    pub fn run(&self) -> RunNumber {
        self.run
    }

    /// Appends an entry to its group's log, replacing any entries at or after its index.
    pub fn append_entry(&mut self, entry: EntryRecord<'_>) {
        self.append_entries(entry.group, std::iter::once(entry));
    }

    /// Appends several entries of one group, as [`Writer::append_entry`] does.
    pub fn append_entries<'e>(
        &mut self,
        group: GroupId,
        entries: impl Iterator<Item = EntryRecord<'e>>,
    ) {
        let mut tail = *self.tail_mut(group);
        for entry in entries {
            assert!(entry.group == group);
            assert!(entry.index <= tail.index + 1);
            tail = EntryId { index: entry.index, term: entry.term };
            self.begin_record(entry.size_bytes());
            self.filling.append(&entry);
        }
        *self.tail_mut(group) = tail;
    }

    /// Writes another copy of an entry that the log holds, so that its old segment can be released.
    pub fn rewrite_entry(&mut self, entry: EntryRecord<'_>) {
        let tail = self.tail_mut(entry.group);
        assert!(entry.index <= tail.index);
        self.rewritten_bytes += entry.size_bytes() as u64;
        self.push(&Record::Rewrite(entry));
    }

    /// Sets a group's whole hard state. The first record of a group makes it known.
    pub fn append_hard_state(&mut self, group: GroupId, hard_state: HardState) {
        self.tail_mut(group);
        self.push(&Record::HardState(group, hard_state));
    }

    /// Like [`Writer::append_hard_state`], but the record is lazy. It may change only the commit index.
    pub fn append_lazy_commit(&mut self, group: GroupId, hard_state: HardState) {
        self.tail_mut(group);
        self.push_lazy(&Record::HardState(group, hard_state));
    }

    /// Records that entries up to `last` are no longer needed, because the older of the two
    /// checkpoints includes them. If `last` is beyond the end of the log, the log continues after
    /// it. A lower index than before has no effect.
    pub fn append_checkpoint(&mut self, group: GroupId, last: EntryId) {
        let tail = self.tail_mut(group);
        if tail.index < last.index {
            *tail = last;
        }
        self.push(&Record::Checkpoint(group, last));
    }

    /// Replaces the group's log with a received snapshot. The install may begin once this is
    /// synced.
    pub fn append_install(&mut self, group: GroupId, install: Install) {
        *self.tail_mut(group) = install.last;
        self.push(&Record::Install(group, install));
    }

    /// Records that the snapshot install is durable.
    pub fn append_installed(&mut self, group: GroupId) {
        self.tail_mut(group);
        self.push(&Record::Installed(group));
    }

    /// Clears the group's `is_corrupt` flag. Its missing entries must have been rewritten, and its
    /// hard state must be at least what it had promised.
    pub fn append_repaired(&mut self, group: GroupId) {
        self.tail_mut(group);
        self.push(&Record::Repaired(group));
    }

    /// Records that the group continues in another WAL, where its state is already synced.
    pub fn append_leave(&mut self, group: GroupId) {
        assert!(self.tails.remove(&group).is_some());
        self.push(&Record::Leave(group));
        // If the group returns, its records must not share a directory line with this one.
        self.close_filling();
    }

    /// Stores a small value under `key`, which every segment head then repeats. An empty value
    /// deletes the key.
    pub fn append_metadata(&mut self, key: u64, value: &[u8]) {
        assert!(self.metadata.contains_key(&key) || self.metadata.len() < METADATA_RECORDS_MAX);
        self.push(&Record::Metadata(key, value));
    }

    /// Like [`Writer::append_metadata`], but the record is lazy.
    pub fn append_lazy_metadata(&mut self, key: u64, value: &[u8]) {
        assert!(self.metadata.contains_key(&key) || self.metadata.len() < METADATA_RECORDS_MAX);
        self.push_lazy(&Record::Metadata(key, value));
    }

    /// Whether the frame that is being filled has lazy records.
    #[inline]
    pub fn has_lazy_records(&self) -> bool {
        0 < self.filling.lazy_bytes
    }

    /// Makes the lazy records due without waiting for another record.
    pub fn close_lazy_frame(&mut self) {
        assert!(self.has_lazy_records());
        self.close_filling();
    }

    /// All metadata records as of the last finished frame, by key.
    pub fn metadata(&self) -> impl Iterator<Item = (u64, &[u8])> {
        self.metadata.iter().map(|(key, value)| (*key, value.as_slice()))
    }

    /// A group's state as of the last finished frame.
    pub fn group(&self, group: GroupId) -> Option<&GroupState> {
        self.groups.get(&group)
    }

    /// Bytes of records that are not in a finished frame yet.
    pub fn pending_bytes(&self) -> usize {
        self.queue_bytes + self.filling.payload_size_bytes()
    }

    /// The memory of the pending records and the spare buffers.
    pub fn memory_bytes(&self) -> usize {
        self.pending_bytes() + self.spare_bytes()
    }

    fn spare_bytes(&self) -> usize {
        self.spare.iter().map(WalBuffer::capacity_bytes).sum()
    }

    /// Keeps at most this much memory in spare buffers from now on.
    pub fn limit_spare_buffers(&mut self, bytes_max: usize) {
        self.spare_bytes_max = bytes_max;
    }

    /// Frees the spare buffers.
    pub fn free_spare_buffers(&mut self) {
        self.spare.clear();
    }

    /// The size of this run's finished frames that append entries.
    #[inline]
    pub fn appended_bytes(&self) -> u64 {
        self.appended_bytes
    }

    /// The size of the entries that this run has written again.
    pub fn rewritten_bytes(&self) -> u64 {
        self.rewritten_bytes
    }

    /// The number of the last frame that is finished or due. Every record that is not lazy is durable
    /// once that frame is.
    pub fn last_frame(&self) -> u64 {
        let filling = u64::from(!self.filling.is_lazy());
        self.frames_finished + self.queue.len() as u64 + filling
    }

    /// The number of frames with records that have been finished.
    pub fn frames_finished(&self) -> u64 {
        self.frames_finished
    }

    /// Whether `finish_frame` has nothing to write: no record is due, and no segment is waiting to
    /// be begun.
    pub fn is_empty(&self) -> bool {
        self.current.is_some_and(|it| !it.is_ended)
            && self.queue.is_empty()
            && self.filling.is_lazy()
    }

    /// Whether proposals should stop until data is written or a segment is released.
    pub fn is_full(&self) -> bool {
        PENDING_BYTES_MAX <= self.pending_bytes() || SEGMENTS_MAX <= self.kept_count()
    }

    /// Whether the pending bytes have reached half their limit. The segment count is ignored,
    /// because it does not indicate a slow disk.
    pub fn is_half_full(&self) -> bool {
        PENDING_BYTES_MAX / 2 <= self.pending_bytes()
    }

    /// The next segment file to prepare: zero-filled or recycled, with a durable name. It is
    /// requested as soon as the previous segment is begun. Returns `None` if it is ready or too
    /// many segments are kept.
    pub fn wants_segment(&self) -> Option<SegmentFile> {
        let is_allowed = self.current.is_none() || self.kept_count() < SEGMENTS_MAX;
        (!self.next.is_ready && is_allowed).then_some(self.next.file)
    }

    /// Records that the file named by `wants_segment` is ready.
    pub fn segment_ready(&mut self, id: SegmentId) {
        assert!(id == self.next.file.id);
        assert!(!self.next.is_ready);
        self.next.is_ready = true;
    }

    /// The sizes that a segment may have.
    pub fn sizes(&self) -> SegmentSizes {
        self.sizes
    }

    /// The next segment, if it is ready.
    pub fn ready_segment(&self) -> Option<SegmentFile> {
        self.next.is_ready.then_some(self.next.file)
    }

    /// Gives the next segment one of the two sizes. Its file must then be prepared, even if it was
    /// ready before.
    pub fn resize_next(&mut self, size_bytes: u64) {
        assert!([self.sizes.first_bytes, self.sizes.other_bytes].contains(&size_bytes));
        self.next = Next { file: SegmentFile { size_bytes, ..self.next.file }, is_ready: false };
        if let Some(current) = &mut self.current {
            current.is_ended = false;
        }
    }

    /// The size of the current segment, and how much of it is used.
    #[inline]
    pub fn current_bytes(&self) -> Option<(u64, u64)> {
        self.current.map(|it| (it.file.size_bytes, it.offset_bytes))
    }

    /// Continues in the next segment, which must be ready, unless the current one holds only its head.
    pub fn end_segment(&mut self) {
        assert!(self.next.is_ready);
        if let Some(current) = &mut self.current {
            current.is_ended = current.head_end.offset_bytes() < current.offset_bytes;
        }
    }

    /// Continues in the next segment, which must be ready, however little the current one holds.
    pub fn leave_segment(&mut self) {
        assert!(self.next.is_ready);
        if let Some(current) = &mut self.current {
            current.is_ended = true;
        }
    }

    /// The number of the next segment.
    pub fn next_segment(&self) -> SegmentId {
        self.next.file.id
    }

    /// The oldest segment that has not been released.
    pub fn oldest_segment(&self) -> Option<SegmentId> {
        let leaving = self.to_release.front().map(|(file, _)| file);
        leaving.or(self.segments.front()).map(|file| file.id)
    }

    /// The last entry that `group` needs of the segments before `segment`.
    pub fn last_held_before(&self, group: GroupId, segment: SegmentId) -> Option<u64> {
        let spans = self.groups.get(&group)?.spans.iter();
        spans.filter(|span| span.segment < segment).map(|span| span.last).max()
    }

    /// Whether nothing more can be written without the next segment.
    pub fn needs_segment(&self) -> bool {
        !self.is_empty() && !self.has_space(self.next_frame_bytes())
    }

    /// Whether the next frame does not fit although the current segment holds only its head.
    pub fn needs_larger_segment(&self) -> bool {
        self.needs_segment()
            && self.current.is_some_and(|it| it.offset_bytes == it.head_end.offset_bytes())
    }

    /// Finishes the next frame and returns its write, if there is one. If the frame does not fit in
    /// the current segment, this returns the next segment's head first, or `None` while that
    /// segment is not ready.
    pub fn finish_frame(&mut self) -> Option<WalWrite> {
        if self.is_empty() {
            return None;
        }
        if !self.has_space(self.next_frame_bytes()) {
            let is_begun = |current: &Current| {
                !current.is_ended
                    && current.file.size_bytes == self.sizes.other_bytes
                    && current.offset_bytes == current.head_end.offset_bytes()
            };
            assert!(!self.current.as_ref().is_some_and(is_begun), "a frame fits into a segment");
            return self.next.is_ready.then(|| self.begin_segment());
        }
        let mut frame = match self.queue.pop_front() {
            Some(frame) => {
                self.queue_bytes -= frame.payload_size_bytes();
                frame
            }
            None => self.take_filling(),
        };
        self.lines.clear();
        self.lines.extend(frame.groups.iter().map(|pending| pending.line));
        let is_lazy = frame.is_lazy();
        let write = self.encode_frame(&mut frame, 0);
        self.frames_finished += 1;
        if self.lines.iter().any(|line| line.entries.is_some()) {
            self.appended_bytes += write.buffer.size_bytes() as u64;
        }
        self.absorb(&mut frame, write.segment);
        if self.filling.groups.capacity() == 0 {
            self.filling.groups = frame.groups;
        }
        if !is_lazy {
            self.content_end = write.end;
        }
        Some(write)
    }

    /// Whether the last frame that recovery needs is synced, but no later frame records that. Until one
    /// does, recovery would mistake corruption in it for a torn tail.
    pub fn needs_sync_marker(&self) -> bool {
        self.is_empty()
            && self.content_end <= self.synced
            && self.recorded_synced < self.content_end
    }

    /// Finishes an empty frame that only records the synced position. Returns `None` if the segment
    /// is full and the next one is not ready.
    pub fn finish_empty_frame(&mut self) -> Option<WalWrite> {
        assert!(self.is_empty());
        let mut frame = PendingFrame::new(self.take_buffer());
        if !self.has_space(frame.frame_size_bytes()) {
            self.recycle(frame.buffer);
            return self.next.is_ready.then(|| self.begin_segment());
        }
        self.lines.clear();
        Some(self.encode_frame(&mut frame, 0))
    }

    /// Records that everything up to `end` is durable.
    pub fn synced(&mut self, end: WalPosition) {
        assert!(self.synced <= end);
        assert!(end <= self.finished);
        self.synced = end;
    }

    /// Position known durable.
    pub fn synced_position(&self) -> WalPosition {
        self.synced
    }

    /// The end of the last finished frame.
    pub fn finished_position(&self) -> WalPosition {
        self.finished
    }

    /// Takes a written buffer back.
    pub fn recycle(&mut self, mut buffer: WalBuffer) {
        buffer.clear();
        if self.spare.len() < SPARE_BUFFERS_MAX
            && buffer.capacity_bytes() <= SPARE_BUFFER_BYTES_MAX
            && self.spare_bytes() + buffer.capacity_bytes() <= self.spare_bytes_max
        {
            self.spare.push(buffer);
        }
    }

    /// Returns the oldest segment if it is no longer needed, so that the caller can recycle it.
    /// Call this until it returns `None`.
    pub fn release(&mut self) -> Option<SegmentFile> {
        let current = self.current?;
        while let Some(oldest) = self.segments.front()
            && oldest.id < current.file.id
            && !self.groups.values().any(|state| state.holds(oldest.id))
        {
            // The records that made the segment unnecessary must be durable before it is released.
            self.to_release.push_back((*oldest, self.finished));
            self.segments.pop_front();
        }
        let (_, dispensable_from) = self.to_release.front()?;
        if self.synced < *dispensable_from {
            return None;
        }
        self.to_release.pop_front().map(|(file, _)| file)
    }

    /// Bytes of all segments kept.
    pub fn retained_bytes(&self) -> u64 {
        let leaving = self.to_release.iter().map(|(file, _)| file);
        self.segments.iter().chain(leaving).map(|file| file.size_bytes).sum()
    }

    /// The groups and index ranges that keep the oldest segment from being released. Rewrite them
    /// with `rewrite_entry`, or drop them with `append_checkpoint`.
    pub fn held_by_oldest(&self) -> impl Iterator<Item = (GroupId, u64, u64)> {
        let oldest = self.segments.front().map(|file| file.id);
        self.groups.iter().flat_map(move |(group, state)| {
            oldest
                .into_iter()
                .flat_map(move |id| state.held(id).map(move |(first, last)| (*group, first, last)))
        })
    }

    /// The number of segments that hold needed records, or lie after one that does.
    pub fn needed_segments(&self) -> usize {
        self.segments.len()
    }

    fn kept_count(&self) -> usize {
        self.segments.len() + self.to_release.len()
    }

    fn tail_mut(&mut self, group: GroupId) -> &mut EntryId {
        if !self.tails.contains_key(&group) {
            self.begin_tail(group);
        }
        self.tails.get_mut(&group).expect("begun if it was not there")
    }

    /// The slow path, taken once per group.
    #[cold]
    #[inline(never)]
    fn begin_tail(&mut self, group: GroupId) {
        assert!(self.tails.len() < GROUPS_MAX);
        self.tails.insert(group, EntryId::default());
    }

    fn push(&mut self, record: &Record<'_>) {
        self.begin_record(record.size_bytes());
        self.filling.push(record);
    }

    fn push_lazy(&mut self, record: &Record<'_>) {
        self.push(record);
        self.filling.lazy_bytes += record.size_bytes();
    }

    /// Makes sure that the frame being filled can take a record of this size, starting a new frame
    /// if needed.
    #[inline]
    fn begin_record(&mut self, size: usize) {
        assert!(self.pending_bytes() + size <= PENDING_BYTES_CEILING);
        let filled = self.filling.payload_size_bytes();
        if 0 < filled && FRAME_PAYLOAD_BYTES_TARGET < filled + size {
            self.close_filling();
        }
        if self.filling.buffer.capacity_bytes() == 0 {
            self.filling.buffer = self.take_buffer();
        }
    }

    fn close_filling(&mut self) {
        let frame = self.take_filling();
        self.queue_bytes += frame.payload_size_bytes();
        self.queue.push_back(frame);
    }

    fn take_filling(&mut self) -> PendingFrame {
        std::mem::take(&mut self.filling)
    }

    fn take_buffer(&mut self) -> WalBuffer {
        self.spare.pop().unwrap_or_default()
    }

    fn next_frame_bytes(&self) -> usize {
        self.queue.front().unwrap_or(&self.filling).frame_size_bytes()
    }

    fn has_space(&self, size: usize) -> bool {
        match self.current {
            Some(current) => {
                !current.is_ended && current.offset_bytes + size as u64 <= current.file.size_bytes
            }
            None => false,
        }
    }

    /// Begins the next segment with a head frame that holds each group's full state and all
    /// metadata records.
    #[cold]
    #[inline(never)]
    fn begin_segment(&mut self) -> WalWrite {
        assert!(self.next.is_ready);
        let file = self.next.file;
        let head_end = WalPosition::new(file.id, 0);
        self.current = Some(Current { file, offset_bytes: 0, head_end, is_ended: false });
        self.segments.push_back(file);
        let after = SegmentFile { id: file.id.next(), size_bytes: self.sizes.other_bytes };
        self.next = Next { file: after, is_ready: false };
        let mut frame = PendingFrame::new(self.take_buffer());
        for (key, value) in &self.metadata {
            frame.push(&Record::Metadata(*key, value));
        }
        self.lines.clear();
        self.lines.extend(self.groups.iter().map(|(group, state)| state.head_line(*group)));
        let write = self.encode_frame(&mut frame, FLAG_SEGMENT_HEAD);
        let current = self.current.as_mut().expect("set above");
        current.head_end = write.end;
        self.content_end = write.end;
        write
    }

    /// Finishes `frame` at the current position, with `self.lines` as its directory.
    fn encode_frame(&mut self, frame: &mut PendingFrame, flags: u16) -> WalWrite {
        let current = self.current.as_mut().expect("a segment is begun before frames go to it");
        let position = WalPosition::new(current.file.id, current.offset_bytes);
        assert!(self.finished <= position);
        let binding = FrameBinding {
            log_id: self.log_id,
            run: self.run,
            position,
            previous_checksum: self.chain,
            previous_end: self.finished,
            synced: self.synced,
            flags,
        };
        self.chain = frame.finish(&binding, &self.lines);
        let buffer = std::mem::take(&mut frame.buffer);
        let end =
            WalPosition::new(current.file.id, current.offset_bytes + buffer.size_bytes() as u64);
        assert!(end.offset_bytes() <= current.file.size_bytes);
        current.offset_bytes = end.offset_bytes();
        self.finished = end;
        self.recorded_synced = self.synced;
        WalWrite { segment: position.segment(), offset_bytes: position.offset_bytes(), buffer, end }
    }

    /// Applies a finished frame to the state that the next segment head will repeat.
    fn absorb(&mut self, frame: &mut PendingFrame, segment: SegmentId) {
        for pending in frame.groups.drain(..) {
            let group = pending.line.group;
            if pending.line.is_gone {
                self.groups.remove(&group);
            } else {
                let state = self.groups.entry(group).or_default();
                state.absorb(&pending.line, &pending.rewritten, segment);
            }
        }
        if !frame.metadata.is_empty() {
            self.absorb_metadata(&mut frame.metadata);
        }
    }

    #[cold]
    #[inline(never)]
    fn absorb_metadata(&mut self, records: &mut Vec<(u64, Vec<u8>)>) {
        for (key, value) in records.drain(..) {
            if value.is_empty() {
                self.metadata.remove(&key);
            } else {
                self.metadata.insert(key, value);
            }
        }
    }
}
