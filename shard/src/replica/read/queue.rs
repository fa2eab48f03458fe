//! The queues that hold client reads from their arrival until they finish.
//!
//! Before it runs, a linearizable read waits twice: for a ReadIndex round, and then for the log to
//! be applied up to the read index. A serializable read skips both waits. A long read runs piece by
//! piece, and may pause until memory is available, or until a page is fetched or repaired. A backup
//! download is queued as a read too.

use std::collections::VecDeque;

use api::{Charge, LARGE_RESPONSE_BYTES_MIN, MemoryBudget, ResponseSize};
use engine::mvcc::read::spill::SpillResult;

use super::backup::{BACKUPS_MAX, Backup};
use super::digests::Digests;
use super::kept::KeptBackups;
use super::spill_files::SpillFiles;
use super::waiting::Waiting;
use super::work::{Running, Work};
use crate::call::{Call, Origin};
use crate::input::Digested;
use crate::replica::state::cancel::Cancellations;
use crate::replica::state::identity::Identity;

/// The place of the large lists among the parked reads.
const LISTS: usize = 2;

/// All pending reads of a replica.
#[derive(Debug, Default)]
pub(crate) struct ReadQueue {
    /// Reads that wait for a ReadIndex round to start.
    pub(super) arrived: Vec<Read>,
    /// Started rounds, each with its context and its reads.
    pub(super) rounds: VecDeque<(u64, Vec<Read>)>,
    /// Confirmed reads, which can run once their index is applied.
    pub(super) confirmed: VecDeque<(u64, Vec<Read>)>,
    /// Serializable reads. They start before all others.
    pub(super) local: Vec<Read>,
    /// Reads that are running. They get slices in turn.
    pub(super) running: VecDeque<Running>,
    /// Reads that wait for a page.
    pub(super) waiting: Waiting,
    /// Reads that wait for memory, oldest first: those with small responses, those with one
    /// large item, and those with large lists.
    parked: [VecDeque<Running>; 3],
    /// The budget that responses are charged to.
    pub(super) memory: MemoryBudget,
    /// Counts the memory of backups, and limits nothing.
    pub(super) backup_memory: MemoryBudget,
    pub spill_files: SpillFiles,
    pub digests: Digests,
    /// Renewals of expired leases, which wait for the outcome of the revocation, and calls that wait
    /// for a new leader to load the leases.
    pub(super) renewals: Vec<Read>,
    /// Backups and runs of `usage` that wait for an earlier one to end, oldest first. They have no deadline.
    pub(super) awaiting_slot: Vec<Read>,
    /// Backups whose next piece has not been requested.
    pub(super) backups: Vec<(Origin, Box<Backup>)>,
    pub kept: KeptBackups,
    /// Callers that closed their stream or connection.
    pub(super) cancellations: Cancellations,
    pub(super) next_context: u64,
    /// The number of reads that await a response. A backup download counts only while its client
    /// waits for the next piece.
    pub(super) count: usize,
    /// Backups that began before the last outage, from a store that is gone.
    pub(super) interrupted_backups: Vec<Origin>,
    /// Backups that are about to begin without a read index, with their deadlines.
    pub(super) unconfirmed_backups: Vec<(Origin, u64)>,
    pub(super) store_mark: super::range_stream::StoreMark,
    pub(super) usage_permit: super::usage::UsagePermit,
}

#[derive(Debug)]
pub(crate) struct Read {
    pub origin: Origin,
    pub call: Call,
    pub identity: Identity,
    pub deadline_us: u64,
    /// For the call, until it has its response.
    pub charge: Charge,
}

/// The reads that have not begun, that need more slices, and that miss a page.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Census {
    pub queued: usize,
    pub running: usize,
    pub paging: usize,
    /// That of the first queued read.
    pub first_deadline_us: Option<u64>,
}

impl ReadQueue {
    /// A queue that counts responses against `memory`.
    pub fn new(memory: MemoryBudget) -> ReadQueue {
        ReadQueue { memory, backup_memory: MemoryBudget::new(0, 0), ..ReadQueue::default() }
    }

    /// Records the read index of a round, and returns the round's reads.
    #[inline(never)]
    pub fn confirm(&mut self, context: u64, index: u64) -> &[Read] {
        let slot = self.rounds.iter().position(|(known, _)| *known == context);
        let (_, reads) = self.rounds.remove(slot.expect("rounds are known")).expect("just found");
        self.confirmed.push_back((index, reads));
        &self.confirmed.back().expect("just pushed").1
    }

    /// Queues the waiting renewals again, after a lease was revoked or the leader changed.
    pub fn release_renewals(&mut self) -> bool {
        let has_any = !self.renewals.is_empty();
        self.arrived.append(&mut self.renewals);
        has_any
    }

