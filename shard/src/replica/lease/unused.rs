//! Proposes to end unused leases before grants would be refused for lack of memory, or by a limit on leases.
//! A lease is *unused* if a put with a TTL made it, it was never renewed, and it has no key left.
//!
//! Invariant: nothing is read or proposed until the memory for records, or the operator's limit on leases, is
//! nearly used up.
//!
//! Source: docs/design/coordination.md.

use api::Command;
use engine::limits::LEASE_RENEWALS_MAX;

use crate::memory::Pool;
use crate::replica::state::context::Context;
use crate::replica::write::pending::Waiter;
use crate::replica::write::propose::Proposals;

/// The search begins when a sixteenth of the memory for records, or of a limit, is left. That part takes the
/// new grants until the first leases have ended. For example, a limit of 1,600 leases starts it at about
/// 1,500.
pub(in crate::replica) const HEADROOM_SHARE: usize = 16;
/// The memory that one slice frees if all its leases are unused.
const SLICE_BYTES: usize = 96 * LEASE_RENEWALS_MAX;
/// The most slices after one review. They can end 8,192 leases, which is more than a core grants before the
/// next.
const SLICES_MAX: usize = 8;

#[derive(Debug, Default)]
pub(crate) struct UnusedLeases {
    /// The ID at which the search continues.
    from: u64,
    slices_left: usize,
    /// Since the last review, a grant has reached the headroom of a limit on leases.
    is_limit_near: bool,
}

impl UnusedLeases {
    pub fn on_limit_near(&mut self) {
        self.is_limit_near = true;
    }

    /// Decides how many slices of the search to run. Call this whenever the gauges are refreshed. A follower
    /// takes part too, because it may have less memory than its leader.
    pub fn review(&mut self, cx: &mut Context) {
        let records = cx.memory.budget(Pool::Records);
        let allowed_bytes = records.limit_bytes() - records.limit_bytes() / HEADROOM_SHARE;
        let excess_bytes = records.used_bytes().saturating_sub(allowed_bytes);
        // While the other pools use much memory, this one refuses grants well below its own limit. So also
        // ask it whether another sixteenth of its present size would fit.
        let is_short = std::mem::take(&mut self.is_limit_near)
            || !records.fits(records.used_bytes() / HEADROOM_SHARE);
        self.slices_left = excess_bytes.div_ceil(SLICE_BYTES).clamp(is_short.into(), SLICES_MAX);
        cx.step.run_again_if(0 < self.slices_left);
    }

    #[inline]
    pub fn run(&mut self, cx: &mut Context, proposals: &mut Proposals) {
        if 0 < self.slices_left {
            self.trim(cx, proposals);
        }
    }

    #[cold]
    #[inline(never)]
    fn trim(&mut self, cx: &mut Context, proposals: &mut Proposals) {
        if !cx.store.is_open() || (!cx.is_leader() && proposals.is_task_pending()) {
            return;
        }
        let (engine, mut ids) = (&cx.engine, Vec::new());
        // A missing page has been requested, and the next slice continues there.
        let search = || engine.find_unused_leases(&mut self.from, &mut ids);
        engine.store().pager().without_blocking(search).ok();
        if ids.is_empty() {
            return self.slices_left = 0;
        }
        self.slices_left -= 1;
        cx.step.run_again();
        match cx.is_leader() {
            true => _ = proposals.propose_own(cx, &Command::TrimLeases { ids }, Waiter::Unattended),
            false => proposals.propose_task(cx, &Command::TrimLeases { ids }),
        }
    }
}
