//! A received state takes the place of the own one.
//!
//! Invariants: in this order: the side file durable, the record in the WAL durable, the pages copied
//! and durable, the meta page durable, the store opened again; from the record on nothing reads the
//! own pages, and nothing is applied; after a crash at any moment a start does the copying again or
//! finds it done. Source: storage.md, State transfer 1; the contract in raft/src/lib.rs, 3.

use engine::engine::OpenError;
use engine::page::checkpoint::PageBytes;
use engine::page::map::PageMap;
use engine::snapshot::manifest::Manifest;
use engine::wal::record::Install;
use raft::{Index, ReadyNumber, Snapshot, Term};
use serde_json::json;

use crate::effect::{Effect, Effects, LogLevel};
use crate::replica::Replica;
use crate::replica::repair::alarm::CorruptPages;
use crate::replica::repair::opening::reopen;
use crate::wal::ShardWal;

/// The state that is being installed.
#[derive(Debug)]
pub(crate) struct Installing {
    directory: Box<Manifest>,
    snapshot: Snapshot,
    stage: Stage,
    /// The log is whole and goes on; only the pages are replaced.
    keeps_log: bool,
    /// How often the pages were copied.
    copies: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The record waits for its Ready to be durable.
    Recording(ReadyNumber),
    /// What the WAL holds waits to be durable: a start makes no Ready.
    RecordingAtStart,
    /// It is durable: the copying may begin.
    Recorded,
    Copying,
    WritingMeta,
}

impl Installing {
    fn new(directory: Box<Manifest>, snapshot: Snapshot, stage: Stage) -> Installing {
        Installing { directory, snapshot, stage, keeps_log: false, copies: 0 }
    }

    /// A Ready and all before it are durable.
    pub fn on_persisted(&mut self, number: ReadyNumber) {
        if let Stage::Recording(awaited) = self.stage
            && awaited <= number
        {
            self.stage = Stage::Recorded;
        }
    }
}

impl<M: PageMap> Replica<M> {
    /// Whether the own pages may not be looked at.
    pub(crate) fn is_installing(&self) -> bool {
        self.installing.is_some()
    }

    /// Raft replaced its log by the state that was received: what the WAL is to say of it.
    #[cold]
    #[inline(never)]
    pub(crate) fn begin_install(&mut self, snapshot: &Snapshot, number: ReadyNumber) -> Install {
        let directory = self.receiving.take_held().expect("Raft takes what it was offered");
        assert!(self.installing.is_none());
        assert!(!self.checkpoint.is_under_way(), "the own pages are at rest");
        assert!(!self.page_repair.is_writing(), "no transfer begins beside a repair");
        assert!(snapshot.last.index.0 == directory.last.index);
        let install = directory.install();
        // What was committed and not applied is in it.
        self.committed.clear();
        self.events.clear();
        let stage = Stage::Recording(number);
        self.installing = Some(Box::new(Installing::new(directory, snapshot.clone(), stage)));
        install
    }

    /// A received state that the log contains takes the place of pages that cannot be mended. The
    /// WAL says nothing of it, since an install ends the log there: after a crash in the middle the
    /// pages are broken as they are now, and are replaced again.
    pub(crate) fn adopt_store(&mut self, wal: &ShardWal) {
        let last = self.receiving.held_store().expect("the caller looked at it");
        assert!(last.index <= self.raft.commit().0);
        if !wal.is_synced_to(last.index) {
            // No meta page is ahead of the log.
            return;
        }
        let configuration = self.receiving.configuration().expect("it is held").clone();
        let directory = self.receiving.take_held().expect("just looked at");
        assert!(self.installing.is_none() && !self.checkpoint.is_under_way());
        assert!(!self.page_repair.is_writing(), "no transfer begins beside a repair");
        let id = raft::EntryId { index: Index(last.index), term: Term(last.term) };
        let snapshot = Snapshot { last: id, configuration };
        let stage = Stage::Recorded;
        let installing = Installing::new(directory, snapshot, stage);
        self.installing = Some(Box::new(Installing { keeps_log: true, ..installing }));
        self.tell_health(true);
    }

    /// A start goes on from a received state.
    pub(crate) fn begin_install_at_start(&mut self, directory: Box<Manifest>, snapshot: Snapshot) {
        assert!(self.installing.is_none() && !self.checkpoint.is_under_way());
        assert!(!self.page_repair.is_writing(), "no transfer begins beside a repair");
        let stage = Stage::RecordingAtStart;
        self.installing = Some(Box::new(Installing::new(directory, snapshot, stage)));
        self.needs_step = true;
    }

    /// Begins the copying once the record is durable, if a state is being installed.
    pub(crate) fn run_install(&mut self, wal: &ShardWal, fx: &mut Effects) {
        if self.is_installing() {
            self.maybe_copy(wal, fx);
        }
    }

