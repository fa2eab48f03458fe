//! Checks that lease operations are linearizable and that no lease expires early.
//!
//! A granted lease must exist until it is revoked or its TTL has elapsed. Simulated clocks run at
//! different rates, so the TTL is measured on the fastest clock that a leader may have. A reported
//! remaining TTL must not be too short either, which finds an early deadline before it is reached.
//!
//! Each lease gets its own linearizability search, which looks for a valid order of the calls on
//! that lease. The search tracks whether the lease exists, its TTL, when it was last renewed, and
//! the current time.
//!
//! This module does not check that leases eventually expire. `sim::run` does, because it knows when
//! renewals stopped. `tests/invariants/lease_bounds.rs` checks what leader changes add to long leases.

use std::collections::BTreeMap;

use api::Computed;

use super::history::{Call, History, NEVER_US, Outcome, Violation};
use super::search::{Timed, is_linearizable};
use crate::model::failure::{LEASE_EXISTS, LEASE_NOT_FOUND};
use crate::model::{ComputedPut, Extended, Op, Request, Response, Txn};

const CHECK: &str = "leases";

/// What a call did to a lease or observed of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LeaseOp {
    Granted {
        ttl_s: i64,
    },
    GrantRefused,
    Revoked,
    /// A renewal with an unknown outcome.
    MaybeRenewed,
    Renewed,
    /// The lease was observed to exist, and was not renewed.
    Seen,
    /// The lease was observed to exist, with at most this many seconds left.
    Running {
        left_s: u64,
    },
    /// The lease was observed not to exist.
    Missing,
    /// The TTL was observed to have elapsed. The lease may still exist, awaiting revocation.
    Expired,
}

/// The state of one lease during the search.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct State {
    exists: bool,
    ttl_us: u64,
    renewed_us: u64,
    now_us: u64,
}

/// Checks each lease separately. `rate_permille_max` is the highest rate of a leader's clock
/// relative to simulated time, where 1000 is the same rate.
///
/// # Errors
/// The first lease whose calls have no valid order.
pub fn check(history: &History, rate_permille_max: u64) -> Result<(), Violation> {
    let mut leases: BTreeMap<i64, Vec<Timed<LeaseOp>>> = BTreeMap::new();
    for call in &history.calls {
        for (lease, operation) in lease_ops(call) {
            let (invoked_us, mut returned_us) = (call.invoked_us, call.returned_us);
            if operation == LeaseOp::MaybeRenewed || call.outcome == Outcome::Unknown {
                returned_us = NEVER_US;
            }
            let timed = Timed { invoked_us, returned_us, operation };
            leases.entry(lease).or_default().push(timed);
        }
    }
    let initial = State { exists: false, ttl_us: 0, renewed_us: 0, now_us: 0 };
    for (lease, operations) in leases {
        let step = |state: &State, timed: &Timed<LeaseOp>| step(state, timed, rate_permille_max);
        if !is_linearizable(initial, &operations, step) {
            let what = format!("no order explains lease {lease:x}: {operations:?}");
            return Err(Violation::new(CHECK, what));
        }
    }
    Ok(())
}

fn step(state: &State, timed: &Timed<LeaseOp>, rate_permille_max: u64) -> Option<State> {
    let mut after = State { now_us: state.now_us.max(timed.invoked_us), ..*state };
    if timed.returned_us < after.now_us {
        return None;
    }
    let shortest_us = state.ttl_us / rate_permille_max * 1_000;
    let run_out_us = state.renewed_us.saturating_add(shortest_us);
    match timed.operation {
        LeaseOp::Granted { ttl_s } => {
            // An earlier lease with this ID must have expired first.
            if state.exists {
                after.now_us = after.now_us.max(run_out_us);
            }
            after.exists = true;
            after.ttl_us = u64::try_from(ttl_s).ok()?.saturating_mul(1_000_000);
            after.renewed_us = after.now_us;
        }
        LeaseOp::Renewed if state.exists => after.renewed_us = after.now_us,
        LeaseOp::MaybeRenewed => after.renewed_us = after.now_us,
        LeaseOp::Seen | LeaseOp::GrantRefused if state.exists => {}
        LeaseOp::Running { left_s } if state.exists => {
            let passed_us = state.ttl_us.saturating_sub(left_s.saturating_mul(1_000_000));
            let earliest_us =
                state.renewed_us.saturating_add(passed_us / rate_permille_max * 1_000);
            after.now_us = after.now_us.max(earliest_us);
        }
        LeaseOp::Revoked if state.exists => after.exists = false,
        LeaseOp::Missing => {
            if state.exists {
                after.now_us = after.now_us.max(run_out_us);
                after.exists = false;
            }
        }
        LeaseOp::Expired => {
            if state.exists {
                after.now_us = after.now_us.max(run_out_us);
            }
        }
        _ => return None,
    }
    (after.now_us <= timed.returned_us).then_some(after)
}

