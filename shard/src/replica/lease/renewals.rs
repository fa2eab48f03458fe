//! Acknowledges lease renewals. The renewal of a held lease needs no log entry. Other renewals are logged in
//! batches, so that each lease keeps its remaining TTL across a leader change or a restart.
//!
//! Invariants:
//! - A renewal begins only after a read-index round has confirmed that this member is the leader.
//! - The renewals of one connection get their responses in order.
//! - A renewal is acknowledged only while its lease is held, or after its entry is applied, so no later leader
//!   expires the lease early.
//! - A batch is valid only in the term in which it was created. It is never forwarded to another leader.
//!
//! Source: docs/design/leases.md.

use std::collections::{BTreeMap, VecDeque};

use api::{Charge, Command};

use super::{Leases, SLICE_UNITS, can_hold};
use crate::call::{Call, Origin, Outcome, Unavailable};
use crate::ids::{ConnectionId, CoreId};
use crate::limits::READS_MAX;
use crate::metrics::Metrics;
use crate::replica::read::queue::{Read, ReadQueue};
use crate::replica::state::context::Context;
use crate::replica::state::identity::Identity;
use crate::replica::write::pending::Waiter;
use crate::replica::write::propose::Proposals;

/// Renewals on their way into the log.
#[derive(Debug, Default)]
pub(crate) struct LeaseLog {
    /// Oldest first. The first `proposed_count` are in the batch that is in flight.
    renewals: VecDeque<Renewal>,
    /// How many of them each connection has.
    counts: BTreeMap<(CoreId, ConnectionId), usize>,
    proposed_count: usize,
    /// The number of that batch.
    batch: u64,
    /// The leases that become held when that batch is applied.
    holds: Vec<i64>,
}

/// A keep-alive whose read-index round is confirmed.
#[derive(Debug)]
struct Renewal {
    origin: Origin,
    id: i64,
    /// The lease existed and had not expired when the renewal was queued. Otherwise the response has a TTL of
    /// 0.
    is_known: bool,
    deadline_us: u64,
    charge: Charge,
}

impl LeaseLog {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.renewals.is_empty()
    }

    fn push(&mut self, renewal: Renewal) {
        *self.counts.entry(connection_of(renewal.origin)).or_default() += 1;
        self.renewals.push_back(renewal);
    }

    fn pop(&mut self) -> Option<Renewal> {
        let renewal = self.renewals.pop_front()?;
        let connection = connection_of(renewal.origin);
        match self.counts.get_mut(&connection).expect("each queued renewal is counted") {
            1 => _ = self.counts.remove(&connection),
            count => *count -= 1,
        }
        Some(renewal)
    }

    /// Ends the batch in flight, if `batch` is its number, and returns its renewals.
    fn take_batch(&mut self, batch: u64) -> Vec<Renewal> {
        let count = if batch == self.batch { std::mem::take(&mut self.proposed_count) } else { 0 };
        std::iter::from_fn(|| self.pop()).take(count).collect()
    }
}

impl Leases {
    /// Acknowledges a confirmed keep-alive, or queues it for the next batch.
    pub fn begin_renewal(&mut self, cx: &mut Context, id: i64, read: Read, metrics: &mut Metrics) {
        let Read { origin, deadline_us, charge, .. } = read;
        let is_next = !self.log.counts.contains_key(&connection_of(origin));
        if is_next && self.needs_no_entry(cx, id, deadline_us) {
            let outcome = self.renew(&cx.engine, cx.step.now_us(), id, metrics);
            return cx.respond(origin, outcome);
        }
        if READS_MAX <= self.log.renewals.len() {
            return cx.fail(origin, Unavailable::TooManyRequests);
        }
        // The lease must not expire while its entry is being replicated.
        let is_known = self.clock.renew(id, cx.step.now_us()).is_some();
        self.log.push(Renewal { origin, id, is_known, deadline_us, charge });
    }

