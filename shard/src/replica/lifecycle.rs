//! Takes a replica's store out of service and puts it back, for example around a repair or the
//! installation of a snapshot.
//!
//! `store_state.rs` defines the store's states, and `repair/` and `snapshot/` do the work in each
//! state. This file handles the transitions between states, which affect several components at
//! once. When the store goes out of service, the waiting requests fail. When the store is replaced,
//! the watches, leases and auth tokens are reset.
//!
//! Invariant: a member neither serves data that it cannot verify, nor bases an election vote on
//! such data.
//!
//! Source: docs/design/repair.md.

use engine::auth::LostAccess;
use engine::engine::OpenError;
use engine::page::map::PageError;
use raft::{ReadyNumber, Snapshot};
use serde_json::json;

use super::Replica;
use super::checkpoint::Checkpoints;
use super::repair::opening::{self, reopen};
use super::repair::outage::{self, Cause};
use super::repair::replay::{self, Replayed};
use super::repair::{pages, reseed};
use super::snapshot::install::{self, Installed};
use super::state::durable::Durable;
use super::state::store_state::StoreState;
use crate::call::Unavailable;
use crate::effect::{Effect, Effects};
use crate::input::Input;
use crate::metrics::Metrics;
use crate::peers::GroupPeers;
use crate::wal::GroupWal;

impl Replica {
    /// An operation on the page file or the staging file has completed.
    #[inline(never)]
    pub fn on_page_input(
        &mut self,
        input: &Input,
        wal: &mut GroupWal<'_>,
        metrics: &mut Metrics,
        fx: &mut Effects,
    ) {
        let cx = &mut self.cx;
        match (input, &mut cx.store) {
            (Input::PieceWritten, _) => self.checkpoints.on_piece_written(cx),
            (Input::PagesSynced { interval }, _) => {
                self.checkpoints.on_pages_synced(cx, *interval, wal, fx)
            }
            (Input::ReserveExtended { size_bytes }, _) => {
                cx.extension.on_extended(*size_bytes, cx.engine.store().interval());
            }
            (Input::MetaSynced { interval }, StoreState::Installing(install, _)) => {
                install.on_meta_synced(*interval);
                cx.engine.store_mut().pager_mut().refresh();
            }
            (Input::MetaSynced { interval }, _) => {
                self.checkpoints.on_meta_synced(cx, *interval, &self.schedule, wal, metrics, fx);
            }
            (Input::StagingSynced { number }, _) => {
                self.receiver.on_synced(*number, cx.step.now_us())
            }
            (Input::StagingOutOfSpace { number }, _) => self.receiver.on_out_of_space(*number),
            (Input::PagesErased { is_erased }, _) => {
                self.defragmentation.on_pages_erased(*is_erased)
            }
            (Input::PagesInstalled, StoreState::Installing(install, _)) => install.on_copied(fx),
            (Input::PagesInstalled, _) => {
                let repaired = cx.repair.on_pages_written(cx.engine.store().pager(), metrics, fx);
                cx.step.run_again();
                self.resume_waiting_for(repaired);
            }
            _ => unreachable!("the shard passes on page completions only"),
        }
    }

    /// Advances the repair of pages, and whichever state keeps the store unavailable.
    pub(super) fn run_repairs(
        &mut self,
        peers: &mut GroupPeers<'_>,
        metrics: &mut Metrics,
        fx: &mut Effects,
    ) {
        if self.cx.repair.has_page_work() {
            self.repair_pages(peers, metrics, fx);
        }
        if !self.cx.store.is_open() {
            self.restore_store(metrics, fx);
        }
    }

