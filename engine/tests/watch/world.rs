//! A registry between a naive history and clients that check every delivery.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::{Event, EventList, EventType, KeyRange, KeyValue, Reject, range_contains};
use engine::mvcc::budget::WorkBudget;
use engine::mvcc::read::history::{EventSink, HistoryProgress, SinkState};
use engine::mvcc::version::Position;
use engine::page::map::{Cause, Checksum, PageError, PageNumber};
use engine::watch::effort::{Effort, RESPONSE};
use engine::watch::history::{History, Reader};
use engine::watch::registry::{PageWait, ReadLimits, Registry, Turn};
use engine::watch::watcher::*;

/// How long a pass waits for a page, in steps.
pub const RETRY_STEPS: u64 = 5;

/// An event as the model keeps it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    pub at: Position,
    pub key: Vec<u8>,
    pub event_type: EventType,
    pub value_bytes: usize,
}

impl Change {
    fn event(&self) -> Event<'_> {
        static VALUE: [u8; 300 << 10] = [0; 300 << 10];
        let (key, value) = (&self.key[..], &VALUE[..self.value_bytes]);
        // The version carries the sub-revision.
        let (mod_revision, version) = (self.at.main, self.at.sub.into());
        let kv = KeyValue { key, value, mod_revision, version, ..KeyValue::default() };
        Event { event_type: self.event_type, kv, prev_kv: None }
    }
}

#[derive(Default)]
pub struct Store {
    pub changes: Vec<Change>,
    pub compact_revision: i64,
    /// The revisions whose values, or whose keys too, are on a page that is not in memory.
    pub missing_values: BTreeSet<i64>,
    pub missing_keys: BTreeSet<i64>,
    /// The events that passes have come to.
    pub scanned: Cell<usize>,
}

impl History for Store {
    fn read(
        &self,
        _: &mut Reader,
        (from, to): (Position, i64),
        budget: &mut WorkBudget,
        sink: &mut dyn EventSink,
    ) -> Result<Result<HistoryProgress, Reject>, PageError> {
        if from.main < self.compact_revision {
            return Ok(Err(Reject::Compacted));
        }
        let later = &self.changes[self.changes.partition_point(|it| it.at < from)..];
        let mut state = SinkState::Ready;
        for (number, change) in later.iter().take_while(|it| it.at.main <= to).enumerate() {
            let (more, revision) =
                (Ok(Ok(HistoryProgress::More { next: change.at })), change.at.main);
            if 0 < number && (budget.is_spent() || state == SinkState::Full) {
                return more;
            }
            let has_key = !self.missing_keys.contains(&revision);
            let is_wanted = has_key && sink.wants(&change.key);
            if !has_key || (is_wanted && self.missing_values.contains(&revision)) {
                let (page, expected) = (PageNumber(revision as u64), Checksum(0));
                let miss = PageError { page, count: 1, expected, cause: Cause::NotResident };
                return if change.at == from { Err(miss) } else { more };
            }
            if is_wanted && sink.declines(change.event_type) {
                return more;
            }
            if is_wanted {
                state = sink.on_event(change.event());
            }
            budget.spend(1 + u32::from(is_wanted));
            self.scanned.set(self.scanned.get() + 1);
        }
        Ok(Ok(HistoryProgress::Done))
    }
}

/// A watcher as its client sees it.
#[derive(Debug)]
pub struct Client {
    pub id: WatcherId,
    pub owner: WatchOwner,
    range: KeyRange,
    filters: WatchFilters,
    takes_parts: bool,
    start_revision: i64,
    first: i64,
    pub received: Vec<Position>,
    /// The highest revision that was reported to it.
    progress: i64,
}

impl Client {
    fn wanted<'s>(&self, store: &'s Store) -> impl Iterator<Item = &'s Change> {
        let after = self.received.last().copied();
        let is_past = |it: &Change| it.at.main < self.first || Some(it.at) <= after;
        store.changes[store.changes.partition_point(is_past)..].iter().filter(|it| {
            range_contains(&self.range.0, &self.range.1, &it.key)
                && self.filters.passes(it.event_type)
        })
    }

    fn on_progress(&mut self, store: &Store, revision: i64) {
        assert!(self.start_revision.max(self.first - 1).max(self.progress) <= revision, "{self:?}");
        assert!(self.received.last().is_none_or(|at| at.main <= revision), "progress went back");
        assert!(
            self.wanted(store).next().is_none_or(|it| revision < it.at.main),
            "progress ran ahead"
        );
        self.progress = revision;
    }
}

/// The clients by tag, and what they have seen.
#[derive(Default)]
pub struct Clients {
    pub by_tag: BTreeMap<i64, Client>,
    /// The deliveries that a stream still takes. One that is not listed takes all.
    pub credit: BTreeMap<WatchOwner, u64>,
    /// The streams that are between two parts, each with its watcher.
    reserved: BTreeMap<WatchOwner, i64>,
    released: Vec<WatchOwner>,
    unflushed: Vec<i64>,
    /// The number of events of each delivery.
    pub deliveries: Vec<usize>,
    pub refused: usize,
    pub parts: usize,
    pub compacted: Vec<CompactedWatcher>,
    /// Each response to a request for progress.
    pub progress: Vec<(WatchOwner, i64)>,
    /// The tags that have had a periodic notice.
    pub periodic: Vec<i64>,
}

