//! Stores fences in the system tree, and applies the steps that raise and remove them.
//!
//! Invariants:
//! - A fence that does not exist admits no holder. Losing one is therefore safe, and none is copied into a
//!   backup or a standby.
//! - A reset makes the store like a copy: it has no fences, no valid point, and no lock that can be verified.
//! - A raise succeeds only if its fence has not changed since its point in this group's log.
//!
//! Source: `docs/design/coordination.md` and `docs/format/versions.md`.

use api::{FENCES_REMOVED_MAX, Fence, FenceRequest, Reject, Response};

use super::Engine;
use crate::mvcc::budget::WorkBudget;
use crate::mvcc::trees::Trees;
use crate::page::map::PageError;
use crate::tree::{EntryFlags, Misses};

/// The first byte of a fence's key in the system tree.
pub(crate) const FENCE_PREFIX: u8 = b'F';
/// The record under this name has the index of the last removal. It stands for every fence that is missing.
const LAST_REMOVAL: &[u8] = b"";

/// The key of the record of the last reset. In place of a holder, that has the store's revision and a number that
/// moves all points.
pub(crate) const RESET_KEY: u8 = b'C';

#[derive(Clone, Copy, Debug, Default)]
struct Record {
    /// The create revision and the lease of the holder's key.
    holder: [i64; 2],
    /// The entry that wrote the record.
    index: u64,
}

type RecordBytes = [u8; 24];

fn record_key(name: &[u8]) -> Vec<u8> {
    [&[FENCE_PREFIX], name].concat()
}

fn holder_of(fence: &Fence<'_>) -> [i64; 2] {
    [fence.create_revision, fence.lease]
}

impl Engine {
    /// Whether the fence is raised for this holder.
    pub(super) fn is_raised(&self, fence: &Fence<'_>) -> Result<bool, PageError> {
        Ok(self.fence_record(fence.name)?.is_some_and(|record| record.holder == holder_of(fence)))
    }

    #[inline(never)]
    pub(super) fn apply_fence(
        &mut self,
        request: &FenceRequest<'_>,
        budget: &mut WorkBudget,
    ) -> Result<Response, PageError> {
        let number = match *request {
            FenceRequest::Begin { .. } => Some(self.point_base()?.wrapping_add(self.applied_index)),
            FenceRequest::Verify { key, create_revision } => {
                let content = self.trees.live(key)?.and_then(|version| version.content);
                let is_held = content.is_some_and(|content| content.create == create_revision);
                (is_held && self.copied_revision()? < create_revision).then_some(0)
            }
            FenceRequest::Raise { fence, point } => self.raise(&fence, point)?.then_some(0),
            FenceRequest::Remove { prefix } => {
                let keys = self.first_fences(prefix)?;
                let Trees { store, system, .. } = &mut self.trees;
                for key in &keys {
                    system.remove(store, key)?;
                }
                budget.spend(keys.len() as u32);
                if !keys.is_empty() {
                    self.store_record(&record_key(LAST_REMOVAL), [0; 2])?;
                }
                Some(keys.len() as u64)
            }
        };
        let revision = self.revision;
        Ok(number
            .map_or(self.rejected(Reject::Fenced), |number| Response::Fence { revision, number }))
    }

    /// Reads the pages that [`Engine::apply_fence`] needs.
    pub(super) fn check_fence(&self, request: &FenceRequest<'_>) -> Result<(), PageError> {
        let Trees { store, system, .. } = &self.trees;
        self.last_reset()?;
        let mut keys = match *request {
            FenceRequest::Begin { .. } => return Ok(()),
            FenceRequest::Verify { key, .. } => return self.trees.live(key).map(drop),
            FenceRequest::Raise { fence, .. } => vec![record_key(fence.name)],
            FenceRequest::Remove { prefix } => self.first_fences(prefix)?,
        };
        keys.push(record_key(LAST_REMOVAL));
        let mut misses = Misses::default();
        for key in &keys {
            misses.note(system.preflight_in_batch(store, key));
        }
        misses.finish()
    }

    /// Whether the fences were reset in this term.
    pub fn has_reset_fences(&self, term: u64) -> bool {
        self.fences_reset_term == term
    }

