//! Says what must not happen, and keeps the time limits.
//!
//! Each writer, cache, observer and lock is a *subject* with a number that rises, such as a revision. It
//! must reach an expected number within [`LAG_MAX`], or within [`RECOVERY_MAX`] of the latest fault or
//! repair.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use corestone_client::Error;

pub const TTL_S: i64 = 10;
pub const RECOVERY_MAX: Duration = Duration::from_secs(5);
const LAG_MAX: Duration = Duration::from_secs(1);
pub const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Violation {
    /// Two guards of a lock are valid at once.
    TwoGuards,
    /// A fencing token does not rise, or a guard's comparison disagrees with the guard.
    WrongFence,
    /// A lock or an election does not change hands.
    StuckLock,
    /// A client that can reach a quorum loses a lease or a lock, or believes so.
    LostLease,
    /// A write does not succeed in time, although it is repeated after each error.
    LateWrite,
    /// A cache or an observer is not current in time.
    StaleCache,
    /// A watch skips or repeats a change.
    WrongEvent,
    /// A task or the operator meets an error that no fault excuses.
    Error,
}

/// Clones share their state.
#[derive(Clone)]
pub struct Oracle(Arc<Mutex<State>>);

struct State {
    began: Instant,
    disturbances: Vec<Instant>,
    reached: BTreeMap<String, i64>,
    open: Vec<Expectation>,
    /// The number of expectations of each kind, and the longest wait.
    waits: BTreeMap<Violation, (u64, Duration)>,
    found: BTreeSet<(Violation, String)>,
    timeline: Vec<String>,
}

struct Expectation {
    subject: String,
    number: i64,
    since: Instant,
    extra: Duration,
    otherwise: Violation,
}

impl Oracle {
    pub fn new() -> Oracle {
        let (disturbances, reached, open, waits, found, timeline) = Default::default();
        let began = Instant::now();
        let state = State { began, disturbances, reached, open, waits, found, timeline };
        Oracle(Arc::new(Mutex::new(state)))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    /// Runs a task that must neither fail nor panic.
    pub fn spawn(
        &self,
        name: &str,
        task: impl Future<Output = Result<(), Error>> + Send + 'static,
    ) {
        let (oracle, name, task) = (self.clone(), name.to_owned(), tokio::spawn(task));
        tokio::spawn(async move {
            match task.await {
                Ok(Ok(())) => {}
                Ok(Err(Error::LeaseExpired)) => oracle.report(Violation::LostLease, &name, "ended"),
                failure => oracle.report(Violation::Error, &name, &format!("{failure:?}")),
            }
        });
    }

    pub fn trace(&self, line: &str) {
        self.state().trace(line);
    }

    /// A fault or a repair begins, or the clients have started. Nothing is late before the first call.
    pub fn on_disturbance(&self, line: &str) {
        self.trace(&format!("== {line}"));
        self.state().disturbances.push(Instant::now());
    }

    pub fn report(&self, violation: Violation, subject: &str, text: &str) {
        self.state().report(violation, subject, text);
    }

    pub fn expect(&self, subject: &str, number: i64, otherwise: Violation) {
        self.expect_later(subject, number, Duration::ZERO, otherwise);
    }

    /// Like [`Oracle::expect`], as if that were called after `extra`.
    pub fn expect_later(&self, subject: &str, number: i64, extra: Duration, otherwise: Violation) {
        let mut state = self.state();
        state.waits.entry(otherwise).or_default().0 += 1;
        if state.reached.get(subject).is_none_or(|reached| *reached < number) {
            let (subject, since) = (subject.to_owned(), Instant::now());
            state.open.push(Expectation { subject, number, since, extra, otherwise });
        }
    }

    /// Returns the subject's previous number.
    pub fn reach(&self, subject: &str, number: i64) -> i64 {
        let mut state = self.state();
        let is_met = |it: &mut Expectation| it.number <= number && it.subject == subject;
        for met in state.open.extract_if(.., is_met).collect::<Vec<_>>() {
            state.judge(&met, "reached");
        }
        state.reached.insert(subject.to_owned(), number).unwrap_or(0)
    }

    /// Waits until each present expectation is met or overdue, and returns all that went wrong.
    pub fn conclude(&self) -> BTreeSet<Violation> {
        let end = Instant::now();
        loop {
            std::thread::sleep(POLL_INTERVAL);
            let mut state = self.state();
            if state.open.iter().all(|it| end < it.since || state.is_overdue(it)) {
                for open in std::mem::take(&mut state.open) {
                    state.judge(&open, "still lacks");
                }
                return state.found.iter().map(|(violation, _)| *violation).collect();
            }
        }
    }

    pub fn summary(&self) -> String {
        let state = self.state();
        let part = |kind, name| {
            let (count, longest) = state.waits.get(&kind).copied().unwrap_or_default();
            format!("{count} {name} within {longest:.1?}")
        };
        format!(
            "after {:.0?}, with {}, {} and {}",
            state.began.elapsed(),
            part(Violation::LateWrite, "writes"),
            part(Violation::StaleCache, "updates"),
            part(Violation::StuckLock, "handovers")
        )
    }

    pub fn timeline(&self) -> String {
        self.state().timeline.join("\n")
    }
}

impl State {
    fn trace(&mut self, line: &str) {
        self.timeline.push(format!("{:7.2} {line}", self.began.elapsed().as_secs_f64()));
    }

    /// Only a subject's first violation of each kind is shown.
    fn report(&mut self, violation: Violation, subject: &str, text: &str) {
        if self.found.insert((violation, subject.to_owned())) {
            self.trace(&format!("{violation:?}: {subject}: {text}"));
        }
    }

    fn is_overdue(&self, expectation: &Expectation) -> bool {
        let usual = expectation.since + expectation.extra + LAG_MAX;
        let latest =
            self.disturbances.iter().rfind(|at| **at < usual).or(self.disturbances.first());
        latest.is_some_and(|at| usual.max(*at + RECOVERY_MAX) < Instant::now())
    }

    fn judge(&mut self, expectation: &Expectation, verb: &str) {
        let Expectation { subject, number, since, otherwise, .. } = expectation;
        let (waited, (_, longest)) = (since.elapsed(), self.waits.entry(*otherwise).or_default());
        *longest = waited.max(*longest);
        if self.is_overdue(expectation) {
            self.report(*otherwise, subject, &format!("{verb} {number} after {waited:.2?}"));
        }
    }
}
