//! Steps the hosted groups that have work.
//!
//! Invariants:
//! - One step of the core does a bounded amount of their work.
//! - While several keyspaces are active, the groups of each share one turn per step.

use super::HostedGroups;
use super::group::Group;
use crate::call::REMOTE_CORE;
use crate::effect::Effects;
use crate::metrics::Metrics;
use crate::peers::GroupPeers;
use crate::replica::{STEP_WORK_UNITS, respond_to_peer};
use crate::turns::{Contention, KeyspaceId};
use crate::wal::ShardWal;

/// No further group is stepped once the core's step has done this much of their work.
const WORK_UNITS_MAX: u32 = 2 * STEP_WORK_UNITS;
/// The work that a replica's step counts as, besides its entries, reads and events.
const STEP_COST_UNITS: u32 = 10;

impl HostedGroups {
    /// Returns whether a group wants the WAL written first.
    pub(super) fn step_queued(
        &mut self,
        wal: &mut ShardWal,
        contention: &mut Contention,
        metrics: &mut Metrics,
        fx: &mut Effects,
    ) -> bool {
        self.shares.begin_step();
        let (mut work_units, mut is_write_first) = (0, false);
        for _ in 0..self.running.enqueue_due(self.now_us) {
            let Some((units, wants_write)) = self.step_next(wal, contention, metrics, fx) else {
                break;
            };
            (work_units, is_write_first) = (work_units + units, is_write_first || wants_write);
            if WORK_UNITS_MAX <= work_units {
                break;
            }
        }
        is_write_first
    }

    /// Steps the next group with a turn. Returns its work, and whether it wants the WAL written
    /// first.
    fn step_next(
        &mut self,
        wal: &mut ShardWal,
        contention: &mut Contention,
        metrics: &mut Metrics,
        fx: &mut Effects,
    ) -> Option<(u32, bool)> {
        let now_us = self.now_us;
        let group = self.running.pop(&self.shares)?;
        let before = (group.is_serving, group.has_left);
        group.replica.set_time(now_us);
        group.replica.begin_turn(contention);
        let first = fx.list.len();
        let wake_us = group.step(wal, &mut self.peers, (self.disk, now_us), fx);
        self.log_gate.apply(group.id.slot(), &mut fx.list[first..], now_us);
        metrics.take_work_of(&mut group.metrics);
        let after = (group.is_serving, group.has_left);
        let Group { id, replica, log, attachments, .. } = group;
        for (core, message) in replica.outbox().drain(..) {
            match core {
                REMOTE_CORE => {
                    respond_to_peer(&mut GroupPeers::Shared(&mut self.peers, attachments), message);
                }
                _ => self.outbox.push((core, message)),
            }
        }
        if !before.0 && after.0 {
            self.held
                .take_for(id.key())
                .into_iter()
                .for_each(|(from, call)| replica.on_call(from, call));
        }
        let slot = id.slot();
        if !log.is_idle() && !self.unsynced.contains(&slot) {
            self.unsynced.push(slot);
        }
        if log.has_unwritten_commit() {
            self.uncommitted.insert(slot);
        }
        self.is_report_due |= replica.take_membership_change().is_some() || before != after;
        let keyspace = KeyspaceId::of(Some(*id));
        let units = STEP_COST_UNITS + replica.end_turn(keyspace, contention);
        if contention.is_contended(now_us) {
            self.shares.spend(keyspace, units);
        }
        let result = (units, replica.is_write_first());
        if replica.needs_step_again() || !attachments.events.is_empty() {
            self.running.enqueue(slot, now_us);
        }
        self.running.wake_at(slot, wake_us);
        Some(result)
    }
}
