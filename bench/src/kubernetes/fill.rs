//! Writes the objects of a cluster that has been running for a long time.
//!
//! Invariant: the Events expire at the model's rate from the end of the fill, provided that
//! writing them took less than their lifetime.

use std::ops::Range;

use net::etcd::proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest, TxnResponse, request_op};
use tokio::task::JoinSet;

use super::criteria::patiently;
use super::model::{Model, Object, Resource, SLOTS_PER_NODE, Values};
use super::results::Failure;
use crate::client::Connection;

/// Fills an empty store, and returns the mod revision of each [`Object::slot`].
pub(super) async fn run(model: &Model, connection: &Connection) -> Result<Vec<i64>, Failure> {
    let mut fill = Fill {
        model,
        connection,
        values: Values::new(),
        batches: JoinSet::new(),
        revisions: vec![0; model.nodes as usize * SLOTS_PER_NODE],
    };
    for resource in [Resource::Pod, Resource::Node, Resource::Lease] {
        fill.write(resource, 0..model.objects(resource), 0).await?;
    }
    let (events, per_lease) = (model.objects(Resource::Event), model.events_per_lease());
    let leases = events.div_ceil(per_lease);
    // The longest TTL comes first, so that each lease outlasts the rest of the fill.
    for lease in (1..=leases).rev() {
        let ttl_s = (model.event_lifetime.as_secs() * lease).div_ceil(leases);
        patiently(FILL, connection.lease_grant(lease as i64, ttl_s as i64)).await?;
        let indexes = (lease - 1) * per_lease..events.min(lease * per_lease);
        fill.write(Resource::Event, indexes, lease as i64).await?;
    }
    fill.wait_until(0).await?;
    for lease in 1..=leases {
        patiently(FILL, connection.lease_keep_alive(lease as i64)).await?;
    }
    Ok(fill.revisions)
}

/// One of the objects that exist before the load.
pub(super) fn initial(model: &Model, resource: Resource, index: u64) -> Object {
    let nodes = u64::from(model.nodes);
    // The load numbers its Events from 0.
    let first = if resource == Resource::Event { 1 << 31 } else { 0 };
    Object { resource, node: (index % nodes) as u32, serial: first + (index / nodes) as u32 }
}

struct Fill<'a> {
    model: &'a Model,
    connection: &'a Connection,
    values: Values,
    /// Each returns its objects and their revision.
    batches: JoinSet<(Vec<Object>, Result<i64, Failure>)>,
    revisions: Vec<i64>,
}

impl Fill<'_> {
    async fn write(
        &mut self,
        resource: Resource,
        indexes: Range<u64>,
        lease: i64,
    ) -> Result<(), Failure> {
        let size = BATCH_BYTES / resource.mean_size_bytes();
        for first in indexes.clone().step_by(size as usize) {
            self.wait_until(BATCHES_IN_FLIGHT - 1).await?;
            let batch = first..indexes.end.min(first + size);
            let objects: Vec<_> = batch.map(|index| initial(self.model, resource, index)).collect();
            let put = |object: &Object| {
                let (key, value) = (object.key().into(), self.values.of(*object, 0));
                let put = PutRequest { key, value, lease, ..PutRequest::default() };
                RequestOp { request: Some(request_op::Request::RequestPut(put)) }
            };
            let txn =
                TxnRequest { success: objects.iter().map(put).collect(), ..Default::default() };
            let connection = self.connection.clone();
            let call = async move {
                match connection.call::<_, TxnResponse>("/etcdserverpb.KV/Txn", &txn).await {
                    // The oldest Events have only a second left, and may expire on the way.
                    Err(error) if error.is_lease_not_found() => Ok(0),
                    response => response.map(|it| it.header.unwrap_or_default().revision),
                }
            };
            self.batches.spawn_local(async { (objects, patiently(FILL, call).await) });
        }
        Ok(())
    }

    async fn wait_until(&mut self, in_flight: usize) -> Result<(), Failure> {
        while in_flight < self.batches.len()
            && let Some(batch) = self.batches.join_next().await
        {
            let (objects, revision) = batch.expect("a batch does not panic");
            let revision = revision?;
            for slot in objects.into_iter().filter_map(Object::slot) {
                self.revisions[slot] = revision;
            }
        }
        Ok(())
    }
}

const FILL: &str = "the fill";
/// etcd keeps thousands of log entries on its heap, so large ones would count against its limit.
const BATCH_BYTES: u64 = 32_000;
const BATCHES_IN_FLIGHT: usize = 128;
