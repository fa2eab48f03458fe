//! Claims the jobs of one queue, or the permits of one semaphore, for a session.
//!
//! Invariants:
//! - A mark of a living session belongs to one [`Hold`], or a task is deleting it.
//! - A mark is deleted only under a comparison of its create revision, so no other call's job is released.
//!
//! Source: docs/design/coordination.md.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use api::{
    ClaimRequest, EventType, ExtendedOp, KeyValue, KvList, PutRequest, RangeRequest, RequestOp,
    ResponseOp,
};
use tokio::runtime::Handle;
use tokio::time::sleep;

use super::{SWEEP_DELAY, persist, while_alive};
use crate::Guard;
use crate::client::Client;
use crate::coordination::{Claimed, WRONG_RESULT};
use crate::error::Error;
use crate::extended_txn::ExtendedTxn;
use crate::keeper::LeaseView;
use crate::txn::{Compare, Txn, prefix_end};
use crate::watch::WatchRequest;

/// What the keys of a queue or a semaphore begin with.
pub(super) struct Names {
    /// All of them.
    pub base: Vec<u8>,
    /// The jobs or the permits.
    pub prefix: Vec<u8>,
    pub marks: Vec<u8>,
}

/// What the claims of a session share.
#[derive(Default)]
pub(super) struct Calls {
    /// Each claim's number is the value of its marks.
    count: AtomicU64,
    /// The last known version of each of the session's guard keys, unless that is 0.
    guards: Mutex<HashMap<Vec<u8>, i64>>,
}

pub(super) struct Claimer {
    pub client: Client,
    pub names: Names,
    /// A claim applies only while this key is unchanged.
    guard_key: Vec<u8>,
    lease_id: i64,
    pub lease: LeaseView,
    calls: Arc<Calls>,
    runtime: Handle,
}

/// A claimed key. Dropping it deletes its mark in the background.
pub(super) struct Hold {
    pub claimer: Arc<Claimer>,
    kvs: KvList,
    pub mark: Vec<u8>,
    pub created_at: i64,
    pub is_ended: bool,
}

/// The result of one claim.
struct Page {
    holds: Vec<Hold>,
    next: Vec<u8>,
    revision: i64,
}

impl Claimer {
    pub fn new(
        client: &Client,
        names: Names,
        (lease_id, lease): (i64, LeaseView),
        calls: Arc<Calls>,
    ) -> Arc<Claimer> {
        let guard_key = [&names.base[..], format!("sessions/{lease_id:x}").as_bytes()].concat();
        let (client, runtime) = (client.clone(), Handle::current());
        Arc::new(Claimer { client, names, guard_key, lease_id, lease, calls, runtime })
    }

    /// Waits for at least one key. If there is no key at all, it fails with `if_empty`, unless that is `None`.
    pub async fn take(
        self: &Arc<Claimer>,
        limit: u32,
        if_empty: Option<Error>,
    ) -> Result<Vec<Hold>, Error> {
        let attempt = || async {
            loop {
                let mut page = self.claim(limit, Vec::new()).await?;
                let revision = page.revision;
                while page.holds.is_empty() && !page.next.is_empty() {
                    page = self.claim(limit, page.next).await?;
                }
                if !page.holds.is_empty() {
                    return Ok(page.holds);
                }
                if let Some(error) = &if_empty
                    && self.is_empty().await?
                {
                    return Err(error.clone());
                }
                self.wait_after(revision).await?;
            }
        };
        while_alive(&self.lease, persist(attempt)).await
    }

