//! Reads etcd's write-ahead log (WAL): the member's IDs, its newest snapshot, and the entries that
//! its database may lack.
//!
//! A segment is a sequence of frames, each a length and a protobuf record. A record carries the
//! CRC-32C of the data of all records so far.
//!
//! Invariants:
//! - A corrupt segment gives an error, never a panic. Only a torn write at the end of the newest
//!   segment is dropped, as etcd drops it.
//! - Memory holds only membership changes and entries above the database's index, up to a limit.
//!
//! Source: etcd's server/storage/wal.

use std::fs::File;
use std::io::{BufReader, Read};
use std::path::{Path, PathBuf};

use prost::Message;

use super::ImportError;
use crate::files::data_directory::contents::{is_etcd_segment, names_in};

/// An entry of etcd's Raft log.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Entry {
    #[prost(int32, tag = "1")]
    pub kind: i32,
    #[prost(uint64, tag = "2")]
    pub term: u64,
    #[prost(uint64, tag = "3")]
    pub index: u64,
    #[prost(bytes, tag = "4")]
    pub data: Vec<u8>,
}

impl Entry {
    pub fn is_member_change(&self) -> bool {
        self.kind == ENTRY_MEMBER_CHANGE
    }

    /// The keys of clients are below `/1` in the v2 store.
    fn is_v2_write(&self) -> bool {
        let request = V2Request::decode(&self.data[..]);
        request
            .is_ok_and(|it| ["PUT", "POST"].contains(&&*it.method) && it.path.starts_with(b"/1/"))
    }
}

#[derive(Message)]
struct V2Request {
    #[prost(string, tag = "2")]
    method: String,
    #[prost(bytes, tag = "3")]
    path: Vec<u8>,
}

/// A place in etcd's log. The order is Raft's: the greater one is more up to date.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Message)]
pub(super) struct Position {
    #[prost(uint64, tag = "2")]
    pub term: u64,
    #[prost(uint64, tag = "1")]
    pub index: u64,
}

/// What a WAL holds.
#[derive(Debug, Default)]
pub(super) struct Log {
    pub member_id: u64,
    pub cluster_id: u64,
    /// The newest committed snapshot; zeros if there is none.
    pub snapshot: Position,
    /// The snapshots after which the WAL has every entry, newest first.
    pub usable_snapshots: Vec<Position>,
    /// The member's current term.
    pub term: u64,
    /// Whether a client has written a key with the v2 API.
    pub has_v2_writes: bool,
    /// The end of the log.
    pub last: Position,
    /// The highest index that this member knew to be committed.
    pub commit_index: u64,
    /// The membership changes, and all entries above the database's index.
    pub entries: Vec<Entry>,
    /// Whether the WAL is as `etcdutl snapshot restore` writes it, with no election since.
    pub is_fresh_restore: bool,
}

#[derive(Message)]
struct Record {
    #[prost(int64, tag = "1")]
    kind: i64,
    #[prost(uint32, tag = "2")]
    crc: u32,
    #[prost(bytes, tag = "3")]
    data: Vec<u8>,
}

#[derive(Message)]
struct Metadata {
    #[prost(uint64, tag = "1")]
    member_id: u64,
    #[prost(uint64, tag = "2")]
    cluster_id: u64,
}

#[derive(Message)]
struct HardState {
    #[prost(uint64, tag = "1")]
    term: u64,
    #[prost(uint64, tag = "3")]
    commit: u64,
}

/// The newest segments in `directory` whose sequence numbers have no gap, oldest first.
pub(super) fn segments_in(directory: &Path) -> Vec<PathBuf> {
    let mut names = names_in(directory).unwrap_or_default();
    names.retain(|name| is_etcd_segment(name));
    let sequence = |name: &String| u64::from_str_radix(&name[..16], 16).unwrap_or_default();
    let is_gap = |pair: &[String]| sequence(&pair[0]).checked_add(1) != Some(sequence(&pair[1]));
    let first = names.windows(2).rposition(is_gap).map_or(0, |gap| gap + 1);
    names[first..].iter().map(|name| directory.join(name)).collect()
}

