//! This member's replica of one Raft group: the Raft node, the store, and the code that serves
//! requests from them.
//!
//! Each subdirectory holds one component, which owns its state and borrows the shared [`Context`].
//! [`Replica`] coordinates the components in *steps*, one per pass of its thread's event loop. The
//! methods of `Replica` are in these places:
//!
//! | file | job |
//! |---|---|
//! | this one | the order of a step, ticks, and the Raft loop |
//! | `dispatch.rs` | routes calls and peer messages to the components |
//! | `apply.rs` | applies committed entries and notifies the components |
//! | `lifecycle.rs` | moves the store between the states in `store_state.rs` |
//! | `limiter/` | enforces the limits that the operator has set |
//! | `turn.rs` | shortens steps while other keyspaces are active |
//! | `oversight/` | reports to the member's summary, and serves the calls about all groups |
//!
//! Invariants:
//! - A proposal gets its response only after its entry is applied.
//! - The watch events of a revision are sent before any progress notification that covers it.
//! - One checkpoint (a write of the store's changed pages) runs at a time. If the next one becomes
//!   due meanwhile, no further entry is applied until the running one is durable.
//! - Every decision is a function of the inputs and of the time that the caller passes in.

mod apply;
mod apply_queue;
mod auth;
mod checkpoint;
mod compaction;
mod context;
mod counters;
mod disk_health;
mod dispatch;
mod event_log;
mod gauges;
mod hosting;
mod insight;
mod lease;
mod lifecycle;
mod limiter;
mod look_ahead;
mod membership;
mod memory;
mod messages;
mod oversight;
mod paging;
mod pins;
mod read;
mod repair;
mod snapshot;
mod standby;
mod start;
mod step;
mod store_state;
mod turn;
mod wal_release;
mod watch;
mod write;

use std::ops::Range;

use api::ClusterVersion;
use auth::Authenticator;
use checkpoint::Checkpoints;
use checkpoint::comparison::Comparison;
use checkpoint::schedule::Schedule;
use compaction::Compaction;
use context::{Context, Stage};
use disk_health::PageWork;
use engine::page::fetches::Fetch;
use engine::page::map::{PageMap, PageNumber};
use engine::page::store::Store;
use event_log::EventLog;
use hosting::Hosting;
use insight::TopLimiter;
use lease::Leases;
use limiter::Limiter;
use membership::bootstrap::{self, Progress};
use membership::{Membership, force};
use memory::Memory;
use messages::Messages;
use oversight::Oversight;
use paging::Paging;
use paging::budget::{Budget, ComponentBytes};
use pins::Pins;
use raft::{Ready, ReadyNumber};
use read::execute::Executor;
use read::queue::ReadQueue;
use repair::entry_server::EntryServer;
use repair::rollback::Rollback;
use snapshot::receive::Receiver;
use snapshot::send::Sender;
pub use start::error::StartError;
pub use start::wal::RecoveredWal;
pub(crate) use start::wal::WalFiles;
pub(crate) use start::{CheckpointChoice, RecoveredGroup, choose_checkpoint};
use step::Outbox;
pub(crate) use step::STEP_WORK_UNITS;
use store_state::StoreState;
use watch::Watches;
use write::Writes;
pub(crate) use write::forward::respond_to_peer;

use crate::call::LeaderState;
use crate::catalog::Catalog;
use crate::config::{Config, MemberOrigin};
use crate::effect::{Effect, Effects, PageReader, ReadId};
use crate::input::Input;
use crate::io_policy::{Overlap, Thrifty};
use crate::memory::{Ledger, Pool};
use crate::metrics::{Metrics, Scalar};
use crate::peers::GroupPeers;
use crate::shared_budget::{SharedBudget, Tenant};
use crate::wal::GroupWal;

/// Raft is notified if the process was suspended for more than this many ticks.
const PAUSE_TICKS: u64 = 10;

/// One replica of a Raft group.
pub(crate) struct Replica<M> {
    cx: Context<M>,
    consensus: Consensus,
    overlap: Overlap,
    auth: Authenticator,
    limiter: Limiter,
    writes: Writes,
    reads: ReadQueue,
    leases: Leases,
    watches: Watches,
    compaction: Compaction,
    pins: Pins,
    membership: Membership,
    oversight: Oversight,
    checkpoints: Checkpoints,
    schedule: Schedule,
    comparison: Comparison,
    paging: Paging,
    budget: Budget,
    sender: Sender,
    receiver: Receiver,
    event_log: EventLog,
    top_limiter: TopLimiter,
    /// Present in a hosted group.
    hosting: Option<Box<Hosting>>,
}

