//! The login workload: each call makes the server check a password.

use std::rc::Rc;

use crate::client::Connection;
use crate::error::BenchError;
use crate::load::generator::{Failure, Generator, Worker};
use crate::load::recorder::{Call, Done};

pub(super) async fn run(generator: &Rc<Generator>) -> Result<(), BenchError> {
    generator.drive(generator.worker_numbers().map(|_| Login)).await
}

struct Login;

impl Worker for Login {
    async fn call(
        &mut self,
        _generator: &Generator,
        connection: &Connection,
        _call: Call,
    ) -> Result<Done, Failure> {
        connection.repeat_login().await?;
        Ok(Done::default())
    }
}
