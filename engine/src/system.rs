//! Stores two kinds of metadata:
//! - etcd's alarms. They are records in the system tree, the B+tree for the store's metadata.
//! - Store-wide values (`GroupState`), such as the current revision, the compact revision and the
//!   cluster version. They are encoded into each checkpoint's meta page, beside the tree roots.
//!
//! The store-wide values include the *genesis*: the storage parameters that the first log entry
//! set.
//!
//! Source: `docs/format/versions.md`.

use api::revision::Raise;
use api::{AlarmType, ClusterVersion, LoginKey, VersionLayout};

use crate::feature::{Feature, Features};
use crate::history_ids::HistoryIds;
use crate::mvcc::values::{Packing, Sweeps};
use crate::mvcc::version::Position;
use crate::page::map::PageError;
use crate::page::store::Store;
use crate::tree::{EntryFlags, Tree};

const ALARM_PREFIX: u8 = b'A';

fn alarm_key(member_id: u64, alarm: AlarmType) -> [u8; 10] {
    let mut key = [ALARM_PREFIX; 10];
    key[1..9].copy_from_slice(&member_id.to_be_bytes());
    key[9] = alarm as u8;
    key
}

/// The value of a NOSPACE alarm that only its member has raised. Any other alarm has an empty one.
const TRANSIENT: &[u8] = &[1];

/// The active alarms. There are at most two per member.
#[derive(Debug, Default)]
pub(crate) struct Alarms {
    /// Ordered by member.
    pub active: Vec<(u64, AlarmType)>,
    /// The members whose NOSPACE alarm is *transient*: the members may end it.
    pub transient: Vec<u64>,
}

impl Alarms {
    /// Whether this alarm is raised for any member.
    pub fn is_up(&self, wanted: AlarmType) -> bool {
        self.active.iter().any(|(_, alarm)| *alarm == wanted)
    }
}

/// Raises an alarm that lasts until it is disarmed, even if it was transient.
pub(crate) fn raise_alarm(
    store: &mut Store,
    system: &mut Tree,
    member_id: u64,
    alarm: AlarmType,
) -> Result<(), PageError> {
    system.insert(store, &alarm_key(member_id, alarm), &[], EntryFlags::default()).map(drop)
}

/// Raises a transient NOSPACE alarm for a member that has none.
pub(crate) fn raise_transient_alarm(
    store: &mut Store,
    system: &mut Tree,
    member_id: u64,
) -> Result<(), PageError> {
    let key = alarm_key(member_id, AlarmType::NoSpace);
    system.insert(store, &key, TRANSIENT, EntryFlags::default()).map(drop)
}

/// Clears an alarm and returns whether it was active.
pub(crate) fn clear_alarm(
    store: &mut Store,
    system: &mut Tree,
    member_id: u64,
    alarm: AlarmType,
) -> Result<bool, PageError> {
    system.remove(store, &alarm_key(member_id, alarm))
}

/// Reads the pages that changing an alarm and listing all alarms may read.
pub(crate) fn preflight_alarms(store: &Store, system: &Tree) -> Result<(), PageError> {
    system.preflight_prefix(store, ALARM_PREFIX)
}

/// Reads all alarms.
pub(crate) fn alarms(store: &Store, system: &Tree) -> Result<Alarms, PageError> {
    let mut alarms = Alarms::default();
    let mut cursor = system.cursor(store);
    let mut on_entry = cursor.seek_at_or_after(&[ALARM_PREFIX])?;
    while on_entry {
        let Some(key) = cursor.key()?.strip_prefix(&[ALARM_PREFIX]) else { break };
        let (member_id, alarm) = key.split_first_chunk().expect("an alarm's key has 10 bytes");
        let alarm = if alarm == [AlarmType::Corrupt as u8] {
            AlarmType::Corrupt
        } else {
            AlarmType::NoSpace
        };
        let member_id = u64::from_be_bytes(*member_id);
        alarms.active.push((member_id, alarm));
        alarms.transient.extend((cursor.value() == TRANSIENT).then_some(member_id));
        on_entry = cursor.next()?;
    }
    Ok(alarms)
}