    /// Queues a read for the next round.
    pub fn arrive(&mut self, read: Read) {
        self.count += 1;
        self.arrived.push(read);
    }

    /// Queues the reads of a failed round for the next round.
    #[cold]
    #[inline(never)]
    pub fn lose(&mut self, context: u64) {
        let Some(slot) = self.rounds.iter().position(|(known, _)| *known == context) else {
            return;
        };
        let (_, reads) = self.rounds.remove(slot).expect("just found");
        self.arrived.extend(reads);
    }

    /// Queues the confirmed reads whose index is above `commit` for the next round, and returns whether
    /// there are any. That entry may have been lost with its leader, and they would block later reads.
    #[cold]
    #[inline(never)]
    pub fn retry_above(&mut self, commit: u64) -> bool {
        let before = self.arrived.len();
        for (_, reads) in self.confirmed.iter_mut().filter(|(index, _)| commit < *index) {
            self.arrived.append(reads);
        }
        self.confirmed.retain(|(index, _)| *index <= commit);
        before < self.arrived.len()
    }

    /// Removes the reads that are past their deadline.
    pub fn take_overdue(&mut self, now_us: u64) -> Vec<Read> {
        self.take_if(|read| read.deadline_us <= now_us)
    }

    /// Takes the reads that have not begun and for which `is_taken` holds.
    pub fn take_if(&mut self, is_taken: impl Fn(&Read) -> bool) -> Vec<Read> {
        let mut overdue = Vec::new();
        let rounds = self.rounds.iter_mut().chain(&mut self.confirmed).map(|(_, reads)| reads);
        let lines =
            [&mut self.arrived, &mut self.local, &mut self.renewals, &mut self.awaiting_slot];
        for reads in rounds.chain(lines) {
            overdue.extend(reads.extract_if(.., |read| is_taken(read)));
        }
        self.confirmed.retain(|(_, reads)| !reads.is_empty());
        assert!(overdue.len() <= self.count);
        self.count -= overdue.len();
        overdue
    }

    /// Whether no read needs the store.
    pub fn has_nothing_to_execute(&self) -> bool {
        self.local.is_empty()
            && self.confirmed.is_empty()
            && self.running.is_empty()
            && !self.waiting.has_resumed()
            && !self.has_parked()
    }

    /// Lets a read whose response has `size` wait for memory.
    pub(super) fn park(&mut self, mut running: Running, size: ResponseSize) {
        running.restart();
        running.charge_work();
        // A list starts over, so waiting for twice as much bounds the work that is wasted.
        running.awaited_bytes =
            (2 * size.bytes).min(self.memory.high_water_bytes()).max(size.bytes);
        let is_large = LARGE_RESPONSE_BYTES_MIN <= size.bytes;
        let parked = &mut self.parked[usize::from(is_large) + usize::from(size.is_large_list())];
        parked.insert(parked.partition_point(|it| it.deadline_us <= running.deadline_us), running);
    }

    /// Whether a read that has just become a large list would overtake one that waits for memory.
    pub(super) fn is_behind_a_list(&self, running: &Running) -> bool {
        self.parked[LISTS].front().is_some_and(|first| first.deadline_us < running.deadline_us)
            && running.charge.size_bytes() < LARGE_RESPONSE_BYTES_MIN
            && matches!(running.work, Work::Range { .. } | Work::Txn { .. } | Work::Leases(_))
    }

    pub fn has_parked(&self) -> bool {
        self.parked.iter().any(|parked| !parked.is_empty())
    }

    /// Takes the next parked read whose memory is now available.
    pub(super) fn unpark(&mut self) -> Option<Running> {
        let bounds = [self.memory.ceiling_bytes(), self.memory.limit_bytes()];
        let used_bytes = self.memory.used_bytes();
        let queues = self.parked.iter_mut().zip(bounds);
        let mut free = queues.filter(|(_, bound)| used_bytes < *bound);
        free.find_map(|(parked, _)| parked.pop_front()).or_else(|| {
            // The lists in progress have yet to charge most of their memory.
            let is_waited = |it: &Running| 0 < it.awaited_bytes && it.work.job().is_none();
            let is_turn = !self.running.iter().any(is_waited);
            let fits = self.memory.fits(self.parked[LISTS].front()?.awaited_bytes);
            (is_turn && fits).then(|| self.parked[LISTS].pop_front())?
        })
    }