impl Clients {
    fn forget(&mut self, tag: i64) -> Client {
        let client = self.by_tag.remove(&tag).unwrap();
        if self.reserved.get(&client.owner) == Some(&tag) {
            self.reserved.remove(&client.owner);
            self.released.push(client.owner);
        }
        client
    }
}

struct Checker<'w> {
    clients: &'w mut Clients,
    store: &'w Store,
    revision_bytes_max: usize,
}

impl Recipients for Checker<'_> {
    fn takes_events(&self, owner: WatchOwner, tag: i64) -> bool {
        self.clients.credit.get(&owner) != Some(&0)
            && self.clients.reserved.get(&owner).is_none_or(|reserved| *reserved == tag)
    }

    fn deliver(
        &mut self,
        delivery: &Delivery<'_>,
        events: &EventList,
        effort: &mut Effort,
    ) -> Credit {
        if !self.takes_events(delivery.owner, delivery.tag) {
            self.clients.refused += 1;
            return Credit::Refused;
        }
        self.clients.credit.entry(delivery.owner).and_modify(|credit| *credit -= 1);
        let client = self.clients.by_tag.get_mut(&delivery.tag).unwrap();
        assert_eq!(
            (delivery.owner, delivery.range),
            (client.owner, (&*client.range.0, &*client.range.1))
        );
        let wanted: Vec<_> = client.wanted(self.store).take(delivery.slots.len()).collect();
        let delivered = delivery.slots.iter().map(|slot| events.event(*slot as usize));
        assert!(
            delivered.eq(wanted.iter().map(|it| it.event())),
            "{:?} for {client:?}",
            delivery.slots
        );
        assert!(client.progress < wanted[0].at.main);
        client.received.extend(wanted.iter().map(|it| it.at));
        self.clients.deliveries.push(wanted.len());
        self.clients.unflushed.push(delivery.tag);
        effort.spend(RESPONSE);
        Credit::Taken
    }

    fn flush(&mut self, _: &Arc<EventList>, last: i64, part: Option<Part>) {
        for tag in std::mem::take(&mut self.clients.unflushed) {
            let client = &self.clients.by_tag[&tag];
            let next = client.wanted(self.store).next().map(|it| it.at.main);
            let is_split = next == client.received.last().map(|at| at.main);
            assert_eq!(is_split, part.is_some_and(|part| part.has_more), "a revision is split");
            assert!(part.is_none() || client.takes_parts);
            assert!(client.received.last().is_some_and(|at| at.main <= last));
            assert!(is_split || next.is_none_or(|next| last < next), "{last} is ahead of {next:?}");
            self.clients.parts += usize::from(part.is_some());
            if is_split {
                self.clients.reserved.insert(client.owner, tag);
            } else if self.clients.reserved.remove(&client.owner).is_some() {
                self.clients.released.push(client.owner);
            }
        }
    }

    fn on_compacted(&mut self, gone: CompactedWatcher) {
        let client = self.clients.forget(gone.tag);
        assert_eq!(client.owner, gone.owner);
        if gone.is_too_large {
            let next =
                client.wanted(self.store).take_while(|it| it.at.main < gone.compact_revision);
            let next: Vec<_> = next.collect();
            assert!(
                !client.takes_parts
                    && next.iter().all(|it| it.at.main == gone.compact_revision - 1)
            );
            let size_bytes: usize = next.iter().map(|it| it.event().packed_size_bytes()).sum();
            assert!(self.revision_bytes_max < size_bytes, "its own events fit");
        } else {
            assert_eq!(gone.compact_revision, self.store.compact_revision);
            assert!(client.first.max(client.progress + 1) < gone.compact_revision);
        }
        self.clients.compacted.push(gone);
    }
}

pub struct World {
    pub registry: Registry,
    pub store: Store,
    pub clients: Clients,
    /// The effort of each kind of work in a step.
    pub points: u32,
    pub revision_bytes_max: usize,
    pub steps: u64,
    last_tag: i64,
}

impl World {
    pub fn new(points: u32) -> World {
        World {
            registry: Registry::new(1, 0),
            store: Store::default(),
            clients: Clients::default(),
            points,
            revision_bytes_max: usize::MAX,
            steps: 0,
            last_tag: 0,
        }
    }

    fn effort(&self) -> Effort {
        Effort::new(u32::MAX, self.points)
    }

    /// Returns the watcher's tag.
    pub fn add(&mut self, spec: WatcherSpec<'_>) -> i64 {
        self.last_tag += 1;
        let WatcherSpec { owner, filters, start_revision, .. } = spec;
        let client = Client {
            id: self.registry.add(&WatcherSpec { tag: self.last_tag, ..spec }).unwrap(),
            owner,
            range: (spec.key.to_vec(), spec.range_end.to_vec()),
            filters,
            takes_parts: spec.framing.fragment,
            start_revision,
            first: if start_revision == 0 { self.registry.revision() + 1 } else { start_revision },
            received: Vec::new(),
            progress: 0,
        };
        self.clients.by_tag.insert(self.last_tag, client);
        self.last_tag
    }

