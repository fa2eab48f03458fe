//! *Releases* held leases: appends an entry that makes them count again, from their true age. That happens
//! when a lease has had no renewal for half of its TTL, and when a new leader finds it held.
//!
//! A new leader gives a held lease its whole TTL, so the release bounds what a leader change adds. For
//! example, a lease of 30 s is released 15 s after its last renewal, and a later leader deducts those
//! 15 s.
//!
//! Invariants:
//! - A lease is no longer renewed in memory from the moment at which its release is appended.
//! - At most one such entry is not applied yet.
//!
//! Source: docs/design/leases.md.

use api::Command;

use super::SLICE_UNITS;
use super::clock::LeaseClock;
use crate::limits::EXPIRY_SCAN_US;
use crate::replica::state::context::Context;
use crate::replica::write::pending::Waiter;
use crate::replica::write::propose::Proposals;

#[derive(Debug, Default)]
pub(super) struct Releases {
    /// The term and the index of the last release. Within that term, the next one waits until it is
    /// applied.
    last: (u64, u64),
    /// The leases that become due between two scans share an entry.
    next_scan_us: u64,
}

impl Releases {
    /// Call this in each step of a leader that keeps the leases.
    #[inline]
    pub fn run(&mut self, cx: &mut Context, clock: &mut LeaseClock, proposals: &mut Proposals) {
        if self.next_scan_us <= cx.step.now_us()
            && self.last <= (cx.term(), cx.engine.applied_index())
        {
            self.scan(cx, clock, proposals);
        }
    }

    #[inline(never)]
    fn scan(&mut self, cx: &mut Context, clock: &mut LeaseClock, proposals: &mut Proposals) {
        let count_max = cx.step.part_of(SLICE_UNITS) as usize;
        let ages_ms = clock.due_releases(cx.step.now_us(), count_max);
        if ages_ms.len() < count_max {
            self.next_scan_us = cx.step.now_us() + EXPIRY_SCAN_US;
        }
        if ages_ms.is_empty() {
            return;
        }
        cx.step.on_served(ages_ms.len() as u32);
        let command = Command::LeaseAges { ages_ms: ages_ms.clone() };
        if proposals.propose_own(cx, &command, Waiter::Unattended) {
            clock.on_ages_appended(&ages_ms);
            self.last = (cx.term(), cx.raft.last_index().0);
        }
    }
}
