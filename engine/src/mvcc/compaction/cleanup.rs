//! The edits that follow when a compaction step has removed events or keys: freeing values, dropping
//! deleted keys and detaching keys from leases.
//!
//! Invariant: a step may pause between any two cleanups. They remove only what no read can see.

use crate::lease;
use crate::mvcc::trees::Trees;
use crate::mvcc::version::{KeyRef, Position, Record, Version};
use crate::page::layout::RunRef;
use crate::page::map::{PageError, PageMap};
use crate::page::store::Store;
use crate::tree::{EntryFlags, Tree};

/// One edit of a compaction step.
#[derive(Debug)]
pub(crate) enum Cleanup {
    /// Frees a value.
    Run(RunRef),
    /// Drops a key whose newest version is the tombstone at this position.
    Tombstone(Position, Vec<u8>),
    TombstoneOfLongKey(Position, RunRef),
    /// Detaches a key from this lease, unless it has been put with the lease again.
    Attachment(i64, Vec<u8>),
    /// Rewrites an entry of history, or of the oldest range tombstone.
    Rewrite {
        is_event: bool,
        key: Vec<u8>,
        value: Vec<u8>,
        flags: EntryFlags,
    },
}

impl Cleanup {
    /// The cleanups of a removed event.
    pub(super) fn of_event(at: Position, event: &[u8]) -> impl Iterator<Item = Cleanup> + use<> {
        let record = Record::decode(event);
        let run = record.undo.and_then(|version| version.run()).map(Cleanup::Run);
        let tombstone = record.is_deletion.then(|| match record.key {
            KeyRef::Inline(key) => Cleanup::Tombstone(at, key.to_vec()),
            KeyRef::Run(run) => Cleanup::TombstoneOfLongKey(at, run),
        });
        run.into_iter().chain(tombstone)
    }

    /// Makes the edit.
    pub(super) fn apply<M: PageMap>(&self, trees: &mut Trees<M>) -> Result<(), PageError> {
        match self {
            Cleanup::Run(run) => trees.store.free_run(run),
            Cleanup::Tombstone(at, key) => super::drop_key(trees, *at, key)?,
            Cleanup::TombstoneOfLongKey(at, run) => {
                // The keys entry owns the run and stays until its newest tombstone is removed.
                let key = trees.store.read_run(run)?.to_vec();
                super::drop_key(trees, *at, &key)?;
            }
            Cleanup::Attachment(id, key) => {
                if !trees.is_leased_by(*id, key)? {
                    lease::detach_if_attached(&mut trees.store, &mut trees.system, *id, key)?;
                }
            }
            Cleanup::Rewrite { is_event, key, value, flags } => {
                let Trees { store, history, range_tombstones, .. } = trees;
                let tree = if *is_event { history } else { &mut range_tombstones[0].keys };
                let was_there = tree.insert(store, key, value, *flags)?;
                assert!(was_there, "the rewritten entry exists");
            }
        }
        Ok(())
    }

    /// Reads what the edit needs if it is the next change. If `is_thorough`, also reads what it may
    /// need after other changes.
    pub(super) fn preflight<M: PageMap>(
        &self,
        trees: &Trees<M>,
        is_thorough: bool,
    ) -> Result<(), PageError> {
        let Trees { store, keys, history, system, range_tombstones, .. } = trees;
        let removal = |tree: &Tree, store: &Store<M>, key: &[u8]| match is_thorough {
            true => tree.preflight(store, key).map(drop),
            false => tree.preflight_remove(store, key),
        };
        match self {
            Cleanup::Run(_) => Ok(()),
            Cleanup::Tombstone(_, key) => removal(keys, store, key),
            Cleanup::TombstoneOfLongKey(_, run) => removal(keys, store, store.read_run(run)?),
            Cleanup::Attachment(id, key) => {
                let detached = removal(system, store, &lease::attached_key(*id, key));
                keys.get(store, key).and(detached)
            }
            Cleanup::Rewrite { is_event, key, value, .. } => {
                let tree = if *is_event { history } else { &range_tombstones[0].keys };
                match is_thorough {
                    true => tree.preflight(store, key).map(drop),
                    false => tree.preflight_insert(store, key, |_| Ok(value.len())),
                }
            }
        }
    }
}

/// Collects the cleanups of keys that leave a range tombstone. The order decides page numbers.
#[derive(Debug, Default)]
pub(super) struct DroppedVersions {
    runs: Vec<Cleanup>,
    attachments: Vec<Cleanup>,
}

impl DroppedVersions {
    pub(super) fn add(&mut self, key: &[u8], version: &Version<'_>) {
        self.runs.extend(version.run().map(Cleanup::Run));
        if let Some(content) = version.content.filter(|content| content.lease != 0) {
            self.attachments.push(Cleanup::Attachment(content.lease, key.to_vec()));
        }
    }

    pub(super) fn into_cleanups(self) -> impl Iterator<Item = Cleanup> {
        self.runs.into_iter().chain(self.attachments)
    }
}
