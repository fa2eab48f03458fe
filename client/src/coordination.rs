//! The calls of [`Client`] for counters, queues, keys with a TTL and listings.
//!
//! Source: docs/design/coordination.md.

use std::ops::RangeInclusive;

use api::wire::{Answer, Malformed};
use api::{
    ClaimRequest, Computed, ExtendedOp, ExtendedResponse, FenceRequest, KvList, ListRequest,
    RangeResponse, ResponseOp,
};
use tokio::time::Instant;

use crate::client::Client;
use crate::connection::Body;
use crate::error::Error;
use crate::extended_txn::ExtendedTxn;
use crate::response::{Granted, Response};
use crate::txn::Compare;

/// The error for a response whose results do not fit its request.
pub(crate) const WRONG_RESULT: Error = Error::Protocol(Malformed::Field("result"));

/// What a claim has taken. The revision of its response is the create revision of the marks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Claimed {
    /// The jobs, in ascending order.
    pub jobs: KvList,
    /// Where to continue. It is empty if no job is left to examine.
    pub next: Vec<u8>,
}

impl Claimed {
    /// The result of a branch that is one claim.
    pub(crate) fn of(mut response: ExtendedResponse) -> Result<Claimed, Error> {
        match (response.txn.responses.pop(), response.computed.pop()) {
            (Some(ResponseOp::Range(jobs)), Some(Computed::Key(next))) => {
                Ok(Claimed { jobs: jobs.kvs, next })
            }
            _ => Err(WRONG_RESULT),
        }
    }
}

impl Client {
    /// Adds `delta` to the decimal number in `key`, and returns the sum. A key that does not exist counts
    /// as 0, and one that does keeps its lease.
    ///
    /// # Errors
    /// [`Error::Status`] if the value is no number or the sum overflows. See also [`Client::extended_txn`].
    pub async fn add(&self, key: impl AsRef<[u8]>, delta: i64) -> Result<Response<i64>, Error> {
        self.add_within(key, delta, i64::MIN..=i64::MAX).await
    }

    /// Like [`Client::add`], but changes nothing unless the sum is within `bounds`.
    ///
    /// # Errors
    /// One for which [`Error::is_out_of_bounds`] is true if it is not. See also [`Client::add`].
    pub async fn add_within(
        &self,
        key: impl AsRef<[u8]>,
        delta: i64,
        bounds: RangeInclusive<i64>,
    ) -> Result<Response<i64>, Error> {
        let request = ExtendedOp::add_within(key.as_ref(), delta, bounds).into();
        match self.compute(request).await? {
            Response { header, body: Some(Computed::Sum(body)) } => Ok(Response { header, body }),
            _ => Err(WRONG_RESULT),
        }
    }

