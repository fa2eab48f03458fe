//! Checks a simulator run for lost writes, writes applied twice, and revisions without a cause.
//!
//! The inputs are the recorded client calls and the events received by a watch on all keys. Each
//! revision must have exactly one of these causes:
//! - An acknowledged call. The reference model of etcd (`model`) evaluates its request at the
//!   previous revision, and must produce exactly the recorded events and response.
//! - The expiry or revocation of a lease. It must delete all of that lease's keys and nothing else.
//! - A call with an unknown outcome. Each such call explains at most one revision, and any valid
//!   assignment of calls to revisions is accepted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::history::{Call, History, NEVER_US, Outcome, Violation};
use super::raises::Raise;
use crate::model::store::FIRST_REVISION;
use crate::model::watch::ObservedEvent;
use crate::model::{Evaluated, Event, Failure, Kv, Request, Response, Store};

const CHECK: &str = "durable";

/// The cause of a revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Author {
    /// A call, by its index in the history.
    Call(usize),
    /// A lease that was revoked or expired.
    Lease(i64),
}

/// The sequence of revisions reconstructed from the calls and the events.
#[derive(Clone, Debug)]
pub struct Replay {
    /// The model store, with every revision.
    pub store: Store,
    /// The author of each revision after those that the store began with.
    pub authors: BTreeMap<i64, Author>,
}

