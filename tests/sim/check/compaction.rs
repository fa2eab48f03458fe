//! Checks compaction in the recorded calls of a simulator run. Reads of compacted revisions must be
//! refused, reads of retained revisions must be served, and the compact revision must never
//! decrease.
//!
//! The checker cannot see the server's compact revision, so it keeps two bounds:
//! - The lower bound is the highest revision of any compaction that has returned.
//! - The upper bound is the highest revision of any compaction that has been invoked.
//!
//! A compaction with an unknown outcome counts only for the upper bound.

use super::history::{Call, History, NEVER_US, Outcome, Violation};
use super::raises::Raise;
use crate::model::failure::COMPACTED;
use crate::model::{Op, Request};

const CHECK: &str = "compaction";

/// The compactions of a run.
#[derive(Clone, Debug, Default)]
pub struct Compactions {
    /// (revision, invocation time, return time) of every compaction that may have taken effect.
    calls: Vec<(i64, u64, u64)>,
    /// Whether the store can become full.
    pub may_drop_events: bool,
}

impl Compactions {
    /// Collects the compactions of a history.
    pub fn of(history: &History) -> Compactions {
        let mark = |call: &Call| match (&call.request, &call.outcome) {
            (Request::Compact { .. }, Outcome::Refused(_)) => None,
            (Request::Compact { revision, .. }, Outcome::Done { .. }) => {
                Some((*revision, call.invoked_us, call.returned_us))
            }
            (Request::Compact { revision, .. }, Outcome::Unknown) => {
                Some((*revision, call.invoked_us, NEVER_US))
            }
            _ => None,
        };
        let calls = history.calls.iter().filter_map(mark).collect();
        Compactions { calls, may_drop_events: false }
    }

    /// Adds the compactions that come with `raises`. One is certain once a call has returned its revision.
    pub fn add_raises(&mut self, raises: &[Raise], history: &History) {
        for raise in raises {
            let later = history.calls.iter().filter(|call| Some(raise.to) <= call.revision());
            let certain_us = later.map(|call| call.returned_us).min().unwrap_or(NEVER_US);
            self.calls.push((raise.to, raise.marked_us, certain_us));
        }
    }

    /// The highest revision that a canceled watch may name at `at_us`. A full store may drop the events of
    /// its compact revision, and then names the next.
    pub fn first_event_upper_bound(&self, at_us: u64) -> i64 {
        self.upper_bound(at_us) + i64::from(self.may_drop_events)
    }

    /// The lowest possible compact revision at `at_us`.
    pub fn lower_bound(&self, at_us: u64) -> i64 {
        let done = self.calls.iter().filter(|(_, _, certain_us)| *certain_us < at_us);
        done.map(|(revision, _, _)| *revision).fold(NONE, i64::max)
    }

    /// The highest possible compact revision at `at_us`.
    pub fn upper_bound(&self, at_us: u64) -> i64 {
        let made = self.calls.iter().filter(|(_, made_us, _)| *made_us <= at_us);
        made.map(|(revision, _, _)| *revision).fold(NONE, i64::max)
    }
}

/// Checks every compaction, and every read of an explicit revision.
///
/// # Errors
/// The first call that contradicts the compactions.
pub fn check(history: &History, compactions: &Compactions) -> Result<(), Violation> {
    for call in &history.calls {
        match &call.request {
            Request::Compact { revision, .. } => check_compaction(call, *revision, compactions)?,
            Request::Range(range) if 0 < range.revision => {
                check_read(call, &[range.revision], compactions)?;
            }
            Request::List(list) if 0 < list.revision => {
                check_read(call, &[list.revision], compactions)?;
            }
            Request::Txn(txn) => {
                let named = |op: &Op| match op {
                    Op::Range(range) if 0 < range.revision => Some(range.revision),
                    _ => None,
                };
                let ops = txn.success.iter().chain(&txn.failure);
                let revisions: Vec<i64> = ops.filter_map(named).collect();
                if !revisions.is_empty() {
                    check_read(call, &revisions, compactions)?;
                }
            }
            _ => {}
        }
    }
    Ok(())
}

