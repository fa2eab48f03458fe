//! The format of a segment: a header with the state of its group's series, and a body with records.
//! `docs/format/archive.md` describes it.
//!
//! Invariants:
//! - The header has its own checksum and includes the body's, so it can be read and trusted alone.
//! - Decoding any bytes returns an error or a consistent segment, and never panics.

use bytes::Bytes;
use engine::command::import::REVISION_MAX;
use member::remote::source;
use net::etcd::proto::mvccpb::KeyValue;
use prost::{Enumeration, Message, Oneof};

/// The version of the archive's format.
pub(super) const FORMAT: u32 = 2;
/// Reading this much of a segment is enough for its header.
pub(super) const HEAD_SIZE_BYTES_MAX: u64 = 1024;
/// A larger file is not read.
pub(super) const SEGMENT_SIZE_BYTES_MAX: u64 = 2 << 30;

const MAGIC: &[u8; 8] = b"corearch";
/// The magic, the format and the header's size.
const PREFIX_SIZE_BYTES: usize = 16;
const TRUNCATED: &str = "the segment is truncated";
const INCONSISTENT: &str = "the segment's contents are inconsistent";

/// The state of a group's series at the end of a segment. A new field needs a new format, because
/// readers compute [`Header::checksum`] from the fields that they know.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Header {
    /// The cluster ID in the group's responses.
    #[prost(fixed64, tag = "1")]
    pub cluster_id: u64,
    /// The name of the group's directory.
    #[prost(string, tag = "2")]
    pub group: String,
    #[prost(uint64, tag = "3")]
    pub sequence: u64,
    /// A random number by which a process recognises its own segment. It changes with each connection.
    #[prost(fixed64, tag = "4")]
    pub writer: u64,
    /// The first segment of this *chain*, a run of segments with consecutive revisions.
    #[prost(uint64, tag = "5")]
    pub chain: u64,
    /// The [`Header::checksum`] of the previous segment, or 0 in the first of a chain.
    #[prost(fixed32, tag = "6")]
    pub previous_checksum: u32,
    /// The revision before the segment's first.
    #[prost(int64, tag = "7")]
    pub after_revision: i64,
    #[prost(int64, tag = "8")]
    pub last_revision: i64,
    /// The digest of the last revision, if the writer has seen its changes.
    #[prost(fixed32, optional, tag = "9")]
    pub last_digest: Option<u32>,
    /// The latest time in this and the earlier segments of its era.
    #[prost(int64, tag = "10")]
    pub time_us: i64,
    /// The time of the latest [`Mark`].
    #[prost(int64, tag = "11")]
    pub mark_us: i64,
    /// The chain's newest base.
    #[prost(message, optional, tag = "12")]
    pub base: Option<Base>,
    /// Segments before this one have expired, and so have the bases that need them.
    #[prost(uint64, tag = "13")]
    pub retained_from: u64,
    #[prost(uint64, tag = "14")]
    pub body_size_bytes: u64,
    #[prost(fixed32, tag = "15")]
    pub body_checksum: u32,
    /// Counts the group's histories from 1. It is 0 in format 1; see [`Header::timeline()`].
    #[prost(uint64, tag = "16")]
    pub timeline: u64,
    /// The group's random identity, if the source reports one.
    #[prost(fixed64, optional, tag = "17")]
    pub identity: Option<u64>,
    /// The history ID of the last revision, if the source reports one.
    #[prost(fixed64, optional, tag = "18")]
    pub history_id: Option<u64>,
    #[prost(message, optional, tag = "19")]
    pub era: Option<Era>,
    /// See [`Header::series_age_us`].
    #[prost(int64, optional, tag = "20")]
    pub age_us: Option<i64>,
    /// For how long backups have seen that the keyspace does not exist.
    #[prost(int64, tag = "21")]
    pub dropped_for_us: i64,
}

/// The segments that one process has written with one setting of its clock.
#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct Era {
    /// The first segment.
    #[prost(uint64, tag = "1")]
    pub sequence: u64,
    /// The first time that it covers.
    #[prost(int64, tag = "2")]
    pub from_us: i64,
    /// A random number for the process.
    #[prost(fixed64, tag = "3")]
    pub run: u64,
    #[prost(enumeration = "Doubt", tag = "4")]
    pub doubt: i32,
}

