//! The result of WAL recovery: each Raft group's state and entries, what was lost, and where
//! writing continues.
//!
//! Recovered data may have come from the page cache, so it may not be durable yet. The caller must
//! therefore sync every WAL file first. Only then may it acknowledge recovered entries, send a
//! response that depends on them, or append to the WAL.

use std::collections::{BTreeMap, VecDeque};

use super::group::GroupState;
use super::limits::{REWRITTEN_BYTES_MAX, SEGMENTS_IDLE_MAX};
use super::position::{GroupId, LogId, RunNumber, SegmentId, WalPosition};
pub use super::record::RecoveredEntry;
use super::record::{EntryId, Malformed};
use super::writer::{SegmentFile, SegmentSizes, Start};

/// A corrupt stretch in the middle of the log: it was synced but can no longer be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gap {
    /// Where the chain breaks.
    pub from: WalPosition,
    /// Where the chain resumes.
    pub to: WalPosition,
    /// Whether one of the directories survived, so that it is known what is missing.
    pub has_directory: bool,
}

/// One group's log after its checkpoint.
#[derive(Clone, Debug, Default)]
pub struct RecoveredGroup {
    /// The last run that wrote a record of the group. If several WALs have the group, the highest
    /// run wins.
    pub run: RunNumber,
    /// The hard state, checkpoint, pending install and end of the log.
    ///
    /// If `is_corrupt` is set, a frame was lost with both its directories, and the replica must not
    /// vote until it has learned every other voter's term. Missing entries fetched from a peer are
    /// written with `rewrite_entry`, and `append_repaired` clears the flag.
    pub state: GroupState,
    /// The entries after the checkpoint, by index, with holes at the ranges in `missing`.
    pub entries: VecDeque<RecoveredEntry>,
    /// Index ranges after the checkpoint that were synced and are now lost. The replica must fetch
    /// them from peers before it campaigns or serves past them.
    pub missing: Vec<(u64, u64)>,
    /// Whether to keep entries that a checkpoint already covers.
    pub(crate) keeps_history: bool,
    /// A frame that may have held a hard state is lost, and no later one was found.
    pub(crate) is_hard_state_lost: bool,
    /// A frame that may have moved the log's end is lost, and no later one says where it is.
    pub(crate) is_last_lost: bool,
}

impl RecoveredGroup {
    /// Whether nothing that was synced is lost.
    fn is_intact(&self) -> bool {
        self.missing.is_empty() && !self.state.is_corrupt
    }

    /// Marks the entries from `first` through `last` as missing. They were being replaced when the
    /// process ended, so it is unknown which version the log holds.
    pub fn mark_replaced_missing(&mut self, first: u64, last: EntryId) {
        let first = first.max(self.state.checkpoint.index + 1);
        if last.index < first {
            return;
        }
        self.truncate(first);
        self.missing.retain(|(begin, _)| *begin < first);
        if let Some((_, end)) = self.missing.last_mut() {
            *end = (*end).min(first - 1);
        }
        self.missing.push((first, last.index));
        self.state.last = last;
    }
}

/// The recovered contents of a WAL.
#[derive(Clone, Debug)]
pub struct Recovered {
    /// The log's identity.
    pub log_id: LogId,
    /// Highest run that wrote a good frame; the next start takes a higher one.
    pub run: RunNumber,
    /// End of the last good frame.
    pub end: WalPosition,
    /// The header checksum of that frame.
    pub chain: u64,
    /// The segment files found, oldest first, including unused ones.
    pub segments: Vec<SegmentFile>,
    /// The groups.
    pub groups: BTreeMap<GroupId, RecoveredGroup>,
    /// The caller's metadata records.
    pub metadata: BTreeMap<u64, Vec<u8>>,
    /// Whether metadata records may be missing, because a corrupt frame held some.
    pub has_lost_metadata: bool,
    /// The number of intact frames in the chain.
    pub frames: u64,
    /// The number of records in those frames.
    pub records: u64,
    /// The corrupt stretches. Empty after a clean stop or a torn tail.
    pub gaps: Vec<Gap>,
    /// Whether unsynced frames after `end` were discarded.
    pub has_torn_tail: bool,
}