/// Reads `segments`, of which there is at least one. The database holds the effects of the entries
/// up to `applied_index`.
pub(super) fn read(segments: &[PathBuf], applied_index: u64) -> Result<Log, ImportError> {
    let newest = segments.last().expect("the caller found a segment");
    let mut reader = LogReader { applied_index, ..LogReader::default() };
    for path in segments {
        let unreadable = |error| ImportError::unreadable(path, error);
        let file = File::open(path).map_err(unreadable)?;
        let size_bytes = file.metadata().map_err(unreadable)?.len();
        let segment = Segment { bytes: BufReader::new(file), size_bytes, offset_bytes: 0 };
        reader.read_segment(segment, path == newest).map_err(ImportError::corrupt(path))?;
    }
    reader.finish().map_err(ImportError::corrupt(newest))
}

struct Segment<R> {
    bytes: R,
    size_bytes: u64,
    offset_bytes: u64,
}

enum Frame {
    /// The end of the file, or the zeros that etcd allocates ahead.
    End,
    /// The file ends inside the frame.
    Cut,
    Whole {
        /// The record's bytes and their padding.
        bytes: Vec<u8>,
        record_size_bytes: usize,
    },
}

impl<R: Read> Segment<R> {
    fn next_frame(&mut self) -> std::io::Result<Frame> {
        let Some(left_bytes) = (self.size_bytes - self.offset_bytes).checked_sub(8) else {
            return Ok(if self.offset_bytes == self.size_bytes { Frame::End } else { Frame::Cut });
        };
        let mut length = [0; 8];
        self.bytes.read_exact(&mut length)?;
        let length = u64::from_le_bytes(length);
        if length == 0 {
            return Ok(Frame::End);
        }
        // The top bit announces padding, whose size is in the same byte.
        let padding_bytes = if length >> 63 == 1 { (length >> 56) & 7 } else { 0 };
        let record_size_bytes = length & ((1 << 56) - 1);
        if left_bytes < record_size_bytes + padding_bytes {
            return Ok(Frame::Cut);
        }
        if KEPT_BYTES_MAX < record_size_bytes {
            return Err(std::io::Error::other("a record is larger than 1 GiB"));
        }
        let mut bytes = vec![0; (record_size_bytes + padding_bytes) as usize];
        self.bytes.read_exact(&mut bytes)?;
        self.offset_bytes += 8 + bytes.len() as u64;
        Ok(Frame::Whole { bytes, record_size_bytes: record_size_bytes as usize })
    }
}

/// Whether one of the disk sectors that `bytes` cover, from `offset_bytes`, was never written.
fn is_torn(bytes: &[u8], offset_bytes: u64) -> bool {
    let first_size_bytes = SECTOR_SIZE_BYTES - (offset_bytes % SECTOR_SIZE_BYTES as u64) as usize;
    let (first, rest) = bytes.split_at(first_size_bytes.min(bytes.len()));
    let mut sectors = std::iter::once(first).chain(rest.chunks(SECTOR_SIZE_BYTES));
    sectors.any(|sector| sector.iter().all(|byte| *byte == 0))
}

#[derive(Default)]
struct LogReader {
    applied_index: u64,
    crc: u32,
    ids: Option<(u64, u64)>,
    state: HardState,
    snapshots: Vec<Position>,
    /// The indexes of the snapshots that came from a leader, and replaced the log before them.
    received: Vec<u64>,
    has_v2_writes: bool,
    /// The entries from this index to `last` were read without a gap.
    first_index: u64,
    last: Position,
    kept: Vec<Entry>,
    kept_bytes: u64,
}

impl LogReader {
    fn read_segment(
        &mut self,
        mut segment: Segment<impl Read>,
        is_newest: bool,
    ) -> Result<(), String> {
        loop {
            let offset_bytes = segment.offset_bytes;
            let corrupt = || format!("the record at offset {offset_bytes} is corrupt");
            let (bytes, size) = match segment.next_frame().map_err(|error| error.to_string())? {
                Frame::Whole { bytes, record_size_bytes } => (bytes, record_size_bytes),
                Frame::End => return Ok(()),
                Frame::Cut if is_newest => return Ok(()),
                Frame::Cut => return Err(corrupt()),
            };
            match Record::decode(&bytes[..size]).ok().filter(|record| self.check_crc(record)) {
                Some(record) => self.on_record(&record).ok_or_else(corrupt)?,
                None if is_newest && is_torn(&bytes, offset_bytes + 8) => return Ok(()),
                None => return Err(corrupt()),
            }
            if KEPT_BYTES_MAX < self.kept_bytes {
                return Err("the database lacks more than 1 GiB of entries".to_owned());
            }
        }
    }

