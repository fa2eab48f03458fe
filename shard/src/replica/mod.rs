//! One group on this member: consensus, storage and what lives between them.
//!
//! Invariants: an answer to a proposal leaves only after its entry was applied; events of a
//! revision are handed out before any progress notice that covers it; apply never passes the end
//! of an interval while the last checkpoint is not durable; everything the replica decides is a
//! function of its inputs and the time it is told.
//! The order of a step is replication.md's: completions, then proposals and reads, then ticks.
//! Most steps have work for few rooms, and a core that slept fetches each line of its code anew: so a step
//! asks each room by its own data, in line, and what a room then does stands out of line.

mod auth;
mod background;
mod checkpoint;
mod counters;
mod disk_health;
pub(crate) mod lease;
mod membership;
mod messages;
mod read;
mod repair;
mod snapshot;
mod start;
mod watch;
pub(crate) mod write;

use std::collections::{BTreeMap, VecDeque};

use api::random::Random;
use api::{ClusterVersion, EventList, Member};
use auth::{Authenticator, Identity};
use background::Background;
use checkpoint::CheckpointState;
use checkpoint::comparison::Comparison;
use counters::PendingCounters;
use disk_health::Health;
use engine::engine::Engine;
use engine::page::map::PageMap;
use lease::clock::LeaseClock;
use lease::renewals::LeaseLog;
use membership::cluster_version::Versions;
use membership::mirror::Following;
use messages::Messages;
use raft::{Entry, RaftNode, Ready, ReadyNumber, ReplicaId, Role};
use read::queue::ReadQueue;
use repair::alarm::CorruptPages;
use repair::entry_server::EntriesAnswered;
use repair::log::LogRepair;
use repair::opening::Opening;
use repair::outage::Outage;
use repair::pages::PageRepair;
use repair::replay::Rewind;
use repair::rollback::Rollback;
use repair::scrub::PageScrub;
use serde_json::json;
use snapshot::install::Installing;
use snapshot::receiving::Receiving;
use snapshot::send::Sending;
pub use start::error::StartError;
pub(crate) use start::wal::WalFiles;
pub(crate) use start::{CheckpointChoice, choose_checkpoint};
use watch::Watches;
use write::add_gate::Growth;
use write::forward::Forwarding;
pub(crate) use write::forward::reply_of;
use write::pending::{PendingProposals, Waiter};
use write::preflight::LookAhead;

use crate::call::{
    AuthCall, Call, LeaderState, Message, Origin, Outcome, Unavailable, WatchNoticeKind,
};
use crate::config::Config;
use crate::effect::{Effects, LogLevel};
use crate::input::{CoreId, Input};
use crate::io_policy::{Overlap, Thrifty};
use crate::metrics::{Metrics, Scalar};
use crate::peers::Peers;
use crate::wal::ShardWal;

/// The default keyspace's group.
pub const DEFAULT_GROUP: u64 = 1;
/// Units of engine work (about one descent of a tree each) in a step: around a millisecond.
const STEP_WORK_UNITS: u32 = 1_000;

/// A removed member goes on for so long.
const REMOVED_LINGER_US: u64 = 500_000;

/// A process that was stopped for longer than this many ticks says so to Raft.
const PAUSE_TICKS: u64 = 10;

/// Gauges are brought up to date this often.
const PUBLISH_METRICS_US: u64 = 20_000;

/// What a replica sends to the fronts in a step.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    /// By core, in order.
    pub messages: Vec<(CoreId, Message)>,
}