    /// Whether a renewal may be acknowledged from memory now. Its lease must be held, and it must have
    /// arrived less than an election timeout ago. Another member may have been elected since its read-index
    /// round, and that leader adds only one election timeout to the TTL of a held lease.
    fn needs_no_entry(&self, cx: &Context, id: i64, deadline_us: u64) -> bool {
        let waited_us = cx.step.now_us().saturating_sub(cx.arrival_us(deadline_us));
        self.clock.is_held(id) && waited_us < cx.config.raft.election_timeout_us
    }

    /// Proposes the next batch. It runs after a step's reads, so that their renewals share an entry.
    #[inline(never)]
    pub(super) fn propose_renewals(
        &mut self,
        cx: &mut Context,
        proposals: &mut Proposals,
        reads: &mut ReadQueue,
        metrics: &mut Metrics,
    ) {
        if !cx.keeps_leases() {
            self.log.proposed_count = 0;
            while let Some(renewal) = self.log.pop() {
                retry(cx, reads, renewal);
            }
            return;
        }
        while self.log.proposed_count == 0
            && let Some(first) = self.log.renewals.front()
        {
            let is_ready = !first.is_known || self.needs_no_entry(cx, first.id, first.deadline_us);
            if !is_ready && cx.step.now_us() < first.deadline_us {
                break;
            }
            let first = self.log.pop().expect("checked above");
            match is_ready {
                true => self.respond(cx, reads, first, metrics),
                false => cx.fail(first.origin, Unavailable::TimedOut),
            }
        }
        let log = &mut self.log;
        if 0 < log.proposed_count || log.renewals.is_empty() || cx.step.is_wal_full() {
            return;
        }
        log.batch += 1;
        let (batch, count) = (log.batch, log.renewals.len().min(SLICE_UNITS as usize));
        let ids = log.renewals.range(..count).filter(|it| it.is_known).map(|it| it.id);
        let command = match can_hold(cx) {
            true => Command::LeaseAges {
                ages_ms: ids.map(|id| (id, self.clock.age_at_renewal_ms(id))).collect(),
            },
            false => Command::LeaseRenew { ids: ids.collect() },
        };
        // A proposal that is refused, as during a leader transfer, is made again in a later step.
        if proposals.propose_own(cx, &command, Waiter::Renewals { batch }) {
            log.proposed_count = count;
            if let Command::LeaseAges { ages_ms } = &command {
                self.clock.on_ages_appended(ages_ms);
                log.holds = ages_ms
                    .iter()
                    .filter(|(_, age_ms)| age_ms.is_none())
                    .map(|(id, _)| *id)
                    .collect();
            }
        }
    }

    pub fn on_renewals_applied(
        &mut self,
        cx: &mut Context,
        reads: &mut ReadQueue,
        batch: u64,
        metrics: &mut Metrics,
    ) {
        let renewals = self.log.take_batch(batch);
        if !renewals.is_empty() {
            std::mem::take(&mut self.log.holds)
                .into_iter()
                .for_each(|id| self.clock.on_hold_applied(id));
        }
        for renewal in renewals {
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
}

fn connection_of(origin: Origin) -> (CoreId, ConnectionId) {
    (origin.core, origin.connection)
}

/// Sends a keep-alive through a new read-index round, and so to the current leader.
fn retry(cx: &mut Context, reads: &mut ReadQueue, renewal: Renewal) {
    let Renewal { origin, id, deadline_us, charge, .. } = renewal;
    if deadline_us <= cx.step.now_us() {
        return cx.fail(origin, Unavailable::TimedOut);
    }
    // The caller was authorized when the keep-alive first arrived, so the retry runs as the member itself.
    let (call, identity) = (Call::LeaseKeepAlive { id }, Identity::Member);
    reads.arrive(Read { origin, call, identity, deadline_us, charge });
    cx.step.run_again();
}