    fn check_crc(&mut self, record: &Record) -> bool {
        let expected = match record.kind {
            // The oldest segment continues from segments that etcd has deleted.
            RECORD_CRC if self.crc == 0 => record.crc,
            RECORD_CRC => self.crc,
            _ => crc32c::crc32c_append(self.crc, &record.data),
        };
        self.crc = expected;
        expected == record.crc
    }

    /// Returns `None` if the record is malformed.
    fn on_record(&mut self, record: &Record) -> Option<()> {
        let data = &record.data[..];
        match record.kind {
            RECORD_METADATA => {
                let Metadata { member_id, cluster_id } = Metadata::decode(data).ok()?;
                let ids = (member_id, cluster_id);
                return (*self.ids.get_or_insert(ids) == ids).then_some(());
            }
            RECORD_ENTRY => {
                let is_valid = |entry: &Entry| {
                    (1..u64::MAX).contains(&entry.index)
                        && [ENTRY_NORMAL, ENTRY_MEMBER_CHANGE].contains(&entry.kind)
                };
                self.on_entry(Entry::decode(data).ok().filter(is_valid)?);
            }
            RECORD_STATE => self.state = HardState::decode(data).ok()?,
            RECORD_SNAPSHOT => {
                let snapshot = Position::decode(data).ok()?;
                let is_own = snapshot.index <= self.state.commit.min(self.last.index)
                    && snapshot.term <= self.last.term;
                self.received.extend((!is_own).then_some(snapshot.index));
                self.snapshots.push(snapshot);
            }
            RECORD_CRC => {}
            _ => return None,
        }
        Some(())
    }

    fn on_entry(&mut self, entry: Entry) {
        // A snapshot from the leader leaves a gap. Otherwise an entry replaces those from its index.
        let is_after_gap = self.last.index + 1 < entry.index;
        if is_after_gap || self.first_index == 0 || entry.index < self.first_index {
            self.first_index = entry.index;
        }
        while let Some(old) = self.kept.pop_if(|old| is_after_gap || entry.index <= old.index) {
            self.kept_bytes -= old.data.len() as u64;
        }
        self.last = Position { term: entry.term, index: entry.index };
        self.has_v2_writes |= entry.is_v2_write();
        if entry.is_member_change() || self.applied_index < entry.index {
            self.kept_bytes += entry.data.len() as u64;
            self.kept.push(entry);
        }
    }

    fn finish(mut self) -> Result<Log, String> {
        let ids = self.ids.filter(|(member_id, cluster_id)| *member_id != 0 && *cluster_id != 0);
        let (member_id, cluster_id) = ids.ok_or("it has no member and cluster ID")?;
        let commit_index = self.state.commit;
        let committed = self.snapshots.iter().filter(|it| it.index <= commit_index);
        let snapshot = committed.max_by_key(|it| it.index).copied().unwrap_or_default();
        // Entries of an earlier term are left from a log that the snapshot has replaced.
        self.kept.retain(|entry| match entry.index <= snapshot.index {
            true => entry.is_member_change(),
            false => snapshot.term <= entry.term,
        });
        let last = self.last.max(snapshot);
        if snapshot.index < last.index && snapshot.index + 1 < self.first_index {
            let (first, end) = (snapshot.index + 1, self.first_index - 1);
            return Err(format!("the entries {first} to {end} are missing"));
        }
        if last.index.max(self.applied_index) < commit_index {
            return Err(format!("the committed entries after {} are missing", last.index));
        }
        let is_fresh_restore = self.state.term == 1 && 0 < snapshot.index && snapshot == last;
        let received = self.received.iter().copied().filter(|index| *index <= snapshot.index);
        let oldest = received.fold(self.first_index.saturating_sub(1), u64::max);
        let older = self.snapshots.iter().filter(|it| (oldest..snapshot.index).contains(&it.index));
        Ok(Log {
            member_id,
            cluster_id,
            snapshot,
            usable_snapshots: [snapshot].into_iter().chain(older.rev().copied()).collect(),
            term: self.state.term,
            has_v2_writes: self.has_v2_writes,
            last,
            commit_index,
            entries: self.kept,
            is_fresh_restore,
        })
    }
}

