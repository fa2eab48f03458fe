//! The lease workload: each call grants a lease, puts a key with it, keeps it alive once and
//! revokes it, which deletes the key.
//!
//! Invariant: a worker has at most one lease. After a failure, it revokes that lease first.

use std::rc::Rc;

use crate::client::Connection;
use crate::error::BenchError;
use crate::load::generator::{Failure, Generator, Worker};
use crate::load::recorder::{Call, Done};

pub(super) async fn run(generator: &Rc<Generator>) -> Result<(), BenchError> {
    let worker = |number: usize| {
        let mut key = Vec::new();
        generator.data().write_key_in("lease/", number as u64, &mut key);
        Leaser { key, lease: None }
    };
    generator.drive(generator.worker_numbers().map(worker)).await
}

struct Leaser {
    key: Vec<u8>,
    lease: Option<i64>,
}

impl Worker for Leaser {
    async fn call(
        &mut self,
        generator: &Generator,
        connection: &Connection,
        call: Call,
    ) -> Result<Done, Failure> {
        let leases = &generator.leases;
        if let Some(left) = self.lease {
            leases.revoke(connection, left).await?;
        }
        let id = *self.lease.insert(leases.new_id());
        leases.grant(connection, id, TTL_S).await?;
        connection.put(&self.key, generator.data().value(call.index), id).await?;
        if connection.lease_keep_alive(id).await? <= 0 {
            return Err(Failure::Unexpected("a lease had expired when it was to be kept alive"));
        }
        leases.revoke(connection, id).await?;
        self.lease = None;
        Ok(Done::default())
    }
}

const TTL_S: i64 = 60;
