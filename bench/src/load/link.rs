//! A connection that replaces itself when it breaks, trying the plan's endpoints in turn.
//!
//! Invariant: however many workers share a link, it makes one connection attempt at a time.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use super::control::Control;
use crate::client::{Connection, Security};
use crate::error::BenchError;

pub(super) struct Link {
    control: Arc<Control>,
    /// The thread in whose results failed attempts count.
    thread: usize,
    security: Security,
    current: RefCell<Connection>,
    /// The index of the endpoint that was tried last. It is locked during an attempt.
    endpoint: tokio::sync::Mutex<usize>,
}

impl Link {
    /// Opens the plan's connection `number`.
    pub async fn open(
        control: Arc<Control>,
        thread: usize,
        number: usize,
        security: Security,
    ) -> Result<Link, BenchError> {
        let plan = &control.plan;
        let endpoint = number % plan.endpoints.len();
        let first =
            Connection::connect(&plan.endpoints[endpoint], &security, plan.protocol).await?;
        control.recorder(thread).note_progress();
        Ok(Link { control, thread, security, current: first.into(), endpoint: endpoint.into() })
    }

    /// Returns a connection that is not known to be broken, waiting for as long as that takes.
    pub async fn connection(&self) -> Connection {
        if self.current.borrow().is_broken() {
            // Boxed, so that the future of every call does not carry a handshake's state.
            Box::pin(self.reconnect()).await;
        }
        self.current.borrow().clone()
    }

    async fn reconnect(&self) {
        let plan = &self.control.plan;
        let mut endpoint = self.endpoint.lock().await;
        while self.current.borrow().is_broken() {
            *endpoint = (*endpoint + 1) % plan.endpoints.len();
            match Connection::connect(&plan.endpoints[*endpoint], &self.security, plan.protocol)
                .await
            {
                Ok(connection) => drop(self.current.replace(connection)),
                Err(error) => {
                    self.control.recorder(self.thread).tally.record_failure(&error);
                    tokio::time::sleep(RECONNECT_PAUSE).await;
                }
            }
        }
    }
}

const RECONNECT_PAUSE: Duration = Duration::from_millis(50);
