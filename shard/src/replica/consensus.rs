//! Drives a replica's Raft node: ticks it, and sends, persists and applies what it has ready.

use raft::Ready;

use super::checkpoint::schedule::lacks_checkpoint_for_follower;
use super::disk::due::Wish;
use super::disk::monitor::PageWork;
use super::state::context::Stage;
use super::state::members::CopyDoubt;
use super::{Replica, membership, messages};
use crate::effect::Effects;
use crate::metrics::Metrics;
use crate::peers::GroupPeers;
use crate::wal::GroupWal;

impl Replica {
    pub(super) fn tick(
        &mut self,
        wal: &GroupWal<'_>,
        peers: &mut GroupPeers<'_>,
        fx: &mut Effects,
    ) {
        if self.consensus.next_timer_us <= self.cx.step.now_us() {
            self.on_timer(wal, peers, fx);
        }
        let (proposals, now_us) = (&mut self.writes.proposals, self.cx.step.now_us());
        if proposals.next_deadline_us().is_some_and(|deadline_us| deadline_us <= now_us) {
            proposals.fail_overdue(&mut self.cx, now_us);
            self.settle_lost_proposals();
        }
    }

    #[inline(never)]
    fn on_timer(&mut self, wal: &GroupWal<'_>, peers: &mut GroupPeers<'_>, fx: &mut Effects) {
        let next_check_us = peers.own().map_or(u64::MAX, |peers| self.review_peers(peers, fx));
        if self.consensus.next_tick_us <= self.cx.step.now_us() {
            self.on_tick(wal, peers, fx);
        }
        self.consensus.next_check_us = next_check_us;
        self.consensus.next_timer_us = self.consensus.next_tick_us.min(next_check_us);
    }

    /// Has `peers` check their connections, and log which members are lost or back. Returns the
    /// time of the next check.
    fn review_peers(&self, peers: &mut crate::peers::Peers, fx: &mut Effects) -> u64 {
        let cx = &self.cx;
        let next_check_us = peers.keep_alive(&cx.config.raft, fx);
        if cx.stage() != Stage::Stopping && !self.membership.removal.is_removed() {
            peers.review(fx);
        }
        next_check_us
    }

    /// A jump in time counts as one tick, apart from the ticks that `doze.rs` has planned to sleep through.
    #[inline(never)]
    fn on_tick(&mut self, wal: &GroupWal<'_>, peers: &mut GroupPeers<'_>, fx: &mut Effects) {
        let (cx, consensus) = (&mut self.cx, &mut self.consensus);
        if !cx.disk.is_first_after_pause(consensus.next_tick_us, cx.step.now_us()) {
            let pages = PageWork {
                oldest_fetch_us: cx.engine.store().pager().oldest_fetch_us(),
                holds_writers: self.writes.proposals.throttle.waits_for_disk(),
                load: cx.load(),
            };
            cx.disk.measure(&cx.config, &cx.raft, wal, pages, cx.step.now_us(), fx);
            cx.disk.report(&mut cx.raft, !cx.store.is_open());
        }
        consensus.next_tick_us = cx.step.now_us() + consensus.tick_us;
        cx.members.reach.refresh(peers);
        if cx.is_leader() {
            cx.mark_cut_off();
        }
        consensus.handover.on_tick(cx, self.hosting.as_deref_mut(), fx);
        let is_running = self.hosting.as_mut().is_none_or(|hosting| {
            // The groups of a core tick together, so that their messages share frames.
            consensus.next_tick_us -= cx.step.now_us() % consensus.tick_us;
            hosting.on_tick(cx, self.writes.is_idle(), peers)
        });
        if is_running && !cx.is_out_of_raft() {
            consensus.rollback.guard(&mut cx.raft);
            cx.raft.tick();
            cx.disk.log_transfer(&mut cx.raft, wal, fx);
        }
        if self.hosting.is_none() && 1 < cx.raft.configuration().members_count() {
            consensus.doze.on_tick(cx.raft.commit().0);
        }
        match cx.stage() {
            Stage::Serving if cx.is_leader() && lacks_checkpoint_for_follower(cx) => {
                cx.wish_for_checkpoint(Wish::SeedLaggingMember);
            }
            Stage::Stopping => membership::leader_move::step_down(cx),
            Stage::Starting if !cx.config.follows_default() => self.report_start_wait(fx),
            Stage::Starting | Stage::Serving => {}
        }
        let cx = &mut self.cx;
        if cx.members.copy_doubt != CopyDoubt::None && cx.stage() == Stage::Serving {
            let proposals = &mut self.writes.proposals;
            membership::possible_copy::review(cx, proposals, peers.own().as_deref(), fx);
        }
        if cx.has_lost_files() && !cx.config.follows_default() {
            cx.act_on_lost_files(fx);
        }
        self.membership.moves.on_tick(cx);
        self.reads.on_tick(cx);
        self.cx.review_lag(self.is_quiescent(), peers, fx);
    }

