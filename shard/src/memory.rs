//! The pools from which clients' connections, calls, watches and responses take their memory, and the
//! size of each. `api::MemoryBudget` divides a pool among the keyspaces.
//!
//! The default keyspace and those that were created at run time share one [`Ledger`]. A keyspace with a
//! core to itself has its own.
//!
//! Invariants:
//! - In a keyspace with authentication, a caller that has not been authenticated takes memory only from
//!   the anonymous pools.
//! - The shards of a keyspace count as one.
//!
//! Source: docs/design/memory.md.

use std::cell::OnceCell;
use std::ops::Index;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU8};

use api::keyspace::{GROUPS_MAX, GroupKey};
use api::wire::Condition;
use api::{MemoryBudget, PoolSize, Pools};

use crate::catalog::Catalog;
use crate::config::Config;
use crate::placement::Census;

const MIB: usize = 1 << 20;
/// More memory for requests that are partly received makes a core no faster.
const INPUT_BYTES_PER_CORE_MAX: usize = 64 << 20;
/// The same for calls in progress.
const CALLS_BYTES_PER_CORE_MAX: usize = 128 << 20;

/// A call up to this size, with its token, may fall back to a reserved pool.
pub(crate) const SMALL_CALL_BYTES_MAX: usize = 4 << 10;

/// A use of memory with a limit of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pool {
    /// Responses and watch events, until the kernel has them.
    Responses,
    /// The state and the buffers of connections.
    Connections,
    /// Reservations for large requests that are partly received, and for many streams.
    Input,
    /// Calls that wait or run.
    Calls,
    /// Watches, and the locks and elections that wait on them.
    Watches,
    /// The replicated records that are kept in memory: users, roles, leases and alarms.
    Records,
    /// Valid tokens.
    Tokens,
    /// The calls that keep or release leases and locks, and small local reads, while [`Pool::Calls`] is
    /// full.
    Upkeep,
    /// Root's revocations and password changes for which [`Pool::Calls`] is full.
    Revocations,
    AnonymousConnections,
    AnonymousInput,
    AnonymousCalls,
    /// Small logins and health checks for which [`Pool::AnonymousCalls`] is full.
    Logins,
}

impl Pool {
    pub const ALL: [Pool; 13] = [
        Pool::Responses,
        Pool::Connections,
        Pool::Input,
        Pool::Calls,
        Pool::Watches,
        Pool::Records,
        Pool::Tokens,
        Pool::Upkeep,
        Pool::Revocations,
        Pool::AnonymousConnections,
        Pool::AnonymousInput,
        Pool::AnonymousCalls,
        Pool::Logins,
    ];

    /// The name in log lines and in the manual.
    pub fn name(self) -> &'static str {
        match self {
            Pool::Responses => "responses",
            Pool::Connections => "connections",
            Pool::Input => "input",
            Pool::Calls => "calls",
            Pool::Watches => "watches",
            Pool::Records => "records",
            Pool::Tokens => "tokens",
            Pool::Upkeep => "upkeep",
            Pool::Revocations => "revocations",
            Pool::AnonymousConnections => "anonymous connections",
            Pool::AnonymousInput => "anonymous input",
            Pool::AnonymousCalls => "anonymous calls",
            Pool::Logins => "logins",
        }
    }

    fn size(self, config: &Config) -> PoolSize {
        let (share, cores) = (share_bytes(config), config.serving_cores().len());
        let request = config.clients.max_request_bytes;
        // The largest request as JSON, in a buffer that has just doubled.
        let largest = 3 * (request + MIB / 2);
        let limit_bytes = match self {
            // A fixed keyspace has one core, and its part must not shrink when the others get more.
            Pool::Responses if config.follows_default() => {
                config.clients.response_memory_bytes.saturating_mul(config.cores.into())
                    / config.keyspaces.len()
            }
            Pool::Responses => config.clients.response_memory_bytes.saturating_mul(cores),
            Pool::Connections => (share / 6).max(32 * MIB),
            Pool::Input => (share / 8).min(cores * INPUT_BYTES_PER_CORE_MAX).max(3 * largest),
            Pool::Calls => (share / 8).min(cores * CALLS_BYTES_PER_CORE_MAX).max(3 * largest),
            Pool::Watches => (share / 6).max(16 * MIB),
            Pool::Records => (share / 8).max(16 * MIB),
            Pool::Tokens => (share / 32).max(4 * MIB),
            Pool::Upkeep | Pool::Revocations => 4 * MIB,
            Pool::AnonymousConnections => (share / 12).max(16 * MIB),
            Pool::AnonymousInput => (share / 32).min(INPUT_BYTES_PER_CORE_MAX).max(2 * largest),
            Pool::AnonymousCalls => largest,
            Pool::Logins => MIB,
        };
        let reserve_bytes = match self {
            // Small responses, and the copies of one value of the maximum size.
            Pool::Responses => limit_bytes / 4 + 3 * request,
            // Connections are closed in batches of this size.
            Pool::Connections | Pool::AnonymousConnections => limit_bytes / 8,
            _ => 0,
        };
        PoolSize { limit_bytes, reserve_bytes }
    }
}

fn share_bytes(config: &Config) -> usize {
    config.storage.memory_budget_bytes.try_into().unwrap_or(usize::MAX)
}

/// Whether a replica follows its group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Standing {
    #[default]
    Current,
    /// The leader has been ahead of it for seconds.
    Behind,
    /// It has had no leader for three election timeouts.
    Leaderless,
}

