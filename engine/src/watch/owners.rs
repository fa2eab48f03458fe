//! Counts the watchers of each stream, and decides when a stream that has asked for its progress can
//! be notified.
//!
//! Invariant: a stream is due at a revision only if all its watchers are synced and have started by
//! then, and none has received a later revision from history.

use std::collections::{BTreeMap, BTreeSet};

use api::tree_entry_bytes;

use super::watcher::WatchOwner;

#[derive(Clone, Copy, Debug, Default)]
struct Owner {
    watchers: u32,
    unsynced: u32,
    request: Request,
}

/// The state of a stream's request for progress.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Request {
    #[default]
    None,
    AwaitsSync,
    /// It waits until the feed has delivered this revision.
    Due(i64),
}

/// The streams that have watchers. `revision` is always the last one published.
#[derive(Debug, Default)]
pub(super) struct Owners {
    owners: BTreeMap<WatchOwner, Owner>,
    /// The start revision and the slot of each watcher that began in the future.
    starts: BTreeSet<(WatchOwner, i64, u32)>,
    due: BTreeSet<(i64, WatchOwner)>,
}

impl Owners {
    pub fn size_bytes(&self) -> usize {
        self.owners.len() * tree_entry_bytes::<(WatchOwner, Owner)>()
            + self.starts.len() * tree_entry_bytes::<(WatchOwner, i64, u32)>()
            + self.due.len() * tree_entry_bytes::<(i64, WatchOwner)>()
    }

    /// Counts a new watcher as synced.
    pub fn on_added(&mut self, (owner, start, slot): (WatchOwner, i64, u32), revision: i64) {
        if revision < start {
            self.starts.insert((owner, start, slot));
        }
        self.owners.entry(owner).or_default();
        self.change(owner, revision, |it| it.watchers += 1);
    }

    /// The watcher must count as synced.
    pub fn on_removed(&mut self, watcher: (WatchOwner, i64, u32), revision: i64) {
        self.starts.remove(&watcher);
        self.change(watcher.0, revision, |it| it.watchers -= 1);
    }

    pub fn on_unsynced(&mut self, owner: WatchOwner, revision: i64) {
        self.change(owner, revision, |it| it.unsynced += 1);
    }

    pub fn on_synced(&mut self, owner: WatchOwner, revision: i64) {
        self.change(owner, revision, |it| it.unsynced -= 1);
    }

    /// Whether the stream has watchers, and all are synced and have started.
    pub fn is_current(&self, owner: WatchOwner, revision: i64) -> bool {
        let is_synced = self.owners.get(&owner).is_some_and(|it| it.unsynced == 0);
        is_synced && last_start(&self.starts, owner) <= revision
    }

    /// Makes a stream due as soon as it is current. If an earlier request is still waiting, its notification responds to both.
    pub fn request_progress(&mut self, owner: WatchOwner, revision: i64) {
        if self.owners.get(&owner).is_some_and(|it| it.request == Request::None) {
            self.change(owner, revision, |it| it.request = Request::AwaitsSync);
        }
    }

    #[inline]
    pub fn has_due(&self, delivered: i64) -> bool {
        self.due.first().is_some_and(|(due, _)| *due <= delivered)
    }

    /// Takes a stream whose watchers have all their events up to the feed's revision, `delivered`.
    pub fn take_due(&mut self, delivered: i64) -> Option<WatchOwner> {
        let (_, owner) = self.has_due(delivered).then(|| self.due.pop_first())??;
        self.owners.get_mut(&owner).expect("a stream that is due has watchers").request =
            Request::None;
        Some(owner)
    }

    fn change(&mut self, owner: WatchOwner, revision: i64, change: impl FnOnce(&mut Owner)) {
        let state = self.owners.get_mut(&owner).expect("every watcher is counted");
        change(state);
        if let Request::Due(due) = state.request {
            self.due.remove(&(due, owner));
            state.request = Request::AwaitsSync;
        }
        if state.watchers == 0 {
            self.owners.remove(&owner);
        } else if state.request == Request::AwaitsSync && state.unsynced == 0 {
            let due = revision.max(last_start(&self.starts, owner));
            self.due.insert((due, owner));
            state.request = Request::Due(due);
        }
    }
}

fn last_start(starts: &BTreeSet<(WatchOwner, i64, u32)>, owner: WatchOwner) -> i64 {
    let mut own = starts.range((owner, 0, 0)..=(owner, i64::MAX, u32::MAX));
    own.next_back().map_or(0, |(_, start, _)| *start)
}