/// The parameters that determine page contents. The group's first log entry sets them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct Genesis {
    pub page_size_bytes: u32,
    pub value_inline_bytes_max: u32,
    pub interval_pages_max: u32,
    pub interval_bytes_max: u64,
    pub range_tombstone_keys_min: u32,
    pub version_layout: VersionLayout,
}

/// The state of a group that the meta page stores besides the tree roots.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct GroupState {
    pub(crate) revision: i64,
    pub(crate) compact_revision: i64,
    pub(crate) compact_mark: Position,
    pub(crate) applied_term: u64,
    pub(crate) genesis: Option<Genesis>,
    /// The revisions of the range tombstones, in the order of their roots.
    pub(crate) range_tombstones: Vec<i64>,
    pub(crate) cluster_version: ClusterVersion,
    /// The lease clock; 0 in cluster version 1.
    pub(crate) lease_clock_ms: u64,
    pub(crate) history_ids: HistoryIds,
    pub(crate) packing: Packing,
    pub(crate) sweeps: Sweeps,
    /// The last compact revision whose own events were dropped.
    pub(crate) dropped_revision: Option<i64>,
    pub(crate) login_key: Option<LoginKey>,
    pub(crate) required_raise: Option<Raise>,
}

impl GroupState {
    /// The state of a group before its first entry.
    pub(crate) fn fresh() -> GroupState {
        GroupState {
            revision: 1,
            compact_revision: -1,
            compact_mark: Position::default(),
            applied_term: 0,
            genesis: None,
            range_tombstones: Vec::new(),
            cluster_version: ClusterVersion::V1,
            lease_clock_ms: 0,
            history_ids: HistoryIds::default(),
            packing: Packing::default(),
            sweeps: Sweeps::default(),
            dropped_revision: None,
            login_key: None,
            required_raise: None,
        }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let features = match self.genesis {
            None => NO_GENESIS,
            Some(Genesis {
                version_layout: VersionLayout::FullEvents,
                range_tombstone_keys_min: 0,
                ..
            }) => PLAIN,
            Some(Genesis { version_layout: VersionLayout::FullEvents, .. }) => RANGE_TOMBSTONES,
            Some(Genesis { version_layout: VersionLayout::BareEvents, .. }) => BARE_EVENTS,
            Some(Genesis { version_layout: VersionLayout::CompactsReplaced, .. }) => {
                COMPACTS_REPLACED
            }
            Some(Genesis { version_layout: VersionLayout::SparseJumps, .. }) => SPARSE_JUMPS,
        };
        assert!(RANGE_TOMBSTONES <= features || self.range_tombstones.is_empty());
        let version = u8::try_from(self.cluster_version.number()).expect("versions are few");
        let mut out = vec![version, features];
        for field in [self.revision, self.compact_revision, self.compact_mark.main] {
            out.extend_from_slice(&field.to_le_bytes());
        }
        out.extend_from_slice(&self.compact_mark.sub.to_le_bytes());
        out.extend_from_slice(&self.applied_term.to_le_bytes());
        if let Some(genesis) = self.genesis {
            let fields = [
                genesis.page_size_bytes,
                genesis.value_inline_bytes_max,
                genesis.interval_pages_max,
            ];
            fields.iter().for_each(|field| out.extend_from_slice(&field.to_le_bytes()));
            out.extend_from_slice(&genesis.interval_bytes_max.to_le_bytes());
            if RANGE_TOMBSTONES <= features {
                out.extend_from_slice(&genesis.range_tombstone_keys_min.to_le_bytes());
                out.push(self.range_tombstones.len() as u8);
                self.range_tombstones
                    .iter()
                    .for_each(|main| out.extend_from_slice(&main.to_le_bytes()));
            }
        }
        if self.cluster_version.has(Feature::ReplicatedLeaseTime) {
            out.extend_from_slice(&self.lease_clock_ms.to_le_bytes());
        }
        if self.cluster_version.has(Feature::HistoryIds) {
            self.history_ids.encode(&mut out);
        }
        if self.cluster_version.has(Feature::PackedValues) {
            self.packing.encode(&mut out);
        }
        if self.cluster_version.has(Feature::DroppedEvents) {
            out.extend_from_slice(&self.dropped_revision.unwrap_or(0).to_le_bytes());
        }
        if self.cluster_version.has(Feature::LoginKey) {
            out.push(self.login_key.is_some().into());
            out.extend(self.login_key.iter().flat_map(|key| key.0));
        }
        if self.cluster_version.has(Feature::LazySweeps) {
            self.sweeps.encode(&mut out);
        }
        if self.cluster_version.has(Feature::RequiredRaise) {
            out.extend_from_slice(&self.required_raise.map_or(0, Raise::amount).to_le_bytes());
        }
        out
    }