/// Why the times of an era may be wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
#[repr(i32)]
pub(super) enum Doubt {
    None = 0,
    StorageDiffers = 1,
    Jumped = 2,
    WentBack = 3,
}

impl Doubt {
    pub(super) fn reason(self) -> &'static str {
        match self {
            Doubt::None => "the clocks agreed",
            Doubt::StorageDiffers => "the clocks of the backup's host and of the storage differed",
            Doubt::Jumped => "the clock jumped while the backup ran",
            Doubt::WentBack => "the clock went back between two runs of the backup",
        }
    }
}

/// A backup file from which a restore starts.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Base {
    /// The segment that added it, which has no records.
    #[prost(uint64, tag = "1")]
    pub sequence: u64,
    /// This segment and those after it have every revision after the base's.
    #[prost(uint64, tag = "2")]
    pub replay_from: u64,
    /// Part of the file's name.
    #[prost(fixed64, tag = "3")]
    pub nonce: u64,
    #[prost(int64, tag = "4")]
    pub revision: i64,
    /// The series' revision when the base was added, or in a chain's first base its own. Revisions
    /// up to it keep the previous base, so that adding a base changes no restore that was possible.
    #[prost(int64, tag = "5")]
    pub first_revision: i64,
    /// When it was added.
    #[prost(int64, tag = "6")]
    pub time_us: i64,
    #[prost(uint64, tag = "7")]
    pub size_bytes: u64,
    /// The checksum that ends the file.
    #[prost(bytes = "bytes", tag = "8")]
    pub sha256: Bytes,
    /// The auth revision just before the base was saved. etcd 3.4 does not report it.
    #[prost(uint64, optional, tag = "9")]
    pub auth_revision: Option<u64>,
    #[prost(bool, tag = "10")]
    pub is_auth_enabled: bool,
    #[prost(int64, optional, tag = "11")]
    pub age_us: Option<i64>,
}

impl Base {
    /// The [`Header::series_age_us`] at which it was added.
    pub(super) fn series_age_us(&self) -> i64 {
        self.age_us.unwrap_or(self.time_us)
    }
}

#[derive(Clone, PartialEq, Message)]
struct Body {
    #[prost(message, repeated, tag = "1")]
    records: Vec<Envelope>,
}

#[derive(Clone, PartialEq, Message)]
struct Envelope {
    #[prost(oneof = "Record", tags = "1, 2, 3")]
    record: Option<Record>,
}

/// An element of a segment's body.
#[derive(Clone, PartialEq, Oneof)]
pub(super) enum Record {
    #[prost(message, tag = "1")]
    Revision(Revision),
    #[prost(message, tag = "2")]
    Mark(Mark),
    /// The TTL of a lease that a key of this segment has, and that no mark has listed yet.
    #[prost(message, tag = "3")]
    LeaseTtl(Lease),
}

/// The changes of one revision, or a part of them. The parts may lie in several segments.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Revision {
    #[prost(int64, tag = "1")]
    pub number: i64,
    /// When the backup first knew of it. It was written before. Only the last part has this.
    #[prost(int64, tag = "2")]
    pub time_us: i64,
    #[prost(message, repeated, tag = "3")]
    pub changes: Vec<Change>,
    /// The index of the first change. A part at 0 replaces the revision's earlier parts.
    #[prost(uint64, tag = "4")]
    pub offset: u64,
    #[prost(bool, tag = "5")]
    pub has_more: bool,
}

