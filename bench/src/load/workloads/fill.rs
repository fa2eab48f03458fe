//! Writes every key of a data set once. Over gRPC, each call is a transaction of many puts, which
//! etcd applies much faster than single puts. The first failure ends the fill.

use bytes::Bytes;
use net::etcd::proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest, TxnResponse, request_op};

use super::kubernetes;
use crate::load::{Operation, Pacing, Plan};
use std::rc::Rc;

use crate::client::{CallError, Connection, Protocol};
use crate::error::BenchError;
use crate::load::control::Job;
use crate::load::data::shuffled;
use crate::load::generator::{Failure, Generator, Worker};
use crate::load::recorder::{Call, Done};

/// The plan that fills the data set of `plan`.
pub(in crate::load) fn plan_for(plan: &Plan) -> Plan {
    let batch = batch_keys(plan);
    let outstanding = (IN_FLIGHT_BYTES / (batch * pair_size_bytes(plan))).clamp(1, 256) as usize;
    let outstanding =
        if plan.protocol == Protocol::Grpc { outstanding.min(16) } else { outstanding };
    Plan {
        // Only the Kubernetes mix has its own layout of keys.
        operation: match plan.operation {
            operation @ Operation::Kubernetes { .. } => operation,
            _ => Operation::Put,
        },
        connections: outstanding.min(4),
        pacing: Pacing::Closed { outstanding },
        calls: Some(plan.data.keys().div_ceil(batch)),
        ..plan.clone()
    }
}

pub(super) async fn run(generator: &Rc<Generator>) -> Result<(), BenchError> {
    generator.drive(generator.worker_numbers().map(|_| Filler)).await
}

struct Filler;

impl Worker for Filler {
    async fn call(
        &mut self,
        generator: &Generator,
        connection: &Connection,
        call: Call,
    ) -> Result<Done, Failure> {
        if let Err(error) = write_batch(generator, connection, call.index).await {
            generator.control.fail(BenchError::Call(format!("filling the data set: {error}")));
        }
        Ok(Done::default())
    }
}

async fn write_batch(
    generator: &Generator,
    connection: &Connection,
    index: u64,
) -> Result<(), CallError> {
    let plan = generator.plan();
    let (data, batch) = (&plan.data, batch_keys(plan));
    let key_of = |slot| {
        let is_shuffled = generator.control.job == Job::Overwrite;
        let slot = if is_shuffled { shuffled(slot, data.keys()) } else { slot };
        let mut key = Vec::new();
        match plan.operation {
            Operation::Kubernetes { .. } => kubernetes::write_object_key(data, slot, &mut key),
            _ => data.write_key(slot, &mut key),
        }
        key
    };
    if batch == 1 {
        return connection.put(&key_of(index), data.value(index), 0).await.map(drop);
    }
    let put = |slot| {
        let (key, value) = (Bytes::from(key_of(slot)), data.shared_value(slot));
        let put = PutRequest { key, value, ..PutRequest::default() };
        RequestOp { request: Some(request_op::Request::RequestPut(put)) }
    };
    let slots = index * batch..data.keys().min((index + 1) * batch);
    let txn = TxnRequest { success: slots.map(put).collect(), ..TxnRequest::default() };
    connection.call::<_, TxnResponse>("/etcdserverpb.KV/Txn", &txn).await.map(drop)
}

fn batch_keys(plan: &Plan) -> u64 {
    match plan.protocol {
        Protocol::Grpc => (BATCH_BYTES / pair_size_bytes(plan)).clamp(1, BATCH_KEYS_MAX),
        Protocol::Binary => 1,
    }
}

fn pair_size_bytes(plan: &Plan) -> u64 {
    (plan.data.key_size_bytes() + plan.data.value_sizes_bytes().end()) as u64
}

/// Both servers accept 128 operations and 1.5 MiB in a transaction by default.
const BATCH_KEYS_MAX: u64 = 128;
const BATCH_BYTES: u64 = 512 * 1024;
const IN_FLIGHT_BYTES: u64 = 8 * 1024 * 1024;