    /// Decodes the state from a verified meta page. Returns `None` for an unknown or inconsistent
    /// format.
    pub(crate) fn decode(bytes: &[u8]) -> Option<GroupState> {
        fn take<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
            let (head, tail) = rest.split_first_chunk()?;
            *rest = tail;
            Some(*head)
        }
        let mut rest = bytes;
        let [version, features] = take(&mut rest)?;
        let cluster_version = ClusterVersion::from_number(version.into())?;
        let mut state = GroupState {
            revision: i64::from_le_bytes(take(&mut rest)?),
            compact_revision: i64::from_le_bytes(take(&mut rest)?),
            compact_mark: Position {
                main: i64::from_le_bytes(take(&mut rest)?),
                sub: u32::from_le_bytes(take(&mut rest)?),
            },
            applied_term: u64::from_le_bytes(take(&mut rest)?),
            genesis: match features {
                NO_GENESIS => None,
                _ => Some(Genesis {
                    page_size_bytes: u32::from_le_bytes(take(&mut rest)?),
                    value_inline_bytes_max: u32::from_le_bytes(take(&mut rest)?),
                    interval_pages_max: u32::from_le_bytes(take(&mut rest)?),
                    interval_bytes_max: u64::from_le_bytes(take(&mut rest)?),
                    range_tombstone_keys_min: match features {
                        PLAIN => 0,
                        _ => u32::from_le_bytes(take(&mut rest)?),
                    },
                    version_layout: match features {
                        PLAIN | RANGE_TOMBSTONES => VersionLayout::FullEvents,
                        BARE_EVENTS => VersionLayout::BareEvents,
                        COMPACTS_REPLACED => VersionLayout::CompactsReplaced,
                        SPARSE_JUMPS => VersionLayout::SparseJumps,
                        _ => return None,
                    },
                }),
            },
            range_tombstones: Vec::new(),
            cluster_version,
            lease_clock_ms: 0,
            history_ids: HistoryIds::default(),
            packing: Packing::default(),
            sweeps: Sweeps::default(),
            dropped_revision: None,
            login_key: None,
            required_raise: None,
        };
        if RANGE_TOMBSTONES <= features {
            let [count] = take(&mut rest)?;
            for _ in 0..count {
                state.range_tombstones.push(i64::from_le_bytes(take(&mut rest)?));
            }
        }
        if cluster_version.has(Feature::ReplicatedLeaseTime) {
            state.lease_clock_ms = u64::from_le_bytes(take(&mut rest)?);
        }
        if cluster_version.has(Feature::HistoryIds) {
            state.history_ids = HistoryIds::decode(&mut rest)?;
        }
        if cluster_version.has(Feature::PackedValues) {
            state.packing = Packing::decode(take(&mut rest)?)?;
        }
        if cluster_version.has(Feature::DroppedEvents) {
            state.dropped_revision =
                Some(i64::from_le_bytes(take(&mut rest)?)).filter(|it| *it != 0);
        }
        if cluster_version.has(Feature::LoginKey) {
            state.login_key = match take(&mut rest)? {
                [0] => None,
                [1] => Some(LoginKey(take(&mut rest)?)),
                _ => return None,
            };
        }
        if cluster_version.has(Feature::LazySweeps) {
            state.sweeps = Sweeps::decode(take(&mut rest)?)?;
        }
        if cluster_version.has(Feature::RequiredRaise) {
            state.required_raise = Raise::by(i64::from_le_bytes(take(&mut rest)?));
        }
        let is_valid = rest.is_empty()
            && state.dropped_revision.is_none_or(|it| (1..=state.compact_revision).contains(&it))
            && 1 <= state.revision
            && -1 <= state.compact_revision
            && state.compact_revision <= state.revision
            && state.range_tombstones.is_sorted_by(|one, other| one < other)
            && state.range_tombstones.last().is_none_or(|last| *last <= state.revision);
        is_valid.then_some(state)
    }
}

