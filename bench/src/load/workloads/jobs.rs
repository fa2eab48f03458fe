//! The jobs workload: each call adds a job to a queue with a backlog, takes the oldest, and finishes it.
//!
//! On corestone, the job is claimed under a lease and then deleted with its mark. Otherwise the call follows
//! etcd's queue recipe, whose deletion does both.
//!
//! Invariant: a call fails if a claim finds no job, or if its job has another holder.

use std::rc::Rc;

use bytes::Bytes;
use net::etcd::proto::corestonepb::{ClaimRequest, ClaimResponse};
use net::etcd::proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use net::etcd::proto::etcdserverpb::request_op::Request;
use net::etcd::proto::etcdserverpb::{
    Compare, DeleteRangeRequest, RequestOp, TxnRequest, TxnResponse,
};

use super::queue_recipe::Recipe;
use crate::client::{CallError, Connection, prefix_end};
use crate::error::BenchError;
use crate::load::generator::{Failure, Generator, Worker};
use crate::load::recorder::{Call, Done};

/// The jobs that wait besides those of the calls in flight.
const BACKLOG: u64 = 64;
/// It outlasts any round, so it needs no renewals.
const LEASE_TTL_S: i64 = 86_400;

pub(super) async fn run(generator: &Rc<Generator>, is_computed: bool) -> Result<(), BenchError> {
    let (base, link) = (generator.unused_prefix().await?, generator.link(0));
    let [prefix, marks] =
        ["jobs/", "claims/"].map(|it| Bytes::from([&base, it.as_bytes()].concat()));
    let connection = link.connection().await;
    let lease = connection.lease_grant(0, LEASE_TTL_S).await?;
    let jobs = Rc::new(Jobs { queue: Recipe::new(prefix), marks, lease, is_computed });
    for index in 0..BACKLOG {
        jobs.add(&connection, generator.data().value(index)).await?;
    }
    generator.check_at_end(async move {
        let connection = link.connection().await;
        connection.delete(&base, &prefix_end(&base)).await?;
        Ok(connection.lease_revoke(lease).await?)
    });
    generator.drive(generator.worker_numbers().map(|_| jobs.clone())).await
}

struct Jobs {
    queue: Recipe,
    marks: Bytes,
    lease: i64,
    is_computed: bool,
}

impl Jobs {
    async fn add(&self, connection: &Connection, value: &[u8]) -> Result<(), CallError> {
        match self.is_computed {
            true => connection.append(&self.queue.prefix, value).await.map(drop),
            false => self.queue.enqueue(connection, value).await,
        }
    }

    async fn claim_and_finish(&self, connection: &Connection) -> Result<(), Failure> {
        let (prefix, marks, lease) = (self.queue.prefix.clone(), self.marks.clone(), self.lease);
        let claim = ClaimRequest { prefix, marks, lease, ..ClaimRequest::default() };
        let claimed: ClaimResponse =
            connection.call("/corestonepb.Coordination/Claim", &claim).await?;
        let job = claimed.kvs.first().ok_or(Failure::Unexpected("a claim has found no job"))?;
        let name = job.key.get(claim.prefix.len()..).unwrap_or_default();
        let mark = Bytes::from([&self.marks, name].concat());
        let compare = vec![Compare {
            key: mark.clone(),
            target: CompareTarget::Create.into(),
            target_union: claimed.header.map(|it| TargetUnion::CreateRevision(it.revision)),
            ..Compare::default()
        }];
        let delete =
            |key| Request::RequestDeleteRange(DeleteRangeRequest { key, ..Default::default() });
        let success =
            [job.key.clone(), mark].map(|key| RequestOp { request: Some(delete(key)) }).into();
        let finish = TxnRequest { compare, success, failure: Vec::new() };
        let finished: TxnResponse = connection.call("/etcdserverpb.KV/Txn", &finish).await?;
        finished.succeeded.then_some(()).ok_or(Failure::Unexpected("a job has two holders"))
    }
}

impl Worker for Rc<Jobs> {
    async fn call(
        &mut self,
        generator: &Generator,
        connection: &Connection,
        call: Call,
    ) -> Result<Done, Failure> {
        self.add(connection, generator.data().value(call.index)).await?;
        if self.is_computed {
            return self.claim_and_finish(connection).await.map(|()| Done::default());
        }
        loop {
            let has_job = !self.queue.dequeue(connection).await?.items.is_empty();
            // A pause would otherwise last until every consumer has won once.
            if has_job || !generator.recorder().is_running() {
                return Ok(Done { is_abandoned: !has_job, ..Done::default() });
            }
        }
    }
}
