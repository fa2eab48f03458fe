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

use std::ops::Deref;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use api::status::Code;
use api::wire::{ClientRequest, ClientSession, Malformed, Opcode, ShardMap};
use tokio::sync::{Notify, Semaphore, oneshot};
use tokio::time::{Instant, timeout, timeout_at};

use crate::connection::{
    Body, Connection, ConnectionState, Failure, Notice, Outcome, is_login_expired,
};
use crate::dial::{DialError, Purpose};
use crate::endpoint::Endpoint;
use crate::error::{Error, request_too_large};
use crate::logins::Login;
use crate::options::ScopedOptions;
use crate::response::ResponseHeader;
use crate::tasks::maintain_connection;
use crate::watch::WatchRequest;
use crate::watch_table::{OpenedWatch, WatchTable};

pub(crate) struct Shared {
    pub(crate) options: ScopedOptions,
    pub(crate) endpoints: Vec<Endpoint>,
    pub(crate) purpose: Purpose,
    state: Mutex<State>,
    /// Signalled when a connection opens or closes, an attempt to connect fails, or the output
    /// buffer is drained.
    changed: Notify,
    /// Wakes the task that opens connections.
    connect_needed: Notify,
    /// One permit per request that may be in flight.
    permits: Semaphore,
}

/// A user's reference to the shared state. Dropping it closes the client, which ends the background
/// tasks.
pub(crate) struct Handle(Arc<Shared>);

impl Handle {
    /// Starts to connect in the background.
    pub(crate) fn start(
        options: ScopedOptions,
        endpoints: Vec<Endpoint>,
        purpose: Purpose,
    ) -> Handle {
        let shared = Arc::new(Shared::new(options, endpoints, purpose));
        tokio::spawn(maintain_connection(Arc::clone(&shared)));
        Handle(shared)
    }
}

impl Deref for Handle {
    type Target = Shared;

    fn deref(&self) -> &Shared {
        &self.0
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.0.close();
    }
}

struct State {
    current: Option<Connection>,
    retired: Vec<Connection>,
    generation_last: u64,
    watches: WatchTable,
    /// The shard map of the latest connection, if it selected a keyspace.
    shard_map: Option<ShardMap>,
    /// The endpoint that the server asked the client to move to.
    redirect: Option<Endpoint>,
    /// The last failure that ends waiting calls: a refused login or keyspace, or a mismatch at every
    /// endpoint. `refusals` counts them, so that a call fails only for one after it began.
    refusal: Option<Error>,
    refusals: u64,
    /// The server refused the login or the keyspace, and no call has started since. The client does
    /// not retry until one does, because each login costs the server about 100 ms.
    is_refused: bool,
    attempts_failed: usize,
    /// How many attempts in a row reached the wrong port or other TLS settings.
    mismatches: usize,
    error_last: Option<Error>,
    closed: bool,
}

/// The next action for a connection's writer.
pub(crate) enum Outgoing {
    Bytes(Vec<u8>),
    Nothing(Vec<u8>),
    /// The connection is finished or has been lost.
    End,
}

/// Whether a connection to one core can take the requests of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Readiness {
    Ready,
    /// The first round of attempts to connect has not ended.
    Connecting,
    Down,
    /// The member runs the shard on another core.
    OtherCore,
}

enum Submitted {
    /// The request was queued on the connection with this generation.
    Waiting(oneshot::Receiver<Outcome>, u64),
    NotNow,
    Failed(Error),
}