    #[cold]
    #[inline(never)]
    fn maybe_copy(&mut self, wal: &ShardWal, fx: &mut Effects) {
        let Some(installing) = &mut self.installing else { return };
        if installing.stage == Stage::RecordingAtStart && wal.is_idle() {
            installing.stage = Stage::Recorded;
        }
        if installing.stage == Stage::Recorded {
            installing.stage = Stage::Copying;
            installing.copies += 1;
            let directory = &installing.directory;
            let whole_pages = Some(directory.meta().page_count);
            fx.push(Effect::PagesInstall {
                runs: directory.runs.clone(),
                checkpoint_pages: whole_pages,
            });
        }
    }

    /// The pages lie in their places: the meta page makes them count.
    pub fn on_pages_installed(&mut self, fx: &mut Effects) {
        let installing = self.installing.as_mut().expect("pages are installed once");
        assert!(installing.stage == Stage::Copying);
        installing.stage = Stage::WritingMeta;
        let meta = installing.directory.meta();
        let bytes = PageBytes::copy_from_slice(&installing.directory.meta_page);
        fx.push(Effect::MetaWrite { interval: meta.interval, slot: meta.slot(), bytes });
    }

    /// The meta page is durable: the store goes on from there.
    pub(crate) fn on_install_durable(
        &mut self,
        interval: u64,
        wal: &mut ShardWal,
        fx: &mut Effects,
    ) {
        let installing = self.installing.take().expect("the caller looked at it");
        assert!(installing.stage == Stage::WritingMeta);
        let meta = installing.directory.meta();
        assert!(meta.interval == interval);
        let corruption = match reopen(&mut self.engine, &meta) {
            Ok(()) => None,
            // Copying does not bring back a page that was kept rather than received.
            Err(OpenError::Corruption(page)) if COPIES_MAX <= installing.copies => Some(page),
            Err(error) => return self.install_again(installing, &error, fx),
        };
        let Installing { directory, snapshot, keeps_log, .. } = *installing;
        assert!(meta.applied_index == directory.last.index);
        self.forget_tokens();
        self.forwarding.on_store_replaced();
        fx.push(Effect::StagingDiscard);
        self.receiving.on_side_discarded();
        self.figures.on_receive_installed(self.now_us);
        self.scrub = Some(Box::default());
        self.end_page_repair();
        self.outage = None;
        self.corrupt_pages = CorruptPages::default();
        self.comparison.on_store_replaced(self.config.member_id);
        let last = directory.last;
        if self.is_mending() {
            self.end_start_over(&directory, corruption, wal, fx);
        } else if keeps_log {
            // The other meta page names pages that were written over: it is not to be chosen.
            wal.on_checkpoint(last);
            let configuration = snapshot.configuration.clone();
            self.checkpoint.on_replaced(last, configuration, directory.meta_page);
            self.go_on_from_adopted(&snapshot, corruption.is_none(), fx);
            self.raft.checkpointed(snapshot);
        } else {
            wal.append_installed();
            self.checkpoint.on_installed(last, snapshot.configuration, directory.meta_page);
            if corruption.is_some() {
                self.open_after_repair(last.index);
            } else {
                self.rewind = None;
                self.health.observe_apply(false, self.now_us);
                self.on_store_replaced();
            }
        }
        self.tell_health(corruption.is_some());
        self.needs_step = true;
        if let Some(corruption) = corruption {
            let message = "the installed state cannot be opened: repairing it from other members";
            let fields = vec![("error", json!(corruption.to_string()))];
            return fx.log(LogLevel::Warn, message.to_string(), fields);
        }
        let fields =
            vec![("index", json!(last.index)), ("revision", json!(self.engine.revision()))];
        let message = "installed the state of the cluster".to_string();
        fx.log(LogLevel::Info, message, fields);
        if self.removed_ids.contains(&self.config.member_id) {
            self.on_removed(fx);
        }
    }

    /// What was copied is not there, or not whole: it is copied once more.
    fn install_again(
        &mut self,
        mut installing: Box<Installing>,
        error: &OpenError,
        fx: &mut Effects,
    ) {
        // A newer version's is whole, and will not be read the next time either.
        if matches!(error, OpenError::State) {
            let reason = format!("the installed state cannot be opened: {error}");
            fx.push(Effect::Fail { reason });
        } else {
            let fields = vec![("error", json!(error.to_string()))];
            let message = "the installed state cannot be opened: copying it again".to_string();
            fx.log(LogLevel::Warn, message, fields);
            self.needs_step = true;
        }
        installing.stage = Stage::Recorded;
        self.installing = Some(installing);
    }

    /// The store is ahead of what was applied here one by one.
    pub(crate) fn on_store_replaced(&mut self) {
        self.on_members_changed();
        self.reset_watches();
        self.restart_leases();
        // What was proposed here may be in it: nobody is told, its time runs out.
        self.background.on_role_change();
    }
}

/// A received state is copied into its place so often.
const COPIES_MAX: u32 = 2;