impl Recovered {
    /// The state from which a writer continues as run `run`. First remove from `groups` any group
    /// that continues in another WAL.
    pub fn start(&self, run: RunNumber) -> Start {
        assert!(self.run < run);
        let last = self.segments.last().map_or(SegmentId(0), |file| file.id);
        let groups = self.groups.iter().map(|(id, group)| (*id, group.state.clone())).collect();
        let is_begun = |file: &SegmentFile| file.id <= self.end.segment();
        let (segments, unused): (Vec<_>, Vec<_>) =
            self.segments.iter().partition(|it| is_begun(it));
        let rewritten = self.rewritten(&segments);
        Start {
            log_id: self.log_id,
            run,
            next_segment: last.max(self.end.segment()).next(),
            chain: self.chain,
            end: self.end,
            segments,
            unused,
            groups,
            rewritten,
            metadata: self.metadata.clone(),
            sizes: SegmentSizes::default(),
        }
    }

    /// The entries to rewrite so that the oldest of too many `segments` can be released. Each start
    /// begins a segment, and a group that is idle or has no quorum makes no checkpoint that would
    /// release one. One start rewrites a bounded amount, and later starts continue.
    fn rewritten(&self, segments: &[SegmentFile]) -> Vec<(GroupId, RecoveredEntry)> {
        let mut rewritten = Vec::new();
        let mut size_bytes = 0;
        let surplus = segments.len().saturating_sub(SEGMENTS_IDLE_MAX);
        for file in &segments[..surplus] {
            for (id, group) in self.groups.iter().filter(|(_, group)| group.is_intact()) {
                for (first, last) in group.state.held(file.id) {
                    let from = group.entries.partition_point(|entry| entry.index < first);
                    for entry in group.entries.range(from..).take_while(|it| it.index <= last) {
                        if REWRITTEN_BYTES_MAX <= size_bytes {
                            return rewritten;
                        }
                        size_bytes += entry.data.len();
                        rewritten.push((*id, entry.clone()));
                    }
                }
            }
        }
        rewritten
    }
}

/// Why a WAL cannot be recovered at all.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecoverError {
    /// No segment has a readable frame: this is not a WAL, or all of it is lost.
    #[error("no WAL segment holds a readable frame")]
    NoFrames,
    /// The segments belong to different logs.
    #[error("WAL segments belong to two different logs: {:016x} and {:016x}", .0.0, .1.0)]
    MixedLogs(LogId, LogId),
    /// A file's size is zero, not a multiple of the block, or too large.
    #[error("WAL segment {} has an invalid size: {} bytes", .0.id.0, .0.size_bytes)]
    BadSegmentSize(SegmentFile),
    /// A file's number is zero, too high, or a duplicate.
    #[error("invalid WAL segment number {}", .0.0)]
    BadSegmentId(SegmentId),
    /// More files than a writer keeps.
    #[error("too many WAL segments: {0}")]
    TooManySegments(usize),
    /// More groups than a writer accepts.
    #[error("too many groups in one WAL")]
    TooManyGroups,
    /// More metadata records than a writer accepts.
    #[error("too many metadata records in one WAL")]
    TooManyMetadataRecords,
    /// The WAL has another format version.
    #[error("the WAL has format version {0}, which this release does not support")]
    OtherVersion(u16),
    /// A frame is intact but contains an invalid record.
    #[error("WAL frame at {0}: {1}")]
    Malformed(WalPosition, Malformed),
}

impl RecoveredGroup {
    /// The last entry of the log, even if its data is lost. The replica votes by it.
    pub fn last(&self) -> EntryId {
        self.state.last
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn a_range_that_was_being_replaced_counts_as_missing() {
        let entry = |index| RecoveredEntry { index, term: 2, kind: 1, data: Bytes::new() };
        let last = EntryId { index: 14, term: 2 };
        let state = GroupState { last, ..GroupState::default() };
        let entries = (1..=12).map(entry).collect();
        let missing = vec![(13, 14)];
        let mut group = RecoveredGroup { state, entries, missing, ..RecoveredGroup::default() };
        let last = EntryId { index: 20, term: 3 };
        group.mark_replaced_missing(10, last);
        assert_eq!(group.entries.iter().map(|entry| entry.index).max(), Some(9));
        assert_eq!((&group.missing[..], group.state.last), (&[(10, 20)][..], last));
        // An earlier hole is kept, up to the start of the replaced range.
        group.missing = vec![(3, 12)];
        group.mark_replaced_missing(10, last);
        assert_eq!(group.missing, [(3, 9), (10, 20)]);
        // Entries that a checkpoint covers are never missing.
        group.state.checkpoint = last;
        group.missing.clear();
        group.mark_replaced_missing(10, last);
        assert!(group.missing.is_empty());
    }
}
