//! `Context`, the state that the components of a replica (reads, writes, leases, watches and so on)
//! share. It holds the current time, the Raft node, the storage engine, and conditions that all
//! components must respect, such as whether the store may be read.
//!
//! Each component owns its queues and timers, and borrows the context for the length of one call.
//! A function that uses at most three of the parts takes those instead.

use std::ops::Deref;

use api::{Charge, ResponseSize};
use engine::auth::Auth;
use engine::engine::Engine;
use raft::{RaftNode, ReplicaId, Role};

use super::apply_queue::ApplyQueue;
use super::counters::PendingCounters;
use super::durable::Durable;
use super::grants::Grants;
use super::lag::Lag;
use super::members::{CopyDoubt, Members};
use super::memory::Memory;
use super::page_waits::PageWaits;
use super::step::Step;
use super::store_state::StoreState;
use super::waits::WaitLog;
use crate::call::{Call, Message, Origin, Outcome, Unavailable};
use crate::config::Config;
use crate::cross_core::CrossCore;
use crate::lone_member::LoneMember;
use crate::memory::GroupShare;
use crate::memory::Pool;
use crate::replica::disk::capacity::Capacity;
use crate::replica::disk::due::Wish;
use crate::replica::disk::long_interval::{Extension, Load};
use crate::replica::disk::monitor::DiskMonitor;
use crate::replica::repair::Repair;
use crate::summary::Summary;

/// Whether the replica serves clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The group has no leader or no first entries yet, or this member has not applied the log that
    /// it started with or published its URLs.
    Starting,
    Serving,
    /// A shutdown was requested.
    Stopping,
}

/// A replica's configuration, whose fields are read-only. Unlike a getter on [`Context`], it can be
/// borrowed while another part changes.
pub(crate) struct ReplicaConfig(Config);

impl ReplicaConfig {
    /// Takes the keyspace's quota and retention from `new`. Nothing else changes at run time.
    pub fn adopt_settings(&mut self, new: Config) {
        (self.0.storage, self.0.hosted) = (new.storage, new.hosted);
    }
}

impl Deref for ReplicaConfig {
    type Target = Config;

    #[inline]
    fn deref(&self) -> &Config {
        &self.0
    }
}

pub(crate) struct Context {
    pub config: ReplicaConfig,
    pub step: Step,
    pub raft: RaftNode,
    pub engine: Engine,
    pub apply: ApplyQueue,
    pub members: Members,
    /// In the default keyspace: the state of all groups of this member.
    pub summary: Summary,
    pub durable: Durable,
    pub extension: Extension,
    /// When the open interval began, or the replica did.
    pub interval_began_us: u64,
    /// The step's wish for a checkpoint, until `checkpoint/schedule.rs` has decided on it.
    pub checkpoint_wish: Option<Wish>,
    pub page_waits: PageWaits,
    pub store: StoreState,
    pub repair: Repair,
    pub disk: DiskMonitor,
    pub capacity: Capacity,
    pub lag: Lag,
    pub grants: Grants,
    pub counters: PendingCounters,
    pub waits: WaitLog,
    /// The replica's part in the member's memory budget and scrub rate.
    pub share: GroupShare,
    pub memory: Memory,
    /// When a member that has lost its files next logs that.
    pub(super) next_lost_files_line_us: u64,
    stage: Stage,
    /// The last term in which this member, as leader, loaded the lease deadlines.
    lease_term: u64,
    /// The index of the last entry that the log had at the start.
    recovered_index: u64,
}

impl Context {
    /// The context of a replica that is starting.
    pub fn new(
        (config, shared): (Config, &CrossCore),
        raft: RaftNode,
        (engine, store): (Engine, StoreState),
        durable: Durable,
        members: Members,
        repair: Repair,
        now_us: u64,
    ) -> Context {
        Context {
            summary: Summary::new(&config),
            share: shared.member.join(&config),
            memory: Memory::new(shared, &config),
            capacity: Capacity::new(&config),
            config: ReplicaConfig(config),
            step: Step::new(now_us),
            recovered_index: raft.status().last.index.0,
            raft,
            engine,
            apply: ApplyQueue::default(),
            members,
            durable,
            extension: Extension::default(),
            interval_began_us: now_us,
            checkpoint_wish: None,
            page_waits: PageWaits::default(),
            store,
            repair,
            disk: DiskMonitor::new(shared.member.clone()),
            lag: Lag::default(),
            grants: Grants::default(),
            counters: PendingCounters::default(),
            waits: WaitLog::default(),
            next_lost_files_line_us: 0,
            stage: Stage::Starting,
            lease_term: 0,
        }
    }

    /// What the member does without, as long as it has never had a peer.
    #[inline]
    pub fn lone(&self) -> &LoneMember {
        self.memory.shared.member.lone()
    }

    /// The size of the space reserve when it is whole.
    pub fn reserve_bytes(&self) -> u64 {
        self.config.storage.space_reserve_bytes.saturating_sub(self.lone().missing_reserve_bytes())
    }