fn check_compaction(
    call: &Call,
    revision: i64,
    compactions: &Compactions,
) -> Result<(), Violation> {
    let is_wrong = match &call.outcome {
        Outcome::Done { .. } => revision <= compactions.lower_bound(call.invoked_us),
        Outcome::Refused(failure) if failure.is(COMPACTED) => {
            compactions.upper_bound(call.returned_us) < revision
        }
        _ => false,
    };
    if is_wrong {
        return Err(Violation::new(CHECK, format!("{call:?} contradicts the others")));
    }
    Ok(())
}

fn check_read(call: &Call, revisions: &[i64], compactions: &Compactions) -> Result<(), Violation> {
    let oldest = *revisions.iter().min().expect("the caller names some");
    let is_wrong = match &call.outcome {
        // A transaction may have taken its other branch.
        Outcome::Done { .. } if matches!(call.request, Request::Txn(_)) => false,
        Outcome::Done { .. } if call.request.is_serializable() => false,
        Outcome::Done { .. } => oldest < compactions.lower_bound(call.invoked_us),
        Outcome::Refused(failure) if failure.is(COMPACTED) => {
            compactions.upper_bound(call.returned_us) <= oldest
        }
        _ => false,
    };
    if is_wrong {
        let what = format!("{call:?} contradicts the compact revision at that time");
        return Err(Violation::new(CHECK, what));
    }
    Ok(())
}

/// The compact revision before the first compaction.
const NONE: i64 = -1;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{Range, RangeResponse, Response};

    fn call(request: Request, times: (u64, u64), outcome: Outcome) -> Call {
        let (invoked_us, returned_us) = times;
        Call { connection: 1, invoked_us, returned_us, request, outcome }
    }

    fn compact(revision: i64, times: (u64, u64), is_done: bool) -> Call {
        let outcome = match is_done {
            true => Outcome::Done { revision: 9, response: Response::Compact },
            false => Outcome::Refused(COMPACTED.into()),
        };
        call(Request::Compact { revision, is_physical: false }, times, outcome)
    }

    fn read(revision: i64, times: (u64, u64), is_done: bool) -> Call {
        let response = Response::Range(RangeResponse::default());
        let outcome = match is_done {
            true => Outcome::Done { revision: 9, response },
            false => Outcome::Refused(COMPACTED.into()),
        };
        call(Request::Range(Range { revision, ..Range::key(b"a") }), times, outcome)
    }

    fn check_calls(calls: Vec<Call>) -> Result<(), Violation> {
        let history = History { calls };
        check(&history, &Compactions::of(&history))
    }

    #[test]
    fn valid_histories_pass() {
        check_calls(vec![compact(5, (10, 20), true), compact(4, (15, 25), false)]).expect("right");
        check_calls(vec![
            compact(5, (10, 20), true),
            read(4, (15, 30), true),
            read(5, (21, 22), true),
        ])
        .expect("right");
        check_calls(vec![compact(5, (10, 20), true), read(4, (15, 30), false)]).expect("right");
    }

    #[test]
    fn invalid_histories_are_violations() {
        let served = vec![compact(5, (10, 20), true), read(4, (21, 22), true)];
        check_calls(served).expect_err("a compacted revision was served");
        let refused = vec![compact(5, (10, 20), true), read(5, (21, 22), false)];
        check_calls(refused).expect_err("the compact revision itself is there");
        check_calls(vec![read(5, (1, 2), false)]).expect_err("nothing was compacted");
        check_calls(vec![compact(5, (10, 20), true), compact(5, (21, 22), true)])
            .expect_err("twice");
        check_calls(vec![compact(5, (10, 20), false)]).expect_err("nothing was compacted before");
    }
}
