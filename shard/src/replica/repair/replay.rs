//! Applying an entry met a broken page: back to the last checkpoint, and the same entries again.
//!
//! An entry that fails in the middle leaves a store that is neither the one before it nor the one
//! behind it. When the page is mended the store goes on from its newest durable checkpoint, whose
//! entries behind it are all in memory, and applies them again: with the same outcome, since apply
//! reads the entry and the state alone. Invariants: nothing looks at the store until it is where it
//! was; what was answered and told then is not told again; the entry that failed comes next, like
//! any other. Source: storage.md, "Reading through the map" 1; replication.md, What leaves when 3.

use engine::engine::{ApplyError, OpenError};
use engine::mvcc::budget::WorkBudget;
use engine::page::map::{Corruption, PageMap};
use raft::{Entry, EntryKind, Index, Snapshot};
use serde_json::json;

use super::opening::reopen;
use super::pages::Need;
use crate::effect::{Effects, LogLevel};
use crate::replica::{Replica, STEP_WORK_UNITS};

/// Bytes of entries that are read again at once, beside the first one.
const ENTRIES_SIZE_BYTES: usize = 1 << 20;

/// The store is on its way back to where it was.
#[derive(Debug)]
pub(crate) struct Rewind {
    /// The last entry whose application was complete.
    target: u64,
    /// The revision that was published then.
    pub revision: i64,
    stage: Stage,
    /// The entry that failed was taken out of those to be applied.
    has_failed: bool,
    /// The store that results is another member's, so its revision is not known beforehand.
    is_store_new: bool,
    /// Read from the log, not applied again yet, last one first.
    entries: Vec<Entry>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// A page is being mended, or a checkpoint made durable.
    Waiting,
    /// Entries are applied again.
    Replaying,
    /// There is no way back: only another member's checkpoint helps (see `outage`).
    Abandoned,
}

impl Rewind {
    fn new(target: u64, revision: i64, has_failed: bool) -> Box<Rewind> {
        let (stage, entries) = (Stage::Waiting, Vec::new());
        Box::new(Rewind { target, revision, stage, has_failed, is_store_new: false, entries })
    }

    /// Whether a checkpoint that ends at `index` can replace the store.
    pub fn accepts(&self, index: u64) -> bool {
        self.stage != Stage::Abandoned || self.target < index
    }
}

impl<M: PageMap> Replica<M> {
    /// A received state took the place of the broken pages; the log contains it. Unless `is_open`, pages
    /// of it have to be repaired first.
    pub(crate) fn go_on_from_adopted(&mut self, state: &Snapshot, is_open: bool, fx: &mut Effects) {
        let index = state.last.index.0;
        let rewind = self.rewind.as_mut().expect("a state is adopted because of broken pages");
        rewind.stage = if is_open { Stage::Replaying } else { Stage::Waiting };
        rewind.entries.clear();
        if rewind.target < index {
            // It is ahead of where the store was, and maybe of what Raft handed out.
            (rewind.target, rewind.has_failed, rewind.is_store_new) = (index, false, true);
            self.committed.retain(|entry| index < entry.index.0);
            self.is_configuration_new |= *self.raft.configuration() != state.configuration;
            self.raft.snapshot_adopted(state);
            if is_open {
                self.end_rewind(fx);
            }
        }
    }

    /// A state that ends at `index` was installed but has corrupt pages: it opens when they are repaired.
    pub(crate) fn open_after_repair(&mut self, index: u64) {
        let mut rewind = Rewind::new(index, self.revision(), false);
        rewind.is_store_new = true;
        self.rewind = Some(rewind);
    }

    /// The store stays away until another member's takes its place.
    pub(crate) fn abandon_rewind(&mut self) {
        if self.rewind.is_none() {
            let (target, revision) = (self.engine.applied_index(), self.engine.revision());
            self.keep_rules();
            self.rewind = Some(Rewind::new(target, revision, self.engine.is_applying()));
        }
        let rewind = self.rewind.as_mut().expect("set above");
        (rewind.stage, rewind.is_store_new) = (Stage::Abandoned, true);
    }

    /// Whether the store must not be looked at: it is being replaced, not where it was, or not open.
    pub(crate) fn is_store_away(&self) -> bool {
        self.is_installing() || self.rewind.is_some() || self.opening.is_some()
    }

    /// Applying the entry behind `target` failed.
    #[cold]
    #[inline(never)]
    pub(crate) fn begin_rewind(&mut self, target: u64, corruption: &Corruption) {
        let has_checkpoint = self.checkpoint.newest().is_some();
        let next = self.checkpoint.durable().index + 1;
        let has_entries = self.checkpoint.log_dropped_to() < next;
        assert!(self.rewind.is_none() && next <= target + 1);
        self.keep_rules();
        self.rewind = Some(Rewind::new(target, self.engine.revision(), true));
        if !has_checkpoint || !has_entries || !self.on_broken_page(corruption, Need::Apply) {
            self.abandon_corrupt_store(corruption);
        }
    }

    /// One more step back to where the store was, if it is on its way.
    pub(crate) fn run_rewind(&mut self, fx: &mut Effects) {
        // A received state takes the place of store and log: nothing of them is to be read.
        if self.rewind.is_some() && !self.is_installing() {
            self.go_on_back(fx);
        }
    }

