//! The compare-and-swap workload: each call writes a key if its revision is unchanged, and reads it
//! otherwise.
//!
//! Invariant: each worker has its own key and reads its revision before the first call, so a
//! comparison fails only after a lost response.

use crate::load::link::Link;
use std::rc::Rc;

use crate::client::{Connection, Consistency};
use crate::error::BenchError;
use crate::load::generator::{Failure, Generator, Worker};
use crate::load::recorder::{Call, Done};

pub(super) async fn run(generator: &Rc<Generator>) -> Result<(), BenchError> {
    let prepare = async |generator: &Rc<Generator>, link: Rc<Link>, number: usize| {
        let mut key = Vec::new();
        generator.data().write_key(number as u64, &mut key);
        let got = link.connection().await.get(&key, Consistency::Linearizable).await?;
        Ok(Swapper { key, revision: got.mod_revision })
    };
    generator.drive(generator.for_each(generator.worker_numbers(), prepare).await?).await
}

struct Swapper {
    key: Vec<u8>,
    revision: i64,
}

impl Worker for Swapper {
    async fn call(
        &mut self,
        generator: &Generator,
        connection: &Connection,
        call: Call,
    ) -> Result<Done, Failure> {
        let value = generator.data().value(call.index);
        let swapped = connection.swap(&self.key, self.revision, value, 0).await?;
        self.revision = swapped.mod_revision;
        Ok(Done { guard_failed: !swapped.succeeded, ..Done::default() })
    }
}