    #[cold]
    #[inline(never)]
    fn repair_pages(
        &mut self,
        peers: &mut GroupPeers<'_>,
        metrics: &mut Metrics,
        fx: &mut Effects,
    ) {
        let rebuilt = replay::begin_for_early_writes(&mut self.cx, fx);
        if !rebuilt.is_empty() {
            self.watches.end_entry();
            self.resume_waiting_for(rebuilt);
        }
        let Some(overdue) = pages::give_up_overdue(&mut self.cx, metrics, fx) else { return };
        let cx = &mut self.cx;
        if !overdue.needed.is_empty() {
            self.receiver.request_store(cx);
        }
        // Applying goes on waiting for these pages, but clients do not.
        for page in overdue.needed {
            self.reads.fail_waiting_for(cx, page, Unavailable::TimedOut);
        }
        for (page, why) in overdue.given_up {
            self.reads.fail_waiting_for(&mut self.cx, page, why);
            self.writes.fail_waiting_for(&mut self.cx, page, why);
            self.settle_lost_proposals();
        }
        let (now_us, cx) = (self.cx.step.now_us(), &mut self.cx);
        pages::fetch_and_write(&mut cx.repair, &cx.members, now_us, &mut self.receiver, peers, fx);
    }

    fn resume_waiting_for(&mut self, pages: Vec<u64>) {
        self.cx.engine.store_mut().pager_mut().forget_failures();
        for page in pages {
            self.resume(page..page + 1);
        }
    }

    #[cold]
    #[inline(never)]
    fn restore_store(&mut self, metrics: &mut Metrics, fx: &mut Effects) {
        if opening::run(&mut self.cx, &mut self.receiver, fx) {
            self.checkpoints = Checkpoints::default();
            self.membership.reload(&self.cx.config, &self.cx.engine, &mut self.cx.members);
            self.watches.reset(&self.cx.engine);
        }
        match replay::run(&mut self.cx, &mut self.checkpoints, fx) {
            Ok(replayed) => self.on_replayed(replayed, fx),
            Err(corruption) => self.abandon_corrupt_store(&corruption),
        }
        outage::run(&mut self.cx, &mut self.receiver, metrics, fx);
    }

    /// Applying the entry at the index `failed`, or else ending an interval, hit a corrupt page.
    #[cold]
    #[inline(never)]
    pub(super) fn begin_replay(&mut self, failed: Option<u64>, corruption: &PageError) {
        if !replay::begin(&mut self.cx, failed, corruption) {
            self.abandon_corrupt_store(corruption);
        }
    }

    fn on_replayed(&mut self, replayed: Replayed, fx: &mut Effects) {
        if replayed == Replayed::NewStore {
            self.on_store_replaced();
            self.membership.check_removed(&mut self.cx, fx);
        }
    }

    /// Loads the lease deadlines from the store.
    pub(super) fn restart_leases(&mut self) {
        if let Err(corruption) = self.leases.restart(&mut self.cx) {
            self.abandon_corrupt_store(&corruption);
        }
    }

    /// The store needs a corrupt page, and cannot wait for its repair.
    #[cold]
    #[inline(never)]
    pub(super) fn abandon_corrupt_store(&mut self, corruption: &PageError) {
        if self.cx.has_peers() {
            return self.begin_outage(Cause::Unreplayable(*corruption));
        }
        self.cx.on_page_lost_alone(corruption);
        self.begin_outage(Cause::Halted(*corruption));
    }

    /// The store differs from that of `majority`.
    pub(super) fn abandon_diverged_store(&mut self, majority: Vec<u64>) {
        self.begin_outage(Cause::Diverged(majority));
    }

    fn begin_outage(&mut self, cause: Cause) {
        let why = outage::begin(&mut self.cx, cause);
        self.writes.fail_all(&mut self.cx, why);
        self.settle_lost_proposals();
        self.reads.fail_all(&mut self.cx, why);
        self.watches.cancel_all(&mut self.cx);
    }