    pub fn stage(&self) -> Stage {
        self.stage
    }

    pub fn begin_serving(&mut self) {
        self.stage = Stage::Serving;
    }

    pub fn begin_stopping(&mut self) {
        self.stage = Stage::Stopping;
    }

    /// This member expires no lease until the deadlines are loaded.
    pub fn on_lease_load_begun(&mut self) {
        self.lease_term = 0;
    }

    /// The deadlines were loaded by the leader of `term`, or by a follower if that is 0.
    pub fn on_leases_loaded(&mut self, term: u64) {
        self.lease_term = term;
    }

    pub fn term(&self) -> u64 {
        self.raft.soft_state().term.0
    }

    pub fn leader(&self) -> Option<u64> {
        self.raft.soft_state().leader.map(|leader| leader.0)
    }

    pub fn is_leader(&self) -> bool {
        self.raft.soft_state().role == Role::Leader
    }

    /// Whether an entry of the current term is applied, and so everything of earlier terms.
    pub fn has_applied_own_term(&self) -> bool {
        self.engine.applied_term() == self.term() && !self.engine.is_applying()
    }

    /// Whether entries from before the start are still to be applied. The stored commit index lags,
    /// so they may include acknowledged writes. A new leader may also replace them with fewer.
    pub fn has_unapplied_recovered_entries(&self) -> bool {
        let applied_index = self.engine.applied_index();
        self.store.is_open()
            && applied_index < self.recovered_index
            && applied_index < self.raft.status().last.index.0
    }

    /// Whether this member decides when leases expire.
    pub fn keeps_leases(&self) -> bool {
        self.is_leader() && self.lease_term == self.term()
    }

    /// Whether this member does the group's background work: it serves, leads, and has applied
    /// what earlier leaders left.
    pub fn is_settled_leader(&self) -> bool {
        self.stage == Stage::Serving && self.keeps_leases()
    }

    /// The peer URLs that the operator has given the only voter, if the member list has none of them. A new
    /// member would look for it at the old ones. With other voters, `membership/possible_copy.rs` reports this.
    pub fn unlisted_peer_urls(&self) -> &[String] {
        let advertised = &self.config.peer_urls;
        let own = self.members.list().iter().find(|it| it.id == self.config.member_id);
        let is_listed =
            own.is_none_or(|it| it.peer_urls.iter().any(|url| advertised.contains(url)));
        let is_named = self.config.raft.forces_peer_urls;
        if is_named && !is_listed && !self.has_other_voter() { advertised } else { &[] }
    }

    /// Whether an entry for which `matches` holds may be in the log and not yet applied.
    pub fn may_apply_soon(&self, matches: impl Fn(&[u8]) -> bool) -> bool {
        let (first, mut entries) = (raft::Index(self.engine.applied_index() + 1), Vec::new());
        match self.raft.entries(first, usize::MAX, &mut entries) {
            Ok(()) => entries.iter().any(|entry| matches(&entry.data)),
            Err(raft::LogError::Unavailable) => false,
            Err(raft::LogError::Compacted) => true,
        }
    }

    /// The `--leader-priority` of a member, or 0 if it has not been connected.
    pub fn priority_of(&self, member: u64) -> u16 {
        match member == self.config.member_id {
            true => self.config.raft.leader_priority,
            false => self.members.priority_of_peer(member),
        }
    }

    /// Whether `member` works, and reaches every voter that this member reaches.
    pub fn may_lead(&self, member: u64) -> bool {
        self.members.reach.may_lead(member, &self.raft.configuration().voters)
    }

    /// Lets Raft refuse the transfers to members that may not lead.
    pub fn mark_cut_off(&mut self) {
        let reach = &self.members.reach;
        self.raft.mark_cut_off(|id, voters| !reach.may_lead(id.0, voters));
    }

    /// The best of the working voters: one that reaches the others, then by the length of its log, and then
    /// by its priority. Groups take turns among equals, so that a member that stops spreads them.
    pub fn best_successor(&self) -> Option<ReplicaId> {
        let status = self.raft.status();
        let voters = &status.configuration.voters;
        let peers = status.peers.iter().filter(|peer| {
            voters.contains(&peer.id)
                && peer.is_recently_active
                && !peer.disk.is_stuck
                && self.members.reach.works(peer.id.0)
        });
        let rank = |ReplicaId(id), matched| (self.may_lead(id), matched, self.priority_of(id));
        let best = peers.clone().map(|peer| rank(peer.id, peer.matched)).max()?;
        let equals = peers.filter(|peer| rank(peer.id, peer.matched) == best);
        let mut equals: Vec<_> = equals.map(|peer| peer.id).collect();
        equals.sort_unstable_by(|a, b| b.cmp(a));
        // A member leads one of every `voters.len()` slots or shards.
        let round = |number: u16| usize::from(number) / voters.len();
        let turn = match &self.config.hosted {
            Some(hosted) => round(hosted.keyspace.first_slot) + round(hosted.shard),
            None => self.config.core.0.into(),
        };
        Some(equals[turn % equals.len()])
    }

