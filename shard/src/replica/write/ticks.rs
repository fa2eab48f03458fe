//! Advances the lease clock. The leader appends a *tick*, which holds the time since the previous one, ahead of
//! other entries about once a second. That takes no sync of its own. Without other entries it ticks as rarely as its
//! leases allow.
//!
//! Invariants:
//! - A tick is valid only in the term in which it was created. It is never forwarded to another leader.
//! - Of the time before an entry is applied, later ticks count at most what a lease's record allows for. So at
//!   most one tick is not applied yet, the next counts from when it is, and only idle time makes a tick long.
//! - The ticks of one term add up to no more than the time that its leader has been in office.
//!
//! Source: docs/design/leases.md.

use api::{Command, ProposalId};
use engine::command;
use engine::limits::LEASE_TICK_MS_MAX;
use raft::EntryKind;

use crate::replica::state::context::Context;

/// The lease clock ticks this often while other entries are appended.
pub(crate) const TICK_INTERVAL_US: u64 = 1_000_000;
/// A leader that has inherited leases ticks after this long, and then whenever its time has doubled, so that
/// short terms count too.
const FIRST_TICK_US: u64 = TICK_INTERVAL_US / 8;
const ALLOWANCE_US: u64 = 1_000 * LEASE_TICK_MS_MAX as u64;
const _: () = assert!(TICK_INTERVAL_US < ALLOWANCE_US);

/// The state of the clock's ticks in one term.
#[derive(Debug, Default)]
pub(crate) struct Ticks {
    term: u64,
    is_running: bool,
    /// The index of the last tick, until it is applied.
    unapplied: Option<u64>,
    /// The time from which the next tick counts.
    since_us: u64,
    /// The applied index when `since_us` was last reviewed.
    reviewed_index: u64,
    /// The sum of the ticks so far. It bounds the time until the next.
    counted_us: u64,
}

impl Ticks {
    /// Call this in each step of a leader that keeps the leases, and [`Ticks::stop`] in any other.
    #[inline]
    pub fn update(&mut self, cx: &Context, lease_count: usize) {
        if self.term != cx.term() {
            let counted_us = if 0 < lease_count { 0 } else { u64::MAX };
            *self = Ticks { term: cx.term(), counted_us, ..Ticks::default() };
        }
        if !self.is_running {
            self.since_us = cx.step.now_us();
        }
        self.is_running = 0 < lease_count;
        if self.is_running {
            self.review(cx);
        }
    }

    pub fn stop(&mut self) {
        self.is_running = false;
    }

    /// When a group without other entries ticks, if its leases need a tick after `interval_us`.
    #[inline]
    pub fn idle_due_us(&self, interval_us: u64) -> u64 {
        self.since_us + self.counted_us.clamp(FIRST_TICK_US, interval_us)
    }

    /// Call this before another entry is appended, because that may store the clock's time.
    #[inline]
    pub(super) fn precede_entry(&mut self, cx: &mut Context) {
        if self.is_running && self.since_us + TICK_INTERVAL_US <= cx.step.now_us() {
            self.append(cx);
        }
    }

    /// Appends a tick, unless the last is not applied yet. Returns whether it did.
    #[inline(never)]
    pub(super) fn append(&mut self, cx: &mut Context) -> bool {
        self.review(cx);
        let elapsed_us = cx.step.now_us() - self.since_us;
        if self.term != cx.term() || elapsed_us < FIRST_TICK_US {
            return false;
        }
        let (elapsed_ms, mut entry) =
            (u32::try_from(elapsed_us / 1_000).unwrap_or(u32::MAX), Vec::new());
        command::encode(&Command::LeaseTick { elapsed_ms }, ProposalId::default(), &mut entry);
        let is_appended = cx.raft.propose_taking(EntryKind::Command, &mut entry.into()).is_ok();
        if is_appended {
            self.unapplied = Some(cx.raft.last_index().0);
            self.since_us = cx.step.now_us();
            self.counted_us = self.counted_us.saturating_add(elapsed_us);
        }
        is_appended
    }

    /// Drops the time that the next tick must not count.
    #[inline]
    fn review(&mut self, cx: &Context) {
        let (now_us, applied_index) = (cx.step.now_us(), cx.engine.applied_index());
        if self.unapplied.is_some() {
            self.unapplied.take_if(|index| *index <= applied_index);
            self.since_us = now_us;
        }
        if std::mem::replace(&mut self.reviewed_index, applied_index) < cx.raft.last_index().0 {
            self.since_us = self.since_us.max(now_us.saturating_sub(ALLOWANCE_US));
        }
    }
}
