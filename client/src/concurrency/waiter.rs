//! One call's place in the line of a queue or a semaphore. Only the first in line watches the jobs, and each of
//! the others watches the waiter before it.
//!
//! Invariant: the line only saves work and orders the turns. A claim alone decides who has a job, so a key that
//! is missing from the line, or left behind in it, costs only time.
//!
//! Source: docs/design/coordination.md.

use std::collections::{HashMap, HashSet};
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use api::{
    DeleteRangeRequest, EventType, KvList, PutRequest, RangeRequest, RequestOp, ResponseOp,
    SortOrder,
};
use tokio::time::{Instant, sleep, sleep_until};

use super::claimer::{Claimer, Names, Page};
use super::queue::Queue;
use super::{RETRY_DELAY, SWEEP_DELAY, is_refused_for_space, locked, may_retry};
use crate::coordination::WRONG_RESULT;
use crate::error::Error;
use crate::txn::{Compare, Txn, delete, prefix_end};
use crate::watch::WatchRequest;

/// How often a waiter checks that the first in line takes what is free.
const LOOK_INTERVAL: Duration = Duration::from_secs(8);
/// How long the first in line may leave a key unclaimed.
const TURN_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a key may be free while the first in line keeps changing, as when the sessions of dead waiters expire.
const FREE_TIMEOUT: Duration = Duration::from_secs(1);

/// For each queue, the first in line if it was seen beside a free key, and since when. The session remembers
/// that, because its calls may all be shorter than a turn.
#[derive(Default)]
pub(super) struct Suspects(Mutex<HashMap<Vec<u8>, Suspect>>);

/// A waiter's key, and since when it has been first.
type Suspect = (Vec<u8>, Instant);

/// Dropping it leaves the line in the background.
pub(super) struct Waiter<'c> {
    claimer: &'c Arc<Claimer>,
    /// Empty until it has to wait.
    key: Vec<u8>,
    is_new: bool,
    /// Its key was not refused.
    has_place: bool,
    /// The revision of its last search, until it has found another waiter ahead or has met an error.
    searched_at: Option<i64>,
    next_look: Instant,
    /// The number of jobs less that of marks while no job is free. It is 0, unless a job was deleted while it was
    /// held.
    usual_excess: i64,
    /// Since when each of its looks has found a free key.
    free_since: Option<Instant>,
    /// The key and the create revision of the first in line, if this waiter is claiming before its turn.
    passed: Option<(Vec<u8>, i64)>,
}

