//! The `corestone ctl lock` and `elect` commands, and the queue of keys that both are built on.
//!
//! Each participant creates the key `NAME/LEASE_ID` under a lease that it keeps renewing. The
//! oldest key holds the lock or leads the election. etcd's clients and its Lock and Election
//! services use the same keys, so they can all take part together.
//!
//! Invariants:
//! - A participant has its turn only if it saw no older key, and afterwards saw its own.
//! - A participant that ends revokes its lease, which deletes its key. If it cannot, the lease
//!   expires.

pub(super) mod elect;
pub(super) mod lock;

use std::time::Duration;

use api::keyspace::tag_of;
use corestone_client::{
    Client, Compare, Error, EventType, LeaseKeeper, LeaseState, PutRequest, RangeRequest,
    RangeResponse, RequestOp, Response, ResponseOp, ScopedOptions, SortOrder, SortTarget, Txn,
    WatchRequest, prefix_end,
};
use tokio::time::sleep;

use super::signals::StopSignals;
use super::store::Store;
use super::{EXIT_BAD_ARGUMENTS, EXIT_BAD_CONNECTION, EXIT_ERROR, Failure};

/// The keys of one lock or election.
struct Queue {
    client: Client,
    prefix: Vec<u8>,
}

impl Queue {
    /// In a sharded keyspace, all keys must be in one shard, so a name without a tag becomes one.
    async fn connect(options: ScopedOptions, name: &[u8]) -> Result<Queue, Failure> {
        let shards = match Store::connect(options).await? {
            Store::Unsharded(client) => return Ok(Queue { client, prefix: [name, b"/"].concat() }),
            Store::Sharded(shards) => shards,
        };
        let prefixes = [[name, b"/"].concat(), [b"{", name, b"}/"].concat()];
        let prefix =
            prefixes.into_iter().find(|prefix| tag_of(prefix).is_some()).ok_or_else(|| {
                let message = "in a sharded keyspace, the name must not be empty or begin with }";
                Failure::new(EXIT_BAD_ARGUMENTS, message)
            })?;
        Ok(Queue { client: shards.shard(shards.shard_of(&prefix)).clone(), prefix })
    }

    /// Reads the first key in the given order of creation. A `max_create_revision` other than 0
    /// leaves out newer keys.
    async fn first(
        &self,
        sort_order: SortOrder,
        max_create_revision: i64,
    ) -> Result<Response<RangeResponse>, Error> {
        let range = RangeRequest {
            key: &self.prefix,
            range_end: &prefix_end(&self.prefix),
            limit: 1,
            sort_order,
            sort_target: SortTarget::Create,
            max_create_revision,
            ..RangeRequest::default()
        };
        self.client.range(range).await
    }

    /// Creates the key `own.key` unless it exists, waits until no older key is left, and reads it.
    /// It is safe to repeat.
    async fn wait_in_line(&self, own: PutRequest<'_>) -> Result<Response<RangeResponse>, Error> {
        let create = Txn::new()
            .when(Compare::create_revision(own.key).equal(0))
            .then(RequestOp::Put(own))
            .then_get(own.key)
            .or_else_get(own.key);
        let created_at = match self.client.txn(&create).await?.responses.last() {
            Some(ResponseOp::Range(range)) => range.kvs.first().map(|kv| kv.create_revision),
            _ => None,
        };
        let created_at = created_at.ok_or(Error::LeaseExpired)?;
        loop {
            let older = self.first(SortOrder::Descend, created_at - 1).await?;
            let Some(ahead) = older.kvs.first() else { break };
            let request = WatchRequest::key(ahead.key).from_revision(older.header.revision + 1);
            let mut watch = self.client.watch(request).await?;
            while let Some(message) = watch.next().await {
                if message?.events.iter().any(|event| event.event_type == EventType::Delete) {
                    break;
                }
            }
        }
        let own = self.client.get(own.key).await?;
        if own.kvs.is_empty() { Err(Error::LeaseExpired) } else { Ok(own) }
    }
}