/// One replica of a group.
pub(crate) struct Replica<M> {
    config: Config,
    raft: RaftNode,
    /// Filled again and again. Boxed, since each time it is taken out and given back.
    ready: Option<Box<Ready>>,
    engine: Engine<M>,
    now_us: u64,
    tick_us: u64,
    next_tick_us: u64,
    pending: PendingProposals,
    /// Committed and not yet applied.
    committed: VecDeque<Entry>,
    events: EventList,
    /// The entry under way lists its events.
    are_events_listed: bool,
    reads: ReadQueue,
    leases: LeaseClock,
    lease_log: LeaseLog,
    versions: Versions,
    rollback: Rollback,
    watches: Watches,
    checkpoint: CheckpointState,
    background: Background,
    outbox: Outbox,
    stage: Stage,
    work_units_left: u32,
    next_publish_us: u64,
    needs_step: bool,
    is_wal_full: bool,
    look_ahead: LookAhead,
    /// The log has holes: what is done about them. Boxed as all that is seldom there: each step asks whether
    /// it is, and so the answers lie side by side.
    mending: Option<Box<LogRepair>>,
    entries_answered: EntriesAnswered,
    messages: Messages,
    sending: Sending,
    receiving: Receiving,
    /// A received state that is taking the place of the own one.
    installing: Option<Box<Installing>>,
    page_repair: PageRepair,
    /// Applying an entry met a broken page: the store is on its way back.
    rewind: Option<Box<Rewind>>,
    corrupt_pages: CorruptPages,
    /// The store is out of service.
    outage: Option<Box<Outage>>,
    /// Backups that began before the last outage: their data is of a store that is gone.
    interrupted_backups: Vec<Origin>,
    /// The lease records could not be read when the leases began anew.
    are_leases_stale: bool,
    /// The store cannot be opened yet.
    opening: Option<Box<Opening>>,
    forwarding: Forwarding,
    figures: PendingCounters,
    health: Health,
    comparison: Comparison,
    /// This leader appended a command in the current step.
    has_appended: bool,
    overlap: Overlap,
    thrifty: Thrifty,
    gate: Authenticator,
    random: Random,
    started_us: u64,
    /// The term whose first entry this leader has applied: since then it keeps the leases.
    lease_term: u64,
    /// Transfers of leadership that clients wait for: to whom, until when.
    moves: Vec<(Origin, u64, u64)>,
    /// Members to be added that wait for a checkpoint.
    growth: Growth,
    /// Since when members are connected without a break.
    connected_since_us: BTreeMap<u64, u64>,
    /// The connections do not know the newest members.
    are_members_new: bool,
    /// Nor do the owners of the other keyspaces.
    are_keyspaces_behind: bool,
    /// What is known of the default keyspace's members, where this is another one.
    following: Following,
    /// Members of the other keyspaces by their cores, where this is the default one.
    keyspace_members: BTreeMap<CoreId, Vec<u64>>,
    /// The others are being removed by force: nobody else votes.
    is_forcing: bool,
    /// Since when it is known that this member was removed: it ends soon.
    removed_since_us: Option<u64>,
    /// No other member said that it knows.
    is_removal_known_here_only: bool,
    /// A change of members took effect: that it is committed has to be written down.
    is_configuration_new: bool,
    /// The group's members as applied; none before they were founded.
    members: Vec<Member>,
    /// This one is a learner among them.
    is_learner: bool,
    /// Members that were removed.
    removed_ids: Vec<u64>,
    /// Those that were parted from.
    told_removed_ids: Vec<u64>,
    /// The two are the same: each step asks.
    are_removals_told: bool,
    /// Those that are parted from once this note of the WAL is durable.
    removals_noted: Option<(u64, Vec<u64>)>,
    /// Pages that this process did not write may not be what their parents say, until all were read.
    scrub: Option<Box<PageScrub>>,
}

/// How far the group has come since the start of the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// No leader yet, or the group has no genesis, or this member is not published.
    Starting,
    /// Clients may come.
    Serving,
    /// SIGTERM came: no new proposals.
    Stopping,
}

impl<M: PageMap> Replica<M> {
    /// Everything that happened to the disk, before anything else of the step.
    pub fn on_persisted(&mut self, number: ReadyNumber) {
        self.raft.persisted(number);
        self.messages.release(number);
        if let Some(installing) = &mut self.installing {
            installing.on_persisted(number);
        }
    }

