//! Stops a shard, on request or after the member's removal.
//!
//! Invariant: a shutdown ends after `STOP_US_MAX`, even if work remains.

use super::Shard;
use crate::call::Message;
use crate::config::DEFAULT_OWNER;
use crate::effect::{Effect, Effects};
use crate::ids::CoreId;

/// A shutdown ends after this long, even if work remains.
const STOP_US_MAX: u64 = 4_000_000;

/// Client streams are ended this long after a shutdown begins.
const STOP_STREAMS_US: u64 = 1_000_000;

#[derive(Clone, Copy, Debug)]
pub(super) struct Stopping {
    since_us: u64,
    are_streams_ended: bool,
}

impl Shard {
    /// Records that the group of `core` has removed this member. The process ends only when all
    /// groups have done so, because a remaining group may need this member's vote to commit the
    /// removal.
    #[cold]
    #[inline(never)]
    pub(super) fn on_removed(&mut self, core: CoreId, fx: &mut Effects) {
        let is_new = self.removed_from.insert(core);
        if self.core != DEFAULT_OWNER {
            if is_new {
                fx.forward(DEFAULT_OWNER, Message::LeftGroup(core));
            }
        } else if self.removed_from.len() == self.sessions.context.config.keyspaces.len() {
            fx.push(Effect::EndProcess);
        }
    }

    pub(super) fn on_shutdown(&mut self) {
        if self.stopping.is_some() {
            return;
        }
        let since_us = self.sessions.context.now_us;
        self.stopping = Some(Stopping { since_us, are_streams_ended: false });
        self.sessions.on_shutdown();
        self.wal.on_shutdown();
        if let Some(hosted) = &mut self.hosted {
            hosted.on_shutdown();
        }
        if let Some(local) = &mut self.local {
            local.replica.on_shutdown();
        }
    }

    pub(super) fn run_stop(&mut self, fx: &mut Effects) {
        if self.stopping.is_some() {
            self.advance_shutdown(fx);
        }
    }

    /// Advances a shutdown: finishes pending calls, ends the streams, and then emits
    /// `Effect::Stop`.
    #[cold]
    #[inline(never)]
    fn advance_shutdown(&mut self, fx: &mut Effects) {
        let Some(stopping) = &mut self.stopping else { return };
        let elapsed_us = self.sessions.context.now_us - stopping.since_us;
        if !stopping.are_streams_ended && STOP_STREAMS_US <= elapsed_us {
            stopping.are_streams_ended = true;
            self.sessions.end_streams();
        }
        let is_quiet = self.local.as_ref().is_none_or(|local| local.replica.is_idle())
            && self.hosted.as_ref().is_none_or(|hosted| hosted.is_idle())
            && self.wal.is_idle();
        let are_clients_gone = !self.sessions.has_clients() && self.forwarding_cores == 0;
        if (is_quiet && are_clients_gone) || STOP_US_MAX <= elapsed_us {
            self.is_stopped = true;
            self.observer.audit.review(self.sessions.context.now_us, true, fx);
            if self.local.is_none() {
                fx.forward(DEFAULT_OWNER, Message::Stopped);
            }
            return fx.push(Effect::Stop);
        }
        fx.wake_at(self.sessions.context.now_us + 20_000);
    }
}
