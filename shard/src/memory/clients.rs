//! The pools from which clients' connections, calls, watches and responses take their memory, and the
//! size of each. `api::MemoryBudget` divides a pool among the keyspaces.
//!
//! The default keyspace and those that were created at run time share one [`ClientPools`]. A keyspace
//! with a core to itself has its own.
//!
//! Invariant: in a keyspace with authentication, a caller that has not been authenticated takes memory only
//! from the anonymous pools.
//!
//! Source: docs/design/memory.md.

use std::ops::Index;
use std::sync::Arc;

use api::{MemoryBudget, PoolSize, Pools};

use crate::config::Config;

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

/// The pools of one share of the member's budget. Clones refer to the same pools.
#[derive(Clone, Debug)]
pub(crate) struct ClientPools {
    pools: Arc<Pools>,
    /// The pools may always hold this much together, so that a list which fills its pool can be served.
    total_bytes_min: usize,
    pub off_heap: OffHeap,
}

/// Counts the parts of the pools' charges that are not on the heap.
#[derive(Clone, Debug)]
pub(crate) struct OffHeap {
    /// The reservations for flow-control windows, which are not allocated.
    pub windows: MemoryBudget,
    /// The socket buffers that are charged to [`Pool::Responses`].
    pub responses: MemoryBudget,
    /// Those that are charged to the pools of connections.
    pub connections: MemoryBudget,
}

impl ClientPools {
    /// Creates the pools for groups in `slots` slots.
    pub fn new(config: &Config, slots: usize) -> ClientPools {
        let sizes = Pool::ALL.map(|pool| pool.size(config));
        // However small the budget is, a request can pass through while responses fill their pool.
        let passage = [Pool::Responses, Pool::Input, Pool::Calls].map(|it| sizes[it as usize]);
        let passage_bytes =
            passage.iter().fold(0, |sum, it| it.ceiling_bytes().saturating_add(sum));
        let [windows, responses, connections] = [(); 3].map(|()| MemoryBudget::new(0, 0));
        let request_bytes = sizes[Pool::AnonymousCalls as usize].limit_bytes;
        ClientPools {
            pools: Pools::new(&sizes, (share_bytes(config) / 2).max(passage_bytes), slots),
            total_bytes_min: passage[0].ceiling_bytes().saturating_add(2 * request_bytes),
            off_heap: OffHeap { windows, responses, connections },
        }
    }

    /// Sets how much of the budget the other uses of memory leave to the pools.
    pub fn set_left_bytes(&self, left_bytes: u64) {
        let left_bytes = usize::try_from(left_bytes).unwrap_or(usize::MAX);
        self.pools.set_left_bytes(left_bytes.max(self.total_bytes_min));
    }

    /// Opens accounts for the keyspace whose first shard has this slot, which is 0 for a core's own.
    pub fn budgets(&self, first_slot: u16) -> Budgets {
        Budgets(Pool::ALL.map(|pool| self.pools.budget(pool as usize, first_slot.into())))
    }

    pub fn set_keyspaces(&self, count: usize) {
        self.pools.set_keyspaces(count);
    }
}

/// One keyspace's budget in each pool.
#[derive(Debug)]
pub(crate) struct Budgets([MemoryBudget; Pool::ALL.len()]);

impl Index<Pool> for Budgets {
    type Output = MemoryBudget;

    #[inline]
    fn index(&self, pool: Pool) -> &MemoryBudget {
        &self.0[pool as usize]
    }
}
