//! The edits that follow when a compaction step has removed events or keys: freeing values, dropping
//! deleted keys and detaching keys from leases.
//!
//! Invariant: a step may pause between any two cleanups. They remove only what no read can see.

use crate::lease;
use crate::limits::{SWEEP_STEP_LEAVES_MAX, SWEEP_STEP_WINDOWS_MAX};
use crate::mvcc::trees::Trees;
use crate::mvcc::version::{KeyRef, Position, Record, ValueRef, Version};
use crate::page::layout::RunRef;
use crate::page::map::PageError;
use crate::page::store::Store;
use crate::tree::extents::{self, Span};
use crate::tree::{EntryFlags, Tree};

/// One edit of a compaction step.
#[derive(Debug)]
pub(crate) enum Cleanup {
    /// Frees a value's overflow run.
    Run(RunRef),
    /// Turns packed values into garbage.
    Packed(Span),
    /// Rewrites a window of the values tree without its garbage.
    Sweep {
        window: Span,
        garbage: Vec<Span>,
    },
    /// Removes the span with this end from the garbage tree.
    Unlist(u64),
    /// Lists again what a sweep has left of a span.
    List(Span),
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
    /// Frees the value of a dropped version, unless it is inline.
    pub(super) fn of_value(version: &Version<'_>) -> Option<Cleanup> {
        match version.content?.value {
            ValueRef::Packed(packed) => Some(Cleanup::Packed(packed.span())),
            _ => version.run().map(Cleanup::Run),
        }
    }

    /// The cleanups of a removed event.
    pub(super) fn of_event(at: Position, event: &[u8]) -> impl Iterator<Item = Cleanup> + use<> {
        let record = Record::decode(event);
        let value = record.undo.as_ref().and_then(Cleanup::of_value);
        let tombstone = record.is_deletion.then(|| match record.key {
            KeyRef::Inline(key) => Cleanup::Tombstone(at, key.to_vec()),
            KeyRef::Run(run) => Cleanup::TombstoneOfLongKey(at, run),
        });
        value.into_iter().chain(tombstone)
    }

    /// The work units of the edit.
    pub(super) fn units(&self) -> u32 {
        match self {
            Cleanup::Sweep { .. } => (SWEEP_STEP_LEAVES_MAX / SWEEP_STEP_WINDOWS_MAX) as u32,
            Cleanup::Run(_) | Cleanup::Packed(_) | Cleanup::Unlist(_) | Cleanup::List(_) => 1,
            Cleanup::Tombstone(..)
            | Cleanup::TombstoneOfLongKey(..)
            | Cleanup::Attachment(..)
            | Cleanup::Rewrite { .. } => 2,
        }
    }

    /// Makes the edit.
    pub(super) fn apply(&self, trees: &mut Trees) -> Result<(), PageError> {
        match self {
            Cleanup::Run(run) => trees.store.free_run(run),
            Cleanup::Packed(span) => {
                trees.packing.live_bytes -= span.end - span.start;
                trees.packing.unswept_bytes += span.end - span.start;
                if trees.has_lazy_sweeps {
                    trees.sweeps.garbage_bytes += span.end - span.start;
                }
                list_garbage(trees, span)?;
            }
            Cleanup::Sweep { window, garbage } => {
                let counted = &mut trees.sweeps.garbage_bytes;
                *counted = counted.saturating_sub(super::sweep::bytes_within(window, garbage));
                extents::rewrite(&mut trees.values, &mut trees.store, window.clone(), garbage)?;
            }
            Cleanup::Unlist(end) => {
                let was_there = trees.garbage.remove(&mut trees.store, &end.to_be_bytes())?;
                assert!(was_there, "the swept span is listed");
            }
            Cleanup::List(span) => list_garbage(trees, span)?,
            Cleanup::Tombstone(at, key) => super::drop_key(trees, *at, key)?,
            Cleanup::TombstoneOfLongKey(at, run) => {
                // The run can still be read. The key's entry owns it, and that entry stays until the
                // key's newest tombstone is removed.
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
    pub(super) fn preflight(&self, trees: &Trees, is_thorough: bool) -> Result<(), PageError> {
        let Trees { store, keys, history, system, range_tombstones, .. } = trees;
        let removal = |tree: &Tree, store: &Store, key: &[u8]| match is_thorough {
            true => tree.preflight(store, key).map(drop),
            false => tree.preflight_remove(store, key),
        };
        let insertion = |tree: &Tree, key: &[u8], value_size: usize| match is_thorough {
            true => tree.preflight(store, key).map(drop),
            false => tree.preflight_insert(store, key, |_| Ok(value_size)),
        };
        match self {
            Cleanup::Run(_) => Ok(()),
            Cleanup::Packed(span) | Cleanup::List(span) => {
                insertion(&trees.garbage, &span.end.to_be_bytes(), size_of::<u64>())
            }
            Cleanup::Sweep { window, garbage } => {
                extents::preflight_rewrite(&trees.values, store, window.clone(), garbage)
            }
            Cleanup::Unlist(end) => removal(&trees.garbage, store, &end.to_be_bytes()),
            Cleanup::Tombstone(_, key) => removal(keys, store, key),
            Cleanup::TombstoneOfLongKey(_, run) => removal(keys, store, store.read_run(run)?),
            Cleanup::Attachment(id, key) => {
                let detached = removal(system, store, &lease::attached_key(*id, key));
                keys.get(store, key).and(detached)
            }
            Cleanup::Rewrite { is_event, key, value, .. } => {
                let tree = if *is_event { history } else { &range_tombstones[0].keys };
                insertion(tree, key, value.len())
            }
        }
    }
}

fn list_garbage(trees: &mut Trees, span: &Span) -> Result<(), PageError> {
    let (key, value) = (span.end.to_be_bytes(), span.start.to_be_bytes());
    let was_there = trees.garbage.insert(&mut trees.store, &key, &value, EntryFlags::default())?;
    assert!(!was_there, "a value is dropped once");
    Ok(())
}

/// Moves the cleanups of packed values to the end, in the order of addresses, and joins adjacent ones.
pub(super) fn join_packed(mut cleanups: Vec<Cleanup>) -> Vec<Cleanup> {
    let mut spans = Vec::new();
    cleanups.retain(|cleanup| {
        let Cleanup::Packed(span) = cleanup else { return true };
        spans.push(span.clone());
        false
    });
    extents::join(&mut spans);
    cleanups.extend(spans.into_iter().map(Cleanup::Packed));
    cleanups
}

/// Collects the cleanups of keys that leave a range tombstone: first all values, then all attachments.
/// That order must not change, because it decides page numbers, on which all replicas must agree.
#[derive(Debug, Default)]
pub(super) struct DroppedVersions {
    values: Vec<Cleanup>,
    attachments: Vec<Cleanup>,
}

impl DroppedVersions {
    pub(super) fn add(&mut self, key: &[u8], version: &Version<'_>) {
        self.values.extend(Cleanup::of_value(version));
        if let Some(content) = version.content.filter(|content| content.lease != 0) {
            self.attachments.push(Cleanup::Attachment(content.lease, key.to_vec()));
        }
    }

    pub(super) fn into_cleanups(self) -> impl Iterator<Item = Cleanup> {
        self.values.into_iter().chain(self.attachments)
    }
}
