//! The records of the write-ahead log (WAL), such as Raft entries and hard states, and their
//! encoding.
//!
//! A record is a header, a body, and zero padding to a multiple of 8 bytes. Fixed-size bodies
//! consist of little-endian `u64`s.
//!
//! Invariants:
//! - `check_record` accepts exactly what the writer encodes.
//! - Any other input is rejected with [`Malformed`] and never causes a panic.
//!
//! Source: `docs/format/wal.md`.

use bytes::Bytes;
use zerocopy::little_endian::{U16, U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use super::buffer::WalBuffer;
use super::limits::{ENTRY_DATA_BYTES_MAX, INDEX_MAX, METADATA_VALUE_BYTES_MAX};
use super::position::GroupId;

/// The Raft state that must be durable besides the log entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    /// Highest term seen.
    pub term: u64,
    /// The member voted for in that term, or 0 for none.
    pub vote: u64,
    /// Highest index known committed.
    pub commit: u64,
}

/// An index of the log with the term of its entry; (0, 0) is before the first one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct EntryId {
    /// Index of the entry.
    pub index: u64,
    /// Its term.
    pub term: u64,
}

/// A snapshot received from a peer that is being installed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Install {
    /// The last entry that the snapshot includes. The log continues after it.
    pub last: EntryId,
    /// The checksum of the staging file's manifest, which identifies the received pages.
    pub checksum: u64,
}

/// A log entry to write. Its data was encoded by the proposer and is opaque here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct EntryRecord<'a> {
    pub group: GroupId,
    pub index: u64,
    pub term: u64,
    /// The caller's kind of entry; opaque here.
    pub kind: u8,
    pub data: &'a [u8],
}

/// An entry read from the log; `data` shares the memory of its frame.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct RecoveredEntry {
    pub index: u64,
    pub term: u64,
    /// The caller's kind of entry.
    pub kind: u8,
    pub data: Bytes,
}

/// A decoded WAL record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Record<'a> {
    /// An appended entry. It replaces any entries at or after its index.
    Append(EntryRecord<'a>),
    /// A copy of an entry that is already in the log, written so that an older segment can be
    /// released. It replaces nothing.
    Rewrite(EntryRecord<'a>),
    /// The group's whole hard state.
    HardState(GroupId, HardState),
    /// Both durable checkpoints include the entries up to this one, so recovery does not need them.
    Checkpoint(GroupId, EntryId),
    /// A received snapshot replaces the log. The install may have to be repeated after a crash.
    Install(GroupId, Install),
    /// The last snapshot install is durable.
    Installed(GroupId),
    /// What recovery lost of the group has been restored.
    Repaired(GroupId),
    /// The group left this WAL.
    Leave(GroupId),
    /// A small key-value pair of the caller's. The newest value of a key wins, and an empty value
    /// deletes it.
    Metadata(u64, &'a [u8]),
}

/// The bytes are not a valid record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed record: {reason}")]
pub struct Malformed {
    /// What is wrong.
    pub reason: &'static str,
}

/// The header that precedes each record's body.
#[derive(Clone, Copy, Debug, FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
pub(crate) struct RecordHeader {
    kind: u8,
    entry_kind: u8,
    reserved: U16,
    size_bytes: U32,
    /// The group, or the key of a metadata record.
    subject: U64,
}

pub(crate) const RECORD_HEADER_SIZE_BYTES: usize = 16;
const _: () = assert!(size_of::<RecordHeader>() == RECORD_HEADER_SIZE_BYTES);

/// The index and term that precede an entry's data.
const ENTRY_PREFIX_SIZE_BYTES: usize = 16;

/// Everything that precedes an entry's data.
#[derive(Clone, Copy, Debug, IntoBytes, Immutable)]
#[repr(C)]
struct EntryHead {
    header: RecordHeader,
    index: U64,
    term: U64,
}

const _: () = assert!(size_of::<EntryHead>() == RECORD_HEADER_SIZE_BYTES + ENTRY_PREFIX_SIZE_BYTES);

const KIND_APPEND: u8 = 1;
const KIND_REWRITE: u8 = 2;
const KIND_HARD_STATE: u8 = 3;
const KIND_CHECKPOINT: u8 = 4;
const KIND_INSTALL: u8 = 5;
const KIND_INSTALLED: u8 = 6;
const KIND_LEAVE: u8 = 7;
const KIND_METADATA: u8 = 8;
const KIND_REPAIRED: u8 = 9;

impl EntryRecord<'_> {
    /// The encoded size of the entry's record, including padding.
    #[inline]
    pub(crate) fn size_bytes(&self) -> usize {
        RECORD_HEADER_SIZE_BYTES + (ENTRY_PREFIX_SIZE_BYTES + self.data.len()).next_multiple_of(8)
    }

    /// Appends the entry to `buffer` as a [`Record::Append`].
    #[inline]
    pub(crate) fn encode_append(&self, buffer: &mut WalBuffer) {
        encode_entry(buffer, KIND_APPEND, self);
    }
}

impl Record<'_> {
    /// The encoded size, including padding.
    pub(crate) fn size_bytes(&self) -> usize {
        let body = match self {
            Record::Append(entry) | Record::Rewrite(entry) => return entry.size_bytes(),
            Record::HardState(..) | Record::Install(..) => 24,
            Record::Checkpoint(..) => 16,
            Record::Installed(_) | Record::Leave(_) | Record::Repaired(_) => 0,
            Record::Metadata(_, value) => value.len(),
        };
        RECORD_HEADER_SIZE_BYTES + body.next_multiple_of(8)
    }

    /// Appends the encoded record to `buffer`.
    pub(crate) fn encode(&self, buffer: &mut WalBuffer) {
        let start = buffer.size_bytes();
        match *self {
            Record::Append(entry) => encode_entry(buffer, KIND_APPEND, &entry),
            Record::Rewrite(entry) => encode_entry(buffer, KIND_REWRITE, &entry),
            Record::HardState(group, state) => {
                let words = [state.term, state.vote, state.commit];
                encode_words(buffer, KIND_HARD_STATE, group, words);
            }
            Record::Checkpoint(group, last) => {
                encode_words(buffer, KIND_CHECKPOINT, group, [last.index, last.term]);
            }
            Record::Install(group, install) => {
                let words = [install.last.index, install.last.term, install.checksum];
                encode_words(buffer, KIND_INSTALL, group, words);
            }
            Record::Installed(group) => encode_words(buffer, KIND_INSTALLED, group, []),
            Record::Leave(group) => encode_words(buffer, KIND_LEAVE, group, []),
            Record::Repaired(group) => encode_words(buffer, KIND_REPAIRED, group, []),
            Record::Metadata(key, value) => {
                assert!(value.len() <= METADATA_VALUE_BYTES_MAX);
                buffer.extend_from_slice(header_of(KIND_METADATA, 0, key, value.len()).as_bytes());
                buffer.extend_from_slice(value);
            }
        }
        buffer.resize(buffer.size_bytes().next_multiple_of(8));
        assert!(buffer.size_bytes() - start == self.size_bytes());
    }
}