    /// The step begins: peers are heard before anything is asked.
    pub fn begin_step(&mut self, now_us: u64) {
        assert!(self.now_us <= now_us);
        self.now_us = now_us;
        self.has_appended = false;
        self.overlap.begin_step();
        self.engine.store_mut().evict_cold_pages();
    }

    /// A step's work, within its budget.
    pub fn step(
        &mut self,
        now_us: u64,
        wal: &mut ShardWal,
        peers: &mut Peers,
        metrics: &mut Metrics,
        fx: &mut Effects,
    ) {
        assert!(self.now_us <= now_us);
        self.now_us = now_us;
        self.work_units_left = STEP_WORK_UNITS;
        self.needs_step = false;
        self.reads.drop_abandoned();
        self.rollback.run(now_us, &mut self.raft, wal, peers, fx);
        peers.store_watermarks(wal);
        self.run_mending(wal, peers, fx);
        self.run_forwarding(wal, peers);
        let is_unwatched = self.stage == Stage::Serving && self.watches.is_empty();
        self.thrifty.update_preference(now_us, is_unwatched, &self.raft, peers);
        self.start_read_round();
        self.tick(wal, fx);
        self.run_page_repair(peers, metrics, fx);
        self.run_opening(fx);
        self.run_rewind(fx);
        self.run_outage(metrics, fx);
        if !self.is_store_away() {
            self.run_look_ahead();
            self.run_background(wal, fx);
            self.run_scrub(fx);
        }
        self.run_receiving(wal, peers, fx);
        self.run_raft(wal, peers, metrics, fx);
        self.needs_step |=
            self.thrifty.release_overdue(now_us, wal.sync_median_us(), &mut self.raft, metrics);
        self.run_gate(fx);
        self.drop_unwanted(peers, fx);
        self.run_install(wal, fx);
        self.run_sending(peers, fx);
        self.take_over_leases();
        self.run_force(fx);
        self.run_moves();
        self.run_following();
        self.run_growth(peers);
        self.run_held_compactions();
        if !self.is_store_away() {
            self.restart_stale_leases();
            if !self.are_leases_stale {
                self.run_reads(metrics);
            }
            self.run_lease_log(metrics);
            self.expire_leases();
            self.run_cluster_version(fx);
            self.run_watches(metrics, fx);
        }
        self.run_checkpoint(wal, metrics, fx);
        self.run_comparison(peers, fx);
        self.report_corrupt_pages(metrics, fx);
        self.publish_figures(metrics);
        self.publish_metrics(metrics);
        fx.wake_at(self.next_wake_us());
    }

    /// The WAL takes no more for now (or does again).
    pub fn set_wal_full(&mut self, is_full: bool) {
        self.is_wal_full = is_full;
    }

    /// The durable pages, for a world that keeps them on the heap.
    pub fn page_map_mut(&mut self) -> &mut M {
        self.engine.store_mut().map_mut()
    }

    /// Takes what the step sends to the fronts.
    pub fn outbox(&mut self) -> &mut Outbox {
        &mut self.outbox
    }

    /// A completion of something that was asked of the page file or the side file.
    #[inline(never)]
    pub fn on_page_input(
        &mut self,
        input: &Input,
        wal: &mut ShardWal,
        metrics: &mut Metrics,
        fx: &mut Effects,
    ) {
        match input {
            Input::PagesSynced { interval } => self.on_pages_synced(*interval, wal, fx),
            Input::MetaSynced { interval } if self.is_installing() => {
                self.on_install_durable(*interval, wal, fx);
            }
            Input::MetaSynced { interval } => self.on_meta_synced(*interval, wal, metrics),
            Input::StagingSynced { number } => self.on_side_synced(*number),
            Input::StagingOutOfSpace { number } => self.on_side_short(*number),
            Input::PagesInstalled if self.is_installing() => self.on_pages_installed(fx),
            Input::PagesInstalled => self.on_pages_repaired(metrics, fx),
            _ => unreachable!("the shard hands over completions of pages only"),
        }
    }

