//! Runs one round of the crash test: loads a member with pipelined writers, readers and a watch,
//! kills the member, and returns what the clients observed.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use corestone_client::{
    Client, DeleteRangeRequest, Error, PutRequest, Txn, TxnRequest, WatchRequest,
};
use kit::random::{Random, duration_below, fork};
use tokio::task::JoinSet;

use crate::history::{Events, Requests, collect};
use crate::operation::{Change, KeyState, Operation, Weight, transaction};

/// What the clients observed in one round.
#[derive(Default)]
pub struct Round {
    pub requests: Requests,
    /// The events that the watch received before the kill.
    pub watched: BTreeMap<i64, Events>,
    /// Each read's key, result and response revision.
    pub reads: Vec<(Vec<u8>, Option<KeyState>, i64)>,
    pub granted: BTreeSet<i64>,
    pub grants_pending: BTreeSet<i64>,
    /// Leases whose revoke got a response, whether or not the lease still existed.
    pub revoked: BTreeSet<i64>,
    pub revokes_pending: BTreeSet<i64>,
    /// The revision of the compaction that was requested, and of the one that was acknowledged.
    pub compaction_requested: i64,
    pub compacted: i64,
}

/// The parameters of a round.
pub struct Start {
    /// `host:port` of the binary protocol.
    pub endpoint: String,
    pub weight: Weight,
    /// The newest revision.
    pub revision: i64,
    pub leases: Vec<i64>,
    /// A revision to compact, if any.
    pub compaction: Option<i64>,
}

struct Shared {
    round: Mutex<Round>,
    leases: Mutex<Vec<i64>>,
    /// The change that each writer waits for.
    in_flight: Mutex<HashMap<tokio::task::Id, Operation>>,
    is_stopped: AtomicBool,
    weight: Weight,
}

/// Loads the member and calls `kill` after `life`.
pub async fn run(start: Start, random: &mut Random, life: Duration, kill: impl FnOnce()) -> Round {
    let shared = Arc::new(Shared {
        round: Mutex::new(Round::default()),
        leases: Mutex::new(start.leases),
        in_flight: Mutex::default(),
        is_stopped: AtomicBool::new(false),
        weight: start.weight,
    });
    let mut tasks = JoinSet::new();
    for _ in 0..CLIENTS {
        let client = Client::connect([start.endpoint.as_str()]).await.unwrap();
        for _ in 0..WRITERS_PER_CLIENT {
            tasks.spawn(write(client.clone(), Arc::clone(&shared), fork(random)));
        }
        tasks.spawn(read(client.clone(), Arc::clone(&shared), fork(random)));
    }
    let client = Client::connect([start.endpoint.as_str()]).await.unwrap();
    tasks.spawn(watch(client.clone(), Arc::clone(&shared), start.revision + 1));
    if let Some(revision) = start.compaction {
        let pause = duration_below(random, life);
        tasks.spawn(compact(client.clone(), Arc::clone(&shared), revision, pause));
    }
    tokio::time::sleep(life).await;
    shared.is_stopped.store(true, Ordering::Relaxed);
    kill();
    // Process responses that already arrived, then abandon tasks that still wait for the server.
    let drained = async { while tasks.join_next().await.is_some() {} };
    let _ = tokio::time::timeout(DRAIN_TIMEOUT, drained).await;
    tasks.shutdown().await;
    let mut round = shared.round.lock().unwrap();
    round.requests.unacknowledged.extend(shared.in_flight.lock().unwrap().values().cloned());
    std::mem::take(&mut round)
}

impl Shared {
    fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Relaxed)
    }

    fn round(&self) -> std::sync::MutexGuard<'_, Round> {
        self.round.lock().unwrap()
    }
}

/// Asserts that `error` was caused by the kill, and returns true.
fn is_caused_by_kill(error: &Error, shared: &Shared) -> bool {
    let is_disconnect = matches!(
        error,
        Error::Disconnected | Error::Timeout | Error::Unreachable { .. } | Error::Closed
    );
    assert!(is_disconnect && shared.is_stopped(), "a call failed: {error:?}");
    true
}

async fn write(client: Client, shared: Arc<Shared>, mut random: Random) {
    while !shared.is_stopped() {
        let leases = shared.leases.lock().unwrap().clone();
        let outcome = match random.below(100) {
            0..2 => grant(&client, &shared, &mut random).await,
            2..4 if !leases.is_empty() => {
                let lease = leases[random.below(leases.len() as u64) as usize];
                revoke(&client, &shared, lease).await
            }
            _ => {
                let operation = Operation::random(&mut random, shared.weight, &leases);
                change(&client, &shared, operation).await
            }
        };
        if let Err(error) = outcome
            && is_caused_by_kill(&error, &shared)
        {
            return;
        }
    }
}

