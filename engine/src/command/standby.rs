//! Encodes and decodes *standby steps*, the log entries with which a standby copies its source.
//!
//! Invariants:
//! - A step carries data from another cluster, so decoding never panics. It checks everything that
//!   does not depend on the store's state.
//! - What counts as a valid step is part of the log's meaning.
//!
//! Source: `docs/format/command.md`.

use api::ClusterVersion;

use super::Malformed;
use super::import::{RECORDS_MAX, REVISION_MAX, Record, require};
use super::reader::Reader;

const BEGIN: u8 = 1;
const LOAD: u8 = 2;
const CHANGES: u8 = 3;
const COMPACT: u8 = 4;
const GRANT: u8 = 5;
const END: u8 = 6;
const ACCOUNTS: u8 = 7;
const PROMOTE: u8 = 8;
// Cluster version 5.
const MARK: u8 = 9;
const BARRIER: u8 = 10;
const STOP: u8 = 11;

/// Identifies a state of the source's users and roles. Every change of them gives another value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AuthVersion {
    /// Whether authentication is on.
    pub is_enabled: bool,
    /// etcd's auth revision.
    pub revision: u64,
}

/// The source's [history ID](crate::history_ids) of `revision`, and of the standby's later revisions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct HistoryMark {
    pub id: Option<u64>,
    pub revision: i64,
}

impl HistoryMark {
    /// The mark with a stored ID, where 0 stands for none.
    pub(crate) fn stored(id: u64, revision: i64) -> HistoryMark {
        HistoryMark { id: Some(id).filter(|id| *id != 0), revision }
    }
}

/// How a standby found that its source does not have the history that it copied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mismatch {
    /// The source's revision was below the standby's.
    Behind = 1,
    /// The source has another history ID for the standby's revision.
    HistoryId = 2,
    /// The source has other keys at the standby's revision.
    Keys = 3,
    /// The source was restored to a later revision, and lacks some of the standby's keys.
    Restored = 4,
}

impl Mismatch {
    pub(crate) fn from_number(number: u64) -> Option<Mismatch> {
        let all = [Mismatch::Behind, Mismatch::HistoryId, Mismatch::Keys, Mismatch::Restored];
        all.into_iter().find(|mismatch| *mismatch as u64 == number)
    }
}

/// One change of a standby. Records are in the encoding of an import batch.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Step<'a> {
    /// Makes an empty store a standby.
    Begin,
    /// The next changes come from a snapshot, which lacks history before `compact_revision`.
    Load {
        source_id: u64,
        compact_revision: i64,
    },
    /// Puts and deletions in ascending order. All changes up to the revision `complete` are then
    /// written and become visible, unless that is 0.
    Changes {
        records: Vec<Record<'a>>,
        complete: i64,
    },
    Compact {
        revision: i64,
    },
    /// Leases to add, or whose TTLs to correct.
    Grant {
        records: Vec<Record<'a>>,
    },
    /// Leases to remove. One that has keys stays.
    End {
        ids: Vec<i64>,
    },
    /// Replaces all users and roles.
    Accounts {
        records: Vec<Record<'a>>,
        version: AuthVersion,
    },
    /// Makes the store writable. With a `bump`, the revision rises by that much and is compacted.
    Promote {
        bump: i64,
    },
    /// Names the history that the next changes belong to.
    Mark(HistoryMark),
    /// Outdates every step that was prepared before it.
    Barrier,
    /// Ends the copying for good. Only a promotion with a bump may follow.
    Stop(Mismatch),
}

impl<'a> Step<'a> {
    /// The lowest cluster version at which the step is valid.
    pub(crate) fn first_version(&self) -> ClusterVersion {
        match self {
            Step::Mark(_) | Step::Barrier | Step::Stop(_) => ClusterVersion::V5,
            _ => ClusterVersion::V4,
        }
    }

    /// Whether the step needs the next sequence number. The others must not lose to a busy writer.
    pub fn is_numbered(&self) -> bool {
        !matches!(self, Step::Barrier | Step::Stop(_))
    }

