//! [`Consumer`], which keeps a job that fails from blocking the others.
//!
//! A job that has failed is replaced by a copy, whose name has all that is known of it:
//! `REVISION-retry-FAILURES-FIRST_KEY`. So any client can take the copy, and finishing it leaves nothing behind.
//!
//! Source: docs/design/coordination.md.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use api::{ExtendedOp, KeyValue, PutRequest, RangeRequest, RequestOp, ResponseOp};
use tokio::time::{Instant, sleep_until};

use super::claimer::Names;
use super::hold::Hold;
use super::jobs::Job;
use super::queue::Queue;
use super::session::Session;
use super::{is_refused_for_space, locked, persist, while_alive};
use crate::client::Client;
use crate::error::{Error, request_too_large};
use crate::extended_txn::ExtendedTxn;
use crate::txn::{Compare, Txn};

/// A consumer rests this long after a failure, and twice as long after each further one in a row.
const REST_FIRST: Duration = Duration::from_millis(250);
const REST_MAX: Duration = Duration::from_secs(8);
const REVISION_DIGITS: usize = 19;
const MOVED: &str = "-retry-";

/// What becomes of a job that fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retries {
    attempts: u32,
    last_pause: Duration,
}

impl Retries {
    /// After this many failed attempts, a job goes to the queue `NAME/failed`.
    pub fn attempts(attempts: u32) -> Retries {
        Retries { attempts, last_pause: Duration::from_secs(60) }
    }

    /// Sets how long a job waits before its last attempt, so that a shorter outage sets no job aside. Each
    /// earlier pause is half as long, down to the cluster's shortest TTL. The default is a minute.
    #[must_use]
    pub fn with_last_pause(self, last_pause: Duration) -> Retries {
        Retries { last_pause, ..self }
    }

    /// The pause after this many failures, or `None` if the job is set aside.
    fn pause_s(&self, failures: u32) -> Option<i64> {
        let halvings = self.attempts.checked_sub(failures + 1)?;
        let pause = self.last_pause / 2_u32.saturating_pow(halvings);
        Some((pause.as_secs_f64().ceil() as i64).max(1))
    }
}

/// Takes the jobs of one queue, and keeps a job that fails from blocking the others. Created by
/// [`Session::consumer`]. Clones rest together after a failure.
///
/// An attempt fails if the program calls [`Job::fail`], if finishing is refused, or if the program panics, dies
/// or loses its session. Releasing or dropping the job, and closing the session, do not count.
#[derive(Clone)]
pub struct Consumer {
    session: Session,
    name: Arc<[u8]>,
    retries: Retries,
    /// The rest after the last failure and its end, unless a job was finished since.
    rest: Arc<Mutex<Option<(Duration, Instant)>>>,
}

impl Session {
    /// Returns a consumer of a queue. It makes no call.
    pub fn consumer(&self, name: impl AsRef<[u8]>, retries: Retries) -> Consumer {
        Consumer {
            session: self.clone(),
            name: name.as_ref().into(),
            retries,
            rest: Arc::default(),
        }
    }
}

impl Consumer {
    /// Like [`Session::take`], and also records that an attempt has begun. After a failure, it first rests for
    /// 250 ms, and twice as long after each further one in a row, up to 8 s.
    ///
    /// # Errors
    /// See [`Session::take`].
    pub async fn take(&self) -> Result<Job, Error> {
        let rest = *locked(&self.rest);
        if let Some((_, end)) = rest {
            sleep_until(end).await;
        }
        loop {
            let mut job = self.session.take(&self.name).await?;
            job.consumer = Some(self.clone());
            let outcome = match begin(&mut job.hold).await {
                Ok(Earlier::Nothing) => return Ok(job),
                Ok(Earlier::Attempt) => job.move_on(self.retries).await,
                Err(error) => Err(error),
            };
            match outcome {
                // If the job was lost with the session, the next claim reports that.
                Ok(()) | Err(Error::LeaseExpired) => {}
                Err(error) => return Err(error),
            }
        }
    }

    pub(super) fn on_success(&self) {
        *locked(&self.rest) = None;
    }

