//! Orders the password jobs of a replica. One bcrypt operation takes as long as thousands of puts, so a
//! burst of logins waits here, where a job can still be dropped, rather than at the driver.
//!
//! Invariants:
//! - Changes of passwords come before logins, and connections take turns.
//! - Logins with the same name, hash and password share one job.
//! - A password is kept no longer than its job waits or runs, and is never printed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::call::Origin;
use crate::effect::PasswordJob;
use crate::ids::{ConnectionId, CoreId};

/// The jobs that the driver has at a time. With two, its thread does not wait for the next step.
const RUNNING_MAX: usize = 2;

/// What a login must match to share a job.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Attempt {
    pub name: String,
    /// The user's hash in the store.
    pub password_hash: String,
    /// The hash that the password is compared with. It differs only for an inherited password.
    pub compared_hash: String,
    pub password: String,
}

/// A job and the calls that wait for it.
pub(super) struct Job<W> {
    /// `None` for a change.
    pub attempt: Option<Arc<Attempt>>,
    pub waiters: Vec<W>,
    /// `None` once the driver has it.
    work: Option<PasswordJob>,
    turn: u64,
    connection: (CoreId, ConnectionId),
}

pub(super) struct HashQueue<W> {
    last_number: u64,
    jobs: BTreeMap<u64, Job<W>>,
    /// The turns and numbers of the jobs that wait. Changes have turn 0.
    order: BTreeSet<(u64, u64)>,
    by_attempt: BTreeMap<Arc<Attempt>, u64>,
    /// The turn of the last login that was begun.
    turn: u64,
    /// The turn and number of each connection's last login.
    last_of: BTreeMap<(CoreId, ConnectionId), (u64, u64)>,
}

impl<W> Default for HashQueue<W> {
    fn default() -> Self {
        let (last_number, jobs, order, by_attempt, turn, last_of) = Default::default();
        HashQueue { last_number, jobs, order, by_attempt, turn, last_of }
    }
}

impl<W> std::fmt::Debug for HashQueue<W> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} password jobs", self.jobs.len())
    }
}

impl<W> HashQueue<W> {
    /// Whether a job can be begun.
    pub fn has_next(&self) -> bool {
        !self.order.is_empty() && self.jobs.len() - self.order.len() < RUNNING_MAX
    }

    /// Takes a job for the driver, with the number that identifies its result.
    pub fn begin_next(&mut self) -> Option<(u64, PasswordJob)> {
        let (turn, number) = self.has_next().then(|| self.order.pop_first())??;
        self.turn = self.turn.max(turn);
        Some((number, self.jobs.get_mut(&number)?.work.take()?))
    }

    /// The waiters of the job for an equal login, if there is one.
    pub fn waiters_of(&mut self, attempt: &Attempt) -> Option<&mut Vec<W>> {
        Some(&mut self.jobs.get_mut(self.by_attempt.get(attempt)?)?.waiters)
    }

    pub fn push(&mut self, origin: Origin, attempt: Option<Attempt>, work: PasswordJob, waiter: W) {
        self.last_number += 1;
        let (number, connection) = (self.last_number, (origin.core, origin.connection));
        let (attempt, mut turn) = (attempt.map(Arc::new), 0);
        if let Some(attempt) = &attempt {
            self.by_attempt.insert(Arc::clone(attempt), number);
            let last = self.last_of.entry(connection).or_default();
            turn = self.turn.max(last.0) + 1;
            *last = (turn, number);
        }
        self.order.insert((turn, number));
        self.jobs.insert(
            number,
            Job { attempt, waiters: vec![waiter], work: Some(work), turn, connection },
        );
    }

    pub fn remove(&mut self, number: u64) -> Job<W> {
        let job = self.jobs.remove(&number).expect("a job ends once");
        self.order.remove(&(job.turn, number));
        job.attempt.as_ref().and_then(|attempt| self.by_attempt.remove(attempt));
        if self.last_of.get(&job.connection) == Some(&(job.turn, number)) {
            self.last_of.remove(&job.connection);
        }
        job
    }

    /// Takes the waiters that have left, and drops the waiting jobs that have no other.
    pub fn withdraw(&mut self, has_left: impl Fn(&W) -> bool) -> Vec<W> {
        let (mut left, mut unwanted) = (Vec::new(), Vec::new());
        for (number, job) in &mut self.jobs {
            left.extend(job.waiters.extract_if(.., |waiter| has_left(waiter)));
            unwanted.extend((job.waiters.is_empty() && job.work.is_some()).then_some(*number));
        }
        unwanted.into_iter().for_each(|number| drop(self.remove(number)));
        left
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn attempt(password: &str) -> Attempt {
        let (password_hash, compared_hash) = ("hash".into(), "hash".into());
        Attempt { name: "ann".into(), password_hash, compared_hash, password: password.into() }
    }

    /// Queues a login, or a change if the password is empty. Its waiter is the password.
    fn push(queue: &mut HashQueue<&'static str>, connection: u64, password: &'static str) {
        let connection = ConnectionId(connection);
        let origin = Origin { core: CoreId(0), group: Default::default(), connection, stream: 1 };
        let attempt = (!password.is_empty()).then(|| attempt(password));
        queue.push(origin, attempt, PasswordJob::Hash { password: password.into() }, password);
    }

    fn drain(queue: &mut HashQueue<&'static str>) -> Vec<&'static str> {
        let next = || queue.begin_next().map(|(number, _)| queue.remove(number).waiters);
        std::iter::from_fn(next).flatten().collect()
    }

    #[test]
    fn changes_come_first_and_connections_take_turns() {
        let mut queue = HashQueue::default();
        for (connection, password) in
            [(1, "a1"), (1, "a2"), (1, "a3"), (2, "b1"), (2, "b2"), (3, "")]
        {
            push(&mut queue, connection, password);
        }
        assert_eq!(drain(&mut queue), ["", "a1", "b1", "a2", "b2", "a3"]);
        assert!(queue.last_of.is_empty() && queue.by_attempt.is_empty());
    }

    #[test]
    fn only_equal_logins_share_a_job_and_one_without_waiters_is_dropped() {
        let mut queue = HashQueue::default();
        ["one", "two"].into_iter().for_each(|password| push(&mut queue, 1, password));
        queue.waiters_of(&attempt("one")).unwrap().push("other");
        let changed = Attempt { password_hash: "new".into(), ..attempt("one") };
        for other in [attempt("guess"), changed, Attempt { name: "eve".into(), ..attempt("one") }] {
            assert!(queue.waiters_of(&other).is_none());
        }
        assert_eq!(format!("{queue:?}"), "2 password jobs");
        assert_eq!(queue.withdraw(|waiter| *waiter != "other"), ["one", "two"]);
        assert_eq!((queue.jobs.len(), drain(&mut queue)), (1, vec!["other"]));
    }
}
