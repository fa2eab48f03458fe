//! Checks the fence of a group's lock:
//! - A holder is verified only while its key exists.
//! - A fenced write succeeds only if its holder has asked for a raise.
//! - No fenced write succeeds after a later holder's raise.
//!
//! A refusal by the fence is always accepted. The lock and the fence are in the same group.

use std::collections::BTreeMap;

use super::durable::{Author, Replay};
use super::history::{History, Outcome, Violation};
use crate::model::{Extended, FenceStep, Request};

const CHECK: &str = "fences";

/// Checks every verification and every fenced write.
///
/// # Errors
/// The first call that should have been refused.
pub fn check(history: &History, replayed: &Replay) -> Result<(), Violation> {
    // For each holder, by its create revision: the first revision at which it certainly had the fence.
    let mut raised: BTreeMap<i64, i64> = BTreeMap::new();
    for call in &history.calls {
        let Request::Fence(holder, step) = &call.request else { continue };
        match (step, &call.outcome) {
            (FenceStep::Verify, Outcome::Done { revision, .. }) => {
                let kv = replayed.store.key_at(&holder.key, *revision);
                if kv.is_none_or(|kv| kv.create_revision != holder.create_revision) {
                    return Err(Violation::new(CHECK, format!("{call:?} did not hold the lock")));
                }
            }
            (FenceStep::Raise { .. }, Outcome::Done { .. } | Outcome::Unknown) => {
                let first = raised.entry(holder.create_revision).or_insert(i64::MAX);
                *first = call.revision().unwrap_or(i64::MAX).min(*first);
            }
            _ => {}
        }
    }
    for (revision, author) in &replayed.authors {
        let Author::Call(slot) = author else { continue };
        let call = &history.calls[*slot];
        let Request::Extended(Extended { fence: Some(holder), .. }) = &call.request else {
            continue;
        };
        if !raised.contains_key(&holder.create_revision) {
            return Err(Violation::new(
                CHECK,
                format!("{call:?} passed a fence that it never raised"),
            ));
        }
        let mut later = raised.range(holder.create_revision + 1..);
        if let Some((other, at)) = later.find(|(_, at)| *at < revision) {
            let what =
                format!("{call:?} passed the fence that holder {other} raised at revision {at}");
            return Err(Violation::new(CHECK, what));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::Call;
    use crate::check::durable::replay;
    use crate::check::durable::tests::{observed, put};
    use crate::model::{Holder, Op, Put, Response, Txn};

    fn holder(create_revision: i64) -> Holder {
        Holder { name: "l/".into(), key: "l/1".into(), create_revision }
    }

    fn step(step: FenceStep, create_revision: i64, revision: i64) -> Call {
        let outcome = Outcome::Done { revision, response: Response::Fence { number: 0 } };
        let request = Request::Fence(holder(create_revision), step);
        Call { request, outcome, ..put("", "", (0, 9), Some(revision)) }
    }

    /// Holder 2 takes the lock, and writes revision 3 under its fence.
    fn check_steps(mut calls: Vec<Call>) -> Result<(), Violation> {
        let success = vec![Op::Put(Put { key: "a".into(), value: "1".into(), ..Put::default() })];
        let write = Extended { txn: Txn { success, ..Txn::default() }, fence: Some(holder(2)) };
        calls.push(put("l/1", "", (0, 1), Some(2)));
        calls.push(Call { request: Request::Extended(write), ..put("", "", (2, 0), None) });
        let (history, events) =
            (History { calls }, [observed("l/1", "", 2, 2, 1), observed("a", "1", 3, 3, 1)]);
        check(&history, &replay(&history, &events)?)
    }

    #[test]
    fn a_write_must_follow_its_own_raise_and_precede_that_of_a_later_holder() {
        let raise = |holder, revision| step(FenceStep::Raise { point: 0 }, holder, revision);
        check_steps(vec![step(FenceStep::Verify, 2, 2), raise(2, 2), raise(3, 3)]).expect("right");
        check_steps(vec![raise(2, 2), raise(3, 2)]).expect_err("the write is late");
        check_steps(Vec::new()).expect_err("the fence was not raised");
        check_steps(vec![step(FenceStep::Verify, 2, 1), raise(2, 2)])
            .expect_err("the key is missing");
    }
}
