//! Writes one short run to a WAL while the member's cores are not running. The run drops some hosted
//! groups from the WAL, and adds copies of others.
//!
//! The run's first segment head omits the dropped groups, and announces each copy with its checkpoint,
//! its last entry and its pending install. The entries follow as rewrites, so that a log with holes
//! keeps them. Then come the metadata records, and last the hard state.
//!
//! Invariants:
//! - A copy has the hard state [`TORN`] until all of it is durable.
//! - A frame is written only after the previous one is durable.
//!
//! Source: docs/format/wal.md.

use std::collections::VecDeque;

use api::keyspace::HostedId;
use engine::wal::group::GroupState;
use engine::wal::limits::{FRAME_PAYLOAD_BYTES_TARGET, GROUPS_MAX, SEGMENTS_MAX};
use engine::wal::position::{GroupId, SegmentId, WalPosition};
use engine::wal::record::{EntryRecord, HardState, RecoveredEntry};
use engine::wal::writer::{SegmentFile, WalWrite, Writer};

use crate::replica::RecoveredWal;
use crate::wal::{HOSTED_PEER_RECORDS_MAX, Metadata, REPLACING_KEY, wrapped_key, wrapped_value};

/// The hard state of an incomplete copy. No replica votes in term 0.
pub(super) const TORN: HardState = HardState { term: 0, vote: u64::MAX, commit: 0 };
/// An upper bound on what a record takes besides an entry's data.
const RECORD_OVERHEAD_BYTES: u64 = 128;

/// An update begins with up to this many small segments, because most WALs get few entries.
const SMALL_SEGMENTS_MAX: u64 = 16;

/// One operation on a WAL's files. It must be durable before the next step is taken.
#[derive(Debug)]
pub enum WalStep {
    /// Create this segment, filled with zeros.
    Create(SegmentFile),
    /// Write to the segment that was created last.
    Write(WalWrite),
    /// Delete a file that holds no valid frame.
    Delete(SegmentId),
}