    /// Advances the snapshot that this member is fetching, and installs it when it is staged.
    pub(super) fn run_receiver(
        &mut self,
        wal: &mut GroupWal<'_>,
        peers: &mut GroupPeers<'_>,
        fx: &mut Effects,
    ) {
        if self.cx.store.is_installing() {
            self.open_installed(wal, fx);
        }
        if !self.receiver.is_idle() {
            self.receive_snapshot(wal, peers, fx);
        }
        self.cx.step.run_again_if(self.receiver.free_some());
    }

    #[cold]
    #[inline(never)]
    fn receive_snapshot(
        &mut self,
        wal: &mut GroupWal<'_>,
        peers: &mut GroupPeers<'_>,
        fx: &mut Effects,
    ) {
        let (cx, receiver) = (&mut self.cx, &mut self.receiver);
        let Some(staged) = receiver.run(cx, &mut self.checkpoints, peers, fx) else { return };
        assert!(
            !self.checkpoints.is_under_way(),
            "no checkpoint begins while a snapshot is fetched"
        );
        // The other two ways of installing wait for later records of the WAL.
        let is_origin_durable = self.comparison.origins.on_staged(staged.from, wal);
        if cx.is_out_of_raft() {
            reseed::begin(cx, receiver, wal);
        } else if staged.replaces_store && staged.last.index <= cx.raft.commit().0 {
            if is_origin_durable {
                install::begin_keeping_log(cx, receiver, wal);
            }
        } else {
            receiver.offer_to_raft(cx);
        }
    }

    /// Raft replaced its log with the staged snapshot. Returns the WAL record that says so.
    #[cold]
    #[inline(never)]
    pub(super) fn begin_install(
        &mut self,
        snapshot: &Snapshot,
        number: ReadyNumber,
    ) -> engine::wal::record::Install {
        assert!(
            !self.checkpoints.is_under_way(),
            "no checkpoint begins while a snapshot is fetched"
        );
        self.watches.end_entry();
        install::begin_replacing_log(&mut self.cx, &mut self.receiver, snapshot, number)
    }

    pub(super) fn run_snapshots(
        &mut self,
        wal: &GroupWal<'_>,
        peers: &mut GroupPeers<'_>,
        fx: &mut Effects,
    ) {
        if self.receiver.holds_pages() {
            self.receiver.drop_if_obsolete(&self.cx.raft, &mut self.cx.counters, peers, fx);
        }
        if let StoreState::Installing(install, _) = &mut self.cx.store {
            install.run(wal, fx);
        }
        self.sender.run(&mut self.cx, &self.checkpoints, &self.schedule, peers, fx);
    }

    /// Continues from the snapshot once it is durable, and the pages that opening needs are in memory.
    #[cold]
    #[inline(never)]
    fn open_installed(&mut self, wal: &mut GroupWal<'_>, fx: &mut Effects) {
        let cx = &mut self.cx;
        let StoreState::Installing(install, _) = &cx.store else { return };
        let Some(meta) = install.durable_meta() else { return };
        let opened = reopen(&mut cx.engine, &meta);
        if matches!(opened, Err(OpenError::Corruption(error)) if !error.is_corruption()) {
            return;
        }
        let mut install = cx.store.take_install();
        let corruption = match opened {
            Ok(()) => None,
            // Copying again does not restore a page that was kept rather than received.
            Err(OpenError::Corruption(page)) if !install.may_copy_again() => Some(page),
            Err(error) => {
                cx.step.run_again_if(install.copy_again(&error, fx));
                return cx.store.begin_install(install);
            }
        };
        let installed = install.finish();
        let index = installed.manifest.last.index;
        let members_before = cx.members.list().to_vec();
        self.forget_old_store(fx);
        if self.cx.is_out_of_raft() {
            self.continue_start(&installed, corruption, wal, fx);
        } else if installed.keeps_log {
            self.continue_with_own_log(installed, corruption.is_none(), wal, fx);
        } else {
            self.continue_after_snapshot(installed, corruption.is_none(), wal);
        }
        self.watches.review_access(&mut self.cx, &LostAccess::Anyone);
        let cx = &mut self.cx;
        cx.disk.report(&mut cx.raft, corruption.is_some());
        cx.step.run_again();
        if let Some(corruption) = corruption {
            let message =
                "the installed snapshot has a corrupt page; repairing it from other members";
            return fx.warn(message, vec![("error", json!(corruption.to_string()))]);
        }
        let fields = vec![("index", json!(index)), ("revision", json!(cx.engine.revision()))];
        fx.info("installed a snapshot", fields);
        self.event_log.on_snapshot(cx, &members_before, fx);
        self.membership.check_removed(cx, fx);
    }

