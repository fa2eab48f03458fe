//! Runs a call on the current connection, and repeats it on the next one when that is safe.

use std::time::Duration;

use api::status::{Code, NOT_SUPPORTED_FOR_LEARNER};
use api::wire::limits::CHUNK_SIZE_BYTES;
use api::wire::{ClientRequest, Opcode};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::{Shared, State};
use crate::attempts::Attempts;
use crate::backoff::up_to_twice;
use crate::connection::{Body, Failure, Outcome, is_login_expired};
use crate::error::{Error, request_too_large};
use crate::logins::Login;
use crate::range_stream::Rest;
use crate::response::ResponseHeader;

/// The bounds of the growing pause before a refused request is sent again. The first repeat has none.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(125);

enum Submitted {
    /// The request was queued on the connection with this generation.
    Waiting(oneshot::Receiver<Outcome>, u64),
    NotNow,
    Failed(Error),
}

impl Shared {
    /// Runs a call within the request timeout.
    pub(crate) async fn call(
        &self,
        shard: Option<u16>,
        request: &(impl ClientRequest + Sync),
    ) -> Result<(ResponseHeader, Body), Error> {
        let mut attempts = Attempts::new(&self.stampers, shard, request);
        self.call_with(shard, request, &mut attempts)
            .await
            .map_err(|error| attempts.conclude(error))
    }

    /// Like [`Shared::call`], but leaves [`Attempts::conclude`] to the caller.
    pub(crate) async fn call_with(
        &self,
        shard: Option<u16>,
        request: &(impl ClientRequest + Sync),
        attempts: &mut Attempts<'_>,
    ) -> Result<(ResponseHeader, Body), Error> {
        let calling = self.call_without_deadline(shard, request, attempts);
        let outcome = timeout(self.options.request_timeout, calling).await;
        outcome.unwrap_or_else(|_elapsed| {
            Err(attempts.timeout().unwrap_or_else(|| self.unreachable()))
        })
    }

    /// Waits for a permit and a connection, sends the request and waits for the response. It does so again
    /// for as long as that is safe and may help.
    pub(crate) async fn call_without_deadline(
        &self,
        shard: Option<u16>,
        request: &(impl ClientRequest + Sync),
        attempts: &mut Attempts<'_>,
    ) -> Result<(ResponseHeader, Body), Error> {
        let refusals = self.begin_call(&mut self.lock());
        let (mut may_log_in, mut pause) = (true, Duration::ZERO);
        loop {
            let permit = self.permits.acquire().await.map_err(|_closed| Error::Closed)?;
            let (receiver, generation) = self.submit(shard, request, refusals, attempts).await?;
            // The permit is returned when the response arrives, even if the caller has stopped
            // waiting.
            permit.forget();
            attempts.on_sent();
            let (error, epoch) = match receiver.await.unwrap_or(Err(Failure::LostSent)) {
                Ok(response) => return Ok(response),
                Err(Failure::Status { code, message, epoch }) => {
                    (Error::Status { code, message }, epoch)
                }
                Err(Failure::Malformed(malformed)) => return Err(Error::Protocol(malformed)),
                Err(Failure::LostSent) => {
                    attempts.on_lost()?;
                    continue;
                }
                Err(Failure::LostUnsent) => {
                    attempts.on_not_executed(None);
                    continue;
                }
            };
            let repeats = match epoch {
                Some(epoch) => attempts.on_settled(&error, epoch),
                None => attempts.on_refused(&error),
            };
            if !repeats && !self.finds_better_connection(&error, generation, &mut may_log_in) {
                return Err(error);
            }
            // The box keeps the future of an ordinary call small.
            Box::pin(sleep(up_to_twice(pause))).await;
            pause = (2 * pause).clamp(PAUSE_MIN, PAUSE_MAX);
        }
    }

    /// Whether a request was refused only for its connection, which the client is going to replace.
    fn finds_better_connection(
        &self,
        refusal: &Error,
        generation: u64,
        may_log_in: &mut bool,
    ) -> bool {
        let (state, Error::Status { message, .. }) = (&mut *self.lock(), refusal) else {
            return false;
        };
        let has_login = state.destination.options.credentials.is_some();
        if has_login && is_login_expired(message) && std::mem::take(may_log_in) {
            self.retire(state, generation);
            return true;
        }
        *message == NOT_SUPPORTED_FOR_LEARNER.message && state.destination.may_find_voter()
    }

    async fn submit(
        &self,
        shard: Option<u16>,
        request: &(impl ClientRequest + Sync),
        refusals: u64,
        attempts: &mut Attempts<'_>,
    ) -> Result<(oneshot::Receiver<Outcome>, u64), Error> {
        loop {
            // It sees every `notify_waiters` from here on, without the cost of registering.
            let changed = self.changed.notified();
            match self.maybe_submit(shard, request, refusals, attempts) {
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
        attempts: &mut Attempts<'_>,
    ) -> Submitted {
        let mut state = self.lock();
        if state.closed {
            return Submitted::Failed(Error::Closed);
        }
        let Some(connection) = &mut state.current else {
            if state.destination.is_for_one_core() {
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
            let message = "this request is not available from etcd, or through gRPC".to_owned();
            return Submitted::Failed(Error::Status { code: Code::Unimplemented as u32, message });
        }
        match connection
            .log_in(shard.filter(|_| request.opcode() != Opcode::KeyspaceLeader), refusals)
        {
            Login::Done => {}
            Login::Pending => return Submitted::NotNow,
            Login::Refused(error) => return Submitted::Failed(error),
        }
        let stamp = match attempts.next_stamp(connection.session.has_repeats()) {
            Ok(stamp) => stamp,
            Err(error) => return Submitted::Failed(error),
        };
        let (waiter, receiver) = oneshot::channel();
        match connection.submit(shard, request, stamp, waiter) {
            Some(()) => Submitted::Waiting(receiver, connection.generation),
            None => Submitted::Failed(request_too_large()),
        }
    }

    /// Lets a streamed range send as much as its user has just read.
    pub(crate) fn on_chunk_read(&self, stream: &Rest, size_bytes: i64) {
        if let Some(connection) = self.lock().connection(stream.generation) {
            connection.session.range_credit(stream.request_id, size_bytes);
            connection.outgoing.notify_one();
        }
    }

    /// Those of a retired connection are cancelled at its next tick.
    pub(crate) fn cancel_dropped_streams(&self) {
        if let Some(connection) = &mut self.lock().current {
            connection.cancel_dropped_streams();
            connection.outgoing.notify_one();
        }
    }

    /// Whether a call would now wait behind other calls or their data.
    pub(crate) fn is_congested(&self) -> bool {
        self.permits.available_permits() == 0
            || self.lock().current.as_ref().is_some_and(|current| {
                current.session.is_reassembling()
                    || CHUNK_SIZE_BYTES <= current.session.output().len()
            })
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

    /// Allows another attempt to authenticate, and returns the number of failures so far.
    pub(super) fn begin_call(&self, state: &mut State) -> u64 {
        if std::mem::take(&mut state.is_refused) {
            self.connect_needed.notify_one();
        }
        state.refusals
    }
}