/// What it takes to drive the Raft node.
struct Consensus {
    tick_us: u64,
    next_tick_us: u64,
    /// Reused between steps. It is boxed because each use moves it out and back.
    ready: Option<Box<Ready>>,
    messages: Messages,
    thrifty: Thrifty,
    rollback: Rollback,
    entry_server: EntryServer,
}

impl<M: PageMap> Replica<M> {
    /// Recovers a replica from the chosen checkpoint and from what the WAL holds of its group.
    pub fn recover(
        config: Config,
        map: M,
        chosen: CheckpointChoice,
        group: RecoveredGroup,
        wal: &GroupWal<'_>,
        now_us: u64,
    ) -> Result<Replica<M>, StartError> {
        let (recovered, incarnation) = ((group.last_index, group.last_term), wal.incarnation());
        let mut cx = start::open(config, map, chosen, group, incarnation, wal, now_us)?;
        if cx.config.hosted.is_some() {
            // A shared WAL may need the entries again, even from a single member.
            cx.durable.keep_log();
        }
        let config = &cx.config;
        let tick_us = start::tick_us(config);
        let mut watches = Watches::new(config.clients.watch_progress_interval_us, now_us);
        if cx.store.is_open() {
            watches.reset(&cx.engine);
        }
        Ok(Replica {
            consensus: Consensus {
                tick_us,
                next_tick_us: now_us + tick_us,
                ready: None,
                messages: Messages::default(),
                thrifty: Thrifty::default(),
                rollback: Rollback::new(config, incarnation, wal),
                entry_server: EntryServer::new(tick_us),
            },
            overlap: Overlap::default(),
            auth: Authenticator::default(),
            limiter: Limiter::default(),
            writes: Writes::new(config, incarnation),
            reads: ReadQueue::default(),
            leases: Leases::default(),
            watches,
            compaction: Compaction::default(),
            pins: Pins::default(),
            membership: Membership::new(config),
            oversight: Oversight::default(),
            checkpoints: Checkpoints::default(),
            schedule: Schedule::new(config),
            comparison: Comparison::new(now_us),
            paging: Paging::default(),
            budget: Budget::new(config),
            sender: Sender::default(),
            receiver: Receiver::default(),
            event_log: EventLog::new(&cx.engine, recovered),
            top_limiter: TopLimiter::default(),
            hosting: config.hosted.as_ref().map(|_| Box::default()),
            cx,
        })
    }

    /// Charges all that the replica holds for its clients to `ledger`.
    pub fn charge_to(&mut self, ledger: &Ledger) {
        self.cx.memory = Memory::new(ledger, &self.cx.config);
        let Context { engine, memory, config, .. } = &mut self.cx;
        engine.limit_responses(memory.budget(Pool::Responses).clone());
        self.reads.limit_responses(memory.budget(Pool::Responses).clone());
        self.watches.charge_to(memory, config.clients.max_request_bytes);
        self.auth.charge_to(memory);
    }

    /// Lends memory to the member's other keyspaces, and borrows from them.
    pub fn share_budget(&mut self, shared: SharedBudget) {
        self.cx.tenant = Tenant::new(shared, &self.cx.config);
    }

    /// The WAL is durable up to the Ready with this number.
    pub fn on_persisted(&mut self, number: ReadyNumber) {
        self.cx.raft.persisted(number);
        self.consensus.messages.release(number);
        if let StoreState::Installing(install, _) = &mut self.cx.store {
            install.on_persisted(number);
        }
    }

