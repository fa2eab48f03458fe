//! Sends the schedule's requests in an open loop, with the compactions and the list.
//!
//! The requests of one millisecond leave together, and a resource's writes share few connections.
//! The number of system calls therefore grows much more slowly than the number of nodes.
//!
//! It shares the connections and the histograms of `crate::load`, but not its pacing. That has one rate and one
//! histogram for a load, whereas the model has a phase for each node and a bound for each kind of request.
//!
//! Invariants:
//! - A key has at most one write in flight. Later ones wait, and keep their due time.
//! - At most `IN_FLIGHT_MAX` requests are held. A backlog stays in the schedule and costs no memory.

use std::cell::RefCell;
use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::rc::Rc;
use std::time::{Duration, Instant};

use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout_at};

use super::api_server::ApiServer;
use super::audit::{Change, Digest};
use super::criteria::{PATIENCE, error, patiently};
use super::model::{API_SERVERS, Model, Resource, Values};
use super::reads::{count, list_pods};
use super::recorder::Recorder;
use super::results::{Criterion, Failure, Request};
use super::schedule::{Action, Job, Schedule};
use super::watches::{Watches, stamped};
use crate::client::{CallError, Connection, Consistency, List, Swapped};

pub(super) struct Load {
    model: Model,
    recorder: Rc<Recorder>,
    servers: Vec<ApiServer>,
    /// By resource.
    watches: Vec<Watches>,
    values: Values,
    permits: Semaphore,
    state: RefCell<State>,
}

#[derive(Default)]
struct State {
    /// The mod revision in each slot.
    revisions: Vec<i64>,
    /// The slots that have a write in flight, with the writes that wait for it.
    busy: HashMap<usize, VecDeque<Job>>,
    /// By resource.
    written: [Digest; 4],
    /// The revisions that created a Pod, and those that deleted one.
    pod_changes: [Vec<i64>; 2],
}

impl Load {
    pub fn new(
        model: Model,
        recorder: Rc<Recorder>,
        servers: Vec<ApiServer>,
        watches: Vec<Watches>,
        revisions: Vec<i64>,
    ) -> Rc<Load> {
        let state = RefCell::new(State { revisions, ..State::default() });
        let permits = Semaphore::new(IN_FLIGHT_MAX as usize);
        Rc::new(Load { model, recorder, servers, watches, values: Values::new(), permits, state })
    }

    /// Sends every request that is due before the end, and waits for the responses.
    pub async fn dispatch(self: &Rc<Self>, schedule: Schedule) -> Result<(), Failure> {
        let end = self.model.warm_up() + self.model.measurement;
        // Lateness before this moment was the server's doing.
        let mut unblocked = Instant::now();
        for job in schedule.take_while(|job| job.due < end) {
            let (due, mut now) = (self.recorder.instant(job.due), Instant::now());
            if now < due {
                self.recorder.sleep_until(job.due).await;
                now = Instant::now();
            }
            self.recorder.on_dispatch(job.due, now - due.max(unblocked));
            if self.permits.forget_permits(1) == 0 {
                self.acquire(1, due).await?;
                unblocked = Instant::now();
            }
            if let Some(slot) = job.object.slot().filter(|_| job.is_write()) {
                match self.state.borrow_mut().busy.entry(slot) {
                    Entry::Occupied(mut waiting) => {
                        waiting.get_mut().push_back(job);
                        continue;
                    }
                    Entry::Vacant(idle) => _ = idle.insert(VecDeque::new()),
                }
            }
            tokio::task::spawn_local(self.clone().work(job));
        }
        self.recorder.sleep_until(end).await;
        self.acquire(IN_FLIGHT_MAX, self.recorder.instant(end)).await
    }

    /// Compacts in every interval, first to `revision`, and lists all Pods once through `lister`.
    pub async fn compact_and_list(
        &self,
        connection: &Connection,
        lister: &Connection,
        revision: i64,
    ) -> Result<(), Failure> {
        let mut claim = Swapped { revision, ..Swapped::default() };
        // Rounds 2 to 4 begin the three intervals of the measurement. The list starts after
        // round 3, so round 4 keeps its revision.
        for round in 1..=3 {
            claim = self.compact(connection, round, claim).await?;
        }
        tokio::join!(self.compact(connection, 4, claim), self.list(lister)).0.map(drop)
    }

    /// Claims a round, as an API server does, and compacts to the revision of the `last` claim.
    async fn compact(
        &self,
        connection: &Connection,
        round: u32,
        last: Swapped,
    ) -> Result<Swapped, Failure> {
        let due = round * self.model.compaction_interval();
        self.recorder.sleep_until(due).await;
        let value = last.revision.to_string().into_bytes();
        let claim = connection.swap(b"compact_rev_key", last.mod_revision, &value, 0);
        let claim = patiently("a compaction", claim).await?;
        self.recorder.on_response(Request::Compaction, due);
        // The objective applies to each of the two requests.
        let sent = Instant::now();
        patiently("a compaction", connection.compact(last.revision, false)).await?;
        self.recorder.record(Request::Compaction, due, sent.elapsed());
        Ok(claim)
    }

