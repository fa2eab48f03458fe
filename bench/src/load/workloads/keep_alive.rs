//! The keep-alive workload: the calls renew a fixed set of leases in turn.
//!
//! Invariant: every lease has been renewed before the first call. A lease's first renewals may cost more
//! than the later ones, which are nearly all that a cluster gets.

use std::rc::Rc;

use crate::client::Connection;
use crate::error::BenchError;
use crate::load::generator::{Failure, Generator, Worker};
use crate::load::link::Link;
use crate::load::recorder::{Call, Done};

pub(super) async fn run(generator: &Rc<Generator>, leases: usize) -> Result<(), BenchError> {
    let prepare = async |generator: &Rc<Generator>, link: Rc<Link>, _| {
        let (id, connection) = (generator.leases.new_id(), link.connection().await);
        generator.leases.grant(&connection, id, TTL_S).await?;
        for _ in 0..FIRST_RENEWALS {
            connection.lease_keep_alive(id).await?;
        }
        Ok(id)
    };
    let ids: Rc<[i64]> = generator.for_each(0..leases, prepare).await?.into();
    generator.drive(generator.worker_numbers().map(|_| Renewer(ids.clone()))).await
}

struct Renewer(Rc<[i64]>);

impl Worker for Renewer {
    async fn call(
        &mut self,
        _: &Generator,
        connection: &Connection,
        call: Call,
    ) -> Result<Done, Failure> {
        match connection.lease_keep_alive(self.0[call.index as usize % self.0.len()]).await? {
            1.. => Ok(Done::default()),
            _ => Err(Failure::Unexpected("a lease had expired when it was to be kept alive")),
        }
    }
}

const TTL_S: i64 = 600;
const FIRST_RENEWALS: usize = 2;
