//! The queues that hold client reads from their arrival until they finish.
//!
//! Before it runs, a linearizable read waits twice: for a ReadIndex round, and then for the log to
//! be applied up to the read index. A serializable read skips both waits. A long read runs piece by
//! piece, and may pause until memory is available or a corrupt page is repaired. A backup download
//! is queued as a read too.

use std::collections::VecDeque;

use api::{Charge, LARGE_RESPONSE_BYTES_MIN, MemoryBudget, OverBudget, ResponseSize};
use engine::mvcc::read::hash::HashRead;
use engine::mvcc::read::open_txn::OpenTxn;
use engine::mvcc::read::range::RangeRead;
use engine::mvcc::read::txn_read::TxnRead;

use super::backup::Backup;
use super::cancel::Cancellations;
use crate::call::{Call, Origin};
use crate::replica::auth::access::Identity;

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
    /// Reads that wait for the repair of the page with this number.
    pub(super) waiting: Vec<(u64, Running)>,
    /// Reads that wait for memory, oldest first: those with small responses, and those with one
    /// large item.
    parked: [VecDeque<Running>; 2],
    /// The budget that responses are charged to.
    pub(super) memory: MemoryBudget,
    /// Renewals of expired leases. They wait for the outcome of the revocation.
    pub(super) renewals: Vec<Read>,
    /// Backups whose next piece has not been requested.
    pub(super) backups: Vec<(Origin, Box<Download>)>,
    /// Callers that closed their stream or connection.
    pub(super) cancellations: Cancellations,
    pub(super) next_context: u64,
    /// The number of reads that await a response. A backup download counts only while its client
    /// waits for the next piece.
    pub(super) count: usize,
    /// Backups that began before the last outage, from a store that is gone.
    pub(super) interrupted_backups: Vec<Origin>,
}

#[derive(Debug)]
pub(crate) struct Read {
    pub origin: Origin,
    pub call: Call,
    pub identity: Identity,
    pub deadline_us: u64,
}

#[derive(Debug)]
pub(crate) struct Running {
    pub origin: Origin,
    pub work: Work,
    /// The charge for the data gathered so far.
    pub charge: Charge,
    /// When the read stops waiting for memory and fails.
    pub deadline_us: u64,
    /// When its first step began.
    pub started_us: u64,
}

/// A backup that a client is downloading. Each piece is a read of its own.
#[derive(Debug)]
pub(crate) struct Download {
    pub backup: Backup,
    pub started_us: u64,
}

impl Running {
    pub fn new(origin: Origin, work: Work, started_us: u64, deadline_us: u64) -> Running {
        Running { origin, work, charge: Charge::default(), deadline_us, started_us }
    }

    /// Charges a response that has reached `size`, and the work's scratch memory.
    #[inline]
    pub fn admit(&mut self, memory: &MemoryBudget, size: ResponseSize) -> Result<(), OverBudget> {
        match self.work {
            Work::OpenTxn { .. } => memory.admit_write(&mut self.charge, size)?,
            _ => memory.admit(&mut self.charge, size)?,
        }
        let scratch_bytes = self.work.scratch_size_bytes();
        if 0 < scratch_bytes {
            memory.resize(&mut self.charge, size.bytes + scratch_bytes);
        }
        Ok(())
    }

    /// Frees what a range or a read-only transaction has gathered; it starts over in its next slice.
    pub fn restart(&mut self) {
        match &mut self.work {
            Work::Range { read } => read.restart(),
            Work::Txn { read, .. } => read.restart(),
            Work::LeaseTimeToLive { .. } | Work::LeaseLeases { .. } => {}
            Work::OpenTxn { .. } | Work::HashKv { .. } | Work::Backup { .. } => return,
        }
        self.charge = Charge::default();
    }
}

#[derive(Debug)]
pub(crate) enum Work {
    Range {
        read: Box<RangeRead>,
    },
    Txn {
        command: Vec<u8>,
        read: Box<TxnRead>,
    },
    /// The ranges of an applied transaction. The client must learn that it was applied even if they
    /// fail.
    OpenTxn {
        txn: Box<OpenTxn>,
    },
    HashKv {
        read: Box<HashRead>,
        is_whole: bool,
    },
    LeaseTimeToLive {
        id: i64,
        keys: bool,
    },
    LeaseLeases {
        identity: Identity,
    },
    Backup {
        download: Box<Download>,
    },
}