fn lease_ops(call: &Call) -> Vec<(i64, LeaseOp)> {
    match (&call.request, &call.outcome) {
        (
            Request::LeaseGrant { .. },
            Outcome::Done { response: Response::LeaseGrant { id, ttl_s }, .. },
        ) => vec![(*id, LeaseOp::Granted { ttl_s: *ttl_s })],
        // The server may round the TTL up, so the requested TTL is a lower bound.
        (Request::LeaseGrant { id, ttl_s }, Outcome::Unknown) if *id != 0 => {
            vec![(*id, LeaseOp::Granted { ttl_s: *ttl_s })]
        }
        (Request::LeaseGrant { id, .. }, Outcome::Refused(failure)) if failure.is(LEASE_EXISTS) => {
            vec![(*id, LeaseOp::GrantRefused)]
        }
        (Request::LeaseRevoke { id }, Outcome::Done { .. } | Outcome::Unknown) => {
            vec![(*id, LeaseOp::Revoked)]
        }
        (Request::LeaseRevoke { id }, Outcome::Refused(failure)) if failure.is(LEASE_NOT_FOUND) => {
            vec![(*id, LeaseOp::Missing)]
        }
        (Request::LeaseKeepAlive { .. }, Outcome::Done { response, .. }) => match response {
            Response::LeaseKeepAlive { id, ttl_s: 0 } => vec![(*id, LeaseOp::Expired)],
            Response::LeaseKeepAlive { id, .. } => vec![(*id, LeaseOp::Renewed)],
            _ => Vec::new(),
        },
        (Request::LeaseKeepAlive { id }, Outcome::Unknown) => vec![(*id, LeaseOp::MaybeRenewed)],
        (Request::LeaseTimeToLive { .. }, Outcome::Done { response, .. }) => match response {
            Response::LeaseTimeToLive { id, ttl_s: -1, .. } => vec![(*id, LeaseOp::Missing)],
            Response::LeaseTimeToLive { id, ttl_s, .. } => {
                vec![(*id, LeaseOp::Running { left_s: ttl_s.unsigned_abs() + 1 })]
            }
            _ => Vec::new(),
        },
        (Request::Put(put), Outcome::Done { .. }) if put.lease != 0 => {
            vec![(put.lease, LeaseOp::Seen)]
        }
        (Request::Put(put), Outcome::Refused(failure)) if failure.is(LEASE_NOT_FOUND) => {
            vec![(put.lease, LeaseOp::Missing)]
        }
        (
            Request::Txn(txn) | Request::Extended(Extended { txn, .. }),
            Outcome::Done { response, .. },
        ) => {
            let (Response::Txn { is_success, .. } | Response::Extended { is_success, .. }) =
                response
            else {
                return Vec::new();
            };
            let granted = response.computed().iter().filter_map(|computed| match *computed {
                Computed::Lease { id, ttl_s } => Some((id, LeaseOp::Granted { ttl_s })),
                Computed::Sum(_) | Computed::Key(_) => None,
            });
            attached(txn, *is_success).map(|lease| (lease, LeaseOp::Seen)).chain(granted).collect()
        }
        _ => Vec::new(),
    }
}