    async fn is_empty(&self) -> Result<bool, Error> {
        let (key, range_end) = (&self.names.prefix, &prefix_end(&self.names.prefix));
        let all = RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() };
        Ok(self.client.range(all).await?.count == 0)
    }

    /// Claims in a task, which learns the outcome even if its caller is dropped, and then drops the holds.
    async fn claim(self: &Arc<Claimer>, limit: u32, start: Vec<u8>) -> Result<Page, Error> {
        let claimer = Arc::clone(self);
        let task = self.runtime.spawn(async move {
            let number = claimer.calls.count.fetch_add(1, Relaxed).to_string();
            let page = claimer.claim_as(&number, limit, &start).await;
            if page.as_ref().is_err_and(Error::is_outcome_unknown) {
                tokio::spawn(async move { claimer.insist(|| claimer.take_back(&number)).await });
            }
            page
        });
        task.await.unwrap_or(Err(Error::Closed))
    }

    async fn claim_as(
        self: &Arc<Claimer>,
        number: &str,
        limit: u32,
        start: &[u8],
    ) -> Result<Page, Error> {
        let (Names { prefix, marks, .. }, lease) = (&self.names, self.lease_id);
        let claim = ClaimRequest { prefix, marks, limit, lease, value: number.as_bytes(), start };
        loop {
            let version = self.guards().get(&self.guard_key).copied().unwrap_or(0);
            let txn = ExtendedTxn::new()
                .when(Compare::version(&self.guard_key).equal(version))
                .then(ExtendedOp::claim(claim))
                .or_else_get(&self.guard_key);
            let response = self.client.extended_txn(&txn).await?.body;
            let revision = response.txn.revision;
            if response.txn.succeeded {
                let Claimed { jobs, next } = Claimed::of(response)?;
                let holds = jobs.iter().map(|job| self.hold(job, revision)).collect();
                return Ok(Page { holds, next, revision });
            }
            let [ResponseOp::Range(guard)] = &response.txn.responses[..] else {
                return Err(WRONG_RESULT);
            };
            self.guards()
                .insert(self.guard_key.clone(), guard.kvs.first().map_or(0, |it| it.version));
        }
    }

    fn guards(&self) -> MutexGuard<'_, HashMap<Vec<u8>, i64>> {
        self.calls.guards.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn hold(self: &Arc<Claimer>, job: KeyValue<'_>, created_at: i64) -> Hold {
        let name = job.key.get(self.names.prefix.len()..).unwrap_or_default();
        let (mark, mut kvs) = ([&self.names.marks, name].concat(), KvList::default());
        kvs.push(job);
        Hold { claimer: Arc::clone(self), kvs, mark, created_at, is_ended: false }
    }

    /// Keeps a claim whose outcome is unknown from applying later, and releases what it has taken.
    async fn take_back(&self, number: &str) -> Result<(), Error> {
        let (lease, marks) = (self.lease_id, &self.names.marks);
        let guard = PutRequest { key: &self.guard_key, lease, ..PutRequest::default() };
        self.client.txn(&Txn::new().then(RequestOp::Put(guard))).await?;
        let all = RangeRequest { key: marks, range_end: &prefix_end(marks), ..Default::default() };
        let found = self.client.range(all).await?.body.kvs;
        let own = found.iter().filter(|it| it.lease == lease && it.value == number.as_bytes());
        for mark in own.collect::<Vec<_>>() {
            self.release(mark.key, mark.create_revision).await?;
        }
        Ok(())
    }

    pub async fn release(&self, mark: &[u8], created_at: i64) -> Result<(), Error> {
        let txn = Txn::new().when(Compare::create_revision(mark).equal(created_at));
        self.client.txn(&txn.then_delete(mark)).await.map(drop)
    }

    /// Repeats an attempt until it succeeds or the lease may have expired.
    async fn insist<F: Future<Output = Result<(), Error>>>(&self, attempt: impl Fn() -> F) {
        let repeated = async {
            while persist(&attempt).await.is_err() {
                sleep(SWEEP_DELAY).await;
            }
            Ok(())
        };
        while_alive(&self.lease, repeated).await.unwrap_or_default();
    }

    /// Waits until a key is put or comes back.
    async fn wait_after(&self, revision: i64) -> Result<(), Error> {
        let Names { base, prefix, marks } = &self.names;
        let request = WatchRequest::prefix(&base[..]).from_revision(revision + 1);
        let mut watch = self.client.watch(request).await?;
        loop {
            let events = watch.next().await.ok_or(Error::Closed)??.events;
            let names = |wanted, under: &[u8]| -> HashSet<_> {
                let events = events.iter().filter(|it| it.event_type == wanted);
                events.filter_map(|it| it.kv.key.strip_prefix(under)).collect()
            };
            // A finished job loses its mark too.
            if !names(EventType::Put, prefix).is_empty()
                || !names(EventType::Delete, marks).is_subset(&names(EventType::Delete, prefix))
            {
                return Ok(());
            }
        }
    }
}

impl Hold {
    pub fn kv(&self) -> KeyValue<'_> {
        self.kvs.first().expect("a hold has one key")
    }

    pub fn comparison(&self) -> Guard<'_> {
        Compare::create_revision(&self.mark).equal(self.created_at)
    }

    pub async fn release(mut self) -> Result<(), Error> {
        let Hold { claimer, mark, created_at, .. } = &self;
        while_alive(&claimer.lease, persist(|| claimer.release(mark, *created_at))).await?;
        self.is_ended = true;
        Ok(())
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        if !self.is_ended {
            let (claimer, created_at) = (Arc::clone(&self.claimer), self.created_at);
            let mark = std::mem::take(&mut self.mark);
            let release =
                async move { claimer.insist(|| claimer.release(&mark, created_at)).await };
            self.claimer.runtime.spawn(release);
        }
    }
}