    /// Creates a key under `prefix` that sorts after all that were appended there before, and returns it.
    /// To give it a lease, use [`ExtendedOp::append`].
    ///
    /// # Errors
    /// See [`Client::extended_txn`].
    pub async fn append(
        &self,
        prefix: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<Response<Vec<u8>>, Error> {
        match self.compute(ExtendedOp::append(prefix.as_ref(), value.as_ref(), 0).into()).await? {
            Response { header, body: Some(Computed::Key(body)) } => Ok(Response { header, body }),
            _ => Err(WRONG_RESULT),
        }
    }

    /// Writes a key under a new lease of `ttl_s` seconds, atomically, and returns the lease. The key is
    /// deleted when the lease expires; see [`Client::keep_lease`].
    ///
    /// # Errors
    /// [`Error::Status`] if `ttl_s` is below 1. See also [`Client::extended_txn`].
    pub async fn put_with_ttl(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        ttl_s: i64,
    ) -> Result<Response<Granted>, Error> {
        let request = ExtendedOp::put_with_ttl(key.as_ref(), value.as_ref(), ttl_s).into();
        let Response { header, body } = self.compute(request).await?;
        Ok(Response { header, body: body.as_ref().and_then(lease_of).ok_or(WRONG_RESULT)? })
    }

    /// Like [`Client::put_with_ttl`]. If the key exists, it changes nothing and returns `None`.
    ///
    /// # Errors
    /// See [`Client::extended_txn`].
    pub async fn put_with_ttl_if_absent(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        ttl_s: i64,
    ) -> Result<Response<Option<Granted>>, Error> {
        let (key, value) = (key.as_ref(), value.as_ref());
        let mut request = api::ExtendedTxn::from(ExtendedOp::put_with_ttl(key, value, ttl_s));
        request.push_compare(Compare::create_revision(key).equal(0));
        let Response { header, body } = self.compute(request).await?;
        Ok(Response { header, body: body.map(|it| lease_of(&it).ok_or(WRONG_RESULT)).transpose()? })
    }

    /// Takes the first keys under a prefix that have no mark, and puts their marks. It does not wait, and may
    /// find no job and still say where to continue. For a queue or a semaphore, use
    /// [`Session::take`](crate::Session::take) or [`Session::acquire`](crate::Session::acquire).
    ///
    /// # Errors
    /// [`Error::Status`] before cluster version 13. See also [`Client::extended_txn`].
    pub async fn claim(&self, request: ClaimRequest<'_>) -> Result<Response<Claimed>, Error> {
        let Response { header, body } =
            self.call_extended(ExtendedOp::claim(request).into()).await?;
        Ok(Response { header, body: Claimed::of(body)? })
    }

    /// Like [`Client::txn`], for a transaction that may add, append, claim and put with a TTL. If the store refuses
    /// one of these, the transaction changes nothing.
    ///
    /// The response's `computed` has the result of each add, append, claim and put with a TTL that
    /// ran.
    ///
    /// ```
    /// use corestone_client::{Client, Error, ExtendedOp, ExtendedTxn};
    ///
    /// /// Appends a job unless the queue is full.
    /// async fn submit(client: &Client, job: &str) -> Result<bool, Error> {
    ///     let txn = ExtendedTxn::new()
    ///         .then(ExtendedOp::add_within("{jobs}/length", 1, 0..=100))
    ///         .then(ExtendedOp::append("{jobs}/queue/", job, 0));
    ///     match client.extended_txn(&txn).await {
    ///         Err(error) if error.is_out_of_bounds() => Ok(false),
    ///         outcome => outcome.map(|_| true),
    ///     }
    /// }
    /// ```
    ///
    /// # Errors
    /// See [`Client`](Client#errors).
    pub async fn extended_txn(
        &self,
        txn: &ExtendedTxn<'_>,
    ) -> Result<Response<ExtendedResponse>, Error> {
        self.call_extended(txn.checked_request(&mut Vec::new())?).await
    }

    /// Reads one page of the keys and folders directly under a prefix. [`is_folder`](crate::is_folder)
    /// distinguishes them. If the response has `more`, give the next request
    /// [`next_start`](crate::next_start) and the first page's revision.
    ///
    /// A folder has only a name, which ends with the delimiter. This function reads all pages:
    ///
    /// ```
    /// use corestone_client::{Client, Error, ListRequest, next_start};
    ///
    /// async fn children(client: &Client, prefix: &[u8]) -> Result<Vec<Vec<u8>>, Error> {
    ///     let mut request = ListRequest { prefix, limit: 1000, keys_only: true, ..Default::default() };
    ///     let (mut names, mut start) = (Vec::new(), Vec::new());
    ///     loop {
    ///         let page = client.list(ListRequest { start: &start, ..request }).await?;
    ///         names.extend(page.kvs.iter().map(|kv| kv.key.to_vec()));
    ///         match page.kvs.iter().last() {
    ///             Some(last) if page.more => start = next_start(&last),
    ///             _ => return Ok(names),
    ///         }
    ///         if request.revision == 0 {
    ///             request.revision = page.header.revision;
    ///         }
    ///     }
    /// }
    /// ```
    ///
    /// # Errors
    /// See [`Client`](Client#errors).
    pub async fn list(&self, list: ListRequest<'_>) -> Result<Response<RangeResponse>, Error> {
        match self.call(list).await? {
            (header, Body::Common(Answer::Range(body))) => Ok(Response { header, body }),
            _ => Err(Error::Protocol(Malformed::Opcode)),
        }
    }

    /// Runs a transaction with one computed put, and returns its result if its branch ran.
    async fn compute(
        &self,
        request: api::ExtendedTxn<'_>,
    ) -> Result<Response<Option<Computed>>, Error> {
        let Response { header, mut body } = self.call_extended(request).await?;
        Ok(Response { header, body: body.computed.pop() })
    }

    /// Runs a checked transaction, and dates its leases for their keepers.
    pub(crate) async fn call_extended(
        &self,
        request: api::ExtendedTxn<'_>,
    ) -> Result<Response<ExtendedResponse>, Error> {
        let began_at = Instant::now();
        let counts = [false, true].map(|succeeded| request.computed(succeeded).len());
        let (header, Body::Extended(body)) = self.call(request).await? else {
            return Err(Error::Protocol(Malformed::Opcode));
        };
        if body.computed.len() != counts[usize::from(body.txn.succeeded)] {
            return Err(WRONG_RESULT);
        }
        for lease in body.computed.iter().filter_map(lease_of) {
            self.shared().renewals.on_granted(lease, began_at);
        }
        Ok(Response { header, body })
    }

    /// Takes a step that concerns fences, and returns its number.
    pub(crate) async fn call_fence(&self, step: FenceRequest<'_>) -> Result<u64, Error> {
        match self.call(step).await? {
            (_, Body::Fence(number)) => Ok(number),
            _ => Err(Error::Protocol(Malformed::Opcode)),
        }
    }
}

fn lease_of(computed: &Computed) -> Option<Granted> {
    match *computed {
        Computed::Lease { id, ttl_s } => Some(Granted { id, ttl_s }),
        Computed::Sum(_) | Computed::Key(_) => None,
    }
}
