//! The table of the client streams that have created watches, with each stream's watch IDs and
//! flow-control credit.
//!
//! Invariants:
//! - A stream's [`WatchOwner`] is its slot in the table, so delivering an event needs no search.
//! - A slot is reused, but not before the last watch of its stream is removed. Until then, a closed
//!   stream takes no events, and cannot be found by its origin.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, Index, IndexMut};
use std::sync::Arc;

use api::{Charge, MemoryBudget, tree_entry_bytes, tree_root_bytes};
use engine::watch::watcher::{WatchOwner, WatcherId};
use slab::Slab;

use crate::call::{Origin, WatchNotice};
use crate::limits::WATCH_CREDIT_BYTES;
use crate::replica::state::identity::Identity;

/// The most watches of a stream that are remembered after compaction ended them. A client that never
/// cancels them gets no response to cancelling the oldest.
const COMPACTED_MAX: usize = 1_024;

/// All watch streams of the group on this member.
#[derive(Debug, Default)]
pub(super) struct Streams {
    slots: Slab<Stream>,
    owners: BTreeMap<Origin, WatchOwner>,
    /// The number of watches of each user that has any.
    counts: BTreeMap<Arc<str>, usize>,
}

/// One client stream.
#[derive(Debug)]
pub(super) struct Stream {
    pub origin: Origin,
    /// The address and the caller that created the latest watch.
    pub client: Option<Arc<str>>,
    pub identity: Identity,
    /// See [`crate::call::WatchCreate::recipe_key`].
    pub recipe_key: Option<Box<[u8]>>,
    pub watches: BTreeMap<i64, WatcherId>,
    /// Those that compaction ended: as in etcd they keep their ids until the client cancels them too.
    pub compacted: BTreeSet<i64>,
    pub next_watch_id: i64,
    pub credit_bytes: i64,
    pub unfinished: Option<Box<Unfinished>>,
    /// Its client has sent a request for progress, and so expects responses without events.
    pub has_requested_progress: bool,
    pub is_closed: bool,
    charge: Charge,
    /// What it has added to `counts`.
    counted: Option<(Arc<str>, usize)>,
}

/// A response of which a stream has received only the first fragments.
#[derive(Debug)]
pub(super) struct Unfinished {
    pub watch_id: i64,
    pub revision: i64,
    /// The stream's notices that wait for the end of the response, oldest first.
    pub notices: Vec<WatchNotice>,
}

impl Streams {
    pub fn find(&self, origin: Origin) -> Option<WatchOwner> {
        self.owners.get(&origin).copied()
    }

    /// A new stream has no watches and full credit.
    pub fn find_or_add(&mut self, origin: Origin, memory: &MemoryBudget) -> WatchOwner {
        *self.owners.entry(origin).or_insert_with(|| {
            WatchOwner(self.slots.insert(Stream {
                origin,
                client: None,
                identity: Identity::Anonymous,
                recipe_key: None,
                watches: BTreeMap::new(),
                compacted: BTreeSet::new(),
                next_watch_id: 0,
                credit_bytes: WATCH_CREDIT_BYTES as i64,
                unfinished: None,
                has_requested_progress: false,
                is_closed: false,
                charge: memory.charge(0),
                counted: None,
            }))
        })
    }

    pub fn close(&mut self, owner: WatchOwner) {
        let stream = &mut self.slots[owner.0];
        (stream.is_closed, stream.credit_bytes, stream.unfinished) = (true, 0, None);
        self.owners.remove(&stream.origin);
        self.on_changed(owner);
    }

    /// Removes a closed stream that has no watches left. Removing the last stream frees the table.
    pub fn remove(&mut self, owner: WatchOwner) {
        let stream = self.slots.remove(owner.0);
        assert!(stream.is_closed && stream.watches.is_empty());
        if self.slots.is_empty() {
            self.slots = Slab::new();
        }
    }

    /// The first open stream after `origin`, or the first of all.
    pub fn next_after(&self, origin: Option<Origin>) -> Option<(Origin, WatchOwner)> {
        let from = origin.map_or(Bound::Unbounded, Bound::Excluded);
        self.owners.range((from, Bound::Unbounded)).next().map(|(origin, owner)| (*origin, *owner))
    }