    /// Lists all Pods in the middle of the measurement. The load continues if that fails.
    async fn list(&self, connection: &Connection) {
        let due = self.model.warm_up() + self.model.measurement / 2;
        self.recorder.sleep_until(due).await;
        let start = self.recorder.instant(due);
        // A slow list has missed its objective by then, but its time is still a result.
        let wait = PATIENCE.max(self.model.measurement / 2);
        let cause = match timeout_at((start + wait).into(), list_pods(connection, start)).await {
            Ok(Ok(list)) => return self.recorder.list.set(Some(list)),
            Ok(Err(cause)) => cause.to_string(),
            Err(_) => format!("no complete response in {} s", wait.as_secs()),
        };
        self.recorder.fail(Criterion::List.failure(format!("the list of Pods failed: {cause}")));
    }

    /// Waits until a watch has ended.
    pub async fn watch_failure(&self) -> Failure {
        loop {
            match self.watches.iter().try_for_each(Watches::check_running) {
                Ok(()) => sleep(Duration::from_millis(100)).await,
                Err(failure) => return failure,
            }
        }
    }

    /// Compares the list and the watches with the acknowledged writes, once the load has ended.
    pub async fn check(&self, connection: &Connection) -> Result<(), Failure> {
        if let Some(list) = self.recorder.list.get() {
            let before =
                |all: &Vec<i64>| all.iter().filter(|it| **it <= list.revision).count() as u64;
            let [created, deleted] = self.state.borrow().pod_changes.each_ref().map(before);
            let pods = (self.model.objects(Resource::Pod) + created).saturating_sub(deleted);
            if list.pods != pods {
                let message = format!("the list had {} Pods instead of {pods}", list.pods);
                self.recorder.fail(Criterion::List.failure(message));
            }
        }
        let written = self.state.borrow().written;
        for (watches, written) in self.watches.iter().zip(written) {
            watches.check_events(connection, written).await?;
        }
        Ok(())
    }

    async fn acquire(&self, permits: u32, due: Instant) -> Result<(), Failure> {
        let deadline = due + PATIENCE;
        let Ok(Ok(permits)) = timeout_at(deadline.into(), self.permits.acquire_many(permits)).await
        else {
            let message = format!("the responses fell {} s behind the load", PATIENCE.as_secs());
            return Err(Criterion::RequestLatency.failure(message));
        };
        permits.forget();
        Ok(())
    }

    /// Sends a request, and then the writes that have queued behind it.
    async fn work(self: Rc<Self>, mut job: Job) {
        loop {
            let name = job.request().name();
            let result = match job.is_write() {
                true => self.write(job).await,
                false => self.read(job).await.map(|()| true),
            };
            match result {
                Ok(true) => self.recorder.on_response(job.request(), job.due),
                Ok(false) => return self.recorder.abort(error(name, CONFLICT)),
                Err(cause) => return self.recorder.abort(error(name, cause)),
            }
            self.permits.add_permits(1);
            let Some(slot) = job.object.slot().filter(|_| job.is_write()) else { return };
            let busy = &mut self.state.borrow_mut().busy;
            let mut waiting = busy.remove(&slot).unwrap_or_default();
            let Some(next) = waiting.pop_front() else { return };
            busy.insert(slot, waiting);
            job = next;
        }
    }

    /// Returns whether the transaction's comparison held.
    async fn write(&self, Job { due, action, object }: Job) -> Result<bool, CallError> {
        let server = &self.servers[object.node as usize % API_SERVERS];
        let (expected, lease) = match object.slot() {
            Some(slot) => (self.state.borrow().revisions[slot], 0),
            None => (0, Box::pin(server.event_lease(&self.model)).await?),
        };
        let (connection, key) = (server.client(object.resource).next(), &object.key());
        let value = &stamped(&self.values.of(object, due.as_nanos() as u64), due);
        let (swapped, previous_size_bytes, size_bytes) = match action {
            Action::Create => (connection.create(key, value, lease).await?, 0, value.len()),
            Action::Delete => (connection.delete_if(key, expected).await?, value.len(), 0),
            _ => (connection.swap(key, expected, value, lease).await?, value.len(), value.len()),
        };
        if swapped.succeeded {
            let (mut state, revision) = (self.state.borrow_mut(), swapped.revision);
            let change = Change { revision, key, size_bytes, previous_size_bytes };
            state.written[object.resource as usize].add(&change);
            if let Some(slot) = object.slot() {
                state.revisions[slot] = swapped.mod_revision;
            }
            if object.resource == Resource::Pod && action != Action::Update {
                state.pod_changes[usize::from(action == Action::Delete)].push(revision);
            }
            self.recorder.on_write(due);
        }
        Ok(swapped.succeeded)
    }

    async fn read(&self, Job { action, object, .. }: Job) -> Result<(), CallError> {
        let (node, resource) = (object.node as usize, object.resource);
        let server = &self.servers[node % API_SERVERS];
        match action {
            Action::Count => count(server.client(resource).next(), resource, 0).await.map(drop),
            Action::ConsistentRead => {
                // With a range end, the server would have to count the whole resource.
                let list = List { key: resource.prefix(), limit: 1, ..List::default() };
                server.client(resource).next().list(&list).await?;
                self.watches[resource as usize].request_progress(node % API_SERVERS);
                Ok(())
            }
            _ => {
                let connection = server.any_client(node / API_SERVERS).next();
                connection.get(&object.key(), Consistency::Linearizable).await.map(drop)
            }
        }
    }
}

/// etcd refuses writes when 5,000 wait to be applied.
const IN_FLIGHT_MAX: u32 = 4096;
const CONFLICT: &str = "the key's revision is not that of its last acknowledged write";
