//! Begins the reads whose wait for a read index is over. It authorizes each, responds to a short one at
//! once, and turns any other into [`Work`] for `execute.rs`.
//!
//! Invariant: the store does not change while a batch of reads begins.

use api::Charge;
use engine::mvcc::read::point::{Found, Lookups};
use engine::page::map::PageError;
use engine::tree::PREFETCH_KEYS_MAX;

use super::allowance::{Allowance, Turn};
use super::backup::{Backup, start_export};
use super::execute::Executor;
use super::maintenance;
use super::queue::Read;
use super::range_stream::CHUNK_LIMIT_BYTES;
use super::usage::Measurement;
use super::waiting::Wait;
use super::work::{Running, Work};
use crate::call::errors::CUT_NOT_KEPT;
use crate::call::{AdminRead, Call, CutOutcome, InsightCall, Origin, Outcome, OwnedRange};
use crate::metrics::{Metrics, Scalar, Series};
use crate::replica::access::authorize;
use crate::replica::lease::listing::{KeyListing, Listing};
use crate::replica::membership::keyspaces;
use crate::replica::state::identity::Identity;
use crate::replica::state::waits::Line;
use crate::replica::write::forward::{ForwardedRequest, leader_request_of};

impl Executor<'_> {
    /// Begins `reads` in order. Their keys are searched a few at a time, because a get otherwise spends
    /// a third of its time waiting for memory.
    pub(super) fn begin_all(
        &mut self,
        reads: Vec<Read>,
        allowance: &mut Allowance,
        metrics: &mut Metrics,
    ) {
        allowance.begin_batch(&reads);
        let (mut reads, mut lookups) = (reads.into_iter(), Lookups::default());
        while 0 < reads.len() {
            let next = if allowance.takes_new_reads() { reads.as_slice() } else { &[] };
            let requests = next.iter().map(|read| match &read.call {
                Call::Range(range) => Some(range.request()),
                _ => None,
            });
            self.cx.engine.look_up(requests, &mut lookups);
            for (place, read) in reads.by_ref().take(PREFETCH_KEYS_MAX).enumerate() {
                self.begin(read, None, lookups.get(place), allowance, metrics);
            }
        }
    }

    /// Authorizes a read and runs its first slice. `wait` is set if an earlier attempt missed a page.
    #[inline(always)]
    pub(super) fn begin(
        &mut self,
        read: Read,
        wait: Option<Box<Wait>>,
        found: Option<Found<'_>>,
        allowance: &mut Allowance,
        metrics: &mut Metrics,
    ) {
        if allowance.postpones(&read.call) {
            // It needs no further round, so it begins with the local reads of the next step.
            return self.queue.local.push(read);
        }
        // A lease's time is known only to the leader, and only after it has loaded the deadlines.
        let for_leader = leader_request_of(&read.call).filter(|_| !self.cx.keeps_leases());
        if for_leader.is_some() && self.cx.is_leader() {
            return self.queue.renewals.push(read);
        }
        match self.authorize(&read) {
            Ok(true) => {}
            Ok(false) => return,
            Err(error) => return self.defer(read, wait, &error, metrics),
        }
        if let Some(request) = for_leader {
            let Read { origin, deadline_us, charge, .. } = read;
            self.queue.count -= 1;
            let forwarded =
                ForwardedRequest { origin, request, caller: Identity::Member, deadline_us, charge };
            self.proposals.forward_request(self.cx, forwarded);
            return self.cx.step.run_again();
        }
        let mut wait = wait;
        if wait.is_none() && self.cx.waits.is_notable(read.deadline_us) {
            wait = Some(Wait::after(self.cx.waits_in(Line::Reads, read.deadline_us)));
        }
        let is_served = match &read.call {
            Call::Range(range) => self.try_get(read.origin, range, found, allowance, metrics),
            _ => Ok(false),
        };
        if !matches!(is_served, Ok(true)) {
            self.begin_work(read, wait, is_served.err(), allowance, metrics);
        } else if let Some(mut wait) = wait {
            self.cx.explain(read.origin, read.deadline_us, wait.end(self.cx.step.now_us()));
        }
    }

    /// Counts a range, and serves it if it is a plain get. Returns whether it did.
    #[inline]
    fn try_get(
        &mut self,
        origin: Origin,
        range: &OwnedRange,
        found: Option<Found<'_>>,
        allowance: &mut Allowance,
        metrics: &mut Metrics,
    ) -> Result<bool, PageError> {
        metrics.add(Scalar::Ranges, 1);
        let response = self.cx.engine.point_read(&range.request(), found, &mut allowance.work)?;
        let Some(response) = response else { return Ok(false) };
        let (size, mut charge) = (response.kvs.size(), Charge::default());
        // Without the memory, it becomes a range read, which can wait.
        if self.queue.memory.admit(&mut charge, size).is_err() {
            return Ok(false);
        }
        allowance.new_bytes += size.bytes;
        metrics.observe_work(Series::range(true), 0);
        self.queue.finish(self.cx, origin, Outcome::Range(Ok(response)), charge);
        Ok(true)
    }

    /// Returns whether the caller may make this call, and ends the read with the refusal if not.
    fn authorize(&mut self, read: &Read) -> Result<bool, PageError> {
        let Err(reject) = authorize(self.cx, &read.identity, &read.call)? else { return Ok(true) };
        self.queue.drop_backup(read.origin, &read.call);
        self.finish(read.origin, Outcome::Refused(reject));
        Ok(false)
    }

    /// Lets a read that cannot begin without the page of `error` wait for it.
    #[cold]
    fn defer(
        &mut self,
        Read { origin, call, identity, deadline_us, charge }: Read,
        wait: Option<Box<Wait>>,
        error: &PageError,
        metrics: &mut Metrics,
    ) {
        let work = Work::Deferred { call: Box::new(call) };
        let running =
            Running::new((origin, identity, charge), work, self.cx.step.now_us(), deadline_us);
        self.await_page(Running { wait, ..running }, error, metrics);
    }

    /// Begins an authorized read. `missed` is the page that it has already missed as a get.
    #[inline(never)]
    fn begin_work(
        &mut self,
        Read { origin, call, identity, deadline_us, charge }: Read,
        wait: Option<Box<Wait>>,
        missed: Option<PageError>,
        allowance: &mut Allowance,
        metrics: &mut Metrics,
    ) {
        let engine = &self.cx.engine;
        let work = match call {
            Call::Range(range) => match engine.range_start(&range.request()) {
                Ok(started) => {
                    let mut read = Box::new(started);
                    if range.is_streamed() {
                        read.cut_into_chunks(CHUNK_LIMIT_BYTES);
                    } else if let Some(level) = range.level() {
                        read.list(level);
                    }
                    Work::Range { read, stream: None }
                }
                Err(reject) => {
                    metrics.observe_work(Series::range(false), 0);
                    return self.finish(origin, Outcome::Range(Err(reject)));
                }
            },
            Call::NextChunk(cursor) => {
                return self.continue_stream(origin, *cursor, deadline_us, metrics);
            }
            Call::ReadTxn { command, .. } => {
                metrics.add(Scalar::Txns, 1);
                Work::Txn { command, read: Box::new(engine.txn_read_start()) }
            }
            Call::Hash | Call::HashKv { .. } => {
                let revision = if let Call::HashKv { revision } = call { revision } else { 0 };
                let is_whole = matches!(call, Call::Hash);
                match engine.hash_start(revision) {
                    Ok(started) => Work::HashKv { read: Box::new(started), is_whole },
                    Err(reject) => return self.finish(origin, Outcome::HashKv(Err(reject))),
                }
            }
            Call::Backup { cut } if cut != 0 && !self.queue.kept.has(cut) => {
                return self
                    .finish(origin, Outcome::Cut(Box::new(CutOutcome::Failed(CUT_NOT_KEPT))));
            }
            Call::Backup { cut } => match self.backup_of(origin, cut, &identity) {
                Ok(Some(backup)) => Work::Backup { backup },
                Ok(None) => {
                    return self.queue.await_slot(Read {
                        origin,
                        call,
                        identity,
                        deadline_us,
                        charge,
                    });
                }
                Err(error) => {
                    let read = Read { origin, call, identity, deadline_us, charge };
                    return self.defer(read, wait, &error, metrics);
                }
            },
            Call::Insight(_) if self.queue.usage_permit.free_count() == 0 => {
                return self.queue.await_slot(Read { origin, call, identity, deadline_us, charge });
            }
            Call::Insight(call) => {
                let InsightCall::Usage { options, .. } = *call else {
                    unreachable!("{call:?} is not a read")
                };
                match Measurement::begin(self.cx, &identity, options, &self.queue.usage_permit) {
                    Ok(measurement) => Work::Usage(Box::new(measurement)),
                    Err(reject) => return self.finish(origin, Outcome::Refused(reject)),
                }
            }
            Call::Admin(AdminRead::Leases(query)) => Work::Leases(Box::new(Listing::new(query))),
            Call::LeaseTimeToLive { id, keys } => {
                let lease =
                    match self.leases.time_to_live(&self.cx.engine, self.cx.step.now_us(), id) {
                        Ok(lease) => lease,
                        Err(error) => {
                            let read = Read { origin, call, identity, deadline_us, charge };
                            return self.defer(read, wait, &error, metrics);
                        }
                    };
                if !keys || lease.ttl_s < 0 {
                    return self.finish(origin, Outcome::LeaseTimeToLive(Box::new(lease)));
                }
                Work::LeaseKeys(Box::new(KeyListing::new(lease, engine.lease_keys_start(id))))
            }
            Call::LeaseKeepAlive { id } => {
                return self.renew(
                    id,
                    Read { origin, call, identity, deadline_us, charge },
                    metrics,
                );
            }
            Call::Auth(call) => match self.auth.read(self.cx, origin, call) {
                Some(outcome) => {
                    allowance.new_bytes += outcome.listing_bytes();
                    return self.finish(origin, outcome);
                }
                None => return self.queue.count -= 1,
            },
            Call::Admin(AdminRead::Alarms(alarm)) => {
                return self.finish(origin, maintenance::alarm_list(self.cx, alarm));
            }
            Call::Admin(AdminRead::Members { .. }) => {
                return self.finish(origin, maintenance::member_list(&self.cx.members));
            }
            Call::Keyspace(_) => {
                return self.finish(origin, keyspaces::list(&self.cx.config, &self.cx.engine));
            }
            Call::Health { serializable, .. } => {
                let health = maintenance::health_after_read(self.cx, serializable);
                return self.finish(origin, health);
            }
            Call::Propose { .. }
            | Call::Status
            | Call::Defragment
            | Call::Standby(_)
            | Call::Cut(_)
            | Call::Downgrade(_)
            | Call::Claimed(..)
            | Call::Observed(_)
            | Call::MemberChange(_)
            | Call::ClusterUpgrade
            | Call::MoveLeader { .. }
            | Call::WatchCreate(_)
            | Call::WatchCancel { .. }
            | Call::WatchProgress(_)
            | Call::WatchCredit { .. }
            | Call::WatchStreamClosed
            | Call::Withdraw
            | Call::Abandon
            | Call::AbandonAll => unreachable!("{call:?} is not a read"),
        };
        let mut running =
            Running::new((origin, identity, charge), work, self.cx.step.now_us(), deadline_us);
        running.wait = wait;
        running.wait.iter_mut().for_each(|wait| wait.on_advanced());
        // A get that missed a page waits for it as a range read.
        if let Some(error) = missed {
            allowance.work.spend(1);
            running.charge_work();
            return self.await_page(running, &error, metrics);
        }
        match running.work {
            // A call that names its leases is made in one slice, which waits until a step has budget left.
            Work::Leases(_) => self.queue.running.push_back(running),
            _ => self.run_slice(running, allowance, Turn::First, metrics),
        }
    }

    fn renew(&mut self, id: i64, read: Read, metrics: &mut Metrics) {
        if self.leases.clock.is_ending(id, self.cx.step.now_us()) {
            // The lease's keys still exist, so it is too early to report it as gone.
            self.queue.renewals.push(read);
        } else {
            self.queue.count -= 1;
            self.leases.begin_renewal(self.cx, id, read, metrics);
        }
    }

    /// The backup that this caller is downloading, the one kept at `cut`, or a new one. `None` if there are too many.
    fn backup_of(
        &mut self,
        origin: Origin,
        cut: u64,
        identity: &Identity,
    ) -> Result<Option<Box<Backup>>, PageError> {
        let queue = &mut *self.queue;
        if let Some(slot) = queue.backups.iter().position(|(caller, _)| *caller == origin) {
            return Ok(Some(queue.backups.swap_remove(slot).1));
        }
        if queue.free_backups() == 0 {
            return Ok(None);
        }
        let (engine, now_us) = (&self.cx.engine, self.cx.step.now_us());
        let begun = match queue.kept.take(cut) {
            Some(kept) => kept,
            None => (
                start_export(&self.cx.config, engine, queue.backup_count())?,
                self.pins.add(engine.revision(), engine.in_use_size_bytes(), now_us),
            ),
        };
        let mut backup = Backup::new(begun, cut, &mut queue.digests, now_us, identity.clone());
        backup.may_be_behind =
            queue.unconfirmed_backups.iter().any(|(caller, _)| *caller == origin);
        Ok(Some(Box::new(backup)))
    }
}