    /// Whether the log is being repaired or the store is not open yet. To the other members, such a
    /// replica is down: it neither votes nor acknowledges entries.
    pub fn is_out_of_raft(&self) -> bool {
        self.repair.is_repairing_log() || self.store.opening().is_some()
    }

    /// Asks for a checkpoint. `disk/due.rs` decides on it by the end of the step.
    pub fn wish_for_checkpoint(&mut self, wish: Wish) {
        self.checkpoint_wish = self.checkpoint_wish.max(Some(wish));
    }

    /// The load of the open interval.
    #[inline]
    pub fn load(&self) -> Load {
        Load {
            age_us: self.step.now_us() - self.interval_began_us,
            dirty_pages: self.engine.store().dirty_pages(),
            usual_pages: self.engine.usual_interval_pages(),
            request_us: self.disk.pages.request_us(),
            has_slow_follower: self.disk.has_slow_follower(),
            dirty_bytes_max: self.share.load_max.dirty_bytes,
        }
    }

    /// Whether the next committed entry waits for a page, so that trying it now would be in vain.
    #[inline]
    pub fn is_apply_blocked(&self) -> bool {
        let page = self.apply.awaited_page(self.engine.applied_index());
        page.is_some_and(|page| self.page_waits.end_us(page, self.step.now_us()).is_some())
    }

    /// Whether there may be another member to repair from.
    pub fn has_peers(&self) -> bool {
        self.store.opening().is_some() || 1 < self.raft.configuration().members_count()
    }

    /// Whether another member may be a voter.
    pub fn has_other_voter(&self) -> bool {
        let is_other = |voter: &ReplicaId| voter.0 != self.config.member_id;
        self.store.opening().is_some() || self.raft.configuration().voters.iter().any(is_other)
    }

    /// Why this member is unfit for clients until its operator acts, for the health checks.
    pub fn unfitness(&self) -> Option<&'static str> {
        if self.has_lost_files() {
            Some("this member's files were deleted or replaced")
        } else if self.members.copy_doubt != CopyDoubt::None && self.config.hosted.is_none() {
            Some("this member does not respond at its stored peer URL, and may be a copy")
        } else {
            None
        }
    }

    /// The newest revision that clients have seen. The engine is behind it during a replay.
    pub fn revision(&self) -> i64 {
        self.store.replay().map_or(self.engine.revision(), |replay| replay.revision())
    }

    /// The newest users and roles that were applied here.
    pub fn rules(&self) -> &Auth {
        self.repair.kept_rules().unwrap_or(self.engine.auth())
    }

    /// How long a request may wait.
    pub fn request_timeout_us(&self) -> u64 {
        self.config.raft.request_timeout_us()
    }

    /// The deadline of a request that arrives now.
    pub fn request_deadline_us(&self) -> u64 {
        self.step.now_us() + self.request_timeout_us()
    }

    /// When the request with this deadline arrived.
    pub fn arrival_us(&self, deadline_us: u64) -> u64 {
        deadline_us.saturating_sub(self.request_timeout_us())
    }

    #[inline]
    pub fn respond(&mut self, origin: Origin, outcome: Outcome) {
        let message = Message::response(origin, self.term(), outcome);
        self.step.send(origin.core, message);
    }

    /// Sends the response to a read of what the replica keeps in memory, if it fits the budget.
    pub fn respond_with_listing(&mut self, origin: Origin, outcome: Outcome) {
        let (mut charge, size) =
            (Charge::default(), ResponseSize { bytes: outcome.listing_bytes(), items: 1 });
        match self.memory.budget(Pool::Responses).admit(&mut charge, size) {
            Ok(()) => self.respond_charged(origin, outcome, charge),
            Err(_) => self.fail(origin, Unavailable::Busy),
        }
    }

    /// Sends a response that holds `charge` on the memory budget until it is encoded.
    #[inline]
    pub fn respond_charged(&mut self, origin: Origin, outcome: Outcome, charge: Charge) {
        let mut message = Message::response(origin, self.term(), outcome);
        if let Message::Response(response) = &mut message {
            response.charge = charge;
        }
        self.step.send(origin.core, message);
    }

    /// Whether the call of `origin` should go to another member, because this one is behind.
    #[inline]
    pub fn sends_away(&self, origin: Origin) -> bool {
        self.lag.is_behind() && origin.is_client()
    }

    /// Like [`Context::sends_away`]. A renewal goes sooner, because its lease runs meanwhile and its
    /// client repeats it.
    pub fn sends_call_away(&self, origin: Origin, call: &Call) -> bool {
        let is_urgent = matches!(call, Call::LeaseKeepAlive { .. }) && self.lag.is_lagging();
        self.sends_away(origin) || (is_urgent && origin.is_client())
    }

    pub fn fail(&mut self, origin: Origin, why: Unavailable) {
        self.respond(origin, Outcome::Failed(why));
    }
}
