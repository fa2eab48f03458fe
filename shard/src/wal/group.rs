//! One Raft group's part of a core's write-ahead log: appends what Raft must persist, and tracks how
//! much of that is durable.
//!
//! Invariants:
//! - A Raft `Ready` (a batch of state to persist) is confirmed to Raft as soon as its last byte and
//!   everything before it are durable.
//! - A commit index is never written before the entries that it covers. Otherwise a crash could
//!   leave a commit index on disk without its entries.
//!
//! Source: docs/design/write-path.md.

use std::collections::VecDeque;

use api::keyspace::{GROUPS_MAX, HostedId};
use engine::wal::limits::METADATA_RECORDS_MAX;
use engine::wal::position::GroupId;
use engine::wal::record::{EntryId, Install};
use engine::wal::writer::Writer;
use raft::{Entry, Index, Ready, ReadyNumber};

use super::ShardWal;
use super::records::{
    Metadata, ORIGIN_KEY, REPLACING_KEY, VALUE_BYTES_MAX, record_of, record_of_entry, wrapped_key,
    wrapped_value,
};
use crate::limits::PEER_RECORDS_MAX;
use crate::turns::KeyspaceId;

/// The most records about peers that the hosted groups of a core keep. Each group may also have two
/// records about itself.
pub(crate) const HOSTED_PEER_RECORDS_MAX: usize =
    METADATA_RECORDS_MAX - (PEER_RECORDS_MAX + 8) - 2 * GROUPS_MAX as usize;

/// What one group has appended to the WAL.
#[derive(Debug)]
pub(crate) struct GroupLog {
    group: GroupId,
    keyspace: KeyspaceId,
    appended: GroupProgress,
    /// For each frame number that is not durable, the progress that is durable once that frame is.
    /// Oldest first.
    marks: VecDeque<(u64, GroupProgress)>,
    durable_index: u64,
    /// The hard state that was appended last, apart from lazy records.
    hard_state: raft::HardState,
    /// The commit index that was appended last, in any record.
    appended_commit: u64,
    /// The current commit index, which may not have been appended yet.
    commit: u64,
    /// The record number of the last hard state, for [`GroupWal::is_record_durable`].
    commit_record: u64,
    /// The number of the last durable hard-state or metadata record.
    records_durable: u64,
    metadata: Metadata,
    /// The size of the WAL when a record of this group last became durable.
    size_bytes: u64,
    /// The part of that size which does not count for this group.
    base_bytes: u64,
}

/// A position in the log: the last `Ready`, the last entry, and the number of hard-state and
/// metadata records.
#[derive(Clone, Copy, Debug)]
struct GroupProgress {
    number: ReadyNumber,
    index: u64,
    records: u64,
}

impl GroupLog {
    /// Continues a recovered log, or begins one. Everything that recovery found is durable.
    pub fn new(
        wal: &ShardWal,
        group: u64,
        (last_index, hard_state): (u64, raft::HardState),
        metadata: Metadata,
    ) -> GroupLog {
        GroupLog {
            group: GroupId(group),
            keyspace: KeyspaceId::of(HostedId::from_group(group)),
            appended: GroupProgress {
                number: ReadyNumber::default(),
                index: last_index,
                records: 0,
            },
            marks: VecDeque::new(),
            durable_index: last_index,
            hard_state,
            appended_commit: hard_state.commit.0,
            commit: 0,
            commit_record: 0,
            records_durable: 0,
            metadata,
            size_bytes: wal.size_bytes,
            base_bytes: HostedId::from_group(group).map_or(0, |_| wal.size_bytes),
        }
    }

