//! Records what each revision of the store must contain during a crash test. After each crash, this
//! module checks that every revision was produced by exactly one client request.
//!
//! Invariants:
//! - If a request was acknowledged with a revision, that revision holds the request's effect.
//! - Every other revision holds the complete effect of a request that was in flight at the crash.
//! - A request that was in flight is applied at most once.
//! - A revision never changes once it has been observed.

use std::collections::{BTreeMap, BTreeSet};

use corestone_client::{EventType, WatchMessage};

use crate::operation::{Effect, KeyState, Operation, State};

/// The requests of one round, grouped by what their clients know of the outcome.
#[derive(Default)]
pub struct Requests {
    /// Acknowledged requests, by the revision in the response.
    pub acknowledged: BTreeMap<i64, Operation>,
    /// Acknowledged deletions of missing keys, with the revision in the response.
    pub without_effect: Vec<(i64, Operation)>,
    /// Requests that were sent but got no response.
    pub unacknowledged: Vec<Operation>,
}

/// The events of one revision: each key's new state, or `None` if it was deleted.
pub type Events = BTreeMap<Vec<u8>, Option<KeyState>>;

/// The verified events of every revision, and the state that results from them.
#[derive(Default)]
pub struct History {
    revisions: BTreeMap<i64, Events>,
    state: State,
    newest: i64,
}

impl History {
    pub fn new() -> History {
        History { newest: 1, ..History::default() }
    }

    /// The newest revision known.
    pub fn newest(&self) -> i64 {
        self.newest
    }

    pub fn state(&self) -> &State {
        &self.state
    }

    /// The events of a revision.
    pub fn events(&self, revision: i64) -> Option<&Events> {
        self.revisions.get(&revision)
    }

    /// Every key as it was at `revision`.
    pub fn state_at(&self, revision: i64) -> State {
        let mut state = State::new();
        for events in self.revisions.range(..=revision).map(|(_, events)| events) {
            apply(&mut state, events);
        }
        state
    }

    /// Checks the new revisions in `observed` against the round's requests, and appends them.
    /// `leases` are the leases that exist now.
    ///
    /// # Panics
    /// If a revision is unexplained or an acknowledged request is missing.
    pub fn extend(
        &mut self,
        observed: BTreeMap<i64, Events>,
        mut requests: Requests,
        leases: &BTreeSet<i64>,
    ) {
        let acknowledged = requests.acknowledged.len();
        let mut unexplained = Vec::new();
        for (revision, events) in observed {
            assert_eq!(revision, self.newest + 1, "a revision is missing");
            let fits = |operation: &Operation| operation.effect(&self.state) == effect_of(&events);
            match requests.acknowledged.remove(&revision) {
                Some(operation) => assert!(
                    fits(&operation),
                    "revision {revision} has {events:?}, but its request was {operation:?}"
                ),
                None => {
                    let open = requests.unacknowledged.iter().enumerate();
                    let open = open.filter(|(_, it)| may_have_applied(it, leases) && fits(it));
                    unexplained.push((revision, open.map(|(place, _)| place).collect()));
                }
            }
            self.check_metadata(revision, &events);
            apply(&mut self.state, &events);
            self.revisions.insert(revision, events);
            self.newest = revision;
        }
        if let Some(revision) = first_unmatched(&unexplained) {
            panic!(
                "revision {revision} matches no request, or only part of one: {:?}; the leases are \
                 {leases:?}, and the open requests would now change {:?}",
                self.revisions[&revision],
                Vec::from_iter(requests.unacknowledged.iter().map(|it| it.effect(&self.state)))
            );
        }
        assert!(
            requests.acknowledged.is_empty(),
            "{} of {acknowledged} acknowledged requests are lost, the first with revision {:?}; \
             the newest revision is {}",
            requests.acknowledged.len(),
            requests.acknowledged.keys().next(),
            self.newest
        );
        for (revision, operation) in &requests.without_effect {
            assert!(
                *revision <= self.newest,
                "a response had the lost revision {revision}: {operation:?}"
            );
            let effect = operation.effect(&self.state_at(*revision));
            assert!(effect.is_empty(), "{operation:?} should have changed {effect:?}");
        }
    }

    /// Checks that each key's revisions and version follow from its previous state.
    fn check_metadata(&self, revision: i64, events: &Events) {
        for (key, state) in events {
            let Some(state) = state else { continue };
            let before = self.state.get(key);
            let create_revision = before.map_or(revision, |before| before.create_revision);
            let version = before.map_or(1, |before| before.version + 1);
            let found = (state.mod_revision, state.create_revision, state.version);
            assert_eq!(
                found,
                (revision, create_revision, version),
                "revisions and version of {key:?}"
            );
        }
    }
}

/// A revoke took effect only if its lease is gone.
fn may_have_applied(operation: &Operation, leases: &BTreeSet<i64>) -> bool {
    !matches!(operation, Operation::Revoke { lease } if leases.contains(lease))
}

