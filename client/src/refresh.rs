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
/// The same while the keyspace is idle. Each refresh wakes it at the member.
const PROBES_PER_IDLE_REFRESH: u64 = 6 * PROBES_PER_REFRESH;
/// A keyspace is idle once this many refreshes in a row have found no new revision. One is not
/// enough, because a member that is briefly cut off has none either.
const REFRESHES_UNTIL_IDLE: u64 = PROBES_PER_IDLE_REFRESH / PROBES_PER_REFRESH;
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

/// What the refreshes of one watch have found on its current connection.
#[derive(Default)]
pub(crate) struct Idleness {
    revision: i64,
    repeats: u64,
}

impl Idleness {
    pub(crate) fn on_refreshed(&mut self, revision: i64) {
        let repeats = if revision == self.revision { self.repeats + 1 } else { 0 };
        *self = Idleness { revision, repeats };
    }

    pub(crate) fn is_idle(&self) -> bool {
        REFRESHES_UNTIL_IDLE <= self.repeats
    }
}

impl Connection {
    /// Call this with each probe.
    pub(crate) fn refresh_some_watches(&mut self, watches: &mut WatchTable) {
        self.refresh.probes += 1;
        let probe = self.refresh.probes;
        self.request_progress(watches, |watches, key| is_due(watches, key, probe));
    }

    /// The watches are about to move.
    pub(crate) fn refresh_all_watches(&mut self, watches: &mut WatchTable) {
        if self.health.trouble() != Trouble::SILENT {
            self.refresh.awaited = self.request_progress(watches, |_, _| true);
            self.refresh.ticks_left = WAIT_TICKS;
            self.outgoing.notify_one();
        }
    }

    fn request_progress(
        &mut self,
        watches: &mut WatchTable,
        is_due: impl Fn(&WatchTable, u64) -> bool,
    ) -> BTreeSet<u64> {
        // Any other server may be an adapter for an old etcd, whose notices can overtake its events.
        if !self.session.has_repeats() {
            return BTreeSet::new();
        }
        let due = self
            .watch_keys
            .iter()
            .filter(|(_, key)| is_due(watches, **key) && watches.begin_refresh(**key));
        let ids: BTreeSet<_> = due.map(|(id, _)| *id).collect();
        ids.iter().for_each(|id| self.session.watch_progress(*id));
        ids
    }
}

fn is_due(watches: &WatchTable, key: u64, probe: u64) -> bool {
    let probes = if watches.is_idle(key) { PROBES_PER_IDLE_REFRESH } else { PROBES_PER_REFRESH };
    (probe + key).is_multiple_of(probes)
}

#[cfg(test)]
mod tests {
    use api::wire::WireResponseHeader;

    use super::*;
    use crate::WatchRequest;
    use crate::watch_table::Opened;

    fn attach(watches: &mut WatchTable, generation: u64) {
        watches.attach_all(generation, 1, true, |_, _, _| Opened::WithId(1));
    }

    /// Refreshes the watch once for each revision, and returns how often it is then due in a minute.
    fn refresh(watches: &mut WatchTable, key: u64, revisions: &[i64]) -> usize {
        for &revision in revisions {
            assert!(watches.begin_refresh(key));
            watches.on_progress(key, WireResponseHeader { revision, raft_term: 1 });
        }
        (0..60).filter(|probe| is_due(watches, key, *probe)).count()
    }

    #[test]
    fn a_watch_is_refreshed_less_often_only_after_30_s_without_a_revision_at_one_member() {
        let watches = &mut WatchTable::default();
        let (key, ..) =
            watches.open(None, WatchRequest { start_revision: 11, ..Default::default() });
        attach(watches, 1);
        assert_eq!(refresh(watches, key, &[10; 6]), 12);
        assert_eq!(refresh(watches, key, &[10]), 2);
        assert_eq!(refresh(watches, key, &[11]), 12);
        assert_eq!(refresh(watches, key, &[11; 6]), 2);

        watches.detach(key, 1, 1);
        attach(watches, 2);
        assert_eq!(refresh(watches, key, &[]), 12);
    }
}
