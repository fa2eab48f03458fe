//! Checks the watch guarantees that etcd documents: events are ordered, unique, reliable, atomic,
//! resumable and bookmarkable, and carry the correct previous values.
//!
//! What each watch received in a simulator run is compared with the store's history of revisions,
//! as reconstructed by `durable.rs`:
//! - Each event in the watched key range must arrive once and in order.
//! - The events of one revision must arrive in one message.
//! - It must be safe to resume after the header of a message with events, and after a progress
//!   notification. So no event up to that revision may be missing.
//! - No event may be missing at the end of the run.
//! - A previous value may be missing only if a compaction may have removed it.

use api::EventList;

use super::compaction::Compactions;
use super::history::Violation;
use crate::model::watch::{ObservedEvent, WatchSpec};
use crate::model::{Event, Store};

const CHECK: &str = "watches";

/// A message received by a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchMessage {
    /// The watch was created at this revision.
    Created(i64),
    /// The header revision and the events of one message.
    Events(i64, EventList),
    /// All events up to this revision have been delivered.
    Progress(i64),
    /// The watch was canceled. Holds the compact revision, or 0.
    Canceled(i64),
}

/// The record of one watch on one connection.
#[derive(Clone, Debug)]
pub struct WatchHistory {
    /// The key range and options.
    pub spec: WatchSpec,
    /// The requested start revision; 0 means the next one.
    pub start_revision: i64,
    /// The messages received, each with its arrival time.
    pub messages: Vec<(u64, WatchMessage)>,
    /// The watch stayed open until the cluster was idle, so it must have received every event.
    pub is_complete: bool,
}

/// Checks one watch.
///
/// # Errors
/// The first message that violates a guarantee.
pub fn check(
    history: &WatchHistory,
    store: &Store,
    compactions: &Compactions,
) -> Result<(), Violation> {
    let mut checker =
        Checker { history, store, compactions, next: history.start_revision, progress: 0 };
    let mut is_over = false;
    for (slot, (at_us, received)) in history.messages.iter().enumerate() {
        if is_over {
            return checker.violation(format!("{received:?} came after its end"));
        }
        if (slot == 0) != matches!(received, WatchMessage::Created(_)) {
            return checker.violation(format!("{received:?} is message {slot}"));
        }
        match received {
            WatchMessage::Created(revision) => checker.on_created(*revision)?,
            WatchMessage::Events(revision, events) => {
                checker.on_events(*at_us, *revision, events)?
            }
            WatchMessage::Progress(revision) => checker.on_progress(*revision)?,
            WatchMessage::Canceled(revision) => {
                is_over = true;
                checker.on_canceled(*at_us, *revision)?;
            }
        }
    }
    if history.is_complete && !is_over {
        checker.verify_nothing_missed(store.revision(), "at the end")?;
    }
    Ok(())
}

struct Checker<'a> {
    history: &'a WatchHistory,
    store: &'a Store,
    compactions: &'a Compactions,
    /// Every lower revision was delivered or is not wanted.
    next: i64,
    /// The highest revision in a progress notification.
    progress: i64,
}