    /// Encodes the step as the one that follows `sequence` others.
    pub fn encode(&self, sequence: u64) -> Vec<u8> {
        let (kind, numbers, records): (u8, &[i64], &[Record<'_>]) = match self {
            Step::Begin => (BEGIN, &[], &[]),
            Step::Load { source_id, compact_revision } => {
                (LOAD, &[source_id.cast_signed(), *compact_revision], &[])
            }
            Step::Changes { records, complete } => (CHANGES, &[*complete], records),
            Step::Compact { revision } => (COMPACT, &[*revision], &[]),
            Step::Grant { records } => (GRANT, &[], records),
            Step::End { ids } => (END, ids, &[]),
            Step::Accounts { records, version } => {
                (ACCOUNTS, &[version.is_enabled.into(), version.revision.cast_signed()], records)
            }
            Step::Promote { bump } => (PROMOTE, &[*bump], &[]),
            Step::Mark(mark) => (MARK, &[mark.id.unwrap_or(0).cast_signed(), mark.revision], &[]),
            Step::Barrier => (BARRIER, &[], &[]),
            Step::Stop(mismatch) => (STOP, &[*mismatch as i64], &[]),
        };
        let mut out = vec![kind];
        out.extend_from_slice(&sequence.to_le_bytes());
        out.extend(numbers.iter().flat_map(|number| number.to_le_bytes()));
        records.iter().for_each(|record| record.encode(&mut out));
        out
    }

    /// Decodes and validates a step, and returns it with its sequence number.
    pub fn decode(bytes: &'a [u8]) -> Result<(u64, Step<'a>), Malformed> {
        let reader = &mut Reader { rest: bytes };
        let (kind, sequence) = (reader.u8()?, reader.u64()?);
        let step = match kind {
            BEGIN => Step::Begin,
            LOAD => Step::Load { source_id: reader.u64()?, compact_revision: revision(reader)? },
            CHANGES => {
                let complete = revision(reader)?;
                let records = records(reader, RECORDS_MAX, |it| it.position().is_some())?;
                let positions = records.iter().map(Record::position);
                require(positions.is_sorted_by(|one, other| one < other), "order of revisions")?;
                Step::Changes { records, complete }
            }
            COMPACT => Step::Compact { revision: revision(reader)? },
            GRANT => {
                let is_lease = |record: &Record<'_>| matches!(record, Record::Lease(_));
                Step::Grant { records: records(reader, RECORDS_MAX, is_lease)? }
            }
            END => {
                let count = reader.rest.len() / size_of::<i64>();
                require(count <= RECORDS_MAX, "number of records")?;
                Step::End { ids: (0..count).map(|_| reader.i64()).collect::<Result<_, _>>()? }
            }
            ACCOUNTS => {
                let (is_enabled, revision) = (reader.u64()? != 0, revision(reader)? as u64);
                let records = records(reader, usize::MAX, |it| matches!(it, Record::Account(_)))?;
                Step::Accounts { records, version: AuthVersion { is_enabled, revision } }
            }
            PROMOTE => Step::Promote { bump: revision(reader)? },
            MARK => Step::Mark(HistoryMark::stored(reader.u64()?, revision(reader)?)),
            BARRIER => Step::Barrier,
            STOP => Step::Stop(
                Mismatch::from_number(reader.u64()?).ok_or(Malformed::Field("mismatch"))?,
            ),
            _ => return Err(Malformed::Field("step kind")),
        };
        if reader.rest.is_empty() { Ok((sequence, step)) } else { Err(Malformed::TrailingBytes) }
    }
}

/// Overwrites the sequence number of an encoded step.
pub fn set_sequence(step: &mut [u8], sequence: u64) {
    step[1..][..size_of::<u64>()].copy_from_slice(&sequence.to_le_bytes());
}

/// Whether an encoded step is of a kind that the NOSPACE alarm forbids.
pub fn takes_space(step: &[u8]) -> bool {
    matches!(step.first(), Some(&(CHANGES | GRANT)))
}

fn revision(reader: &mut Reader<'_>) -> Result<i64, Malformed> {
    let revision = reader.i64()?;
    require((0..=REVISION_MAX).contains(&revision), "revision").map(|()| revision)
}

fn records<'a>(
    reader: &mut Reader<'a>,
    count_max: usize,
    is_allowed: fn(&Record<'_>) -> bool,
) -> Result<Vec<Record<'a>>, Malformed> {
    let mut records = Vec::new();
    while !reader.rest.is_empty() {
        require(records.len() < count_max, "number of records")?;
        let record = Record::take(reader)?;
        require(is_allowed(&record), "record kind")?;
        records.push(record);
    }
    Ok(records)
}
