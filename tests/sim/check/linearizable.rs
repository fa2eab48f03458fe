//! Checks that key-value calls are strictly serializable: one total order explains every response,
//! and each call takes effect between its invocation and its return.
//!
//! Revisions give the order, so no search is needed. A write is placed at its revision, and a read
//! just after the write whose revision it returned. The checks are:
//! - Each read equals the result that the reference model of etcd (`model`) gives at its revision.
//! - No call sees a write that was invoked after the call returned.
//! - A call invoked after another returned is ordered after it, unless it is a read with etcd's
//!   `serializable` flag, which may be stale.
//! - Revisions never decrease on one connection, even for stale reads.
//! - Each error response is correct at some revision that the call could have seen.
//!
//! Leases, compacted revisions and fences have their own checkers: `leases`, `compaction` and `fences`.
//!
//! Source: Herlihy and Wing, "Linearizability: A Correctness Condition for Concurrent Objects".

use std::collections::BTreeMap;

use super::durable::{Author, Replay, is_key_value, is_write};
use super::history::{Call, History, NEVER_US, Outcome, Violation};
use crate::model::failure::{
    COMPACTED, FENCED, LEARNER, LEASE_EXISTS, LEASE_NOT_FOUND, TOO_MANY_REQUESTS,
};
use crate::model::store::FIRST_REVISION;
use crate::model::{Extended, Failure, Request, Response};

const CHECK: &str = "linearizable";

/// A position in the total order: the write of revision r is at 2r, and reads of it at 2r + 1.
type Position = i64;

/// Checks every key-value call, and the revisions in the headers of other responses.
///
/// # Errors
/// The first call that no order explains.
pub fn check(history: &History, replayed: &Replay) -> Result<(), Violation> {
    let mut positions = Vec::with_capacity(history.calls.len());
    let made: BTreeMap<usize, i64> = replayed
        .authors
        .iter()
        .filter_map(|(revision, author)| match author {
            Author::Call(slot) => Some((*slot, *revision)),
            Author::Lease(_) => None,
        })
        .collect();
    for (slot, call) in history.calls.iter().enumerate() {
        let position = match made.get(&slot) {
            Some(revision) => Some(2 * revision),
            None => read_position(call, replayed)?,
        };
        positions.push(position);
    }
    let floors = floors(history, &positions);
    for (slot, call) in history.calls.iter().enumerate() {
        let floor = floors[slot];
        match (&call.outcome, positions[slot]) {
            (_, Some(position)) => verify_order(call, position, floor, history, replayed)?,
            (Outcome::Refused(failure), None) => {
                verify_refusal(call, failure, floor, history, replayed)?;
            }
            _ => {}
        }
    }
    verify_connections(history)
}

/// Returns the position of a successful call that changed nothing, after checking its response
/// against the model at that position.
fn read_position(call: &Call, replayed: &Replay) -> Result<Option<Position>, Violation> {
    let Outcome::Done { revision, response } = &call.outcome else { return Ok(None) };
    if !is_ordered(&call.request) {
        return Ok(None);
    }
    if replayed.store.revision() < *revision || *revision < FIRST_REVISION {
        let what = format!("{call:?} returned a revision that does not exist");
        return Err(Violation::new(CHECK, what));
    }
    if let (Request::Range(range), Response::Range(seen)) = (&call.request, response)
        && replayed.store.is_response(range, *revision, seen)
    {
        return Ok(Some(2 * revision + 1));
    }
    if is_key_value(response) {
        let evaluated = replayed.store.evaluate(&call.request, *revision);
        let is_valid = evaluated.as_ref().is_ok_and(|evaluated| {
            evaluated.events.is_empty()
                && evaluated.response == *response
                && evaluated.revision == *revision
        });
        if !is_valid {
            let what = format!("{call:?} should have returned {evaluated:?}");
            return Err(Violation::new(CHECK, what));
        }
    }
    Ok(Some(2 * revision + 1))
}

