//! `Context`, the state that the components of a replica (reads, writes, leases, watches and so on)
//! share. It holds the current time, the Raft node, the storage engine, and conditions that all
//! components must respect, such as whether the store may be read.
//!
//! Each component owns its queues and timers, and borrows the context for the length of one call.

use std::collections::VecDeque;
use std::sync::Arc;

use api::policy::Policy;
use api::{Charge, ResponseSize};
use engine::auth::Auth;
use engine::engine::Engine;
use engine::page::map::PageMap;
use raft::{Entry, RaftNode, ReplicaId, Role};

use super::apply_wait::ApplyWait;
use super::checkpoint::durable::Durable;
use super::counters::PendingCounters;
use super::disk_health::DiskMonitor;
use super::membership::members::Members;
use super::memory::Memory;
use super::repair::alarm::CorruptPages;
use super::repair::log::LogRepair;
use super::repair::pages::PageRepair;
use super::repair::scrub::PageScrub;
use super::store_state::StoreState;
use super::turn::StepLength;
use crate::call::{Message, Origin, Outcome, Unavailable};
use crate::config::Config;
use crate::input::CoreId;
use crate::limits::REQUEST_TIMEOUT_BASE_US;
use crate::memory::Pool;
use crate::shared_budget::Tenant;
use crate::summary::Summary;

/// The responses, events and notices that a replica produced in a step, each with its core.
pub(crate) type Outbox = Vec<(CoreId, Message)>;

/// Whether the replica serves clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The group has no leader or no first entries yet, or this member has not published its URLs.
    Starting,
    Serving,
    /// A shutdown was requested.
    Stopping,
}

pub(crate) struct Context<M> {
    pub config: Config,
    pub now_us: u64,
    pub stage: Stage,
    pub raft: RaftNode,
    pub engine: Engine<M>,
    /// Entries that are committed and not yet applied.
    pub committed: VecDeque<Entry>,
    pub apply_wait: ApplyWait,
    pub members: Members,
    /// In the default keyspace: the state of all groups of this member.
    pub summary: Summary,
    pub durable: Durable,
    pub store: StoreState,
    /// Set while entries that the WAL lost are fetched from other members.
    pub log_repair: Option<Box<LogRepair>>,
    pub page_repair: PageRepair,
    pub corrupt_pages: CorruptPages,
    pub scrub: PageScrub,
    pub disk: DiskMonitor,
    /// The users and roles as last applied, while the store is back at an earlier checkpoint.
    pub kept_rules: Option<Box<Auth>>,
    /// What the operator has set for this keyspace.
    pub policy: Option<Arc<Policy>>,
    /// The last term in which this member, as leader, loaded the lease deadlines.
    pub lease_term: u64,
    pub is_wal_full: bool,
    pub step: StepLength,
    /// The engine work that the current step may still do.
    pub work_units_left: u32,
    /// Work is left, so another step follows at once.
    pub needs_step: bool,
    pub outbox: Outbox,
    pub counters: PendingCounters,
    /// When the gauges are next updated.
    pub next_gauges_us: u64,
    /// The replica's part in the member's memory budget and scrub rate.
    pub tenant: Tenant,
    pub memory: Memory,
}

impl<M: PageMap> Context<M> {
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

    /// Whether this member decides when leases expire.
    pub fn keeps_leases(&self) -> bool {
        self.is_leader() && self.lease_term == self.term()
    }

    /// Whether this member does the group's background work: it serves, leads, and has applied
    /// what earlier leaders left.
    pub fn is_settled_leader(&self) -> bool {
        self.stage == Stage::Serving && self.keeps_leases()
    }

    /// The reachable voter with the longest log.
    pub fn best_successor(&self) -> Option<ReplicaId> {
        let status = self.raft.status();
        let voters = &status.configuration.voters;
        let peers = status.peers.iter().filter(|peer| {
            voters.contains(&peer.id)
                && peer.is_recently_active
                && !peer.disk.is_stuck
                && self.members.is_connected(peer.id.0)
        });
        peers.max_by_key(|peer| (peer.matched, peer.id)).map(|peer| peer.id)
    }

    /// Whether the log is being repaired or the store is not open yet. To the other members, such a
    /// replica is down: it neither votes nor acknowledges entries.
    pub fn is_out_of_raft(&self) -> bool {
        self.log_repair.is_some() || self.store.opening().is_some()
    }

    /// Whether there may be another member to repair from.
    pub fn has_peers(&self) -> bool {
        self.store.opening().is_some() || 1 < self.raft.configuration().members_count()
    }

    /// The newest revision that clients have seen. The engine is behind it during a replay.
    pub fn revision(&self) -> i64 {
        self.store.replay().map_or(self.engine.revision(), |replay| replay.revision())
    }

    /// The newest users and roles that were applied here.
    pub fn rules(&self) -> &Auth {
        self.kept_rules.as_deref().unwrap_or(self.engine.auth())
    }

    /// Keeps the users and roles in force while the store goes back to a checkpoint.
    pub fn keep_rules(&mut self) {
        self.kept_rules = Some(Box::new(self.engine.auth().clone()));
    }

    /// How long a request may wait: five seconds and two election timeouts, as in etcd.
    pub fn request_timeout_us(&self) -> u64 {
        REQUEST_TIMEOUT_BASE_US + 2 * self.config.raft.election_timeout_us
    }

    /// The deadline of a request that arrives now.
    pub fn request_deadline_us(&self) -> u64 {
        self.now_us + self.request_timeout_us()
    }

    #[inline]
    pub fn respond(&mut self, origin: Origin, outcome: Outcome) {
        let message = Message::response(origin, self.term(), outcome);
        self.outbox.push((origin.core, message));
    }

    /// Sends the response to a read of what the replica keeps in memory, if it fits the budget.
    pub fn respond_with_listing(&mut self, origin: Origin, outcome: Outcome) {
        let (mut charge, size) =
            (Charge::default(), ResponseSize { bytes: outcome.listing_bytes(), items: 1 });
        match self.memory.budget(Pool::Responses).admit(&mut charge, size) {
            Ok(()) => self.respond_charged(origin, outcome, charge),
            Err(_) => self.fail(origin, Unavailable::TooManyRequests),
        }
    }

    /// Sends a response that holds `charge` on the memory budget until it is encoded.
    #[inline]
    pub fn respond_charged(&mut self, origin: Origin, outcome: Outcome, charge: Charge) {
        let mut message = Message::response(origin, self.term(), outcome);
        if let Message::Response(response) = &mut message {
            response.charge = charge;
        }
        self.outbox.push((origin.core, message));
    }

    pub fn fail(&mut self, origin: Origin, why: Unavailable) {
        self.respond(origin, Outcome::Failed(why));
    }
}