fn header_of(kind: u8, entry_kind: u8, subject: u64, size: usize) -> RecordHeader {
    let size = u32::try_from(size).expect("bodies are bounded by ENTRY_DATA_BYTES_MAX");
    RecordHeader {
        kind,
        entry_kind,
        reserved: U16::ZERO,
        size_bytes: U32::new(size),
        subject: U64::new(subject),
    }
}

#[inline]
fn encode_entry(buffer: &mut WalBuffer, kind: u8, entry: &EntryRecord<'_>) {
    assert!(0 < entry.index && entry.index <= INDEX_MAX);
    assert!(entry.data.len() <= ENTRY_DATA_BYTES_MAX);
    let start = buffer.size_bytes();
    let size = ENTRY_PREFIX_SIZE_BYTES + entry.data.len();
    let head = EntryHead {
        header: header_of(kind, entry.kind, entry.group.0, size),
        index: U64::new(entry.index),
        term: U64::new(entry.term),
    };
    buffer.extend_padded(head.as_bytes(), entry.data);
    assert!(buffer.size_bytes() - start == entry.size_bytes());
}

fn encode_words<const N: usize>(buffer: &mut WalBuffer, kind: u8, group: GroupId, words: [u64; N]) {
    buffer.extend_from_slice(header_of(kind, 0, group.0, N * 8).as_bytes());
    buffer.extend_from_slice(words.map(U64::new).as_bytes());
}

/// Decodes the first record of `bytes` and returns it with its encoded size.
pub(crate) fn check_record(bytes: &[u8]) -> Result<(Record<'_>, usize), Malformed> {
    let Ok((header, rest)) = RecordHeader::ref_from_prefix(bytes) else {
        return Err(Malformed { reason: "record header cut short" });
    };
    let size = header.size_bytes.get() as usize;
    if rest.len() < size {
        return Err(Malformed { reason: "record body cut short" });
    }
    let layout = RECORD_HEADER_SIZE_BYTES + size.next_multiple_of(8);
    if bytes.len() < layout {
        return Err(Malformed { reason: "record padding cut short" });
    }
    if bytes[RECORD_HEADER_SIZE_BYTES + size..layout].iter().any(|byte| *byte != 0) {
        return Err(Malformed { reason: "record padding is not zero" });
    }
    let is_entry = matches!(header.kind, KIND_APPEND | KIND_REWRITE);
    if header.reserved.get() != 0 || (!is_entry && header.entry_kind != 0) {
        return Err(Malformed { reason: "reserved bytes are not zero" });
    }
    Ok((check_body(header, &rest[..size])?, layout))
}