/// For each call, the highest position among the calls that returned before it was invoked.
fn floors(history: &History, positions: &[Option<Position>]) -> Vec<Position> {
    let calls = &history.calls;
    let mut by_invocation: Vec<usize> = (0..calls.len()).collect();
    by_invocation.sort_by_key(|slot| calls[*slot].invoked_us);
    let mut by_return: Vec<usize> =
        (0..calls.len()).filter(|slot| positions[*slot].is_some()).collect();
    by_return.retain(|slot| calls[*slot].returned_us != NEVER_US);
    by_return.sort_by_key(|slot| calls[*slot].returned_us);
    let mut returned = by_return.into_iter().peekable();
    let mut latest = 2 * FIRST_REVISION;
    let mut floors = vec![latest; calls.len()];
    for slot in by_invocation {
        while let Some(earlier) =
            returned.next_if(|earlier| calls[*earlier].returned_us < calls[slot].invoked_us)
        {
            latest = latest.max(positions[earlier].expect("kept above"));
        }
        floors[slot] = latest;
    }
    floors
}

fn verify_order(
    call: &Call,
    position: Position,
    floor: Position,
    history: &History,
    replayed: &Replay,
) -> Result<(), Violation> {
    if position < floor && !call.request.is_serializable() {
        let what = format!(
            "{call:?} is at revision {}, but an earlier call had returned {}",
            position / 2,
            floor / 2
        );
        return Err(Violation::new(CHECK, what));
    }
    if let Some(Author::Call(slot)) = replayed.authors.get(&(position / 2)) {
        let author = &history.calls[*slot];
        if call.returned_us < author.invoked_us {
            let what = format!("{call:?} saw {author:?} before it was invoked");
            return Err(Violation::new(CHECK, what));
        }
    }
    Ok(())
}

/// A refusal is correct if the model gives it at any revision between the call's floor and the last
/// write invoked before the call returned.
fn verify_refusal(
    call: &Call,
    failure: &Failure,
    floor: Position,
    history: &History,
    replayed: &Replay,
) -> Result<(), Violation> {
    let others = [COMPACTED, LEASE_NOT_FOUND, LEASE_EXISTS, LEARNER, TOO_MANY_REQUESTS];
    if others.iter().any(|known| failure.is(*known)) || !is_store_request(&call.request) {
        return Ok(());
    }
    if failure.is(FENCED)
        && matches!(call.request, Request::Extended(Extended { fence: Some(_), .. }))
    {
        return Ok(());
    }
    let oldest = if call.request.is_serializable() { FIRST_REVISION } else { floor / 2 };
    for revision in replayed.store.revisions_from(oldest) {
        if let Some(Author::Call(slot)) = replayed.authors.get(&revision)
            && call.returned_us < history.calls[*slot].invoked_us
        {
            break;
        }
        if replayed.store.evaluate(&call.request, revision).as_ref() == Err(failure) {
            return Ok(());
        }
    }
    Err(Violation::new(CHECK, format!("{call:?} should not be refused")))
}

/// Whether the revision in the response has a position in the order. Lease queries and renewals may
/// be served by the leader through another member, so their revision means nothing.
pub(super) fn is_ordered(request: &Request) -> bool {
    !matches!(
        request,
        Request::LeaseKeepAlive { .. } | Request::LeaseTimeToLive { .. } | Request::Leases
    )
}

fn is_store_request(request: &Request) -> bool {
    is_write(request) || matches!(request, Request::Range(_) | Request::List(_))
}