    /// Begins a rest, and returns the rules for the job.
    pub(super) fn on_failure(&self) -> Retries {
        let mut rest = locked(&self.rest);
        let length = rest.map_or(REST_FIRST, |(last, _)| REST_MAX.min(2 * last));
        *rest = Some((length, Instant::now() + length));
        self.retries
    }
}

/// What an earlier holder of a job has left.
enum Earlier {
    Nothing,
    /// The record of its attempt, which has therefore failed.
    Attempt,
}

/// Puts the key that records the attempt.
async fn begin(hold: &mut Hold) -> Result<Earlier, Error> {
    let names = &hold.claimer.names;
    let key = [&names.base[..], b"attempts/", names.name_of(hold.kv().key)].concat();
    hold.count_attempt(key.clone());
    let own = hold.created_at.to_string();
    let put = PutRequest { key: &key, value: own.as_bytes(), prev_kv: true, ..Default::default() };
    let txn = Txn::new().when(hold.comparison()).then(RequestOp::Put(put));
    let attempt = || async {
        let response = match hold.claimer.client.txn(&txn).await {
            // Doing the job frees space, which matters more than counting this attempt.
            Err(error) if is_refused_for_space(&error) => return Ok(Earlier::Nothing),
            outcome => outcome?,
        };
        let [ResponseOp::Put(put)] = &response.responses[..] else {
            return Err(Error::LeaseExpired);
        };
        let has_died = put.prev_kv.first().is_some_and(|it| it.value != own.as_bytes());
        Ok(if has_died { Earlier::Attempt } else { Earlier::Nothing })
    };
    while_alive(&hold.claimer.lease, persist(attempt)).await
}

/// Replaces a job by a copy whose name has one more failure.
pub(super) async fn move_on(hold: Hold, attempt: Vec<u8>, retries: Retries) -> Result<(), Error> {
    let (claimer, job) = (&hold.claimer, hold.kv());
    let (first_key, failures) = past_of(claimer.names.name_of(job.key)).unwrap_or((job.key, 0));
    let revision = while_alive(&claimer.lease, persist(|| revision_at(&claimer.client, job.key)));
    let name = moved_name(revision.await?, failures + 1, first_key);
    let pause_s = retries.pause_s(failures + 1);
    let prefix = if pause_s.is_some() {
        claimer.names.prefix.clone()
    } else {
        failed_prefix(&claimer.names)
    };
    let [key, mark] = [&prefix, &claimer.names.marks].map(|it| [&it[..], &name].concat());

    let release = Txn::new().when(hold.comparison()).then_delete(&hold.mark).then_delete(&attempt);
    // The job goes first, so that a member of release 0.2.4 recognizes this as finishing it.
    let mut txn = ExtendedTxn::new()
        .when(hold.comparison())
        .when(Compare::mod_revision(job.key).equal(job.mod_revision))
        .then_delete(job.key)
        .then_delete(&hold.mark)
        .then_delete(&attempt)
        .then(copy_of(job, &key))
        // A job that has expired or was replaced only loses its mark.
        .or_else(RequestOp::Txn(release.into_request()));
    if let Some(pause_s) = pause_s {
        // No consumer takes a job that has a mark, so a mark with a TTL is a pause.
        txn = txn.then(ExtendedOp::put_with_ttl(&mark, "", pause_s));
    }
    let mut committed = hold.commit(&txn).await;
    if committed.outcome == Err(request_too_large()) {
        // It cannot be copied, so it pauses in its place.
        let pause_s = retries.last_pause.as_secs().clamp(1, u32::MAX.into()).cast_signed();
        let pause = ExtendedTxn::new().when(hold.comparison()).then_delete(&attempt);
        committed =
            hold.commit(&pause.then(ExtendedOp::put_with_ttl(&hold.mark, "", pause_s))).await;
    }
    if let Ok(response) = &mut committed.outcome {
        response.succeeded |=
            matches!(&response.responses[..], [ResponseOp::Txn(it)] if it.succeeded);
    }
    hold.conclude(committed).await
}

impl Client {
    /// What the keys of a queue's failed jobs begin with. They are the jobs of the queue `NAME/failed`.
    ///
    /// # Errors
    /// [`Error::Status`] with code 3 (invalid argument) if a sharded keyspace cannot have this name.
    pub fn failed_jobs_prefix(&self, name: impl AsRef<[u8]>) -> Result<Vec<u8>, Error> {
        Ok(failed_prefix(&Names::of_queue(&Queue::new(self, name.as_ref())?)))
    }

