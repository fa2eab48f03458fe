//! Executes client reads against the store. Any wait for a Raft read index is over by this point.
//!
//! Each pass of the event loop may do a limited amount of work, so a long read is spread over
//! several passes.
//!
//! Invariants:
//! - Every response comes from applied state, and the caller is authorized against that same state.
//! - Between passes, a read keeps its position as a revision and a key, never as a reference to a
//!   page.
//! - If the memory budget for responses is used up, a read waits instead of returning a shortened
//!   response. It holds no part of the budget while it waits.
//! - A read that hits a corrupt page waits for its repair, if there is a member to repair from.

use api::{Charge, OverBudget, Response, ResponseSize};
use engine::engine::Step;
use engine::mvcc::budget::WorkBudget;
use engine::page::map::{PageError, PageMap};

use super::backup::{BACKUPS_MAX, Backup};
use super::maintenance;
use super::queue::{Download, Read, ReadQueue, Running, Work};
use crate::call::{Call, HashKv, LeaseTimeToLive, Origin, Outcome, Unavailable};
use crate::limits::STEP_GATHERED_BYTES_MAX;
use crate::metrics::{Histogram, Metrics, Scalar, Series};
use crate::replica::auth::Authenticator;
use crate::replica::auth::access::{Identity, authorize, txn_of};
use crate::replica::context::Context;
use crate::replica::counters::count_operations;
use crate::replica::lease::{self, Leases};
use crate::replica::repair::pages::Need;
use crate::replica::write::forward::{ForwardedRequest, leader_request_of};
use crate::replica::write::propose::Proposals;

/// The engine work that a step's reads get in addition to what applying left over.
const READ_WORK_UNITS: u32 = 2_000;
/// Responses that are still being read may take a quarter of the memory budget.
const UNFINISHED_SHARE: usize = 4;
/// Listing this many leases, or keys of a lease, counts as one unit of work.
const LISTED_PER_UNIT: usize = 8;

/// The parts that executing a read may need, borrowed for one step.
pub(crate) struct Executor<'a, M> {
    pub cx: &'a mut Context<M>,
    pub queue: &'a mut ReadQueue,
    pub leases: &'a mut Leases,
    pub auth: &'a mut Authenticator,
    pub proposals: &'a mut Proposals,
}

/// What the reads of one step may still use.
struct Allowance {
    work: WorkBudget,
    /// The bytes that unfinished reads held before the step.
    held_bytes: usize,
    /// The bytes that new reads have collected in this step.
    new_bytes: usize,
    unfinished_bytes_max: usize,
}

impl Allowance {
    fn takes_new_reads(&self) -> bool {
        self.new_bytes < STEP_GATHERED_BYTES_MAX
    }

    fn is_memory_full(&self) -> bool {
        self.unfinished_bytes_max <= self.held_bytes + self.new_bytes
    }
}

/// Which slice of a read runs, which decides where the read is queued if it needs another.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Turn {
    First,
    RoundRobin,
    /// The read stays first in line.
    Exclusive,
}

