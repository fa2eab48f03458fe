//! Decides when the client needs another connection, and puts a new one in place.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use api::wire::ShardMap;
use tokio::sync::Notify;
use tokio::time::timeout;

use super::{Shared, State};
use crate::connection::Connection;
use crate::destination::{Cluster, Purpose, Target};
use crate::dial::{DialError, Greeting};
use crate::endpoint::Endpoint;
use crate::error::Error;
use crate::health::Trouble;

/// Why the client looks for a connection.
pub(crate) enum Need {
    Connection,
    /// The server has asked the client to move.
    Redirect(Endpoint),
    /// The member says that it cannot serve some shard, or is silent.
    BetterMember {
        target: Target,
        member_id: u64,
        is_silent: bool,
    },
}

/// Whether a connection to one core can take the requests of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Readiness {
    Ready,
    /// The first round of attempts to connect has not ended.
    Connecting,
    /// It is not connected, or its member is silent or cannot serve the shard.
    Down,
    /// The member runs the shard on another core.
    OtherCore,
}

impl Shared {
    /// Whether this connection to one core can take a shard's requests. Until it knows the member's shard
    /// map, it assumes the one that it was started with.
    pub(crate) fn readiness(&self, shard: u16) -> Readiness {
        let state = self.lock();
        let core_of =
            |shard: u16| state.destination.shard_map.as_ref()?.cores.get(usize::from(shard));
        if let Purpose::Core { shard: home, .. } = state.destination.purpose
            && core_of(home) != core_of(shard)
        {
            Readiness::OtherCore
        } else if state.current.as_ref().is_some_and(|it| !it.health.fails(Some(shard))) {
            Readiness::Ready
        } else if state.generation_last == 0 && state.attempts_failed == 0 {
            Readiness::Connecting
        } else {
            Readiness::Down
        }
    }

    /// The shard map of the latest connection, if it selected a keyspace.
    pub(crate) fn shard_map(&self) -> Option<ShardMap> {
        self.lock().destination.shard_map.clone()
    }

    /// The member of the current connection.
    pub(crate) fn member_id(&self) -> Option<u64> {
        self.lock().current.as_ref().map(|current| current.member_id)
    }

    /// Waits until a connection is open, every endpoint has failed, or the server has refused.
    pub(crate) async fn wait_for_first_connection(&self) -> Result<(), Error> {
        let check = |state: &mut State| {
            let has_failed =
                state.destination.endpoints.len() <= state.attempts_failed || state.is_refused;
            if state.current.is_some() {
                Some(Ok(()))
            } else {
                state.error_last.clone().filter(|_| has_failed).map(Err)
            }
        };
        self.wait(&self.changed, check).await
    }

    /// Waits for a connection for as long as a call would.
    pub(crate) async fn wait_for_connection(&self) -> Result<(), Error> {
        let waiting = self.wait(&self.changed, |state| {
            if 0 < state.generation_last { Some(Ok(())) } else { state.refusal.clone().map(Err) }
        });
        let waited = timeout(self.options.request_timeout, waiting).await;
        waited.unwrap_or_else(|_elapsed| Err(self.unreachable()))
    }

    pub(crate) async fn wait_until_disconnected(&self) {
        self.wait(&self.connect_needed, |state| state.current.is_none().then_some(())).await;
    }

    /// Waits until the connected member is silent, or says that it cannot serve a shard.
    pub(crate) async fn wait_until_failing(&self, shard: u16) {
        self.wait(&self.changed, |state| {
            state.current.as_ref()?.health.fails(Some(shard)).then_some(())
        })
        .await;
    }

    /// Waits until a new connection is needed. Returns `None` once the client is closed.
    pub(crate) async fn wait_for_need(&self) -> Option<Need> {
        self.wait(&self.connect_needed, |state| {
            if state.closed { Some(None) } else { state.take_need().map(Some) }
        })
        .await
    }

    /// Whether a connection that a search has found is to replace the current one.
    pub(crate) fn accepts(&self, need: &Need, found: &Greeting) -> bool {
        let state = &mut *self.lock();
        let (Need::BetterMember { .. }, Some(current)) = (need, &state.current) else {
            return true;
        };
        let is_same = current.member_id == found.member_id
            && Cluster::of(&current.session).matches(Cluster::of(&found.session));
        let is_better = !is_same && found.trouble() < current.health.trouble();
        if !is_better && found.trouble() != Trouble::NONE {
            self.on_unserved(state);
        }
        is_better
    }