    /// Charges and counts a stream as it is now.
    pub fn on_changed(&mut self, owner: WatchOwner) {
        let stream = &mut self.slots[owner.0];
        stream.update_charge();
        let user =
            stream.identity.user().filter(|_| !stream.is_closed && !stream.watches.is_empty());
        let counted = user.map(|user| (Arc::clone(user), stream.watches.len()));
        if let Some((user, count)) = &counted {
            *self.counts.entry(Arc::clone(user)).or_default() += count;
        }
        if let Some((user, count)) = std::mem::replace(&mut stream.counted, counted) {
            let total = self.counts.get_mut(&user).expect("the stream was counted");
            *total -= count;
            if *total == 0 {
                self.counts.remove(&user);
            }
        }
    }

    pub fn watches_of(&self, user: &str) -> usize {
        self.counts.get(user).copied().unwrap_or(0)
    }
}

impl Index<WatchOwner> for Streams {
    type Output = Stream;

    fn index(&self, owner: WatchOwner) -> &Stream {
        &self.slots[owner.0]
    }
}

impl IndexMut<WatchOwner> for Streams {
    fn index_mut(&mut self, owner: WatchOwner) -> &mut Stream {
        &mut self.slots[owner.0]
    }
}

impl Stream {
    pub fn user(&self) -> Option<&str> {
        self.identity.user().map(|user| &**user)
    }

    fn update_charge(&mut self) {
        let watches_bytes = self.watches.len() * tree_entry_bytes::<(i64, WatcherId)>();
        self.charge.resize(
            size_of::<Stream>()
                + tree_entry_bytes::<(Origin, WatchOwner)>()
                + watches_bytes.max(tree_root_bytes::<(i64, WatcherId)>())
                + self.compacted.len() * tree_entry_bytes::<i64>()
                + self.user().map_or(0, str::len)
                + self.recipe_key.as_ref().map_or(0, |key| key.len())
                + self.unfinished.as_ref().map_or(0, |it| size_of_val(&it.notices[..])),
        );
    }

    /// Whether events of this watch may be sent now.
    #[inline]
    pub fn takes_events(&self, watch_id: i64) -> bool {
        0 < self.credit_bytes && self.unfinished.as_ref().is_none_or(|it| it.watch_id == watch_id)
    }

    /// The first watch whose ID is above `after`, or the first of all.
    pub fn next_watch(&self, after: Option<i64>) -> Option<(i64, WatcherId)> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.watches.range((from, Bound::Unbounded)).next().map(|(id, watcher)| (*id, *watcher))
    }

    pub fn has_id(&self, watch_id: i64) -> bool {
        self.watches.contains_key(&watch_id) || self.compacted.contains(&watch_id)
    }

    pub fn on_compacted(&mut self, watch_id: i64) {
        self.watches.remove(&watch_id);
        self.compacted.insert(watch_id);
        if COMPACTED_MAX < self.compacted.len() {
            self.compacted.pop_first();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::input::{ConnectionId, CoreId};

    #[test]
    fn a_reused_slot_keeps_nothing_of_its_last_stream() {
        let origin = |stream| Origin {
            core: CoreId(0),
            group: Default::default(),
            connection: ConnectionId(7),
            stream,
        };
        let mut streams = Streams::default();
        let [first, second] =
            [1, 3].map(|stream| streams.find_or_add(origin(stream), &MemoryBudget::default()));
        assert_eq!(streams.find_or_add(origin(1), &MemoryBudget::default()), first);
        streams[first].credit_bytes = 0;
        streams[first].on_compacted(4);
        streams.close(first);
        streams.remove(first);

        assert_eq!(streams.find_or_add(origin(5), &MemoryBudget::default()), first);
        assert_eq!(streams.find(origin(1)), None);
        assert_eq!(streams[first].credit_bytes, WATCH_CREDIT_BYTES as i64);
        assert!(!streams[first].has_id(4));

        for owner in [first, second] {
            streams.close(owner);
            streams.remove(owner);
        }
        assert_eq!(streams.slots.capacity(), 0);
    }
}
