//! Counts a member's client connections by group and core, and notes the busy cores, for all cores to see.
//!
//! Invariant: a connection counts for as long as its [`Registration`] exists, also between two cores.
//! Cores that choose at the same moment may miss each other's choice, which affects only the balance.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64};
use std::sync::{Arc, OnceLock};

use api::keyspace::GroupKey;

use super::{Load, choose};
use crate::config::{Config, DEFAULT_OWNER};
use crate::ids::CoreId;

type ByCore = Box<[AtomicU32]>;

/// The connections that have chosen a group.
#[derive(Debug)]
pub(crate) struct Census {
    all: ByCore,
    by_slot: Box<[OnceLock<ByCore>]>,
    /// By the core that runs their group, wherever they are.
    by_owner: ByCore,
    busy_until_us: Box<[AtomicU64]>,
    /// The share of its recent time in which each core was not waiting for work.
    awake_percent: ByCore,
}

/// One connection's entry in the [`Census`].
#[derive(Debug)]
pub(crate) struct Registration {
    census: Arc<Census>,
    group: GroupKey,
    owner: CoreId,
    core: CoreId,
}

impl Census {
    pub fn new(cores: u16, slots: usize) -> Census {
        let by_slot = (0..slots).map(|_| OnceLock::new()).collect();
        let busy_until_us = (0..cores).map(|_| AtomicU64::new(0)).collect();
        let [all, by_owner, awake_percent] = [(); 3].map(|()| zeros(cores.into()));
        Census { all, by_slot, by_owner, busy_until_us, awake_percent }
    }

    pub fn set_awake_percent(&self, core: CoreId, percent: u32) {
        self.awake_percent[usize::from(core.0)].store(percent, Relaxed);
    }

    pub fn awake_percent(&self, core: CoreId) -> u32 {
        self.awake_percent[usize::from(core.0)].load(Relaxed)
    }

    pub fn set_busy_until(&self, core: CoreId, until_us: u64) {
        self.busy_until_us[usize::from(core.0)].store(until_us, Relaxed);
    }

    pub fn is_busy(&self, core: CoreId, now_us: u64) -> bool {
        now_us < self.busy_until_us[usize::from(core.0)].load(Relaxed)
    }

    /// The core for one more connection of a hosted group.
    pub fn core_for(&self, group: GroupKey, config: &Config, now_us: u64) -> CoreId {
        let load = |core: CoreId| {
            let [own, all] =
                [self.of(group), &self.all].map(|it| it[usize::from(core.0)].load(Relaxed));
            Load { own, others: all.saturating_sub(own), is_busy: self.is_busy(core, now_us) }
        };
        let first = config.clients.owner_connections_first;
        choose((config.core_of(group), first), config.hosting_cores(), load)
    }

    /// Counts a connection of `group` on `core`.
    pub fn register(
        self: &Arc<Census>,
        group: GroupKey,
        core: CoreId,
        config: &Config,
    ) -> Registration {
        let owner = if group == GroupKey::OWN { DEFAULT_OWNER } else { config.core_of(group) };
        Registration { census: Arc::clone(self), group, owner, core }.counted()
    }

    /// Whether any core has a connection for a group that `owner` runs.
    pub fn has_clients_of(&self, owner: CoreId) -> bool {
        0 < self.by_owner[usize::from(owner.0)].load(Relaxed)
    }

    fn of(&self, group: GroupKey) -> &ByCore {
        self.by_slot[usize::from(group.slot())].get_or_init(|| zeros(self.all.len()))
    }
}

impl Registration {
    /// Counts the connection on `core` instead.
    pub fn move_to(&mut self, core: CoreId) {
        if self.core != core {
            *self = Registration { census: Arc::clone(&self.census), core, ..*self }.counted();
        }
    }

    fn counted(self) -> Registration {
        for counter in self.counters() {
            counter.fetch_add(1, Relaxed);
        }
        self
    }

    fn counters(&self) -> [&AtomicU32; 3] {
        let (census, [core, owner]) = (&self.census, [self.core.0, self.owner.0].map(usize::from));
        [&census.all[core], &census.of(self.group)[core], &census.by_owner[owner]]
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        for counter in self.counters() {
            counter.fetch_sub(1, Relaxed);
        }
    }
}

fn zeros(count: usize) -> ByCore {
    (0..count).map(|_| AtomicU32::new(0)).collect()
}
