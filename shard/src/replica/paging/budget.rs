//! Keeps a replica within the memory budget. It adds up the large uses of memory, and lets the
//! resident pages of the store have what the budget's other tenants leave.
//!
//! The uses are sampled on a timer, so counting costs a request nothing. Those that grow with the
//! load have their own bounds, which `StorageOptions` derives from the budget.
//!
//! Invariants:
//! - The resident pages of a core's own keyspace get at least `resident_bytes_min`, whatever the other
//!   uses take. Hosted groups get that much together.
//! - A hosted group counts only its own memory. The default keyspace pays for what it shares,
//!   and for the pools of the clients' memory.
//!
//! Source: docs/reference/sizing.md and docs/design/memory.md.

use engine::page::map::PAGE_SIZE_BYTES;

use crate::memory::Load;
use crate::metrics::{Metrics, Scalar};
use crate::replica::state::context::Context;
use crate::resource_plan::{CORE_BYTES, GROUP_BYTES, PROCESS_BYTES};

/// Beyond this size, a hosted store gives up its copies of hot pages when the budget is used up.
const HOSTED_COPIES_BYTES_MIN: u64 = 1 << 20;
/// A hosted store may always keep the pages of a few requests.
const HOSTED_RESIDENT_BYTES_MIN: u64 = 128 << 10;
/// The kernel's page table has an entry for each page of the mapped file, and keeps it when the
/// page is evicted.
const PAGE_TABLE_ENTRY_BYTES: u64 = 8;
/// The kernel indexes a file's cached pages in nodes of this size, each for a range of 64 pages.
const CACHE_NODE_BYTES: u64 = 576;
const CACHE_NODE_PAGES: u64 = 64;
/// The allocator returns freed memory only when the store has been idle for a while. Where the heap is
/// not measured, its peak therefore counts for one or two periods of this length.
const PEAK_PERIOD_US: u64 = 5_000_000;
/// A store that is wholly resident stays so through an excess of up to this fraction of the budget
/// and this duration. Losing a single page would make every write check its pages first.
const EXCESS_SHARE: u64 = 16;
const EXCESS_US_MAX: u64 = 3 * PEAK_PERIOD_US;

/// The memory of the replica's components that are not in its [`Context`].
#[derive(Clone, Copy, Debug)]
pub(in crate::replica) struct ComponentBytes {
    /// What the kernel has cached of the checkpoint that is being written.
    pub checkpoint: u64,
    /// The buffers of the WAL, of peer connections and of snapshots.
    pub buffers: u64,
    /// The part of the log that is charged as calls in progress.
    pub logged_calls: u64,
}

#[derive(Debug, Default)]
pub(in crate::replica) struct Budget {
    /// The largest size of the heap in the current period, and in the one before.
    heap_peak_bytes: [u64; 2],
    period_ends_us: u64,
    /// Since when the resident pages have exceeded what the other uses leave.
    excess_since_us: Option<u64>,
}

impl Budget {
    /// Sets the number of pages that may be resident, and publishes the uses as metrics.
    #[inline(never)]
    pub fn update(&mut self, cx: &mut Context, components: ComponentBytes, metrics: &mut Metrics) {
        let pools = if cx.config.hosted.is_some() { [0; 4] } else { cx.memory.totals_bytes() };
        let used_bytes = self.count_uses(cx, components, pools, metrics);
        let load = Load {
            dirty_bytes: cx.engine.store().dirty_pages() * PAGE_SIZE_BYTES as u64,
            interval_bytes: cx.engine.interval_bytes(),
            log_bytes: cx.raft.log_size_bytes() as u64,
        };
        cx.share.set_load(load, &cx.config);
        let (options, store) = (&cx.config.storage, cx.engine.store_mut());
        let resident_bytes = store.pager().resident_bytes();
        // A store is loaded as a whole only if there is memory to spare.
        let store_bytes = store.pages_in_use() * PAGE_SIZE_BYTES as u64 / 4 * 5;
        cx.share.set_uses(used_bytes, store_bytes.max(resident_bytes));
        let grant = cx.share.claim(options.memory_budget_bytes, options.resident_bytes_min);
        if cx.config.hosted.is_none() {
            let others_bytes = cx.share.total_used_bytes().saturating_sub(pools.iter().sum());
            cx.memory.shared.pools.set_left_bytes(grant.budget_bytes.saturating_sub(others_bytes));
        }
        let left_bytes = grant.resident_bytes.max(match cx.config.hosted {
            Some(_) => options.resident_bytes_min.min(HOSTED_RESIDENT_BYTES_MIN),
            None => options.resident_bytes_min,
        });
        self.excess_since_us =
            (left_bytes < resident_bytes).then(|| self.excess_since_us.unwrap_or(cx.step.now_us()));
        let is_brief =
            self.excess_since_us.is_none_or(|since| cx.step.now_us() < since + EXCESS_US_MAX);
        let is_tolerant = store.pager().is_complete() && is_brief;
        // The excesses of all hosted groups together must be as small as that of one keyspace.
        let own_bytes = if cx.config.hosted.is_some() {
            used_bytes.saturating_add(left_bytes)
        } else {
            u64::MAX
        };
        let excess_bytes =
            if is_tolerant { own_bytes.min(grant.budget_bytes) / EXCESS_SHARE } else { 0 };
        let capacity_bytes = left_bytes.saturating_add(excess_bytes);
        store.pager_mut().set_capacity(capacity_bytes / PAGE_SIZE_BYTES as u64);
        let spare_bytes = options.spare_bytes_max().max(cx.extension.spare_bytes());
        store.limit_spare_bytes(spare_bytes.min(cx.share.load_max.dirty_bytes));
        if cx.config.hosted.is_some()
            && grant.budget_bytes < cx.share.total_used_bytes()
            && HOSTED_COPIES_BYTES_MIN < store.pager().overhead_bytes()
        {
            store.release_spare_memory();
        }
        metrics.set(Scalar::MemoryBudget, grant.budget_bytes);
        metrics.set(Scalar::MemoryResidentPages, resident_bytes);
    }