/// A WAL would exceed one of its limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "cannot move the keyspaces to the new number of cores: one core's WAL would have too many {0}. \
     No data is lost; start this member with the --cores value that it had before"
)]
pub struct WalFull(&'static str);

#[derive(Debug)]
enum Record {
    Entry(GroupId, RecoveredEntry),
    Metadata(u64, Vec<u8>),
    HardState(GroupId, HardState),
}

/// What an update does to a WAL.
#[derive(Debug, Default)]
pub(super) struct Changes {
    pub dropped: Vec<HostedId>,
    /// How the segment head announces the copies.
    announced: Vec<(GroupId, GroupState)>,
    /// The keys of the copies' metadata records.
    metadata_keys: Vec<u64>,
    records: VecDeque<Record>,
}

impl Changes {
    /// Adds a copy of a group in `source`.
    pub fn copy(&mut self, id: HostedId, source: &RecoveredWal) {
        let id = GroupId(id.group());
        let log = source.groups.get(&id);
        if let Some(log) = log {
            let mut state = GroupState::default();
            (state.hard_state, state.is_corrupt) = (TORN, log.state.is_corrupt);
            (state.checkpoint, state.last) = (log.state.checkpoint, log.state.last);
            state.install = log.state.install;
            self.announced.push((id, state));
            self.records.extend(log.entries.iter().map(|entry| Record::Entry(id, entry.clone())));
        }
        for (key, value) in source.metadata.get(&id).into_iter().flatten() {
            self.metadata_keys.push(*key);
            let (key, value) = (wrapped_key(id, *key), wrapped_value(id, *key, value));
            self.records.push_back(Record::Metadata(key, value));
        }
        self.records.extend(log.map(|log| Record::HardState(id, log.state.hard_state)));
    }

    /// Refuses copies that `wal` has no capacity for.
    fn check_capacity(&self, wal: &RecoveredWal, member_id: u64) -> Result<(), WalFull> {
        if GROUPS_MAX < wal.groups.len() + self.announced.len() {
            return Err(WalFull("groups"));
        }
        let hosted = wal.metadata.iter().filter(|(id, _)| HostedId::from_group(id.0).is_some());
        let keys = hosted.flat_map(|(_, records)| records.keys()).chain(&self.metadata_keys);
        let about_peers = keys.filter(|key| ![REPLACING_KEY, member_id].contains(key));
        if HOSTED_PEER_RECORDS_MAX < about_peers.count() {
            return Err(WalFull("records about other members"));
        }
        Ok(())
    }

    /// An upper bound on the segments that the records take. All but the first and the last are at
    /// least a quarter full.
    fn segments(&self, segment_bytes: u64) -> u64 {
        let size_of = |record: &Record| match record {
            Record::Entry(_, entry) => RECORD_OVERHEAD_BYTES + entry.data.len() as u64,
            Record::Metadata(..) | Record::HardState(..) => RECORD_OVERHEAD_BYTES,
        };
        3 + 4 * self.records.iter().map(size_of).sum::<u64>() / segment_bytes
    }
}

/// The steps of one update.
#[derive(Debug)]
pub struct WalUpdate {
    writer: Writer,
    records: VecDeque<Record>,
    /// A frame takes further records until it has this size.
    frame_bytes: usize,
    unused: Vec<SegmentFile>,
    /// The further segments that may be small.
    small_segments: u64,
    /// What the previous step created or wrote.
    created: Option<SegmentId>,
    written: Option<WalPosition>,
}

impl WalUpdate {
    pub(super) fn new(
        mut wal: RecoveredWal,
        mut changes: Changes,
        run: u64,
        member_id: u64,
    ) -> Result<WalUpdate, WalFull> {
        changes.check_capacity(&wal, member_id)?;
        wal.set_run(run);
        for id in changes.dropped.iter().map(|id| GroupId(id.group())) {
            wal.start.groups.remove(&id);
            // Recovery keeps a metadata record that a head omits, so it is deleted explicitly.
            let keys = wal.metadata.remove(&id).into_iter().flat_map(Metadata::into_keys);
            changes.records.extend(keys.map(|key| Record::Metadata(wrapped_key(id, key), vec![])));
        }
        let (mut start, segment_bytes) = (wal.start.clone(), wal.start.sizes.other_bytes);
        let segments = start.segments.len() as u64 + changes.segments(segment_bytes);
        let left = (SEGMENTS_MAX as u64).checked_sub(segments).ok_or(WalFull("segments"))?;
        // This run releases no segment, so it has no reason to write old entries again.
        start.rewritten.clear();
        start.groups.extend(changes.announced);
        let mut writer = Writer::new(start);
        Ok(WalUpdate {
            unused: writer.take_unused(),
            small_segments: left.min(SMALL_SEGMENTS_MAX),
            writer,
            records: changes.records,
            frame_bytes: FRAME_PAYLOAD_BYTES_TARGET.min(segment_bytes as usize / 4),
            created: None,
            written: None,
        })
    }

    fn fill_frame(&mut self) {
        while self.writer.pending_bytes() < self.frame_bytes
            && let Some(record) = self.records.pop_front()
        {
            match record {
                Record::Entry(group, RecoveredEntry { index, term, kind, data }) => {
                    self.writer.rewrite_entry(EntryRecord {
                        group,
                        index,
                        term,
                        kind,
                        data: &data,
                    });
                }
                Record::Metadata(key, value) => self.writer.append_metadata(key, &value),
                Record::HardState(group, state) => self.writer.append_hard_state(group, state),
            }
        }
    }
}

impl Iterator for WalUpdate {
    type Item = WalStep;

    fn next(&mut self) -> Option<WalStep> {
        self.created.take().into_iter().for_each(|segment| self.writer.segment_ready(segment));
        self.written.take().into_iter().for_each(|end| self.writer.synced(end));
        self.fill_frame();
        let write = if !self.writer.is_empty() {
            self.writer.finish_frame()
        } else if self.writer.needs_sync_marker() {
            self.writer.finish_empty_frame()
        } else {
            return self.unused.pop().map(|file| WalStep::Delete(file.id));
        };
        let Some(write) = write else {
            if 0 < self.small_segments && !self.writer.needs_larger_segment() {
                self.small_segments -= 1;
                self.writer.resize_next(self.writer.sizes().first_bytes);
            }
            let file = self.writer.wants_segment().expect("`new` has checked the capacity");
            self.created = Some(file.id);
            return Some(WalStep::Create(file));
        };
        self.written = Some(write.end);
        Some(WalStep::Write(write))
    }
}
