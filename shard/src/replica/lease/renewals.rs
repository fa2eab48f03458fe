//! The leader's log entries for lease time: ticks of the lease clock, and batches of renewals.
//!
//! They let the next leader, or the next start, continue each lease's TTL. Cluster version 1 has neither.
//!
//! Invariants:
//! - A renewal is acknowledged only after its entry is applied, so no later leader expires the lease early.
//! - Responses leave in the order in which the requests were confirmed.
//! - Both entries are appended in the leader's own term or never.
//! - The ticks of a term add up to no more than the time that its leader has led.
//!
//! Source: docs/format/cluster-version.md.

use std::collections::VecDeque;

use api::{ClusterVersion, Command};
use engine::limits::{LEASE_RENEWALS_MAX, LEASE_TICK_MS_MAX};
use engine::page::map::PageMap;

use crate::call::{Call, Origin, Outcome, Unavailable};
use crate::limits::READS_MAX;
use crate::metrics::Metrics;
use crate::replica::Replica;
use crate::replica::auth::Identity;
use crate::replica::write::pending::Waiter;

/// The lease clock ticks this often while there are leases.
const TICK_INTERVAL_US: u64 = 1_000_000;

const _: () = assert!(TICK_INTERVAL_US < 1_000 * LEASE_TICK_MS_MAX as u64);

/// Renewals on their way into the log, and the state of the clock's ticks.
#[derive(Debug, Default)]
pub(crate) struct LeaseLog {
    /// Oldest first. The first `proposed_count` are in the batch that is in flight.
    renewals: VecDeque<Renewal>,
    proposed_count: usize,
    /// The number of that batch.
    batch: u64,
    /// The term in which the clock is ticking, and the time that its ticks have covered.
    ticked: Option<(u64, u64)>,
}

/// A keep-alive whose read-index round is confirmed.
#[derive(Clone, Copy, Debug)]
struct Renewal {
    origin: Origin,
    id: i64,
    /// The lease existed at that time.
    is_known: bool,
    deadline_us: u64,
}

impl LeaseLog {
    /// Ends the batch in flight, if `batch` is its number, and returns its renewals.
    fn take_batch(&mut self, batch: u64) -> Vec<Renewal> {
        let count = if batch == self.batch { std::mem::take(&mut self.proposed_count) } else { 0 };
        self.renewals.drain(..count).collect()
    }
}

impl<M: PageMap> Replica<M> {
    /// Whether renewals are replicated.
    pub(crate) fn has_lease_log(&self) -> bool {
        ClusterVersion::V2 <= self.cluster_version()
    }

    /// Takes a confirmed keep-alive for the next batch.
    pub(crate) fn queue_renewal(&mut self, origin: Origin, id: i64, deadline_us: u64) {
        if READS_MAX <= self.lease_log.renewals.len() {
            return self.fail(origin, Unavailable::TooManyRequests);
        }
        // The lease must not expire while its entry is on the way.
        let is_known = self.leases.renew(id, self.now_us).is_some();
        self.lease_log.renewals.push_back(Renewal { origin, id, is_known, deadline_us });
    }

    /// Proposes what is due. It comes after the reads of a step, so that their renewals share an entry.
    pub(crate) fn run_lease_log(&mut self, metrics: &mut Metrics) {
        if !self.lease_log.renewals.is_empty() {
            self.propose_renewals(metrics);
        }
        if !self.leases.is_empty() && self.has_lease_log() && self.is_keeper() {
            self.tick_lease_clock();
        }
    }

    #[inline(never)]
    fn propose_renewals(&mut self, metrics: &mut Metrics) {
        if !self.keeps_leases() {
            self.lease_log.proposed_count = 0;
            for renewal in std::mem::take(&mut self.lease_log.renewals) {
                self.retry_renewal(renewal);
            }
            return;
        }
        while self.lease_log.proposed_count == 0
            && let Some(first) = self.lease_log.renewals.front().copied()
            && (!first.is_known || first.deadline_us <= self.now_us)
        {
            self.lease_log.renewals.pop_front();
            match first.is_known {
                true => self.fail(first.origin, Unavailable::TimedOut),
                false => self.answer_renewal(first, metrics),
            }
        }
        let log = &mut self.lease_log;
        if 0 < log.proposed_count || log.renewals.is_empty() || self.is_wal_full {
            return;
        }
        log.batch += 1;
        let (batch, count) = (log.batch, log.renewals.len().min(LEASE_RENEWALS_MAX));
        let known = log.renewals.range(..count).filter(|renewal| renewal.is_known);
        let command = Command::LeaseRenew { ids: known.map(|renewal| renewal.id).collect() };
        // A proposal that is refused, as during a leader transfer, is made again in a later step.
        if self.propose_own(&command, Waiter::Renewals { batch }) {
            self.lease_log.proposed_count = count;
        }
    }

    /// A batch of this member's is applied.
    pub(crate) fn on_renewals_applied(&mut self, batch: u64, metrics: &mut Metrics) {
        for renewal in self.lease_log.take_batch(batch) {
            self.answer_renewal(renewal, metrics);
        }
    }

    /// A batch of this member's will not be applied, or not in time.
    pub(crate) fn on_renewals_lost(&mut self, batch: u64) {
        for renewal in self.lease_log.take_batch(batch) {
            self.retry_renewal(renewal);
        }
    }

    fn answer_renewal(&mut self, renewal: Renewal, metrics: &mut Metrics) {
        let Renewal { origin, id, is_known, .. } = renewal;
        let outcome = if !is_known {
            Outcome::LeaseKeepAlive { revision: self.engine.revision(), id, ttl_s: 0 }
        } else if !self.keeps_leases() || self.leases.is_ending(id, self.now_us) {
            return self.retry_renewal(renewal);
        } else {
            self.small_read(Call::LeaseKeepAlive { id }, metrics)
        };
        self.answer(origin, outcome);
    }

    /// Sends a keep-alive through a new read-index round, and so to the present leader.
    fn retry_renewal(&mut self, renewal: Renewal) {
        let Renewal { origin, id, deadline_us, .. } = renewal;
        if deadline_us <= self.now_us {
            return self.fail(origin, Unavailable::TimedOut);
        }
        // Its caller was authorised when it first came.
        self.reads.arrive(origin, Call::LeaseKeepAlive { id }, Identity::Member, deadline_us);
        self.needs_step = true;
    }

    fn tick_lease_clock(&mut self) {
        let term = self.raft.soft_state().term.0;
        let Some((_, since_us)) = self.lease_log.ticked.filter(|(of, _)| *of == term) else {
            self.lease_log.ticked = Some((term, self.now_us));
            return;
        };
        if self.now_us < since_us + TICK_INTERVAL_US || self.is_wal_full {
            return;
        }
        let elapsed_ms = ((self.now_us - since_us) / 1_000).min(LEASE_TICK_MS_MAX.into()) as u32;
        if self.propose_own(&Command::LeaseTick { elapsed_ms }, Waiter::LeaseTick) {
            self.lease_log.ticked = Some((term, self.now_us));
        }
    }
}