/// The pools of one share of the member's budget. Clones refer to the same pools.
#[derive(Clone, Debug)]
pub struct Ledger {
    pools: Arc<Pools>,
    /// Whether authentication is on, by the slot of each group.
    protected: Arc<[AtomicBool]>,
    /// The [`Condition`] of each group, so that a client can ask any core without waking the group.
    conditions: Arc<[AtomicU8]>,
    /// The [`Standing`] of each group, for the streams that require a leader.
    standings: Arc<[AtomicU8]>,
    /// Counts the reservations for flow-control windows, which are not allocated.
    pub(crate) windows: MemoryBudget,
    pub(crate) census: Arc<Census>,
}

impl Ledger {
    pub(crate) fn new(config: &Config) -> Ledger {
        let sizes = Pool::ALL.map(|pool| pool.size(config));
        let slots = if config.follows_default() { 1 } else { 1 + usize::from(GROUPS_MAX) };
        // However small the budget is, a request can pass through while responses fill their pool.
        let passage = [Pool::Responses, Pool::Input, Pool::Calls].map(|it| sizes[it as usize]);
        let passage_bytes =
            passage.iter().fold(0, |sum, it| it.ceiling_bytes().saturating_add(sum));
        Ledger {
            pools: Pools::new(&sizes, (share_bytes(config) / 2).max(passage_bytes), slots),
            protected: (0..slots).map(|_| AtomicBool::new(false)).collect(),
            conditions: (0..slots).map(|_| AtomicU8::new(Condition::Impaired as u8)).collect(),
            standings: (0..slots).map(|_| AtomicU8::new(Standing::Current as u8)).collect(),
            windows: MemoryBudget::new(0, 0),
            census: Arc::new(Census::new(config.cores, slots)),
        }
    }

    /// Opens accounts for the keyspace whose first shard has this slot, which is 0 for a core's own.
    pub(crate) fn budgets(&self, first_slot: u16) -> Budgets {
        Budgets(Pool::ALL.map(|pool| self.pools.budget(pool as usize, first_slot.into())))
    }

    pub(crate) fn set_protected(&self, slot: u16, is_protected: bool) {
        self.protected[usize::from(slot)].store(is_protected, Relaxed);
    }

    pub(crate) fn set_condition(&self, slot: u16, condition: Condition) {
        self.conditions[usize::from(slot)].store(condition as u8, Relaxed);
    }

    pub(crate) fn condition(&self, group: GroupKey) -> Condition {
        self.conditions[usize::from(group.slot())].load(Relaxed).into()
    }

    pub(crate) fn set_standing(&self, slot: u16, standing: Standing) {
        self.standings[usize::from(slot)].store(standing as u8, Relaxed);
    }

    pub(crate) fn standing(&self, group: GroupKey) -> Standing {
        let number = self.standings[usize::from(group.slot())].load(Relaxed);
        [Standing::Current, Standing::Behind, Standing::Leaderless][usize::from(number)]
    }
}

/// One keyspace's budget in each pool. The default has no limits.
#[derive(Debug, Default)]
pub(crate) struct Budgets([MemoryBudget; Pool::ALL.len()]);

impl Index<Pool> for Budgets {
    type Output = MemoryBudget;

    #[inline]
    fn index(&self, pool: Pool) -> &MemoryBudget {
        &self.0[pool as usize]
    }
}

/// The budgets through which one core charges each keyspace, outside the replicas.
#[derive(Debug)]
pub(crate) struct CoreMemory {
    pub ledger: Ledger,
    /// For each slot, the first slot of its keyspace.
    first_slots: Vec<u16>,
    by_first_slot: Vec<OnceCell<Box<Budgets>>>,
}

impl CoreMemory {
    pub fn new(ledger: Ledger) -> CoreMemory {
        CoreMemory { ledger, first_slots: vec![0], by_first_slot: vec![OnceCell::new()] }
    }

    pub fn on_catalog(&mut self, catalog: &Catalog) {
        self.ledger.pools.set_keyspaces(1 + catalog.keyspaces.len());
        for (id, keyspace, _) in catalog.groups() {
            let slot = usize::from(id.slot());
            self.first_slots.resize(self.first_slots.len().max(slot + 1), 0);
            self.first_slots[slot] = keyspace.first_slot;
        }
        self.by_first_slot.resize_with(self.first_slots.len(), OnceCell::new);
    }

    /// The number of the keyspace that pays for a group. The core's own pays for an unknown group.
    #[inline]
    pub fn keyspace_of(&self, group: GroupKey) -> u16 {
        self.first_slots.get(usize::from(group.slot())).copied().unwrap_or(0)
    }

    #[inline]
    pub fn of(&self, group: GroupKey) -> &Budgets {
        let keyspace = self.keyspace_of(group);
        let open = || Box::new(self.ledger.budgets(keyspace));
        self.by_first_slot[usize::from(keyspace)].get_or_init(open)
    }

    #[inline]
    pub fn responses(&self, group: GroupKey) -> &MemoryBudget {
        &self.of(group)[Pool::Responses]
    }

    /// Whether authentication is on in a group.
    #[inline]
    pub fn is_protected(&self, group: GroupKey) -> bool {
        self.ledger.protected[usize::from(group.slot())].load(Relaxed)
    }

    /// The budget for a call whose credentials no replica has checked yet.
    pub fn unchecked_calls(&self, group: GroupKey) -> &MemoryBudget {
        &self.of(group)[if self.is_protected(group) { Pool::AnonymousCalls } else { Pool::Calls }]
    }
}
