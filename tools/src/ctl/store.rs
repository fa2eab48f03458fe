//! [`Store`], through which `corestone ctl` reads and writes a keyspace whether or not it is
//! sharded.
//!
//! Invariant: a keyspace that is not sharded is reached through the given endpoints only, and its
//! responses have no cursor.

use corestone_client::{
    Client, Cursor, DeleteRangeRequest, DeleteRangeResponse, Error, ExtendedResponse, ExtendedTxn,
    Granted, LeaseTimeToLive, ListRequest, Merged, PutRequest, PutResponse, RangeRequest,
    RangeResponse, Response, ShardedClient, Txn, TxnResponse,
};

use super::connection::{connect, shards_of};
use super::options::CtlOptions;
use crate::common::failure::{EXIT_BAD_ARGUMENTS, Failure};

pub(super) enum Store {
    Unsharded(Client),
    Sharded(ShardedClient),
}

/// A response, and the position at which a sharded keyspace gave it.
pub(super) type Located<T> = (Response<T>, Option<Cursor>);

/// Makes a call that both clients have.
macro_rules! either {
    ($store:expr, $client:ident => $call:expr) => {
        match $store {
            Store::Unsharded($client) => $call.await,
            Store::Sharded($client) => $call.await,
        }
    };
}

impl Store {
    pub(super) async fn connect(options: CtlOptions) -> Result<Store, Failure> {
        Ok(match shards_of(&options).await?[..] {
            [_] => Store::Unsharded(connect(options)?),
            _ => Store::Sharded(ShardedClient::connect(options.scoped).await?),
        })
    }

    pub(super) async fn put(&self, put: PutRequest<'_>) -> Result<Response<PutResponse>, Error> {
        either!(self, client => client.put_with(put))
    }

    pub(super) async fn txn(&self, txn: &Txn<'_>) -> Result<Response<TxnResponse>, Error> {
        either!(self, client => client.txn(txn))
    }

    pub(super) async fn extended_txn(
        &self,
        txn: &ExtendedTxn<'_>,
    ) -> Result<Response<ExtendedResponse>, Error> {
        either!(self, client => client.extended_txn(txn))
    }

    pub(super) async fn remove_fences(&self, prefix: &[u8]) -> Result<u64, Error> {
        either!(self, client => client.remove_fences(prefix))
    }

    pub(super) async fn list(
        &self,
        list: ListRequest<'_>,
        cursor: Option<&Cursor>,
    ) -> Result<Located<RangeResponse>, Failure> {
        Ok(match (self, cursor) {
            (Store::Unsharded(client), None) => (client.list(list).await?, None),
            (Store::Unsharded(_), Some(_)) => return Err(cursor_needs_shards()),
            (Store::Sharded(client), None) => locate(client.list(list).await?),
            (Store::Sharded(client), Some(cursor)) => locate(client.list_at(list, cursor).await?),
        })
    }

    pub(super) async fn range(
        &self,
        range: RangeRequest<'_>,
        cursor: Option<&Cursor>,
    ) -> Result<Located<RangeResponse>, Failure> {
        Ok(match (self, cursor) {
            (Store::Unsharded(client), None) => (client.range(range).await?, None),
            (Store::Unsharded(_), Some(_)) => return Err(cursor_needs_shards()),
            (Store::Sharded(client), None) => locate(client.range(range).await?),
            (Store::Sharded(client), Some(cursor)) => locate(client.range_at(range, cursor).await?),
        })
    }

    pub(super) async fn delete_range(
        &self,
        delete: DeleteRangeRequest<'_>,
    ) -> Result<Located<DeleteRangeResponse>, Error> {
        Ok(match self {
            Store::Unsharded(client) => (client.delete_range(delete).await?, None),
            Store::Sharded(client) => locate(client.delete_range(delete).await?),
        })
    }

    pub(super) async fn lease_grant(&self, ttl_s: i64) -> Result<Response<Granted>, Error> {
        either!(self, client => client.lease_grant(ttl_s))
    }

    pub(super) async fn lease_revoke(&self, id: i64) -> Result<Response<()>, Error> {
        either!(self, client => client.lease_revoke(id))
    }

    pub(super) async fn lease_keep_alive(&self, id: i64) -> Result<Response<Granted>, Error> {
        either!(self, client => client.lease_keep_alive(id))
    }

    pub(super) async fn lease_time_to_live(
        &self,
        id: i64,
        with_keys: bool,
    ) -> Result<Response<LeaseTimeToLive>, Error> {
        match with_keys {
            true => either!(self, client => client.lease_keys(id)),
            false => either!(self, client => client.lease_time_to_live(id)),
        }
    }

    pub(super) async fn leases(&self) -> Result<Response<Vec<i64>>, Error> {
        either!(self, client => client.leases())
    }
}

fn locate<T>(Merged { header, cursor, body }: Merged<T>) -> Located<T> {
    (Response { header, body }, Some(cursor))
}

pub(super) fn cursor_needs_shards() -> Failure {
    Failure::new(EXIT_BAD_ARGUMENTS, "--cursor is only for a sharded keyspace; use --rev")
}
