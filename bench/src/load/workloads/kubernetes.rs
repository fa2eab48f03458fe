//! A mix of requests that resembles those of Kubernetes' API servers. The data set's keys are the
//! objects, spread evenly over four resources. One call is one request, and every 1,000 calls hold:
//!
//! | Calls | Request |
//! |---|---|
//! | 350 | Update an object, in a transaction that compares its revision |
//! | 250 | Renew a node's lease, which in Kubernetes is such an update of a 512-byte object |
//! | 50 | Create a pod, in a transaction that compares its revision with 0 |
//! | 50 | Delete the oldest created pod, in a transaction that compares its revision |
//! | 100 | Create a 512-byte event with an etcd lease, which 1,000 events share |
//! | 198 | Get an object, linearizably |
//! | 2 | Read the next 500 keys of a paged list of one resource |
//!
//! Three API servers each watch the four resources and the node leases, with previous values. A
//! compactor can compact periodically, to the revision of its previous round.
//!
//! Invariant: no two calls in flight write the same key, so no comparison fails, and every server
//! does the same work for a call however fast it is.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::time::{Duration, Instant};

use super::list::Cursor;
use super::subscription::Subscription;
use crate::client::{CallError, Connection, Consistency, Event, Swapped};
use crate::error::BenchError;
use crate::load::data::DataSet;
use crate::load::generator::{Failure, Generator, Worker};
use crate::load::link::Link;
use crate::load::recorder::{Call, Done};

/// The usual sizes of Kubernetes objects.
pub const KUBERNETES_OBJECT_SIZES_BYTES: RangeInclusive<usize> = 1024..=16 * 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Request {
    Update,
    RenewNode,
    CreatePod,
    DeletePod,
    CreateEvent,
    Get,
    ListPage,
}

impl Request {
    /// The request of a thread's call `number`. The multiplier is coprime to 1,000, so it visits
    /// every position once, and it spreads each kind evenly.
    fn of(number: u64) -> Request {
        match number % 1000 * 617 % 1000 {
            0..350 => Request::Update,
            350..600 => Request::RenewNode,
            600..650 => Request::CreatePod,
            650..700 => Request::DeletePod,
            700..800 => Request::CreateEvent,
            800..998 => Request::Get,
            _ => Request::ListPage,
        }
    }
}

/// Writes the key of object `slot` into `key`.
pub(super) fn write_object_key(data: &DataSet, slot: u64, key: &mut Vec<u8>) {
    data.write_key_in(RESOURCES[slot as usize % RESOURCES.len()], slot, key);
}

pub(super) async fn run(
    generator: &Rc<Generator>,
    compact_every: Option<Duration>,
) -> Result<(), BenchError> {
    let read_object = async |generator: &Rc<Generator>, link: Rc<Link>, slot: usize| {
        let mut key = Vec::new();
        write_object_key(generator.data(), slot as u64, &mut key);
        Ok(Cell::new(Some(revision_of(&link, &key).await?)))
    };
    let slots = generator.stripe().of(generator.data().keys() as usize);
    let objects = generator.for_each(slots, read_object).await?;
    if objects.iter().any(|revision| revision.get() == Some(0)) {
        return Err(BenchError::Usage("an object is missing; fill the data set first".to_owned()));
    }
    let state = Rc::new(State {
        objects,
        run: generator.leases.new_id(),
        names: Cell::new(0),
        pods: RefCell::default(),
        event_lease: Cell::new(None),
        lists: Cell::new(generator.thread),
        cursor: Cell::new(None),
    });
    let prepare = async |generator: &Rc<Generator>, link: Rc<Link>, (number, state): (usize, _)| {
        let mut node = Vec::new();
        generator.data().write_key_in(NODE_LEASES, number as u64, &mut node);
        let node_revision = revision_of(&link, &node).await?;
        Ok(Client { state, node, node_revision, key: Vec::new() })
    };
    let numbers = generator.worker_numbers().map(|number| (number, state.clone()));
    let workers = generator.for_each(numbers, prepare).await?;
    generator.for_each(generator.stripe().of(API_SERVERS * WATCHED.len()), watch).await?;
    if let Some(period) = compact_every.filter(|_| generator.thread == 0) {
        let plan = generator.plan();
        let link =
            generator.open_link(plan.admin_security.as_ref().unwrap_or(&plan.security)).await?;
        let key = generator.data().path("compact_rev_key");
        let got = link.connection().await.get(&key, Consistency::Linearizable).await?;
        let compactor =
            Compactor { link, key, key_revision: got.mod_revision, target: got.revision };
        generator.spawn(compactor.run(generator.clone(), period));
    }
    generator.drive(workers).await
}

