//! Passes finished WAL syncs, page reads and jobs on spill files to the components that wait for them.

use std::ops::Range;

use engine::mvcc::read::spill::SpillResult;
use engine::page::fetches::Fetch;
use engine::page::map::PageNumber;
use raft::ReadyNumber;

use super::Replica;
use super::repair::scrub;
use super::state::store_state::StoreState;
use crate::effect::{PageReader, ReadId};
use crate::input::{Digested, Input};
use crate::metrics::{Metrics, Scalar};

impl Replica {
    /// The WAL is durable up to the Ready with this number.
    pub fn on_persisted(&mut self, number: ReadyNumber) {
        self.cx.raft.persisted(number);
        self.consensus.messages.release(number);
        if let StoreState::Installing(install, _) = &mut self.cx.store {
            install.on_persisted(number);
        }
    }

    /// A read of the page file has ended, or the core has waited for one.
    #[inline(never)]
    pub fn on_read_input(&mut self, input: &mut Input, now_us: u64, metrics: &mut Metrics) {
        match *input {
            Input::PageFetched { first, count, is_read } => {
                let fetch = Fetch { first: PageNumber(first), count };
                self.paging.on_fetched(
                    &mut self.cx.engine,
                    &mut self.cx.disk,
                    fetch,
                    is_read,
                    now_us,
                    metrics,
                );
                self.resume(fetch.pages());
            }
            Input::PageRead {
                id: ReadId { reader: PageReader::Sender, number },
                ref mut bytes,
            } => {
                self.sender.on_read(number, bytes.take());
            }
            Input::PageRead {
                id: ReadId { reader: PageReader::Receiver, number },
                ref mut bytes,
            } => {
                self.receiver.on_read(number, bytes.take());
            }
            Input::PageRead { id: ReadId { reader: PageReader::Scrub, number }, ref bytes } => {
                self.cx.repair.on_scrub_read(number, bytes.as_deref(), metrics);
                if !self.schedule.is_idle(now_us) {
                    scrub::rest_after_batch(&mut self.cx);
                }
            }
            Input::PagesFaulted { count } => {
                metrics.add(Scalar::PageFaults, count);
                self.paging.on_faults(&mut self.cx.engine, now_us);
            }
            _ => unreachable!("the shard passes on the ends of reads only"),
        }
    }

    /// A job on a spill file has ended.
    pub fn on_spill(&mut self, number: u64, result: SpillResult) {
        self.reads.on_spill(number, result);
    }

    /// A part of a backup was hashed.
    pub fn on_digest(&mut self, number: u64, result: Digested) {
        self.reads.on_digest(number, result);
    }

    /// Resumes the work that waits for one of `pages`, which were fetched or repaired.
    pub(super) fn resume(&mut self, pages: Range<u64>) {
        self.cx.page_waits.on_arrived(&pages);
        // These keep queues of their own, because many of their items can wait at once.
        self.reads.resume(pages.clone());
        self.watches.resume(pages.clone());
        self.cx.apply.resume(pages.clone());
        self.writes.resume(pages);
    }
}
