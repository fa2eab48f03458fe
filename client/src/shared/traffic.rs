//! What a connection's task reports and asks for: received bytes, bytes to send, ticks, and its end.

use api::wire::Malformed;

use super::{Shared, State};
use crate::connection::{ConnectionState, Notice};
use crate::endpoint::Endpoint;
use crate::error::Error;
use crate::health::{PROBE_TICKS, Trouble};

/// The next action for a connection's writer.
pub(crate) enum Outgoing {
    Bytes(Vec<u8>),
    Nothing(Vec<u8>),
    /// The connection is finished or has been lost.
    End,
}

impl Shared {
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
        let (mut notices, was_refreshing) = (Vec::new(), connection.refresh.is_pending());
        let fed = connection.on_received(bytes, watches, &self.permits, &mut notices);
        if was_refreshing && !connection.refresh.is_pending() {
            self.changed.notify_waiters();
        }
        for notice in notices {
            self.on_notice(&mut state, generation, notice)?;
        }
        if state.watches.lacks_history_id {
            self.inquire_about_histories(&mut state);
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
                        "" => Some(connection.target.endpoint.clone()),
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
            Notice::Report(reports) => {
                if state.current.as_ref().is_some_and(|it| it.generation == generation) {
                    self.stampers.on_reports(&reports);
                }
                self.review_health(state);
            }
            Notice::GoAway | Notice::LoginExpired => self.retire(state, generation),
        }
        Ok(())
    }

    /// Stops using a connection for new calls and requests a replacement.
    pub(super) fn retire(&self, state: &mut State, generation: u64) {
        if let Some(mut connection) =
            state.current.take_if(|connection| connection.generation == generation)
        {
            connection.retired = true;
            connection.refresh_all_watches(&mut state.watches);
            state.retired.push(connection);
            self.changed.notify_waiters();
        }
        self.connect_needed.notify_one();
    }

    /// Wakes those who wait for trouble with the current member.
    fn review_health(&self, state: &mut State) {
        match state.current.as_ref().map(|current| current.health.trouble()) {
            Some(Trouble::NONE) => state.unserved_since = None,
            _ => {
                self.connect_needed.notify_one();
                self.changed.notify_waiters();
            }
        }
    }

    /// Runs a connection's timers, and returns an error if it must end. Also retries postponed logins,
    /// proofs, and watches that are attached to no connection.
    pub(crate) fn on_tick(&self, generation: u64) -> Result<(), Error> {
        let state = &mut *self.lock();
        let mut all = state.current.iter_mut().chain(&mut state.retired);
        let connection = all.find(|it| it.generation == generation).ok_or(Error::Closed)?;
        connection.on_tick(&mut state.watches);
        if let Some(ticks) = connection.health.silent_ticks.checked_sub(PROBE_TICKS)
            && self.options.keep_alive_timeout <= self.options.tick() * ticks
        {
            return Err(Error::Unreachable {
                reason: "no response to a keep-alive ping".to_owned(),
            });
        }
        if connection.logins.retry_postponed() {
            self.changed.notify_waiters();
        }
        self.review_health(state);
        self.inquire_about_histories(state);
        self.attach_watches(state);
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
}