    /// Sends and persists what Raft has ready until there is nothing, and applies what is committed.
    pub(super) fn run_raft(
        &mut self,
        wal: &mut GroupWal<'_>,
        peers: &mut GroupPeers<'_>,
        metrics: &mut Metrics,
        fx: &mut Effects,
    ) {
        if !self.cx.is_out_of_raft() {
            self.consensus.messages.send_released(&mut self.cx, &mut self.sender, peers);
            while self.cx.raft.has_ready() {
                let mut ready = self.consensus.ready.take().unwrap_or_default();
                self.cx.raft.ready(&mut ready);
                self.on_ready(&mut ready, wal, peers, fx);
                self.consensus.ready = Some(ready);
                self.apply_committed(wal, metrics, fx);
            }
            self.apply_committed(wal, metrics, fx);
            if std::mem::take(&mut self.cx.members.is_configuration_new) {
                wal.append_commit();
            }
        }
        let (cx, thrifty) = (&mut self.cx, &mut self.consensus.thrifty);
        cx.step.run_again_if(thrifty.release_overdue(
            cx.step.now_us(),
            wal.sync_median_us(),
            &mut cx.raft,
            metrics,
        ));
    }

    #[inline]
    fn on_ready(
        &mut self,
        ready: &mut Ready,
        wal: &mut GroupWal<'_>,
        peers: &mut GroupPeers<'_>,
        fx: &mut Effects,
    ) {
        if let Some(hosting) = &mut self.hosting {
            hosting.quiescence.on_ready(&self.cx, ready, peers);
        }
        if !ready.messages_now.is_empty() {
            messages::send_all(&mut self.cx, &mut ready.messages_now, &mut self.sender, peers);
        }
        self.consensus.messages.hold(ready.number, &mut ready.messages_after_persist);
        let snapshot = ready.snapshot.as_ref();
        let install = snapshot.map(|snapshot| self.begin_install(snapshot, ready.number));
        if let Some(soft) = ready.soft_state {
            self.on_role_change(soft, fx);
        }
        if ready.must_persist() {
            wal.append(ready, install);
        } else {
            wal.set_commit(ready.commit.0);
        }
        self.cx.apply.append(&mut ready.committed);
        for state in ready.read_states.drain(..) {
            let confirmed = self.reads.confirm(state.context, state.index.0);
            self.leases.renew_confirmed(&self.cx, confirmed);
        }
        for context in ready.reads_lost.drain(..) {
            self.reads.lose(context);
        }
        if ready.soft_state.is_some() {
            self.cx.step.run_again_if(self.reads.retry_above(ready.commit.0));
        }
    }

    #[cold]
    #[inline(never)]
    fn on_role_change(&mut self, soft: raft::SoftState, fx: &mut Effects) {
        let cx = &mut self.cx;
        cx.step.run_again_if(self.reads.release_renewals());
        // A member without a member list learns from its leader that the group exists elsewhere.
        cx.members.are_keyspaces_behind |= cx.members.list().is_empty() && soft.leader.is_some();
        self.event_log.on_role_change(&cx.config, &cx.members, soft, fx);
        self.writes.proposals.forget_tasks();
        cx.counters.on_role_change(soft.leader);
    }
}
