//! Asks for the progress of a connection's watches: every few seconds, and once more before they move. A
//! watch resumes after its last message, which for a quiet key would be older than any retention.
//!
//! Source: docs/format/wire.md.

use std::collections::BTreeSet;

use crate::connection::Connection;
use crate::health::Trouble;
use crate::watch_table::WatchTable;

/// Each watch is refreshed with one of this many probes, in whose packet the request travels.
const PROBES_PER_REFRESH: u64 = 5;
/// A watch that is behind gets no notice, so the wait ends within this many ticks.
const WAIT_TICKS: u32 = 2;

#[derive(Default)]
pub(crate) struct Refresh {
    probes: u64,
    /// The IDs of the watches that wait for their last notice on this connection.
    awaited: BTreeSet<u64>,
    ticks_left: u32,
}

impl Refresh {
    pub(crate) fn is_pending(&self) -> bool {
        !self.awaited.is_empty()
    }

    pub(crate) fn on_progress(&mut self, id: u64) {
        self.awaited.remove(&id);
    }

    pub(crate) fn on_tick(&mut self) {
        self.ticks_left = self.ticks_left.saturating_sub(1);
        if self.ticks_left == 0 {
            self.awaited.clear();
        }
    }
}

impl Connection {
    /// Call this with each probe.
    pub(crate) fn refresh_some_watches(&mut self, watches: &mut WatchTable) {
        self.refresh.probes = (self.refresh.probes + 1) % PROBES_PER_REFRESH;
        let turn = self.refresh.probes;
        self.request_progress(watches, |key| key % PROBES_PER_REFRESH == turn);
    }

    /// The watches are about to move.
    pub(crate) fn refresh_all_watches(&mut self, watches: &mut WatchTable) {
        if self.health.trouble() != Trouble::SILENT {
            self.refresh.awaited = self.request_progress(watches, |_| true);
            self.refresh.ticks_left = WAIT_TICKS;
            self.outgoing.notify_one();
        }
    }

    fn request_progress(
        &mut self,
        watches: &mut WatchTable,
        is_due: impl Fn(u64) -> bool,
    ) -> BTreeSet<u64> {
        // Any other server may be an adapter for an old etcd, whose notices can overtake its events.
        if !self.session.has_repeats() {
            return BTreeSet::new();
        }
        let due =
            self.watch_keys.iter().filter(|(_, key)| is_due(**key) && watches.begin_refresh(**key));
        let ids: BTreeSet<_> = due.map(|(id, _)| *id).collect();
        ids.iter().for_each(|id| self.session.watch_progress(*id));
        ids
    }
}
