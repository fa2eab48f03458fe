//! Rebuilds each Raft group's log and hard state while the write-ahead log (WAL) is recovered.
//!
//! The input is a sequence of *frames*, checksummed batches of records. The first frame of each WAL
//! file repeats the full state of every group. Each frame also carries a summary of its records,
//! called its *directory*, which recovery uses if the records are corrupt.
//!
//! Invariants:
//! - A group's entries are sorted by index.
//! - Entries that a group's checkpoint already covers are dropped, unless the caller asks to keep
//!   them.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::frame::{DirectoryLine, FLAG_METADATA, FLAG_SEGMENT_HEAD, GroupDirectory};
use super::group::Span;
use super::limits::{GROUPS_MAX, METADATA_RECORDS_MAX};
use super::position::{GroupId, RunNumber, SegmentId, WalPosition};
use super::record::{EntryId, EntryRecord, Install, Record, check_record};
use super::recovered::{RecoverError, RecoveredEntry, RecoveredGroup};
use super::scan::Frame;

/// The state of the log after the frames seen so far.
#[derive(Default)]
pub(crate) struct Assembly {
    pub groups: BTreeMap<GroupId, RecoveredGroup>,
    pub metadata: BTreeMap<u64, Vec<u8>>,
    pub has_lost_metadata: bool,
    /// The number of intact frames, and of the records in them.
    pub frames: u64,
    pub records: u64,
    /// Whether to keep entries that a checkpoint already covers.
    keeps_history: bool,
    /// Unknown frames were lost since the last segment head, so a group that looks new may be an
    /// old one.
    is_list_lost: bool,
}

impl Assembly {
    /// An assembly that also keeps the entries that a checkpoint covers.
    pub(crate) fn with_history() -> Assembly {
        Assembly { keeps_history: true, ..Assembly::default() }
    }

    /// Applies an intact frame.
    pub(crate) fn on_frame(&mut self, frame: &Frame) -> Result<(), RecoverError> {
        let position = frame.header.position();
        self.frames += 1;
        if frame.header.has_flag(FLAG_SEGMENT_HEAD) {
            let lines = frame.lines().expect("an intact segment head has a directory");
            self.on_head(lines, frame.header.run())?;
            // A segment head repeats all metadata records, so earlier losses no longer matter.
            self.has_lost_metadata = false;
        }
        let payload = frame.payload.as_ref().expect("the frame is intact");
        let mut offset = 0;
        while offset < payload.len() {
            let (record, size) = match check_record(&payload[offset..]) {
                Ok(found) => found,
                Err(malformed) => return Err(RecoverError::Malformed(position, malformed)),
            };
            self.on_record(record, payload, position.segment(), frame.header.run())?;
            offset += size;
            self.records += 1;
        }
        Ok(())
    }

    /// Applies a frame whose payload is lost, using its directory.
    pub(crate) fn on_lost_payload(&mut self, frame: &Frame) -> Result<(), RecoverError> {
        let run = frame.header.run();
        let lines = frame.lines().expect("the caller checked that the directory survived");
        self.has_lost_metadata |= frame.header.has_flag(FLAG_METADATA);
        if frame.header.has_flag(FLAG_SEGMENT_HEAD) {
            return self.on_head(lines, run);
        }
        for line in lines {
            let line = line.directory();
            if line.is_gone {
                self.groups.remove(&line.group);
                continue;
            }
            let group = self.group(line.group, run)?;
            if let Some(install) = line.install {
                group.on_install(install);
            }
            if line.is_installed {
                group.state.install = None;
            }
            if let Some((first, last)) = line.entries {
                group.truncate(first.index);
                group.state.last = last;
                group.is_last_lost = false;
            }
            if line.is_repaired {
                group.on_repaired();
            }
            group.on_states(&line);
        }
        Ok(())
    }

    /// Handles frames that are lost entirely. They may have overwritten entries of any group, so
    /// every earlier entry that is not known to be committed is discarded.
    pub(crate) fn on_unknown_loss(&mut self) {
        self.has_lost_metadata = true;
        self.is_list_lost = true;
        for group in self.groups.values_mut() {
            group.is_hard_state_lost = true;
            group.is_last_lost = true;
            let certain = group.state.hard_state.commit.max(group.state.checkpoint.index);
            group.truncate(certain.saturating_add(1));
        }
    }

    /// Applies a segment head, which has the full state of every group. Groups that it omits have
    /// left.
    fn on_head(&mut self, lines: &[DirectoryLine], run: RunNumber) -> Result<(), RecoverError> {
        let lines: Vec<GroupDirectory> = lines.iter().map(DirectoryLine::directory).collect();
        let named: BTreeSet<GroupId> = lines.iter().map(|line| line.group).collect();
        self.groups.retain(|id, _| named.contains(id));
        self.is_list_lost = false;
        for line in &lines {
            let group = self.group(line.group, run)?;
            match line.install {
                Some(install) if group.state.install != Some(install) => group.on_install(install),
                Some(_) => {}
                None => group.state.install = None,
            }
            let last = line.entries.map(|(_, last)| last);
            let last = last.or(line.checkpoint).unwrap_or_default();
            group.truncate(last.index.saturating_add(1));
            group.state.last = last;
            group.on_states(line);
            group.on_repaired();
            group.state.is_corrupt = line.is_corrupt;
        }
        Ok(())
    }

