//! Converts between Raft's types and the WAL's records, and names the metadata records of the groups
//! that share a WAL.
//!
//! A group's metadata records have keys of its own choice. A hosted group's key and value are
//! wrapped, so that they cannot be confused with those of another group.
//!
//! Invariant: a wrapped value is longer than any other.
//!
//! Source: docs/format/wal.md.

use std::collections::BTreeMap;

use engine::wal::limits::METADATA_VALUE_BYTES_MAX;
use engine::wal::position::GroupId;
use engine::wal::record::{EntryId, EntryRecord, HardState};
use raft::{Entry, EntryKind};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The metadata records of one group, by key.
pub(crate) type Metadata = BTreeMap<u64, Vec<u8>>;

/// The metadata key for the range of entries being replaced. No member has this ID.
pub(crate) const REPLACING_KEY: u64 = 0;
/// The metadata key for the origin of an unconfirmed store. All further keys are member IDs.
pub(super) const ORIGIN_KEY: u64 = u64::MAX;
/// The longest value of a group's metadata record.
pub(super) const VALUE_BYTES_MAX: usize = METADATA_VALUE_BYTES_MAX - 3 * size_of::<u64>();

/// The key under which the WAL stores a hosted group's record.
pub(crate) fn wrapped_key(group: GroupId, key: u64) -> u64 {
    xxh3_64_with_seed(&key.to_le_bytes(), group.0)
}

/// The value that the WAL stores for a hosted group's record. An empty one deletes the record.
pub(crate) fn wrapped_value(group: GroupId, key: u64, value: &[u8]) -> Vec<u8> {
    if value.is_empty() {
        return Vec::new();
    }
    let mut wrapped = [group.0, key, value.len() as u64].map(u64::to_le_bytes).concat();
    wrapped.extend_from_slice(value);
    wrapped.resize(METADATA_VALUE_BYTES_MAX, 0);
    wrapped
}

/// Sorts a WAL's metadata records by group. Those that are not wrapped belong to `own`.
pub(crate) fn metadata_by_group(records: &Metadata, own: GroupId) -> BTreeMap<GroupId, Metadata> {
    let mut groups: BTreeMap<GroupId, Metadata> = BTreeMap::new();
    for (key, value) in records {
        let (group, key, value) = unwrap(value).unwrap_or((own, *key, value));
        groups.entry(group).or_default().insert(key, value.to_vec());
    }
    groups
}

fn unwrap(wrapped: &[u8]) -> Option<(GroupId, u64, &[u8])> {
    let (words, value) = wrapped.split_last_chunk::<VALUE_BYTES_MAX>()?;
    let ([group, key, size], []) = words.as_chunks::<8>() else { return None };
    let [group, key, size] = [group, key, size].map(|word| u64::from_le_bytes(*word));
    Some((GroupId(group), key, value.get(..usize::try_from(size).ok()?)?))
}

/// The range of entries that was being replaced when the member stopped, if any.
pub(crate) fn interrupted_replacement(records: &Metadata) -> Option<(u64, EntryId)> {
    let (words, []) = records.get(&REPLACING_KEY)?.as_chunks::<8>() else { return None };
    let [first, index, term] = words else { return None };
    let [first, index, term] = [first, index, term].map(|word| u64::from_le_bytes(*word));
    Some((first, EntryId { index, term }))
}

pub(super) fn record_of(state: &raft::HardState) -> HardState {
    HardState {
        term: state.term.0,
        vote: state.vote.map_or(0, |vote| vote.0),
        commit: state.commit.0,
    }
}

pub(super) fn record_of_entry(group: GroupId, entry: &Entry) -> EntryRecord<'_> {
    EntryRecord {
        group,
        index: entry.index.0,
        term: entry.term.0,
        kind: kind_number(entry),
        data: &entry.data,
    }
}

fn kind_number(entry: &Entry) -> u8 {
    match entry.kind {
        EntryKind::Empty => 0,
        EntryKind::Command => 1,
        EntryKind::ConfigChange => 2,
    }
}

/// The kind of an entry read back from the WAL.
pub(crate) fn kind_from_number(number: u8) -> Option<EntryKind> {
    match number {
        0 => Some(EntryKind::Empty),
        1 => Some(EntryKind::Command),
        2 => Some(EntryKind::ConfigChange),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_with_the_same_key_return_to_their_groups() {
        let (own, hosted) = (GroupId(1), GroupId(1 << 62 | 5));
        let longest = vec![7; VALUE_BYTES_MAX];
        let records = Metadata::from([
            (9, longest.clone()),
            (wrapped_key(hosted, 9), wrapped_value(hosted, 9, b"short")),
            (wrapped_key(hosted, 10), wrapped_value(hosted, 10, &longest)),
        ]);
        let groups = metadata_by_group(&records, own);
        assert_eq!(groups[&own], Metadata::from([(9, longest.clone())]));
        assert_eq!(groups[&hosted], Metadata::from([(9, b"short".to_vec()), (10, longest)]));
    }
}