async fn change(client: &Client, shared: &Shared, operation: Operation) -> Result<(), Error> {
    let Operation::Changes(changes) = &operation else {
        unreachable!("revokes are sent by `revoke`")
    };
    // The client repeats a write that the kill interrupts, until the test aborts this task.
    let id = tokio::task::id();
    shared.in_flight.lock().unwrap().insert(id, operation.clone());
    let outcome = match changes.as_slice() {
        [Change::Put { key, value, lease }] => {
            let put = PutRequest { key, value, lease: *lease, ..PutRequest::default() };
            client.put_with(put).await.map(|response| (response.header.revision, 1))
        }
        [Change::Delete { key }] => {
            let delete = DeleteRangeRequest { key, ..DeleteRangeRequest::default() };
            let response = client.delete_range(delete).await;
            response.map(|response| (response.header.revision, response.deleted))
        }
        changes => {
            let request: TxnRequest<'_> = transaction(changes);
            let response = client.txn(&Txn::from(request)).await;
            response.map(|response| (response.header.revision, changed(&response.body)))
        }
    };
    shared.in_flight.lock().unwrap().remove(&id);
    match outcome {
        Ok((revision, 0)) => shared.round().requests.without_effect.push((revision, operation)),
        Ok((revision, _)) => {
            let earlier = shared.round().requests.acknowledged.insert(revision, operation);
            assert!(earlier.is_none(), "revision {revision} was given twice");
        }
        Err(Error::Status { message, .. }) if message == LEASE_NOT_FOUND => {}
        // The request was never sent, so it must have no effect.
        Err(error @ Error::Unreachable { .. }) => return Err(error),
        Err(error) => {
            shared.round().requests.unacknowledged.push(operation);
            return Err(error);
        }
    }
    Ok(())
}

/// The number of keys that a transaction changed.
fn changed(response: &corestone_client::TxnResponse) -> i64 {
    use corestone_client::ResponseOp;
    let changed = response.responses.iter().map(|response| match response {
        ResponseOp::Put(_) => 1,
        ResponseOp::DeleteRange(delete) => delete.deleted,
        ResponseOp::Range(_) | ResponseOp::Txn(_) => 0,
    });
    changed.sum()
}

async fn grant(client: &Client, shared: &Shared, random: &mut Random) -> Result<(), Error> {
    let id = i64::try_from(1 + random.below(1 << 62)).unwrap();
    shared.round().grants_pending.insert(id);
    let granted = client.lease_grant_with(id, LEASE_TTL_S).await?;
    assert_eq!((granted.id, granted.ttl_s), (id, LEASE_TTL_S));
    let mut round = shared.round();
    round.grants_pending.remove(&id);
    round.granted.insert(id);
    shared.leases.lock().unwrap().push(id);
    Ok(())
}

async fn revoke(client: &Client, shared: &Shared, lease: i64) -> Result<(), Error> {
    shared.leases.lock().unwrap().retain(|other| *other != lease);
    shared.round().revokes_pending.insert(lease);
    // A revoke creates a revision only if the lease had keys, so leave it to the history to match.
    shared.round().requests.unacknowledged.push(Operation::Revoke { lease });
    let outcome = client.lease_revoke(lease).await;
    let mut round = shared.round();
    match outcome {
        Ok(_) => {}
        Err(Error::Status { message, .. }) if message == LEASE_NOT_FOUND => {}
        Err(error) => return Err(error),
    }
    round.revokes_pending.remove(&lease);
    round.revoked.insert(lease);
    Ok(())
}

async fn read(client: Client, shared: Arc<Shared>, mut random: Random) {
    while !shared.is_stopped() {
        let key = format!("k/{:03}", random.below(150)).into_bytes();
        // The client retries a read that the kill interrupts, until the test aborts this task.
        let Ok(response) = client.get(&key).await else { return };
        let state = response.kvs.first().map(|kv| KeyState::of(&kv));
        shared.round().reads.push((key, state, response.header.revision));
    }
}

async fn watch(client: Client, shared: Arc<Shared>, from: i64) {
    let request = WatchRequest::prefix("").from_revision(from);
    let mut stream = client.watch(request).await.unwrap();
    while let Some(Ok(message)) = stream.next().await {
        collect(&message, &mut shared.round().watched);
    }
}

async fn compact(client: Client, shared: Arc<Shared>, revision: i64, pause: Duration) {
    tokio::time::sleep(pause).await;
    shared.round().compaction_requested = revision;
    match client.compact(revision).await {
        Ok(_) => shared.round().compacted = revision,
        Err(error) => assert!(is_caused_by_kill(&error, &shared)),
    }
}

const LEASE_NOT_FOUND: &str = "etcdserver: requested lease not found";
/// Long enough that no lease expires during the test.
pub const LEASE_TTL_S: i64 = 3600;
const CLIENTS: usize = 3;
const WRITERS_PER_CLIENT: usize = 12;
/// How long to wait for responses that were in transit at the kill.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(100);