    /// Drops everything that described the store that a snapshot has replaced.
    fn forget_old_store(&mut self, fx: &mut Effects) {
        let cx = &mut self.cx;
        self.auth.forget_tokens();
        self.paging.on_store_replaced();
        self.writes.proposals.on_store_replaced();
        fx.push(Effect::StagingDiscard);
        self.receiver.on_staging_discarded();
        self.comparison.on_store_replaced(cx.config.member_id);
        self.checkpoints = Checkpoints::default();
        cx.counters.on_receive_installed(cx.step.now_us());
        cx.store = match std::mem::take(&mut cx.store) {
            StoreState::Outage(_, replay) => StoreState::Replaying(replay),
            state => state,
        };
        let obsolete = cx.repair.on_store_replaced();
        self.resume_waiting_for(obsolete);
    }

    /// The snapshot completes a start that lacked pages or entries.
    fn continue_start(
        &mut self,
        installed: &Installed,
        corruption: Option<PageError>,
        wal: &mut GroupWal<'_>,
        fx: &mut Effects,
    ) {
        let manifest = &installed.manifest;
        let Some(kept) = reseed::finish(&mut self.cx, manifest, corruption, wal, fx) else {
            return;
        };
        self.on_store_replaced();
        let fields = vec![("index", json!(manifest.last.index)), ("entries-kept", json!(kept))];
        fx.warn("re-seeded this member from another member's snapshot; check this disk", fields);
    }

    /// The snapshot replaced pages that could not be repaired. The log is intact and contains it.
    fn continue_with_own_log(
        &mut self,
        Installed { manifest, snapshot, .. }: Installed,
        is_open: bool,
        wal: &mut GroupWal<'_>,
        fx: &mut Effects,
    ) {
        // The other meta page refers to pages that were overwritten, so a restart must not choose it.
        wal.on_checkpoint(manifest.last);
        self.cx.durable.replace(manifest.last, snapshot.configuration.clone(), manifest.meta_page);
        let replayed = replay::continue_from_snapshot(&mut self.cx, &snapshot, is_open, fx);
        self.on_replayed(replayed, fx);
        self.cx.raft.checkpointed(snapshot);
    }

    /// The snapshot replaced both the store and the log of a follower that had fallen behind.
    fn continue_after_snapshot(
        &mut self,
        Installed { manifest, snapshot, .. }: Installed,
        is_open: bool,
        wal: &mut GroupWal<'_>,
    ) {
        let (cx, last) = (&mut self.cx, manifest.last);
        wal.append_installed();
        assert!(cx.durable.last().index < last.index);
        cx.durable =
            Durable::new(last, last.index, Some(manifest.meta_page), snapshot.configuration);
        if is_open {
            cx.store = StoreState::Open;
            cx.disk.observe_apply(false, cx.step.now_us());
            self.on_store_replaced();
        } else {
            replay::open_after_repair(cx, last.index);
        }
    }

    /// The store has jumped ahead of the entries that were applied here one by one.
    fn on_store_replaced(&mut self) {
        self.membership.reload(&self.cx.config, &self.cx.engine, &mut self.cx.members);
        self.watches.reset(&self.cx.engine);
        self.restart_leases();
        // This member's proposals may be in the snapshot. They get no response, and time out.
        self.writes.proposals.forget_tasks();
    }
}