    /// A read of the page file has ended, or the core has waited for one.
    #[inline(never)]
    pub fn on_read_input(&mut self, input: &mut Input, now_us: u64, metrics: &mut Metrics) {
        match *input {
            Input::PageFetched { first, count, is_read } => {
                let fetch = Fetch { first: PageNumber(first), count };
                self.paging.on_fetched(
                    &mut self.cx.engine,
                    &mut self.cx.disk,
                    fetch,
                    is_read,
                    now_us,
                    metrics,
                );
                self.resume(fetch.pages());
            }
            Input::PageRead {
                id: ReadId { reader: PageReader::Sender, number },
                ref mut bytes,
            } => {
                self.sender.on_read(number, bytes.take());
            }
            Input::PageRead {
                id: ReadId { reader: PageReader::Receiver, number },
                ref mut bytes,
            } => {
                self.receiver.on_read(number, bytes.take());
            }
            Input::PageRead { id: ReadId { reader: PageReader::Scrub, number }, ref bytes } => {
                self.cx.repair.on_scrub_read(number, bytes.as_deref(), metrics);
            }
            Input::PagesFaulted { count } => {
                metrics.add(Scalar::PageFaults, count);
                self.cx.engine.store_mut().pager_mut().distrust();
            }
            _ => unreachable!("the shard passes on the ends of reads only"),
        }
    }

    /// Resumes the work that waits for one of `pages`, which were fetched or repaired.
    fn resume(&mut self, pages: Range<u64>) {
        self.reads.resume(pages.clone());
        self.leases.resume(pages.clone());
        self.watches.resume(pages.clone());
        self.cx.apply.resume(pages.clone());
        self.compaction.resume(pages.clone());
        self.writes.resume(pages);
    }

    /// Begins a step. Peer messages and calls are dispatched between this and [`Replica::step`].
    pub fn begin_step(&mut self, now_us: u64) {
        assert!(self.cx.step.now_us() <= now_us);
        self.cx.step.set_time(now_us);
        self.writes.proposals.begin_step();
        self.overlap.begin_step();
    }

    /// A hosted replica is about to get an input. Its step may have begun at an earlier time.
    #[inline]
    pub fn before_input(&mut self, now_us: u64) {
        self.cx.step.set_time(now_us);
        if let Some(hosting) = &mut self.hosting {
            hosting.on_input(now_us);
        }
    }

    /// Advances the time of a step that began earlier.
    #[inline]
    pub fn set_time(&mut self, now_us: u64) {
        self.cx.step.set_time(now_us);
    }

    /// Does a step's work, within its budget.
    ///
    /// Most steps have work for few components, and the instruction cache is cold after the CPU has
    /// been idle. To touch little code, only each component's check for work is inlined.
    pub fn step(
        &mut self,
        wal: &mut GroupWal<'_>,
        peers: &mut GroupPeers<'_>,
        metrics: &mut Metrics,
        fx: &mut Effects,
    ) {
        self.cx.step.begin_work(wal.refuses_proposals());
        self.run_oversight(peers, fx);
        self.submit_requests(wal, peers, fx);
        self.tick(wal, peers, fx);
        self.run_repairs(peers, metrics, fx);
        self.pins.run(&mut self.cx, peers);
        if self.cx.store.is_open() {
            self.run_background(wal, metrics, fx);
        }
        self.run_receiver(wal, peers, fx);
        self.run_raft(wal, peers, metrics, fx);
        self.run_auth(fx);
        self.run_snapshots(wal, peers, fx);
        self.run_leadership(peers, fx);
        if self.cx.store.is_open() {
            self.serve_from_store(metrics, fx);
            // A new export's pin must leave no later than its first piece.
            self.pins.run(&mut self.cx, peers);
        }
        self.run_checkpoints(wal, peers, fx);
        self.report(wal, peers, metrics, fx);
        self.paging.run(&mut self.cx, fx);
        if self.limiter.is_active {
            self.run_limiter(fx);
        }
        fx.wake_at(self.next_wake_us());
    }

    /// Hands the leader, or Raft, the requests that arrived since the last step.
    fn submit_requests(
        &mut self,
        wal: &mut GroupWal<'_>,
        peers: &mut GroupPeers<'_>,
        fx: &mut Effects,
    ) {
        let cx = &mut self.cx;
        self.reads.drop_abandoned();
        self.consensus.rollback.run(cx.step.now_us(), &mut cx.raft, wal, peers, fx);
        peers.store_watermarks(wal);
        repair::log::run(cx, &mut self.receiver, wal, peers, fx);
        if self.writes.proposals.is_forwarding() {
            for request in self.writes.proposals.forward(cx, wal, peers) {
                self.reads.submit_own(request);
            }
            self.settle_lost_proposals();
        }
        let cx = &mut self.cx;
        let is_unwatched = cx.stage() == Stage::Serving && self.watches.is_empty();
        self.consensus.thrifty.update_preference(cx.step.now_us(), is_unwatched, &cx.raft, peers);
        self.reads.start_round(cx, &mut self.writes.proposals);
    }