    pub fn remove(&mut self, tag: i64) {
        let id = self.clients.forget(tag).id;
        assert!(self.registry.remove(id) && !self.registry.remove(id));
    }

    /// Adds a revision to the history, and returns it with its events.
    pub fn commit(
        &mut self,
        changes: impl IntoIterator<Item = (Vec<u8>, EventType, usize)>,
    ) -> (i64, EventList) {
        let main = self.store.changes.last().map_or(1, |it| it.at.main) + 1;
        let mut events = EventList::default();
        for ((key, event_type, value_bytes), sub) in changes.into_iter().zip(0..) {
            let change = Change { at: Position { main, sub }, key, event_type, value_bytes };
            events.push(change.event());
            self.store.changes.push(change);
        }
        (main, events)
    }

    /// Publishes a revision, to which the next step gives its effort.
    pub fn publish(&mut self, (revision, mut events): (i64, EventList), is_joined: bool) {
        let mut effort = if is_joined { Effort::default() } else { self.effort() };
        self.registry.publish(revision, &mut events, &mut effort);
    }

    pub fn put(&mut self, key: &str) {
        let committed = self.commit([(key.into(), EventType::Put, 0)]);
        self.publish(committed, false);
    }

    pub fn give_credit(&mut self, owner: WatchOwner, deliveries: u64) {
        *self.clients.credit.entry(owner).or_default() += deliveries;
        self.registry.on_credit(owner);
    }

    pub fn compact(&mut self, revision: i64) {
        self.store.compact_revision = revision;
        self.registry.compact(revision);
    }

    pub fn load_pages(&mut self) {
        (self.store.missing_keys, self.store.missing_values) = Default::default();
        self.registry.on_pages(0..u64::MAX);
    }

    /// Does what a replica does in a step. Returns whether it would ask for another.
    pub fn step(&mut self) -> bool {
        self.step_with(self.effort())
    }

    /// The same, with this effort for the feed.
    pub fn step_with(&mut self, mut feed: Effort) -> bool {
        self.steps += 1;
        let [mut upkeep, mut unblocking, mut effort] = [self.effort(); 3];
        let World { registry, store, clients, revision_bytes_max, steps, .. } = self;
        let limits = ReadLimits { may_read: true, revision_bytes_max: *revision_bytes_max };
        let mut checker = Checker { clients, store, revision_bytes_max: *revision_bytes_max };
        while !feed.is_spent() {
            if let Some((owner, revision)) = registry.take_progress() {
                let own = checker.clients.by_tag.values_mut().filter(|it| it.owner == owner);
                assert!(0 < own.map(|client| client.on_progress(store, revision)).count());
                checker.clients.progress.push((owner, revision));
                feed.spend(RESPONSE);
            } else if !registry.deliver(&mut checker, &mut feed) {
                break;
            }
        }
        while let Some((_, tag, revision)) = registry.next_periodic(&mut upkeep) {
            checker.clients.by_tag.get_mut(&tag).unwrap().on_progress(store, revision);
            checker.clients.periodic.push(tag);
        }
        checker.clients.released.drain(..).for_each(|owner| registry.on_credit(owner));
        registry.end_overdue_waits(*steps);
        let mut has_more = registry.unblock(&checker, &mut unblocking);
        while !effort.is_spent() {
            match registry.catch_up((store, limits), &mut checker, &mut effort) {
                Turn::Idle | Turn::NeedsMemory => break,
                Turn::NeedsPage(miss) => {
                    let (page, retry_us) = (miss.page.0, *steps + RETRY_STEPS);
                    registry.await_page(PageWait { page, retry_us, is_lost: page % 7 == 0 });
                }
                Turn::Taken => {}
            }
            has_more = true;
        }
        has_more || feed.is_spent() || upkeep.is_spent()
    }

    pub fn settle(&mut self) {
        assert!((0..10_000_000).any(|_| !self.step()), "the registry never comes to rest");
    }

    /// Checks every watcher's position, as if it were reported.
    pub fn check_positions(&mut self) {
        for client in self.clients.by_tag.values_mut() {
            let is_between_parts = self.clients.reserved.contains_key(&client.owner);
            if let Some(revision) = self.registry.position(client.id).filter(|_| !is_between_parts)
            {
                client.on_progress(&self.store, revision);
            }
        }
    }

    pub fn is_complete(&self, tag: i64) -> bool {
        self.clients.by_tag[&tag].wanted(&self.store).next().is_none()
    }

    pub fn assert_all_synced(&self) {
        assert_eq!(
            (self.registry.unsynced_count(), self.registry.len()),
            (0, self.clients.by_tag.len())
        );
        assert!(!self.registry.has_undelivered() && self.registry.events_size_bytes() == 0);
        assert!(self.clients.by_tag.keys().all(|tag| self.is_complete(*tag)));
    }
}
