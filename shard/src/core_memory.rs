//! Finds the keyspace that pays for a group, and its budgets, for the parts of a core outside the replicas.
//!
//! Invariant: the shards of a keyspace count as one.

use std::cell::OnceCell;

use api::MemoryBudget;
use api::keyspace::GroupKey;

use crate::catalog::Catalog;
use crate::cross_core::CrossCore;
use crate::memory::{Budgets, Pool};

/// The budgets through which one core charges each keyspace, outside the replicas.
#[derive(Debug)]
pub(crate) struct CoreMemory {
    pub shared: CrossCore,
    /// For each slot, the first slot of its keyspace.
    first_slots: Vec<u16>,
    by_first_slot: Vec<OnceCell<Box<Budgets>>>,
}

impl CoreMemory {
    pub fn new(shared: CrossCore) -> CoreMemory {
        CoreMemory { shared, first_slots: vec![0], by_first_slot: vec![OnceCell::new()] }
    }

    pub fn on_catalog(&mut self, catalog: &Catalog) {
        self.shared.pools.set_keyspaces(1 + catalog.keyspaces.len());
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
        let open = || Box::new(self.shared.pools.budgets(keyspace));
        self.by_first_slot[usize::from(keyspace)].get_or_init(open)
    }

    #[inline]
    pub fn responses(&self, group: GroupKey) -> &MemoryBudget {
        &self.of(group)[Pool::Responses]
    }

    /// Whether authentication is on in a group.
    #[inline]
    pub fn is_protected(&self, group: GroupKey) -> bool {
        self.shared.flags(group).is_protected()
    }

    /// The budget for a call whose credentials no replica has checked yet.
    pub fn unchecked_calls(&self, group: GroupKey) -> &MemoryBudget {
        &self.of(group)[if self.is_protected(group) { Pool::AnonymousCalls } else { Pool::Calls }]
    }
}
