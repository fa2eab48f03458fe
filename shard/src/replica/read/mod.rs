//! Reads: the read-index round they wait for, then the store, in slices.
//!
//! Invariants: a read joins only a round that begins after it arrived (one a step for all); it is
//! answered from a state that contains the round's index; a serializable one waits for no
//! round, nor for reads that do; a read that outlives a step holds a revision and a key, never a
//! page. Every answer comes from the published state. One that meets a broken page waits for it
//! where it can be mended.
//! Source: replication.md, Reads and leases 1 and 2; Raft thesis section 6.4.

pub(crate) mod backup;
pub(crate) mod cancel;
pub(crate) mod maintenance;
mod memory;
pub(crate) mod queue;

use api::{AlarmType, Charge, Command, Response, ResponseSize, TxnRequest};
use backup::{BACKUPS_MAX, Backup};
use engine::command;
use engine::engine::Step;
use engine::mvcc::budget::WorkBudget;
use engine::page::map::{Corruption, PageMap};
use queue::{Read, Running, Work};
use raft::Role;

use super::Replica;
use super::auth::Identity;
use super::repair::pages::Need;
use super::write::forward::question_of;
use crate::call::{
    AuthCall, Call, HashKv, HealthReport, LeaseTimeToLive, Origin, Outcome, Unavailable,
};
use crate::limits::{READS_LOCAL_RESERVED, READS_MAX, STEP_GATHERED_BYTES_MAX};
use crate::metrics::{Metrics, Scalar};

/// Units of engine work that the reads of a step get besides what apply left over.
const READ_WORK_UNITS: u32 = 2_000;

/// This share of the memory for answers is for those that are still being read: a quarter.
const GATHERING_SHARE: usize = 4;

/// Keys of a lease, or leases, that are listed for a unit.
const LISTED_PER_UNIT: usize = 8;

/// What the reads of one step may still do.
struct ReadStep {
    budget: WorkBudget,
    /// Bytes that reads had gathered before the step.
    held_bytes: usize,
    /// Bytes that reads gathered in their first slices in this step.
    new_bytes: usize,
    /// The share of the memory for responses that are still being read.
    gathering_bytes_max: usize,
}

impl ReadStep {
    fn takes_new_reads(&self) -> bool {
        self.new_bytes < STEP_GATHERED_BYTES_MAX
    }

    fn is_gathering_full(&self) -> bool {
        self.gathering_bytes_max <= self.held_bytes + self.new_bytes
    }
}

/// Which slice of a read runs, which decides what becomes of the read if it needs another.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Turn {
    First,
    RoundRobin,
    /// The read stays first in line.
    Exclusive,
}

impl<M: PageMap> Replica<M> {
    pub(crate) fn on_read(&mut self, origin: Origin, call: Call, identity: Identity) {
        if let Call::Health { serializable, skip_read_on: Some(alarms) } = &call
            && self.is_ill(!serializable, alarms)
        {
            return self.answer(origin, Outcome::Health(self.health(None)));
        }
        let is_local = match &call {
            Call::Range(range) => range.is_serializable(),
            Call::ReadTxn { serializable, .. } | Call::Health { serializable, .. } => *serializable,
            Call::MemberList { serializable } => *serializable,
            Call::LeaseLeases | Call::Hash | Call::HashKv { .. } | Call::Backup => true,
            Call::Auth(AuthCall::Status) => true,
            _ => false,
        };
        let count_max = READS_MAX - if is_local { 0 } else { READS_LOCAL_RESERVED };
        if count_max <= self.reads.count {
            return self.fail_call(origin, &call, Unavailable::TooManyRequests);
        }
        let deadline_us = self.now_us + self.request_timeout_us();
        if is_local {
            self.reads.count += 1;
            return self.reads.local.push(Read { origin, call, identity, deadline_us });
        }
        match question_of(&call) {
            Some(question) if !self.is_leader() && !self.asks_callers() => {
                self.ask_leader(origin, question, deadline_us);
            }
            _ => self.reads.arrive(origin, call, identity, deadline_us),
        }
    }