async fn revision_of(link: &Link, key: &[u8]) -> Result<i64, CallError> {
    Ok(link.connection().await.get(key, Consistency::Linearizable).await?.mod_revision)
}

async fn watch(generator: &Rc<Generator>, link: Rc<Link>, number: usize) -> Result<(), CallError> {
    let prefix = generator.data().path(WATCHED[number / API_SERVERS]);
    let owner = generator.clone();
    let record = move |event: &Event<'_>| {
        let previous = event.prev_value.map_or(0, <[u8]>::len);
        owner.recorder().record_event(event.key.len() + event.value.len() + previous);
    };
    Subscription { link, prefix, is_kubernetes: true }.start(generator, record).await
}

/// What the workers of one thread share.
struct State {
    /// The revision of each of the thread's objects; `None` while a worker updates it.
    objects: Vec<Cell<Option<i64>>>,
    /// Distinguishes the names of pods and events from those of other threads and loads.
    run: i64,
    /// The number of such names that have been used.
    names: Cell<u64>,
    /// The keys and revisions of the created pods, oldest first.
    pods: RefCell<VecDeque<(Vec<u8>, i64)>>,
    event_lease: Cell<Option<EventLease>>,
    /// The number of lists begun, and the position in the one that is under way.
    lists: Cell<usize>,
    cursor: Cell<Option<Cursor>>,
}

#[derive(Clone, Copy)]
struct EventLease {
    id: i64,
    uses: u32,
    granted: Instant,
}

/// One worker. It also plays one node.
struct Client {
    state: Rc<State>,
    node: Vec<u8>,
    node_revision: i64,
    key: Vec<u8>,
}

impl Worker for Client {
    async fn call(
        &mut self,
        generator: &Generator,
        connection: &Connection,
        call: Call,
    ) -> Result<Done, Failure> {
        let (data, index) = (generator.data(), call.index);
        let swapped = match Request::of(index / generator.stripe().step) {
            Request::Update => self.update(generator, connection, index).await?,
            Request::RenewNode => {
                let value = data.value_of_size(index, SMALL_OBJECT_BYTES);
                let swapped = connection.swap(&self.node, self.node_revision, value, 0).await?;
                self.node_revision = swapped.mod_revision;
                swapped
            }
            Request::CreatePod => self.create_pod(data, connection, index).await?,
            Request::DeletePod => {
                let oldest = self.state.pods.borrow_mut().pop_front();
                match oldest {
                    Some((key, revision)) => connection.delete_if(&key, revision).await?,
                    // At the start, no creation has completed yet.
                    None => self.create_pod(data, connection, index).await?,
                }
            }
            Request::CreateEvent => {
                let lease = self.event_lease(generator, connection, call.due).await?;
                let value = data.value_of_size(index, SMALL_OBJECT_BYTES);
                connection.swap(&self.new_key(data, EVENTS), 0, value, lease).await?
            }
            Request::Get => {
                write_object_key(data, data.slot(index), &mut self.key);
                let got = connection.get(&self.key, Consistency::Linearizable).await?;
                let received_bytes = self.key.len() as u64 + got.value_bytes;
                return Ok(Done { received_bytes, ..Done::default() });
            }
            Request::ListPage => return Ok(self.list_page(data, connection).await?),
        };
        Ok(Done { guard_failed: !swapped.succeeded, ..Done::default() })
    }
}

impl Client {
    async fn update(
        &mut self,
        generator: &Generator,
        connection: &Connection,
        index: u64,
    ) -> Result<Swapped, CallError> {
        let (data, stripe, objects) = (generator.data(), generator.stripe(), &self.state.objects);
        let wanted = (data.slot(index) / stripe.step) as usize;
        let (position, revision) = (wanted..wanted + objects.len())
            .map(|position| position % objects.len())
            .find_map(|position| Some((position, objects[position].take()?)))
            .expect("a thread has an object for each of its workers");
        write_object_key(data, stripe.index(position as u64), &mut self.key);
        let result = connection.swap(&self.key, revision, data.value(index), 0).await;
        objects[position]
            .set(Some(result.as_ref().map_or(revision, |swapped| swapped.mod_revision)));
        result
    }