/// Gives each revision a request of its own, from those that fit it. Returns the first revision for which no
/// assignment leaves one. Two requests can fit one revision, of which only one fits a later revision.
fn first_unmatched(fitting: &[(i64, Vec<usize>)]) -> Option<i64> {
    fn assign(
        revision: usize,
        fitting: &[(i64, Vec<usize>)],
        (owners, tried): (&mut BTreeMap<usize, usize>, &mut BTreeSet<usize>),
    ) -> bool {
        fitting[revision].1.iter().any(|&request| {
            let owner = owners.get(&request).copied();
            let is_free = tried.insert(request)
                && owner.is_none_or(|other| assign(other, fitting, (owners, tried)));
            if is_free {
                owners.insert(request, revision);
            }
            is_free
        })
    }
    let mut owners = BTreeMap::new();
    (0..fitting.len())
        .find(|&revision| !assign(revision, fitting, (&mut owners, &mut BTreeSet::new())))
        .map(|revision| fitting[revision].0)
}

fn apply(state: &mut State, events: &Events) {
    for (key, change) in events {
        match change {
            Some(new) => state.insert(key.clone(), *new),
            None => state.remove(key),
        };
    }
}

fn effect_of(events: &Events) -> Effect {
    let effect = |state: &Option<KeyState>| state.map(|state| (state.value, state.lease));
    events.iter().map(|(key, state)| (key.clone(), effect(state))).collect()
}

/// Adds the events of a watch message to `observed`, checking their order and that revisions are whole.
pub fn collect(message: &WatchMessage, observed: &mut BTreeMap<i64, Events>) {
    if let Some(first) = message.events.iter().next() {
        let revision = first.kv.mod_revision;
        assert!(!observed.contains_key(&revision), "revision {revision} came in two messages");
    }
    for event in message.events.iter() {
        let revision = event.kv.mod_revision;
        let state = match event.event_type {
            EventType::Put => Some(KeyState::of(&event.kv)),
            EventType::Delete => None,
        };
        if let Some((newest, _)) = observed.last_key_value() {
            assert!(*newest <= revision, "events out of order: {newest} before {revision}");
        }
        let earlier = observed.entry(revision).or_default().insert(event.kv.key.to_vec(), state);
        assert!(earlier.is_none(), "two events of {:?} at {revision}", event.kv.key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::operation::Change;

    fn put(key: &str, value: &str) -> Change {
        let (key, value) = (key.as_bytes().to_vec(), value.as_bytes().to_vec());
        Change::Put { key, value, lease: 0 }
    }

    fn observed(revision: i64, keys: &[(&str, &str)]) -> BTreeMap<i64, Events> {
        let state = |value: &str| {
            let value = crate::operation::ValueDigest::of(value.as_bytes());
            let (create_revision, mod_revision) = (revision, revision);
            Some(KeyState { value, create_revision, mod_revision, version: 1, lease: 0 })
        };
        let events = keys.iter().map(|(key, value)| (key.as_bytes().to_vec(), state(value)));
        BTreeMap::from([(revision, events.collect())])
    }

    fn extended(observed: BTreeMap<i64, Events>, requests: Requests) -> bool {
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            History::new().extend(observed, requests, &BTreeSet::new());
        }));
        outcome.is_ok()
    }

    fn both() -> Operation {
        Operation::Changes(vec![put("a", "1"), put("b", "2")])
    }

    #[test]
    fn half_a_transaction_and_lost_or_invented_writes_are_noticed() {
        let unacknowledged = || Requests { unacknowledged: vec![both()], ..Requests::default() };
        let done = || {
            let acknowledged = BTreeMap::from([(2, both())]);
            Requests { acknowledged, ..Requests::default() }
        };
        let complete = || observed(2, &[("a", "1"), ("b", "2")]);
        assert!(extended(complete(), unacknowledged()));
        assert!(extended(BTreeMap::new(), unacknowledged()));
        assert!(extended(complete(), done()));
        assert!(!extended(observed(2, &[("a", "1")]), unacknowledged()), "half of it");
        assert!(!extended(observed(2, &[("a", "1")]), done()), "half of it");
        assert!(!extended(BTreeMap::new(), done()), "lost");
        assert!(!extended(complete(), Requests::default()), "never requested");
        assert!(!extended(observed(3, &[("a", "1"), ("b", "2")]), unacknowledged()), "a gap");
    }

    #[test]
    fn a_revoke_and_a_deletion_with_the_same_effect_are_matched_in_either_order() {
        let leased = |revision, key: &str| {
            let value = crate::operation::ValueDigest::of(b"");
            let (create_revision, mod_revision) = (revision, revision);
            let state = KeyState { value, create_revision, mod_revision, version: 1, lease: 7 };
            let put = Change::Put { key: key.into(), value: Vec::new(), lease: 7 };
            ((revision, Events::from([(key.into(), Some(state))])), Operation::Changes(vec![put]))
        };
        let deleted = |revision, key: &str| (revision, Events::from([(key.into(), None)]));
        let ((first, put_a), (second, put_b)) = (leased(2, "a"), leased(4, "b"));
        let observed = BTreeMap::from([first, deleted(3, "a"), second, deleted(5, "b")]);
        let delete = Operation::Changes(vec![Change::Delete { key: "a".into() }]);
        let all = vec![put_a, put_b, Operation::Revoke { lease: 7 }, delete];
        let requests = |unacknowledged| Requests { unacknowledged, ..Requests::default() };
        assert!(extended(observed.clone(), requests(all.clone())));
        assert!(extended(observed.clone(), requests(all.iter().rev().cloned().collect())));
        assert!(!extended(observed, requests(all[..3].to_vec())), "one revoke for two revisions");
    }
}
