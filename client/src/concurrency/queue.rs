//! Reads and watches the keys of one lock or election.

use api::keyspace::tag_of;
use api::{EventType, KeyValue, KvList, RangeRequest, RangeResponse, SortOrder, SortTarget};

use crate::client::Client;
use crate::error::{Error, invalid_argument};
use crate::response::{Response, ResponseHeader};
use crate::sharded::ShardedClient;
use crate::txn::prefix_end;
use crate::watch::WatchRequest;

/// The key of a lock's holder or of an election's leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holder {
    header: ResponseHeader,
    kvs: KvList,
}

impl Holder {
    pub(super) fn new(header: ResponseHeader, kv: KeyValue<'_>) -> Holder {
        let mut kvs = KvList::default();
        kvs.push(kv);
        Holder { header, kvs }
    }

    /// Has a revision at which this was the holder.
    pub fn header(&self) -> ResponseHeader {
        self.header
    }

    /// The key, with its value and its lease. Its create revision is the fencing token.
    pub fn kv(&self) -> KeyValue<'_> {
        self.kvs.first().expect("a holder has one key")
    }
}

#[derive(Clone)]
pub(super) struct Queue {
    pub(super) client: Client,
    pub(super) prefix: Vec<u8>,
}

impl Queue {
    /// In a sharded keyspace, all keys must be in one shard, so a name without a tag becomes one.
    pub(super) fn new(client: &Client, name: &[u8]) -> Result<Queue, Error> {
        let prefixes = [[name, b"/"].concat(), [b"{", name, b"}/"].concat()];
        let prefix =
            prefixes.into_iter().find(|prefix| !client.has_siblings() || tag_of(prefix).is_some());
        let message = "in a sharded keyspace, the name must not be empty or begin with }";
        Ok(Queue {
            client: client.clone(),
            prefix: prefix.ok_or_else(|| invalid_argument(message))?,
        })
    }

    /// Reads the first two keys in the given order of creation. A `max_create_revision` other than 0 leaves
    /// out newer keys.
    pub(super) async fn read(
        &self,
        sort_order: SortOrder,
        max_create_revision: i64,
    ) -> Result<Response<RangeResponse>, Error> {
        let range = RangeRequest {
            key: &self.prefix,
            range_end: &prefix_end(&self.prefix),
            limit: 2,
            sort_order,
            sort_target: SortTarget::Create,
            max_create_revision,
            ..RangeRequest::default()
        };
        self.client.range(range).await
    }

    /// Waits for an event of one key after `revision`.
    pub(super) async fn wait_for(
        &self,
        wanted: EventType,
        key: &[u8],
        revision: i64,
    ) -> Result<(), Error> {
        let mut watch =
            self.client.watch(WatchRequest::key(key).from_revision(revision + 1)).await?;
        loop {
            let message = watch.next().await.ok_or(Error::Closed)??;
            if message.events.iter().any(|event| event.event_type == wanted) {
                return Ok(());
            }
        }
    }
}

impl ShardedClient {
    /// The shard that has the keys of a lock, an election, a queue or a semaphore. Use it for [`Client::leader`] and
    /// [`Client::observe`], or for a session whose lease exists only there.
    ///
    /// # Errors
    /// [`Error::Status`] with code 3 (invalid argument) if the name is empty or begins with `}`.
    pub fn shard_for_name(&self, name: impl AsRef<[u8]>) -> Result<&Client, Error> {
        Ok(self.shard(self.shard_of(Queue::new(self.shard(0), name.as_ref())?.prefix)))
    }
}