    /// Moves a failed job, as it was read, to the end of its queue, where it gets all its attempts again. Returns
    /// its new key, or `None` if it has changed since, is held by a consumer, or is no failed job of that queue.
    ///
    /// # Errors
    /// See [`Client`](Client#errors).
    pub async fn retry_failed_job(
        &self,
        name: impl AsRef<[u8]>,
        job: KeyValue<'_>,
    ) -> Result<Option<Vec<u8>>, Error> {
        let names = Names::of_queue(&Queue::new(self, name.as_ref())?);
        let Some(name) = job.key.strip_prefix(&failed_prefix(&names)[..]) else { return Ok(None) };
        let first_key = past_of(name).map_or(job.key, |(first_key, _)| first_key);
        let new_name = moved_name(revision_at(self, job.key).await?, 0, first_key);
        let key = [&names.prefix[..], &new_name].concat();
        let mark = [&names.base[..], b"failed/claims/", name].concat();
        let txn = Txn::new()
            .when(Compare::mod_revision(job.key).equal(job.mod_revision))
            .when(Compare::version(&mark).equal(0))
            .then_delete(job.key)
            .then(copy_of(job, &key));
        let is_moved = self.txn(&txn).await?.succeeded;
        Ok(is_moved.then_some(key))
    }
}

fn failed_prefix(names: &Names) -> Vec<u8> {
    [&names.base[..], b"failed/jobs/"].concat()
}

fn copy_of<'a>(job: KeyValue<'a>, key: &'a [u8]) -> RequestOp<'a> {
    RequestOp::Put(PutRequest { key, value: job.value, lease: job.lease, ..PutRequest::default() })
}

/// The present revision of a key's shard.
async fn revision_at(client: &Client, key: &[u8]) -> Result<i64, Error> {
    let count = RangeRequest { key, count_only: true, ..RangeRequest::default() };
    Ok(client.range(count).await?.header.revision)
}

/// It sorts after every job that was appended up to `revision`, and before the later ones.
fn moved_name(revision: i64, failures: u32, first_key: &[u8]) -> Vec<u8> {
    [format!("{revision:0REVISION_DIGITS$}{MOVED}{failures}-").as_bytes(), first_key].concat()
}

/// The first key and the failures in a job's name, if the job was moved.
pub(super) fn past_of(name: &[u8]) -> Option<(&[u8], u32)> {
    let (revision, rest) = name.split_at_checked(REVISION_DIGITS)?;
    let rest = rest.strip_prefix(MOVED.as_bytes())?;
    let (failures, first_key) = rest.split_at(rest.iter().position(|byte| *byte == b'-')?);
    let is_number = |digits: &[u8]| digits.iter().all(u8::is_ascii_digit);
    let is_valid = is_number(revision) && is_number(failures) && failures.len() <= 9;
    Some((&first_key[1..], str::from_utf8(failures).ok()?.parse().ok()?))
        .filter(|(first_key, _)| is_valid && !first_key.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_moved_job_sorts_at_its_revision_and_has_its_past_in_its_name() {
        let first_key = api::extended::appended_key(b"q/jobs/", 7, 0);
        let name = moved_name(9, 2, &first_key);
        assert_eq!(name, b"0000000000000000009-retry-2-q/jobs/0000000000000000007-00000");
        let appended = |revision, index| api::extended::appended_key(b"", revision, index);
        assert!(appended(9, 99_999) < name && name < appended(10, 0));
        assert_eq!(past_of(&name), Some((&first_key[..], 2)));
        for other in [&appended(7, 0)[..], b"", b"0000000000000000009-retry-+2-k", &name[..28]] {
            assert_eq!(past_of(other), None);
        }
    }

    #[test]
    fn the_last_two_attempts_are_a_minute_apart() {
        let pauses = |attempts| {
            Vec::from_iter((1..).map_while(|it| Retries::attempts(attempts).pause_s(it)))
        };
        assert_eq!([0, 1, 2, 5].map(pauses), [vec![], vec![], vec![60], vec![8, 15, 30, 60]]);
        assert_eq!(pauses(100)[..90], [1; 90]);
    }
}
