//! Claims the jobs of one queue, or the permits of one semaphore, for a session.
//!
//! Invariants:
//! - A mark of a living session belongs to one [`Hold`], or a task is deleting it.
//! - A mark is deleted only under a comparison of its create revision, so no other call's job is released.
//!
//! Source: docs/design/coordination.md.

use std::collections::HashMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};

use api::{ClaimRequest, ExtendedOp, PutRequest, RangeRequest, RequestOp, ResponseOp};
use tokio::runtime::Handle;
use tokio::time::sleep;

use super::hold::{Hold, Unsettled};
use super::queue::Queue;
use super::waiter::{Suspects, Waiter};
use super::{SWEEP_DELAY, locked, persist, while_alive};
use crate::Guard;
use crate::client::Client;
use crate::coordination::{Claimed, WRONG_RESULT};
use crate::error::{Error, FAILED_PRECONDITION};
use crate::extended_txn::ExtendedTxn;
use crate::keeper::LeaseView;
use crate::txn::{Compare, Txn, prefix_end};

/// What the keys of a queue or a semaphore begin with.
pub(super) struct Names {
    /// All of them.
    pub base: Vec<u8>,
    /// The jobs or the permits.
    pub prefix: Vec<u8>,
    pub marks: Vec<u8>,
    pub waiters: Vec<u8>,
    is_semaphore: bool,
}

impl Names {
    pub fn of_queue(queue: &Queue) -> Names {
        Names::new(&queue.prefix, ["jobs/", "claims/"], false)
    }

    pub fn of_semaphore(queue: &Queue) -> Names {
        Names::new(&queue.prefix, ["permits/", "holders/"], true)
    }

    fn new(base: &[u8], [prefix, marks]: [&str; 2], is_semaphore: bool) -> Names {
        let [prefix, marks, waiters] =
            [prefix, marks, "waiters/"].map(|it| [base, it.as_bytes()].concat());
        Names { base: base.to_vec(), prefix, marks, waiters, is_semaphore }
    }

    /// A job's key without its prefix.
    pub fn name_of<'k>(&self, job: &'k [u8]) -> &'k [u8] {
        job.get(self.prefix.len()..).unwrap_or_default()
    }
}

/// What the claims of a session share.
#[derive(Default)]
pub(super) struct Calls {
    /// Each claim's number is the value of its marks.
    count: AtomicU64,
    /// The last known version of each of the session's guard keys, unless that is 0.
    guards: Mutex<HashMap<Vec<u8>, i64>>,
    pub suspects: Suspects,
    pub unsettled: Unsettled,
}

impl Calls {
    pub fn next_number(&self) -> u64 {
        self.count.fetch_add(1, Relaxed)
    }
}

pub(super) struct Claimer {
    pub client: Client,
    pub names: Names,
    /// A claim applies only while this key is unchanged.
    guard_key: Vec<u8>,
    pub lease_id: i64,
    pub lease: LeaseView,
    pub calls: Arc<Calls>,
    pub runtime: Handle,
}

/// The result of one claim.
pub(super) struct Page {
    holds: Vec<Hold>,
    next: Vec<u8>,
    pub revision: i64,
    /// It has examined no key, because others were waiting.
    pub has_yielded: bool,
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

    /// Waits for at least one key.
    pub async fn take(self: &Arc<Claimer>, limit: u32) -> Result<Vec<Hold>, Error> {
        let taking = async {
            let mut waiter = Waiter::new(self);
            // A queue's newcomer claims at once, so that a backlog is not handed out one waiter after another.
            let mut yields_below = self.names.is_semaphore.then(|| prefix_end(&self.names.waiters));
            loop {
                let page = persist(|| self.search(limit, &yields_below)).await?;
                if !page.holds.is_empty() {
                    return Ok(page.holds);
                }
                waiter.wait(&page).await?;
                yields_below = waiter.yields_below();
            }
        };
        while_alive(&self.lease, taking).await
    }

    /// Claims until it has a key, or has examined all. The page then has the revision of the first claim.
    async fn search(
        self: &Arc<Claimer>,
        limit: u32,
        yields_below: &Option<Vec<u8>>,
    ) -> Result<Page, Error> {
        let mut page = self.claim(limit, Vec::new(), yields_below.clone()).await?;
        let revision = page.revision;
        while page.holds.is_empty() && !page.next.is_empty() {
            page = self.claim(limit, page.next, yields_below.clone()).await?;
        }
        if page.holds.is_empty() && self.names.is_semaphore && self.is_empty().await? {
            let message = "corestone: the semaphore has no permits; set their number first";
            return Err(Error::Status { code: FAILED_PRECONDITION, message: message.to_owned() });
        }
        Ok(Page { revision, ..page })
    }