    pub(super) fn take_overdue_parked(&mut self, now_us: u64) -> Vec<Running> {
        let mut overdue = Vec::new();
        for parked in &mut self.parked {
            while parked.front().is_some_and(|first| first.deadline_us <= now_us) {
                overdue.extend(parked.pop_front());
            }
        }
        overdue
    }

    /// The number of reads and backups that have begun and not finished.
    pub fn open_count(&self) -> usize {
        let parked: usize = self.parked.iter().map(VecDeque::len).sum();
        self.running.len() + self.waiting.len() + parked + self.backups.len()
    }

    /// The memory held by partly built responses.
    pub fn gathered_size_bytes(&self) -> usize {
        let running = self.running.iter().map(|running| running.charge.size_bytes());
        running.sum::<usize>() + self.waiting.totals().charged_bytes
    }

    /// Whether a round can start or a read can run.
    pub fn has_arrived(&self, has_leader: bool, applied_index: u64) -> bool {
        (has_leader && !self.arrived.is_empty())
            || !self.local.is_empty()
            || self.confirmed.front().is_some_and(|(index, _)| *index <= applied_index)
    }

    /// Drops a backup after one of its pieces failed.
    pub fn drop_backup(&mut self, origin: Origin, call: &Call) {
        if let Call::Backup { .. } = call {
            self.backups.retain(|(caller, _)| *caller != origin);
        }
    }

    /// Records a closed stream. The next step drops its reads.
    pub fn abandon(&mut self, origin: Origin) {
        self.cancellations.add(origin);
    }

    /// Records a closed connection. The next step drops its reads.
    pub fn abandon_connection(&mut self, origin: Origin) {
        self.cancellations.add_connection(origin);
    }

    /// Drops the reads of closed streams and connections.
    pub fn drop_abandoned(&mut self) {
        if !self.cancellations.is_empty() {
            self.drop_canceled();
        }
    }

    #[inline(never)]
    fn drop_canceled(&mut self) {
        let gone = self.cancellations.take();
        // The next piece may just have been requested.
        self.backups.retain(|(caller, _)| !gone.has(*caller));
        // A renewal takes effect even if its client has left.
        let is_renewal = |call: &Call| matches!(call, Call::LeaseKeepAlive { .. });
        let is_dropped = |running: &Running| {
            gone.has(running.origin)
                && !matches!(&running.work, Work::Deferred { call } if is_renewal(call))
        };
        let mut dropped = self.waiting.take_if(is_dropped).len();
        let mut is_wanted = |origin: Origin| {
            let is_gone = gone.has(origin);
            dropped += usize::from(is_gone);
            !is_gone
        };
        self.running.retain(|running| is_wanted(running.origin));
        for parked in &mut self.parked {
            parked.retain(|running| is_wanted(running.origin));
        }
        let rounds = self.rounds.iter_mut().chain(&mut self.confirmed).map(|(_, reads)| reads);
        for reads in rounds.chain([&mut self.arrived, &mut self.local, &mut self.awaiting_slot]) {
            reads.retain(|read| is_renewal(&read.call) || is_wanted(read.origin));
        }
        self.count -= dropped;
    }

    /// The backup of which the caller has received a part.
    pub fn begun_backup(&self, origin: Origin) -> Option<&Backup> {
        self.backups.iter().find(|(caller, _)| *caller == origin).map(|(_, backup)| &**backup)
    }

    /// The number of backups that may begin.
    pub(super) fn free_backups(&self) -> usize {
        if self.digests.is_full() { 0 } else { BACKUPS_MAX.saturating_sub(self.backup_count()) }
    }

    pub(super) fn await_slot(&mut self, read: Read) {
        self.awaiting_slot.push(Read { deadline_us: u64::MAX, ..read });
    }

    /// Queues as many of the reads that wait for a slot as can begin.
    pub(super) fn fill_slots(&mut self, deadline_us: u64) {
        let mut free = [self.usage_permit.free_count(), self.free_backups()];
        let takes_slot = |read: &mut Read| {
            let free = &mut free[usize::from(matches!(read.call, Call::Backup { .. }))];
            0 < std::mem::replace(free, free.saturating_sub(1))
        };
        let admitted = self.awaiting_slot.extract_if(.., takes_slot);
        self.local.extend(admitted.map(|read| Read { deadline_us, ..read }));
    }

    /// The number of backups in progress.
    pub fn backup_count(&self) -> usize {
        let is_backup = |running: &&Running| matches!(running.work, Work::Backup { .. });
        let running = self.running.iter().filter(is_backup).count();
        running + self.waiting.totals().backups + self.backups.len()
    }

    /// The memory in which backups order their keys, and their pieces that are not hashed yet.
    pub fn backup_size_bytes(&self) -> u64 {
        (self.backup_memory.used_bytes() + self.digests.size_bytes()) as u64
    }