    /// One call of a front. Most are writes of somebody who does not say who it is, with nothing in their way:
    /// these are not handed from room to room.
    #[inline]
    pub fn on_call(&mut self, origin: Origin, call: Call) {
        let is_way_free =
            self.removed_since_us.is_none() && !self.gate.has_early() && self.outage.is_none();
        match call {
            Call::Propose { command, class } if is_way_free => {
                self.on_propose(origin, command, class, &Identity::Anonymous);
            }
            call => self.on_other_call(origin, call),
        }
    }

    #[inline(never)]
    fn on_other_call(&mut self, origin: Origin, call: Call) {
        let (claim, call) = call.split_claim();
        // Its peers may still need its vote; its clients have nothing to find here.
        if self.is_past_removal() {
            if call.has_response() {
                return self.fail_call(origin, &call, Unavailable::Stopped);
            }
            if let Call::WatchCreate(_) = call {
                return self.notify(origin, -1, WatchNoticeKind::RefusedStopped);
            }
        }
        self.on_claimed_call(origin, claim, call);
    }

    fn run_call(&mut self, origin: Origin, call: Call, identity: Identity) {
        let call = match self.outage {
            None => Some(call),
            Some(_) => self.answer_in_outage(origin, call, &identity),
        };
        let Some(call) = call else { return };
        if call.need() == crate::call::Need::Response {
            self.thrifty.on_read(self.now_us);
        }
        match call {
            Call::Backup if self.interrupted_backups.contains(&origin) => {
                return self.fail_call(origin, &call, Unavailable::Corrupt);
            }
            Call::Propose { command, class } => {
                return self.on_propose(origin, command, class, &identity);
            }
            Call::Range(_)
            | Call::ReadTxn { .. }
            | Call::LeaseKeepAlive { .. }
            | Call::LeaseTimeToLive { .. }
            | Call::LeaseLeases
            | Call::HashKv { .. }
            | Call::Hash
            | Call::Backup
            | Call::AlarmList { .. }
            | Call::MemberList { .. }
            | Call::Health { .. } => return self.on_read(origin, call, identity),
            Call::Auth(AuthCall::UserAdd { .. } | AuthCall::UserChangePassword { .. }) => {}
            Call::Auth(_) => return self.on_read(origin, call, identity),
            _ => {}
        }
        match self.authorize(&identity, &call) {
            Ok(Ok(())) => self.run_allowed(origin, call, identity),
            Ok(Err(reject)) => self.refuse(origin, &call, reject),
            Err(corruption) => {
                let why = self.refusal_of(&corruption);
                self.fail_call(origin, &call, why);
            }
        }
    }

    /// A call that is neither read nor written as others.
    fn run_allowed(&mut self, origin: Origin, call: Call, identity: Identity) {
        match call {
            Call::Auth(call) => self.on_password_call(origin, call, identity),
            Call::Status => self.on_status(origin),
            Call::Defragment => {
                // There is nothing to defragment, but who asks wants free space back.
                self.checkpoint.give_back_all_space();
                self.needs_step = true;
                self.answer(origin, Outcome::Done);
            }
            Call::Downgrade(Ok(())) => self.answer(origin, Outcome::NoDowngrade),
            Call::Downgrade(Err(why)) => self.fail(origin, why),
            Call::MemberChange(_) if self.config.follows_default() => {
                self.fail(origin, Unavailable::NotDefaultKeyspace);
            }
            Call::MemberChange(change) => {
                let added = self.random.bits().max(1);
                self.on_member_change(origin, change, added);
            }
            Call::ClusterUpgrade => self.on_cluster_upgrade(origin),
            Call::MoveLeader { target } => self.on_move_leader(origin, target),
            Call::WatchCreate(create) => self.on_watch_create(origin, create),
            Call::WatchCancel { watch_id } => self.on_watch_cancel(origin, watch_id),
            Call::WatchProgress { waits } => self.on_watch_progress(origin, waits),
            Call::WatchCredit { size_bytes } => self.watches.on_credit(origin, size_bytes),
            Call::WatchStreamClosed => self.watches.on_stream_closed(origin),
            Call::Abandon => self.reads.abandon(origin),
            Call::AbandonAll => self.reads.abandon_connection(origin),
            other => unreachable!("{other:?} went its own way"),
        }
    }

