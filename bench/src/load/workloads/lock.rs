//! The lock workload: each call acquires a lock, puts a key while it holds the lock, and releases
//! it. The workers are spread evenly over the locks, and each has a session: a lease that is kept
//! alive in the background.
//!
//! Invariants:
//! - A worker counts as a holder from the response to its lock request until it sends the unlock
//!   request. Two holders of one lock end the load with an error.
//! - After a failure, a worker revokes its session before it locks again, so that a delayed unlock
//!   request cannot release a later hold.

use crate::load::link::Link;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::client::{CallError, Connection};
use crate::error::BenchError;
use crate::load::generator::{Failure, Generator, Worker};
use crate::load::recorder::{Call, Done};

/// The locks that a worker of any thread holds.
#[derive(Debug, Default)]
pub(in crate::load) struct Holders(Mutex<BTreeSet<usize>>);

impl Holders {
    fn held(&self) -> MutexGuard<'_, BTreeSet<usize>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(super) async fn run(generator: &Rc<Generator>, locks: usize) -> Result<(), BenchError> {
    let prepare = async move |generator: &Rc<Generator>, link: Rc<Link>, number: usize| {
        let (lock, data) = (number % locks, generator.data());
        let session = generator.leases.new_id();
        generator.leases.grant(&link.connection().await, session, SESSION_TTL_S).await?;
        let name = data.path(&format!("lock/{lock}"));
        let key = data.path(&format!("locked/{lock}"));
        Ok(Locker { lock, name, key, session, has_failed: false })
    };
    let workers = generator.for_each(generator.worker_numbers(), prepare).await?;
    generator.spawn(keep_sessions_alive(generator.clone()));
    generator.drive(workers).await
}

async fn keep_sessions_alive(generator: Rc<Generator>) {
    let keep_alive = async |_: &Rc<Generator>, link: Rc<Link>, id| {
        link.connection().await.lease_keep_alive(id).await
    };
    loop {
        tokio::time::sleep(KEEP_ALIVE_PERIOD).await;
        if let Err(error) =
            generator.for_each(generator.leases.held().into_iter(), keep_alive).await
        {
            generator.recorder().tally.record_failure(&error);
        }
    }
}

struct Locker {
    lock: usize,
    name: Vec<u8>,
    /// The key that the lock protects.
    key: Vec<u8>,
    session: i64,
    has_failed: bool,
}

impl Locker {
    async fn replace_session(
        &mut self,
        generator: &Generator,
        connection: &Connection,
    ) -> Result<(), CallError> {
        generator.leases.revoke(connection, self.session).await?;
        self.session = generator.leases.new_id();
        generator.leases.grant(connection, self.session, SESSION_TTL_S).await
    }
}

impl Worker for Locker {
    async fn call(
        &mut self,
        generator: &Generator,
        connection: &Connection,
        call: Call,
    ) -> Result<Done, Failure> {
        if std::mem::replace(&mut self.has_failed, true) {
            self.replace_session(generator, connection).await?;
        }
        let control = &generator.control;
        let owner = connection.lock(&self.name, self.session).await?;
        // Another thread that stops revokes its sessions without waiting for their holders.
        if !control.holders.held().insert(self.lock) && !control.is_stopping() {
            let text = format!("the server gave lock {} to two clients at once", self.lock);
            control.fail(BenchError::Other(text));
        }
        let put = connection.put(&self.key, generator.data().value(call.index), 0).await;
        control.holders.held().remove(&self.lock);
        connection.unlock(&owner).await?;
        put?;
        self.has_failed = false;
        Ok(Done::default())
    }
}

const SESSION_TTL_S: i64 = 60;
const KEEP_ALIVE_PERIOD: Duration = Duration::from_secs(10);