impl From<source::Revision> for Revision {
    fn from(part: source::Revision) -> Revision {
        let source::Revision { number, changes, offset, has_more, .. } = part;
        let convert = |source::Change { kv, is_deletion }| Change { kv, is_deletion };
        let changes = changes.into_iter().map(convert).collect();
        Revision { number, time_us: 0, changes, offset, has_more }
    }
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Change {
    #[prost(message, required, tag = "1")]
    pub kv: KeyValue,
    #[prost(bool, tag = "2")]
    pub is_deletion: bool,
}

/// States that every later revision was written after `time_us`, and how the state that has no
/// revisions had changed by then.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Mark {
    #[prost(int64, tag = "1")]
    pub time_us: i64,
    /// Whether `granted` lists all leases, instead of those that are new.
    #[prost(bool, tag = "2")]
    pub has_all_leases: bool,
    #[prost(message, repeated, tag = "3")]
    pub granted: Vec<Lease>,
    #[prost(int64, repeated, tag = "4")]
    pub ended: Vec<i64>,
    /// Whether the users or roles differ from those of the newest base.
    #[prost(bool, tag = "5")]
    pub has_newer_users: bool,
    /// The keyspace's quota, retention and limits, in JSON. Only shard 0 has this and `cut`.
    #[prost(string, optional, tag = "6")]
    pub settings: Option<String>,
    #[prost(message, optional, tag = "7")]
    pub cut: Option<Cut>,
    /// In the first segment of a timeline: its store is a new one, which was not restored.
    #[prost(bool, tag = "8")]
    pub began_empty: bool,
}

/// The revisions that the shards of a keyspace had at one moment.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Cut {
    /// By shard.
    #[prost(int64, repeated, tag = "1")]
    pub revisions: Vec<i64>,
    /// They were written before this time.
    #[prost(int64, tag = "2")]
    pub time_us: i64,
    /// While cuts succeed, a write is in a recorded one within this time.
    #[prost(int64, tag = "3")]
    pub delay_us_max: i64,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct Lease {
    #[prost(int64, tag = "1")]
    pub id: i64,
    #[prost(int64, tag = "2")]
    pub ttl_s: i64,
}

impl Record {
    /// Appends the record to a body.
    pub(super) fn append_to(self, body: &mut Vec<u8>) {
        // Encoded messages concatenate to the message that has all their records.
        let single = Body { records: vec![Envelope { record: Some(self) }] };
        single.encode(body).expect("a vector grows");
    }
}

impl Revision {
    /// Extends the checksum of the revision's `earlier` changes, which begins at 0.
    pub(super) fn digest_after(&self, earlier: u32) -> u32 {
        self.changes.iter().fold(earlier, |digest, Change { kv, is_deletion }| {
            let (deletion, key_size) = (i64::from(*is_deletion), kv.key.len() as i64);
            let numbers = [deletion, key_size, kv.create_revision, kv.version, kv.lease];
            let parts = [numbers.map(i64::to_le_bytes).as_flattened(), &kv.key, &kv.value]
                .map(crc32c::crc32c);
            crc32c::crc32c_append(digest, parts.map(u32::to_le_bytes).as_flattened())
        })
    }
}

impl Header {
    pub(super) fn timeline(&self) -> u64 {
        self.timeline.max(1)
    }

    /// A time that advances only while a backup runs, and that no clock's setting changes.
    pub(super) fn series_age_us(&self) -> i64 {
        self.age_us.unwrap_or(self.time_us)
    }

    /// The header of an empty segment that continues this one, in the current format.
    pub(super) fn next(&self) -> Header {
        Header {
            sequence: self.sequence + 1,
            previous_checksum: self.checksum(),
            after_revision: self.last_revision,
            timeline: self.timeline(),
            ..self.clone()
        }
    }

    /// Makes this the first segment of a chain that begins after `revision`.
    pub(super) fn begin_chain(&mut self, revision: i64) {
        (self.chain, self.previous_checksum) = (self.sequence, 0);
        (self.after_revision, self.last_revision) = (revision, revision);
        (self.last_digest, self.base) = (None, None);
    }

    fn format(&self) -> u32 {
        if self.timeline == 0 { 1 } else { FORMAT }
    }

    /// Returns the segment that has this header and `body`, which the header then describes.
    pub(super) fn seal(&mut self, body: &[u8]) -> Bytes {
        (self.body_size_bytes, self.body_checksum) = (body.len() as u64, crc32c::crc32c(body));
        let head = self.head();
        [&head[..], &crc32c::crc32c(&head).to_le_bytes(), body].concat().into()
    }

    /// The checksum that follows the header in its segment.
    pub(super) fn checksum(&self) -> u32 {
        crc32c::crc32c(&self.head())
    }

    fn head(&self) -> Vec<u8> {
        let size_bytes = self.encoded_len() as u32;
        [&MAGIC[..], &self.format().to_le_bytes(), &size_bytes.to_le_bytes(), &self.encode_to_vec()]
            .concat()
    }

