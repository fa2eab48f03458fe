//! Divides a keyspace's memory budget. Resident pages get what the other uses leave.

use engine::page::map::{PAGE_SIZE_BYTES, PageMap};

use crate::replica::context::Context;

/// Sets the number of pages that may be resident.
pub(super) fn update<M: PageMap>(cx: &mut Context<M>) {
    let (options, store) = (&cx.config.storage, cx.engine.store_mut());
    let used_bytes = store.counters().arena_bytes
        + store.pager().overhead_bytes()
        + cx.raft.log_size_bytes() as u64;
    let left_bytes = options.memory_budget_bytes.saturating_sub(used_bytes);
    let pages = left_bytes.max(options.resident_bytes_min) / PAGE_SIZE_BYTES as u64;
    store.pager_mut().set_capacity(pages);
}
