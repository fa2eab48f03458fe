//! A claimed job or permit, from its claim until it is released, finished or moved.
//!
//! Invariant: a job that was deleted by its holder is never reported as expired.
//!
//! Source: docs/design/coordination.md.

use std::sync::{Arc, Mutex, Weak};

use api::{KeyValue, KvList, ResponseOp, TxnResponse};
use futures_util::future::{join, join_all};
use tokio::sync::watch;
use tokio::time::sleep;

use super::claimer::Claimer;
use super::{RETRY_DELAY, locked, persist, while_alive};
use crate::Guard;
use crate::error::{Error, UNKNOWN};
use crate::extended_txn::ExtendedTxn;
use crate::txn::{Compare, Txn};

/// A claimed key. Dropping it deletes its mark in the background.
pub(super) struct Hold {
    pub claimer: Arc<Claimer>,
    kvs: KvList,
    pub mark: Vec<u8>,
    pub created_at: i64,
    /// Present while an attempt is recorded that a release would take back.
    attempt: Option<Arc<Attempt>>,
    is_ended: bool,
}

/// The record that a consumer has begun a job. If it outlasts the mark, that attempt has failed.
struct Attempt {
    claimer: Arc<Claimer>,
    key: Vec<u8>,
    mark: Vec<u8>,
    created_at: i64,
}

/// What a session attends to before it revokes its lease.
#[derive(Default)]
pub(super) struct Unsettled {
    /// Each task that finishes or moves a job has a receiver.
    endings: watch::Sender<()>,
    attempts: Mutex<Vec<Weak<Attempt>>>,
}

/// The last result of a transaction that deletes a job.
pub(super) struct Committed {
    pub outcome: Result<TxnResponse, Error>,
    /// Whether any copy of it may have applied without a response.
    is_in_doubt: bool,
}

impl Unsettled {
    /// Waits for the jobs that are being finished or moved, and takes back the attempts at the others.
    pub async fn settle(&self) {
        let attempts = Vec::from_iter(locked(&self.attempts).iter().filter_map(Weak::upgrade));
        // If one of these fails, the revocation puts its job back, and the attempt counts.
        let releases = attempts.iter().map(|it| persist(|| it.take_back()));
        join(self.endings.closed(), join_all(releases)).await;
    }
}

impl Attempt {
    /// Puts the job back, as if no attempt had begun.
    async fn take_back(&self) -> Result<(), Error> {
        let txn = Txn::new().when(Compare::create_revision(&self.mark).equal(self.created_at));
        self.claimer.client.txn(&txn.then_delete(&self.mark).then_delete(&self.key)).await.map(drop)
    }
}

impl Hold {
    pub fn new(claimer: &Arc<Claimer>, job: KeyValue<'_>, created_at: i64) -> Hold {
        let mark = [&claimer.names.marks, claimer.names.name_of(job.key)].concat();
        let mut kvs = KvList::default();
        kvs.push(job);
        Hold { claimer: Arc::clone(claimer), kvs, mark, created_at, attempt: None, is_ended: false }
    }