/// A participant in a queue, with the lease that keeps its key there.
struct Participant {
    queue: Queue,
    key: Vec<u8>,
    keeper: LeaseKeeper,
    signals: StopSignals,
    /// etcdctl's message for a lease that has expired.
    expired_message: &'static str,
}

/// Why a participant stopped waiting.
enum Interruption {
    Signal(rustix::process::Signal),
    LeaseExpired,
}

impl Participant {
    /// Obtains a lease. From here on, signals are caught and the caller must call `leave`.
    async fn new(
        queue: Queue,
        ttl_s: i64,
        expired_message: &'static str,
    ) -> Result<Participant, Failure> {
        let lease = queue.client.lease_grant(ttl_s).await.map_err(failure_of)?;
        Ok(Participant {
            key: [&queue.prefix[..], format!("{:x}", lease.id).as_bytes()].concat(),
            keeper: queue.client.keep_lease(lease.id, lease.ttl_s),
            signals: StopSignals::catch()?,
            queue,
            expired_message,
        })
    }

    /// Joins the queue and waits for its turn, for as long as the lease lasts. Returns its key.
    async fn wait_for_turn(&mut self, value: &[u8]) -> Result<Response<RangeResponse>, Failure> {
        let Participant { queue, key, keeper, signals, .. } = self;
        let own = PutRequest { key, value, lease: keeper.id(), ..PutRequest::default() };
        let waiting = async {
            loop {
                match queue.wait_in_line(own).await {
                    Err(error) if is_temporary(&error) => sleep(RETRY_DELAY).await,
                    outcome => return outcome,
                }
            }
        };
        let outcome = tokio::select! {
            biased;
            _ = signals.next() => return Err(Failure::new(EXIT_ERROR, "context canceled")),
            () = expiry(keeper) => Err(Error::LeaseExpired),
            outcome = waiting => outcome,
        };
        outcome.map_err(|error| match error {
            Error::LeaseExpired => self.expired(),
            error => failure_of(error),
        })
    }

    /// Waits for a signal or for the lease to expire. The expiry is reported only once.
    async fn interruption(&mut self) -> Interruption {
        tokio::select! {
            signal = self.signals.next() => Interruption::Signal(signal),
            () = expiry(&mut self.keeper) => Interruption::LeaseExpired,
        }
    }

    /// Keeps its turn until a signal arrives.
    async fn hold(&mut self) -> Result<(), Failure> {
        match self.interruption().await {
            Interruption::Signal(_) => Ok(()),
            Interruption::LeaseExpired => Err(self.expired()),
        }
    }

    fn expired(&self) -> Failure {
        Failure::new(EXIT_ERROR, self.expired_message)
    }

    /// Leaves the queue, so that the next participant need not wait for the lease to expire.
    async fn leave(self) -> Result<(), Failure> {
        if self.keeper.state() == LeaseState::Expired {
            return Ok(());
        }
        match self.queue.client.lease_revoke(self.keeper.id()).await {
            Ok(_) | Err(Error::Status { code: NOT_FOUND, .. }) => Ok(()),
            Err(error) => {
                let message = format!("the key stays until its lease expires: {error}");
                Err(Failure::new(EXIT_ERROR, message))
            }
        }
    }
}

/// Completes when the keeper reports that its lease has expired, and never again afterwards.
async fn expiry(keeper: &mut LeaseKeeper) {
    while let Some(state) = keeper.changed().await {
        if state == LeaseState::Expired {
            return;
        }
    }
    std::future::pending().await
}

/// Whether starting again may succeed, as after a leader change or a compaction.
fn is_temporary(error: &Error) -> bool {
    error.is_outcome_unknown()
        || matches!(error, Error::Unreachable { .. } | Error::Compacted { .. })
}

fn failure_of(error: Error) -> Failure {
    match error {
        Error::LoginRefused { message } => Failure::new(EXIT_BAD_CONNECTION, message),
        error => error.into(),
    }
}

const RETRY_DELAY: Duration = Duration::from_millis(200);
/// The time to live that etcd's clients give the lease of a lock or an election.
const TTL_S_DEFAULT: i64 = 60;
/// The gRPC status code for a lease that does not exist.
const NOT_FOUND: u32 = 5;
