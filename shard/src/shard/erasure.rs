//! Erases this core's WAL for the replicas that are being defragmented, on this core or on others.
//!
//! Invariants:
//! - Every request gets one response, at the latest when the erasure has not advanced for a request timeout.
//! - A request is served by an erasure that began after it, and after the dropped groups had left the WAL.
//!
//! Source: docs/design/storage.md.

use api::keyspace::GroupKey;
use engine::wal::position::{GroupId, SegmentId};

use super::Shard;
use crate::call::{Defragmenter, Message, Obstacle, WalErasure};
use crate::effect::Effects;
use crate::publisher::Publisher;
use crate::replica::DEFRAGMENT_POLL_US;

/// The requests. A replica has one at a time at each core.
#[derive(Debug, Default)]
pub(super) struct Erasures {
    /// Those that the erasure in progress serves.
    served: Vec<Defragmenter>,
    waiting: Vec<Defragmenter>,
    /// How far the WAL and the own keyspace's checkpoints had come when either last advanced.
    progress: ((Option<SegmentId>, u64), u64),
    /// When the erasure fails, unless one of them advances again.
    deadline_us: u64,
}

impl Erasures {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.served.is_empty() && self.waiting.is_empty()
    }
}

impl Shard {
    #[cold]
    pub(super) fn on_erasure_message(&mut self, message: WalErasure, fx: &mut Effects) {
        fx.step_again();
        let (to, result) = match message {
            WalErasure::Request(from) => return self.erasures.waiting.push(from),
            WalErasure::End(to, result) => (to, result),
        };
        let replica = match to.group {
            GroupKey::OWN => self.local.as_mut().map(|local| &mut local.replica),
            group => self.hosted.as_mut().and_then(|hosted| hosted.replica_for_input(group)),
        };
        replica.into_iter().for_each(|replica| replica.on_wal_erased(to.attempt, result));
    }

    #[cold]
    #[inline(never)]
    pub(super) fn run_erasures(&mut self, fx: &mut Effects) {
        let context = &self.sessions.context;
        let (now_us, timeout_us) = (context.now_us, context.config.raft.request_timeout_us());
        let is_log_retained = context.config.storage.is_log_retained;
        // The checkpoints of a keyspace that holds no stale segment bring the end no nearer.
        let holder = self.local.as_ref().filter(|_| self.own_stale_entry().is_some());
        let own_progress = holder.map_or(0, |local| local.replica.checkpoint_progress());
        let (erasures, progress) =
            (&mut self.erasures, (self.wal.erasure_progress(), own_progress));
        let is_new = erasures.served.is_empty();
        if is_new {
            erasures.served = std::mem::take(&mut erasures.waiting);
        }
        let has_advanced = std::mem::replace(&mut erasures.progress, progress) != progress;
        if is_new || has_advanced {
            erasures.deadline_us = now_us + timeout_us;
        }
        let result = if is_log_retained {
            Err(Obstacle::LogRetained)
        } else if self.erase(fx) {
            Ok(())
        } else if self.erasures.deadline_us <= now_us {
            self.wal.abandon_erasure();
            Err(Obstacle::WalKept)
        } else {
            return fx.wake_at(now_us + DEFRAGMENT_POLL_US);
        };
        for to in std::mem::take(&mut self.erasures.served) {
            match to.core == self.core {
                true => self.on_erasure_message(WalErasure::End(to, result), fx),
                false => fx.forward(to.core, Message::WalErasure(WalErasure::End(to, result))),
            }
        }
        fx.step_again();
    }

    /// The last entry that the core's own keyspace needs of the stale segments, if an erasure waits for it.
    fn own_stale_entry(&self) -> Option<u64> {
        let group = GroupId(self.sessions.context.config.group);
        self.wal.last_stale_entry(group).filter(|_| self.wal.awaits_release())
    }

    /// Returns whether the served requests are fulfilled.
    fn erase(&mut self, fx: &mut Effects) -> bool {
        if !self.wal.is_erasing() {
            // A catalog that is not published yet may drop a keyspace.
            let publisher = self.local.as_ref().and_then(|local| local.publisher.as_ref());
            if publisher.is_some_and(Publisher::has_work)
                || self.hosted.as_ref().is_some_and(|hosted| hosted.is_removing())
            {
                return false;
            }
            let is_for_own_replica = self.erasures.served.iter().any(|it| it.core == self.core);
            if !is_for_own_replica && !self.wal.has_remains() {
                return true;
            }
            self.wal.begin_erasure();
        }
        self.wal.erase(fx);
        if let (Some(index), Some(local)) = (self.own_stale_entry(), &mut self.local) {
            local.replica.release_log_to(index);
        }
        if let Some(hosted) = self.hosted.as_mut().filter(|_| self.wal.awaits_release()) {
            hosted.release_oldest(&mut self.wal);
        }
        !self.wal.is_erasing()
    }
}
