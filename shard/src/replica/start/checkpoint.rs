//! Chooses the checkpoint that a start continues from, given the two meta pages and the log.
//!
//! Invariant: a checkpoint is used only if the log reaches back to it.

use engine::page::map::{Corruption, PageMap};
use engine::page::meta::{Meta, MetaCorrupt, SlotState, check_meta, choose_meta};
use engine::page::store::verify_checkpoint;
use engine::wal::record::Install;

use super::RecoveredGroup;
use super::error::StartError;

/// The checkpoint to start from.
pub(crate) enum CheckpointChoice {
    /// Nothing was ever written to the page file: the log says everything.
    NoneYet,
    /// The newest one whose meta page is whole, and the one before it if that is whole too.
    Newest(Box<Meta>, Option<Box<Meta>>),
    /// The first one was torn by a power cut, or broke later: it costs nothing as long as the log
    /// begins at the first entry.
    FirstCorrupt(MetaCorrupt),
    /// Both meta pages are broken.
    Corrupt(MetaCorrupt),
}

impl CheckpointChoice {
    /// Takes the older checkpoint if a root or a freelist page of the newest is corrupt and the log can
    /// rebuild the newest from it. Replay writes the same pages again, which repairs them.
    /// Returns that page.
    pub(super) fn fall_back<M: PageMap>(
        &mut self,
        map: &M,
        group: &RecoveredGroup,
    ) -> Option<Corruption> {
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

    /// The meta page to open the store with, none for an empty one; or why this member's store is
    /// lost, given what its log holds.
    pub(super) fn for_log(self, group: &RecoveredGroup) -> Result<Option<Meta>, StartError> {
        let meta = match self {
            CheckpointChoice::NoneYet => None,
            CheckpointChoice::Newest(meta, _) => Some(*meta),
            CheckpointChoice::FirstCorrupt(_) if group.is_complete_log() => None,
            CheckpointChoice::FirstCorrupt(broken) | CheckpointChoice::Corrupt(broken) => {
                return Err(StartError::Meta(broken));
            }
        };
        let checkpoint_index = meta.as_ref().map_or(0, |meta| meta.applied_index);
        if let Some(Install { last, .. }) = group.install
            && checkpoint_index < last.index
        {
            // Whoever opens the files copies what the side file holds before this.
            return Err(StartError::InstallLost { index: last.index });
        }
        match meta {
            None if 0 < group.older_index => Err(StartError::PagesLost),
            Some(_) if checkpoint_index < group.older_index => {
                // The newest meta page is broken, and the other one is from before a state that
                // was received: its pages were written over.
                let first_index = group.older_index + 1;
                Err(StartError::WalGap { checkpoint_index, first_index })
            }
            meta => Ok(meta),
        }
    }
}

/// What the two slots of the meta pages say.
pub(crate) fn choose_checkpoint(meta_pages: &[Option<Vec<u8>>; 2]) -> CheckpointChoice {
    let slot = |number: usize| meta_pages[number].as_deref().unwrap_or(&[]);
    if slot(0).is_empty() && slot(1).is_empty() {
        return CheckpointChoice::NoneYet;
    }
    let zeros = [0; engine::page::map::PAGE_SIZE_BYTES];
    let whole = |number: usize| if slot(number).is_empty() { &zeros[..] } else { slot(number) };
    match choose_meta(whole(0), whole(1)) {
        Ok(Some(meta)) => {
            let other = 1 - meta.slot();
            let older = check_meta(whole(other as usize), other);
            let older = older.filter(|older| older.interval + 1 == meta.interval);
            CheckpointChoice::Newest(Box::new(meta), older.map(Box::new))
        }
        Ok(None) => CheckpointChoice::NoneYet,
        Err(broken) if broken.slots.contains(&SlotState::NeverWritten) => {
            CheckpointChoice::FirstCorrupt(broken)
        }
        Err(broken) => CheckpointChoice::Corrupt(broken),
    }
}