impl<M: PageMap> Executor<'_, M> {
    #[inline(never)]
    pub fn run(&mut self, metrics: &mut Metrics) {
        let mut allowance = Allowance {
            work: WorkBudget::new(self.cx.work_units_left + READ_WORK_UNITS),
            held_bytes: self.queue.gathered_size_bytes(),
            new_bytes: 0,
            unfinished_bytes_max: self.queue.memory.limit_bytes() / UNFINISHED_SHARE,
        };
        if self.queue.has_parked() {
            self.resume_parked(&mut allowance, metrics);
        }
        for read in std::mem::take(&mut self.queue.local) {
            self.begin(read, &mut allowance, metrics);
        }
        while let Some((index, _)) = self.queue.confirmed.front()
            && *index <= self.cx.engine.applied_index()
        {
            let (_, reads) = self.queue.confirmed.pop_front().expect("checked above");
            for read in reads {
                self.begin_confirmed(read, &mut allowance, metrics);
            }
        }
        // While unfinished responses fill their share, only the oldest continues. The rest of the
        // budget is for responses that clients have yet to receive.
        let (turns, turn) = match allowance.is_memory_full() {
            true => (1, Turn::Exclusive),
            false => (self.queue.running.len(), Turn::RoundRobin),
        };
        for _ in 0..turns {
            if allowance.work.is_spent() {
                break;
            }
            let Some(running) = self.queue.running.pop_front() else { break };
            self.run_slice(running, &mut allowance, turn, metrics);
        }
        self.cx.needs_step |= !self.queue.running.is_empty();
    }

    fn resume_parked(&mut self, allowance: &mut Allowance, metrics: &mut Metrics) {
        while allowance.takes_new_reads()
            && let Some(running) = self.queue.unpark()
        {
            self.run_slice(running, allowance, Turn::First, metrics);
        }
        for running in self.queue.take_overdue_parked(self.cx.now_us) {
            self.fail(&running, Unavailable::TooManyRequests, metrics);
        }
    }

    /// Begins a read whose round is applied. A lease's time is known only to the leader, and only
    /// after it has loaded the deadlines.
    fn begin_confirmed(&mut self, read: Read, allowance: &mut Allowance, metrics: &mut Metrics) {
        match leader_request_of(&read.call).filter(|_| !self.cx.keeps_leases()) {
            None => self.begin(read, allowance, metrics),
            Some(_) if self.cx.is_leader() => {
                self.queue.arrived.push(read);
                self.cx.needs_step = true;
            }
            Some(request) => {
                let Read { origin, call, identity, deadline_us } = read;
                self.queue.count -= 1;
                if self.authorize(origin, &call, &identity) {
                    let forwarded = ForwardedRequest { origin, request, deadline_us };
                    self.proposals.forward_request(self.cx, forwarded);
                    self.cx.needs_step = true;
                }
            }
        }
    }

    /// Returns whether the caller may make this call, and sends it the refusal if not.
    fn authorize(&mut self, origin: Origin, call: &Call, identity: &Identity) -> bool {
        match authorize(self.cx, identity, call) {
            Ok(Ok(())) => return true,
            Ok(Err(reject)) => {
                self.queue.drop_backup(origin, call);
                self.cx.respond(origin, Outcome::Refused(reject));
            }
            Err(corruption) => {
                let why = self.cx.refusal_of(&corruption);
                self.queue.fail(self.cx, origin, call, why);
            }
        }
        false
    }

    fn begin(&mut self, read: Read, allowance: &mut Allowance, metrics: &mut Metrics) {
        if !allowance.takes_new_reads()
            && matches!(read.call, Call::Range(_) | Call::ReadTxn { .. })
        {
            // It needs no further round, so it begins with the local reads of the next step.
            return self.queue.local.push(read);
        }
        let Read { origin, call, identity, deadline_us } = read;
        // Authorizing a list of all leases takes as long as making it, so both wait for their turn.
        if !matches!(call, Call::LeaseLeases) && !self.authorize(origin, &call, &identity) {
            self.queue.count -= 1;
            return;
        }
        let engine = &self.cx.engine;
        let work = match call {
            Call::Range(range) => {
                metrics.add(Scalar::Ranges, 1);
                match engine.range_start(&range.request()) {
                    Ok(started) => Work::Range { read: Box::new(started) },
                    Err(reject) => {
                        metrics.observe_work(Series::range(false), 0);
                        return self.finish(origin, Outcome::Range(Err(reject)));
                    }
                }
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
            Call::Backup => match self.backup_of(origin) {
                Ok(download) => Work::Backup { download },
                Err(why) => return self.finish(origin, Outcome::Failed(why)),
            },
            Call::LeaseLeases => Work::LeaseLeases { identity },
            Call::LeaseTimeToLive { id, keys } => Work::LeaseTimeToLive { id, keys },
            Call::LeaseKeepAlive { id } => {
                return self.renew(id, Read { origin, call, identity, deadline_us }, metrics);
            }
            Call::Auth(call) => match self.auth.read(self.cx, origin, call) {
                Some(outcome) => return self.finish(origin, outcome),
                None => return self.queue.count -= 1,
            },
            Call::AlarmList { alarm } => {
                return self.finish(origin, maintenance::alarm_list(self.cx, alarm));
            }
            Call::MemberList { .. } => {
                return self.finish(origin, maintenance::member_list(self.cx));
            }
            Call::Health { .. } => return self.finish(origin, maintenance::health(self.cx, None)),
            Call::Propose { .. }
            | Call::Status
            | Call::Defragment
            | Call::Downgrade(_)
            | Call::Claimed(..)
            | Call::MemberChange(_)
            | Call::ClusterUpgrade
            | Call::MoveLeader { .. }
            | Call::WatchCreate(_)
            | Call::WatchCancel { .. }
            | Call::WatchProgress { .. }
            | Call::WatchCredit { .. }
            | Call::WatchStreamClosed
            | Call::Abandon
            | Call::AbandonAll => unreachable!("{call:?} is not a read"),
        };
        let running = Running::new(origin, work, self.cx.now_us, deadline_us);
        match running.work {
            // These lists are made in one slice, which waits until a step has budget left.
            Work::LeaseLeases { .. } | Work::LeaseTimeToLive { keys: true, .. } => {
                self.queue.running.push_back(running);
            }
            _ => self.run_slice(running, allowance, Turn::First, metrics),
        }
    }

    fn renew(&mut self, id: i64, read: Read, metrics: &mut Metrics) {
        if self.leases.clock.is_ending(id, self.cx.now_us) {
            // The lease's keys still exist, so it is too early to report it as gone.
            self.queue.renewals.push(read);
        } else if lease::is_time_replicated(self.cx) {
            self.queue.count -= 1;
            self.leases.queue_renewal(self.cx, read.origin, id, read.deadline_us);
        } else {
            let outcome = self.leases.renew(self.cx, id, metrics);
            self.finish(read.origin, outcome);
        }
    }

    /// The backup that this caller is downloading, or a new one.
    fn backup_of(&mut self, origin: Origin) -> Result<Box<Download>, Unavailable> {
        let queue = &mut *self.queue;
        if let Some(slot) = queue.backups.iter().position(|(caller, _)| *caller == origin) {
            return Ok(queue.backups.swap_remove(slot).1);
        }
        let is_backup = |running: &&Running| matches!(running.work, Work::Backup { .. });
        let waiting = queue.waiting.iter().map(|(_, running)| running);
        let active = queue.running.iter().chain(waiting).filter(is_backup).count();
        if BACKUPS_MAX <= active + queue.backups.len() {
            return Err(Unavailable::TooManyRequests);
        }
        match Backup::new(&self.cx.engine) {
            Ok(backup) => Ok(Box::new(Download { backup, started_us: self.cx.now_us })),
            Err(corruption) => Err(self.cx.refusal_of(&corruption)),
        }
    }

    /// Runs one slice of a read, and charges what it has collected to the memory budget.
    fn run_slice(
        &mut self,
        mut running: Running,
        allowance: &mut Allowance,
        turn: Turn,
        metrics: &mut Metrics,
    ) {
        let was_memory_full = allowance.is_memory_full();
        let known = self.size_in_advance(&running.work);
        if let Ok(Some(size)) = known
            && let Err(why) = running.admit(&self.queue.memory, size)
        {
            allowance.work.spend((size.items / LISTED_PER_UNIT) as u32);
            return self.on_over_budget(running, size, why, metrics);
        }
        let outcome = match known.and_then(|_| self.work(&mut running.work, &mut allowance.work)) {
            Ok(outcome) => outcome,
            Err(corruption) if self.cx.await_page(&corruption, Need::Read) => {
                return self.queue.waiting.push((corruption.page.0, running));
            }
            Err(corruption) => {
                let why = self.cx.refusal_of(&corruption);
                return self.fail(&running, why, metrics);
            }
        };
        let size = outcome.as_ref().map_or_else(|| running.work.gathered_size(), Outcome::size);
        if turn == Turn::First {
            allowance.new_bytes += size.bytes;
        }
        if let Err(why) = running.admit(&self.queue.memory, size) {
            return self.on_over_budget(running, size, why, metrics);
        }
        let Some(outcome) = outcome else {
            if turn == Turn::First && was_memory_full && 0 < running.charge.size_bytes() {
                // It holds no memory while it waits for the older reads.
                running.restart();
            }
            return match turn {
                Turn::Exclusive => self.queue.running.push_front(running),
                Turn::First | Turn::RoundRobin => self.queue.running.push_back(running),
            };
        };
        self.record(&running, &outcome, metrics);
        if let Work::Backup { download } = running.work
            && matches!(outcome, Outcome::Backup(Ok(_)))
            && !download.backup.is_complete()
        {
            self.queue.backups.push((running.origin, download));
        }
        self.queue.finish(self.cx, running.origin, outcome, running.charge);
    }

    /// The size of a response that is made in one slice, and so is charged before it is made.
    #[inline]
    fn size_in_advance(&self, work: &Work) -> Result<Option<ResponseSize>, PageError> {
        let Work::LeaseTimeToLive { id, keys: true } = work else { return Ok(None) };
        let mut size = ResponseSize::default();
        self.cx.engine.lease_keys(*id, &mut |key| size = size + LeaseTimeToLive::key_size(key))?;
        Ok(Some(size))
    }

    /// Does the work of one slice. Returns `None` if the read needs another.
    fn work(&self, work: &mut Work, budget: &mut WorkBudget) -> Result<Option<Outcome>, PageError> {
        let engine = &self.cx.engine;
        let outcome = match work {
            Work::Range { read } => match engine.range_step(read, budget)? {
                Ok(Step::More) => return Ok(None),
                Ok(Step::Done(response)) => Outcome::Range(Ok(response)),
                Err(reject) => Outcome::Range(Err(reject)),
            },
            Work::Txn { command, read } => {
                match engine.txn_read_step(&txn_of(command), read, budget)? {
                    Ok(Step::More) => return Ok(None),
                    Ok(Step::Done(response)) => Outcome::ReadTxn(Ok(response)),
                    Err(reject) => Outcome::ReadTxn(Err(reject)),
                }
            }
            Work::OpenTxn { txn } => match engine.open_txn_step(txn, budget)? {
                Ok(Step::More) => return Ok(None),
                Ok(Step::Done(response)) => Outcome::Applied(Response::Txn(response)),
                // A snapshot replaced the store: the transaction's writes are in it, but what it read is gone.
                Err(_) => Outcome::Failed(Unavailable::TimedOut),
            },
            Work::HashKv { read, is_whole } => match engine.hash_step(read, budget)? {
                Ok(Step::More) => return Ok(None),
                Ok(Step::Done(hash)) if *is_whole => {
                    Outcome::Hash { revision: hash.revision, hash: hash.hash }
                }
                Ok(Step::Done(hash)) => Outcome::HashKv(Ok(HashKv {
                    revision: hash.revision,
                    hash: hash.hash,
                    compact_revision: hash.compact_revision,
                    hash_revision: hash.hash_revision,
                })),
                Err(reject) => Outcome::HashKv(Err(reject)),
            },
            Work::LeaseTimeToLive { id, keys } => {
                let lease = self.leases.time_to_live(self.cx, *id, *keys)?;
                budget.spend((lease.keys.len() / LISTED_PER_UNIT) as u32);
                Outcome::LeaseTimeToLive(lease)
            }
            Work::LeaseLeases { identity } => {
                match authorize(self.cx, identity, &Call::LeaseLeases)? {
                    Ok(()) => {
                        let ids = self.leases.clock.ids_by_deadline();
                        budget.spend((ids.len() / LISTED_PER_UNIT) as u32);
                        Outcome::LeaseLeases { revision: engine.revision(), ids }
                    }
                    Err(reject) => Outcome::Refused(reject),
                }
            }
            Work::Backup { download } => match download.backup.step(engine, budget)? {
                Ok(Some(piece)) => Outcome::Backup(Ok(piece)),
                Ok(None) => return Ok(None),
                Err(reject) => Outcome::Backup(Err(reject)),
            },
        };
        Ok(Some(outcome))
    }

    /// Fails a read whose response does not fit the budget, or parks it if the client could not have
    /// requested less.
    #[cold]
    fn on_over_budget(
        &mut self,
        running: Running,
        size: ResponseSize,
        why: OverBudget,
        metrics: &mut Metrics,
    ) {
        let why = match (&running.work, why) {
            (Work::OpenTxn { .. }, _) => Unavailable::ResponseLost,
            (_, OverBudget::TooLarge) => Unavailable::ResponseTooLarge,
            (_, OverBudget::Busy) if size.is_large_list() => Unavailable::TooManyRequests,
            (_, OverBudget::Busy) => return self.queue.park(running, size),
        };
        self.fail(&running, why, metrics);
    }

    /// Counts and times a read that ends with `outcome`.
    #[inline]
    fn record(&self, running: &Running, outcome: &Outcome, metrics: &mut Metrics) {
        let (series, started_us) = match (&running.work, outcome) {
            (Work::Range { .. }, _) => {
                (Series::range(matches!(outcome, Outcome::Range(Ok(_)))), running.started_us)
            }
            (_, Outcome::ReadTxn(Ok(txn))) => return count_operations(txn, metrics),
            (_, Outcome::Hash { .. }) => (Histogram::Hash.into(), running.started_us),
            (_, Outcome::HashKv(Ok(_))) => (Histogram::HashKv.into(), running.started_us),
            (Work::Backup { download }, Outcome::Backup(Ok(_)))
                if download.backup.is_complete() =>
            {
                (Histogram::Backup.into(), download.started_us)
            }
            _ => return,
        };
        metrics.observe_work(series, self.cx.now_us - started_us);
    }

    fn fail(&mut self, running: &Running, why: Unavailable, metrics: &mut Metrics) {
        let outcome = Outcome::Failed(why);
        self.record(running, &outcome, metrics);
        self.finish(running.origin, outcome);
    }

    fn finish(&mut self, origin: Origin, outcome: Outcome) {
        self.queue.finish(self.cx, origin, outcome, Charge::default());
    }
}