    /// Publishes each use other than resident pages, and returns their sum.
    fn count_uses(
        &mut self,
        cx: &mut Context,
        components: ComponentBytes,
        [requests_bytes, responses_bytes, clients_bytes, sockets_bytes]: [u64; 4],
        metrics: &mut Metrics,
    ) -> u64 {
        let (store, pager) = (cx.engine.store(), cx.engine.store().pager());
        let log_bytes = (cx.raft.log_memory_bytes() as u64).saturating_sub(components.logged_calls);
        let cache_nodes =
            (store.pages() / CACHE_NODE_PAGES).min(pager.resident_bytes() / PAGE_SIZE_BYTES as u64);
        let kernel_bytes = store.pages() * PAGE_TABLE_ENTRY_BYTES + cache_nodes * CACHE_NODE_BYTES;
        let cores_bytes = || cx.config.serving_cores().len() as u64 * CORE_BYTES;
        let base_bytes = match (&cx.config.hosted, cx.config.follows_default()) {
            (Some(_), _) => GROUP_BYTES,
            (None, true) => cores_bytes(),
            (None, false) => cores_bytes() + PROCESS_BYTES,
        };
        let mut publish = |uses: &[(Scalar, u64)]| {
            uses.iter().for_each(|(scalar, bytes)| metrics.set(*scalar, *bytes));
            uses.iter().map(|(_, bytes)| bytes).sum::<u64>()
        };
        let heap_bytes = publish(&[
            (Scalar::MemoryRequests, requests_bytes),
            (Scalar::MemoryDirtyPages, store.arena_memory_bytes()),
            // Committed entries share their data with the log.
            (Scalar::MemoryLog, log_bytes),
            (Scalar::MemoryResponses, responses_bytes),
            (Scalar::MemoryBuffers, components.buffers),
            (Scalar::MemoryClients, clients_bytes),
            (Scalar::MemoryPageTables, pager.overhead_bytes() + store.freelist_bytes()),
        ]);
        let freed_bytes = match cx.share.set_heap(heap_bytes) {
            Some(_) if cx.config.follows_default() => 0,
            Some(uncounted_bytes) => uncounted_bytes,
            None => self.heap_peak_bytes(heap_bytes, cx.step.now_us()) - heap_bytes,
        };
        heap_bytes
            + publish(&[
                (Scalar::MemoryFreed, freed_bytes),
                (Scalar::MemoryCheckpoint, components.checkpoint),
                (Scalar::MemorySockets, sockets_bytes),
                (Scalar::MemoryKernel, kernel_bytes),
                (Scalar::MemoryBase, base_bytes),
            ])
    }

    /// Records the size of the heap, and returns its recent peak.
    fn heap_peak_bytes(&mut self, heap_bytes: u64, now_us: u64) -> u64 {
        let [mut current, mut previous] = self.heap_peak_bytes;
        if self.period_ends_us <= now_us {
            self.period_ends_us = now_us + PEAK_PERIOD_US;
            (current, previous) = (0, current);
        }
        self.heap_peak_bytes = [current.max(heap_bytes), previous];
        current.max(heap_bytes).max(previous)
    }
}
