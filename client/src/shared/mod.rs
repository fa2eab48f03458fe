//! The state that a client's handles and background tasks share: its connections, its watches and
//! the retry logic for calls.
//!
//! New calls go to the *current* connection. A connection that is being replaced is *retired*: it
//! only finishes the calls that it already has.
//!
//! Callers encode requests directly into the current connection's output buffer. The connection's
//! task takes the whole buffer for one write.
//!
//! Invariants:
//! - One mutex guards the state, and it is never held across an await.
//! - At most one connection is current.

mod calls;
mod connecting;
mod traffic;
mod watches;

use std::ops::Deref;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Once, PoisonError, Weak};

pub(crate) use connecting::{Need, Readiness};
use tokio::sync::{Notify, Semaphore};
use tokio::task::AbortHandle;
use tokio::time::Instant;
pub(crate) use traffic::Outgoing;

use crate::attempts::Stampers;
use crate::connection::Connection;
use crate::connector::maintain_connection;
use crate::destination::Destination;
use crate::drift::drift;
use crate::endpoint::Endpoint;
use crate::error::Error;
use crate::options::Options;
use crate::renewals::Renewals;
use crate::watch_table::WatchTable;

pub(crate) struct Shared {
    /// The limits. The endpoints and credentials in force are those of the destination.
    pub(crate) options: Options,
    pub(crate) renewals: Renewals,
    pub(crate) stampers: Stampers,
    /// Starts the task that follows the membership.
    pub(crate) follower: Once,
    this: Weak<Shared>,
    /// Counts the changes of endpoints, credentials and cluster, which outdate further connections.
    epoch: AtomicU64,
    state: Mutex<State>,
    /// Signalled when a connection opens, closes or is in trouble, an attempt to connect fails, or the
    /// output buffer is drained.
    changed: Notify,
    /// Wakes the task that opens connections.
    connect_needed: Notify,
    /// One permit per request that may be in flight.
    permits: Semaphore,
}

/// A user's reference to the shared state. Dropping it closes the client, which ends the background
/// tasks.
pub(crate) struct Handle {
    shared: Arc<Shared>,
    drift: Option<AbortHandle>,
}

impl Handle {
    /// Starts to connect in the background.
    pub(crate) fn start(destination: Destination) -> Handle {
        let shared = Arc::new_cyclic(|this| Shared::new(this.clone(), destination));
        tokio::spawn(maintain_connection(Arc::clone(&shared)));
        Handle { shared, drift: None }
    }

    /// Like [`Handle::start`], for a client's main connection, which returns to the member that it prefers.
    pub(crate) fn start_main(destination: Destination) -> Handle {
        let mut handle = Handle::start(destination);
        handle.drift = Some(tokio::spawn(drift(handle.for_task())).abort_handle());
        handle
    }
}

impl Deref for Handle {
    type Target = Shared;

    fn deref(&self) -> &Shared {
        &self.shared
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.drift.iter().for_each(AbortHandle::abort);
        self.shared.close();
    }
}

struct State {
    current: Option<Connection>,
    retired: Vec<Connection>,
    generation_last: u64,
    watches: WatchTable,
    destination: Destination,
    /// Since when searches have found no member that serves every shard.
    unserved_since: Option<Instant>,
    /// The endpoint that the server asked the client to move to.
    redirect: Option<Endpoint>,
    /// The last failure that ends waiting calls: a refused login or keyspace, or a mismatch at every
    /// endpoint. `refusals` counts them, so that a call fails only for one after it began.
    refusal: Option<Error>,
    refusals: u64,
    /// The server refused the login or the keyspace, and no call has started since. The client does
    /// not retry until one does, because each login costs the server about 100 ms.
    is_refused: bool,
    /// A search that finds nothing counts once for each endpoint.
    attempts_failed: usize,
    error_last: Option<Error>,
    closed: bool,
}

impl Shared {
    fn new(this: Weak<Shared>, destination: Destination) -> Shared {
        assert!(!destination.endpoints.is_empty() && !destination.options.tick().is_zero());
        let options = destination.options.base.clone();
        let permits = Semaphore::new(options.requests_in_flight_max);
        let state = State {
            current: None,
            retired: Vec::new(),
            generation_last: 0,
            watches: WatchTable::default(),
            destination,
            unserved_since: None,
            redirect: None,
            refusal: None,
            refusals: 0,
            is_refused: false,
            attempts_failed: 0,
            error_last: None,
            closed: false,
        };
        Shared {
            options,
            renewals: Renewals::default(),
            stampers: Stampers::default(),
            follower: Once::new(),
            this,
            epoch: AtomicU64::new(0),
            state: Mutex::new(state),
            changed: Notify::new(),
            connect_needed: Notify::new(),
            permits,
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until `check` gives a result. It runs now, and after each signal.
    async fn wait<T>(&self, signal: &Notify, check: impl Fn(&mut State) -> Option<T>) -> T {
        loop {
            let mut signalled = pin!(signal.notified());
            signalled.as_mut().enable();
            if let Some(result) = check(&mut self.lock()) {
                return result;
            }
            signalled.await;
        }
    }

    /// A reference for a background task, which does not keep the client open.
    pub(crate) fn for_task(&self) -> Arc<Shared> {
        self.this.upgrade().expect("the caller has a reference")
    }

    pub(crate) fn epoch(&self) -> u64 {
        self.epoch.load(Ordering::Acquire)
    }

    pub(crate) fn destination(&self) -> Destination {
        self.lock().destination.clone()
    }

    /// Changes the endpoints or the credentials. Later calls use a connection that fits them.
    pub(crate) fn reconfigure(&self, change: impl FnOnce(&mut Destination)) {
        let state = &mut *self.lock();
        let before = state.destination.clone();
        change(&mut state.destination);
        let Destination { options, endpoints, .. } = &state.destination;
        let is_other_user = options.credentials != before.options.credentials;
        let names = [options, &before.options].map(|it| it.credentials.as_ref().map(|it| &it.name));
        if names[0] != names[1] {
            self.stampers.on_other_identity();
        }
        // A program may set the same values again and again, which must not cost it any connection.
        if is_other_user || *endpoints != before.endpoints {
            self.epoch.fetch_add(1, Ordering::Release);
        }
        if let Some(current) = &state.current
            && (is_other_user || !endpoints.contains(&current.target.endpoint))
        {
            self.retire(state, current.generation);
        }
        self.begin_call(state);
    }

    /// Shuts the client down after its last handle was dropped.
    fn close(&self) {
        let mut state = self.lock();
        state.closed = true;
        self.permits.close();
        let State { current, retired, .. } = &mut *state;
        for connection in current.iter_mut().chain(retired) {
            connection.outgoing.notify_one();
        }
        drop(state);
        self.changed.notify_waiters();
        self.connect_needed.notify_one();
    }
}

impl State {
    fn connection(&mut self, generation: u64) -> Option<&mut Connection> {
        let mut connections = self.current.iter_mut().chain(&mut self.retired);
        connections.find(|connection| connection.generation == generation)
    }
}
