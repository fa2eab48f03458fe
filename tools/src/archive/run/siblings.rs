//! Keeps the shards of one keyspace in one timeline.
//!
//! When a directory is put back, a shard that was idle has lost nothing, and cannot see by itself that
//! its next revisions belong to another history.
//!
//! Invariant: a shard copies from a new connection only after every shard has had a response, over a
//! connection whose history it has judged, to a request that is newer than that connection.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

#[derive(Debug)]
pub(super) struct Siblings {
    timeline: AtomicU64,
    /// For each shard, the uptime of its last such request.
    judged_at_us: Vec<AtomicI64>,
}

impl Siblings {
    pub(super) fn new(shards: u16) -> Siblings {
        Siblings {
            timeline: 1.into(),
            judged_at_us: (0..shards).map(|_| i64::MIN.into()).collect(),
        }
    }

    /// The timeline that all shards must be in.
    pub(super) fn timeline(&self) -> u64 {
        self.timeline.load(Ordering::SeqCst)
    }

    pub(super) fn raise_timeline(&self, timeline: u64) {
        self.timeline.fetch_max(timeline, Ordering::SeqCst);
    }

    /// Notes that a shard's judgement still held at an uptime.
    pub(super) fn confirm(&self, shard: u16, at_us: i64) {
        self.judged_at_us[usize::from(shard)].fetch_max(at_us, Ordering::SeqCst);
    }

    /// A shard that has confirmed nothing since an uptime.
    pub(super) fn silent_since(&self, at_us: i64) -> Option<usize> {
        self.judged_at_us.iter().position(|it| it.load(Ordering::SeqCst) < at_us)
    }
}
