//! The state of a read that has begun, as it is kept between slices, and the memory that it holds.
//!
//! Invariant: a read's charge covers what it had gathered at the end of its last slice.

use api::{Charge, MemoryBudget, OverBudget, ResponseSize};
use engine::mvcc::read::hash::HashRead;
use engine::mvcc::read::open_txn::OpenTxn;
use engine::mvcc::read::range::RangeRead;
use engine::mvcc::read::txn_read::TxnRead;

use super::backup::Backup;
use super::range_stream::Stream;
use super::usage::Measurement;
use super::waiting::Wait;
use crate::call::{Call, Origin};
use crate::replica::lease::listing::{KeyListing, Listing};
use crate::replica::state::context::Context;
use crate::replica::state::identity::Identity;
use crate::replica::state::jobs::Job;

#[derive(Debug)]
pub(super) struct Running {
    pub origin: Origin,
    pub identity: Identity,
    pub work: Work,
    /// The charge for the call.
    pub call_charge: Charge,
    /// The charge for the data gathered so far.
    pub charge: Charge,
    /// When the read stops waiting for memory and fails.
    pub deadline_us: u64,
    /// When its first step began.
    pub started_us: u64,
    /// Set if it has missed a page, or was long in the queue.
    pub wait: Option<Box<Wait>>,
    /// Whether it is the one long read that continues while memory is short.
    pub is_exclusive: bool,
    /// The free memory that it has last waited for, or 0.
    pub awaited_bytes: usize,
}

#[derive(Debug)]
pub(super) enum Work {
    /// A call that missed a page while it was authorized or begun. It begins again when it resumes.
    Deferred {
        call: Box<Call>,
    },
    Range {
        read: Box<RangeRead>,
        /// Set once the client has been sent a chunk.
        stream: Option<Box<Stream>>,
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
    LeaseKeys(Box<KeyListing>),
    Leases(Box<Listing>),
    Backup {
        backup: Box<Backup>,
    },
    Usage(Box<Measurement>),
}

impl Running {
    pub fn new(
        (origin, identity, call_charge): (Origin, Identity, Charge),
        work: Work,
        started_us: u64,
        deadline_us: u64,
    ) -> Running {
        let (charge, wait, is_exclusive) = (Charge::default(), None, false);
        Running {
            origin,
            identity,
            work,
            call_charge,
            charge,
            deadline_us,
            started_us,
            wait,
            is_exclusive,
            awaited_bytes: 0,
        }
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

    /// Adds the work's own state to the charge of a read that outlasts its first slice.
    pub fn charge_work(&mut self) {
        let work_bytes = match &self.work {
            Work::Range { read, .. } => read.state_size_bytes(),
            Work::Txn { command, .. } => size_of::<(TxnRead, RangeRead)>() + command.capacity(),
            Work::OpenTxn { .. } => size_of::<OpenTxn>(),
            Work::HashKv { .. } => size_of::<HashRead>(),
            Work::LeaseKeys(_) => size_of::<KeyListing>(),
            Work::Leases(_) => size_of::<Listing>(),
            Work::Deferred { .. } | Work::Backup { .. } | Work::Usage(_) => return,
        };
        self.call_charge.resize(size_of::<Running>() + work_bytes);
    }

    /// Sends the read's account with the response that it has just been sent, if it took long.
    #[inline]
    pub fn explain(&mut self, cx: &mut Context) {
        // A transaction's wait as a write is not known here.
        if cx.waits.is_notable(self.deadline_us) && !matches!(self.work, Work::OpenTxn { .. }) {
            let account = self.wait.as_mut().map(|wait| wait.end(cx.step.now_us()));
            cx.explain(self.origin, self.deadline_us, account.unwrap_or_default());
        }
    }

    /// Frees what was gathered, if the read can start over in its next slice.
    pub fn restart(&mut self) {
        match &mut self.work {
            Work::Range { read, .. } => read.restart(),
            Work::Txn { read, .. } => read.restart(),
            Work::LeaseKeys(listing) => listing.restart(),
            Work::Leases(listing) => listing.restart(),
            Work::HashKv { read, .. } => read.restart(),
            Work::Deferred { .. } => {}
            Work::OpenTxn { .. } | Work::Backup { .. } | Work::Usage(_) => return,
        }
        self.charge = Charge::default();
    }
}

impl Work {
    /// The background job that this is, if it is no client's ordinary request.
    pub fn job(&self) -> Option<Job> {
        match self {
            Work::Backup { .. } => Some(Job::Backup),
            Work::HashKv { .. } => Some(Job::Hash),
            Work::Usage(_) => Some(Job::Usage),
            Work::Deferred { .. }
            | Work::Range { .. }
            | Work::Txn { .. }
            | Work::OpenTxn { .. }
            | Work::LeaseKeys(_)
            | Work::Leases(_) => None,
        }
    }

    /// The part of the response that is held between slices.
    pub fn gathered_size(&self) -> ResponseSize {
        match self {
            Work::Range { read, .. } => read.gathered_size(),
            Work::OpenTxn { txn } => txn.gathered_size(),
            Work::Txn { read, .. } => read.gathered_size(),
            Work::LeaseKeys(listing) => listing.gathered_size(),
            Work::Leases(listing) => listing.gathered_size(),
            Work::Deferred { .. } | Work::HashKv { .. } | Work::Usage(_) | Work::Backup { .. } => {
                ResponseSize::default()
            }
        }
    }

    /// Other memory that is held between slices.
    fn scratch_size_bytes(&self) -> usize {
        match self {
            Work::Range { read, .. } => read.scratch_size_bytes(),
            Work::OpenTxn { txn } => txn.scratch_size_bytes(),
            Work::Txn { read, .. } => read.scratch_size_bytes(),
            Work::HashKv { read, .. } => read.scratch_size_bytes(),
            Work::Deferred { .. }
            | Work::LeaseKeys(_)
            | Work::Leases(_)
            | Work::Usage(_)
            | Work::Backup { .. } => 0,
        }
    }

    /// A number that changes when the read advances.
    pub fn place(&self) -> u64 {
        match self {
            Work::Range { read, .. } => read.place(),
            Work::OpenTxn { txn } => txn.place(),
            Work::Txn { read, .. } => read.place(),
            Work::HashKv { read, .. } => read.place(),
            Work::LeaseKeys(listing) => listing.place(),
            Work::Leases(listing) => listing.place(),
            Work::Backup { backup } => backup.place(),
            Work::Usage(measurement) => measurement.place(),
            Work::Deferred { .. } => 0,
        }
    }
}
