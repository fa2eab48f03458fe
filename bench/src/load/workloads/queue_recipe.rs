//! The algorithm of `Queue` in etcd's package `recipes`, which takes one item at a time.

use std::time::SystemTime;

use bytes::Bytes;
use net::etcd::proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use net::etcd::proto::etcdserverpb::request_op::Request;
use net::etcd::proto::etcdserverpb::{DeleteRangeRequest, RangeRequest, RangeResponse};
use tokio::sync::mpsc;

use crate::client::{CallError, Connection, Event, Item, Taken, WatchOptions, prefix_end};

pub(super) struct Recipe {
    pub prefix: Bytes,
    pub end: Bytes,
}

impl Recipe {
    pub fn new(prefix: Bytes) -> Recipe {
        Recipe { end: prefix_end(&prefix).into(), prefix }
    }

    pub async fn enqueue(&self, connection: &Connection, value: &[u8]) -> Result<(), CallError> {
        while !connection.create(&self.key_of_now(), value, 0).await?.succeeded {}
        Ok(())
    }

    fn key_of_now(&self) -> Vec<u8> {
        let now_ns = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos();
        [&self.prefix[..], now_ns.to_string().as_bytes()].concat()
    }

    /// Takes no item if another consumer was faster.
    pub async fn dequeue(&self, connection: &Connection) -> Result<Taken, CallError> {
        let request = RangeRequest {
            key: self.prefix.clone(),
            range_end: self.end.clone(),
            limit: 1,
            sort_order: SortOrder::Ascend.into(),
            sort_target: SortTarget::Mod.into(),
            ..RangeRequest::default()
        };
        let read: RangeResponse = connection.call("/etcdserverpb.KV/Range", &request).await?;
        let oldest = read.kvs.first().map(|kv| Item::new(&kv.key, &kv.value, kv.mod_revision));
        if let Some(item) = oldest {
            let taken = delete_unchanged(connection, item).await?;
            if read.more || !taken.items.is_empty() {
                return Ok(taken);
            }
        }
        let item = self.next_put(connection, read.header.unwrap_or_default().revision).await?;
        delete_unchanged(connection, item).await
    }

    /// Waits for the first item that is written at `start_revision` or later.
    pub async fn next_put(
        &self,
        connection: &Connection,
        start_revision: i64,
    ) -> Result<Item, CallError> {
        let (key, range_end) = (&self.prefix[..], &self.end[..]);
        let options = WatchOptions { key, range_end, start_revision, ..WatchOptions::default() };
        let (sender, mut puts) = mpsc::channel(1);
        let on_event = move |event: &Event<'_>| {
            if let (false, Ok(slot)) = (event.is_delete, sender.try_reserve()) {
                slot.send(Item::new(event.key, event.value, event.revision));
            }
        };
        let watch = connection.watch(&options, on_event).await?;
        tokio::select! {
            Some(item) = puts.recv() => Ok(item),
            error = watch.ended() => Err(error),
        }
    }
}

async fn delete_unchanged(connection: &Connection, item: Item) -> Result<Taken, CallError> {
    let delete = DeleteRangeRequest { key: item.key.clone().into(), ..Default::default() };
    let delete = Request::RequestDeleteRange(delete);
    let txn = connection.guarded(&item.key, item.mod_revision, delete, None).await?;
    let items = Vec::from_iter(txn.succeeded.then_some(item));
    Ok(Taken { revision: txn.header.unwrap_or_default().revision, items })
}
