//! Salvage: rebuilds a store from the readable pages of a corrupt checkpoint (the store as written
//! to disk at one Raft log index).
//!
//! The live keys and the metadata (such as leases and users) are copied into an empty store. Key
//! history, ranges of deleted keys and the freelist are not read, so corruption in them does not
//! affect the result.
//!
//! [`Losses`] lists what could not be copied. A log entry after the checkpoint may depend on that
//! lost data, so `Losses` also decides which entries are safe to apply.
//!
//! Invariants:
//! - Data is copied only from pages that match the checksum stored in their parent.
//! - Authentication is on in the new store if it may have been on in the checkpoint.

mod losses;
mod walk;

use std::collections::{BTreeMap, BTreeSet};

use api::KeyValue;
pub use losses::{Losses, LostRecords, RecordKind};
pub use walk::Gap;
use walk::{CellLocation, read_run, walk};

use crate::catalog::{KEYSPACE_PREFIX, POLICY_PREFIX};
use crate::engine::{Engine, OpenError};
use crate::mvcc::verify::VALUES;
use crate::mvcc::version::{Position, ValueRef, Version};
use crate::page::map::{PageError, PageMap};
use crate::page::meta::Meta;
use crate::page::node::Node;
use crate::system::GroupState;
use crate::tree::{Tree, extents};
use crate::writers::WRITERS_PREFIX;

/// TTL of a lease that is granted again because its record is lost and keys still name it: long
/// enough for its holder to return, and finite, so that a dead holder does not keep a lock.
pub const REGRANTED_TTL_S: i64 = 3_600;

/// A rebuild in progress. Call [`Rebuild::step`] until it returns false, then [`Rebuild::finish`]; the
/// new store may write checkpoints in between.
#[derive(Debug)]
pub struct Rebuild<'a> {
    source: &'a dyn PageMap,
    meta: &'a Meta,
    state: GroupState,
    /// The live keys that are still to be copied, newest first.
    keys: Vec<(Position, Box<[u8]>, CellLocation)>,
    /// The leases that copied keys name.
    leases: BTreeSet<i64>,
    lost_keys: Vec<Gap>,
}

impl<'a> Rebuild<'a> {
    /// Lists the readable keys of the checkpoint `meta`, and prepares the empty store `target` for them.
    ///
    /// # Errors
    /// [`OpenError::State`]: a newer release wrote the checkpoint.
    pub fn new(
        source: &'a dyn PageMap,
        meta: &'a Meta,
        target: &mut Engine,
    ) -> Result<Rebuild<'a>, OpenError> {
        let state = GroupState::decode(&meta.state).ok_or(OpenError::State)?;
        let [keys_tree, ..] = &meta.trees;
        let mut keys = Vec::new();
        let lost_keys = walk(source, keys_tree, |sums| sums.weight, &mut |key, value, location| {
            let version = Version::decode(value);
            if !version.is_tombstone() {
                keys.push((version.at, key.into(), location));
            }
        });
        keys.sort_unstable_by_key(|(at, ..)| std::cmp::Reverse(*at));
        target.load_format(&state);
        Ok(Rebuild { source, meta, state, keys, leases: BTreeSet::new(), lost_keys })
    }

    /// Copies the next key, or records it as lost. False when none is left.
    ///
    /// # Errors
    /// A page of `target` is corrupt.
    pub fn step(&mut self, target: &mut Engine) -> Result<bool, PageError> {
        let Some((at, key, location)) = self.keys.pop() else { return Ok(false) };
        let mut value = Vec::new();
        match read_version(self.source, &self.meta.trees[VALUES], &key, location, &mut value) {
            Ok(kv) => {
                self.leases.extend((kv.lease != 0).then_some(kv.lease));
                target.load(at, kv, false)?;
            }
            Err(cause) => self.lost_keys.push(Gap::of_key(&key, cause)),
        }
        Ok(true)
    }

    /// Copies leases, users and the rest, and puts `target` at the checkpoint's place in the log.
    ///
    /// # Errors
    /// A page of `target` is corrupt.
    pub fn finish(self, target: &mut Engine) -> Result<Losses, PageError> {
        assert!(self.keys.is_empty());
        let [_, _, system_tree, ..] = &self.meta.trees;
        let mut losses = Losses::of_keys(self.lost_keys);
        let mut records = BTreeMap::new();
        let gaps = walk(self.source, system_tree, |sums| sums.entries, &mut |key, value, _| {
            match key {
                // Loading the keys has made their attachments again.
                [ATTACHMENT_PREFIX, rest @ ..] => losses.record_attachment(rest),
                // A backup has no members, and their records may refer to pages of the old file.
                [MEMBER_PREFIX, ..] => {}
                // Nor does it list other keyspaces.
                [KEYSPACE_PREFIX | POLICY_PREFIX, ..] => {}
                _ => drop(records.insert(key.to_vec(), value.to_vec())),
            }
        });
        losses.record_system_gaps(&gaps);
        records.retain(|key, _| !losses.are_writers_lost || key.first() != Some(&WRITERS_PREFIX));
        let may_be_lost =
            |key: &[u8]| gaps.iter().any(|gap| gap.overlaps(key, Some(&[key, &[0]].concat())));
        let may_be_protected = crate::auth::reconcile_records(&mut records, may_be_lost);
        target.load_checkpoint(&records, &self.state, self.meta.applied_index)?;
        if may_be_protected {
            target.protect_salvaged()?;
        }
        let revision = self.state.revision;
        losses.partial_after =
            target.standby().is_some_and(|it| revision < it.last.main).then_some(revision);
        if losses.has_lost(RecordKind::Leases) {
            for id in self.leases {
                if target.load_missing_lease(id, REGRANTED_TTL_S)? {
                    losses.regranted_leases.push(id);
                }
            }
        }
        Ok(losses)
    }
}

/// Reads a live key's version, with its value in `value`.
fn read_version<'v>(
    source: &dyn PageMap,
    values: &Tree,
    key: &'v [u8],
    location: CellLocation,
    value: &'v mut Vec<u8>,
) -> Result<KeyValue<'v>, PageError> {
    let leaf = source.read_copy(location.page, 1, location.checksum)?;
    let version = Version::decode(Node::new(&leaf).leaf_cell(location.slot).value);
    let content = version.content.expect("only live keys are listed");
    *value = match content.value {
        ValueRef::Inline(bytes) => bytes.to_vec(),
        ValueRef::Run(run) | ValueRef::RunWithCrc(run, _) => read_run(source, &run)?,
        ValueRef::Packed(packed) => extents::read_copy(values, source, packed.span())?,
    };
    Ok(KeyValue {
        key,
        value,
        create_revision: content.create,
        mod_revision: version.at.main,
        version: content.version,
        lease: content.lease,
    })
}

// First bytes of keys in the system tree; see `docs/format/versions.md`.
const ATTACHMENT_PREFIX: u8 = b'K';
const MEMBER_PREFIX: u8 = b'M';