    /// Whether a caller may have the answer; if not, it is told so.
    fn allow(&mut self, origin: Origin, call: &Call, identity: &Identity) -> bool {
        match self.authorize(identity, call) {
            Ok(Ok(())) => return true,
            Ok(Err(reject)) => self.refuse(origin, call, reject),
            Err(corruption) => {
                let why = self.refusal_of(&corruption);
                self.fail_call(origin, call, why);
            }
        }
        false
    }

    /// Reads that wait for a leader, a round or an entry for too long.
    pub(crate) fn fail_overdue_reads(&mut self) {
        if self.reads.count == self.reads.running.len() + self.reads.waiting.len() {
            return;
        }
        let overdue = self.reads.take_overdue(self.now_us);
        if !overdue.is_empty() {
            self.figures.count(Scalar::SlowReadIndexes);
        }
        for read in overdue {
            self.fail_call(read.origin, &read.call, Unavailable::TimedOut);
        }
    }

    /// A broken page could not be mended: what needs it is refused.
    pub(crate) fn refuse_reads_of(&mut self, page: u64, why: Unavailable) {
        for running in self.reads.take_waiting(page) {
            self.finish(running.origin, Outcome::Failed(why));
        }
    }

    /// One round for everything that arrived.
    pub(crate) fn start_read_round(&mut self) {
        if !self.reads.arrived.is_empty() {
            self.ask_for_read_index();
        }
    }

    #[inline(never)]
    fn ask_for_read_index(&mut self) {
        let soft = self.raft.soft_state();
        if soft.leader.is_none() {
            // Without a leader they wait for one: clients see a pause, not an error.
            return;
        }
        let mut reads = std::mem::take(&mut self.reads.arrived);
        // Where callers are asked who they are, the rules have to be today's before the leader is asked.
        if soft.role != Role::Leader && !self.asks_callers() {
            for read in reads.extract_if(.., |read| question_of(&read.call).is_some()) {
                self.reads.count -= 1;
                let question = question_of(&read.call).expect("just asked");
                self.ask_leader(read.origin, question, read.deadline_us);
            }
            if reads.is_empty() {
                return;
            }
        }
        self.reads.next_context += 1;
        let context = self.reads.next_context;
        match self.raft.read_index(context) {
            Ok(()) => self.reads.rounds.push_back((context, reads)),
            Err(_) => {
                self.figures.count(Scalar::ReadIndexesFailed);
                self.reads.count -= reads.len();
                for read in reads {
                    self.fail_call(read.origin, &read.call, Unavailable::NoLeader);
                }
            }
        }
    }

    /// A round is confirmed. What it renews lives on from now, however long the answer has to wait for what
    /// is still to be applied.
    pub(crate) fn on_round_confirmed(&mut self, context: u64, index: u64) {
        self.reads.confirm(context, index);
        if !self.keeps_leases() || self.is_store_away() {
            return;
        }
        let (_, reads) = self.reads.confirmed.back().expect("just confirmed");
        for read in reads {
            if let Call::LeaseKeepAlive { id } = read.call
                && matches!(self.authorize(&read.identity, &read.call), Ok(Ok(())))
            {
                // Whether there is such a lease, the answer says.
                self.leases.renew(id, self.now_us);
            }
        }
    }

    /// Whether it is for this member to say when leases end.
    pub(crate) fn keeps_leases(&self) -> bool {
        self.is_leader() && self.lease_term == self.raft.soft_state().term.0
    }

    /// A lease's time is told by who leads, and not before it keeps the leases.
    fn may_answer(&self, call: &Call) -> bool {
        question_of(call).is_none() || self.keeps_leases()
    }

    /// Health answers its failure instead of failing.
    pub(crate) fn fail_call(&mut self, origin: Origin, call: &Call, why: Unavailable) {
        self.reads.drop_backup(origin, call);
        if let Call::Health { .. } = call {
            let report = self.health(Some(why));
            return self.answer(origin, Outcome::Health(report));
        }
        self.fail(origin, why);
    }

