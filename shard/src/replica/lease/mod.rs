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
//! Source: docs/design/leases.md.

mod clock;
pub(crate) mod listing;
mod releases;
mod renewals;
pub(super) mod unused;

use api::{AlarmType, Charge, Command, RevokeCause};
use clock::LeaseClock;
use engine::engine::Engine;
use engine::lease::{Lease, LeaseScan};
use engine::page::map::PageError;
use releases::Releases;
use renewals::LeaseLog;
use unused::UnusedLeases;

use super::access::authorize;
use super::read::queue::{Read, ReadQueue};
use super::state::context::Context;
use super::state::page_waits::Need;
use super::write::Writes;
use super::write::pending::Waiter;
use super::write::propose::{Proposals, encoded};
use super::write::ticks::TICK_INTERVAL_US;
use crate::call::{Call, LeaseTimeToLive, Outcome};
use crate::limits::{EXPIRIES_IN_FLIGHT_MAX, EXPIRY_SCAN_US};
use crate::metrics::{Metrics, Scalar};

/// The work of one slice of a load, or of the expiries that one step proposes. Each counts as served work.
/// It is also the most leases in one entry of renewals or releases, because one step applies the whole entry.
const SLICE_UNITS: u32 = 512;
const _: () = assert!(SLICE_UNITS as usize <= engine::limits::LEASE_RENEWALS_MAX);
/// One work unit loads this many deadlines, or frees `FREED_PER_UNIT` of those from before the load.
const LOADED_PER_UNIT: usize = 2;
const FREED_PER_UNIT: usize = 32;
/// The work of proposing an expiry, which checks its pages.
const EXPIRY_UNITS: u32 = 2;
/// An idle group advances its lease clock at least this many times in the TTL of each counting lease, but
/// at most once a second. For example, a TTL of an hour is rounded down to 2,048 s, and causes a tick
/// every 128 s.
const TICKS_PER_TTL: u64 = 16;

#[derive(Debug, Default)]
pub(super) struct Leases {
    pub clock: LeaseClock,
    pub unused: UnusedLeases,
    log: LeaseLog,
    releases: Releases,
    load: Option<Box<Load>>,
    next_scan_us: u64,
    /// The last scan left expired leases behind, because its slice was full.
    has_backlog: bool,
}