    fn tick(&mut self, wal: &GroupWal<'_>, peers: &mut GroupPeers<'_>, fx: &mut Effects) {
        if self.consensus.next_tick_us <= self.cx.step.now_us() {
            if let Some(peers) = peers.own() {
                self.review_peers(peers, fx);
            }
            self.on_tick(wal, peers, fx);
        }
        let (proposals, now_us) = (&mut self.writes.proposals, self.cx.step.now_us());
        if proposals.next_deadline_us().is_some_and(|deadline_us| deadline_us <= now_us) {
            proposals.fail_overdue(&mut self.cx, now_us);
            self.settle_lost_proposals();
        }
    }

    /// Lets `peers` log which members are lost or back, given with whom heartbeats are exchanged.
    #[inline(never)]
    fn review_peers(&self, peers: &mut crate::peers::Peers, fx: &mut Effects) {
        let cx = &self.cx;
        if cx.stage() == Stage::Stopping || self.membership.removal.is_removed() {
            return;
        }
        // Less than an election timeout, after which a follower no longer expects heartbeats.
        let ticks_max = cx.config.raft.election_timeout_us / 5 * 4 / self.consensus.tick_us;
        let has_heartbeats = |member: u64| match cx.is_leader() {
            true => cx.raft.configuration().members().any(|id| id.0 == member),
            false => cx.leader() == Some(member),
        };
        peers.review(|member| has_heartbeats(member).then_some(ticks_max), fx);
    }

    /// A jump in time counts as one tick.
    #[inline(never)]
    fn on_tick(&mut self, wal: &GroupWal<'_>, peers: &mut GroupPeers<'_>, fx: &mut Effects) {
        let (cx, consensus) = (&mut self.cx, &mut self.consensus);
        if consensus.next_tick_us + PAUSE_TICKS * consensus.tick_us < cx.step.now_us() {
            cx.raft.clock_jumped();
        }
        if !cx.disk.is_first_after_pause(consensus.next_tick_us, cx.step.now_us()) {
            let pages = PageWork {
                oldest_fetch_us: cx.engine.store().pager().oldest_fetch_us(),
                has_checkpoint: self.checkpoints.is_under_way(),
            };
            cx.disk.measure(&cx.config, &cx.raft, wal, pages, cx.step.now_us(), fx);
            cx.disk.report(&mut cx.raft, !cx.store.is_open());
        }
        consensus.next_tick_us = cx.step.now_us() + consensus.tick_us;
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
        match cx.stage() {
            Stage::Serving if cx.is_leader() => {
                self.checkpoints.request_for_lagging(cx, &mut self.writes.proposals, fx);
            }
            Stage::Stopping => membership::leader_move::step_down(cx),
            Stage::Starting | Stage::Serving => {}
        }
        self.membership.moves.retry(&mut cx.raft);
        self.reads.on_tick(cx);
    }

    /// The work that no client requested: bootstrap, alarms, compaction, checkpoints and the scrub.
    fn run_background(&mut self, wal: &GroupWal<'_>, metrics: &mut Metrics, fx: &mut Effects) {
        self.writes.run_preflight(&mut self.cx);
        self.settle_lost_proposals();
        let (cx, proposals) = (&mut self.cx, &mut self.writes.proposals);
        if cx.stage() == Stage::Starting {
            self.bring_up(fx);
        } else {
            self.writes.quota.raise_alarm_if_due(cx, proposals);
            self.compaction.sample_revision(&cx.config, &cx.engine, cx.step.now_us());
            if cx.is_settled_leader() {
                self.compaction.run(cx, proposals, self.pins.oldest(), fx);
            }
            self.schedule.run(cx, &mut self.checkpoints, proposals, wal);
        }
        repair::scrub::run(&mut self.cx, metrics, fx);
    }

