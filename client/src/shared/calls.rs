//! Runs a call on the current connection, and repeats it on the next one when that is safe.

use api::status::Code;
use api::wire::limits::CHUNK_SIZE_BYTES;
use api::wire::{ClientRequest, Opcode};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::{Shared, State};
use crate::connection::{Body, Failure, Outcome, is_login_expired};
use crate::error::{Error, request_too_large};
use crate::logins::Login;
use crate::range_stream::Rest;
use crate::response::ResponseHeader;

enum Submitted {
    /// The request was queued on the connection with this generation.
    Waiting(oneshot::Receiver<Outcome>, u64),
    NotNow,
    Failed(Error),
}

impl Shared {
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
        let mut may_log_in = true;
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
                    if may_log_in
                        && is_login_expired(&message)
                        && self.lock().destination.options.credentials.is_some() =>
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
            // It sees every `notify_waiters` from here on, without the cost of registering.
            let changed = self.changed.notified();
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