    pub(super) fn reset_fences(&mut self) -> Result<(), PageError> {
        // The lost entries had indexes that the log will use again, so their points must not stay valid.
        let random = self.history_ids.spans.last().map_or(0, |span| span.id);
        self.fences_reset_term = self.history_ids.term;
        self.store_record(&[RESET_KEY], [self.revision, random.cast_signed()])
    }

    /// Reads the pages that [`Engine::reset_fences`] needs.
    pub(super) fn check_reset(&self) -> Result<(), PageError> {
        self.trees.system.preflight_in_batch(&self.trees.store, &[RESET_KEY])
    }

    fn last_reset(&self) -> Result<Record, PageError> {
        Ok(self.record_at(&[RESET_KEY])?.unwrap_or_default())
    }

    /// The point of the index 0.
    fn point_base(&self) -> Result<u64, PageError> {
        Ok(self.epoch_base().wrapping_add_signed(self.last_reset()?.holder[1]))
    }

    /// Returns whether the fence is this holder's afterwards.
    fn raise(&mut self, fence: &Fence<'_>, point: u64) -> Result<bool, PageError> {
        let record = match self.fence_record(fence.name)? {
            Some(record) if record.holder == holder_of(fence) => return Ok(true),
            Some(record) => record,
            None => self.fence_record(LAST_REMOVAL)?.unwrap_or_default(),
        };
        // A point of another group or cluster stands for an index that the log will never reach.
        let seen_index = point.wrapping_sub(self.point_base()?);
        let is_current = (record.index..=self.applied_index).contains(&seen_index);
        if is_current {
            self.store_record(&record_key(fence.name), holder_of(fence))?;
        }
        Ok(is_current)
    }

    /// The last revision that came from a backup, a standby's source or the time before a reset. A lock that was taken by then may have
    /// had later holders, of whom the copy knows nothing.
    fn copied_revision(&self) -> Result<i64, PageError> {
        let ids = &self.history_ids;
        let restored = ids.spans.first().filter(|span| span.id == ids.identity);
        let imported = self.import.map(|progress| progress.last.main);
        let followed = self.standby.map(|standby| standby.last.main);
        let copied = restored.map(|span| span.after_revision).max(imported).max(followed);
        Ok(copied.unwrap_or(0).max(self.last_reset()?.holder[0]))
    }

    /// A record from before the last reset counts as missing.
    fn fence_record(&self, name: &[u8]) -> Result<Option<Record>, PageError> {
        let reset_index = self.last_reset()?.index;
        Ok(self.record_at(&record_key(name))?.filter(|record| reset_index < record.index))
    }

    fn record_at(&self, key: &[u8]) -> Result<Option<Record>, PageError> {
        let Trees { store, system, .. } = &self.trees;
        Ok(system.get(store, key)?.map(|value| {
            let bytes = RecordBytes::try_from(value).expect("`store_record` wrote the record");
            let numbers: [[u8; 8]; 3] = zerocopy::transmute!(bytes);
            let [create_revision, lease, index] = numbers.map(i64::from_le_bytes);
            Record { holder: [create_revision, lease], index: index.cast_unsigned() }
        }))
    }

    fn store_record(&mut self, key: &[u8], [first, second]: [i64; 2]) -> Result<(), PageError> {
        let index = (self.applied_index + 1).cast_signed();
        let value: RecordBytes = zerocopy::transmute!([first, second, index].map(i64::to_le_bytes));
        let Trees { store, system, .. } = &mut self.trees;
        system.insert(store, key, &value, EntryFlags::default()).map(drop)
    }

    /// The keys of the records that a removal takes.
    fn first_fences(&self, prefix: &[u8]) -> Result<Vec<Vec<u8>>, PageError> {
        let (mut cursor, mut keys) = (self.trees.system.cursor(&self.trees.store), Vec::new());
        let mut on_entry = cursor.seek_at_or_after(&record_key(prefix.max(&[0])))?;
        let prefix = record_key(prefix);
        while on_entry && cursor.key()?.starts_with(&prefix) {
            keys.push(cursor.key()?.to_vec());
            on_entry = (keys.len() as u64) < FENCES_REMOVED_MAX && cursor.next()?;
        }
        Ok(keys)
    }
}