    /// Begins a clean stop: what is pending is finished, nothing new is taken, and a leader hands
    /// over first.
    pub fn on_shutdown(&mut self) {
        self.stage = Stage::Stopping;
        self.hand_over_to_stop();
    }

    /// Until it is done: who was asked may not want to, or be too busy, and nothing else is written
    /// here any more. Without a successor that can be reached the others elect one when this one is gone.
    fn hand_over_to_stop(&mut self) {
        if self.is_leader()
            && self.raft.status().transfer_target.is_none()
            && let Some(target) = self.best_successor()
        {
            let _ = self.raft.transfer_leader(target);
        }
    }

    /// Whether nothing is pending any more.
    pub fn is_quiet(&self) -> bool {
        let hands_over = self.is_leader() && self.best_successor().is_some();
        let is_idle = self.pending.len() == 0 && self.look_ahead.is_empty();
        let is_applying = self.engine.is_applying() && self.outage.is_none();
        is_idle && !is_applying && !hands_over && !self.is_leaving()
    }

    /// Whether this member does not belong to the cluster any more and may end: not at once, it may
    /// still be needed to elect the next leader, and is until somebody else knows.
    pub fn is_over(&self, fx: &mut Effects) -> bool {
        let Some(since_us) = self.removed_since_us else { return self.was_never_in(fx) };
        if self.is_removal_known_here_only {
            return false;
        }
        fx.wake_at(since_us + REMOVED_LINGER_US);
        self.is_past_removal()
    }

    /// Whether the cluster goes on without this member, and who asked before that has its answer.
    fn is_past_removal(&self) -> bool {
        self.removed_since_us.is_some_and(|since_us| since_us + REMOVED_LINGER_US <= self.now_us)
    }

    /// The cluster says that this member was removed.
    pub(crate) fn on_removed(&mut self, fx: &mut Effects) {
        if self.removed_since_us.is_some() {
            return;
        }
        self.removed_since_us = Some(self.now_us);
        self.are_keyspaces_behind = true;
        if self.stage == Stage::Stopping {
            return;
        }
        let fields = vec![("member-id", crate::effect::hex_id(self.config.member_id))];
        let message = "the member has been permanently removed from the cluster".to_string();
        fx.log(LogLevel::Warn, message, fields);
    }

    /// Whether this step left committed entries to the next, so that a WAL write starts first.
    pub fn is_write_first(&self) -> bool {
        self.overlap.is_write_first()
    }

    /// What Raft knows.
    pub fn raft_status(&self) -> raft::Status {
        self.raft.status()
    }

    /// Whether there is more to do at once: what the step left over, and calls that came behind it.
    pub fn needs_step_again(&self) -> bool {
        // While the log is mended nothing of Raft's is looked at, and a step at once would be vain.
        self.needs_step
            || (!self.is_mending() && (self.raft.has_ready() || self.messages.has_released()))
            || (!self.is_store_away() && self.has_new_reads())
            || !self.outbox.messages.is_empty()
    }

    fn has_new_reads(&self) -> bool {
        let has_leader = self.raft.soft_state().leader.is_some();
        // Without its leases it answers nothing: it would be stepped in vain until they are read.
        let applied_index = (!self.are_leases_stale).then(|| self.engine.applied_index());
        self.reads.has_arrived(has_leader, applied_index)
    }

    /// The reachable voter that holds most of the log.
    fn best_successor(&self) -> Option<ReplicaId> {
        let status = self.raft.status();
        let voters = &status.configuration.voters;
        let peers = status.peers.iter().filter(|peer| {
            voters.contains(&peer.id)
                && peer.is_recently_active
                && !peer.disk.is_stuck
                && self.connected_since_us.contains_key(&peer.id.0)
        });
        peers.max_by_key(|peer| (peer.matched, peer.id)).map(|peer| peer.id)
    }

