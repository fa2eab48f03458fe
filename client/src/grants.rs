//! Grants and revokes leases, also where a repeat cannot be stamped.
//!
//! Invariant: a grant returns a lease only while its deadline is ahead. That counts from the first copy of
//! the grant that may have been applied, or from a later renewal.
//!
//! Source: docs/format/wire.md.

use std::time::Duration;

use api::status::{LEASE_EXISTS, LEASE_NOT_FOUND};
use api::wire::{Answer, Malformed, Request};
use tokio::time::{Instant, sleep, timeout_at};

use crate::attempts::Attempts;
use crate::client::Client;
use crate::connection::Body;
use crate::error::Error;
use crate::keeper::deadline_of;
use crate::response::{Granted, Response, ResponseHeader};
use crate::sharded::lease::grant_local;

/// A lease, and the time from which its deadline counts.
pub(crate) type Dated = (Response<Granted>, Instant);

/// The source of the lease ID in a grant.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Chooser {
    /// Another client may have a lease with this ID.
    Caller,
    /// It is random, or another shard has just granted it to this client.
    Client,
}

/// The pause before a failed renewal of a new lease is repeated.
const RETRY_DELAY: Duration = Duration::from_millis(100);

impl Client {
    /// Like [`Client::lease_grant_with`], and also returns the time from which the deadline counts.
    pub(crate) async fn grant(&self, id: i64, ttl_s: i64) -> Result<Dated, Error> {
        let grant = || async move {
            match id == 0 && self.has_siblings() {
                true => grant_local(self, ttl_s).await,
                false => self.request_lease((id, Chooser::Caller), ttl_s).await,
            }
        };
        self.grant_fresh(grant, |id| self.lease_keep_alive(id)).await
    }

    /// Grants a lease, and renews it if less than half of its time is left. If it is gone, this begins again.
    pub(crate) async fn grant_fresh<G, R>(
        &self,
        grant: impl Fn() -> G,
        renew: impl Fn(i64) -> R,
    ) -> Result<Dated, Error>
    where
        G: Future<Output = Result<Dated, Error>>,
        R: Future<Output = Result<Response<Granted>, Error>>,
    {
        let end = Instant::now() + self.shared().options.request_timeout;
        let ((mut lease, mut sent_at), mut renewals) = (grant().await?, 0);
        let late = |_elapsed| Error::Timeout;
        loop {
            let (now, deadline) = (Instant::now(), deadline_of(sent_at, lease.ttl_s));
            // A second renewal has not waited for a connection, so a third would be no faster.
            if now < deadline && (now - sent_at < deadline - now || 1 < renewals) {
                self.shared().renewals.on_granted(lease.body, sent_at);
                return Ok((lease, sent_at));
            }
            match timeout_at(end, renew(lease.id)).await.map_err(late)? {
                Ok(renewed) if 0 < renewed.ttl_s => (sent_at, renewals) = (now, renewals + 1),
                Ok(_) => {
                    ((lease, sent_at), renewals) =
                        (timeout_at(end, grant()).await.map_err(late)??, 0)
                }
                Err(error) if error.is_transient() => sleep(RETRY_DELAY).await,
                Err(error) => return Err(error),
            }
        }
    }

    /// Grants a lease in this client's shard. If the ID is 0, the server chooses one.
    pub(crate) async fn request_lease(
        &self,
        (id, chooser): (i64, Chooser),
        ttl_s: i64,
    ) -> Result<Dated, Error> {
        let request = Request::LeaseGrant { id, ttl_s };
        let mut attempts = Attempts::new(&self.shared().stampers, self.shard_number(), &request);
        let lease = match self.call_with(&request, &mut attempts).await {
            Ok((header, Body::Common(Answer::LeaseGrant { id, ttl_s }))) => {
                Response { header, body: Granted { id, ttl_s } }
            }
            Ok(_) => return Err(Error::Protocol(Malformed::Opcode)),
            Err(error)
                if chooser == Chooser::Client
                    && attempts.may_have_met_itself()
                    && error == Error::from_status(&LEASE_EXISTS) =>
            {
                self.lease_keep_alive(id).await.map_err(|error| attempts.conclude(error))?
            }
            Err(error) => return Err(attempts.conclude(error)),
        };
        Ok((lease, attempts.sent_at.expect("a response follows a request")))
    }

    /// Like [`Client::lease_revoke`].
    pub(crate) async fn revoke(&self, id: i64) -> Result<Response<()>, Error> {
        let request = Request::LeaseRevoke { id };
        let mut attempts = Attempts::new(&self.shared().stampers, self.shard_number(), &request);
        match self.call_with(&request, &mut attempts).await {
            Ok((header, Body::Common(Answer::LeaseRevoke))) => Ok(Response { header, body: () }),
            Ok(_) => Err(Error::Protocol(Malformed::Opcode)),
            Err(error)
                if attempts.may_have_met_itself()
                    && error == Error::from_status(&LEASE_NOT_FOUND) =>
            {
                Ok(Response { header: ResponseHeader::default(), body: () })
            }
            Err(error) => Err(attempts.conclude(error)),
        }
    }
}
