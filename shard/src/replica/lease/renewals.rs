//! Records lease renewals and the passing of time in the Raft log, so that each lease keeps its
//! remaining TTL across a leader change or a restart.
//!
//! The leader proposes two kinds of entry: a batch of renewals, and a *tick*, which holds the time
//! elapsed since the previous tick.
//!
//! Invariants:
//! - A renewal joins the queue for the next batch only after a read-index round has confirmed that
//!   this member is the leader.
//! - Queued renewals get their responses in queue order.
//! - A renewal is acknowledged only after its entry is applied, so no later leader expires the
//!   lease early.
//! - A batch or tick is valid only in the term in which it was created. It is never forwarded to
//!   another leader.
//! - At most one tick is not applied yet, and the next counts from when it is. So of the time before the
//!   response to a grant or a renewal, later entries count at most one tick, which its record allows for.
//! - The ticks of one term add up to no more than the time that its leader has been in office.
//!
//! Source: docs/format/cluster-version.md.

use std::collections::VecDeque;

use api::{Charge, Command};
use engine::limits::{LEASE_RENEWALS_MAX, LEASE_TICK_MS_MAX};

use super::Leases;
use crate::call::{Call, Origin, Outcome, Unavailable};
use crate::limits::READS_MAX;
use crate::metrics::Metrics;
use crate::replica::read::queue::{Read, ReadQueue};
use crate::replica::state::context::Context;
use crate::replica::state::identity::Identity;
use crate::replica::write::pending::Waiter;
use crate::replica::write::propose::Proposals;

/// The lease clock ticks this often while there are leases.
const TICK_INTERVAL_US: u64 = 1_000_000;
/// A new leader ticks after this long, and then whenever its time has doubled, so that short terms count too.
const FIRST_TICK_US: u64 = TICK_INTERVAL_US / 8;
const _: () = assert!(TICK_INTERVAL_US < 1_000 * LEASE_TICK_MS_MAX as u64);

/// Renewals on their way into the log, and the state of the clock's ticks.
#[derive(Debug, Default)]
pub(crate) struct LeaseLog {
    /// Oldest first. The first `proposed_count` are in the batch that is in flight.
    renewals: VecDeque<Renewal>,
    proposed_count: usize,
    /// The number of that batch.
    batch: u64,
    ticks: Ticks,
}

/// The state of the clock's ticks in one term.
#[derive(Debug, Default)]
struct Ticks {
    term: u64,
    /// The index of the last tick, until it is applied.
    unapplied: Option<u64>,
    /// The time from which the next tick counts.
    since_us: u64,
    /// The sum of the ticks so far.
    counted_us: u64,
}

/// A keep-alive whose read-index round is confirmed.
#[derive(Debug)]
struct Renewal {
    origin: Origin,
    id: i64,
    /// The lease existed at that time.
    is_known: bool,
    deadline_us: u64,
    charge: Charge,
}

impl LeaseLog {
    /// Ends the batch in flight, if `batch` is its number, and returns its renewals.
    fn take_batch(&mut self, batch: u64) -> Vec<Renewal> {
        let count = if batch == self.batch { std::mem::take(&mut self.proposed_count) } else { 0 };
        self.renewals.drain(..count).collect()
    }
}

impl Leases {
    /// Queues a confirmed keep-alive for the next batch.
    pub fn queue_renewal(&mut self, cx: &mut Context, id: i64, read: Read) {
        let Read { origin, deadline_us, charge, .. } = read;
        if READS_MAX <= self.log.renewals.len() {
            return cx.fail(origin, Unavailable::TooManyRequests);
        }
        // The lease must not expire while its entry is being replicated.
        let is_known = self.clock.renew(id, cx.step.now_us()).is_some();
        self.log.renewals.push_back(Renewal { origin, id, is_known, deadline_us, charge });
    }

    /// Proposes what is due. It runs after a step's reads, so that their renewals share an entry.
    #[inline]
    pub(super) fn run_log(
        &mut self,
        cx: &mut Context,
        proposals: &mut Proposals,
        reads: &mut ReadQueue,
        metrics: &mut Metrics,
    ) {
        if !self.log.renewals.is_empty() {
            self.propose_renewals(cx, proposals, reads, metrics);
        }
        if !self.clock.is_empty() && cx.is_settled_leader() && !cx.engine.is_standby() {
            self.tick(cx, proposals);
        }
    }