    fn on_record(
        &mut self,
        record: Record<'_>,
        payload: &Bytes,
        segment: SegmentId,
        run: RunNumber,
    ) -> Result<(), RecoverError> {
        match record {
            Record::Append(entry) => {
                let group = self.group(entry.group, run)?;
                group.on_append(recovered(entry, payload), segment);
            }
            Record::Rewrite(entry) => {
                let group = self.group(entry.group, run)?;
                group.on_rewrite(recovered(entry, payload), segment);
            }
            Record::HardState(group, hard_state) => {
                let group = self.group(group, run)?;
                group.state.hard_state = hard_state;
                group.is_hard_state_lost = false;
            }
            Record::Checkpoint(group, last) => self.group(group, run)?.on_checkpoint(last),
            Record::Install(group, install) => self.group(group, run)?.on_install(install),
            Record::Installed(group) => self.group(group, run)?.state.install = None,
            Record::Repaired(group) => self.group(group, run)?.on_repaired(),
            Record::Leave(group) => {
                self.groups.remove(&group);
            }
            Record::Metadata(key, []) => {
                self.metadata.remove(&key);
            }
            Record::Metadata(key, value) => {
                if METADATA_RECORDS_MAX <= self.metadata.len() && !self.metadata.contains_key(&key)
                {
                    return Err(RecoverError::TooManyMetadataRecords);
                }
                self.metadata.insert(key, value.to_vec());
            }
        }
        Ok(())
    }

    fn group(&mut self, id: GroupId, run: RunNumber) -> Result<&mut RecoveredGroup, RecoverError> {
        if GROUPS_MAX <= self.groups.len() && !self.groups.contains_key(&id) {
            return Err(RecoverError::TooManyGroups);
        }
        let (is_lost, keeps_history) = (self.is_list_lost, self.keeps_history);
        let group = self.groups.entry(id).or_insert_with(|| RecoveredGroup {
            keeps_history,
            is_hard_state_lost: is_lost,
            is_last_lost: is_lost,
            ..RecoveredGroup::default()
        });
        group.run = run;
        Ok(group)
    }
}

fn recovered(entry: EntryRecord<'_>, payload: &Bytes) -> RecoveredEntry {
    let data = payload.slice_ref(entry.data);
    RecoveredEntry { index: entry.index, term: entry.term, kind: entry.kind, data }
}

impl RecoveredGroup {
    fn on_append(&mut self, entry: RecoveredEntry, segment: SegmentId) {
        if entry.index <= self.state.checkpoint.index {
            // A log never goes back before its checkpoint. The group must have left and returned,
            // and the frame that recorded this is lost.
            let RecoveredGroup { run, keeps_history, .. } = *self;
            let is_hard_state_lost = true;
            *self = RecoveredGroup { run, keeps_history, is_hard_state_lost, ..Default::default() };
        }
        self.truncate(entry.index);
        self.is_last_lost = false;
        self.state.last = EntryId { index: entry.index, term: entry.term };
        self.state.place(Span { first: entry.index, last: entry.index, segment });
        self.entries.push_back(entry);
    }

    fn on_rewrite(&mut self, entry: RecoveredEntry, segment: SegmentId) {
        if entry.index <= self.state.checkpoint.index {
            return;
        }
        if self.state.last.index < entry.index {
            self.state.last = EntryId { index: entry.index, term: entry.term };
        }
        self.state.place(Span { first: entry.index, last: entry.index, segment });
        match self.entries.binary_search_by_key(&entry.index, |old| old.index) {
            Ok(slot) => self.entries[slot] = entry,
            Err(slot) => self.entries.insert(slot, entry),
        }
    }

    fn on_checkpoint(&mut self, last: EntryId) {
        if last.index <= self.state.checkpoint.index {
            return;
        }
        self.state.checkpoint = last;
        if self.state.last.index < last.index {
            self.state.last = last;
        }
        let is_kept = self.keeps_history;
        while !is_kept && self.entries.front().is_some_and(|entry| entry.index <= last.index) {
            self.entries.pop_front();
        }
        self.state.spans.retain(|span| last.index < span.last);
    }

    fn on_install(&mut self, install: Install) {
        self.entries.clear();
        self.state.spans.clear();
        self.state.install = Some(install);
        self.state.checkpoint = install.last;
        self.state.last = install.last;
        self.is_last_lost = false;
    }

    /// Clears the corruption flags: the writer of this record knew the hard state and the end of
    /// the log.
    fn on_repaired(&mut self) {
        self.is_hard_state_lost = false;
        self.is_last_lost = false;
        self.state.is_corrupt = false;
    }

    /// Applies the hard state and checkpoint of a directory line.
    fn on_states(&mut self, line: &GroupDirectory) {
        if let Some(hard_state) = line.hard_state {
            self.state.hard_state = hard_state;
            self.is_hard_state_lost = false;
        }
        if let Some(checkpoint) = line.checkpoint {
            self.on_checkpoint(checkpoint);
        }
    }

    /// Drops the entries at or after `first`.
    pub(super) fn truncate(&mut self, first: u64) {
        while self.entries.back().is_some_and(|entry| first <= entry.index) {
            self.entries.pop_back();
        }
        self.state.truncate(first);
    }

    /// At the end of recovery, determines which entries are missing and whether the group's state
    /// is corrupt.
    pub(crate) fn conclude(&mut self) {
        self.state.is_corrupt |= self.is_hard_state_lost || self.is_last_lost;
        self.state.last = self.state.last.max(self.state.checkpoint);
        let checkpoint = self.state.checkpoint.index;
        let mut next = checkpoint.saturating_add(1);
        for entry in self.entries.iter().filter(|entry| checkpoint < entry.index) {
            if next < entry.index {
                self.missing.push((next, entry.index - 1));
            }
            next = entry.index + 1;
        }
        if next <= self.state.last.index {
            self.missing.push((next, self.state.last.index));
        }
    }
}

/// The end of the chain of frames followed so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ChainEnd {
    pub position: WalPosition,
    pub chain: u64,
    pub run: RunNumber,
}