impl Checker<'_> {
    fn violation(&self, what: String) -> Result<(), Violation> {
        let WatchHistory { spec, start_revision, .. } = self.history;
        let next = self.next;
        let what = format!("watch of {spec:?} from {start_revision}, now at {next}: {what}");
        Err(Violation::new(CHECK, what))
    }

    fn on_created(&mut self, revision: i64) -> Result<(), Violation> {
        if self.store.revision() < revision {
            return self.violation(format!("created at {revision}, which does not exist"));
        }
        if self.history.start_revision == 0 {
            self.next = revision + 1;
        }
        Ok(())
    }

    fn on_events(
        &mut self,
        at_us: u64,
        header: i64,
        received: &EventList,
    ) -> Result<(), Violation> {
        let events: Vec<ObservedEvent<'_>> = received.iter().map(ObservedEvent::of).collect();
        let Some(last) = events.last() else {
            return self.violation("a message without events".to_string());
        };
        if header < last.mod_revision || self.store.revision() < header {
            return self.violation(format!("the header's revision {header} does not fit {last:?}"));
        }
        let mut rest = &events[..];
        while let Some(first) = rest.first() {
            let revision = first.mod_revision;
            if revision < self.next {
                return self.violation(format!("{first:?} is old or came twice"));
            }
            self.verify_nothing_missed(revision - 1, "before the next one")?;
            let expected = self.history.spec.events(self.store, revision);
            let expected: Vec<&Event> = expected.collect();
            if rest.len() < expected.len() {
                return self.violation(format!("revision {revision} was torn: {events:?}"));
            }
            let (received, later) = rest.split_at(expected.len());
            let is_same = !expected.is_empty()
                && received.iter().zip(&expected).all(|(received, expected)| {
                    received.mod_revision == revision && self.matches(at_us, received, expected)
                });
            if !is_same {
                let expected = self.expected_events(revision);
                return self.violation(format!("received {received:?}, expected {expected:?}"));
            }
            self.next = revision + 1;
            rest = later;
        }
        self.verify_nothing_missed(header, "before a header")?;
        self.next = header + 1;
        Ok(())
    }

    fn matches(&self, at_us: u64, received: &ObservedEvent<'_>, expected: &Event) -> bool {
        let expected = self.history.spec.observe(expected, received.mod_revision);
        let may_be_gone = || received.mod_revision <= self.compactions.upper_bound(at_us);
        received.key == expected.key
            && received.kv == expected.kv
            && (received.previous == expected.previous
                || received.previous.is_none() && may_be_gone())
    }

    /// The events of a revision that this watch should receive.
    fn expected_events(&self, revision: i64) -> Vec<ObservedEvent<'_>> {
        let spec = &self.history.spec;
        let events = spec.events(self.store, revision);
        events.map(|event| spec.observe(event, revision)).collect()
    }

    fn on_progress(&mut self, revision: i64) -> Result<(), Violation> {
        if self.store.revision() < revision {
            return self.violation(format!("progress at {revision}, which does not exist"));
        }
        if revision < self.progress || revision < self.next - 1 {
            return self.violation(format!("progress went back to {revision}"));
        }
        self.verify_nothing_missed(revision, "before progress")?;
        self.progress = revision;
        self.next = self.next.max(revision + 1);
        Ok(())
    }

    fn on_canceled(&mut self, at_us: u64, compact_revision: i64) -> Result<(), Violation> {
        let is_wrong = compact_revision != 0
            && (compact_revision <= self.next
                || self.compactions.first_event_upper_bound(at_us) < compact_revision);
        if is_wrong {
            return self.violation(format!("canceled by compaction to {compact_revision}"));
        }
        Ok(())
    }

    /// Checks that the watch has no undelivered event up to `revision`.
    fn verify_nothing_missed(&self, revision: i64, when: &str) -> Result<(), Violation> {
        for missed in self.store.revisions_from(self.next).take_while(|it| *it <= revision) {
            if self.history.spec.events(self.store, missed).next().is_some() {
                let events = self.expected_events(missed);
                return self.violation(format!("missed {events:?} {when}"));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::model::{Op, Put, Request, Txn};

    /// Revisions 2 to 5: a, then a and b together, then c, then a.
    fn store() -> Store {
        let put = |key: &str| Put { key: key.into(), value: b"v".to_vec(), ..Put::default() };
        let both = vec![Op::Put(put("a")), Op::Put(put("b"))];
        let mut store = Store::default();
        for request in [
            Request::Put(put("a")),
            Request::Txn(Txn { success: both, ..Txn::default() }),
            Request::Put(put("c")),
            Request::Put(put("a")),
        ] {
            let evaluated = store.evaluate(&request, store.revision()).expect("right");
            store.commit(evaluated.events);
        }
        store
    }

    fn spec() -> WatchSpec {
        WatchSpec {
            key: b"a".to_vec(),
            range_end: b"c".to_vec(),
            wants_previous: true,
            ..WatchSpec::default()
        }
    }

    /// The events of a revision as the test's watch receives them.
    fn at(revision: i64) -> EventList {
        let (spec, store) = (spec(), store());
        let observed =
            spec.events(&store, revision).map(|event| spec.observe(event, revision).as_api_event());
        observed.collect()
    }

    /// A message whose header has the revision of its last event.
    fn events(list: EventList) -> WatchMessage {
        WatchMessage::Events(list.iter().last().unwrap().kv.mod_revision, list)
    }

    fn joined(lists: &[EventList]) -> EventList {
        lists.iter().flat_map(|list| list.iter()).collect()
    }

    fn check_messages(
        received: Vec<WatchMessage>,
        compactions: &Compactions,
    ) -> Result<(), Violation> {
        let received = std::iter::once(WatchMessage::Created(1))
            .chain(received)
            .map(|received| (9, received))
            .collect();
        let history =
            WatchHistory { spec: spec(), start_revision: 2, messages: received, is_complete: true };
        check(&history, &store(), compactions)
    }

    #[test]
    fn valid_watches_pass() {
        let none = Compactions::default();
        let all = |pieces: Vec<EventList>| pieces.into_iter().map(events).collect::<Vec<_>>();
        check_messages(all(vec![at(2), at(3), at(5)]), &none).expect("one by one");
        check_messages(all(vec![joined(&[at(2), at(3)]), at(5)]), &none).expect("several at once");
        let mut received = all(vec![at(2), at(3)]);
        received.extend([WatchMessage::Progress(4), WatchMessage::Events(5, at(5))]);
        check_messages(received, &none).expect("with progress");
        let received = vec![events(at(2)), WatchMessage::Events(4, at(3)), events(at(5))];
        check_messages(received, &none).expect("a header may cover revisions of other keys");
    }

    #[test]
    fn invalid_watches_are_violations() {
        let none = Compactions::default();
        let violation = |received: Vec<WatchMessage>| {
            check_messages(received, &none).expect_err("a violation").what
        };
        assert!(violation(vec![events(at(2)), events(at(3))]).contains("missed"), "reliable");
        assert!(violation(vec![events(at(3)), events(at(5))]).contains("missed"), "ordered");
        let twice = vec![events(at(2)), events(at(2)), events(at(3)), events(at(5))];
        assert!(violation(twice).contains("came twice"), "unique");
        let half = |slot: usize| events(at(3).iter().skip(slot).take(1).collect());
        let torn = vec![events(at(2)), half(0), half(1)];
        assert!(violation(torn).contains("torn"), "atomic");
        let early = vec![events(at(2)), WatchMessage::Progress(3)];
        assert!(violation(early).contains("before progress"), "bookmarkable");
        let ahead = vec![WatchMessage::Events(3, at(2)), events(at(3)), events(at(5))];
        assert!(violation(ahead).contains("before a header"), "resumable");
        let back = vec![events(at(2)), events(at(3)), WatchMessage::Progress(2)];
        assert!(violation(back).contains("went back"));
        let without = at(3);
        let without = without.iter().map(|event| api::Event { prev_kv: None, ..event }).collect();
        assert!(violation(vec![events(at(2)), events(without)]).contains("expected"), "prev_kv");
        let over = vec![events(at(2)), WatchMessage::Canceled(0), events(at(3))];
        assert!(violation(over).contains("after its end"));
        assert!(violation(vec![WatchMessage::Canceled(9)]).contains("canceled by compaction"));
        assert!(violation(vec![WatchMessage::Events(1, at(2))]).contains("header"));
    }
}
