//! The two ends of one adapted connection, which all its calls share.

use std::sync::{Mutex, MutexGuard, PoisonError};

use api::wire::{Outbox, WireSession};
use member::remote::grpc_client::Connection;
use tokio::sync::Notify;

use crate::ctl::grpc::Settings;

pub(super) struct Link {
    session: Mutex<WireSession>,
    server: Mutex<Connection>,
    pub settings: Settings,
    pub is_etcd: bool,
    pub has_output: Notify,
    /// Signalled when a watch may have got credit, or output has been taken.
    pub capacity_changed: Notify,
}

impl Link {
    pub fn new(
        session: WireSession,
        server: Connection,
        settings: Settings,
        is_etcd: bool,
    ) -> Link {
        Link {
            session: Mutex::new(session),
            server: Mutex::new(server),
            settings,
            is_etcd,
            has_output: Notify::new(),
            capacity_changed: Notify::new(),
        }
    }

    pub fn session(&self) -> MutexGuard<'_, WireSession> {
        self.session.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The gRPC connection, with the client's keyspace and login.
    pub fn server(&self) -> Connection {
        self.server.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub fn set_server(&self, server: Connection) {
        *self.server.lock().unwrap_or_else(PoisonError::into_inner) = server;
    }

    /// Sends a message to the client.
    pub fn send<T>(&self, write: impl FnOnce(&mut Outbox) -> T) -> T {
        let mut session = self.session();
        let outcome = write(session.outbox());
        if session.outbox().has_output() {
            self.has_output.notify_one();
        }
        outcome
    }
}
