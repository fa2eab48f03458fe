//! The get workload: each call reads one key of the data set. A missing key is a failure, because
//! reading it would be less work for the server.

use std::rc::Rc;

use crate::client::{Connection, Consistency};
use crate::error::BenchError;
use crate::load::generator::{Failure, Generator, Worker};
use crate::load::recorder::{Call, Done};

pub(super) async fn run(
    generator: &Rc<Generator>,
    consistency: Consistency,
) -> Result<(), BenchError> {
    generator.drive(generator.worker_numbers().map(|_| Getter::new(consistency))).await
}

pub(super) struct Getter {
    consistency: Consistency,
    key: Vec<u8>,
}

impl Getter {
    pub fn new(consistency: Consistency) -> Getter {
        Getter { consistency, key: Vec::new() }
    }
}

impl Worker for Getter {
    async fn call(
        &mut self,
        generator: &Generator,
        connection: &Connection,
        call: Call,
    ) -> Result<Done, Failure> {
        let data = generator.data();
        data.write_key(data.slot(call.index), &mut self.key);
        let got = connection.get(&self.key, self.consistency).await?;
        if got.mod_revision == 0 {
            return Err(Failure::Unexpected("a key is missing; fill the data set first"));
        }
        Ok(Done { received_bytes: self.key.len() as u64 + got.value_bytes, ..Done::default() })
    }
}