    /// Whether this segment continues `previous`.
    pub(super) fn follows(&self, previous: &Header) -> bool {
        self.chain == previous.chain
            && self.after_revision == previous.last_revision
            && self.previous_checksum == previous.checksum()
    }

    /// Decodes the header at the start of `bytes`, and returns it with the body's offset.
    pub(super) fn read(bytes: &[u8]) -> Result<(Header, usize), &'static str> {
        let number_at = |offset: usize| {
            let number = bytes.get(offset..).and_then(<[u8]>::first_chunk).ok_or(TRUNCATED)?;
            Ok::<_, &str>(u32::from_le_bytes(*number))
        };
        let end = PREFIX_SIZE_BYTES + number_at(12)? as usize;
        if !bytes.starts_with(MAGIC) {
            return Err("the file is not a segment");
        }
        if HEAD_SIZE_BYTES_MAX < end as u64 || number_at(end)? != crc32c::crc32c(&bytes[..end]) {
            return Err("the segment's header fails its checksum");
        }
        if !(1..=FORMAT).contains(&number_at(8)?) {
            return Err("this release cannot read the segment's format");
        }
        let header = Header::decode(&bytes[PREFIX_SIZE_BYTES..end]).ok();
        Ok((header.filter(Header::is_consistent).ok_or(INCONSISTENT)?, end + size_of::<u32>()))
    }

    fn is_consistent(&self) -> bool {
        let is_valid = |base: &Base| {
            [self.chain, base.replay_from, base.sequence, self.sequence].is_sorted()
                && [1, base.revision, base.first_revision, self.last_revision].is_sorted()
        };
        [1, self.chain, self.sequence].is_sorted()
            && [1, self.retained_from, self.sequence].is_sorted()
            && [1, self.after_revision, self.last_revision, REVISION_MAX].is_sorted()
            && [0, self.mark_us, self.time_us, i64::MAX / 2].is_sorted()
            && [0, self.series_age_us(), i64::MAX / 2].is_sorted()
            && [0, self.dropped_for_us, i64::MAX / 2].is_sorted()
            && self.timeline <= u64::from(u32::MAX)
            && self.era.is_none_or(|it| it.sequence <= self.sequence && Doubt::is_valid(it.doubt))
            && self.base.as_ref().is_none_or(is_valid)
    }
}

/// A segment that has been read and checked.
#[derive(Debug)]
pub(super) struct Segment {
    pub header: Header,
    pub records: Vec<Record>,
}

impl Segment {
    pub(super) fn marks(&self) -> impl DoubleEndedIterator<Item = &Mark> {
        self.records.iter().filter_map(|record| match record {
            Record::Mark(mark) => Some(mark),
            _ => None,
        })
    }

    pub(super) fn read(bytes: &Bytes) -> Result<Segment, &'static str> {
        let (header, offset) = Header::read(bytes)?;
        let body = bytes.slice(offset..);
        if (body.len() as u64) < header.body_size_bytes {
            return Err(TRUNCATED);
        }
        if (body.len() as u64, crc32c::crc32c(&body))
            != (header.body_size_bytes, header.body_checksum)
        {
            return Err("the segment fails its checksum");
        }
        let envelopes = Body::decode(body).map_err(|_| INCONSISTENT)?.records;
        let records: Option<Vec<_>> = envelopes.into_iter().map(|it| it.record).collect();
        let segment = Segment { header, records: records.ok_or(INCONSISTENT)? };
        if segment.is_consistent() { Ok(segment) } else { Err(INCONSISTENT) }
    }

    fn is_consistent(&self) -> bool {
        let mut last = self.header.after_revision;
        let is_valid = |record: &Record| match record {
            Record::Revision(Revision { number, changes, offset, has_more, .. }) => {
                let next = last + 1;
                last += i64::from(!has_more);
                let belongs = |it: &Change| it.kv.mod_revision == next && !it.kv.key.is_empty();
                *number == next
                    && (0 < *offset || !changes.is_empty())
                    && changes.iter().all(belongs)
            }
            Record::Mark(mark) => mark.granted.iter().all(|lease| lease.id != 0),
            Record::LeaseTtl(lease) => lease.id != 0,
        };
        self.records.iter().all(is_valid) && last == self.header.last_revision
    }
}