    /// Answers what can be answered, within a budget.
    pub(crate) fn run_reads(&mut self, metrics: &mut Metrics) {
        if !self.reads.has_nothing_to_execute() {
            self.answer_reads(metrics);
        }
    }

    #[inline(never)]
    fn answer_reads(&mut self, metrics: &mut Metrics) {
        let mut step = ReadStep {
            budget: WorkBudget::new(self.work_units_left + READ_WORK_UNITS),
            held_bytes: self.reads.gathered_size_bytes(),
            new_bytes: 0,
            gathering_bytes_max: self.reads.memory.limit_bytes() / GATHERING_SHARE,
        };
        if self.reads.has_parked() {
            while step.takes_new_reads()
                && let Some(running) = self.reads.unpark()
            {
                self.run_work(running, &mut step, Turn::First);
            }
            self.fail_overdue_parked();
        }
        let applied_index = self.engine.applied_index();
        for read in std::mem::take(&mut self.reads.local) {
            self.begin_read(read, &mut step, metrics);
        }
        while let Some((index, _)) = self.reads.confirmed.front() {
            if applied_index < *index {
                break;
            }
            let (_, reads) = self.reads.confirmed.pop_front().expect("checked above");
            for read in reads {
                if self.may_answer(&read.call) {
                    self.begin_read(read, &mut step, metrics);
                } else if let Some(question) = question_of(&read.call)
                    && !self.is_leader()
                {
                    self.reads.count -= 1;
                    if self.allow(read.origin, &read.call, &read.identity) {
                        self.ask_leader(read.origin, question, read.deadline_us);
                        self.needs_step = true;
                    }
                } else {
                    self.reads.arrived.push(read);
                    self.needs_step |= self.is_leader();
                }
            }
        }
        // While the answers under way fill their share of the budget, only the oldest goes on: the rest is for
        // those that clients have yet to take.
        let is_full = step.is_gathering_full();
        let mut turns = if is_full { 1 } else { self.reads.running.len() };
        while 0 < turns && !step.budget.is_spent() {
            turns -= 1;
            let Some(running) = self.reads.running.pop_front() else { break };
            self.run_work(
                running,
                &mut step,
                if is_full { Turn::Exclusive } else { Turn::RoundRobin },
            );
        }
        if !self.reads.running.is_empty() {
            self.needs_step = true;
        }
    }

    fn begin_read(&mut self, read: Read, step: &mut ReadStep, metrics: &mut Metrics) {
        if !step.takes_new_reads() && matches!(read.call, Call::Range(_) | Call::ReadTxn { .. }) {
            // It needs no further round, so it begins with the local reads of the next step.
            return self.reads.local.push(read);
        }
        let Read { origin, call, identity, deadline_us } = read;
        if let Call::LeaseLeases = call {
            // A long list is made at once: it has its turn where the step has not done enough.
            let work = Work::LeaseLeases { identity };
            return self.reads.running.push_back(Running::new(origin, work, deadline_us));
        }
        if !self.allow(origin, &call, &identity) {
            self.reads.count -= 1;
            return;
        }
        if let Call::LeaseKeepAlive { id } = call
            && self.leases.is_ending(id, self.now_us)
        {
            // Its keys are there still: that it is gone would be too early a word.
            return self.reads.renewals.push(Read { origin, call, identity, deadline_us });
        }
        let work = match call {
            Call::LeaseKeepAlive { id } if self.has_lease_log() => {
                self.reads.count -= 1;
                return self.queue_renewal(origin, id, deadline_us);
            }
            Call::Range(request) => {
                metrics.add(Scalar::Ranges, 1);
                match self.engine.range_start(&request.request()) {
                    Ok(started) => Work::Range { read: Box::new(started) },
                    Err(reject) => return self.finish(origin, Outcome::Range(Err(reject))),
                }
            }
            Call::ReadTxn { command, .. } => {
                metrics.add(Scalar::Txns, 1);
                Work::Txn { command, read: Box::new(self.engine.txn_read_start()) }
            }
            Call::HashKv { revision } => match self.engine.hash_start(revision) {
                Ok(started) => Work::HashKv { read: Box::new(started), is_whole: false },
                Err(reject) => return self.finish(origin, Outcome::HashKv(Err(reject))),
            },
            Call::Hash => match self.engine.hash_start(0) {
                Ok(started) => Work::HashKv { read: Box::new(started), is_whole: true },
                Err(reject) => return self.finish(origin, Outcome::HashKv(Err(reject))),
            },
            Call::LeaseTimeToLive { id, keys } => Work::LeaseTimeToLive { id, keys },
            Call::Backup => match self.backup_of(origin) {
                Ok(backup) => Work::Backup { backup },
                Err(why) => return self.finish(origin, Outcome::Failed(why)),
            },
            Call::Auth(call) => match self.auth_read(origin, call) {
                Some(outcome) => return self.finish(origin, outcome),
                None => {
                    self.reads.count -= 1;
                    return;
                }
            },
            other => {
                let outcome = self.small_read(other, metrics);
                return self.finish(origin, outcome);
            }
        };
        let running = Running::new(origin, work, deadline_us);
        if let Work::LeaseTimeToLive { keys: true, .. } = running.work {
            // As above.
            return self.reads.running.push_back(running);
        }
        self.run_work(running, step, Turn::First);
    }