impl<'c> Waiter<'c> {
    pub fn new(claimer: &'c Arc<Claimer>) -> Waiter<'c> {
        Waiter {
            claimer,
            key: Vec::new(),
            is_new: true,
            has_place: false,
            searched_at: None,
            next_look: Instant::now(),
            usual_excess: 0,
            free_since: None,
            passed: None,
        }
    }

    /// Returns when the caller should claim again. `last` is its last search, which has found nothing.
    pub async fn wait(&mut self, last: &Page) -> Result<(), Error> {
        if self.key.is_empty() {
            let Claimer { names, lease_id, calls, .. } = &**self.claimer;
            let name = format!("{:019}-{lease_id:x}-{}", last.revision, calls.next_number());
            self.key = [&names.waiters, name.as_bytes()].concat();
        }
        self.passed = None;
        if !last.has_yielded {
            self.searched_at = Some(last.revision);
            self.next_look = Instant::now() + LOOK_INTERVAL;
        }
        loop {
            match self.wait_for_turn().await {
                Err(error) if may_retry(&error) => sleep(RETRY_DELAY).await,
                outcome => return outcome,
            }
        }
    }

    /// The waiter's key, unless its next claim ignores the line. After the line was deleted, an earlier waiter may
    /// put its key again at any time.
    pub fn yields_below(&self) -> Option<Vec<u8>> {
        (self.has_place && self.passed.is_none()).then(|| self.key.clone())
    }

    async fn wait_for_turn(&mut self) -> Result<(), Error> {
        while self.passed.is_none() {
            let searched_at = self.searched_at.take();
            match (self.stand().await?, searched_at) {
                (Some((ahead, revision)), _) => self.wait_behind(&ahead, revision).await?,
                (None, Some(revision)) => return self.wait_as_first(revision).await,
                // It has become the first, and does not know what has happened meanwhile.
                (None, None) => break,
            }
        }
        Ok(())
    }

    /// Puts the waiter's key unless it exists. Returns the key before it, if there is one, and a revision at
    /// which that existed.
    async fn stand(&mut self) -> Result<Option<(Vec<u8>, i64)>, Error> {
        let Claimer { client, names, lease_id, .. } = &**self.claimer;
        let last_two = RangeRequest {
            key: &names.waiters,
            range_end: &[&self.key[..], &[0]].concat(),
            limit: 2,
            sort_order: SortOrder::Descend,
            keys_only: true,
            ..RangeRequest::default()
        };
        let second = |line: &KvList, revision| Some((line.iter().nth(1)?.key.to_vec(), revision));
        self.has_place = true;
        if !std::mem::take(&mut self.is_new) {
            let line = client.range(last_two).await?;
            if line.kvs.first().is_some_and(|own| own.key == self.key) {
                return Ok(second(&line.kvs, line.header.revision));
            }
        }
        let put = PutRequest { key: &self.key, lease: *lease_id, ..PutRequest::default() };
        let join = Txn::new().then(RequestOp::Put(put)).then(RequestOp::Range(last_two));
        let joined = match client.txn(&join).await {
            // Without a place, it acts like the first in line.
            Err(error) if is_refused_for_space(&error) => {
                self.has_place = false;
                return Ok(None);
            }
            outcome => outcome?,
        };
        let [_, ResponseOp::Range(line)] = &joined.responses[..] else { return Err(WRONG_RESULT) };
        Ok(second(&line.kvs, joined.header.revision))
    }

    /// Waits until a job is put or comes back, or the waiter's key is deleted.
    async fn wait_as_first(&self, revision: i64) -> Result<(), Error> {
        let Names { base, prefix, marks, .. } = &self.claimer.names;
        let request = WatchRequest::prefix(&base[..]).from_revision(revision + 1);
        let mut watch = self.claimer.client.watch(request).await?;
        loop {
            let events = watch.next().await.ok_or(Error::Closed)??.events;
            let names = |wanted, under: &[u8]| -> HashSet<_> {
                let events = events.iter().filter(|it| it.event_type == wanted);
                events.filter_map(|it| it.kv.key.strip_prefix(under)).collect()
            };
            // A finished job loses its mark too.
            if !names(EventType::Put, prefix).is_empty()
                || !names(EventType::Delete, marks).is_subset(&names(EventType::Delete, prefix))
                || names(EventType::Delete, &self.key).contains(&b""[..])
            {
                return Ok(());
            }
        }
    }

    /// Waits until the key ahead is deleted, or the first in line has let its turn pass.
    async fn wait_behind(&mut self, ahead: &[u8], revision: i64) -> Result<(), Error> {
        let Claimer { client, names, .. } = &**self.claimer;
        let line = Queue { client: client.clone(), prefix: names.waiters.clone() };
        let mut deleted = pin!(line.wait_for(EventType::Delete, ahead, revision));
        while self.passed.is_none() {
            tokio::select! {
                outcome = &mut deleted => return outcome,
                () = sleep_until(self.next_look) => match self.look().await {
                    // Its watch goes on, so that a limit on reads causes no further calls.
                    Err(error) if may_retry(&error) => self.next_look = Instant::now() + SWEEP_DELAY,
                    outcome => outcome?,
                },
            }
        }
        Ok(())
    }

    /// Checks whether a job is free, and for how long the same waiter has been first beside one.
    async fn look(&mut self) -> Result<(), Error> {
        let Claimer { client, names, calls, .. } = &**self.claimer;
        let ends = [&names.prefix, &names.marks, &names.waiters].map(|it| prefix_end(it));
        let under = |key, range_end| RangeRequest { key, range_end, ..RangeRequest::default() };
        let reads = [
            RangeRequest { count_only: true, ..under(&names.prefix, &ends[0]) },
            RangeRequest { count_only: true, ..under(&names.marks, &ends[1]) },
            RangeRequest { limit: 1, keys_only: true, ..under(&names.waiters, &ends[2]) },
        ];
        let seen = client
            .txn(&reads.map(RequestOp::Range).into_iter().fold(Txn::new(), Txn::then))
            .await?;
        let [ResponseOp::Range(jobs), ResponseOp::Range(marks), ResponseOp::Range(line)] =
            &seen.responses[..]
        else {
            return Err(WRONG_RESULT);
        };
        let (excess, now) = (jobs.count - marks.count, Instant::now());
        let mut suspects = locked(&calls.suspects.0);
        let (suspect, free_since) = (suspects.remove(&names.base), self.free_since.take());
        let Some(first) = line.kvs.first().filter(|_| excess != self.usual_excess) else {
            self.next_look = now + LOOK_INTERVAL;
            return Ok(());
        };
        let since = suspect.filter(|(key, _)| key == first.key).map_or(now, |(_, since)| since);
        let free_since = free_since.unwrap_or(now);
        if now < since + TURN_TIMEOUT && now < free_since + FREE_TIMEOUT {
            self.free_since = Some(free_since);
            suspects.insert(names.base.clone(), (first.key.to_vec(), since));
            self.next_look = since + TURN_TIMEOUT;
        } else {
            self.passed = Some((first.key.to_vec(), first.create_revision));
            self.usual_excess = excess.min(0);
        }
        Ok(())
    }
}

/// After a claim before its turn, the waiter deletes the whole line. The living waiters then put their keys
/// again, and so keep their places.
impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        if self.key.is_empty() {
            return;
        }
        let (claimer, own, passed) =
            (Arc::clone(self.claimer), std::mem::take(&mut self.key), self.passed.take());
        self.claimer.runtime.spawn(async move {
            let (key, range_end) = (&claimer.names.waiters, &prefix_end(&claimer.names.waiters));
            let line = DeleteRangeRequest { key, range_end, prev_kv: false };
            let txn = match &passed {
                None => Txn::new().then_delete(&own),
                Some((first, created_at)) => Txn::new()
                    .when(Compare::create_revision(first).equal(*created_at))
                    .then(RequestOp::DeleteRange(line))
                    .or_else(delete(&own)),
            };
            claimer.insist(|| async { claimer.client.txn(&txn).await.map(drop) }).await;
        });
    }
}
