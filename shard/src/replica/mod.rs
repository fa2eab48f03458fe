//! This member's replica of one Raft group: the Raft node, the store, and the code that serves
//! requests from them.
//!
//! Each *component* owns its state and borrows the shared [`Context`]. [`Replica`] coordinates the
//! components in *steps*, one per pass of its thread's event loop. This file has the order of a step.
//!
//! The modules are listed from the bottom up. A module should import only those before it, and
//! `tests/tidy` limits the exceptions.
//!
//! What the components share:
//! - `disk`: measures the disk, and decides when checkpoints begin and how fast they and the writers go
//! - `state`: the context, with the step's time and budget, the members and the store's state
//! - `access`: decides whether a caller may make a request
//!
//! The components:
//! - `write`: takes a command from its client to the leader's log
//! - `paging`: fetches and evicts pages, within the memory budget
//! - `checkpoint`: writes the changed pages, and returns free ones to the file system
//! - `compaction`: removes history and garbage
//! - `snapshot`: sends, receives and installs a whole store
//! - `repair`: finds damaged pages and log entries, and replaces them with those of other members
//! - `auth`: checks passwords and tokens
//! - `membership`: bootstrap, the cluster version, keyspaces, and changes of members and leaders
//! - `start`: recovers the context from a checkpoint and the WAL
//! - `lease`: keeps the deadlines of leases, and expires them
//! - `standby`: serves the calls that copy another cluster
//! - `read`: confirms reads with the leader, and executes them in slices
//! - `watch`: delivers events to watch streams
//! - `cut`: finds one moment of all shards of a keyspace, for backups
//! - `hosting`: lets an idle hosted group rest, and spreads the leaders of such groups
//! - `priority`: hands the leadership to a member with a higher priority
//! - `messages`: carries Raft's messages to the peer connections
//! - `event_log`: logs changes of leaders, members, users and alarms
//! - `gauges`: publishes the gauge metrics
//! - `insight`: serves the calls `Top` and `Overview`
//!
//! The other methods of `Replica`:
//! - `limiter`: enforces the limits that the operator has set
//! - `oversight`: reports to the member's summary, and serves the calls about all groups
//! - `defragment`: removes the compacted values from all files, when an operator asks
//! - `freeing`: measures the capacity that the quota and the disks leave, and frees space while it is short
//! - `dispatch`: routes calls and peer messages to the components
//! - `doze`: sleeps through the ticks of an idle group
//! - `consensus`: ticks, and the Raft loop
//! - `apply`: applies committed entries and notifies the components
//! - `completions`: passes on finished WAL syncs and page reads
//! - `lifecycle`: moves the store between the states in `state/store_state.rs`
//! - `wait_causes`: names what the waiting requests wait for
//! - `turn`: shortens steps while other keyspaces are active
//! - `queries`: reports the replica's state to the shard
//!
//! Invariants:
//! - A proposal gets its response only after its entry is applied.
//! - The watch events of a revision are sent before any progress notification that covers it.
//! - One checkpoint (a write of the store's changed pages) runs at a time. If the next one becomes
//!   due meanwhile, no further entry is applied until the running one is durable.
//! - Every decision is a function of the inputs, of the time that the caller passes in, and of what
//!   cores share (`cross_core.rs` and `memory/`).

mod access;
mod apply;
mod auth;
mod checkpoint;
mod compaction;
mod completions;
mod consensus;
mod cut;
mod defragment;
mod disk;
mod dispatch;
mod doze;
mod event_log;
mod freeing;
mod gauges;
mod hosting;
mod insight;
mod lease;
mod lifecycle;
mod limiter;
mod membership;
mod messages;
mod oversight;
mod paging;
mod priority;
mod queries;
mod read;
mod repair;
mod snapshot;
mod standby;
mod start;
mod state;
mod turn;
mod wait_causes;
mod watch;
mod write;

