//! The calls that differ between the clients of an unsharded and a sharded keyspace.

use corestone_client::{
    Client, Error, KvList, LeaseKeeper, RangeRequest, ScopedOptions, ShardedClient, ShardedWatch,
    WatchMessage, WatchRequest, WatchStream, prefix_end,
};
use tokio::time::{Instant, sleep};

use crate::oracle::{POLL_INTERVAL, RECOVERY_MAX, TTL_S};

#[derive(Clone)]
pub enum Store {
    Unsharded(Client),
    Sharded(ShardedClient),
}

pub enum Watch {
    Unsharded(WatchStream),
    Sharded(ShardedWatch),
}

impl Store {
    pub async fn connect(options: ScopedOptions) -> Result<Store, Error> {
        match options.keyspace {
            None => options.in_order().lazy().map(Store::Unsharded),
            Some(_) => options.in_order().connect_sharded().await.map(Store::Sharded),
        }
    }

    pub fn client_of(&self, key: &str) -> &Client {
        match self {
            Store::Unsharded(client) => client,
            Store::Sharded(client) => client.shard(client.shard_of(key)),
        }
    }

    /// A key with this prefix in each shard.
    pub fn keys(&self, prefix: &str) -> Vec<String> {
        let Store::Sharded(client) = self else { return vec![prefix.to_owned()] };
        let keys = || (0..1_000).map(|number| format!("{prefix}/{number}"));
        let key_in = |shard| keys().find(|key| client.shard_of(key) == shard).unwrap();
        (0..client.shard_count()).map(key_in).collect()
    }

    pub async fn keep_new_lease(&self) -> Result<LeaseKeeper, Error> {
        Ok(match self {
            Store::Unsharded(it) => it.keep_lease(it.lease_grant(TTL_S).await?.id, TTL_S),
            Store::Sharded(it) => it.keep_lease(it.lease_grant(TTL_S).await?.id, TTL_S),
        })
    }

    /// Reads a prefix, and watches its later changes.
    pub async fn follow(&self, prefix: &str) -> Result<(KvList, Watch), Error> {
        let (key, request) = (prefix.as_bytes(), WatchRequest::prefix(prefix));
        let range = RangeRequest { key, range_end: &prefix_end(key), ..RangeRequest::default() };
        match self {
            Store::Unsharded(client) => {
                let read = client.range(range).await?;
                let watch = client.watch(request.from_revision(read.header.revision + 1)).await?;
                Ok((read.body.kvs, Watch::Unsharded(watch)))
            }
            Store::Sharded(client) => {
                let read = client.range(range).await?;
                let watch = client.watch_after(request, &read.cursor).await?;
                Ok((read.body.kvs, Watch::Sharded(watch)))
            }
        }
    }
}

impl Watch {
    pub async fn next(&mut self) -> Result<WatchMessage, Error> {
        match self {
            Watch::Unsharded(watch) => watch.next().await.ok_or(Error::Closed)?,
            Watch::Sharded(watch) => Ok(watch.next().await.ok_or(Error::Closed)??.1),
        }
    }
}

/// Makes a write that prepares a client. Leaders move to balance the members, which can interrupt it.
pub async fn prepare<T>(write: impl AsyncFn() -> Result<T, Error>) -> T {
    let began = Instant::now();
    loop {
        match write().await {
            Err(error) if error.is_outcome_unknown() && began.elapsed() < RECOVERY_MAX => {}
            outcome => return outcome.unwrap(),
        }
        sleep(POLL_INTERVAL).await;
    }
}