    /// Ends the current connection and its calls, if its member is still silent.
    pub(crate) fn close_if_silent(&self) {
        let is_silent = |it: &&Connection| it.health.trouble() == Trouble::SILENT;
        let silent = self.lock().current.as_ref().filter(is_silent).map(|it| it.generation);
        if let Some(generation) = silent {
            let reason = "the member does not respond".to_owned();
            self.on_connection_lost(generation, Error::Unreachable { reason });
        }
    }

    /// A search has failed, or the login at `target`. It began in `epoch`.
    pub(crate) fn on_dial_failed(&self, failure: DialError, target: Option<Target>, epoch: u64) {
        let (state, DialError { error, is_mismatch, .. }) = (&mut *self.lock(), failure);
        if epoch != self.epoch() {
            return;
        }
        state.attempts_failed +=
            if target.is_some() { 1 } else { state.destination.endpoints.len() };
        state.destination.last = target.or(state.destination.last.take());
        // Endpoints that have worked before are right, so a mismatch there may pass.
        let is_misconfigured = state.generation_last == 0 && is_mismatch;
        // A connection to one core has no calls that would start the next attempt.
        let is_refused = !state.destination.is_for_one_core()
            && matches!(error, Error::LoginRefused { .. } | Error::Status { .. })
            // A learner refuses logins, and a running client outlasts that.
            && (state.generation_last == 0 || !error.is_transient());
        if (is_refused || is_misconfigured) && state.current.is_none() {
            (state.refusal, state.is_refused) = (Some(error.clone()), is_refused);
            state.refusals += 1;
            state.watches.end_all(&error);
        }
        state.error_last = Some(error);
        self.on_unserved(state);
        self.changed.notify_waiters();
    }

    /// Makes a new connection the current one and moves the watches to it. Returns `None` if the client is
    /// closed, or was reconfigured since `epoch`.
    pub(crate) fn install(&self, mut greeting: Greeting, epoch: u64) -> Option<(u64, Arc<Notify>)> {
        let state = &mut *self.lock();
        if state.closed || epoch != self.epoch() {
            return None;
        }
        let destination = &mut state.destination;
        let is_other_cluster = destination.enter(Cluster::of(&greeting.session));
        self.epoch.fetch_add(is_other_cluster.into(), Ordering::Release);
        (destination.shard_map, destination.last) =
            (greeting.shard_map.take(), Some(greeting.target.clone()));
        state.generation_last += 1;
        if is_other_cluster {
            self.stampers.on_other_identity();
        }
        self.stampers.on_reports(&greeting.reports);
        let connection = Connection::new(state.generation_last, greeting, destination);
        let before = state.current.take();
        for mut retired in before.into_iter().chain(std::mem::take(&mut state.retired)) {
            retired.retired = true;
            retired.detach_watches(&mut state.watches);
            // The calls at a member that cannot serve would only time out.
            match retired.health.trouble() {
                Trouble::NONE => state.retired.push(retired),
                _ => retired.fail_waiters(&self.permits),
            }
        }
        let handles = (connection.generation, Arc::clone(&connection.outgoing));
        state.current = Some(connection);
        state.watches.on_connected(is_other_cluster);
        self.inquire_about_histories(state);
        self.attach_watches(state);
        (state.error_last, state.refusal) = (None, None);
        self.changed.notify_waiters();
        Some(handles)
    }
}

impl State {
    fn take_need(&mut self) -> Option<Need> {
        if let Some(endpoint) = self.redirect.take() {
            return Some(Need::Redirect(endpoint));
        }
        let Some(current) = &self.current else {
            return (!self.is_refused).then_some(Need::Connection);
        };
        let trouble = current.health.trouble();
        let is_needed = trouble == Trouble::SILENT
            || (trouble != Trouble::NONE && !self.destination.is_for_one_core());
        is_needed.then(|| Need::BetterMember {
            target: current.target.clone(),
            member_id: current.member_id,
            is_silent: trouble == Trouble::SILENT,
        })
    }
}