    /// Takes note of the frames that have become durable. Returns the last `Ready` that is durable
    /// now, if one of them had a record of this group.
    #[inline]
    pub fn on_synced(&mut self, wal: &ShardWal) -> Option<ReadyNumber> {
        let reached = self.marks.partition_point(|(frame, _)| *frame <= wal.frames_durable);
        let (_, progress) = self.marks.drain(..reached).next_back()?;
        assert!(progress.number <= self.appended.number);
        self.durable_index = progress.index;
        self.records_durable = progress.records;
        self.size_bytes = wal.size_bytes;
        Some(progress.number)
    }

    /// Whether everything that this group appended is durable, apart from lazy records.
    pub fn is_idle(&self) -> bool {
        self.marks.is_empty()
    }

    /// Whether the commit index has advanced since it was last appended.
    pub fn has_unwritten_commit(&self) -> bool {
        self.appended_commit < self.commit
    }
}

/// The WAL as one group sees it.
#[derive(Debug)]
pub(crate) struct GroupWal<'a> {
    pub wal: &'a mut ShardWal,
    pub log: &'a mut GroupLog,
}

impl GroupWal<'_> {
    /// Whether this group's proposals must be refused until a write completes.
    #[inline]
    pub fn refuses_proposals(&self) -> bool {
        self.wal.is_full_for(self.log.keyspace)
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
            let records = ready.entries.iter().map(|entry| record_of_entry(self.log.group, entry));
            let before_bytes = self.wal.writer.pending_bytes();
            self.wal.writer.append_entries(self.log.group, records);
            self.log.appended.index = last.index.0;
            self.wal.on_appended(self.log.keyspace, before_bytes);
        }
        assert!(self.log.appended.number < ready.number);
        self.log.appended.number = ready.number;
        self.mark();
        self.set_commit(ready.commit.0);
    }

    /// Records that everything appended so far becomes durable with the current last frame.
    fn mark(&mut self) {
        let frame = self.wal.writer.last_frame();
        match self.log.marks.back_mut() {
            Some((last, mark)) if *last == frame => *mark = self.log.appended,
            _ => self.log.marks.push_back((frame, self.log.appended)),
        }
    }

    /// The highest commit index that is valid for the log before `ready` is appended. Entries that
    /// `ready` replaces were never committed, and they stay on disk until the new ones are durable.
    fn commit_before(&self, ready: &Ready) -> Index {
        match (&ready.snapshot, ready.entries.first()) {
            (Some(_), _) => Index(self.log.commit.max(self.log.hard_state.commit.0)),
            (None, Some(first)) => ready.commit.min(Index(first.index.0 - 1)),
            (None, None) => ready.commit,
        }
    }

    /// Records that a snapshot replaces the log. Its pages may be installed once this is durable.
    #[cold]
    #[inline(never)]
    pub fn append_install(&mut self, install: Install) {
        self.on_replaced(install.last.index);
        self.wal.writer.append_install(self.log.group, install);
        self.clear_replacing();
        self.log.appended.index = install.last.index;
        self.mark();
    }

    /// Appends a hard state.
    pub fn append_hard_state(&mut self, state: raft::HardState) {
        self.log.appended.records += 1;
        (self.log.hard_state, self.log.appended_commit) = (state, state.commit.0);
        self.log.commit_record = self.log.appended.records;
        self.wal.writer.append_hard_state(self.log.group, record_of(&state));
        self.mark();
    }

    /// Writes an entry that a corrupt log was missing. If `replaces` is set, it replaces all
    /// entries from its index on. Otherwise it fills the gap.
    pub fn write_repaired_entry(&mut self, entry: &Entry, replaces: bool) {
        if replaces {
            self.on_replaced(entry.index.0);
            self.wal.writer.append_entry(record_of_entry(self.log.group, entry));
            self.log.appended.index = entry.index.0;
        } else {
            self.rewrite(entry);
        }
        self.mark();
    }

    /// Writes another copy of an entry that the log holds.
    pub fn rewrite(&mut self, entry: &Entry) {
        self.wal.writer.rewrite_entry(record_of_entry(self.log.group, entry));
    }

    /// Records that everything recovery could not read has been written again.
    pub fn append_repaired(&mut self) {
        self.wal.writer.append_repaired(self.log.group);
        self.clear_replacing();
    }

    /// Updates the commit index. It is written with the next append or cover frame. Raft does not
    /// need it to be durable, but the files of a killed member should show what was acknowledged.
    pub fn set_commit(&mut self, commit: u64) {
        // After a restart, Raft's commit index may start below the one in the WAL.
        self.log.commit = self.log.commit.max(commit);
    }

    /// Appends the commit index if it has advanced. It must be durable before a membership change
    /// takes effect, because removed members can no longer supply it. A lazy record does not do for
    /// that, since its frame may have no cover.
    pub fn append_commit(&mut self) {
        if self.log.hard_state.commit.0 < self.log.commit {
            let commit = Index(self.log.commit);
            self.append_hard_state(raft::HardState { commit, ..self.log.hard_state });
        }
    }

    /// Appends the commit index as a lazy record, if it has advanced.
    pub fn append_lazy_commit(&mut self) {
        if self.log.has_unwritten_commit() {
            self.log.appended_commit = self.log.commit;
            let state = raft::HardState { commit: Index(self.log.commit), ..self.log.hard_state };
            self.wal.writer.append_lazy_commit(self.log.group, record_of(&state));
        }
    }

    /// The record number of the last appended commit index, for [`GroupWal::is_record_durable`].
    pub fn commit_record(&self) -> u64 {
        self.log.commit_record
    }

    /// Notes that the entries from `first` on are being replaced. The old ones no longer count as
    /// durable, even when a write that contains them completes.
    fn on_replaced(&mut self, first: u64) {
        let kept = first - 1;
        if self.log.appended.index < first {
            // This is a plain append, so no recorded progress is affected.
            return;
        }
        self.log.durable_index = self.log.durable_index.min(kept);
        for (_, progress) in &mut self.log.marks {
            progress.index = progress.index.min(kept);
        }
    }

    /// Appends a small metadata record, which replaces any earlier one with the same key. An empty
    /// value deletes it. Returns its number, for [`GroupWal::is_record_durable`].
    pub fn append_metadata(&mut self, key: u64, value: &[u8]) -> u64 {
        self.set_metadata(key, value, Writer::append_metadata);
        self.log.appended.records += 1;
        self.mark();
        self.log.appended.records
    }

    /// Like [`GroupWal::append_metadata`], but the record is lazy.
    pub fn append_lazy_metadata(&mut self, key: u64, value: &[u8]) {
        self.set_metadata(key, value, Writer::append_lazy_metadata);
    }

    fn set_metadata(&mut self, key: u64, value: &[u8], append: fn(&mut Writer, u64, &[u8])) {
        assert!(value.len() <= VALUE_BYTES_MAX);
        let was_known = match value {
            [] => self.log.metadata.remove(&key).is_some(),
            _ => self.log.metadata.insert(key, value.to_vec()).is_some(),
        };
        let group = self.log.group;
        if HostedId::from_group(group.0).is_some() {
            let wrapped = wrapped_value(group, key, value);
            append(&mut self.wal.writer, wrapped_key(group, key), &wrapped);
            self.wal.hosted_records += usize::from(!value.is_empty());
            self.wal.hosted_records -= usize::from(was_known);
        } else {
            append(&mut self.wal.writer, key, value);
        }
    }

    /// Whether a hosted group may store a record about `member`.
    pub fn has_capacity_for_peer(&self, member: u64) -> bool {
        self.wal.hosted_records < HOSTED_PEER_RECORDS_MAX || self.log.metadata.contains_key(&member)
    }

    /// Whether the hard-state or metadata record with this number is durable.
    pub fn is_record_durable(&self, record: u64) -> bool {
        record <= self.log.records_durable
    }

    /// The latest metadata record for each member, keyed by member ID.
    pub fn metadata_records(&self) -> impl Iterator<Item = (u64, &[u8])> {
        let records = self.log.metadata.iter().map(|(key, value)| (*key, value.as_slice()));
        records.filter(|(key, _)| ![REPLACING_KEY, ORIGIN_KEY].contains(key))
    }

    /// The member of whose store this group's is an unconfirmed copy.
    pub fn store_origin(&self) -> Option<u64> {
        Some(u64::from_le_bytes(*self.log.metadata.get(&ORIGIN_KEY)?.first_chunk()?))
    }

    /// Records or deletes the store's origin. Returns a number for [`GroupWal::is_record_durable`].
    ///
    /// In a hosted group the record counts as one about a peer, and is left out if those are used up.
    pub fn set_store_origin(&mut self, origin: Option<u64>) -> u64 {
        let is_hosted = HostedId::from_group(self.log.group.0).is_some();
        if is_hosted && !self.has_capacity_for_peer(ORIGIN_KEY) {
            return 0;
        }
        let bytes = origin.map(u64::to_le_bytes);
        self.append_metadata(ORIGIN_KEY, bytes.as_ref().map_or(&[], |bytes| bytes))
    }

    /// Records that the entries from `first` to `last` are about to be replaced. If recovery finds
    /// this before [`GroupWal::append_repaired`], it trusts none of them.
    pub fn mark_replacing(&mut self, first: u64, last: EntryId) {
        let words = [first, last.index, last.term].map(u64::to_le_bytes);
        self.append_metadata(REPLACING_KEY, words.as_flattened());
    }

    /// Deletes the record written by [`GroupWal::mark_replacing`].
    pub fn clear_replacing(&mut self) {
        self.append_metadata(REPLACING_KEY, &[]);
    }

    /// The term and the last index that the log holds, durable or not.
    pub fn term_and_last_index(&self) -> (u64, u64) {
        (self.log.hard_state.term.0, self.log.appended.index)
    }

    /// The index up to which the group's entries are durable.
    pub fn durable_index(&self) -> u64 {
        self.log.durable_index
    }

    /// Whether the group's entries are durable up to `index`.
    pub fn is_synced_to(&self, index: u64) -> bool {
        index <= self.log.durable_index
    }

    /// Handles a durable checkpoint. Entries up to `older`, the previous checkpoint, may be
    /// released.
    pub fn on_checkpoint(&mut self, older: EntryId) {
        if 0 < older.index {
            self.wal.writer.append_checkpoint(self.log.group, older);
            self.mark();
        }
    }

    /// Records that the pages of the last snapshot are durable in the page file.
    pub fn append_installed(&mut self) {
        self.wal.writer.append_installed(self.log.group);
        self.mark();
    }

    /// Removes a hosted group and its metadata records from the WAL. Nothing may be appended after.
    pub fn leave(&mut self) {
        for key in self.log.metadata.keys().copied().collect::<Vec<_>>() {
            self.append_metadata(key, &[]);
        }
        // A group that has written nothing cannot leave, so it first writes something.
        self.append_hard_state(self.log.hard_state);
        self.wal.writer.append_leave(self.log.group);
        self.wal.on_group_left();
    }

    /// The index up to which the finished frames record that the group needs no entry.
    pub fn released_index(&self) -> u64 {
        self.wal.writer.group(self.log.group).map_or(0, |state| state.checkpoint.index)
    }

    /// How far the WAL had grown when this group last wrote to it. Only differences are meaningful.
    pub fn size_bytes(&self) -> u64 {
        self.log.size_bytes - self.log.base_bytes
    }

    /// Whether everything that this group appended is durable.
    pub fn is_idle(&self) -> bool {
        self.log.is_idle()
    }
}

/// A group sees the state of the whole WAL too, such as the age of its oldest unsynced record.
impl std::ops::Deref for GroupWal<'_> {
    type Target = ShardWal;

    fn deref(&self) -> &ShardWal {
        self.wal
    }
}