    /// What is known of the leader now.
    pub fn leader_news(&self) -> LeaderState {
        let soft = self.raft.soft_state();
        let (has_leader, raft_term) = (soft.leader.is_some(), soft.term.0);
        let (cluster_version, is_learner) = (self.cluster_version(), self.is_learner());
        LeaderState {
            has_leader,
            raft_term,
            revision: self.revision(),
            cluster_version,
            is_learner,
        }
    }

    /// The newest published revision, where the store itself may be behind it for a while.
    fn revision(&self) -> i64 {
        self.rewind.as_ref().map_or(self.engine.revision(), |rewind| rewind.revision)
    }

    fn is_leader(&self) -> bool {
        self.raft.soft_state().role == Role::Leader
    }

    #[inline]
    fn answer(&mut self, origin: Origin, outcome: Outcome) {
        let raft_term = self.raft.soft_state().term.0;
        let message = Message::response(origin, raft_term, outcome);
        self.outbox.messages.push((origin.core, message));
    }

    fn fail(&mut self, origin: Origin, why: Unavailable) {
        self.answer(origin, Outcome::Failed(why));
    }

    fn tick(&mut self, wal: &ShardWal, fx: &mut Effects) {
        if self.next_tick_us <= self.now_us {
            self.on_tick(wal, fx);
        }
        if self.pending.next_deadline_us().is_some_and(|due_us| due_us <= self.now_us) {
            self.fail_overdue_proposals();
        }
    }

    /// A jump of the time counts as one tick.
    #[inline(never)]
    fn on_tick(&mut self, wal: &ShardWal, fx: &mut Effects) {
        if self.next_tick_us + PAUSE_TICKS * self.tick_us < self.now_us {
            self.raft.clock_jumped();
        }
        if !self.health.is_first_after_pause(self.next_tick_us, self.now_us) {
            self.observe_health(wal);
        }
        self.next_tick_us = self.now_us + self.tick_us;
        if !self.is_mending() {
            self.rollback.guard(&mut self.raft);
            self.raft.tick();
            self.log_hand_over(wal, fx);
        }
        match self.stage {
            Stage::Serving if self.is_leader() => self.checkpoint_for_others(fx),
            Stage::Stopping => self.hand_over_to_stop(),
            _ => {}
        }
        if !self.moves.is_empty() {
            self.move_again();
        }
        self.fail_overdue_reads();
    }

    #[cold]
    #[inline(never)]
    fn fail_overdue_proposals(&mut self) {
        while let Some(waiter) = self.pending.take_overdue(self.now_us) {
            // An expiry stands in this term's log: it will be applied, or a new leader begins anew with
            // the leases. Proposed twice it could hit a lease that was granted in between.
            if !matches!(waiter, Waiter::Expiry { .. }) {
                self.on_proposal_lost(waiter, Unavailable::TimedOut);
            }
        }
    }

    /// Hands Raft's demands on until it has none, and applies what is committed.
    fn run_raft(
        &mut self,
        wal: &mut ShardWal,
        peers: &mut Peers,
        metrics: &mut Metrics,
        fx: &mut Effects,
    ) {
        if self.is_mending() {
            return;
        }
        self.send_released(peers);
        while self.raft.has_ready() {
            let mut ready = self.ready.take().unwrap_or_default();
            self.raft.ready(&mut ready);
            if !ready.messages_now.is_empty() {
                self.send_all(&mut ready.messages_now, peers);
            }
            self.messages.hold(ready.number, &mut ready.messages_after_persist);
            let snapshot = ready.snapshot.as_ref();
            let install = snapshot.map(|snapshot| self.begin_install(snapshot, ready.number));
            if let Some(soft) = ready.soft_state {
                self.on_soft_state(soft, fx);
            }
            if ready.must_persist() {
                wal.append(&ready, install);
            } else {
                wal.set_commit(ready.commit.0);
            }
            for entry in ready.committed.drain(..) {
                self.committed.push_back(entry);
            }
            for state in ready.read_states.drain(..) {
                self.on_round_confirmed(state.context, state.index.0);
            }
            for context in ready.reads_lost.drain(..) {
                self.reads.lose(context);
            }
            self.ready = Some(ready);
            self.apply_committed(wal, metrics, fx);
        }
        self.apply_committed(wal, metrics, fx);
        if std::mem::take(&mut self.is_configuration_new) {
            wal.append_commit();
        }
    }