    #[inline(never)]
    fn propose_renewals(
        &mut self,
        cx: &mut Context,
        proposals: &mut Proposals,
        reads: &mut ReadQueue,
        metrics: &mut Metrics,
    ) {
        if !cx.keeps_leases() {
            self.log.proposed_count = 0;
            for renewal in std::mem::take(&mut self.log.renewals) {
                retry(cx, reads, renewal);
            }
            return;
        }
        while self.log.proposed_count == 0
            && let Some(first) = self.log.renewals.front()
            && (!first.is_known || first.deadline_us <= cx.step.now_us())
        {
            let first = self.log.renewals.pop_front().expect("checked above");
            match first.is_known {
                true => cx.fail(first.origin, Unavailable::TimedOut),
                false => self.respond(cx, reads, first, metrics),
            }
        }
        let log = &mut self.log;
        if 0 < log.proposed_count || log.renewals.is_empty() || cx.step.is_wal_full() {
            return;
        }
        log.batch += 1;
        let (batch, count) = (log.batch, log.renewals.len().min(LEASE_RENEWALS_MAX));
        let known = log.renewals.range(..count).filter(|renewal| renewal.is_known);
        let command = Command::LeaseRenew { ids: known.map(|renewal| renewal.id).collect() };
        // A proposal that is refused, as during a leader transfer, is made again in a later step.
        if proposals.propose_own(cx, &command, Waiter::Renewals { batch }) {
            log.proposed_count = count;
        }
    }

    pub fn on_renewals_applied(
        &mut self,
        cx: &mut Context,
        reads: &mut ReadQueue,
        batch: u64,
        metrics: &mut Metrics,
    ) {
        for renewal in self.log.take_batch(batch) {
            self.respond(cx, reads, renewal, metrics);
        }
    }

    /// The batch will not be applied, or not in time.
    pub fn on_renewals_lost(&mut self, cx: &mut Context, reads: &mut ReadQueue, batch: u64) {
        for renewal in self.log.take_batch(batch) {
            retry(cx, reads, renewal);
        }
    }

    fn respond(
        &mut self,
        cx: &mut Context,
        reads: &mut ReadQueue,
        renewal: Renewal,
        metrics: &mut Metrics,
    ) {
        let Renewal { origin, id, is_known, .. } = renewal;
        let outcome = if !is_known {
            Outcome::LeaseKeepAlive { revision: cx.engine.revision(), id, ttl_s: 0 }
        } else if !cx.keeps_leases() || self.clock.is_ending(id, cx.step.now_us()) {
            return retry(cx, reads, renewal);
        } else {
            self.renew(&cx.engine, cx.step.now_us(), id, metrics)
        };
        cx.respond(origin, outcome);
    }

    fn tick(&mut self, cx: &mut Context, proposals: &mut Proposals) {
        let (ticks, term, now_us) = (&mut self.log.ticks, cx.term(), cx.step.now_us());
        if ticks.term != term {
            *ticks = Ticks { term, unapplied: None, since_us: now_us, counted_us: 0 };
        }
        if ticks.unapplied.is_some() {
            ticks.unapplied.take_if(|index| *index <= cx.engine.applied_index());
            ticks.since_us = now_us;
        }
        let interval_us = ticks.counted_us.clamp(FIRST_TICK_US, TICK_INTERVAL_US);
        if now_us < ticks.since_us + interval_us || cx.step.is_wal_full() {
            return;
        }
        let elapsed_ms = ((now_us - ticks.since_us) / 1_000).min(LEASE_TICK_MS_MAX.into()) as u32;
        if proposals.propose_own(cx, &Command::LeaseTick { elapsed_ms }, Waiter::Unattended) {
            ticks.unapplied = Some(cx.raft.last_index().0);
            ticks.counted_us += interval_us;
        }
    }
}

/// Sends a keep-alive through a new read-index round, and so to the current leader.
fn retry(cx: &mut Context, reads: &mut ReadQueue, renewal: Renewal) {
    let Renewal { origin, id, deadline_us, charge, .. } = renewal;
    if deadline_us <= cx.step.now_us() {
        return cx.fail(origin, Unavailable::TimedOut);
    }
    // Its caller was authorized when it first arrived.
    let (call, identity) = (Call::LeaseKeepAlive { id }, Identity::Member);
    reads.arrive(Read { origin, call, identity, deadline_us, charge });
    cx.step.run_again();
}
