//! Renews and expires leases on the leader. A lease's keys and TTL are replicated state in the
//! store. Its deadline is kept in memory, on the leader's clock (`clock.rs`).
//!
//! Invariants:
//! - A new leader expires nothing until it has applied the first entry of its term and loaded the
//!   deadlines.
//! - While the deadlines are being loaded, only calls about leases wait.
//! - An expiry is a log entry. Only the leader that decided on it may append it, and only in the
//!   same term.
//!
//! Source: docs/design/replication.md.

mod clock;
mod renewals;

use std::ops::Range;

use api::{AlarmType, Charge, ClusterVersion, Command, RevokeCause};
use clock::LeaseClock;
use engine::engine::Engine;
use engine::lease::{Lease, LeaseScan};
use engine::page::map::PageError;
use net::etcd::proto::corestonepb::{GrantedLease, LeasesResponse};
use renewals::LeaseLog;

use super::auth::access::authorize;
use super::context::Context;
use super::read::queue::{Read, ReadQueue};
use super::repair::pages::Need;
use super::write::Writes;
use super::write::pending::Waiter;
use super::write::propose::encoded;
use crate::call::{AdminResponse, Call, LeaseQuery, LeaseTimeToLive, Outcome};
use crate::limits::{EXPIRIES_IN_FLIGHT_MAX, EXPIRY_SCAN_US, LEASE_GRACE_TIMEOUTS};
use crate::metrics::{Metrics, Scalar};

/// The deadlines that one step loads, which takes about a millisecond.
const LOADED_PER_STEP: usize = 4_096;
/// A load that waits for a page tries again after this long, in case its fetch was dropped.
const LOAD_RETRY_US: u64 = 250_000;

#[derive(Debug, Default)]
pub(super) struct Leases {
    pub clock: LeaseClock,
    log: LeaseLog,
    load: Option<Box<Load>>,
    next_scan_us: u64,
    /// The last scan left expired leases behind, because too many expiries were in flight.
    has_backlog: bool,
}

/// A load of the deadlines from the lease records. It runs in slices, and entries are applied and
/// reads served in between.
#[derive(Debug)]
struct Load {
    scan: LeaseScan,
    /// The term for which this member takes the leases over, or 0.
    term: u64,
    /// The page that it waits for, and when it tries again at the latest.
    waiting: Option<(PageError, u64)>,
}

impl Leases {
    /// Whether some leases are still missing from the clock.
    #[inline]
    pub fn is_loading(&self) -> bool {
        self.load.is_some()
    }

    /// Whether this member has become the leader and can begin to load the deadlines now.
    #[inline]
    pub fn is_takeover_due(&self, cx: &Context) -> bool {
        cx.is_leader()
            && !cx.keeps_leases()
            && cx.has_applied_own_term()
            && cx.store.is_open()
            && self.load.as_ref().is_none_or(|load| load.term != cx.term())
    }

    /// Begins to load all deadlines. A leader that has applied an entry of its term is responsible
    /// for the leases once that is done. Fails as [`Leases::continue_load`] does.
    pub fn restart(&mut self, cx: &mut Context) -> Result<(), PageError> {
        let term = if cx.is_leader() && cx.has_applied_own_term() { cx.term() } else { 0 };
        cx.on_lease_load_begun();
        self.clock.begin_load();
        self.load = Some(Box::new(Load { scan: LeaseScan::default(), term, waiting: None }));
        self.continue_load(cx)
    }

    /// Loads some more deadlines. Fails if a page is corrupt and there is no member to repair it from.
    #[cold]
    #[inline(never)]
    pub fn continue_load(&mut self, cx: &mut Context) -> Result<(), PageError> {
        let load = self.load.as_mut().expect("the caller checked");
        if load.waiting.is_some_and(|(_, retry_us)| cx.step.now_us() < retry_us) {
            return Ok(());
        }
        load.waiting = None;
        let grace_us = LEASE_GRACE_TIMEOUTS * cx.config.raft.election_timeout_us;
        let mut sink = |lease: Lease, age_ms: u64| {
            self.clock.load((lease.id, lease.ttl_s, age_ms * 1_000), grace_us);
        };
        let step = || cx.engine.lease_ages_step(&mut load.scan, LOADED_PER_STEP, &mut sink);
        match cx.engine.store().pager().without_blocking(step) {
            Ok(false) => cx.step.run_again(),
            Ok(true) => {
                cx.on_leases_loaded(load.term);
                self.load = None;
                self.clock.finish_load(cx.step.now_us());
                // The scan for expired leases also releases the calls that waited for the load.
                self.next_scan_us = 0;
                cx.step.run_again();
            }
            Err(error) if cx.await_page(&error, Need::Read) || cx.has_peers() => {
                load.waiting = Some((error, cx.step.now_us() + LOAD_RETRY_US));
            }
            Err(corruption) => return Err(corruption),
        }
        Ok(())
    }

    /// Lets a load continue if it waits for one of `pages`.
    pub fn resume(&mut self, pages: Range<u64>) {
        if let Some(load) = &mut self.load {
            load.waiting.take_if(|(error, _)| pages.contains(&error.page.0));
        }
    }