    pub fn kv(&self) -> KeyValue<'_> {
        self.kvs.first().expect("a hold has one key")
    }

    pub fn comparison(&self) -> Guard<'_> {
        Compare::create_revision(&self.mark).equal(self.created_at)
    }

    /// From now on, a release deletes `key` too.
    pub fn count_attempt(&mut self, key: Vec<u8>) {
        let (claimer, mark) = (Arc::clone(&self.claimer), self.mark.clone());
        let attempt = Arc::new(Attempt { claimer, key, mark, created_at: self.created_at });
        let mut attempts = locked(&self.claimer.calls.unsettled.attempts);
        if attempts.len() == attempts.capacity() {
            attempts.retain(|it| 0 < it.strong_count());
        }
        attempts.push(Arc::downgrade(&attempt));
        self.attempt = Some(attempt);
    }

    /// From now on, putting the job back counts as a failure. Returns the attempt's key, if there is one.
    pub fn keep_attempt(&mut self) -> Option<Vec<u8>> {
        self.attempt.take().map(|attempt| attempt.key.clone())
    }

    pub async fn release(mut self) -> Result<(), Error> {
        let Hold { claimer, mark, created_at, attempt, .. } = &self;
        let release = || put_back(claimer, mark, *created_at, attempt.as_deref());
        while_alive(&claimer.lease, persist(release)).await?;
        self.is_ended = true;
        Ok(())
    }

    /// Repeats a transaction that deletes the job, through errors that pass.
    pub async fn commit(&self, txn: &ExtendedTxn<'_>) -> Committed {
        let mut is_in_doubt = false;
        loop {
            let outcome = self.claimer.client.extended_txn(txn).await.map(|it| it.body.txn);
            is_in_doubt |= outcome.as_ref().is_err_and(Error::is_outcome_unknown);
            if !outcome.as_ref().is_err_and(Error::is_transient) || self.claimer.lease.is_expired()
            {
                return Committed { outcome, is_in_doubt };
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Turns the result of [`Hold::commit`] into the caller's, and puts back a job that is left.
    pub async fn conclude(mut self, committed: Committed) -> Result<(), Error> {
        self.is_ended = committed.outcome.is_ok();
        let refusal = match committed.outcome {
            Ok(response) if response.succeeded => return Ok(()),
            Err(error) if !error.is_transient() => error,
            Ok(_) | Err(_) => Error::LeaseExpired,
        };
        if !committed.is_in_doubt {
            return Err(refusal);
        }
        match while_alive(&self.claimer.lease, persist(|| self.has_applied())).await {
            Ok(true) => Ok(()),
            Ok(false) => Err(refusal),
            Err(_) => Err(end_unknown()),
        }
    }

    /// Deletes the mark, so that no late copy can apply, and finds out whether one has.
    async fn has_applied(&self) -> Result<bool, Error> {
        let Claimer { client, lease_id, .. } = &*self.claimer;
        let release = Txn::new().when(self.comparison()).then_delete(&self.mark);
        let response = client.txn(&release.or_else_get(self.kv().key)).await?;
        if !matches!(&response.responses[..], [ResponseOp::Range(job)] if job.kvs.is_empty()) {
            return Ok(false);
        }
        // The job is gone. If the lease still exists, no other consumer can have had it.
        let is_alive = 0 <= client.lease_time_to_live(*lease_id).await?.ttl_s;
        is_alive.then_some(true).ok_or(Error::LeaseExpired)
    }
}

/// Runs `work`, which finishes or moves a job, in a task that goes on if its caller is dropped.
pub(super) async fn run_to_end(
    claimer: &Claimer,
    work: impl Future<Output = Result<(), Error>> + Send + 'static,
) -> Result<(), Error> {
    let running = claimer.calls.unsettled.endings.subscribe();
    let task = claimer.runtime.spawn(async move {
        let _running = running;
        work.await
    });
    task.await.unwrap_or_else(|_| Err(end_unknown()))
}

fn end_unknown() -> Error {
    let message = "corestone: the session cannot learn whether it has finished the job";
    Error::Status { code: UNKNOWN, message: message.to_owned() }
}

async fn put_back(
    claimer: &Claimer,
    mark: &[u8],
    created_at: i64,
    attempt: Option<&Attempt>,
) -> Result<(), Error> {
    match attempt {
        Some(attempt) => attempt.take_back().await,
        None => claimer.release(mark, created_at).await,
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        if self.is_ended {
            return;
        }
        let (claimer, created_at) = (Arc::clone(&self.claimer), self.created_at);
        let mark = std::mem::take(&mut self.mark);
        // A job that makes its consumer panic has failed.
        let attempt = self.attempt.take().filter(|_| !std::thread::panicking());
        self.claimer.runtime.spawn(async move {
            claimer.insist(|| put_back(&claimer, &mark, created_at, attempt.as_deref())).await;
        });
    }
}
