//! Gets lease renewals past bulk data and past a member that has just failed.
//!
//! When a renewal is late or would have to wait, the client opens a *reserve*: a second connection, to
//! another member if there is one, that carries only renewals. From then on they go there first, and
//! also the usual way if they are late.
//!
//! Source: docs/format/wire.md.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use api::wire::{Answer, Malformed, Request};
use tokio::time::{Instant, timeout};

use crate::client::Client;
use crate::connection::Body;
use crate::error::Error;
use crate::keeper::deadline_of;
use crate::response::{Granted, Response};
use crate::shared::{Handle, Shared};

/// When a renewal is late, if the lease's time to live is unknown.
pub(crate) const PATIENCE: Duration = Duration::from_millis(500);
/// The number of recent grants whose deadlines are kept for their keepers.
const GRANTS_MAX: usize = 1024;

#[derive(Default)]
pub(crate) struct Renewals {
    reserve: Mutex<Option<Reserve>>,
    grants: Mutex<VecDeque<(i64, Instant)>>,
}

struct Reserve {
    connection: Arc<Handle>,
    /// The client's epoch and member when this was opened.
    epoch: u64,
    beside: Option<u64>,
}

impl Renewals {
    pub(crate) fn on_granted(&self, lease: Granted, sent_at: Instant) {
        let mut grants = self.grants.lock().unwrap_or_else(PoisonError::into_inner);
        grants.truncate(GRANTS_MAX - 1);
        grants.push_front((lease.id, deadline_of(sent_at, lease.ttl_s)));
    }

    /// The deadline of a lease that this client has granted recently.
    pub(crate) fn first_deadline(&self, id: i64) -> Option<Instant> {
        let grants = self.grants.lock().unwrap_or_else(PoisonError::into_inner);
        grants.iter().find(|grant| grant.0 == id).map(|grant| grant.1)
    }

    /// The reserve, unless there is none and `may_open` is false.
    fn reserve(&self, main: &Shared, may_open: bool) -> Option<Arc<Handle>> {
        let mut reserve = self.reserve.lock().unwrap_or_else(PoisonError::into_inner);
        let (epoch, beside) = (main.epoch(), main.member_id());
        // Once the client has moved to the reserve's member, one failure would stop both.
        reserve.take_if(|it| {
            it.epoch != epoch
                || (beside.is_some() && it.beside != beside && it.connection.member_id() == beside)
        });
        if reserve.is_none() && may_open {
            *reserve = Some(Reserve {
                connection: Arc::new(Handle::start(main.destination())),
                epoch,
                beside,
            });
        }
        reserve.as_ref().map(|it| Arc::clone(&it.connection))
    }
}

impl Client {
    /// Renews a lease, and does so a second way if that takes longer than `patience`.
    pub(crate) async fn renew(
        &self,
        id: i64,
        patience: Duration,
    ) -> Result<Response<Granted>, Error> {
        let main = self.shared();
        let has_reserve =
            main.renewals.reserve(main, false).is_some_and(|it| it.member_id().is_some());
        let patience = if !has_reserve && main.is_congested() {
            Duration::ZERO
        } else {
            patience.min(main.options.request_timeout / 2)
        };
        let (mut first, second) =
            (pin!(self.renew_once(id, has_reserve)), self.renew_once(id, !has_reserve));
        match timeout(patience, &mut first).await {
            Ok(Err(_)) if has_reserve => second.await,
            Ok(outcome) => outcome,
            Err(_elapsed) => tokio::select! {
                outcome = first => outcome,
                Ok(renewed) = second => Ok(renewed),
            },
        }
    }

    async fn renew_once(&self, id: i64, uses_reserve: bool) -> Result<Response<Granted>, Error> {
        let (main, request) = (self.shared(), Request::LeaseKeepAlive { id });
        let response = match uses_reserve.then(|| main.renewals.reserve(main, true)).flatten() {
            Some(reserve) => reserve.call(self.shard_number(), &request).await?,
            None => self.call(request).await?,
        };
        match response {
            (header, Body::Common(Answer::LeaseKeepAlive { id, ttl_s })) => {
                Ok(Response { header, body: Granted { id, ttl_s } })
            }
            _ => Err(Error::Protocol(Malformed::Opcode)),
        }
    }
}