impl Work {
    /// The part of the response that is held between slices.
    pub fn gathered_size(&self) -> ResponseSize {
        match self {
            Work::Range { read } => read.gathered_size(),
            Work::OpenTxn { txn } => txn.gathered_size(),
            Work::Txn { read, .. } => read.gathered_size(),
            Work::HashKv { .. }
            | Work::LeaseTimeToLive { .. }
            | Work::LeaseLeases { .. }
            | Work::Backup { .. } => ResponseSize::default(),
        }
    }

    /// Other memory that is held between slices.
    fn scratch_size_bytes(&self) -> usize {
        match self {
            Work::Range { read } => read.scratch_size_bytes(),
            Work::OpenTxn { txn } => txn.scratch_size_bytes(),
            Work::Txn { read, .. } => read.scratch_size_bytes(),
            Work::HashKv { read, .. } => read.scratch_size_bytes(),
            Work::LeaseTimeToLive { .. } | Work::LeaseLeases { .. } | Work::Backup { .. } => 0,
        }
    }
}

impl ReadQueue {
    /// Records the read index of a round, and returns the round's reads.
    #[inline(never)]
    pub fn confirm(&mut self, context: u64, index: u64) -> &[Read] {
        let slot = self.rounds.iter().position(|(known, _)| *known == context);
        let (_, reads) = self.rounds.remove(slot.expect("rounds are known")).expect("just found");
        self.confirmed.push_back((index, reads));
        &self.confirmed.back().expect("just pushed").1
    }

    /// Counts responses against `memory`.
    pub fn limit_responses(&mut self, memory: MemoryBudget) {
        self.memory = memory;
    }

    /// Queues the waiting renewals again, after a lease was revoked or the leader changed.
    pub fn release_renewals(&mut self) -> bool {
        let has_any = !self.renewals.is_empty();
        self.arrived.append(&mut self.renewals);
        has_any
    }

