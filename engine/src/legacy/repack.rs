//! *Repacking*: moves the values that live keys had before cluster version 8 into the values tree, in
//! bounded steps and in key order. Replaced values stay where they are until compaction drops them.
//! From cluster version 10 on inline values stay too, because packing would make them larger.
//!
//! Only a leader of release 0.2.4 or earlier proposes such steps. The store records only whether a step has
//! reached the last key.
//!
//! Invariants:
//! - A step changes nothing that any read can see, and may pause between any two keys.
//! - No write makes a value that needs repacking, so a key that was passed needs no second visit.
//!
//! Source: `docs/design/storage.md`.

use crate::limits::{REPACK_STEP_BYTES_MAX, REPACK_STEP_KEYS_MAX};
use crate::mvcc::budget::WorkBudget;
use crate::mvcc::trees::Trees;
use crate::mvcc::version::{Content, ValueRef, Version};
use crate::mvcc::write::check::WriteError;
use crate::page::map::PageError;
use crate::tree::read_ahead::{ReadAhead, Scan};
use crate::tree::{EntryFlags, Misses};

/// Work units of moving one value.
const VALUE_UNITS: u32 = 6;

/// What one step of repacking does.
#[derive(Debug, Default)]
pub struct RepackStep {
    /// The keys whose values are still to be moved, last first.
    keys: Vec<Vec<u8>>,
    /// The first key that the step does not examine.
    next_key: Option<Vec<u8>>,
}

impl RepackStep {
    /// Plans the step that begins at `from`.
    pub(crate) fn plan(trees: &Trees, from: &[u8]) -> Result<RepackStep, PageError> {
        let scan = Scan { from, end: None, entries_max: REPACK_STEP_KEYS_MAX as u64 };
        let planned = trees.store.pager().scanning(|| RepackStep::scan(trees, from));
        planned.inspect_err(|_| ReadAhead::default().leaves(&trees.store, &trees.keys, scan))
    }

    fn scan(trees: &Trees, from: &[u8]) -> Result<RepackStep, PageError> {
        let (mut step, mut examined, mut size_bytes) = (RepackStep::default(), 0, 0);
        let mut cursor = trees.keys.cursor(&trees.store);
        let mut on_entry = cursor.seek_at_or_after(from)?;
        while on_entry && examined < REPACK_STEP_KEYS_MAX && size_bytes < REPACK_STEP_BYTES_MAX {
            let (key, version) = (cursor.key()?, Version::decode(cursor.value()));
            (examined, size_bytes) = (examined + 1, size_bytes + key.len());
            if let Some(size) = unpacked_size(trees, &version) {
                step.keys.push(key.to_vec());
                size_bytes += size;
            }
            on_entry = cursor.next()?;
        }
        step.next_key = on_entry.then(|| cursor.key().map(<[u8]>::to_vec)).transpose()?;
        step.keys.reverse();
        Ok(step)
    }

    /// If the step would change nothing, the key at which to look for the next one.
    pub fn skip_to(&self) -> Option<&[u8]> {
        self.next_key.as_deref().filter(|_| self.keys.is_empty())
    }

    /// Reads what the rest of the step needs.
    pub(crate) fn preflight(&self, trees: &Trees) -> Result<(), PageError> {
        let mut misses = Misses::default();
        for key in self.keys.iter().rev() {
            misses.note(preflight_key(trees, key));
        }
        misses.finish()
    }

    /// Applies one slice, and returns true at the end. Call it again after [`WriteError::Waiting`].
    pub(crate) fn advance(
        &mut self,
        trees: &mut Trees,
        budget: &mut WorkBudget,
    ) -> Result<bool, WriteError> {
        while let Some(key) = self.keys.last() {
            let checked = trees.check(|| preflight_key(trees, key));
            checked.inspect_err(|_| trees.request_pages(|| self.preflight(trees)))?;
            repack_key(trees, key)?;
            self.keys.pop();
            budget.spend(VALUE_UNITS);
            if budget.is_spent() && !self.keys.is_empty() {
                return Ok(false);
            }
        }
        trees.packing.needs_repack = self.next_key.is_some();
        Ok(true)
    }
}

/// The size of a version's value, if that belongs in the values tree and is elsewhere.
fn unpacked_size(trees: &Trees, version: &Version<'_>) -> Option<usize> {
    let value = version.content?.value;
    let stays = match value {
        ValueRef::Packed(_) => true,
        ValueRef::Inline(_) => trees.keeps_inline_values,
        ValueRef::Run(_) | ValueRef::RunWithCrc(..) => false,
    };
    Some(value.size_bytes()).filter(|size| !stays && trees.packs(*size))
}

fn preflight_key(trees: &Trees, key: &[u8]) -> Result<(), PageError> {
    trees.store.pager().scanning(|| {
        let entry = trees.keys.preflight(&trees.store, key)?.expect("a planned key exists");
        trees.preflight_value(Version::decode(entry).content.expect("it is live").value)?;
        trees.values.preflight_append(&trees.store)
    })
}

fn repack_key(trees: &mut Trees, key: &[u8]) -> Result<(), PageError> {
    let old = trees.keys.get(&trees.store, key)?.expect("a planned key exists").to_vec();
    let old = Version::decode(&old);
    let content = old.content.expect("a planned key is live");
    let bytes = trees.value(content.value, &mut Vec::new())?.to_vec();
    let (value, mut entry) = (trees.store_long_value(&bytes)?, Vec::new());
    Version { content: Some(Content { value, ..content }), ..old }.encode(&mut entry);
    let flags = EntryFlags { has_weight: true, visit: false };
    trees.keys.insert(&mut trees.store, key, &entry, flags)?;
    old.run().inspect(|run| trees.store.free_run(run));
    Ok(())
}