    async fn create_pod(
        &self,
        data: &DataSet,
        connection: &Connection,
        index: u64,
    ) -> Result<Swapped, CallError> {
        let key = self.new_key(data, RESOURCES[0]);
        let swapped = connection.swap(&key, 0, data.value(index), 0).await?;
        self.state.pods.borrow_mut().push_back((key, swapped.mod_revision));
        Ok(swapped)
    }

    /// Returns the lease for the next event. The worker that finds the lease used up grants the
    /// next one, while the others go on with the old one.
    async fn event_lease(
        &self,
        generator: &Generator,
        connection: &Connection,
        now: Instant,
    ) -> Result<i64, CallError> {
        let shared = &self.state.event_lease;
        if let Some(lease) = shared.get() {
            if lease.uses < EVENTS_PER_LEASE && now - lease.granted < LEASE_REUSE_TIME {
                shared.set(Some(EventLease { uses: lease.uses + 1, ..lease }));
                return Ok(lease.id);
            }
            shared.set(Some(EventLease { uses: 0, granted: now, ..lease }));
        }
        let id = generator.leases.new_id();
        generator.leases.grant(connection, id, EVENT_TTL_S).await?;
        shared.set(Some(EventLease { id, uses: 1, granted: now }));
        Ok(id)
    }

    async fn list_page(&self, data: &DataSet, connection: &Connection) -> Result<Done, CallError> {
        let state = &self.state;
        let begin = || {
            let number = state.lists.replace(state.lists.get() + 1);
            Cursor::new(&data.path(RESOURCES[number % RESOURCES.len()]))
        };
        let mut cursor = state.cursor.take().unwrap_or_else(begin);
        let page = match cursor.next_page(connection, PAGE_KEYS).await {
            Err(error) if error.is_compacted() => {
                cursor = begin();
                cursor.next_page(connection, PAGE_KEYS).await?
            }
            page => page?,
        };
        state.cursor.set(page.more.then_some(cursor));
        Ok(Done { received_bytes: page.bytes, ..Done::default() })
    }

    fn new_key(&self, data: &DataSet, resource: &str) -> Vec<u8> {
        let number = self.state.names.replace(self.state.names.get() + 1);
        data.path(&format!("{resource}new-{:x}-{number:08x}", self.state.run))
    }
}

/// Claims each round with a transaction, as the API servers do, and compacts to the revision of the
/// previous round, or at first to that of the load's start.
struct Compactor {
    link: Rc<Link>,
    key: Vec<u8>,
    key_revision: i64,
    target: i64,
}

impl Compactor {
    async fn run(mut self, generator: Rc<Generator>, period: Duration) {
        // A fixed schedule gives a slower server as many compactions as a faster one.
        let mut ticks = tokio::time::interval_at(tokio::time::Instant::now() + period, period);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
        loop {
            ticks.tick().await;
            if !generator.recorder().is_running() {
                continue;
            }
            match self.compact().await {
                Err(error) if !error.is_compacted() => {
                    generator.recorder().tally.record_failure(&error)
                }
                _ => {}
            }
        }
    }

    async fn compact(&mut self) -> Result<(), CallError> {
        let connection = self.link.connection().await;
        let value = self.target.to_string();
        let claim = connection.swap(&self.key, self.key_revision, value.as_bytes(), 0).await?;
        self.key_revision = claim.mod_revision;
        let target = std::mem::replace(&mut self.target, claim.revision);
        if claim.succeeded {
            connection.compact(target, false).await?;
        }
        Ok(())
    }
}

const RESOURCES: [&str; 4] = ["pods/", "configmaps/", "deployments/", "secrets/"];
const NODE_LEASES: &str = "leases/";
const EVENTS: &str = "events/";
const WATCHED: [&str; 5] = [RESOURCES[0], RESOURCES[1], RESOURCES[2], RESOURCES[3], NODE_LEASES];
const API_SERVERS: usize = 3;
const SMALL_OBJECT_BYTES: usize = 512;
const PAGE_KEYS: u32 = 500;
const EVENTS_PER_LEASE: u32 = 1000;
const LEASE_REUSE_TIME: Duration = Duration::from_secs(60);
const EVENT_TTL_S: i64 = 600;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_thousand_calls_hold_the_documented_mix() {
        use Request::{CreateEvent, CreatePod, DeletePod, Get, ListPage, RenewNode, Update};
        let count = |kind| (123..1123).filter(|number| Request::of(*number) == kind).count();
        let kinds = [Update, RenewNode, CreatePod, DeletePod, CreateEvent, Get, ListPage];
        assert_eq!(kinds.map(count), [350, 250, 50, 50, 100, 198, 2]);
    }
}