/// The second byte of the state encodes the features that the genesis enabled. Each value includes
/// the earlier ones.
const NO_GENESIS: u8 = 0;
const PLAIN: u8 = 1;
/// Large deletions use range tombstones.
const RANGE_TOMBSTONES: u8 = 2;
/// Events are bare.
const BARE_EVENTS: u8 = 3;
/// Compaction removes the versions replaced at the compact revision.
const COMPACTS_REPLACED: u8 = 4;
/// Jumps are sparse.
const SPARSE_JUMPS: u8 = 5;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history_ids::{SPANS_MAX, Span};
    use crate::page::limits::{META_STATE_BYTES_MAX, RANGE_TOMBSTONES_MAX};

    #[test]
    fn group_state_round_trips_and_invalid_bytes_are_rejected() {
        let genesis = Genesis {
            page_size_bytes: 4096,
            value_inline_bytes_max: 640,
            interval_pages_max: 3,
            interval_bytes_max: 1 << 40,
            range_tombstone_keys_min: 0,
            version_layout: VersionLayout::FullEvents,
        };
        let mark = Position { main: 3, sub: 9 };
        let full = GroupState {
            revision: 7,
            compact_revision: 5,
            compact_mark: mark,
            applied_term: 4,
            genesis: Some(genesis),
            ..GroupState::fresh()
        };
        let with_tombstones = GroupState {
            genesis: Some(Genesis { range_tombstone_keys_min: 9, ..genesis }),
            range_tombstones: vec![4, 7],
            ..full.clone()
        };
        let later = [
            VersionLayout::BareEvents,
            VersionLayout::CompactsReplaced,
            VersionLayout::SparseJumps,
        ]
        .map(|version_layout| GroupState {
            genesis: Some(Genesis { version_layout, ..genesis }),
            ..full.clone()
        });
        let mut unknown = later[0].encode();
        unknown[1] = SPARSE_JUMPS + 1;
        assert_eq!(GroupState::decode(&unknown), None);
        let upgraded = GroupState {
            cluster_version: ClusterVersion::V2,
            lease_clock_ms: 9,
            ..with_tombstones.clone()
        };
        let spans = vec![Span { id: 8, after_revision: 3 }; SPANS_MAX];
        let largest = GroupState {
            revision: 99,
            dropped_revision: Some(4),
            login_key: Some(LoginKey([7; 16])),
            required_raise: Raise::by(1 << 40),
            cluster_version: ClusterVersion::NEWEST,
            packing: Packing {
                next_address: 9,
                live_bytes: 5,
                unswept_bytes: 2,
                sweep_from: Some(0),
                purge_from: Some(4),
                is_sweep_thorough: false,
                needs_repack: true,
            },
            sweeps: Sweeps { garbage_bytes: 3, percent: 20, is_hurried: true, ..Sweeps::default() },
            range_tombstones: (1..=RANGE_TOMBSTONES_MAX as i64).collect(),
            history_ids: HistoryIds { identity: 7, term: 4, spans },
            ..upgraded.clone()
        };
        assert!(largest.encode().len() <= META_STATE_BYTES_MAX);
        let mut newer = upgraded.encode();
        newer[0] = ClusterVersion::NEWEST.number() as u8 + 1;
        assert_eq!(GroupState::decode(&newer), None);
        for state in [GroupState::fresh(), full.clone(), with_tombstones, upgraded, largest]
            .into_iter()
            .chain(later)
        {
            let bytes = state.encode();
            assert_eq!(GroupState::decode(&bytes), Some(state.clone()));
            for size in 0..bytes.len() {
                assert_eq!(GroupState::decode(&bytes[..size]), None);
            }
        }
        let ahead = GroupState { compact_revision: 8, ..full };
        assert_eq!(GroupState::decode(&ahead.encode()), None);
    }
}