/// Checks that revisions never decrease on one connection, even for serializable reads.
fn verify_connections(history: &History) -> Result<(), Violation> {
    let mut by_return: Vec<&Call> = history.calls.iter().collect();
    by_return.retain(|call| call.revision().is_some() && is_ordered(&call.request));
    by_return.sort_by_key(|call| call.returned_us);
    let mut newest: BTreeMap<u64, (u64, i64)> = BTreeMap::new();
    let mut waiting: BTreeMap<u64, Vec<(u64, i64)>> = BTreeMap::new();
    let mut by_invocation = by_return.clone();
    by_invocation.sort_by_key(|call| call.invoked_us);
    for call in &by_return {
        let seen = (call.returned_us, call.revision().expect("kept above"));
        waiting.entry(call.connection).or_default().push(seen);
    }
    for seen in waiting.values_mut() {
        seen.reverse();
    }
    for call in by_invocation {
        let seen = waiting.get_mut(&call.connection).expect("of this connection");
        while let Some((returned_us, revision)) =
            seen.pop_if(|(returned_us, _)| *returned_us < call.invoked_us)
        {
            let entry = newest.entry(call.connection).or_insert((returned_us, revision));
            entry.1 = entry.1.max(revision);
        }
        let revision = call.revision().expect("kept above");
        if let Some((_, earlier)) = newest.get(&call.connection)
            && revision < *earlier
        {
            let what = format!("{call:?} went back: its connection had seen revision {earlier}");
            return Err(Violation::new(CHECK, what));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use api::KeyValue;

    use super::*;
    use crate::check::durable::replay;
    use crate::check::durable::tests::{observed, put};
    use crate::model::failure::FUTURE_REVISION;
    use crate::model::{Range, RangeResponse};

    fn read(times: (u64, u64), revision: i64, version: i64) -> Call {
        let value = version.to_string();
        let kv = KeyValue {
            key: b"a",
            value: value.as_bytes(),
            create_revision: 2,
            mod_revision: version + 1,
            version,
            lease: 0,
        };
        let range = match version {
            0 => RangeResponse::default(),
            _ => RangeResponse { kvs: [kv].into_iter().collect(), is_more: false, count: 1 },
        };
        Call {
            connection: 9,
            invoked_us: times.0,
            returned_us: times.1,
            request: Request::Range(Range::key(b"a")),
            outcome: Outcome::Done { revision, response: Response::Range(range) },
        }
    }

    /// Checks a history of two puts, which return at times 10 and 30, plus the calls in `more`.
    fn check_calls(more: Vec<Call>) -> Result<(), Violation> {
        let mut calls = vec![put("a", "1", (0, 10), Some(2)), put("a", "2", (20, 30), Some(3))];
        calls.extend(more);
        let history = History { calls };
        let observed = [observed("a", "1", 2, 2, 1), observed("a", "2", 2, 3, 2)];
        check(&history, &replay(&history, &observed)?)
    }

    #[test]
    fn reads_between_their_bounds_pass() {
        check_calls(vec![read((1, 5), 1, 0), read((11, 15), 2, 1), read((25, 26), 2, 1)])
            .expect("right");
        check_calls(vec![read((25, 26), 3, 2), read((31, 32), 3, 2)]).expect("right");
    }

    #[test]
    fn invalid_reads_are_violations() {
        let violation = |call: Call| check_calls(vec![call]).expect_err("a violation").what;
        assert!(
            violation(read((11, 15), 1, 0)).contains("an earlier call had returned"),
            "a stale read"
        );
        assert!(
            violation(read((12, 15), 3, 2)).contains("an earlier call had returned"),
            "the future"
        );
        assert!(violation(read((11, 15), 2, 0)).contains("should have returned"), "another value");
        assert!(violation(read((11, 15), 4, 2)).contains("does not exist"));
    }

    #[test]
    fn a_stale_read_after_another_read_is_a_violation() {
        let violation = check_calls(vec![read((21, 23), 3, 2), read((24, 26), 2, 1)]);
        assert!(violation.expect_err("a violation").what.contains("an earlier call had returned"));
    }

    #[test]
    fn serializable_reads_may_be_stale_but_are_monotonic() {
        let stale = |times, revision, version| {
            let mut call = read(times, revision, version);
            let Request::Range(range) = &mut call.request else { panic!() };
            range.is_serializable = true;
            call
        };
        check_calls(vec![stale((40, 41), 2, 1)]).expect("old is allowed");
        let back = check_calls(vec![stale((40, 41), 3, 2), stale((42, 43), 2, 1)]);
        assert!(back.expect_err("a violation").what.contains("went back"));
    }

    #[test]
    fn a_refusal_must_be_correct_at_some_revision() {
        let refused = |times, revision| {
            let mut call = read(times, 1, 0);
            call.request = Request::Range(Range { revision, ..Range::key(b"a") });
            call.outcome = Outcome::Refused(FUTURE_REVISION.into());
            call
        };
        check_calls(vec![refused((1, 5), 2)]).expect("revision 2 was not there yet");
        let wrong = check_calls(vec![refused((11, 15), 2)]);
        assert!(wrong.expect_err("a violation").what.contains("should not be refused"));
    }
}
