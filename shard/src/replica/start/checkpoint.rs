//! Chooses the checkpoint (a durable version of the store) from which a member starts.
//!
//! The store's file holds up to two checkpoints, each described by a meta page. The choice depends
//! on which of them are intact, and on which entries the log still has.
//!
//! Invariant: a checkpoint is used only if there is no gap between its last entry and the start of
//! the log, so that all later entries can be replayed.

use engine::page::map::{PageError, PageMap};
use engine::page::meta::{Meta, MetaCorrupt, SlotState, check_meta, choose_meta};
use engine::page::store::verify_checkpoint;
use engine::wal::record::Install;

use super::RecoveredGroup;
use super::error::StartError;

/// The checkpoint to start from.
pub(crate) enum CheckpointChoice {
    /// The page file was never written, so the log holds all of the data.
    NoneYet,
    /// The newest checkpoint with a valid meta page, and the previous one if it is valid too.
    Newest(Box<Meta>, Option<Box<Meta>>),
    /// The only meta page is torn or corrupt. This is harmless if the log still begins at its first
    /// entry.
    FirstCorrupt(MetaCorrupt),
    /// Both meta pages are corrupt.
    Corrupt(MetaCorrupt),
}

impl CheckpointChoice {
    /// Takes the older checkpoint if a root or a freelist page of the newest is corrupt and the log can
    /// rebuild the newest from it. Replay writes the same pages again, which repairs them.
    /// Returns that page.
    pub(super) fn fall_back(
        &mut self,
        map: &dyn PageMap,
        group: &RecoveredGroup,
    ) -> Option<PageError> {
        let CheckpointChoice::Newest(newest, Some(older)) = self else { return None };
        let corruption = verify_checkpoint(map, newest).err()?;
        let has_log = group.older_index <= older.applied_index
            && group.missing.iter().all(|(_, last)| *last <= older.applied_index);
        if !has_log || verify_checkpoint(map, older).is_err() {
            return None;
        }
        *self = CheckpointChoice::Newest(older.clone(), None);
        Some(corruption)
    }

    /// Returns the meta page to open the store with, or `None` for an empty store. Fails if the log
    /// cannot continue from the checkpoint.
    pub(super) fn for_log(self, group: &RecoveredGroup) -> Result<Option<Meta>, StartError> {
        let meta = match self {
            CheckpointChoice::NoneYet => None,
            CheckpointChoice::Newest(meta, _) => Some(*meta),
            CheckpointChoice::FirstCorrupt(_) if group.is_complete_log() => None,
            CheckpointChoice::FirstCorrupt(error) | CheckpointChoice::Corrupt(error) => {
                return Err(StartError::Meta(error));
            }
        };
        let checkpoint_index = meta.as_ref().map_or(0, |meta| meta.applied_index);
        if let Some(Install { last, .. }) = group.install
            && checkpoint_index < last.index
        {
            // The driver copies the staging file into the page file before it opens the shard.
            return Err(StartError::InstallLost { index: last.index });
        }
        match meta {
            None if 0 < group.older_index => Err(StartError::PagesLost),
            Some(_) if checkpoint_index < group.older_index => {
                // The newest meta page is corrupt. The other one predates a snapshot, which
                // overwrote its pages.
                let first_index = group.older_index + 1;
                Err(StartError::WalGap { checkpoint_index, first_index })
            }
            meta => Ok(meta),
        }
    }
}

/// Chooses a checkpoint from the two meta pages.
pub(crate) fn choose_checkpoint(meta_pages: &[Option<Vec<u8>>; 2]) -> CheckpointChoice {
    let slot = |number: usize| meta_pages[number].as_deref().unwrap_or(&[]);
    if slot(0).is_empty() && slot(1).is_empty() {
        return CheckpointChoice::NoneYet;
    }
    let zeros = [0; engine::page::map::PAGE_SIZE_BYTES];
    let or_zeros = |number: usize| if slot(number).is_empty() { &zeros[..] } else { slot(number) };
    match choose_meta(or_zeros(0), or_zeros(1)) {
        Ok(Some(meta)) => {
            let other = 1 - meta.slot();
            let older = check_meta(or_zeros(other as usize), other);
            let older = older.filter(|older| older.interval + 1 == meta.interval);
            CheckpointChoice::Newest(Box::new(meta), older.map(Box::new))
        }
        Ok(None) => CheckpointChoice::NoneYet,
        Err(error) if error.slots.contains(&SlotState::NeverWritten) => {
            CheckpointChoice::FirstCorrupt(error)
        }
        Err(error) => CheckpointChoice::Corrupt(error),
    }
}