    /// Whether ranges of applied transactions are still being read.
    pub fn has_open_txn(&self) -> bool {
        0 < self.waiting.totals().open_txns
            || self.running.iter().any(|running| matches!(running.work, Work::OpenTxn { .. }))
    }

    /// Resumes the read that waits for this job on its spill file.
    pub fn on_spill(&mut self, number: u64, result: SpillResult) {
        self.spill_files.on_done(number, result);
        self.waiting.resume_after_worker();
    }

    /// Resumes the backup that waits for this part of its hash.
    pub fn on_digest(&mut self, number: u64, result: Digested) {
        self.digests.on_done(number, result);
        self.waiting.resume_after_worker();
    }

    /// Counts the reads by their state.
    #[inline]
    pub fn census(&self) -> Census {
        if self.count == 0 {
            return Census::default();
        }
        let paging = self.waiting.len() - self.waiting.totals().backups;
        let parked: usize = self.parked.iter().map(VecDeque::len).sum();
        let rounds = self.confirmed.iter().chain(&self.rounds).map(|(_, reads)| reads);
        let mut lines = rounds.chain([&self.arrived, &self.local]);
        Census {
            queued: self.count
                - self.running.len()
                - self.waiting.len()
                - parked
                - self.renewals.len()
                - self.awaiting_slot.len(),
            running: self.running.len(),
            paging,
            first_deadline_us: lines.find_map(|reads| reads.first()).map(|read| read.deadline_us),
        }
    }

    /// The index that the oldest confirmed reads need applied.
    pub fn first_confirmed_index(&self) -> Option<u64> {
        self.confirmed.front().map(|(index, _)| *index)
    }

    /// Whether any read lacks its index.
    pub fn awaits_round(&self) -> bool {
        !self.rounds.is_empty() || !self.arrived.is_empty()
    }

    /// Resumes the reads that wait for one of `pages`.
    pub fn resume(&mut self, pages: std::ops::Range<u64>) {
        self.waiting.resume(pages);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::input::{ConnectionId, CoreId};

    fn read() -> Read {
        let origin = Origin {
            core: CoreId(0),
            group: Default::default(),
            connection: ConnectionId(1),
            stream: 1,
        };
        let identity = Identity::Anonymous;
        Read { origin, call: Call::Hash, identity, deadline_us: 1_000, charge: Charge::default() }
    }

    #[test]
    fn a_canceled_read_never_begins() {
        let mut reads = ReadQueue::default();
        let gone = read();
        let stays = Read { origin: Origin { stream: 2, ..gone.origin }, ..read() };
        reads.count = 2;
        let origin = gone.origin;
        reads.local.extend([Read { call: Call::Backup { cut: 0 }, ..gone }, stays]);
        reads.abandon(origin);
        reads.drop_abandoned();
        assert_eq!((reads.count, reads.local.len()), (1, 1));
    }

    #[test]
    fn closing_a_connection_cancels_all_its_reads_except_renewals() {
        let mut reads = ReadQueue::default();
        let of = |connection, call| {
            let origin = Origin { connection: ConnectionId(connection), ..read().origin };
            Read { origin, call, ..read() }
        };
        let both = || vec![of(1, Call::Hash), of(2, Call::Hash)];
        (reads.arrived, reads.local) = (both(), both());
        reads.arrived.push(of(1, Call::LeaseKeepAlive { id: 7 }));
        reads.rounds.push_back((1, both()));
        reads.confirmed.push_back((5, both()));
        reads.count = 9;
        reads.abandon_connection(of(1, Call::Hash).origin);
        reads.drop_abandoned();
        assert_eq!((reads.count, reads.arrived.len(), reads.local.len()), (5, 2, 1));
        assert_eq!((reads.rounds[0].1.len(), reads.confirmed[0].1.len()), (1, 1));
    }

    /// The replica must not request a step that has nothing to do, or it would spin.
    #[test]
    fn reads_request_a_step_only_when_they_can_progress() {
        let mut reads = ReadQueue::default();
        assert!(!reads.has_arrived(true, 9), "there are none");
        reads.arrived.push(read());
        assert!(reads.has_arrived(true, 0), "a round may begin");
        assert!(!reads.has_arrived(false, 9), "a round needs a leader");
        reads.arrived.clear();
        reads.local.push(read());
        assert!(reads.has_arrived(false, 0), "a serializable read can run");
        reads.local.clear();
        reads.confirmed.push_back((5, vec![read()]));
        assert!(!reads.has_arrived(true, 4), "its index is not applied");
        assert!(reads.has_arrived(true, 5));
    }
}