use auth::Authenticator;
use checkpoint::schedule::Schedule;
use checkpoint::{Checkpoints, Demand};
use compaction::Compaction;
use compaction::pins::Pins;
use cut::Cuts;
use defragment::Defragmentation;
pub(crate) use defragment::POLL_US as DEFRAGMENT_POLL_US;
use disk::due::Wish;
use disk::ladder::has_any_alarm;
use engine::page::map::PageMap;
use event_log::EventLog;
use hosting::Hosting;
use insight::TopLimiter;
use lease::Leases;
use limiter::Limiter;
use membership::bootstrap::{self, Progress};
use membership::{Membership, force};
use messages::Messages;
use oversight::Oversight;
use paging::Paging;
use paging::budget::{Budget, ComponentBytes};
use raft::Ready;
use read::execute::Executor;
use read::queue::ReadQueue;
use repair::comparison::Comparison;
use repair::entry_server::EntryServer;
use repair::rollback::Rollback;
use snapshot::receive::Receiver;
use snapshot::send::Sender;
pub use start::error::StartError;
pub use start::wal::RecoveredWal;
pub(crate) use start::wal::WalFiles;
pub(crate) use start::{CheckpointChoice, RecoveredGroup, choose_checkpoint};
use state::cancel::Cancellations;
use state::context::{Context, Stage};
use state::step::Outbox;
pub(crate) use state::step::STEP_WORK_UNITS;
use watch::Watches;
use write::Writes;
pub(crate) use write::forward::respond_to_peer;
pub(crate) use write::propose::encoded;

use crate::call::Unavailable;
use crate::config::Config;
use crate::cross_core::CrossCore;
use crate::effect::Effects;
use crate::io_policy::{Overlap, Thrifty};
use crate::memory::Pool;
use crate::metrics::{Metrics, Scalar};
use crate::peers::GroupPeers;
use crate::wal::GroupWal;

/// One replica of a Raft group.
pub(crate) struct Replica {
    cx: Context,
    consensus: Consensus,
    overlap: Overlap,
    auth: Authenticator,
    limiter: Limiter,
    writes: Writes,
    reads: ReadQueue,
    /// The clients that have left since the last step, and whose writes must not be begun.
    withdrawn: Cancellations,
    leases: Leases,
    watches: Watches,
    compaction: Compaction,
    pins: Pins,
    cuts: Cuts,
    membership: Membership,
    oversight: Oversight,
    checkpoints: Checkpoints,
    schedule: Schedule,
    defragmentation: Defragmentation,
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
    /// The next check of the connections.
    next_check_us: u64,
    /// At most the earlier of those two.
    next_timer_us: u64,
    doze: doze::Doze,
    /// Reused between steps. It is boxed because each use moves it out and back.
    ready: Option<Box<Ready>>,
    messages: Messages,
    thrifty: Thrifty,
    rollback: Rollback,
    entry_server: EntryServer,
    handover: priority::Handover,
}

impl Replica {
    /// Recovers a replica from the chosen checkpoint and from what the WAL holds of its group.
    pub fn recover(
        (config, shared): (Config, &CrossCore),
        map: Box<dyn PageMap>,
        chosen: CheckpointChoice,
        group: RecoveredGroup,
        wal: &GroupWal<'_>,
        now_us: u64,
    ) -> Result<Replica, StartError> {
        let (recovered, incarnation) = ((group.last_index, group.last_term), wal.incarnation());
        let mut cx = start::open((config, shared), map, chosen, group, incarnation, wal, now_us)?;
        if cx.config.hosted.is_some() {
            // A shared WAL may need the entries again, even from a single member.
            cx.durable.keep_log();
        }
        let responses = cx.memory.budget(Pool::Responses).clone();
        cx.engine.limit_responses(responses.clone());
        let config = &cx.config;
        let tick_us = config.raft.tick_us();
        let mut watches = Watches::new(config, &cx.memory, now_us);
        if cx.store.is_open() {
            watches.reset(&cx.engine);
        }
        Ok(Replica {
            consensus: Consensus {
                tick_us,
                next_tick_us: now_us + tick_us,
                next_timer_us: now_us + tick_us.min(config.raft.peer_check_interval_us()),
                next_check_us: now_us + config.raft.peer_check_interval_us(),
                doze: doze::Doze::default(),
                ready: None,
                messages: Messages::default(),
                thrifty: Thrifty::default(),
                rollback: Rollback::new(config, incarnation, wal),
                entry_server: EntryServer::new(tick_us),
                handover: priority::Handover::default(),
            },
            overlap: Overlap::default(),
            auth: Authenticator::new(&cx.memory),
            limiter: Limiter::default(),
            writes: Writes::new(config, incarnation),
            reads: ReadQueue::new(responses),
            withdrawn: Cancellations::default(),
            leases: Leases::default(),
            watches,
            compaction: Compaction::default(),
            pins: Pins::default(),
            cuts: Cuts::default(),
            membership: Membership::new(config),
            oversight: Oversight::default(),
            checkpoints: Checkpoints::new(cx.repair.has_fallen_back()),
            schedule: Schedule::new(config),
            defragmentation: Defragmentation::default(),
            comparison: Comparison::new(config.member_id, wal, now_us),
            paging: Paging::default(),
            budget: Budget::default(),
            sender: Sender::default(),
            receiver: Receiver::default(),
            event_log: EventLog::new(&cx.engine, recovered),
            top_limiter: TopLimiter::default(),
            hosting: config.hosted.as_ref().map(|_| Box::default()),
            cx,
        })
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
        self.account_for_waits(wal, metrics);
        if !self.withdrawn.is_empty() {
            self.withdraw();
        }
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
        self.run_freeing(wal, peers, fx);
        self.run_auth(fx);
        self.run_snapshots(wal, peers, fx);
        self.run_leadership(peers, fx);
        if self.cuts.is_active() {
            let leading = (&mut self.writes.proposals.throttle, &self.membership);
            self.cuts.run(&mut self.cx, (&mut self.reads, &mut self.pins), leading, peers);
        }
        if self.cx.store.is_open() {
            self.serve_from_store(metrics, fx);
            // A new export's pin must leave no later than its first piece.
            self.pins.run(&mut self.cx, peers);
        }
        self.watches.run(&mut self.cx, metrics, fx);
        if self.watches.holds_writers() || self.writes.proposals.watch_hold.is_active() {
            self.writes.proposals.follow_watches(&mut self.cx, self.watches.holds_writers(), peers);
        }
        if self.defragmentation.is_active() {
            self.run_defragmentation(wal, fx);
        }
        self.run_checkpoints(wal, peers, metrics, fx);
        self.reads.spill_files.run(fx);
        self.reads.digests.run(fx);
        self.report(wal, peers, metrics, fx);
        self.paging.run(&mut self.cx.engine, &self.cx.store, &mut self.cx.step, fx);
        if self.limiter.is_active {
            self.run_limiter(fx);
        }
        self.note_waits(wal);
        if self.consensus.doze.is_allowed() {
            self.plan_doze(wal);
        }
        fx.wake_at(self.next_wake_us());
    }