    #[cold]
    #[inline(never)]
    fn on_soft_state(&mut self, soft: raft::SoftState, fx: &mut Effects) {
        self.needs_step |= self.reads.release_renewals();
        // Who has nothing yet knows by its leader that others have it.
        self.are_keyspaces_behind |= self.members.is_empty() && soft.leader.is_some();
        let fields = vec![
            ("member-id", crate::effect::hex_id(self.config.member_id)),
            ("role", json!(format!("{:?}", soft.role))),
            ("term", json!(soft.term.0)),
        ];
        let message = "role changed".to_string();
        fx.log(LogLevel::Info, message, fields);
        self.background.on_role_change();
        self.figures.on_role_change(soft.leader);
    }

    fn next_wake_us(&self) -> u64 {
        let is_alone = self.raft.configuration().members_count() <= 1 && self.is_leader();
        // A leader without followers has nothing to do at a tick.
        let lazy_us = if is_alone { self.config.raft.heartbeat_interval_us } else { 0 };
        let mut wake_us = self.next_tick_us + lazy_us;
        let mut or_at = |at_us: Option<u64>| wake_us = wake_us.min(at_us.unwrap_or(u64::MAX));
        or_at(self.next_forwarding_us());
        or_at(self.moves.iter().map(|(_, _, deadline_us)| *deadline_us).min());
        or_at(self.pending.next_deadline_us());
        or_at(self.background.next_wake_us());
        or_at(self.watches.next_wake_us());
        or_at(self.sending.next_wake_us());
        or_at(self.receiving.next_wake_us());
        or_at(self.next_gate_us());
        or_at(self.thrifty.next_wake_us());
        or_at(self.next_following_us());
        or_at(self.next_scrub_us());
        wake_us
    }

    fn publish_metrics(&mut self, metrics: &mut Metrics) {
        if self.next_publish_us <= self.now_us {
            self.publish_gauges(metrics);
        }
    }

    #[inline(never)]
    fn publish_gauges(&mut self, metrics: &mut Metrics) {
        self.next_publish_us = self.now_us + PUBLISH_METRICS_US;
        let soft = self.raft.soft_state();
        metrics.set(Scalar::HasLeader, u64::from(soft.leader.is_some()));
        metrics.set(Scalar::IsLearner, u64::from(self.is_learner()));
        metrics.set(Scalar::ClusterVersion, self.cluster_version().number().into());
        metrics.set(Scalar::ClusterVersionMax, ClusterVersion::NEWEST.number().into());
        metrics.set(Scalar::RollbackRecovery, self.rollback.is_recovering().into());
        metrics.set(Scalar::SnapshotApplying, u64::from(self.is_installing()));
        metrics.set(Scalar::StoreCorrupt, u64::from(self.is_store_corrupt()));
        metrics.set(Scalar::IsLeader, u64::from(soft.role == Role::Leader));
        metrics.set(Scalar::ProposalsCommitted, self.raft.commit().0);
        metrics.set(Scalar::ProposalsApplied, self.engine.applied_index());
        metrics.set(Scalar::ProposalsPending, self.pending.len() as u64);
        metrics.set(Scalar::Revision, self.engine.revision() as u64);
        metrics.set(Scalar::CompactRevision, self.engine.compact_revision().max(0) as u64);
        metrics.set(Scalar::AuthRevision, self.engine.auth().revision());
        metrics.set(Scalar::Keys, self.engine.keys_count());
        metrics.set(Scalar::DbSize, self.db_size_bytes());
        metrics.set(Scalar::DbSizeInUse, self.engine.in_use_size_bytes());
        metrics.set(Scalar::QuotaBytes, self.quota_bytes().unwrap_or(u64::MAX));
    }
}