    async fn is_empty(&self) -> Result<bool, Error> {
        let (key, range_end) = (&self.names.prefix, &prefix_end(&self.names.prefix));
        let all = RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() };
        Ok(self.client.range(all).await?.count == 0)
    }

    /// Claims in a task, which learns the outcome even if its caller is dropped, and then drops the holds.
    async fn claim(
        self: &Arc<Claimer>,
        limit: u32,
        start: Vec<u8>,
        yields_below: Option<Vec<u8>>,
    ) -> Result<Page, Error> {
        let claimer = Arc::clone(self);
        let task = self.runtime.spawn(async move {
            let number = claimer.calls.next_number().to_string();
            let page = claimer.claim_as(&number, limit, &start, yields_below.as_deref()).await;
            if page.as_ref().is_err_and(Error::is_outcome_unknown) {
                tokio::spawn(async move { claimer.insist(|| claimer.take_back(&number)).await });
            }
            page
        });
        task.await.unwrap_or(Err(Error::Closed))
    }

    /// Takes nothing if the line has a key below `yields_below`.
    async fn claim_as(
        self: &Arc<Claimer>,
        number: &str,
        limit: u32,
        start: &[u8],
        yields_below: Option<&[u8]>,
    ) -> Result<Page, Error> {
        let (Names { prefix, marks, waiters, .. }, lease) = (&self.names, self.lease_id);
        let is_first =
            yields_below.map(|range_end| Guard { range_end, ..Compare::version(waiters).equal(0) });
        let claim = ClaimRequest { prefix, marks, limit, lease, value: number.as_bytes(), start };
        loop {
            let version = locked(&self.calls.guards).get(&self.guard_key).copied().unwrap_or(0);
            let txn = ExtendedTxn::new()
                .when(Compare::version(&self.guard_key).equal(version))
                .then(ExtendedOp::claim(claim))
                .or_else_get(&self.guard_key);
            let txn = is_first.into_iter().fold(txn, ExtendedTxn::when);
            let response = self.client.extended_txn(&txn).await?.body;
            let revision = response.txn.revision;
            if response.txn.succeeded {
                let Claimed { jobs, next } = Claimed::of(response)?;
                let holds = jobs.iter().map(|job| Hold::new(self, job, revision)).collect();
                return Ok(Page { holds, next, revision, has_yielded: false });
            }
            let [ResponseOp::Range(guard)] = &response.txn.responses[..] else {
                return Err(WRONG_RESULT);
            };
            let stored = guard.kvs.first().map_or(0, |it| it.version);
            if stored == version {
                let (holds, next) = Default::default();
                return Ok(Page { holds, next, revision, has_yielded: true });
            }
            locked(&self.calls.guards).insert(self.guard_key.clone(), stored);
        }
    }

    /// Keeps a claim whose outcome is unknown from applying later, and releases what it has taken.
    async fn take_back(&self, number: &str) -> Result<(), Error> {
        let (lease, marks) = (self.lease_id, &self.names.marks);
        let guard = PutRequest { key: &self.guard_key, lease, ..PutRequest::default() };
        // Even if this is refused, the marks must go. They may be what fills a limit on keys.
        let guarded = self.client.txn(&Txn::new().then(RequestOp::Put(guard))).await;
        let all = RangeRequest { key: marks, range_end: &prefix_end(marks), ..Default::default() };
        let found = self.client.range(all).await?.body.kvs;
        let own = found.iter().filter(|it| it.lease == lease && it.value == number.as_bytes());
        for mark in own.collect::<Vec<_>>() {
            self.release(mark.key, mark.create_revision).await?;
        }
        guarded.map(drop)
    }

    pub async fn release(&self, mark: &[u8], created_at: i64) -> Result<(), Error> {
        let txn = Txn::new().when(Compare::create_revision(mark).equal(created_at));
        self.client.txn(&txn.then_delete(mark)).await.map(drop)
    }

    /// Repeats an attempt until it succeeds or the lease may have expired.
    pub async fn insist<F: Future<Output = Result<(), Error>>>(&self, attempt: impl Fn() -> F) {
        let repeated = async {
            while persist(&attempt).await.is_err() {
                sleep(SWEEP_DELAY).await;
            }
            Ok(())
        };
        while_alive(&self.lease, repeated).await.unwrap_or_default();
    }
}