const RECORD_METADATA: i64 = 1;
const RECORD_ENTRY: i64 = 2;
const RECORD_STATE: i64 = 3;
const RECORD_CRC: i64 = 4;
const RECORD_SNAPSHOT: i64 = 5;
const ENTRY_NORMAL: i32 = 0;
pub(super) const ENTRY_MEMBER_CHANGE: i32 = 1;
const SECTOR_SIZE_BYTES: usize = 512;
/// The most bytes of entries that are held in memory.
const KEPT_BYTES_MAX: u64 = 1 << 30;

#[cfg(test)]
mod tests {
    use super::*;

    /// Writes a segment in etcd's format.
    #[derive(Default)]
    struct Writer {
        bytes: Vec<u8>,
        crc: u32,
    }

    impl Writer {
        fn new() -> Writer {
            let mut writer = Writer::default();
            writer.record(RECORD_CRC, Vec::new());
            writer
                .record(RECORD_METADATA, Metadata { member_id: 7, cluster_id: 9 }.encode_to_vec());
            writer.snapshot(0, 0);
            writer
        }

        fn record(&mut self, kind: i64, data: Vec<u8>) -> &mut Writer {
            self.crc = crc32c::crc32c_append(self.crc, &data);
            let mut record = Record { kind, crc: self.crc, data }.encode_to_vec();
            let padding = (8 - record.len() as u64 % 8) % 8;
            let flag = if padding == 0 { 0 } else { (0x80 | padding) << 56 };
            self.bytes.extend((record.len() as u64 | flag).to_le_bytes());
            record.resize(record.len() + padding as usize, 0);
            self.bytes.extend(record);
            self
        }

        fn entries(&mut self, term: u64, indexes: std::ops::RangeInclusive<u64>) -> &mut Writer {
            for index in indexes {
                let entry = Entry { kind: ENTRY_NORMAL, term, index, data: vec![1; 600] };
                self.record(RECORD_ENTRY, entry.encode_to_vec());
            }
            self
        }

        fn commit(&mut self, term: u64, commit: u64) -> &mut Writer {
            self.record(RECORD_STATE, HardState { term, commit }.encode_to_vec())
        }

        fn snapshot(&mut self, term: u64, index: u64) -> &mut Writer {
            self.record(RECORD_SNAPSHOT, Position { term, index }.encode_to_vec())
        }
    }

    fn parse(bytes: &[u8], applied_index: u64, is_newest: bool) -> Result<Log, String> {
        let mut reader = LogReader { applied_index, ..LogReader::default() };
        let segment = Segment { bytes, size_bytes: bytes.len() as u64, offset_bytes: 0 };
        reader.read_segment(segment, is_newest)?;
        reader.finish()
    }

    fn places(log: &Log) -> Vec<(u64, u64)> {
        log.entries.iter().map(|entry| (entry.term, entry.index)).collect()
    }

    #[test]
    fn a_new_leaders_entries_replace_the_old_ones() {
        let mut writer = Writer::new();
        writer.entries(2, 1..=6).commit(2, 3).entries(3, 4..=5);
        let log = parse(&writer.bytes, 2, true).unwrap();
        assert_eq!(places(&log), [(2, 3), (3, 4), (3, 5)]);
        assert_eq!((log.member_id, log.cluster_id, log.commit_index), (7, 9, 3));
        assert_eq!(log.last, Position { term: 3, index: 5 });
    }

