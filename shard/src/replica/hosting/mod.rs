//! What only the replica of a hosted group does. A core has up to thousands of them, so an idle one
//! stops its heartbeats (`quiescence.rs`) and is stepped rarely, and their leaders are spread over the
//! members (`balance.rs`).
//!
//! Invariant: nothing here affects safety, only when elections happen and who wins them.
//!
//! Source: docs/design/keyspaces.md.

mod balance;
mod quiescence;

use balance::Balance;
pub(super) use balance::preferred_leader;
use quiescence::Quiescence;

use super::state::context::Context;
use crate::peers::{GroupPeers, PeerEvent};

/// The longest time between two steps of an idle replica.
const REST_US_MAX: u64 = 5_000_000;
/// The same while it has requests to time out. Longer rests end at a multiple of
/// this, so that the core wakes once for many replicas.
const REST_US_SHORT: u64 = crate::limits::EXPIRY_SCAN_US;

/// A quiescent replica frees its spare memory after this long without an input. A member that restarts
/// is back sooner, and so still finds the entries that it has missed.
const RELEASE_AFTER_US: u64 = 30_000_000;

#[derive(Debug, Default)]
pub(super) struct Hosting {
    pub quiescence: Quiescence,
    balance: Balance,
    /// When the replica last had an input.
    input_us: u64,
}

impl Hosting {
    #[inline]
    pub fn on_input(&mut self, now_us: u64) {
        self.input_us = now_us;
    }

    /// Call this before the replica handles `event`.
    #[inline]
    pub fn on_peer_event(&mut self, cx: &mut Context, event: &PeerEvent, are_writes_idle: bool) {
        if let PeerEvent::Opened { member, .. } = *event {
            self.balance.on_attached(cx, member);
        }
        self.quiescence.on_peer_event(cx, event, are_writes_idle);
    }

    /// Returns whether Raft gets this tick.
    pub fn on_tick(
        &mut self,
        cx: &mut Context,
        are_writes_idle: bool,
        peers: &mut GroupPeers<'_>,
    ) -> bool {
        if self.balance.run(cx) {
            self.quiescence.wake();
        }
        self.quiescence.on_tick(cx, are_writes_idle, peers)
    }

    /// Frees the memory that only serves a busy replica, if this one has been idle for long. Returns
    /// whether it has.
    pub fn release_idle_memory(&self, cx: &mut Context) -> bool {
        let is_idle = self.quiescence.is_quiescent()
            && self.input_us + RELEASE_AFTER_US <= cx.step.now_us()
            && cx.store.is_open()
            && !cx.is_out_of_raft()
            && !cx.engine.is_applying();
        if is_idle {
            cx.durable.trim_idle_log(
                &mut cx.raft,
                cx.engine.applied_index(),
                &cx.config,
                &cx.share,
            );
            cx.raft.shrink_log();
            cx.engine.store_mut().release_spare_memory();
            cx.apply.release_spare_memory();
            cx.step.release_spare_memory();
            cx.waits.release_spare_memory();
        }
        is_idle
    }

    /// When a quiescent replica is stepped again, in place of its next tick. The rest is as long as
    /// the time since its last input, so whatever that input began is at most twice as late. It ends
    /// soon after `due_us`.
    pub fn rest_until_us(&self, now_us: u64, has_deadlines: bool, due_us: u64) -> Option<u64> {
        if !self.quiescence.is_quiescent() {
            return None;
        }
        let rest_us_max = if has_deadlines { REST_US_SHORT } else { REST_US_MAX };
        let rest_us_max = due_us.saturating_sub(now_us).clamp(REST_US_SHORT, rest_us_max);
        Some(match (now_us - self.input_us).min(rest_us_max) {
            rest_us if rest_us <= REST_US_SHORT => now_us + rest_us,
            rest_us => (now_us + rest_us).next_multiple_of(REST_US_SHORT),
        })
    }
}