fn check_body<'a>(header: &RecordHeader, body: &'a [u8]) -> Result<Record<'a>, Malformed> {
    let group = GroupId(header.subject.get());
    Ok(match header.kind {
        KIND_APPEND => Record::Append(check_entry(header, body)?),
        KIND_REWRITE => Record::Rewrite(check_entry(header, body)?),
        KIND_HARD_STATE => {
            let [term, vote, commit] = check_words(body)?;
            Record::HardState(group, HardState { term, vote, commit })
        }
        KIND_CHECKPOINT => {
            let [index, term] = check_words(body)?;
            Record::Checkpoint(group, check_entry_id(index, term)?)
        }
        KIND_INSTALL => {
            let [index, term, checksum] = check_words(body)?;
            Record::Install(group, Install { last: check_entry_id(index, term)?, checksum })
        }
        KIND_INSTALLED => {
            let [] = check_words(body)?;
            Record::Installed(group)
        }
        KIND_LEAVE => {
            let [] = check_words(body)?;
            Record::Leave(group)
        }
        KIND_REPAIRED => {
            let [] = check_words(body)?;
            Record::Repaired(group)
        }
        KIND_METADATA if body.len() <= METADATA_VALUE_BYTES_MAX => {
            Record::Metadata(header.subject.get(), body)
        }
        KIND_METADATA => return Err(Malformed { reason: "metadata value too large" }),
        _ => return Err(Malformed { reason: "unknown kind of record" }),
    })
}

fn check_entry<'a>(header: &RecordHeader, body: &'a [u8]) -> Result<EntryRecord<'a>, Malformed> {
    if body.len() < ENTRY_PREFIX_SIZE_BYTES {
        return Err(Malformed { reason: "entry without index and term" });
    }
    let (prefix, data) = body.split_at(ENTRY_PREFIX_SIZE_BYTES);
    let [index, term] = check_words(prefix)?;
    check_entry_id(index, term)?;
    if index == 0 {
        return Err(Malformed { reason: "entry without an index" });
    }
    if ENTRY_DATA_BYTES_MAX < data.len() {
        return Err(Malformed { reason: "entry too large" });
    }
    let group = GroupId(header.subject.get());
    Ok(EntryRecord { group, index, term, kind: header.entry_kind, data })
}

fn check_entry_id(index: u64, term: u64) -> Result<EntryId, Malformed> {
    if INDEX_MAX < index {
        return Err(Malformed { reason: "index out of range" });
    }
    Ok(EntryId { index, term })
}

fn check_words<const N: usize>(body: &[u8]) -> Result<[u64; N], Malformed> {
    match <[U64; N]>::read_from_bytes(body) {
        Ok(words) => Ok(words.map(U64::get)),
        Err(_) => Err(Malformed { reason: "body of a fixed record has the wrong size" }),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const ENTRY: EntryRecord<'static> =
        EntryRecord { group: GroupId(3), index: 9, term: 2, kind: 5, data: b"abc" };

    const ALL: [Record<'static>; 9] = [
        Record::Append(ENTRY),
        Record::Rewrite(ENTRY),
        Record::HardState(GroupId(3), HardState { term: 2, vote: 1, commit: 8 }),
        Record::Checkpoint(GroupId(3), EntryId { index: 4, term: 1 }),
        Record::Install(GroupId(3), Install { last: EntryId { index: 4, term: 1 }, checksum: 77 }),
        Record::Installed(GroupId(3)),
        Record::Leave(GroupId(3)),
        Record::Repaired(GroupId(3)),
        Record::Metadata(12, b"birth"),
    ];

    #[test]
    fn every_kind_round_trips() {
        let mut buffer = WalBuffer::new();
        for record in ALL {
            record.encode(&mut buffer);
        }
        let mut rest = buffer.as_bytes();
        for record in ALL {
            let (found, size) = check_record(rest).unwrap();
            assert_eq!(found, record);
            assert_eq!(size, record.size_bytes());
            rest = &rest[size..];
        }
        assert!(rest.is_empty());
    }

    #[test]
    fn every_truncation_is_refused() {
        for record in ALL {
            let mut buffer = WalBuffer::new();
            record.encode(&mut buffer);
            for size in 0..buffer.size_bytes() {
                assert!(check_record(&buffer.as_bytes()[..size]).is_err());
            }
        }
    }

    proptest! {
        #[test]
        fn hostile_bytes_are_refused_or_read(
            bytes in proptest::collection::vec(any::<u8>(), 0..99),
        ) {
            if let Ok((record, size)) = check_record(&bytes) {
                prop_assert_eq!(record.size_bytes(), size);
            }
        }
    }
}
