//! Lets keyspaces take turns at what they share: a core's time, its worker threads and its disk. A
//! keyspace gets no more by having more shards or connections.
//!
//! [`Turns`] is the queue in which work waits. [`Contention`] detects that several keyspaces are
//! active, and `Shares` then limits what each does in one step of the core.
//!
//! Invariants:
//! - A keyspace that is alone is not limited.
//! - Turns decide when work is done, and never its result.
//!
//! Source: docs/design/keyspaces.md.

mod queue;

use std::collections::BTreeMap;

use api::keyspace::HostedId;
pub use queue::Turns;

use crate::limits::{CONTENTION_US, TURN_WORK_UNITS};

/// Work that cannot be divided may exceed a turn. It counts as at most this many.
const OWED_TURNS_MAX: u32 = 16;

/// Identifies a keyspace on one core. The default is the core's own keyspace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyspaceId(u64);

impl KeyspaceId {
    /// Stands for all connections that have made no call yet.
    pub(crate) const UNKNOWN: KeyspaceId = KeyspaceId(u64::MAX);

    /// The keyspace of a hosted group, or else the core's own.
    #[inline]
    pub fn of(group: Option<HostedId>) -> KeyspaceId {
        KeyspaceId(group.map_or(0, HostedId::created_index))
    }

    /// Stands for the connections that name this keyspace without having its credentials.
    pub(crate) fn strangers(self) -> KeyspaceId {
        KeyspaceId(self.0 | 1 << 63)
    }
}

/// Detects whether several keyspaces have used something within the last [`CONTENTION_US`].
#[derive(Debug, Default)]
pub struct Contention {
    last: KeyspaceId,
    /// Until when `last` counts as active.
    last_until_us: u64,
    /// Until when any other keyspace does.
    others_until_us: u64,
}

impl Contention {
    /// Records a use.
    #[inline]
    pub fn on_use(&mut self, keyspace: KeyspaceId, now_us: u64) {
        if self.last != keyspace {
            (self.last, self.others_until_us) = (keyspace, self.last_until_us);
        }
        self.last_until_us = now_us + CONTENTION_US;
    }

    /// Whether several keyspaces are active.
    #[inline]
    pub fn is_contended(&self, now_us: u64) -> bool {
        now_us < self.others_until_us
    }

    /// Whether several keyspaces are active, if the uses of `other` count too.
    #[inline]
    pub(crate) fn is_contended_with(&self, other: &Contention, now_us: u64) -> bool {
        self.is_contended(now_us)
            || other.is_contended(now_us)
            || (self.last != other.last && now_us < self.last_until_us.min(other.last_until_us))
    }
}

/// The work units that each keyspace has spent on one stage of a step. What exceeds a turn is taken
/// from the keyspace's next turns (deficit round robin).
#[derive(Debug, Default)]
pub(crate) struct Shares(BTreeMap<KeyspaceId, u32>);

impl Shares {
    /// Gives every keyspace another turn.
    #[inline]
    pub fn begin_step(&mut self) {
        if !self.0.is_empty() {
            self.0.retain(|_, spent| {
                *spent = spent.saturating_sub(TURN_WORK_UNITS);
                0 < *spent
            });
        }
    }

    #[inline]
    pub fn has_turn(&self, keyspace: KeyspaceId) -> bool {
        self.0.get(&keyspace).is_none_or(|spent| *spent < TURN_WORK_UNITS)
    }

    pub fn spend(&mut self, keyspace: KeyspaceId, units: u32) {
        let spent = self.0.entry(keyspace).or_default();
        *spent = spent.saturating_add(units).min(OWED_TURNS_MAX * TURN_WORK_UNITS);
    }
}
