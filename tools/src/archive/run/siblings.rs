//! What the tasks of one keyspace share. It keeps the shards in one timeline, and passes the settings
//! and the cuts to shard 0, which records them.
//!
//! When a directory is put back, a shard that was idle has lost nothing, and cannot see by itself that
//! its next revisions belong to another history.
//!
//! Invariants:
//! - A shard copies from a new connection only after every shard has had a response, over a
//!   connection whose history it has judged, to a request that is newer than that connection.
//! - A cut is offered only while every shard has the connection that it had when the cut began.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use tokio::sync::watch;

/// A cut whose times are uptimes.
#[derive(Clone, Debug)]
pub(super) struct TakenCut {
    pub revisions: Vec<i64>,
    pub asked_at_us: i64,
    pub received_at_us: i64,
}

#[derive(Debug)]
pub(super) struct Siblings {
    timeline: AtomicU64,
    /// For each shard, the uptime of its last such request.
    judged_at_us: Vec<AtomicI64>,
    /// The uptime at which a shard last judged a new connection.
    connected_at_us: AtomicI64,
    /// The newest cut that the other shards have archived.
    pub cut: watch::Sender<Option<TakenCut>>,
    /// As a mark has them.
    pub settings: watch::Sender<Option<String>>,
}

impl Siblings {
    pub(super) fn new(shards: u16) -> Siblings {
        Siblings {
            timeline: 1.into(),
            judged_at_us: (0..shards).map(|_| i64::MIN.into()).collect(),
            connected_at_us: i64::MIN.into(),
            cut: watch::Sender::default(),
            settings: watch::Sender::default(),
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

    /// The shards that have confirmed nothing since an uptime.
    pub(super) fn silent_since(&self, at_us: i64) -> impl Iterator<Item = usize> {
        let is_silent =
            move |shard: &usize| self.judged_at_us[*shard].load(Ordering::SeqCst) < at_us;
        (0..self.judged_at_us.len()).filter(is_silent)
    }

    /// Notes that a shard has judged a new connection. The revisions of an earlier cut may be those
    /// of another history.
    pub(super) fn note_connection(&self, at_us: i64) {
        self.connected_at_us.fetch_max(at_us, Ordering::SeqCst);
    }

    /// Whether no shard has connected since the cut began.
    pub(super) fn is_current(&self, cut: &TakenCut) -> bool {
        self.connected_at_us.load(Ordering::SeqCst) < cut.asked_at_us
    }
}