    /// Takes the start one entry further, and opens the client ports when it is complete.
    #[cold]
    #[inline(never)]
    fn bring_up(&mut self, fx: &mut Effects) {
        let is_recovering = self.consensus.rollback.is_recovering();
        let (proposals, versions) = (&mut self.writes.proposals, &self.membership.versions);
        let policy = self.limiter.policy();
        match bootstrap::advance(&mut self.cx, proposals, versions, policy, is_recovering) {
            Progress::Removed => return self.membership.removal.on_removed(&mut self.cx, fx),
            Progress::Published if !self.comparison.delays_start(&self.cx) => {}
            Progress::Published | Progress::Waiting => return,
        }
        self.restart_leases();
        self.cx.begin_serving();
        // The first clients ask whether this replica serves.
        self.cx.step.refresh_gauges();
        // The default keyspace may serve before its first catalog is published.
        if let Some(catalog) = self.catalog(0).filter(|_| !self.cx.config.follows_default()) {
            self.adopt_policy_of(&catalog);
        }
        self.writes.quota.on_serving();
        self.schedule.on_serving(&self.cx.config, self.cx.step.now_us());
        self.event_log.on_serving(&self.cx, fx);
        fx.push(Effect::Serve);
    }

    /// Sends and persists what Raft has ready until there is nothing, and applies what is committed.
    fn run_raft(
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

    /// The work that follows a change of leader or of membership.
    fn run_leadership(&mut self, peers: &mut GroupPeers<'_>, fx: &mut Effects) {
        if self.leases.is_takeover_due(&self.cx) {
            self.restart_leases();
        }
        let (cx, proposals) = (&mut self.cx, &mut self.writes.proposals);
        if cx.members.is_forcing {
            let (versions, policy) = (&self.membership.versions, self.limiter.policy());
            force::advance(cx, proposals, versions, policy, &self.checkpoints, fx);
        }
        self.membership.moves.run(cx);
        self.membership.mirror.run(cx);
        if proposals.has_held_additions() {
            if cx.is_leader() && !cx.durable.can_seed_new_member() {
                self.checkpoints.request(cx, proposals);
            } else {
                proposals.release_additions(cx, peers);
            }
        }
        self.compaction.respond_to_held(cx, self.pins.oldest());
    }

    /// Serves reads, leases and watches from the open store.
    fn serve_from_store(&mut self, metrics: &mut Metrics, fx: &mut Effects) {
        if self.leases.is_loading()
            && let Err(corruption) = self.leases.continue_load(&mut self.cx)
        {
            return self.abandon_corrupt_store(&corruption);
        }
        let (cx, writes) = (&mut self.cx, &mut self.writes);
        if !self.reads.has_nothing_to_execute() {
            let (queue, leases, auth) = (&mut self.reads, &mut self.leases, &mut self.auth);
            let (pins, proposals) = (&mut self.pins, &mut writes.proposals);
            Executor { cx, queue, leases, auth, pins, proposals }.run(metrics);
        }
        // After the reads, so that a renewal that arrived in this step prevents the expiry.
        self.leases.run(cx, writes, &mut self.reads, metrics);
        self.membership.versions.run(cx, &mut writes.proposals, fx);
        self.watches.run(cx, metrics, fx);
    }

    fn run_checkpoints(
        &mut self,
        wal: &GroupWal<'_>,
        peers: &mut GroupPeers<'_>,
        fx: &mut Effects,
    ) {
        if self.checkpoints.is_busy() {
            let is_idle = self.schedule.is_idle(self.cx.step.now_us());
            self.checkpoints.run(&mut self.cx, is_idle, self.receiver.holds_pages(), wal, fx);
        }
        if self.comparison.is_due(&self.cx) {
            if let Some(majority) = self.comparison.announce_newest(&self.cx, peers, fx) {
                self.abandon_diverged_store(majority);
            }
            self.comparison.raise_alarms(&mut self.cx, &mut self.writes.proposals, fx);
        }
    }

    fn report(
        &mut self,
        wal: &GroupWal<'_>,
        peers: &mut GroupPeers<'_>,
        metrics: &mut Metrics,
        fx: &mut Effects,
    ) {
        let cx = &mut self.cx;
        cx.repair.report(metrics, fx);
        self.event_log.report(&cx.step, fx);
        cx.counters.flush(&cx.raft, cx.step.now_us(), metrics);
        if cx.step.are_gauges_due() {
            if self.hosting.as_ref().is_some_and(|hosting| hosting.release_idle_memory(cx)) {
                self.consensus.ready = None;
            }
            let (pending, rollback) = (self.writes.proposals.len(), &self.consensus.rollback);
            gauges::publish(cx, &self.checkpoints, pending, rollback.is_recovering(), metrics);
            let components = ComponentBytes {
                checkpoint: self.checkpoints.written_bytes(),
                // The core's own keyspace pays for what hosted groups share with it.
                buffers: peers.own().map_or(0, |peers| wal.memory_bytes() + peers.unsent_bytes())
                    + self.sender.size_bytes()
                    + self.receiver.size_bytes()
                    + self.reads.backup_size_bytes(),
                logged_calls: self.writes.proposals.logged_bytes() as u64,
            };
            self.auth.expire_tokens(cx.step.now_us());
            cx.charge_records(self.leases.clock.size_bytes() + self.limiter.size_bytes() as usize);
            cx.memory.report(cx.step.now_us(), fx);
            self.budget.update(cx, components, metrics);
            self.paging.review(cx, metrics);
            metrics.set(Scalar::OpenReads, self.reads.open_count() as u64);
            self.report_state();
        }
    }

    fn next_wake_us(&self) -> u64 {
        let cx = &self.cx;
        // A leader without followers has nothing to do at a tick.
        let is_alone = cx.raft.configuration().members_count() <= 1 && cx.is_leader();
        let lazy_us = if is_alone { cx.config.raft.heartbeat_interval_us } else { 0 };
        let mut wake_us = self.consensus.next_tick_us + lazy_us;
        if let Some(hosting) = &self.hosting {
            let has_deadlines = (cx.is_leader() && !self.leases.clock.is_empty())
                || !self.reads.has_nothing_to_execute();
            wake_us =
                wake_us.max(hosting.rest_until_us(cx.step.now_us(), has_deadlines).unwrap_or(0));
        }
        let mut or_at = |at_us: Option<u64>| wake_us = wake_us.min(at_us.unwrap_or(u64::MAX));
        or_at(self.writes.proposals.next_forwarding_us(cx.step.now_us()));
        or_at(self.writes.proposals.next_deadline_us());
        or_at(self.membership.moves.next_wake_us());
        or_at(self.membership.mirror.next_wake_us(cx));
        or_at(self.compaction.next_wake_us());
        or_at(self.pins.next_wake_us());
        or_at(self.watches.next_wake_us());
        or_at(self.paging.next_wake_us());
        or_at(self.sender.next_wake_us());
        or_at(self.receiver.next_wake_us());
        or_at(self.auth.next_wake_us());
        or_at(self.consensus.thrifty.next_wake_us());
        or_at(repair::scrub::next_wake_us(&cx.store, &cx.repair, cx.stage()));
        wake_us
    }

    /// Whether work is left from the step, or from calls that arrived after it.
    pub fn needs_step_again(&self) -> bool {
        let cx = &self.cx;
        let has_raft_work = || cx.raft.has_ready() || self.consensus.messages.has_released();
        cx.step.has_work_left()
            || (!cx.is_out_of_raft() && has_raft_work())
            || (cx.store.is_open()
                && self.reads.has_arrived(cx.leader().is_some(), cx.engine.applied_index()))
    }

    /// Whether this step left committed entries to the next, so that a WAL write starts first.
    pub fn is_write_first(&self) -> bool {
        self.overlap.is_write_first()
    }

    /// Whether reads or watches wait for memory. Another core may free it without waking this one.
    pub fn waits_for_memory(&self) -> bool {
        self.reads.has_parked() || self.watches.waits_for_memory()
    }

    /// Begins a clean shutdown: pending proposals finish, and a leader transfers its leadership.
    pub fn on_shutdown(&mut self) {
        self.cx.begin_stopping();
        if let Some(hosting) = &mut self.hosting {
            hosting.quiescence.wake();
        }
        membership::leader_move::step_down(&mut self.cx);
    }

    /// Whether this is a hosted replica whose Raft clock is stopped.
    pub fn is_quiescent(&self) -> bool {
        self.hosting.as_ref().is_some_and(|hosting| hosting.quiescence.is_quiescent())
    }

    /// The size of the log in memory, which is about what the replica needs of the WAL.
    pub fn log_size_bytes(&self) -> usize {
        self.cx.raft.log_size_bytes()
    }

    /// Frees the WAL's oldest segment of the entries in `range`, and returns the bytes written.
    pub fn rewrite(
        &mut self,
        wal: &mut GroupWal<'_>,
        range: (u64, u64),
        bytes_max: usize,
    ) -> usize {
        let parts = (&mut self.checkpoints, &mut self.writes.proposals);
        wal_release::rewrite(&mut self.cx, parts, wal, range, bytes_max)
    }

    /// The default keyspace's catalog, unless its store cannot be read or is behind `index_min`.
    pub fn catalog(&self, index_min: u64) -> Option<Catalog> {
        let (cx, index) = (&self.cx, self.cx.engine.applied_index());
        (cx.store.is_open() && index_min <= index).then(|| Catalog {
            index,
            keyspaces: cx.engine.keyspaces().cloned().collect(),
            policies: cx.engine.policies().clone(),
            members: cx.members.list().to_vec(),
            cluster_version: self.cluster_version(),
            is_auth_enabled: cx.rules().is_enabled(),
            is_removed: self.membership.removal.is_removed(),
            is_forcing: cx.members.is_forcing,
        })
    }

    /// Whether a shutdown has nothing left to wait for.
    pub fn is_idle(&self) -> bool {
        let cx = &self.cx;
        let is_stepping_down = cx.is_leader() && cx.best_successor().is_some();
        let is_applying = cx.engine.is_applying() && cx.store.outage().is_none();
        self.writes.is_idle()
            && !is_applying
            && !is_stepping_down
            && !self.membership.is_leaving(&cx.config, &cx.members)
    }

    /// Whether this member has left the group and is no longer needed by it.
    pub fn has_left(&self, fx: &mut Effects) -> bool {
        self.membership.has_left(&self.cx, fx)
    }

    /// Brings the peer connections in line with the applied membership.
    pub fn update_peers(
        &mut self,
        wal: &GroupWal<'_>,
        peers: &mut GroupPeers<'_>,
        fx: &mut Effects,
    ) {
        self.membership.update_peers(&mut self.cx, wal, peers, fx);
    }

    /// The removed members whose connections are refused, in ascending order.
    pub fn refused_ids(&self) -> &[u64] {
        self.membership.removal.refused_ids()
    }

    /// If the other keyspaces have not been sent the current membership, returns whether this member
    /// was removed.
    pub fn take_membership_change(&mut self) -> Option<bool> {
        let has_changed = std::mem::take(&mut self.cx.members.are_keyspaces_behind);
        has_changed.then(|| self.membership.removal.is_removed())
    }

    /// The members that hold this group's data: its voters, or its leader until they are known.
    pub fn holder_ids(&self) -> Vec<u64> {
        let members = &self.cx.members;
        if let (Some(_), [], MemberOrigin::Initial { members }) =
            (&self.cx.config.hosted, members.list(), &self.cx.config.origin)
        {
            return members.iter().map(|member| member.id).collect();
        }
        let leader = self.cx.leader().filter(|_| members.list().is_empty());
        members.voters().map(|member| member.id).chain(leader).collect()
    }

    pub fn leader_state(&self) -> LeaderState {
        let cx = &self.cx;
        LeaderState {
            has_leader: cx.leader().is_some(),
            raft_term: cx.term(),
            revision: cx.revision(),
            cluster_version: self.cluster_version(),
            is_learner: cx.members.is_learner(),
            identity: cx.engine.history_ids().identity,
        }
    }

    pub fn cluster_version(&self) -> ClusterVersion {
        self.cx.engine.cluster_version()
    }

    /// The user of a known token, for a log line.
    pub fn user_of_token(&self, token: &[u8]) -> Option<&str> {
        self.auth.user_of_token(token)
    }

    pub fn raft_status(&self) -> raft::Status {
        self.cx.raft.status()
    }

    pub fn outbox(&mut self) -> &mut Outbox {
        self.cx.step.outbox_mut()
    }

    /// The users and roles, for the simulator.
    pub fn rules(&self) -> &engine::auth::Auth {
        self.cx.rules()
    }

    /// The store, for the simulator.
    pub fn store(&self) -> &Store<M> {
        self.cx.engine.store()
    }

    /// The durable pages, for the simulator, which keeps them on the heap.
    pub fn page_map_mut(&mut self) -> &mut M {
        self.cx.engine.store_mut().map_mut()
    }
}