/// A load of the deadlines from the lease records. It runs in slices, and entries are applied and
/// reads served in between.
#[derive(Debug)]
struct Load {
    scan: LeaseScan,
    /// The term in which this member begins to expire leases once the load is complete. It is 0 if the
    /// load began while the member was not a leader that had applied an entry of its term.
    term: u64,
    /// The page that the load waits for.
    waiting: Option<PageError>,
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
        if load
            .waiting
            .is_some_and(|it| cx.page_waits.end_us(it.page.0, cx.step.now_us()).is_some())
        {
            return Ok(());
        }
        load.waiting = None;
        let units = cx.step.part_of(SLICE_UNITS);
        if !self.clock.free_forgotten(units as usize * FREED_PER_UNIT) {
            cx.step.on_served(units);
            cx.step.run_again();
            return Ok(());
        }
        let election_timeout_us = cx.config.raft.election_timeout_us;
        let mut count = 0;
        let mut sink = |lease: Lease, age_ms: Option<u64>| {
            count += 1;
            let age_us = age_ms.map(|age_ms| age_ms * 1_000);
            self.clock.load((lease.id, lease.ttl_s, age_us), election_timeout_us);
        };
        let count_max = units as usize * LOADED_PER_UNIT;
        let step = || cx.engine.lease_ages_step(&mut load.scan, count_max, &mut sink);
        let loaded = cx.engine.store().pager().without_blocking(step);
        cx.step.on_served(count / LOADED_PER_UNIT as u32);
        match loaded {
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
                cx.page_waits.begin(error.page.0, cx.step.now_us());
                load.waiting = Some(error);
            }
            Err(corruption) => return Err(corruption),
        }
        Ok(())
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
    fn renew(&mut self, engine: &Engine, now_us: u64, id: i64, metrics: &mut Metrics) -> Outcome {
        let ttl_s = self.clock.acknowledge(id, now_us);
        metrics.add(Scalar::LeasesRenewed, u64::from(ttl_s.is_some()));
        Outcome::LeaseKeepAlive { revision: engine.revision(), id, ttl_s: ttl_s.unwrap_or(0) }
    }

    pub fn time_to_live(
        &self,
        engine: &Engine,
        now_us: u64,
        id: i64,
    ) -> Result<LeaseTimeToLive, PageError> {
        let revision = engine.revision();
        let remaining_s = match self.clock.remaining_s(id, now_us) {
            // A load has begun since the call was admitted, and has not reached this lease. Report the
            // most that the lease can have left, from its stored TTL.
            None if self.is_loading() => engine.lease(id)?.map(|it| (it.ttl_s - 1, it.ttl_s)),
            // A standby reports the full TTL. Only its source knows the deadlines, and a promotion would
            // give each lease that much.
            Some((_, ttl_s)) if engine.is_standby() => Some((ttl_s, ttl_s)),
            known => known,
        };
        let Some((ttl_s, granted_ttl_s)) = remaining_s else {
            return Ok(LeaseTimeToLive { revision, id, ttl_s: -1, ..LeaseTimeToLive::default() });
        };
        Ok(LeaseTimeToLive { revision, id, ttl_s, granted_ttl_s, ..LeaseTimeToLive::default() })
    }

    /// Proposes the renewals, releases, clock ticks and expiries that are due.
    #[inline]
    pub fn run(
        &mut self,
        cx: &mut Context,
        writes: &mut Writes,
        reads: &mut ReadQueue,
        metrics: &mut Metrics,
    ) {
        let proposals = &mut writes.proposals;
        if !self.log.is_empty() {
            self.propose_renewals(cx, proposals, reads, metrics);
        }
        if cx.is_settled_leader() && !cx.engine.is_standby() {
            proposals.ticks.update(cx, self.clock.count());
            if 0 < self.clock.count() {
                self.releases.run(cx, &mut self.clock, proposals);
                if self.next_tick_us(cx, proposals) <= cx.step.now_us() && !cx.step.is_wal_full() {
                    proposals.append_tick(cx);
                }
            }
        } else {
            proposals.ticks.stop();
        }
        self.unused.run(cx, &mut writes.proposals);
        let is_due = self.next_scan_us <= cx.step.now_us() || self.can_reduce_backlog();
        if is_due && cx.is_settled_leader() && !writes.proposals.throttle.is_held_for_cut {
            self.revoke_expired(cx, writes, reads);
        }
    }

    /// When [`Leases::run`] next has work to do, if nothing else happens.
    pub fn next_due_us(&self, cx: &Context, proposals: &Proposals) -> u64 {
        if !self.log.is_empty() {
            0
        } else if cx.is_leader() && !cx.engine.is_standby() {
            self.clock.next_due_us().min(self.next_tick_us(cx, proposals))
        } else {
            u64::MAX
        }
    }

    /// When the leader must append a tick of the lease clock, if it appends no other entry first. Only
    /// counting leases need that clock, so an idle group whose leases are all held never ticks.
    #[inline]
    fn next_tick_us(&self, cx: &Context, proposals: &Proposals) -> u64 {
        let Some(ttl_s) = self.clock.shortest_counting_ttl_s() else { return u64::MAX };
        let interval_us = if can_hold(cx) { ttl_s * 1_000_000 / TICKS_PER_TTL } else { 0 };
        proposals.ticks.idle_due_us(interval_us.max(TICK_INTERVAL_US))
    }

    /// Whether the leader should propose more expiries without waiting for the next scan. It should if the
    /// last scan left expired leases behind, and another 256 fit within the 2,048 that may be in flight.
    #[inline]
    fn can_reduce_backlog(&self) -> bool {
        let slice = (SLICE_UNITS / EXPIRY_UNITS) as usize;
        self.has_backlog && self.clock.revoking_count() + slice <= EXPIRIES_IN_FLIGHT_MAX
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
        let in_flight = self.clock.revoking_count();
        let slice = cx.step.part_of(SLICE_UNITS / EXPIRY_UNITS) as usize;
        let count_max = slice.min(EXPIRIES_IN_FLIGHT_MAX.saturating_sub(in_flight));
        for lease in self.clock.take_expired(cx.step.now_us(), count_max) {
            cx.step.on_served(EXPIRY_UNITS);
            let revoke = Command::LeaseRevoke { id: lease, cause: RevokeCause::Expired };
            let waiter = Waiter::Expiry { lease };
            if writes.propose(cx, encoded(&revoke), waiter, Charge::default()).is_err() {
                self.clock.put_back(lease);
            }
        }
        // More expired leases may be left if this scan has proposed all `count_max`. A refused proposal
        // leaves the count lower, so the leader waits for the next scan instead of trying again at once.
        self.has_backlog = in_flight + count_max <= self.clock.revoking_count();
        cx.step.run_again_if(self.can_reduce_backlog());
    }
}

/// Whether the group's cluster version has held leases and long ticks.
#[inline]
fn can_hold(cx: &Context) -> bool {
    Command::LeaseAges { ages_ms: Vec::new() }.first_version() <= cx.engine.cluster_version()
}