    #[cold]
    #[inline(never)]
    fn go_on_back(&mut self, fx: &mut Effects) {
        let Some(rewind) = &self.rewind else { return };
        // Who leads hands over if this takes long.
        self.health.observe_apply(true, self.now_us);
        let failed = match rewind.stage {
            Stage::Abandoned => return,
            _ if self.page_repair.is_needed() => return,
            Stage::Waiting => self.go_back(fx),
            Stage::Replaying => self.replay(fx),
        };
        if let Err(corruption) = failed {
            let rewind = self.rewind.as_mut().expect("just looked at");
            rewind.stage = Stage::Waiting;
            rewind.entries.clear();
            if !self.on_broken_page(&corruption, Need::Apply) {
                self.abandon_corrupt_store(&corruption);
            }
        }
    }

    /// The store is the newest checkpoint again.
    fn go_back(&mut self, fx: &mut Effects) -> Result<(), Corruption> {
        if self.checkpoint.awaits_flight() {
            return Ok(());
        }
        let meta = self.checkpoint.newest_meta().expect("looked at when it began");
        match reopen(&mut self.engine, &meta) {
            // Pages are in use again that nobody may have read.
            Ok(()) => self.scrub = Some(Box::default()),
            Err(OpenError::Corruption(corruption)) => return Err(corruption),
            Err(error @ OpenError::State) => panic!("the own checkpoint cannot be opened: {error}"),
        }
        self.checkpoint.cut_holes(meta.page_count);
        let rewind = self.rewind.as_mut().expect("the caller looked at it");
        rewind.stage = Stage::Replaying;
        let fields =
            vec![("from-index", json!(meta.applied_index)), ("to-index", json!(rewind.target))];
        let message = "applying entries again behind a repaired page".to_string();
        fx.log(LogLevel::Info, message, fields);
        self.replay(fx)
    }

    /// Applies again what was applied, within a step's budget.
    fn replay(&mut self, fx: &mut Effects) -> Result<(), Corruption> {
        let mut budget = WorkBudget::new(STEP_WORK_UNITS);
        loop {
            let target = self.rewind.as_ref().expect("the caller looked at it").target;
            assert!(self.engine.applied_index() <= target);
            if self.engine.applied_index() == target && !self.engine.is_applying() {
                // Pages may have gone bad since the replay began.
                self.verify_member_records()?;
                self.end_rewind(fx);
                return Ok(());
            }
            if budget.is_spent() {
                self.needs_step = true;
                return Ok(());
            }
            let applied = if self.engine.is_applying() {
                self.engine.apply_more(&mut budget, None)
            } else {
                let entry = self.next_replayed();
                let (index, term) = (entry.index.0, entry.term.0);
                match entry.kind {
                    EntryKind::Empty => {
                        self.engine.skip(index, term);
                        continue;
                    }
                    EntryKind::ConfigChange if entry.data.is_empty() => {
                        self.engine.skip(index, term);
                        continue;
                    }
                    EntryKind::Command | EntryKind::ConfigChange => {
                        self.engine.apply(index, term, &entry.data, &mut budget, None)
                    }
                }
            };
            match applied {
                // Who asked was answered then.
                Ok(_) => {}
                Err(ApplyError::Corruption(corruption)) => return Err(corruption),
                Err(error) => panic!("an entry that was applied is refused: {error}"),
            }
        }
    }

    fn next_replayed(&mut self) -> Entry {
        let next = self.engine.applied_index() + 1;
        let rewind = self.rewind.as_mut().expect("the caller looked at it");
        if rewind.entries.is_empty() {
            let read = self.raft.entries(Index(next), ENTRIES_SIZE_BYTES, &mut rewind.entries);
            assert!(read.is_ok(), "entries behind the checkpoint are in memory");
            rewind.entries.reverse();
        }
        let entry = rewind.entries.pop().expect("one at least was read");
        assert!(entry.index.0 == next);
        entry
    }

    /// The store is where it was: the entry that failed comes next.
    fn end_rewind(&mut self, fx: &mut Effects) {
        let rewind = self.rewind.take().expect("the caller looked at it");
        let is_same = self.engine.revision() == rewind.revision;
        assert!(is_same || rewind.is_store_new, "the same entries, the same outcome");
        let failed = rewind.target + 1;
        if rewind.has_failed {
            assert!(self.committed.front().is_none_or(|next| failed < next.index.0));
            let mut entries = Vec::new();
            let read = self.raft.entries(Index(failed), 0, &mut entries);
            assert!(read.is_ok(), "an entry that is not applied is in memory");
            self.committed.push_front(entries.swap_remove(0));
        }
        self.health.observe_apply(false, self.now_us);
        self.needs_step = true;
        let fields = vec![("index", json!(rewind.target))];
        let message = "the store is where it was before a page was found broken".to_string();
        fx.log(LogLevel::Info, message, fields);
        if rewind.is_store_new {
            self.on_store_replaced();
            if self.removed_ids.contains(&self.config.member_id) {
                self.on_removed(fx);
            }
        }
    }
}