    /// Ends the changes that are not in a log yet, and whose clients have left.
    #[inline(never)]
    fn withdraw(&mut self) {
        let gone = self.withdrawn.take();
        self.writes.withdraw(&mut self.cx, &gone);
        self.auth.withdraw(&mut self.cx, &gone);
        self.membership.moves.withdraw(&mut self.cx, &gone);
        self.withdraw_changes(&gone);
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
                self.reads.submit_own(cx, request);
            }
            self.settle_lost_proposals();
        }
        let cx = &mut self.cx;
        let is_unwatched = cx.stage() == Stage::Serving && self.watches.is_empty();
        self.consensus.thrifty.update_preference(cx.step.now_us(), is_unwatched, &cx.raft, peers);
        self.reads.start_round(cx, &mut self.writes.proposals);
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
            // These take turns with one pending proposal. A checkpoint goes first, because it bounds
            // the pages that the others modify.
            self.schedule.run(cx, &mut self.checkpoints, proposals, wal, fx);
            self.compaction.run_requests(cx, proposals, fx);
            if cx.engine.alarms().is_empty() {
                self.compaction.kept_events.on_no_alarm();
            } else if cx.store.is_open() {
                let is_disk_full =
                    cx.capacity.is_disk_full && !self.checkpoints.space.is_releasing();
                self.compaction.kept_events.run(cx, proposals, is_disk_full, fx);
            }
            if cx.is_settled_leader() && !proposals.throttle.holds_jobs() {
                self.compaction.run(cx, proposals, &self.pins, &self.checkpoints, fx);
            }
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
        match bootstrap::advance(&mut self.cx, proposals, versions, policy, is_recovering, fx) {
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
        membership::possible_copy::open_ports(&mut self.cx, fx);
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
        // An older release may have added peers, and left the marks of a lone member.
        if cx.lone().is_lone() && 1 < cx.raft.configuration().members_count() {
            cx.lone().on_peers_found();
        }
        self.membership.moves.run(cx);
        self.membership.mirror.run(cx);
        if proposals.has_held_additions() {
            if let Some(lacking_bytes) = cx.lone().take_lacking_bytes() {
                proposals.refuse_additions(cx, Unavailable::NoReserveForPeers { lacking_bytes });
            } else if cx.is_leader() && !cx.durable.can_seed_new_member() {
                cx.wish_for_checkpoint(Wish::SeedNewMember);
            } else if !cx.lone().is_lone() {
                proposals.release_additions(cx, peers);
            }
        }
        self.compaction.respond_to_held(cx, self.pins.oldest());
    }

    /// Serves reads and leases from the open store.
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
    }

    fn run_checkpoints(
        &mut self,
        wal: &mut GroupWal<'_>,
        peers: &mut GroupPeers<'_>,
        metrics: &mut Metrics,
        fx: &mut Effects,
    ) {
        if self.cx.checkpoint_wish.is_some() {
            self.schedule.run(
                &mut self.cx,
                &mut self.checkpoints,
                &mut self.writes.proposals,
                wal,
                fx,
            );
        }
        self.checkpoints.bound_long_interval(
            &mut self.cx,
            self.receiver.holds_pages(),
            metrics,
            fx,
        );
        if self.checkpoints.is_busy() || self.writes.proposals.throttle.is_active() {
            self.pace_checkpoint(wal, peers, fx);
            metrics.add(Scalar::ApplyWaits, self.writes.proposals.throttle.waits_for_disk().into());
        }
        if self.comparison.is_due(&self.cx) {
            if let Some(majority) = self.comparison.announce_newest(&self.cx, wal, peers, fx) {
                self.abandon_diverged_store(majority);
            }
            self.comparison.raise_alarms(&mut self.cx, &mut self.writes.proposals, fx);
        }
    }

    /// Writes more of the checkpoint, and keeps the writers in step with it.
    #[inline(never)]
    fn pace_checkpoint(
        &mut self,
        wal: &GroupWal<'_>,
        peers: &mut GroupPeers<'_>,
        fx: &mut Effects,
    ) {
        let (cx, proposals) = (&mut self.cx, &mut self.writes.proposals);
        let demand = Demand {
            used_permille: self.schedule.used_permille(cx, &self.checkpoints, proposals, wal),
            is_idle: self.schedule.is_idle(cx.step.now_us()),
            holds_writers: proposals.throttle.waits_for_disk()
                || cx.capacity.is_disk_awaited(&cx.engine),
        };
        self.checkpoints.run(cx, demand, self.receiver.holds_pages(), wal, fx);
        // The checkpoint may be waiting for the space that a deletion is to free.
        let may_hold =
            cx.stage() == Stage::Serving && !cx.capacity.is_disk_full && !has_any_alarm(&cx.engine);
        let allowance = self.checkpoints.allowance(cx, demand.used_permille).filter(|_| may_hold);
        if allowance.is_some() || proposals.throttle.is_active() {
            proposals.release_writes(cx, allowance, peers);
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
            metrics.set(Scalar::Defragmenting, self.defragmentation.is_active().into());
            if cx.stage() == Stage::Serving {
                self.schedule.observe(&cx.engine, cx.step.now_us());
                self.writes.quota.review(cx, fx);
                self.compaction.review_soon();
                self.writes.review_writers(cx);
                self.leases.unused.review(cx);
                let is_near = compaction::early::is_enabled(cx) && cx.capacity.is_short(&cx.engine);
                self.pins.set_watched(is_near.then(|| self.watches.oldest_needed(cx)).flatten());
            }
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

    /// Begins a clean shutdown: pending proposals finish, and a leader transfers its leadership.
    pub fn on_shutdown(&mut self) {
        self.cx.begin_stopping();
        if let Some(hosting) = &mut self.hosting {
            hosting.quiescence.wake();
        }
        membership::leader_move::step_down(&mut self.cx);
    }

    /// Frees the WAL's oldest segment of the entries in `range`, and returns the bytes written.
    pub fn rewrite(
        &mut self,
        wal: &mut GroupWal<'_>,
        range: (u64, u64),
        bytes_max: usize,
    ) -> usize {
        checkpoint::wal_release::rewrite(&mut self.cx, wal, range, bytes_max)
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

    /// If the other keyspaces have not been sent the current membership, returns whether this member
    /// was removed.
    pub fn take_membership_change(&mut self) -> Option<bool> {
        let has_changed = std::mem::take(&mut self.cx.members.are_keyspaces_behind);
        has_changed.then(|| self.membership.removal.is_removed())
    }

    pub fn outbox(&mut self) -> &mut Outbox {
        self.cx.step.outbox_mut()
    }

    /// The durable pages, for the simulator, which keeps them on the heap.
    pub fn page_map_mut(&mut self) -> &mut dyn PageMap {
        self.cx.engine.store_mut().map_mut()
    }
}
