//! Checks that a cut shows one moment of a keyspace: no client has seen a revision above the cut in any
//! shard before the cut was requested, or before a write at or below the cut began.
//!
//! It sees only the revisions in responses to calls, and no watch events.

use super::history::{History, Violation};

/// A cut that a client has received.
#[derive(Clone, Debug)]
pub struct Cut {
    /// When it was requested.
    pub invoked_us: u64,
    /// By shard.
    pub revisions: Vec<i64>,
}

/// Compares a cut with the calls of each shard.
///
/// # Errors
/// The keyspace never had that state.
pub fn check(cut: &Cut, histories: &[&History]) -> Result<(), Violation> {
    if cut.revisions.len() != histories.len() {
        return Err(Violation::new(
            "cuts",
            format!("{cut:?} is not of {} shards", histories.len()),
        ));
    }
    let shards = histories.iter().zip(&cut.revisions);
    let calls = shards.flat_map(|(history, revision)| {
        history.calls.iter().filter_map(move |call| Some((call.revision()? <= *revision, call)))
    });
    let writes = calls.clone().filter(|(is_inside, call)| *is_inside && call.is_effective());
    let last_inside = writes.map(|(_, call)| call).max_by_key(|call| call.invoked_us);
    let moment_us = last_inside.map_or(0, |call| call.invoked_us).max(cut.invoked_us);
    match calls.clone().find(|(is_inside, call)| !is_inside && call.returned_us < moment_us) {
        None => Ok(()),
        Some((_, missed)) => Err(Violation::new(
            "cuts",
            format!("{cut:?} lacks {missed:?}, which returned before it or before {last_inside:?}"),
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::{Call, Outcome};
    use crate::model::{Request, Response};

    #[test]
    fn a_cut_needs_whatever_returned_before_it_or_before_one_of_its_writes() {
        let write = |invoked_us| {
            let response = Response::Delete { deleted: 1, previous: Default::default() };
            let (outcome, returned_us) = (Outcome::Done { revision: 2, response }, invoked_us + 5);
            let call =
                Call { connection: 1, invoked_us, returned_us, request: Request::Leases, outcome };
            History { calls: vec![call] }
        };
        let is_right = |invoked_us, revisions: [i64; 2], second_us| {
            let cut = Cut { invoked_us, revisions: revisions.to_vec() };
            check(&cut, &[&write(10), &write(second_us)]).is_ok()
        };
        assert!(is_right(0, [1, 1], 20) && is_right(0, [2, 1], 20) && is_right(0, [2, 2], 20));
        assert!(!is_right(0, [1, 2], 20), "the second write may depend on the first");
        assert!(is_right(0, [1, 2], 12), "the writes overlap");
        assert!(!is_right(30, [2, 1], 20), "the cut is stale");
    }
}