/// The leases that the executed branch attached keys to.
fn attached(txn: &Txn, is_success: bool) -> impl Iterator<Item = i64> {
    txn.branch(is_success).iter().filter_map(|op| match op {
        Op::Put(put) if put.lease != 0 => Some(put.lease),
        Op::Computed(ComputedPut::Append { lease, .. } | ComputedPut::Claim { lease, .. })
            if *lease != 0 =>
        {
            Some(*lease)
        }
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use api::KvList;

    use super::*;
    use crate::model::{Failure, Put};

    const SECOND_US: u64 = 1_000_000;

    fn call(request: Request, times: (u64, u64), outcome: Outcome) -> Call {
        let (invoked_us, returned_us) = (times.0 * SECOND_US, times.1 * SECOND_US);
        Call { connection: 1, invoked_us, returned_us, request, outcome }
    }

    fn done(response: Response) -> Outcome {
        Outcome::Done { revision: 2, response }
    }

    fn grant(times: (u64, u64)) -> Call {
        let response = Response::LeaseGrant { id: 7, ttl_s: 10 };
        call(Request::LeaseGrant { id: 7, ttl_s: 10 }, times, done(response))
    }

    fn renew(times: (u64, u64), ttl_s: i64) -> Call {
        let response = Response::LeaseKeepAlive { id: 7, ttl_s };
        call(Request::LeaseKeepAlive { id: 7 }, times, done(response))
    }

    fn put(times: (u64, u64), is_done: bool) -> Call {
        let outcome = match is_done {
            true => done(Response::Put { previous: KvList::default() }),
            false => Outcome::Refused(Failure::from(LEASE_NOT_FOUND)),
        };
        let request = Put { key: b"a".to_vec(), lease: 7, ..Put::default() };
        call(Request::Put(request), times, outcome)
    }

    fn check_calls(calls: Vec<Call>) -> Result<(), Violation> {
        check(&History { calls }, 1_000)
    }

    #[test]
    fn valid_histories_pass() {
        check_calls(vec![grant((0, 1)), put((2, 3), true), put((11, 12), false)])
            .expect("it ran out");
        check_calls(vec![grant((0, 1)), renew((5, 6), 10), put((14, 14), true)]).expect("renewed");
        check_calls(vec![grant((0, 1)), put((40, 41), true)]).expect("late is allowed");
        check_calls(vec![grant((0, 1)), renew((11, 12), 0), put((13, 14), true)])
            .expect("being revoked is still there");
        let revoke = call(Request::LeaseRevoke { id: 7 }, (2, 3), done(Response::LeaseRevoke));
        check_calls(vec![grant((0, 1)), revoke, put((4, 5), false)]).expect("revoked");
        let lost = call(Request::LeaseRevoke { id: 7 }, (2, 3), Outcome::Unknown);
        check_calls(vec![grant((0, 1)), lost.clone(), put((4, 5), true), put((6, 7), false)])
            .expect("late");
        check_calls(vec![grant((0, 1)), lost, put((4, 5), true)]).expect("never");
    }

    #[test]
    fn invalid_histories_are_violations() {
        check_calls(vec![put((2, 3), true)]).expect_err("never granted");
        check_calls(vec![grant((0, 1)), put((2, 3), false)]).expect_err("it ran out early");
        check_calls(vec![grant((0, 1)), renew((5, 6), 10), put((12, 13), false)])
            .expect_err("it ran out early after a renewal");
        check_calls(vec![grant((0, 1)), renew((5, 6), 0)]).expect_err("its time had not run");
        let revoke = call(Request::LeaseRevoke { id: 7 }, (2, 3), done(Response::LeaseRevoke));
        check_calls(vec![grant((0, 1)), revoke.clone(), put((4, 5), true)])
            .expect_err("it was revoked");
        check_calls(vec![grant((0, 1)), revoke, renew((4, 5), 10)]).expect_err("it was revoked");
        let exists = Outcome::Refused(Failure::from(LEASE_EXISTS));
        let refused = call(Request::LeaseGrant { id: 7, ttl_s: 10 }, (2, 3), exists);
        check_calls(vec![refused]).expect_err("the id was free");
    }

    #[test]
    fn the_remaining_ttl_must_reach_the_deadline() {
        let left = |ttl_s| {
            let response = Response::LeaseTimeToLive { id: 7, ttl_s, granted_ttl_s: 10 };
            call(Request::LeaseTimeToLive { id: 7 }, (7, 8), done(response))
        };
        check_calls(vec![grant((0, 1)), renew((5, 6), 10), left(6)]).expect("it is rounded down");
        check_calls(vec![grant((0, 1)), renew((5, 6), 10), left(5)])
            .expect_err("it would end early");
    }

    #[test]
    fn a_fast_clock_may_expire_a_lease_sooner() {
        let calls = vec![grant((0, 1)), put((8, 9), false)];
        check(&History { calls: calls.clone() }, 1_000).expect_err("early");
        check(&History { calls }, 1_250).expect("within the clock's rate");
    }
}
