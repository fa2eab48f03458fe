//! The connections of one simulated API server, and the lease that its Events share.
//!
//! As in Kubernetes, each resource has its own connection to every member, and its requests take
//! turns among them. Gets use all connections, in place of the resources that the model omits.

use std::cell::Cell;
use std::time::Instant;

use tokio::sync::Notify;

use super::model::{EVENTS_PER_LEASE_MAX, Model, Resource};
use crate::client::{CallError, Connection, Protocol};
use crate::cluster::Cluster;
use crate::error::BenchError;

pub(super) struct ApiServer {
    clients: Vec<Client>,
    /// `None` while a new one is being granted.
    lease: Cell<Option<SharedLease>>,
    /// Wakes all waiting Events at once. A mutex would pass one per round of the thread's tasks,
    /// and a busy generator would never clear that queue.
    granted: Notify,
}

/// A connection to each member.
pub(super) struct Client {
    connections: Vec<Connection>,
    turn: Cell<usize>,
}

struct SharedLease {
    id: i64,
    events_left: u64,
    usable_until: Instant,
}

impl ApiServer {
    pub async fn connect(cluster: &Cluster) -> Result<ApiServer, BenchError> {
        let mut clients = Vec::new();
        for _ in 0..CLIENTS {
            clients.push(Client::connect(cluster).await?);
        }
        let lease = SharedLease { id: 0, events_left: 0, usable_until: Instant::now() };
        Ok(ApiServer { clients, lease: Cell::new(Some(lease)), granted: Notify::new() })
    }

    pub fn client(&self, resource: Resource) -> &Client {
        &self.clients[resource as usize]
    }

    pub fn any_client(&self, number: usize) -> &Client {
        &self.clients[number % CLIENTS]
    }

    /// The lease for a new Event. It is never renewed. An error must end the trial.
    pub async fn event_lease(&self, model: &Model) -> Result<i64, CallError> {
        let mut lease = loop {
            match self.lease.take() {
                Some(lease) => break lease,
                None => self.granted.notified().await,
            }
        };
        let now = Instant::now();
        if lease.events_left == 0 || lease.usable_until < now {
            let ttl_s = (model.event_lifetime + model.lease_reuse()).as_secs() as i64;
            lease = SharedLease {
                id: self.client(Resource::Event).next().lease_grant(0, ttl_s).await?,
                events_left: EVENTS_PER_LEASE_MAX,
                usable_until: now + model.lease_reuse(),
            };
            self.granted.notify_waiters();
        }
        self.lease.set(Some(SharedLease { events_left: lease.events_left - 1, ..lease }));
        Ok(lease.id)
    }
}

impl Client {
    pub async fn connect(cluster: &Cluster) -> Result<Client, BenchError> {
        let mut connections = Vec::new();
        for endpoint in cluster.endpoints(Protocol::Grpc) {
            connections
                .push(Connection::connect(endpoint, cluster.security(), Protocol::Grpc).await?);
        }
        Ok(Client { connections, turn: Cell::new(0) })
    }

    pub fn next(&self) -> &Connection {
        self.to(self.turn.replace(self.turn.get() + 1))
    }

    pub fn to(&self, member: usize) -> &Connection {
        &self.connections[member % self.connections.len()]
    }
}

/// An API server's connections to each member.
pub(super) const CLIENTS: usize = 60;