    #[test]
    fn a_snapshot_counts_once_it_is_committed_and_replaces_older_terms() {
        let mut writer = Writer::new();
        writer.entries(2, 1..=6).commit(2, 2).snapshot(3, 4);
        assert_eq!(parse(&writer.bytes, 2, true).unwrap().snapshot.index, 0);
        let log = parse(&writer.commit(3, 4).bytes, 2, true).unwrap();
        assert_eq!((places(&log), log.last), (vec![], Position { term: 3, index: 4 }));
        let log = parse(&writer.snapshot(3, 20).commit(3, 20).entries(3, 21..=21).bytes, 2, true);
        assert_eq!(places(&log.unwrap()), [(3, 21)]);
    }

    #[test]
    fn older_snapshots_are_usable_back_to_one_from_the_leader() {
        let usable = |writer: &Writer| {
            let snapshots = parse(&writer.bytes, 9, true).unwrap().usable_snapshots;
            Vec::from_iter(snapshots.iter().map(|it| it.index))
        };
        let mut writer = Writer::new();
        writer.entries(2, 1..=6).commit(2, 4).snapshot(2, 2).snapshot(2, 4).snapshot(3, 6);
        assert_eq!(usable(&writer), [4, 2, 0]);
        assert_eq!(usable(writer.entries(3, 7..=8).commit(3, 8).snapshot(3, 8)), [8, 6]);
    }

    #[test]
    fn a_clients_write_to_the_v2_store_is_noticed() {
        for (path, is_noticed) in [("/0/version", false), ("/1/key", true)] {
            let data = V2Request { method: "PUT".into(), path: path.into() }.encode_to_vec();
            let entry = Entry { kind: ENTRY_NORMAL, term: 2, index: 1, data }.encode_to_vec();
            let log = parse(&Writer::new().record(RECORD_ENTRY, entry).bytes, 1, true).unwrap();
            assert_eq!(log.has_v2_writes, is_noticed);
        }
    }

    #[test]
    fn missing_entries_are_named() {
        let gap = parse(&Writer::new().entries(2, 1..=2).entries(2, 5..=6).bytes, 0, true);
        assert_eq!(gap.unwrap_err(), "the entries 1 to 4 are missing");
        let short = parse(&Writer::new().entries(2, 1..=2).commit(2, 3).bytes, 0, true);
        assert_eq!(short.unwrap_err(), "the committed entries after 2 are missing");
    }

    #[test]
    fn only_a_restore_without_an_election_is_fresh() {
        let mut writer = Writer::new();
        writer.entries(1, 1..=3).commit(1, 3);
        assert!(!parse(&writer.bytes, 3, true).unwrap().is_fresh_restore, "a new cluster");
        assert!(parse(&writer.snapshot(1, 3).bytes, 3, true).unwrap().is_fresh_restore);
        assert!(!parse(&writer.commit(2, 3).bytes, 3, true).unwrap().is_fresh_restore);
    }

    #[test]
    fn a_torn_write_is_dropped_only_at_the_end_of_the_newest_segment() {
        let mut bytes = Writer::new().entries(2, 1..=2).bytes.clone();
        let end = bytes.len();
        bytes[(end - 1) / SECTOR_SIZE_BYTES * SECTOR_SIZE_BYTES..].fill(0);
        for bytes in [&bytes[..], &bytes[..end - 1]] {
            assert_eq!(places(&parse(bytes, 0, true).unwrap()), [(2, 1)]);
            assert!(parse(bytes, 0, false).unwrap_err().contains("is corrupt"));
        }
    }

    #[test]
    fn no_flipped_bit_or_cut_gives_a_wrong_entry_or_a_panic() {
        let whole = Writer::new().entries(2, 1..=2).commit(2, 2).bytes.clone();
        let entries = parse(&whole, 0, true).unwrap().entries;
        for at in 0..whole.len() {
            let flipped = (0..8).map(|bit| {
                let mut bytes = whole.clone();
                bytes[at] ^= 1 << bit;
                bytes
            });
            for bytes in flipped.chain([whole[..at].to_vec()]) {
                if let Ok(log) = parse(&bytes, 0, true) {
                    assert!(entries.starts_with(&log.entries), "offset {at}");
                }
            }
        }
    }
}
