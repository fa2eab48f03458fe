//! The counter workload: each call adds 1 to one key, with corestone's Add or with a compare-and-swap
//! loop.
//!
//! Invariant: the load fails unless the counter ends at the number of acknowledged increments. Only a
//! write that failed or has no response may count or not.

use std::cell::Cell;
use std::rc::Rc;

use api::extended::counter_value;
use net::etcd::proto::etcdserverpb::request_op::Request;
use net::etcd::proto::etcdserverpb::response_op::Response;
use net::etcd::proto::etcdserverpb::{PutRequest, RangeRequest};

use crate::client::Connection;
use crate::error::BenchError;
use crate::load::generator::{Failure, Generator, Worker};
use crate::load::recorder::{Call, Done};

pub(super) async fn run(generator: &Rc<Generator>, is_computed: bool) -> Result<(), BenchError> {
    let key = generator.unused_prefix().await?.into();
    let counter = Rc::new(Counter { key, acknowledged: Cell::new(0), unknown: Cell::new(0) });
    let incrementer = Incrementer { counter: counter.clone(), is_computed, value: 0, revision: 0 };
    let link = generator.link(0);
    generator.check_at_end(async move {
        let taken = link.connection().await.take(&counter.key, b"").await?;
        let value = taken.items.first().map_or(Some(0), |item| counter_value(&item.value));
        let acknowledged = counter.acknowledged.get();
        match value {
            Some(value) if (0..=counter.unknown.get()).contains(&(value - acknowledged)) => Ok(()),
            _ => Err(BenchError::Other(format!(
                "the counter is {} after {acknowledged} acknowledged increments",
                value.map_or("no number".to_owned(), |value| value.to_string())
            ))),
        }
    });
    generator.drive(generator.worker_numbers().map(|_| incrementer.clone())).await
}

struct Counter {
    key: bytes::Bytes,
    acknowledged: Cell<i64>,
    /// The writes whose outcome is unknown.
    unknown: Cell<i64>,
}

#[derive(Clone)]
struct Incrementer {
    counter: Rc<Counter>,
    is_computed: bool,
    /// The counter's value and mod revision, as the loop last saw them.
    value: i64,
    revision: i64,
}

impl Incrementer {
    /// Writes the next value if the counter is unchanged, and otherwise reads it.
    async fn swap(&mut self, connection: &Connection) -> Result<bool, Failure> {
        let (key, value) = (&self.counter.key, (self.value + 1).to_string().into());
        let put = Request::RequestPut(PutRequest { key: key.clone(), value, ..Default::default() });
        let get = Request::RequestRange(RangeRequest { key: key.clone(), ..Default::default() });
        let txn = connection.guarded(key, self.revision, put, Some(get)).await?;
        let seen = match txn.responses.first().and_then(|op| op.response.as_ref()) {
            _ if txn.succeeded => txn.header.map(|header| (self.value + 1, header.revision)),
            Some(Response::ResponseRange(range)) => {
                range.kvs.first().and_then(|kv| Some((counter_value(&kv.value)?, kv.mod_revision)))
            }
            _ => None,
        };
        (self.value, self.revision) = seen.ok_or(Failure::Unexpected("the counter is lost"))?;
        Ok(txn.succeeded)
    }
}

impl Worker for Incrementer {
    async fn call(
        &mut self,
        generator: &Generator,
        connection: &Connection,
        _: Call,
    ) -> Result<Done, Failure> {
        loop {
            self.counter.unknown.update(|writes| writes + 1);
            let has_added = if self.is_computed {
                connection.add(&self.counter.key, 1).await.map(|_| true)?
            } else {
                self.swap(connection).await?
            };
            self.counter.unknown.update(|writes| writes - 1);
            self.counter.acknowledged.update(|sum| sum + i64::from(has_added));
            // A pause would otherwise last until every client has won once.
            if has_added || !generator.recorder().is_running() {
                return Ok(Done { is_abandoned: !has_added, ..Done::default() });
            }
        }
    }
}
