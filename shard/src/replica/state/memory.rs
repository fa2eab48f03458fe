//! Charges what a replica holds for its clients to their keyspace, and reports the refusals.
//!
//! Invariants:
//! - A call is refused only before it is proposed. What an applied entry or an opened store takes is
//!   charged without a check.
//! - The member's own calls are never refused.
//!
//! Source: docs/design/memory.md.

use api::keyspace::GroupKey;
use api::wire::Condition;
use api::{Charge, MemoryBudget};
use serde_json::json;

use super::context::Context;
use super::identity::Identity;
use crate::config::Config;
use crate::cross_core::{CrossCore, GroupFlags, Standing};
use crate::effect::Effects;
use crate::memory::{Budgets, OffHeap, Pool, SMALL_CALL_BYTES_MAX};

const WARNING_INTERVAL_US: u64 = 10_000_000;

/// A replica's budgets.
#[derive(Debug)]
pub(crate) struct Memory {
    budgets: Budgets,
    pub shared: CrossCore,
    slot: u16,
    records: Charge,
    /// The pool of the latest refusal, and the number of refusals since the last log line.
    refused: Option<(Pool, u64)>,
    next_warning_us: u64,
}

impl Memory {
    pub fn new(shared: &CrossCore, config: &Config) -> Memory {
        let (first_slot, group) = config.hosted.as_ref().map_or((0, GroupKey::OWN), |it| {
            (it.keyspace.first_slot, it.keyspace.group(it.shard).key())
        });
        let budgets = shared.pools.budgets(first_slot);
        let (records, slot) = (budgets[Pool::Records].charge(0), group.slot());
        shared.flags_in(slot).assign_to(group);
        Memory { budgets, shared: shared.clone(), slot, records, refused: None, next_warning_us: 0 }
    }

    #[inline]
    pub fn budget(&self, pool: Pool) -> &MemoryBudget {
        &self.budgets[pool]
    }

    /// Charges `size_bytes`, or records that the caller is about to refuse a request.
    #[inline]
    pub fn try_charge(&mut self, pool: Pool, size_bytes: usize) -> Option<Charge> {
        let charge = self.budgets[pool].try_charge(size_bytes);
        if charge.is_none() {
            self.on_refused(pool);
        }
        charge
    }

    #[cold]
    pub fn on_refused(&mut self, pool: Pool) {
        self.refused = Some((pool, self.refused.map_or(1, |(_, count)| count + 1)));
    }

    /// What all keyspaces hold for requests, for responses, for the rest of their clients' state, and in
    /// their sockets.
    pub fn totals_bytes(&self) -> [u64; 4] {
        let [mut requests, mut responses, mut clients] = [0; 3];
        for pool in Pool::ALL {
            let total = match pool {
                Pool::Input | Pool::Calls | Pool::Upkeep | Pool::Revocations => &mut requests,
                Pool::AnonymousInput | Pool::AnonymousCalls | Pool::Logins => &mut requests,
                Pool::Responses => &mut responses,
                Pool::Connections | Pool::AnonymousConnections => &mut clients,
                Pool::Watches | Pool::Records | Pool::Tokens => &mut clients,
            };
            *total += self.budgets[pool].pool_used_bytes() + self.budgets[pool].spare_bytes();
        }
        let OffHeap { windows, responses: sent, connections } = &self.shared.pools.off_heap;
        [
            requests.saturating_sub(windows.used_bytes()),
            responses.saturating_sub(sent.used_bytes()),
            clients.saturating_sub(connections.used_bytes()),
            sent.used_bytes() + connections.used_bytes(),
        ]
        .map(|bytes| bytes as u64)
    }

    /// What the sessions of all cores see of this replica.
    pub fn flags(&self) -> &GroupFlags {
        self.shared.flags_in(self.slot)
    }

    /// Logs the refusals, at a limited rate.
    pub fn report(&mut self, now_us: u64, fx: &mut Effects) {
        if let Some((pool, count)) = self.refused.take_if(|_| self.next_warning_us <= now_us) {
            self.next_warning_us = now_us + WARNING_INTERVAL_US;
            let message = "refused requests because a keyspace has used its part of a memory pool; \
                           reduce its load or raise --memory-budget-bytes";
            let limit = ("limit-bytes", json!(self.budgets[pool].limit_bytes()));
            fx.warn(message, vec![("pool", json!(pool.name())), limit, ("requests", json!(count))]);
        }
    }
}

impl Drop for Memory {
    fn drop(&mut self) {
        self.flags().set_condition(Condition::Impaired);
        self.flags().set_standing(Standing::Current);
        self.flags().set_epoch(0);
    }
}

impl Context {
    /// Charges a call that is about to wait or run. If its caller's pool is full, `fallback` may name
    /// another. `None` means that the call must be refused.
    #[inline]
    pub fn charge_call(
        &mut self,
        identity: &Identity,
        size_bytes: usize,
        fallback: impl FnOnce(&Context) -> Option<Pool>,
    ) -> Option<Charge> {
        let pool = match identity {
            Identity::Anonymous if self.rules().is_enabled() => Pool::AnonymousCalls,
            _ => Pool::Calls,
        };
        let budget = self.memory.budget(pool);
        if budget.fits(size_bytes) || matches!(identity, Identity::Member) {
            return Some(budget.charge(size_bytes));
        }
        let pool = match fallback(self) {
            Some(Pool::Upkeep) if pool == Pool::AnonymousCalls => pool,
            Some(Pool::Upkeep | Pool::Logins) if SMALL_CALL_BYTES_MAX < size_bytes => pool,
            fallback => fallback.unwrap_or(pool),
        };
        self.memory.try_charge(pool, size_bytes)
    }

    /// Charges the users, roles, alarms, writers and leases as they are now.
    pub fn charge_records(&mut self, leases_bytes: usize) {
        let kept_bytes = self.repair.kept_rules().map_or(0, |rules| rules.size_bytes());
        let alarms_bytes = size_of_val(self.engine.alarms());
        let stored_bytes = self.engine.auth().size_bytes() + self.engine.writers_size_bytes();
        self.memory.records.resize(stored_bytes + kept_bytes + alarms_bytes + leases_bytes);
        self.memory.flags().set_protected(self.rules().is_enabled());
    }
}
