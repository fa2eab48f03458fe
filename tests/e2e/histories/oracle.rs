//! Records every state that the source has had, in all of its histories, and judges what the followers
//! give. It also keeps a seed's trace, counts and findings.
//!
//! Invariant: a state is recorded before the source can have it, so a concurrent read never sees one
//! that is not recorded yet.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::ops::RangeInclusive;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use kit::archive::now_us;

use crate::TIMEOUT;
use crate::model::State;

/// The kinds of finding, the worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Violation {
    WrongData,
    /// Data that a follower had is gone, or it lacks some for no reason.
    LostData,
    /// A refusal names no cause, or one that does not apply.
    WrongRefusal,
    /// A status or a probe contradicts what the follower does.
    WrongStatus,
    NoProgress,
    /// The seed could not be finished.
    Panic,
}

#[derive(Default)]
pub struct Report {
    pub trace: Vec<String>,
    pub counts: BTreeMap<String, u64>,
    pub findings: Vec<(Violation, String)>,
}

/// A state, and the longest time for which it may have been the current one.
struct Period {
    state: Arc<State>,
    from_us: i64,
    until_us: i64,
}

#[derive(Default)]
pub struct Oracle {
    periods: Mutex<Vec<Period>>,
    report: Mutex<Report>,
    /// How often the standby has been resumed after a freeze.
    pub thaws: AtomicU64,
}

/// An attempt may start a process, so the pause between two doubles within these limits.
const PAUSE_MIN: Duration = Duration::from_millis(150);
const PAUSE_MAX: Duration = Duration::from_millis(600);

impl Oracle {
    /// Records that the source comes to have `state` during `change`.
    pub fn advance(&self, state: Arc<State>, change: impl FnOnce()) {
        self.periods.lock().unwrap().push(Period { state, from_us: now_us(), until_us: i64::MAX });
        change();
        if let [.., previous, _] = &mut self.periods.lock().unwrap()[..] {
            previous.until_us = now_us();
        }
    }

    /// Checks that the source once had this state, at its revision.
    pub fn check(&self, what: &str, state: &State) {
        self.check_during(what, state, &[RangeInclusive::new(0, i64::MAX)]);
    }

    /// Checks that the source had this state at some moment in one of the intervals.
    pub fn check_during(&self, what: &str, state: &State, times_us: &[RangeInclusive<i64>]) {
        let (periods, revision) = (self.periods.lock().unwrap(), state.revision);
        let overlaps = |period: &&Period| {
            times_us.iter().any(|it| period.from_us <= *it.end() && *it.start() <= period.until_us)
        };
        let candidates = periods.iter().filter(overlaps).map(|period| &*period.state);
        if candidates.clone().any(|it| it == state) {
            return;
        }
        let alike = candidates.clone().filter(|it| it.revision == revision);
        let reason = match alike.map(|it| state.differences(it)).min_by_key(Vec::len) {
            Some(keys) => {
                format!("{} keys differ: {}", keys.len(), keys[..keys.len().min(3)].join("; "))
            }
            None => {
                let revisions: Vec<_> = candidates.map(|it| it.revision).collect();
                format!("the source was at {revisions:?}")
            }
        };
        self.fail(Violation::WrongData, format!("{what} gave revision {revision}, but {reason}"));
    }

    /// Checks that a refusal has one of the texts in `causes`, and that this cause can apply.
    pub fn check_refusal(&self, what: &str, refusal: &str, causes: &[(&str, bool)]) {
        match causes.iter().find(|(text, applies)| *applies && refusal.contains(text)) {
            Some((text, _)) => self.count(format!("refusal: {what}: {text}")),
            None => self.fail(Violation::WrongRefusal, format!("{what}: {refusal}")),
        }
    }

    /// Repeats `attempt` until it succeeds. Gives up at once if the seed has failed.
    pub fn wait<T>(&self, what: &str, mut attempt: impl FnMut() -> Result<T, String>) -> Option<T> {
        let (deadline, mut pause) = (Instant::now() + TIMEOUT, PAUSE_MIN);
        loop {
            match attempt() {
                Ok(value) => return Some(value),
                Err(_) if self.has_failed() => return None,
                Err(error) if deadline < Instant::now() => {
                    self.fail(Violation::NoProgress, format!("waited for {what}: {error}"));
                }
                Err(_) => std::thread::sleep(pause),
            }
            pause = PAUSE_MAX.min(2 * pause);
        }
    }

    pub fn fail(&self, violation: Violation, text: String) {
        if self.report.lock().unwrap().findings.iter().all(|(_, known)| *known != text) {
            self.trace(format_args!("{violation:?}: {text}"));
            self.report.lock().unwrap().findings.push((violation, text));
        }
    }

    pub fn has_failed(&self) -> bool {
        !self.report.lock().unwrap().findings.is_empty()
    }

    pub fn count(&self, what: impl Into<String>) {
        *self.report.lock().unwrap().counts.entry(what.into()).or_default() += 1;
    }

    pub fn trace(&self, line: impl Display) {
        self.report.lock().unwrap().trace.push(format!("{:.3} {line}", jiff::Timestamp::now()));
    }

    pub fn into_report(self) -> Report {
        self.report.into_inner().unwrap()
    }
}