impl Shared {
    fn new(options: ScopedOptions, endpoints: Vec<Endpoint>, purpose: Purpose) -> Shared {
        assert!(!endpoints.is_empty());
        let permits = Semaphore::new(options.requests_in_flight_max);
        let state = State {
            current: None,
            retired: Vec::new(),
            generation_last: 0,
            watches: WatchTable::default(),
            shard_map: None,
            redirect: None,
            refusal: None,
            refusals: 0,
            is_refused: false,
            attempts_failed: 0,
            mismatches: 0,
            error_last: None,
            closed: false,
        };
        Shared {
            options,
            endpoints,
            purpose,
            state: Mutex::new(state),
            changed: Notify::new(),
            connect_needed: Notify::new(),
            permits,
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs a call within the request timeout: waits for a permit and a connection, sends the
    /// request and waits for the response. It retries only when the earlier attempt cannot have
    /// changed anything.
    pub(crate) async fn call(
        &self,
        shard: Option<u16>,
        request: &(impl ClientRequest + Sync),
    ) -> Result<(ResponseHeader, Body), Error> {
        let deadline = Instant::now() + self.options.request_timeout;
        let mut sent = false;
        match timeout_at(deadline, self.call_without_deadline(shard, request, &mut sent)).await {
            Ok(outcome) => outcome,
            Err(_elapsed) if sent => Err(Error::Timeout),
            Err(_elapsed) => Err(self.unreachable()),
        }
    }

    /// Sets `sent` while the server may have executed the request. Fails with
    /// [`Error::Unreachable`] only if a write has not been sent.
    pub(crate) async fn call_without_deadline(
        &self,
        shard: Option<u16>,
        request: &(impl ClientRequest + Sync),
        sent: &mut bool,
    ) -> Result<(ResponseHeader, Body), Error> {
        let refusals = self.begin_call(&mut self.lock());
        let mut may_log_in = self.options.credentials.is_some();
        loop {
            let permit = self.permits.acquire().await.map_err(|_closed| Error::Closed)?;
            let (receiver, generation) = self.submit(shard, request, refusals).await?;
            // The permit is returned when the response arrives, even if the caller has stopped
            // waiting.
            permit.forget();
            *sent = true;
            match receiver.await.unwrap_or(Err(Failure::LostSent)) {
                Ok(response) => return Ok(response),
                Err(Failure::Status { message, .. })
                    if may_log_in && is_login_expired(&message) =>
                {
                    (*sent, may_log_in) = (false, false);
                    self.retire(&mut self.lock(), generation);
                }
                Err(Failure::Status { code, message }) => {
                    return Err(Error::Status { code, message });
                }
                Err(Failure::Malformed(malformed)) => return Err(Error::Protocol(malformed)),
                Err(Failure::LostSent) if request.is_write() => return Err(Error::Disconnected),
                Err(Failure::LostSent) => {}
                Err(Failure::LostUnsent) => *sent = false,
            }
        }
    }

    async fn submit(
        &self,
        shard: Option<u16>,
        request: &(impl ClientRequest + Sync),
        refusals: u64,
    ) -> Result<(oneshot::Receiver<Outcome>, u64), Error> {
        loop {
            let mut changed = pin!(self.changed.notified());
            changed.as_mut().enable();
            match self.maybe_submit(shard, request, refusals) {
                Submitted::Waiting(receiver, generation) => return Ok((receiver, generation)),
                Submitted::Failed(error) => return Err(error),
                Submitted::NotNow => changed.await,
            }
        }
    }

    /// Queues the request if a connection can take it. `refusals` is the value of
    /// `State::refusals` when the call began.
    fn maybe_submit(
        &self,
        shard: Option<u16>,
        request: &impl ClientRequest,
        refusals: u64,
    ) -> Submitted {
        let mut state = self.lock();
        if state.closed {
            return Submitted::Failed(Error::Closed);
        }
        let Some(connection) = &mut state.current else {
            if self.is_for_one_core() {
                // The caller has another way to the shard.
                return Submitted::Failed(Error::Unreachable { reason: "not connected".into() });
            }
            let refusal = state.refusal.clone().filter(|_| refusals < state.refusals);
            return refusal.map_or(Submitted::NotNow, Submitted::Failed);
        };
        if self.options.output_bytes_max <= connection.session.output().len() {
            return Submitted::NotNow;
        }
        let features = connection.session.server().map_or(0, |server| server.features);
        if request.features() & !features != 0 {
            let message = "the server's release does not support this request".to_owned();
            return Submitted::Failed(Error::Status { code: Code::Unimplemented as u32, message });
        }
        match connection
            .log_in(shard.filter(|_| request.opcode() != Opcode::KeyspaceLeader), refusals)
        {
            Login::Done => {}
            Login::Pending => return Submitted::NotNow,
            Login::Refused(error) => return Submitted::Failed(error),
        }
        let (waiter, receiver) = oneshot::channel();
        match connection.submit(shard, request, waiter) {
            Some(()) => Submitted::Waiting(receiver, connection.generation),
            None => Submitted::Failed(request_too_large()),
        }
    }

    fn is_for_one_core(&self) -> bool {
        matches!(self.purpose, Purpose::Core { .. })
    }

    /// Whether this connection to one core can take a shard's requests. Until it knows the member's
    /// shard map, it assumes `likely`.
    pub(crate) fn readiness(&self, shard: u16, likely: &ShardMap) -> Readiness {
        let state = self.lock();
        let cores = &state.shard_map.as_ref().unwrap_or(likely).cores;
        if let Purpose::Core { shard: home, .. } = self.purpose
            && cores.get(usize::from(home)) != cores.get(usize::from(shard))
        {
            Readiness::OtherCore
        } else if state.current.is_some() {
            Readiness::Ready
        } else if state.generation_last == 0 && state.attempts_failed < self.endpoints.len() {
            Readiness::Connecting
        } else {
            Readiness::Down
        }
    }

    /// The shard map of the latest connection, if it selected a keyspace.
    pub(crate) fn shard_map(&self) -> Option<ShardMap> {
        self.lock().shard_map.clone()
    }

    /// The error for a request that could not be sent in time.
    pub(crate) fn unreachable(&self) -> Error {
        let state = self.lock();
        if state.current.is_some() {
            return Error::Unreachable {
                reason: "timed out behind other requests in flight".to_owned(),
            };
        }
        let error = state.error_last.clone();
        error.unwrap_or_else(|| Error::Unreachable { reason: "context deadline exceeded".into() })
    }

    /// Waits until a connection is open, every endpoint has failed, or the server has refused.
    pub(crate) async fn wait_for_first_connection(&self) -> Result<(), Error> {
        loop {
            let mut changed = pin!(self.changed.notified());
            changed.as_mut().enable();
            {
                let state = self.lock();
                if state.current.is_some() {
                    return Ok(());
                }
                if let Some(error) = &state.error_last
                    && (self.endpoints.len() <= state.attempts_failed || state.is_refused)
                {
                    return Err(error.clone());
                }
            }
            changed.await;
        }
    }

    /// Waits for a connection for as long as a call would.
    pub(crate) async fn wait_for_connection(&self) -> Result<(), Error> {
        let waiting = async {
            loop {
                let mut changed = pin!(self.changed.notified());
                changed.as_mut().enable();
                match &*self.lock() {
                    State { generation_last: 1.., .. } => return Ok(()),
                    State { refusal: Some(error), .. } => return Err(error.clone()),
                    _ => {}
                }
                changed.await;
            }
        };
        let waited = timeout(self.options.request_timeout, waiting).await;
        waited.unwrap_or_else(|_elapsed| Err(self.unreachable()))
    }

    /// Allows another attempt to authenticate, and returns the number of failures so far.
    fn begin_call(&self, state: &mut State) -> u64 {
        if std::mem::take(&mut state.is_refused) {
            self.connect_needed.notify_one();
        }
        state.refusals
    }

    /// Waits until a new connection is needed, and returns the endpoint if the server chose one.
    /// Returns `None` once the client is closed.
    pub(crate) async fn wait_until_connect_needed(&self) -> Option<Option<Endpoint>> {
        loop {
            let mut wanted = pin!(self.connect_needed.notified());
            wanted.as_mut().enable();
            {
                let mut state = self.lock();
                if state.closed {
                    return None;
                }
                if let Some(endpoint) = state.redirect.take() {
                    return Some(Some(endpoint));
                }
                if state.current.is_none() && !state.is_refused {
                    return Some(None);
                }
            }
            wanted.await;
        }
    }

    pub(crate) fn on_dial_failed(&self, DialError { error, is_mismatch }: DialError) {
        let mut state = self.lock();
        state.attempts_failed += 1;
        state.mismatches = if is_mismatch { state.mismatches + 1 } else { 0 };
        // Endpoints that have worked before are right, so a mismatch there may pass.
        let is_misconfigured =
            state.generation_last == 0 && self.endpoints.len() <= state.mismatches;
        // A connection to one core has no calls that would start the next attempt.
        let is_refused = !self.is_for_one_core()
            && matches!(error, Error::LoginRefused { .. } | Error::Status { .. });
        if (is_refused || is_misconfigured) && state.current.is_none() {
            (state.refusal, state.is_refused) = (Some(error.clone()), is_refused);
            state.refusals += 1;
            state.watches.end_all(&error);
        }
        state.error_last = Some(error);
        drop(state);
        self.changed.notify_waiters();
    }

    /// Makes a new connection the current one and moves the watches to it. Returns `None` if the
    /// client is closed.
    pub(crate) fn install(
        &self,
        endpoint: Endpoint,
        session: ClientSession,
        shard_map: Option<ShardMap>,
    ) -> Option<(u64, Arc<Notify>)> {
        let mut state = self.lock();
        let state = &mut *state;
        if state.closed {
            return None;
        }
        state.generation_last += 1;
        state.shard_map = shard_map;
        let credentials = self.options.credentials.clone();
        let connection = Connection::new(state.generation_last, endpoint, session, credentials);
        let before = state.current.take();
        for mut retired in before.into_iter().chain(std::mem::take(&mut state.retired)) {
            retired.retired = true;
            retired.detach_watches(&mut state.watches);
            state.retired.push(retired);
        }
        let handles = (connection.generation, Arc::clone(&connection.outgoing));
        state.current = Some(connection);
        self.attach_watches(state);
        (state.error_last, state.refusal) = (None, None);
        self.changed.notify_waiters();
        Some(handles)
    }

    /// Takes the bytes to write on a connection.
    pub(crate) fn outgoing(&self, generation: u64, empty: Vec<u8>) -> Outgoing {
        let mut state = self.lock();
        if state.closed {
            return Outgoing::End;
        }
        let Some(connection) = state.connection(generation) else {
            return Outgoing::End;
        };
        if connection.is_done() {
            return Outgoing::End;
        }
        if connection.session.output().is_empty() {
            return Outgoing::Nothing(empty);
        }
        let bytes = connection.take_output(empty);
        drop(state);
        self.changed.notify_waiters();
        Outgoing::Bytes(bytes)
    }

    /// Processes the bytes that a connection received.
    pub(crate) fn on_received(
        &self,
        generation: u64,
        bytes: &[u8],
    ) -> Result<ConnectionState, Error> {
        let mut state = self.lock();
        let State { current, retired, watches, .. } = &mut *state;
        let mut connections = current.iter_mut().chain(retired);
        let Some(connection) = connections.find(|connection| connection.generation == generation)
        else {
            return Ok(ConnectionState::Done);
        };
        let mut notices = Vec::new();
        let fed = connection.on_received(bytes, watches, &self.permits, &mut notices);
        for notice in notices {
            self.on_notice(&mut state, generation, notice)?;
        }
        fed.map_err(|malformed: Malformed| Error::Protocol(malformed))?;
        let done = state.connection(generation).is_none_or(|connection| connection.is_done());
        Ok(if done { ConnectionState::Done } else { ConnectionState::Open })
    }

    fn on_notice(&self, state: &mut State, generation: u64, notice: Notice) -> Result<(), Error> {
        match notice {
            Notice::Refused(error) => return Err(error),
            Notice::Redirect { address } => {
                let current =
                    state.current.as_ref().filter(|connection| connection.generation == generation);
                if let Some(connection) = current {
                    state.redirect = match &address[..] {
                        "" => Some(connection.endpoint.clone()),
                        address => Endpoint::parse(address, &self.options).ok(),
                    };
                }
                self.connect_needed.notify_one();
            }
            Notice::Login { shard, error } => {
                let refusals = state.refusals + 1;
                let connection = state.current.as_mut().filter(|it| it.generation == generation);
                let refusal = connection.and_then(|it| it.logins.finish(shard, error, refusals));
                if let Some(error) = refusal {
                    state.refusals = refusals;
                    state.watches.end_detached(shard, &error);
                }
                self.attach_watches(state);
                self.changed.notify_waiters();
            }
            Notice::GoAway | Notice::LoginExpired => self.retire(state, generation),
        }
        Ok(())
    }

    /// Stops using a connection for new calls and requests a replacement.
    fn retire(&self, state: &mut State, generation: u64) {
        if let Some(mut connection) =
            state.current.take_if(|connection| connection.generation == generation)
        {
            connection.retired = true;
            state.retired.push(connection);
            self.changed.notify_waiters();
        }
        self.connect_needed.notify_one();
    }

    /// Pings a silent server, and returns an error if an earlier ping has timed out. Also retries
    /// postponed logins, and watches that are attached to no connection.
    pub(crate) fn on_tick(&self, generation: u64) -> Result<(), Error> {
        let mut state = self.lock();
        let now = Instant::now();
        let Some(connection) = state.connection(generation) else {
            return Ok(());
        };
        match connection.pinged_at {
            Some(pinged_at) if self.options.keep_alive_timeout <= now - pinged_at => {
                return Err(Error::Unreachable {
                    reason: "no response to a keep-alive ping".to_owned(),
                });
            }
            None if self.options.keep_alive_interval <= now - connection.received_at => {
                connection.ping(now)
            }
            _ => {}
        }
        if connection.logins.retry_postponed() {
            self.changed.notify_waiters();
        }
        self.attach_watches(&mut state);
        Ok(())
    }

    /// Fails the calls of a connection that ended, and moves its watches to the current or next
    /// connection.
    pub(crate) fn on_connection_lost(&self, generation: u64, error: Error) {
        let mut state = self.lock();
        let state = &mut *state;
        let lost =
            if state.current.as_ref().is_some_and(|connection| connection.generation == generation)
            {
                state.error_last = Some(error);
                state.current.take()
            } else {
                let slot =
                    state.retired.iter().position(|connection| connection.generation == generation);
                slot.map(|slot| state.retired.swap_remove(slot))
            };
        if let Some(mut connection) = lost {
            connection.detach_watches(&mut state.watches);
            connection.fail_waiters(&self.permits);
            self.attach_watches(state);
        }
        self.changed.notify_waiters();
        self.connect_needed.notify_one();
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

    pub(crate) fn open_watch(&self, shard: Option<u16>, request: WatchRequest) -> OpenedWatch {
        let mut state = self.lock();
        self.begin_call(&mut state);
        let opened = state.watches.open(shard, request);
        self.attach_watches(&mut state);
        opened
    }

    pub(crate) fn close_watch(&self, key: u64) {
        let mut state = self.lock();
        if let Some((generation, id)) = state.watches.remove(key)
            && let Some(connection) = state.connection(generation)
        {
            connection.watch_keys.remove(&id);
            connection.session.watch_cancel(id);
            connection.outgoing.notify_one();
        }
    }

    pub(crate) fn on_watch_read(&self, key: u64, cost_bytes: i64) {
        let mut state = self.lock();
        if let Some((generation, id)) = state.watches.on_read(key, cost_bytes)
            && let Some(connection) = state.connection(generation)
        {
            connection.session.watch_credit(id, cost_bytes);
            connection.outgoing.notify_one();
        }
    }

    pub(crate) fn request_watch_progress(&self, key: u64) {
        let mut state = self.lock();
        if let Some((generation, id)) = state.watches.attachment(key)
            && let Some(connection) = state.connection(generation)
        {
            connection.session.watch_progress(id);
            connection.outgoing.notify_one();
        }
    }

    fn attach_watches(&self, state: &mut State) {
        if let Some(connection) = &mut state.current {
            // A watch over all shards has one window, of which each shard gets a part.
            let shards = state.shard_map.as_ref().map_or(1, |map| map.cores.len());
            let window_bytes = self.options.watch_window_bytes.div_ceil(shards);
            let window_bytes = i64::try_from(window_bytes).unwrap_or(i64::MAX);
            connection.attach_watches(&mut state.watches, window_bytes);
        }
    }
}

impl State {
    fn connection(&mut self, generation: u64) -> Option<&mut Connection> {
        let mut connections = self.current.iter_mut().chain(&mut self.retired);
        connections.find(|connection| connection.generation == generation)
    }
}
