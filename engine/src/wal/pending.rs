//! Builds one *frame* of the write-ahead log (WAL): a checksummed batch of records that is written
//! at once.
//!
//! A frame consists of a header, a *directory* and the records. The directory summarises the
//! records of each Raft group in one entry, called a line. The directory is written last, into
//! space reserved at the front of the buffer.
//!
//! Invariants:
//! - Directory lines are sorted by group.
//! - Records are encoded in place as they are added. Finishing the frame moves them only if the
//!   directory does not fit in the reserved space.

use super::buffer::WalBuffer;
use super::frame::{
    FLAG_METADATA, FrameBinding, GroupDirectory, PAYLOAD_OFFSET_BYTES, finish_frame,
    frame_size_bytes, payload_offset_bytes,
};
use super::position::GroupId;
use super::record::{EntryId, EntryRecord, Record};

/// The changes that a pending frame makes to one group.
#[derive(Debug, Default)]
pub(crate) struct PendingGroup {
    pub line: GroupDirectory,
    /// The index ranges of rewritten entries, in the order of writing.
    pub rewritten: Vec<(u64, u64)>,
}

/// A frame that is not finished yet.
#[derive(Debug, Default)]
pub(crate) struct PendingFrame {
    pub buffer: WalBuffer,
    pub groups: Vec<PendingGroup>,
    pub metadata: Vec<(u64, Vec<u8>)>,
    /// The part of the payload that lazy records take.
    pub lazy_bytes: usize,
}

impl PendingFrame {
    pub(crate) fn new(mut buffer: WalBuffer) -> PendingFrame {
        buffer.clear();
        buffer.resize(PAYLOAD_OFFSET_BYTES);
        PendingFrame { buffer, ..PendingFrame::default() }
    }

    /// Whether the frame has no records but lazy ones.
    pub(crate) fn is_lazy(&self) -> bool {
        self.payload_size_bytes() == self.lazy_bytes
    }

    pub(crate) fn payload_size_bytes(&self) -> usize {
        self.buffer.size_bytes().saturating_sub(PAYLOAD_OFFSET_BYTES)
    }

    /// The size of the frame if it were finished now.
    pub(crate) fn frame_size_bytes(&self) -> usize {
        frame_size_bytes(self.groups.len(), self.payload_size_bytes())
    }

    /// Adds an appended entry. This is the fast path for the most common record.
    #[inline]
    pub(crate) fn append(&mut self, entry: &EntryRecord<'_>) {
        self.begin_payload();
        entry.encode_append(&mut self.buffer);
        self.on_appended(entry);
    }

    #[inline]
    fn on_appended(&mut self, entry: &EntryRecord<'_>) {
        let id = EntryId { index: entry.index, term: entry.term };
        let group = self.group(entry.group);
        group.line.entries = match group.line.entries {
            Some((first, _)) if first.index < id.index => Some((first, id)),
            _ => Some((id, id)),
        };
        if !group.rewritten.is_empty() {
            cut_rewritten(&mut group.rewritten, id.index);
        }
    }

    #[inline]
    fn begin_payload(&mut self) {
        if self.buffer.size_bytes() < PAYLOAD_OFFSET_BYTES {
            self.buffer.resize(PAYLOAD_OFFSET_BYTES);
        }
    }

    /// Adds a record.
    pub(crate) fn push(&mut self, record: &Record<'_>) {
        self.begin_payload();
        record.encode(&mut self.buffer);
        match *record {
            Record::Append(entry) => self.on_appended(&entry),
            Record::Rewrite(entry) => {
                let group = self.group(entry.group);
                group.line.has_rewrites = true;
                match group.rewritten.last_mut() {
                    Some((_, last)) if *last + 1 == entry.index => *last = entry.index,
                    _ => group.rewritten.push((entry.index, entry.index)),
                }
            }
            Record::HardState(group, hard_state) => {
                self.group(group).line.hard_state = Some(hard_state);
            }
            Record::Checkpoint(group, last) => {
                let line = &mut self.group(group).line;
                line.checkpoint = line.checkpoint.max(Some(last));
            }
            Record::Install(group, install) => {
                let pending = self.group(group);
                pending.rewritten.clear();
                let GroupDirectory { hard_state, is_repaired, .. } = pending.line;
                pending.line = GroupDirectory {
                    hard_state,
                    is_repaired,
                    install: Some(install),
                    ..GroupDirectory::new(group)
                };
            }
            Record::Installed(group) => self.group(group).line.is_installed = true,
            Record::Repaired(group) => self.group(group).line.is_repaired = true,
            Record::Leave(group) => self.group(group).line.is_gone = true,
            Record::Metadata(key, value) => self.metadata.push((key, value.to_vec())),
        }
    }

    #[inline]
    fn group(&mut self, group: GroupId) -> &mut PendingGroup {
        let found = self.groups.binary_search_by_key(&group, |pending| pending.line.group);
        let slot = found.unwrap_or_else(|slot| self.insert_group(slot, group));
        &mut self.groups[slot]
    }

    /// The slow path, taken once per group and frame.
    #[cold]
    fn insert_group(&mut self, slot: usize, group: GroupId) -> usize {
        let line = GroupDirectory::new(group);
        self.groups.insert(slot, PendingGroup { line, rewritten: Vec::new() });
        slot
    }

    /// Turns the buffer into a complete frame, with a header built from `binding` and with
    /// `directory` at both ends. Returns the header's checksum.
    pub(crate) fn finish(&mut self, binding: &FrameBinding, directory: &[GroupDirectory]) -> u64 {
        let payload_size = self.payload_size_bytes();
        self.buffer.resize(PAYLOAD_OFFSET_BYTES + payload_size);
        let offset = payload_offset_bytes(directory.len());
        self.buffer.resize(frame_size_bytes(directory.len(), payload_size));
        let frame = self.buffer.as_mut_bytes();
        if PAYLOAD_OFFSET_BYTES < offset {
            frame.copy_within(PAYLOAD_OFFSET_BYTES..PAYLOAD_OFFSET_BYTES + payload_size, offset);
        }
        let flags = binding.flags | if self.metadata.is_empty() { 0 } else { FLAG_METADATA };
        finish_frame(frame, &FrameBinding { flags, ..*binding }, directory, payload_size)
    }
}

/// Drops the rewritten ranges that an append at `index` overwrites.
fn cut_rewritten(rewritten: &mut Vec<(u64, u64)>, index: u64) {
    for range in rewritten.iter_mut() {
        range.1 = range.1.min(index - 1);
    }
    rewritten.retain(|(first, last)| first <= last);
}