    /// The backup that the caller is to get more of, or a new one.
    fn backup_of(&mut self, origin: Origin) -> Result<Box<Backup>, Unavailable> {
        let begun = &mut self.reads.backups;
        if let Some(slot) = begun.iter().position(|(asker, _)| *asker == origin) {
            return Ok(begun.swap_remove(slot).1);
        }
        let is_backup = |running: &&Running| matches!(running.work, Work::Backup { .. });
        let waiting = self.reads.waiting.iter().map(|(_, running)| running);
        let at_work = self.reads.running.iter().chain(waiting).filter(is_backup).count();
        if BACKUPS_MAX <= at_work + self.reads.backups.len() {
            return Err(Unavailable::TooManyRequests);
        }
        match Backup::new(&self.engine, &self.config.server_version) {
            Ok(backup) => Ok(Box::new(backup)),
            Err(corruption) => Err(self.refusal_of(&corruption)),
        }
    }

    /// One slice of a read.
    fn run_work(&mut self, mut running: Running, step: &mut ReadStep, turn: Turn) {
        let memory_is_short = step.is_gathering_full();
        // The keys of a lease are listed in one go, so they are charged beforehand.
        let known = self.size_in_advance(&running.work);
        if let Ok(Some(size)) = known
            && let Err(why) = running.admit(&self.reads.memory, size)
        {
            step.budget.spend((size.items / LISTED_PER_UNIT) as u32);
            return self.on_over_budget(running, size, why);
        }
        let outcome = match known.and_then(|_| self.work_slice(&mut running.work, &mut step.budget))
        {
            Ok(outcome) => outcome,
            Err(corruption) if self.on_broken_page(&corruption, Need::Read) => {
                return self.reads.waiting.push((corruption.page.0, running));
            }
            Err(corruption) => {
                let why = self.refusal_of(&corruption);
                return self.finish(running.origin, Outcome::Failed(why));
            }
        };
        let size = outcome.as_ref().map_or_else(|| running.work.gathered_size(), Outcome::size);
        if turn == Turn::First {
            step.new_bytes += size.bytes;
        }
        if let Err(why) = running.admit(&self.reads.memory, size) {
            return self.on_over_budget(running, size, why);
        }
        let Some(outcome) = outcome else {
            if turn == Turn::First && memory_is_short && 0 < running.charge.size_bytes() {
                // It holds nothing while it waits for the older lists.
                running.restart();
            }
            return match turn {
                Turn::Exclusive => self.reads.running.push_front(running),
                Turn::First | Turn::RoundRobin => self.reads.running.push_back(running),
            };
        };
        let is_piece = matches!(outcome, Outcome::Backup(Ok(_)));
        if let Work::Backup { backup } = running.work
            && is_piece
            && !backup.is_complete()
        {
            self.reads.backups.push((running.origin, backup));
        }
        self.finish_charged(running.origin, outcome, running.charge);
    }

