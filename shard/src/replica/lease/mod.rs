//! Renews and expires leases on the leader. A lease's keys and TTL are replicated state in the
//! store. Its deadline is kept in memory, on the leader's clock (`clock.rs`).
//!
//! Invariants:
//! - A new leader expires nothing until it has applied the first entry of its term and loaded the
//!   deadlines.
//! - An expiry is a log entry. Only the leader that decided on it may append it, and only in the
//!   same term.
//!
//! Source: docs/design/replication.md.

mod clock;
mod renewals;

use api::{AlarmType, ClusterVersion, Command, RevokeCause};
use clock::LeaseClock;
use engine::page::map::{PageError, PageMap};
use renewals::LeaseLog;

use super::auth::access::authorize;
use super::context::Context;
use super::read::queue::{Read, ReadQueue};
use super::repair::pages::Need;
use super::write::Writes;
use super::write::pending::Waiter;
use super::write::propose::encoded;
use crate::call::{Call, LeaseTimeToLive, Outcome};
use crate::limits::{EXPIRIES_IN_FLIGHT_MAX, EXPIRY_SCAN_US, LEASE_GRACE_TIMEOUTS};
use crate::metrics::{Metrics, Scalar};

#[derive(Debug, Default)]
pub(super) struct Leases {
    pub clock: LeaseClock,
    log: LeaseLog,
    /// A corrupt page prevented loading the deadlines. No read is served until they are loaded.
    is_stale: bool,
    next_scan_us: u64,
    /// The last scan left expired leases behind, because too many expiries were in flight.
    has_backlog: bool,
}

impl Leases {
    pub fn is_stale(&self) -> bool {
        self.is_stale
    }

    /// Whether this member has become the leader and can load the deadlines now.
    #[inline]
    pub fn is_takeover_due<M: PageMap>(&self, cx: &Context<M>) -> bool {
        cx.is_leader()
            && !cx.keeps_leases()
            && cx.has_applied_own_term()
            && cx.store.is_open()
            && !(self.is_stale && cx.page_repair.holds_pages())
    }

    /// Makes this leader responsible for the leases, if [`Leases::restart`] could load them.
    pub fn finish_takeover<M: PageMap>(&self, cx: &mut Context<M>) {
        if !self.is_stale {
            cx.lease_term = cx.term();
            cx.needs_step = true;
        }
    }

    /// Loads all deadlines from the lease records. Fails if a page is corrupt and there is no member
    /// to repair it from.
    pub fn restart<M: PageMap>(&mut self, cx: &mut Context<M>) -> Result<(), PageError> {
        let leases = cx.engine.lease_ages();
        self.is_stale = leases.is_err();
        match leases {
            Ok(leases) => {
                let ages =
                    leases.iter().map(|(lease, age_ms)| (lease.id, lease.ttl_s, age_ms * 1_000));
                let grace_us = LEASE_GRACE_TIMEOUTS * cx.config.raft.election_timeout_us;
                self.clock.restart(ages, cx.now_us, grace_us);
            }
            Err(corruption) if cx.has_peers() => {
                cx.await_page(&corruption, Need::Read);
                // The old deadlines belong to another store, and their IDs may be granted again.
                self.clock.clear();
            }
            Err(corruption) => return Err(corruption),
        }
        Ok(())
    }

    /// Extends the leases that a confirmed round renews. They count from now, however long their
    /// responses wait for entries to be applied.
    pub fn renew_confirmed<M: PageMap>(&mut self, cx: &Context<M>, reads: &[Read]) {
        if !cx.keeps_leases() || !cx.store.is_open() {
            return;
        }
        for read in reads {
            if let Call::LeaseKeepAlive { id } = read.call
                && matches!(authorize(cx, &read.identity, &read.call), Ok(Ok(())))
            {
                self.clock.renew(id, cx.now_us);
            }
        }
    }

    /// Renews a lease and returns the response. The TTL is 0 if the lease does not exist.
    pub fn renew<M: PageMap>(
        &mut self,
        cx: &Context<M>,
        id: i64,
        metrics: &mut Metrics,
    ) -> Outcome {
        let ttl_s = self.clock.renew(id, cx.now_us);
        metrics.add(Scalar::LeasesRenewed, u64::from(ttl_s.is_some()));
        Outcome::LeaseKeepAlive { revision: cx.engine.revision(), id, ttl_s: ttl_s.unwrap_or(0) }
    }

    pub fn time_to_live<M: PageMap>(
        &self,
        cx: &Context<M>,
        id: i64,
        lists_keys: bool,
    ) -> Result<LeaseTimeToLive, PageError> {
        let revision = cx.engine.revision();
        let Some((ttl_s, granted_ttl_s)) = self.clock.remaining_s(id, cx.now_us) else {
            return Ok(LeaseTimeToLive { revision, id, ttl_s: -1, ..LeaseTimeToLive::default() });
        };
        let mut keys = Vec::new();
        if lists_keys {
            cx.engine.lease_keys(id, &mut |key| keys.push(key.to_vec()))?;
        }
        Ok(LeaseTimeToLive { revision, id, ttl_s, granted_ttl_s, keys })
    }

    /// Proposes the renewals, clock ticks and expiries that are due.
    #[inline]
    pub fn run<M: PageMap>(
        &mut self,
        cx: &mut Context<M>,
        writes: &mut Writes,
        reads: &mut ReadQueue,
        metrics: &mut Metrics,
    ) {
        self.run_log(cx, &mut writes.proposals, reads, metrics);
        let has_capacity = || self.clock.revoking_count() <= EXPIRIES_IN_FLIGHT_MAX / 2;
        let is_due = self.next_scan_us <= cx.now_us || (self.has_backlog && has_capacity());
        if is_due && cx.is_settled_leader() {
            self.revoke_expired(cx, writes, reads);
        }
    }

    #[inline(never)]
    fn revoke_expired<M: PageMap>(
        &mut self,
        cx: &mut Context<M>,
        writes: &mut Writes,
        reads: &mut ReadQueue,
    ) {
        self.next_scan_us = cx.now_us + EXPIRY_SCAN_US;
        self.has_backlog = false;
        cx.needs_step |= reads.release_renewals();
        if cx.engine.alarms().iter().any(|(_, alarm)| *alarm == AlarmType::Corrupt) {
            // The alarm forbids all changes. The leases expire when it is disarmed.
            return;
        }
        let count_max = EXPIRIES_IN_FLIGHT_MAX.saturating_sub(self.clock.revoking_count());
        for lease in self.clock.take_expired(cx.now_us, count_max) {
            let revoke = Command::LeaseRevoke { id: lease, cause: RevokeCause::Expired };
            if writes.propose(cx, encoded(&revoke), Waiter::Expiry { lease }).is_err() {
                self.clock.put_back(lease);
            }
        }
        // After refused proposals the count is lower, so the next attempt waits for the next scan.
        self.has_backlog = EXPIRIES_IN_FLIGHT_MAX <= self.clock.revoking_count();
    }
}

/// Whether renewals and the passing of time are log entries, as they are from cluster version 2.
pub(super) fn is_time_replicated<M: PageMap>(cx: &Context<M>) -> bool {
    ClusterVersion::V2 <= cx.engine.cluster_version()
}