/// Finds the author of every revision. The events must be sorted by revision.
///
/// # Errors
/// The first revision that contradicts a call or has no author.
pub fn replay(history: &History, observed: &[ObservedEvent<'_>]) -> Result<Replay, Violation> {
    replay_from(Store::default(), history, observed, &[])
}

/// Like [`replay`], for a group that began with the revisions of `store`. The events are the later ones.
/// `raises` are the gaps that forced starts have left between them.
///
/// # Errors
/// As for [`replay`].
pub fn replay_from(
    store: Store,
    history: &History,
    observed: &[ObservedEvent<'_>],
    raises: &[Raise],
) -> Result<Replay, Violation> {
    let follow_raises = |store: &mut Store| {
        while let Some(raise) = raises.iter().find(|raise| raise.from == store.revision()) {
            store.raise_to(raise.to);
        }
    };
    let mut acknowledged: BTreeMap<i64, Vec<usize>> = BTreeMap::new();
    let mut unknown = Vec::new();
    for (slot, call) in history.calls.iter().enumerate() {
        match &call.outcome {
            Outcome::Done { revision, .. } if call.is_effective() => {
                acknowledged.entry(*revision).or_default().push(slot);
            }
            Outcome::Unknown if is_write(&call.request) => unknown.push(slot),
            _ => {}
        }
    }
    let known = known_times(history);
    let mut claims = Matching::default();
    let mut replayed = Replay { store, authors: BTreeMap::new() };
    for events in observed.chunk_by(|one, other| one.mod_revision == other.mod_revision) {
        follow_raises(&mut replayed.store);
        let next = replayed.store.revision() + 1;
        let revision = events[0].mod_revision;
        if revision != next {
            let what = format!("no events for revision {next}; the next are of {revision}");
            return Err(Violation::new(CHECK, what));
        }
        let slots = acknowledged.remove(&revision).unwrap_or_default();
        match known_author(history, &replayed.store, &slots, events)? {
            Some((author, made)) => {
                replayed.authors.insert(next, author);
                replayed.store.commit(made);
                continue;
            }
            None => {
                // A call cannot have created a revision that a client saw before the call began.
                let known_us = known.range(next..).next().map_or(NEVER_US, |(_, us)| *us);
                let makes = |slot: &usize| {
                    let call = &history.calls[*slot];
                    let evaluated = evaluate(&replayed.store, &call.request, events);
                    call.invoked_us <= known_us
                        && evaluated.is_ok_and(|evaluated| is_same(&evaluated.events, events))
                };
                let candidates = unknown.iter().copied().filter(makes).collect();
                if !claims.add(next, candidates) {
                    let what = format!("no call explains revision {next}: {events:?}");
                    return Err(Violation::new(CHECK, what));
                }
            }
        }
        let store = &replayed.store;
        let previous = |key: &[u8]| store.key_at(key, next - 1).cloned();
        let as_event = |observed: &ObservedEvent<'_>| Event {
            key: observed.key.to_vec(),
            kv: observed.kv.as_ref().map(|kv| Arc::new(Kv::of(kv))),
            previous: previous(observed.key),
        };
        let events = events.iter().map(as_event).collect();
        replayed.store.commit(events);
    }
    follow_raises(&mut replayed.store);
    let claimed = claims.assigned.iter().map(|(slot, revision)| (*revision, Author::Call(*slot)));
    replayed.authors.extend(claimed);
    if let Some((revision, slots)) = acknowledged.first_key_value() {
        let what = format!(
            "revision {revision} was acknowledged and is gone: {:?}; the last one is {}",
            history.calls[slots[0]],
            replayed.store.revision()
        );
        return Err(Violation::new(CHECK, what));
    }
    assert!(FIRST_REVISION <= replayed.store.revision());
    Ok(replayed)
}

/// For each revision in a response, the earliest time at which a client saw it or a later one.
fn known_times(history: &History) -> BTreeMap<i64, u64> {
    let mut known: BTreeMap<i64, u64> = BTreeMap::new();
    for call in &history.calls {
        if let Some(revision) = call.revision() {
            let known_us = known.entry(revision).or_insert(NEVER_US);
            *known_us = call.returned_us.min(*known_us);
        }
    }
    let mut earliest_us = NEVER_US;
    for known_us in known.values_mut().rev() {
        earliest_us = earliest_us.min(*known_us);
        *known_us = earliest_us;
    }
    known
}

pub(super) fn is_write(request: &Request) -> bool {
    matches!(request, Request::Put(_) | Request::Delete(_) | Request::Txn(_) | Request::Extended(_))
}

/// Evaluates a request as the cause of the next revision, whose `events` show which leases the member chose.
fn evaluate(
    store: &Store,
    request: &Request,
    events: &[ObservedEvent<'_>],
) -> Result<Evaluated, Failure> {
    let at = store.revision();
    let is_new = |lease: &i64| *lease != 0 && store.keys_of_lease(*lease, at).is_empty();
    store.evaluate_with(request, at, &|key| {
        let kv = events.iter().find(|event| event.key == key).and_then(|event| event.kv);
        // No event has this lease.
        kv.map(|kv| kv.lease).filter(is_new).unwrap_or(-1)
    })
}

/// Assigns calls with unknown outcomes to revisions: each revision gets one of its candidate calls,
/// and no call gets two revisions.
///
/// This is bipartite matching by augmenting paths. An earlier assignment may have to change,
/// because a call that is one of several candidates for an early revision may be the only candidate
/// for a later one.
#[derive(Debug, Default)]
struct Matching {
    candidates: BTreeMap<i64, Vec<usize>>,
    assigned: BTreeMap<usize, i64>,
}

impl Matching {
    /// Assigns an author to one more revision. Returns false if no assignment exists.
    fn add(&mut self, revision: i64, candidates: Vec<usize>) -> bool {
        self.candidates.insert(revision, candidates);
        self.augment(revision, &mut BTreeSet::new())
    }

    fn augment(&mut self, revision: i64, visited: &mut BTreeSet<usize>) -> bool {
        let candidates = self.candidates[&revision].clone();
        if let Some(free) = candidates.iter().find(|slot| !self.assigned.contains_key(slot)) {
            self.assigned.insert(*free, revision);
            return true;
        }
        for slot in candidates {
            let other = self.assigned[&slot];
            if visited.insert(slot) && self.augment(other, visited) {
                self.assigned.insert(slot, revision);
                return true;
            }
        }
        false
    }
}

/// Returns the author and the events of a revision if an acknowledged call or the end of a lease
/// explains it. The returned events equal the observed ones.
fn known_author(
    history: &History,
    store: &Store,
    acknowledged: &[usize],
    events: &[ObservedEvent<'_>],
) -> Result<Option<(Author, Vec<Event>)>, Violation> {
    let at = store.revision();
    match acknowledged {
        [] => {}
        [slot] => {
            let call = &history.calls[*slot];
            let evaluated = evaluate(store, &call.request, events).map_err(|failure| {
                let revision = at + 1;
                let what = format!("revision {revision}: {call:?} has to be refused: {failure:?}");
                Violation::new(CHECK, what)
            })?;
            verify_response(call, &evaluated, events)?;
            return Ok(Some((Author::Call(*slot), evaluated.events)));
        }
        [first, second, ..] => {
            let (first, second) = (&history.calls[*first], &history.calls[*second]);
            let what =
                format!("revision {} was returned by two calls: {first:?} and {second:?}", at + 1);
            return Err(Violation::new(CHECK, what));
        }
    }
    // Prefer the end of a lease: that leaves all calls free to explain other revisions.
    let lease = events.first().and_then(|event| store.key_at(event.key, at)).map(|kv| kv.lease);
    if let Some(lease) = lease.filter(|lease| *lease != 0) {
        let ended = store.deletion(&store.keys_of_lease(lease, at), at);
        if is_same(&ended, events) {
            return Ok(Some((Author::Lease(lease), ended)));
        }
    }
    Ok(None)
}

fn verify_response(
    call: &Call,
    evaluated: &Evaluated,
    events: &[ObservedEvent<'_>],
) -> Result<(), Violation> {
    if !is_same(&evaluated.events, events) {
        let what = format!("{call:?} should change {:?}, changed {events:?}", evaluated.events);
        return Err(Violation::new(CHECK, what));
    }
    let Outcome::Done { revision, response } = &call.outcome else { return Ok(()) };
    if (evaluated.revision, &evaluated.response) != (*revision, response) {
        let what = format!("{call:?} should have returned {evaluated:?}");
        return Err(Violation::new(CHECK, what));
    }
    Ok(())
}

fn is_same(events: &[Event], observed: &[ObservedEvent<'_>]) -> bool {
    let is_one = |(event, observed): (&Event, &ObservedEvent<'_>)| {
        event.key == observed.key && event.kv.as_ref().map(|kv| kv.as_key_value()) == observed.kv
    };
    events.len() == observed.len() && events.iter().zip(observed).all(is_one)
}

/// Whether this is the response to a key-value request, which the model store can evaluate.
pub(super) fn is_key_value(response: &Response) -> bool {
    matches!(
        response,
        Response::Range(_)
            | Response::Put { .. }
            | Response::Delete { .. }
            | Response::Txn { .. }
            | Response::Extended { .. }
    )
}

#[cfg(test)]
pub(super) mod tests {
    use api::{KeyValue, KvList};

    use super::*;
    use crate::model::{ComputedPut, Delete, Extended, Op, Put, Txn};

    pub fn put(key: &str, value: &str, times: (u64, u64), revision: Option<i64>) -> Call {
        let request = Request::Put(Put { key: key.into(), value: value.into(), ..Put::default() });
        let outcome = match revision {
            Some(revision) => {
                Outcome::Done { revision, response: Response::Put { previous: KvList::default() } }
            }
            None => Outcome::Unknown,
        };
        let returned_us = if revision.is_some() { times.1 } else { u64::MAX };
        Call { connection: 1, invoked_us: times.0, returned_us, request, outcome }
    }

    pub fn observed(
        key: &'static str,
        value: &'static str,
        create: i64,
        modified: i64,
        version: i64,
    ) -> ObservedEvent<'static> {
        let kv = KeyValue {
            key: key.as_bytes(),
            value: value.as_bytes(),
            create_revision: create,
            mod_revision: modified,
            version,
            lease: 0,
        };
        ObservedEvent { mod_revision: modified, key: key.as_bytes(), kv: Some(kv), previous: None }
    }

    #[test]
    fn a_valid_history_has_one_author_per_revision() {
        let calls = vec![
            put("a", "1", (0, 1), Some(2)),
            put("a", "2", (2, 0), None),
            put("a", "never", (3, 0), None),
        ];
        let observed = vec![observed("a", "1", 2, 2, 1), observed("a", "2", 2, 3, 2)];
        let replayed = replay(&History { calls }, &observed).expect("nothing is wrong");
        assert_eq!(replayed.authors[&2], Author::Call(0));
        assert_eq!(replayed.authors[&3], Author::Call(1));
    }

    #[test]
    fn calls_of_unknown_outcome_are_matched_to_revisions() {
        let delete = |range_end: &str| {
            Request::Delete(Delete {
                key: b"a".to_vec(),
                range_end: range_end.into(),
                ..Delete::default()
            })
        };
        let unknown = |range_end: &str| Call {
            request: delete(range_end),
            outcome: Outcome::Unknown,
            ..put("", "", (1, 0), None)
        };
        let gone = |key: &'static str, revision: i64| ObservedEvent {
            mod_revision: revision,
            key: key.as_bytes(),
            kv: None,
            previous: None,
        };
        let mut calls = vec![put("a", "1", (0, 1), Some(2)), put("b", "1", (0, 9), Some(4))];
        // The first call may have deleted either key, the second only `a`.
        calls.extend([unknown("c"), unknown("")]);
        let observed = vec![
            observed("a", "1", 2, 2, 1),
            gone("a", 3),
            observed("b", "1", 4, 4, 1),
            gone("b", 5),
        ];
        let replayed =
            replay(&History { calls: calls.clone() }, &observed).expect("an assignment exists");
        assert_eq!(
            (replayed.authors[&3], replayed.authors[&5]),
            (Author::Call(3), Author::Call(2))
        );
        calls.pop();
        let violation = replay(&History { calls }, &observed).expect_err("one is left over");
        assert!(violation.what.contains("no call explains revision 5"), "{violation}");
    }

    #[test]
    fn invalid_histories_are_violations() {
        let one = || vec![put("a", "1", (0, 1), Some(2))];
        let violation = |calls: Vec<Call>, observed: Vec<ObservedEvent<'_>>| {
            replay(&History { calls }, &observed).expect_err("a violation").what
        };
        assert!(violation(one(), Vec::new()).contains("is gone"));
        let other = vec![observed("a", "2", 2, 2, 1)];
        assert!(violation(one(), other).contains("should change"));
        let unexplained = vec![observed("a", "1", 2, 2, 1), observed("b", "1", 3, 3, 1)];
        assert!(violation(one(), unexplained).contains("no call explains"));
        let gap = vec![observed("a", "1", 2, 2, 1), observed("a", "1", 2, 4, 2)];
        assert!(violation(one(), gap).contains("no events for"));
        let mut twice = one();
        twice.push(put("b", "1", (0, 1), Some(2)));
        let right = vec![observed("a", "1", 2, 2, 1)];
        assert!(violation(twice, right.clone()).contains("returned by two calls"));
        let mut repeated = right;
        repeated.push(observed("a", "1", 2, 3, 2));
        assert!(
            violation(one(), repeated).contains("no call explains"),
            "an acknowledged write runs once"
        );
        let mut wrong = one();
        let previous = [KeyValue::default()].into_iter().collect();
        wrong[0].outcome = Outcome::Done { revision: 2, response: Response::Put { previous } };
        let right = vec![observed("a", "1", 2, 2, 1)];
        assert!(violation(wrong, right).contains("should have returned"));
    }

    /// A call of unknown outcome with one computed put.
    fn computed(computed: ComputedPut) -> History {
        let txn = Txn { success: vec![Op::Computed(computed)], ..Txn::default() };
        let request = Request::Extended(Extended { txn, fence: None });
        History { calls: vec![Call { request, ..put("", "", (0, 0), None) }] }
    }

    #[test]
    fn an_add_explains_one_sum_within_its_bounds() {
        let add = |max| computed(ComputedPut::Add { key: "n".into(), delta: 2, min: None, max });
        let sums = [observed("n", "2", 2, 2, 1), observed("n", "4", 2, 3, 2)];
        replay(&add(Some(2)), &sums[..1]).expect("nothing is wrong");
        replay(&add(Some(1)), &sums[..1]).expect_err("it is out of bounds");
        replay(&add(None), &sums).expect_err("it was applied twice");
    }

    #[test]
    fn a_put_with_a_ttl_needs_a_lease() {
        let history =
            computed(ComputedPut::WithTtl { key: "a".into(), value: "1".into(), ttl_s: 5 });
        let mut event = observed("a", "1", 2, 2, 1);
        replay(&history, &[event]).expect_err("it has no lease");
        event.kv.as_mut().expect("a put").lease = 7;
        replay(&history, &[event]).expect("nothing is wrong");
    }

    #[test]
    fn a_lease_ends_with_all_its_keys() {
        let attached = |key: &'static str, revision: i64| {
            let mut call = put(key, "1", (0, 1), Some(revision));
            let Request::Put(put) = &mut call.request else { panic!() };
            put.lease = 7;
            let mut observed = observed(key, "1", revision, revision, 1);
            observed.kv.as_mut().expect("a put").lease = 7;
            (call, observed)
        };
        let ((a, observed_a), (b, observed_b)) = (attached("a", 2), attached("b", 3));
        let gone = |key: &'static str| ObservedEvent {
            mod_revision: 4,
            key: key.as_bytes(),
            kv: None,
            previous: None,
        };
        let history = History { calls: vec![a, b] };
        let mut observed = vec![observed_a, observed_b, gone("a"), gone("b")];
        let replayed = replay(&history, &observed).expect("nothing is wrong");
        assert_eq!(replayed.authors[&4], Author::Lease(7));
        observed.pop();
        assert!(replay(&history, &observed).is_err(), "half a lease");
        let delete = Request::Delete(Delete { key: b"a".to_vec(), ..Delete::default() });
        let open = Call { request: delete, outcome: Outcome::Unknown, ..put("", "", (1, 0), None) };
        let history = History { calls: [history.calls, vec![open]].concat() };
        let replayed = replay(&history, &observed).expect("the deletion may have happened");
        assert_eq!(replayed.authors[&4], Author::Call(2));
    }
}