    /// The size of a response that is not gathered in slices.
    #[inline]
    fn size_in_advance(&self, work: &Work) -> Result<Option<ResponseSize>, Corruption> {
        let Work::LeaseTimeToLive { id, keys: true } = work else { return Ok(None) };
        let mut size = ResponseSize::default();
        self.engine.lease_keys(*id, &mut |key| size = size + LeaseTimeToLive::key_size(key))?;
        Ok(Some(size))
    }

    fn work_slice(
        &mut self,
        work: &mut Work,
        budget: &mut WorkBudget,
    ) -> Result<Option<Outcome>, Corruption> {
        let outcome = match work {
            Work::Range { read } => match self.engine.range_step(read, budget)? {
                Ok(Step::More) => return Ok(None),
                Ok(Step::Done(response)) => Outcome::Range(Ok(response)),
                Err(reject) => Outcome::Range(Err(reject)),
            },
            Work::Txn { command, read } => {
                match self.engine.txn_read_step(&txn_of(command), read, budget)? {
                    Ok(Step::More) => return Ok(None),
                    Ok(Step::Done(response)) => Outcome::ReadTxn(Ok(response)),
                    Err(reject) => Outcome::ReadTxn(Err(reject)),
                }
            }
            Work::OpenTxn { txn } => match self.engine.open_txn_step(txn, budget)? {
                Ok(Step::More) => return Ok(None),
                Ok(Step::Done(response)) => Outcome::Applied(Response::Txn(response)),
                // The store was replaced meanwhile: what it wrote is there, what it saw is gone.
                Err(_) => Outcome::Failed(Unavailable::TimedOut),
            },
            Work::HashKv { read, is_whole } => match self.engine.hash_step(read, budget)? {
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
                let outcome = self.lease_time_to_live(*id, *keys)?;
                if let Outcome::LeaseTimeToLive(lease) = &outcome {
                    budget.spend((lease.keys.len() / LISTED_PER_UNIT) as u32);
                }
                outcome
            }
            Work::LeaseLeases { identity } => {
                let outcome = self.lease_leases(identity)?;
                if let Outcome::LeaseLeases { ids, .. } = &outcome {
                    budget.spend((ids.len() / LISTED_PER_UNIT) as u32);
                }
                outcome
            }
            Work::Backup { backup } => match backup.step(&self.engine, budget)? {
                Ok(Some(piece)) => Outcome::Backup(Ok(piece)),
                Ok(None) => return Ok(None),
                Err(reject) => Outcome::Backup(Err(reject)),
            },
        };
        Ok(Some(outcome))
    }

    fn finish(&mut self, origin: Origin, outcome: Outcome) {
        self.finish_charged(origin, outcome, Charge::default());
    }

    fn finish_charged(&mut self, origin: Origin, outcome: Outcome, charge: Charge) {
        assert!(0 < self.reads.count);
        self.reads.count -= 1;
        // A compaction may have waited for it.
        self.needs_step |= !self.committed.is_empty();
        self.answer_charged(origin, outcome, charge);
    }

    /// Whether it is known without a read that something is wrong.
    fn is_ill(&self, needs_leader: bool, alarms: &[AlarmType]) -> bool {
        let is_up = self.alarms().iter().any(|(_, alarm)| alarms.contains(alarm));
        is_up || (needs_leader && self.raft.soft_state().leader.is_none())
    }

    pub(crate) fn health(&self, read_failure: Option<Unavailable>) -> HealthReport {
        let mut alarms: Vec<_> = self.alarms().iter().map(|(_, alarm)| *alarm).collect();
        alarms.sort_unstable();
        let has_leader = self.raft.soft_state().leader.is_some();
        HealthReport { alarms, has_leader, is_learner: self.is_learner(), read_failure }
    }
}

pub(crate) fn txn_of(bytes: &[u8]) -> TxnRequest<'_> {
    match command::decode(bytes) {
        Ok((_, Command::Txn(txn))) => txn,
        _ => unreachable!("the front of this member encoded a transaction"),
    }
}