    /// Lists leases. During a load, this is `None` or the page that the load waits for.
    pub fn list(
        &self,
        engine: &Engine,
        query: &LeaseQuery,
    ) -> Result<Option<AdminResponse>, PageError> {
        if let Some(load) = &self.load {
            return load.waiting.map_or(Ok(None), |(error, _)| Err(error));
        }
        let granted = |(id, ttl_s)| GrantedLease { id, ttl_s };
        Ok(Some(match query {
            LeaseQuery::Ids => AdminResponse::LeaseIds {
                revision: engine.revision(),
                ids: self.clock.ids_by_deadline(),
            },
            LeaseQuery::Page(after) => {
                let mut rest = self.clock.ttls_after(*after);
                let leases = rest.by_ref().take(LeaseQuery::PAGE_SIZE).map(granted).collect();
                AdminResponse::LeaseTtls(LeasesResponse { leases, more: rest.next().is_some() })
            }
            LeaseQuery::Among(ids) => {
                let leases = self.clock.ttls_among(ids).map(granted).collect();
                AdminResponse::LeaseTtls(LeasesResponse { leases, more: false })
            }
        }))
    }

    /// Extends the leases that a confirmed round renews. They count from now, however long their
    /// responses wait for entries to be applied. If the caller's permissions depend on a page that is
    /// not in memory, the lease is extended anyway, because it must never expire early.
    pub fn renew_confirmed(&mut self, cx: &Context, reads: &[Read]) {
        if !cx.keeps_leases() || !cx.store.is_open() {
            return;
        }
        let pager = cx.engine.store().pager();
        for read in reads {
            if let Call::LeaseKeepAlive { id } = read.call
                && pager
                    .without_blocking(|| authorize(cx, &read.identity, &read.call))
                    .map_or_else(|error| !error.is_corruption(), |allowed| allowed.is_ok())
            {
                self.clock.renew(id, cx.step.now_us());
            }
        }
    }

    /// Renews a lease and returns the response. The TTL is 0 if the lease does not exist.
    pub fn renew(
        &mut self,
        engine: &Engine,
        now_us: u64,
        id: i64,
        metrics: &mut Metrics,
    ) -> Outcome {
        let ttl_s = self.clock.renew(id, now_us);
        metrics.add(Scalar::LeasesRenewed, u64::from(ttl_s.is_some()));
        Outcome::LeaseKeepAlive { revision: engine.revision(), id, ttl_s: ttl_s.unwrap_or(0) }
    }

    pub fn time_to_live(
        &self,
        engine: &Engine,
        now_us: u64,
        id: i64,
        lists_keys: bool,
    ) -> Result<LeaseTimeToLive, PageError> {
        let revision = engine.revision();
        let remaining_s = match self.clock.remaining_s(id, now_us) {
            // A load has begun since the call was admitted. No lease has more than its TTL left.
            None if self.is_loading() => engine.lease(id)?.map(|it| (it.ttl_s - 1, it.ttl_s)),
            // Only the source knows the deadlines, and a promotion gives each lease its full TTL.
            Some((_, ttl_s)) if engine.is_standby() => Some((ttl_s, ttl_s)),
            known => known,
        };
        let Some((ttl_s, granted_ttl_s)) = remaining_s else {
            return Ok(LeaseTimeToLive { revision, id, ttl_s: -1, ..LeaseTimeToLive::default() });
        };
        let mut keys = Vec::new();
        if lists_keys {
            engine.lease_keys(id, &mut |key| keys.push(key.to_vec()))?;
        }
        Ok(LeaseTimeToLive { revision, id, ttl_s, granted_ttl_s, keys })
    }

    /// Proposes the renewals, clock ticks and expiries that are due.
    #[inline]
    pub fn run(
        &mut self,
        cx: &mut Context,
        writes: &mut Writes,
        reads: &mut ReadQueue,
        metrics: &mut Metrics,
    ) {
        self.run_log(cx, &mut writes.proposals, reads, metrics);
        let has_capacity = || self.clock.revoking_count() <= EXPIRIES_IN_FLIGHT_MAX / 2;
        let is_due = self.next_scan_us <= cx.step.now_us() || (self.has_backlog && has_capacity());
        if is_due && cx.is_settled_leader() {
            self.revoke_expired(cx, writes, reads);
        }
    }

    #[inline(never)]
    fn revoke_expired(&mut self, cx: &mut Context, writes: &mut Writes, reads: &mut ReadQueue) {
        self.next_scan_us = cx.step.now_us() + EXPIRY_SCAN_US;
        self.has_backlog = false;
        cx.step.run_again_if(reads.release_renewals());
        if cx.engine.alarms().iter().any(|(_, alarm)| *alarm == AlarmType::Corrupt) {
            // The alarm forbids all changes. The leases expire when it is disarmed.
            return;
        }
        if cx.engine.is_importing() || cx.engine.is_standby() {
            // The deadlines are loaded again at the end of the restore, or at the promotion.
            return;
        }
        let count_max = EXPIRIES_IN_FLIGHT_MAX.saturating_sub(self.clock.revoking_count());
        for lease in self.clock.take_expired(cx.step.now_us(), count_max) {
            let revoke = Command::LeaseRevoke { id: lease, cause: RevokeCause::Expired };
            let waiter = Waiter::Expiry { lease };
            if writes.propose(cx, encoded(&revoke), waiter, Charge::default()).is_err() {
                self.clock.put_back(lease);
            }
        }
        // After refused proposals the count is lower, so the next attempt waits for the next scan.
        self.has_backlog = EXPIRIES_IN_FLIGHT_MAX <= self.clock.revoking_count();
    }
}

/// Whether renewals and the passing of time are log entries, as they are from cluster version 2.
pub(super) fn is_time_replicated(engine: &Engine) -> bool {
    ClusterVersion::V2 <= engine.cluster_version()
}
