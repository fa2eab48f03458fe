//! The calls that create, list, drop and fill keyspaces, and the lookup of a keyspace's shards.

use std::time::Duration;

use api::keyspace::KeyspaceOptions;
use api::wire::{KeyspaceInfo, KeyspaceReply, KeyspaceRequest, Malformed, ShardMap};
use futures_util::future::try_join_all;
use tokio::time::{sleep, timeout};

use crate::client::Client;
use crate::connection::Body;
use crate::destination::{Destination, Purpose};
use crate::error::{Error, UNAVAILABLE};
use crate::options::ScopedOptions;
use crate::response::Response;
use crate::shared::{Handle, Shared};

impl Client {
    /// Creates a keyspace, and returns once each of its shards has a leader. The client must use the
    /// default keyspace, and if authentication is on, a user with the role `root`.
    ///
    /// ```
    /// use corestone_client::{Client, Error, KeyspaceOptions, Options};
    ///
    /// async fn create(options: Options) -> Result<Client, Error> {
    ///     let cluster = Client::connect_with(options.clone()).await?;
    ///     cluster.keyspace_create("jobs", KeyspaceOptions::default()).await?;
    ///     Client::connect_scoped(options.in_keyspace("jobs")).await
    /// }
    /// ```
    ///
    /// # Errors
    /// [`Error::Status`] if the name is taken or invalid, a limit is exceeded, or the cluster
    /// version is too old. See also [`Client`](Client#errors).
    pub async fn keyspace_create(
        &self,
        name: &str,
        options: KeyspaceOptions,
    ) -> Result<Response<KeyspaceInfo>, Error> {
        let created = match self.call(KeyspaceRequest::Create { name, options }).await? {
            (header, Body::Keyspace(KeyspaceReply::Create(body))) => Response { header, body },
            _ => return Err(Error::Protocol(Malformed::Opcode)),
        };
        if options.is_restored {
            return Ok(created);
        }
        let own = self.shared().destination();
        let options = own.options.base.in_keyspace(name);
        let destination =
            Destination { options, purpose: Purpose::AnyShard, shard_map: None, last: None, ..own };
        let serving =
            timeout(destination.options.request_timeout, wait_for_leaders(destination)).await;
        serving.unwrap_or(Err(Error::Timeout)).map_err(|error| Error::Status {
            code: UNAVAILABLE,
            message: format!("the keyspace {name} was created, but does not serve yet: {error}"),
        })?;
        Ok(created)
    }

    /// Lists the keyspaces of the cluster.
    ///
    /// # Errors
    /// See [`Client`](Client#errors).
    pub async fn keyspace_list(&self) -> Result<Response<Vec<KeyspaceInfo>>, Error> {
        match self.call(KeyspaceRequest::List).await? {
            (header, Body::Keyspace(KeyspaceReply::List(body))) => Ok(Response { header, body }),
            _ => Err(Error::Protocol(Malformed::Opcode)),
        }
    }

    /// Deletes a keyspace with all its keys, leases and users. This cannot be undone.
    ///
    /// Its clients and watches then fail with code 5 (not found), even if the name is used again. Create a
    /// new client to use the new keyspace.
    ///
    /// # Errors
    /// [`Error::Status`] if there is no such keyspace, or it was not created at run time. See also
    /// [`Client`](Client#errors).
    pub async fn keyspace_drop(&self, name: &str) -> Result<Response<()>, Error> {
        self.keyspace_change(KeyspaceRequest::Drop { name }, KeyspaceReply::Drop).await
    }

    /// Loads a batch of a backup into the client's keyspace or shard, which is being restored. The
    /// format of a batch is private to `corestone ctl keyspace restore`.
    #[doc(hidden)]
    pub async fn keyspace_import(&self, batch: &[u8]) -> Result<Response<()>, Error> {
        self.keyspace_change(KeyspaceRequest::Import { batch }, KeyspaceReply::Import).await
    }

    async fn keyspace_change(
        &self,
        request: KeyspaceRequest<'_>,
        expected: KeyspaceReply,
    ) -> Result<Response<()>, Error> {
        match self.call(request).await? {
            (header, Body::Keyspace(response)) if response == expected => {
                Ok(Response { header, body: () })
            }
            _ => Err(Error::Protocol(Malformed::Opcode)),
        }
    }
}

/// Returns the number of shards of [`ScopedOptions::keyspace`]. With more than one, the keyspace needs a
/// [`ShardedClient`](crate::ShardedClient). No login is made.
///
/// # Errors
/// [`Error::Status`] if the keyspace does not exist. See also [`Client`](Client#errors).
pub async fn shard_count(options: &ScopedOptions) -> Result<u16, Error> {
    Ok(connect_to_shards(Destination::new(options.clone(), Purpose::AnyShard)?).await?.1.shards())
}

/// Opens a connection that reaches every shard, and returns it with its member's shard map.
pub(crate) async fn connect_to_shards(
    destination: Destination,
) -> Result<(Handle, ShardMap), Error> {
    let handle = Handle::start_main(destination);
    handle.wait_for_connection().await?;
    let map = handle.shard_map().expect("a connection to shards selects a keyspace");
    Ok((handle, map))
}

/// Asks the connected member who leads a shard. The leader's ID is 0 if it knows of none.
pub(crate) async fn leader_of(connection: &Shared, shard: u16) -> Result<Response<u64>, Error> {
    match connection.call(Some(shard), &KeyspaceRequest::Leader).await? {
        (header, Body::Keyspace(KeyspaceReply::Leader(body))) => Ok(Response { header, body }),
        _ => Err(Error::Protocol(Malformed::Opcode)),
    }
}

async fn wait_for_leaders(destination: Destination) -> Result<(), Error> {
    let (handle, map) = connect_to_shards(destination).await?;
    let connection = &*handle;
    let waits = (0..map.shards()).map(|shard| async move {
        loop {
            match leader_of(connection, shard).await {
                Ok(Response { body: 0, .. }) | Err(Error::Status { code: UNAVAILABLE, .. }) => {
                    sleep(LEADER_POLL_INTERVAL).await;
                }
                outcome => return outcome,
            }
        }
    });
    try_join_all(waits).await.map(drop)
}

const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(10);
