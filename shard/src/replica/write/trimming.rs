//! Decides when the leader makes its group forget writers: those that have been idle for long, and others if
//! memory is short.
//!
//! Invariant: a group that applies nothing proposes nothing, so it can stay quiescent.
//!
//! Source: docs/design/exactly-once.md.

use api::Command;

use super::pending::Waiter;
use super::propose::Proposals;
use crate::config::WriterRetention;
use crate::memory::Pool;
use crate::replica::state::context::Context;

#[derive(Debug, Default)]
pub(crate) struct Trimming {
    /// The applied index at the last review, or that of the last trim.
    reviewed_index: u64,
    /// When this member may trim by age next. It is unset while it does not lead.
    due_us: Option<u64>,
}

impl Trimming {
    /// Runs a few times a second.
    pub fn review(&mut self, cx: &mut Context, proposals: &mut Proposals) {
        if !cx.is_settled_leader() || !cx.store.is_open() {
            return self.due_us = None;
        }
        let WriterRetention { idle_us, size_bytes_min } = cx.config.storage.writer_retention;
        let (now_us, size_bytes) = (cx.step.now_us(), cx.engine.writers_size_bytes());
        let due_us = self.due_us.get_or_insert(now_us + idle_us);
        if cx.engine.applied_index() <= self.reviewed_index || size_bytes <= size_bytes_min {
            return;
        }
        self.reviewed_index = cx.engine.applied_index();
        let size_bytes_max = if *due_us <= now_us {
            *due_us = now_us + idle_us;
            0
        } else if crowds_records(cx, size_bytes) {
            size_bytes_min.max(size_bytes / 2) as u32
        } else {
            return;
        };
        proposals.propose_own(cx, &Command::TrimWriters { size_bytes_max }, Waiter::Unattended);
        self.reviewed_index = cx.raft.status().last.index.0;
    }
}

/// Whether memory for records is short, and tables of this size in all shards would take a quarter of it.
/// Forgetting writers does not help if leases or users fill it.
fn crowds_records(cx: &Context, size_bytes: usize) -> bool {
    let shards = cx.config.hosted.as_ref().map_or(1, |it| usize::from(it.keyspace.options.shards));
    let records = cx.memory.budget(Pool::Records);
    records.is_low() && records.used_bytes() < 4 * shards * size_bytes
}