    /// Queues a read for the next round.
    pub fn arrive(&mut self, origin: Origin, call: Call, identity: Identity, deadline_us: u64) {
        self.count += 1;
        self.arrived.push(Read { origin, call, identity, deadline_us });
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

    /// Removes the reads that are past their deadline.
    pub fn take_overdue(&mut self, now_us: u64) -> Vec<Read> {
        let mut overdue = Vec::new();
        let rounds = self.rounds.iter_mut().chain(&mut self.confirmed).map(|(_, reads)| reads);
        for reads in rounds.chain([&mut self.arrived, &mut self.local, &mut self.renewals]) {
            overdue.extend(reads.extract_if(.., |read| read.deadline_us <= now_us));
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
            && !self.has_parked()
    }

    /// Lets a read whose response has `size` wait for memory.
    pub fn park(&mut self, mut running: Running, size: ResponseSize) {
        running.restart();
        self.parked[usize::from(LARGE_RESPONSE_BYTES_MIN <= size.bytes)].push_back(running);
    }

    pub fn has_parked(&self) -> bool {
        self.parked.iter().any(|parked| !parked.is_empty())
    }

    /// Takes the next parked read whose memory is now available.
    pub fn unpark(&mut self) -> Option<Running> {
        let bounds = [self.memory.ceiling_bytes(), self.memory.limit_bytes()];
        let used_bytes = self.memory.used_bytes();
        let queues = self.parked.iter_mut().zip(bounds);
        queues.filter(|(_, bound)| used_bytes < *bound).find_map(|(parked, _)| parked.pop_front())
    }

    pub fn take_overdue_parked(&mut self, now_us: u64) -> Vec<Running> {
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
        self.running.iter().map(|running| running.charge.size_bytes()).sum()
    }

    /// Whether a round can start or a read can run. `applied_index` is `None` while the store
    /// cannot serve reads.
    pub fn has_arrived(&self, has_leader: bool, applied_index: Option<u64>) -> bool {
        let may_run = |applied_index: u64| {
            let is_reached = |(index, _): &(u64, Vec<Read>)| *index <= applied_index;
            !self.local.is_empty() || self.confirmed.front().is_some_and(is_reached)
        };
        (has_leader && !self.arrived.is_empty()) || applied_index.is_some_and(may_run)
    }

    /// Drops a backup after one of its pieces failed.
    pub fn drop_backup(&mut self, origin: Origin, call: &Call) {
        if let Call::Backup = call {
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
        let mut dropped = 0;
        let mut is_wanted = |origin: Origin| {
            let is_gone = gone.has(origin);
            dropped += usize::from(is_gone);
            !is_gone
        };
        self.running.retain(|running| is_wanted(running.origin));
        self.waiting.retain(|(_, running)| is_wanted(running.origin));
        for parked in &mut self.parked {
            parked.retain(|running| is_wanted(running.origin));
        }
        let rounds = self.rounds.iter_mut().chain(&mut self.confirmed).map(|(_, reads)| reads);
        for reads in rounds.chain([&mut self.arrived, &mut self.local]) {
            // A renewal takes effect even if its client has left.
            let is_renewal = |call: &Call| matches!(call, Call::LeaseKeepAlive { .. });
            reads.retain(|read| is_renewal(&read.call) || is_wanted(read.origin));
        }
        self.count -= dropped;
    }

    /// Whether the caller has received part of a backup.
    pub fn has_begun_backup(&self, origin: Origin) -> bool {
        self.backups.iter().any(|(caller, _)| *caller == origin)
    }

    /// Whether ranges of applied transactions are still being read.
    pub fn has_open_txn(&self) -> bool {
        let waiting = self.waiting.iter().map(|(_, running)| running);
        let mut all = self.running.iter().chain(waiting);
        all.any(|running| matches!(running.work, Work::OpenTxn { .. }))
    }

    /// Resumes the reads that wait for one of `pages`.
    pub fn resume(&mut self, pages: std::ops::Range<u64>) {
        let resumed = self.waiting.extract_if(.., |(page, _)| pages.contains(page));
        self.running.extend(resumed.map(|(_, running)| running));
    }

    pub fn take_waiting(&mut self, page: u64) -> Vec<Running> {
        let is_concerned = |waiting: &mut (u64, Running)| waiting.0 == page;
        self.waiting.extract_if(.., is_concerned).map(|(_, running)| running).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::input::{ConnectionId, CoreId};

    fn read() -> Read {
        let origin = Origin { core: CoreId(0), connection: ConnectionId(1), stream: 1 };
        let identity = Identity::Anonymous;
        Read { origin, call: Call::LeaseLeases, identity, deadline_us: 1_000 }
    }

    #[test]
    fn a_canceled_read_never_begins() {
        let mut reads = ReadQueue::default();
        let gone = read();
        let stays = Read { origin: Origin { stream: 2, ..gone.origin }, ..read() };
        reads.count = 2;
        let origin = gone.origin;
        reads.local.extend([Read { call: Call::Backup, ..gone }, stays]);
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

    /// The replica must not request a step that has nothing to do, or a leader that cannot read its
    /// leases yet would spin.
    #[test]
    fn reads_request_a_step_only_when_they_can_progress() {
        let mut reads = ReadQueue::default();
        assert!(!reads.has_arrived(true, Some(9)), "there are none");
        reads.arrived.push(read());
        assert!(reads.has_arrived(true, None), "a round may begin");
        assert!(!reads.has_arrived(false, Some(9)), "a round needs a leader");
        reads.arrived.clear();
        reads.local.push(read());
        assert!(reads.has_arrived(false, Some(0)), "a serializable read can run");
        assert!(!reads.has_arrived(true, None), "the store cannot serve reads");
        reads.local.clear();
        reads.confirmed.push_back((5, vec![read()]));
        assert!(!reads.has_arrived(true, Some(4)), "its index is not applied");
        assert!(reads.has_arrived(true, Some(5)));
        assert!(!reads.has_arrived(true, None));
    }
}
