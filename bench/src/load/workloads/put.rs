//! The put workloads: each call writes one key of the data set, or writes until it is refused.

use std::rc::Rc;

use crate::client::Connection;
use crate::error::BenchError;
use crate::load::generator::{Failure, Generator, Worker};
use crate::load::recorder::{Call, Done};

pub(super) async fn run(generator: &Rc<Generator>) -> Result<(), BenchError> {
    generator.drive(generator.worker_numbers().map(|_| Putter::default())).await
}

#[derive(Default)]
pub(super) struct Putter {
    key: Vec<u8>,
}

impl Worker for Putter {
    async fn call(
        &mut self,
        generator: &Generator,
        connection: &Connection,
        call: Call,
    ) -> Result<Done, Failure> {
        let data = generator.data();
        data.write_key(data.slot(call.index), &mut self.key);
        connection.put(&self.key, data.value(call.index), 0).await?;
        Ok(Done::default())
    }
}

pub(super) async fn run_refused(generator: &Rc<Generator>) -> Result<(), BenchError> {
    generator.drive(generator.worker_numbers().map(|_| Overfiller(Putter::default()))).await
}

struct Overfiller(Putter);

impl Worker for Overfiller {
    async fn call(
        &mut self,
        generator: &Generator,
        connection: &Connection,
        mut call: Call,
    ) -> Result<Done, Failure> {
        loop {
            match self.0.call(generator, connection, call).await {
                Ok(_) => call.index += 1,
                Err(Failure::Call(error)) if error.is_out_of_space() => return Ok(Done::default()),
                Err(failure) => return Err(failure),
            }
        }
    }
}
