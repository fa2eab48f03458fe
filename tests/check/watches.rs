//! Checks etcd's watch guarantees: events are ordered, unique, reliable, atomic, resumable and
//! bookmarkable, and carry the correct previous values.
//!
//! Each watch is compared with the revisions reconstructed by the `durable` checker. It must
//! receive every revision in its key range once, in order and within one message. No revision may
//! be missing before a progress notification that covers it, or at the end of the run. A previous
//! value may be missing only if a compaction may have removed it.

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
pub fn check(watched: &WatchHistory, store: &Store, marks: &Compactions) -> Result<(), Violation> {
    let mut judge = Checker {
        history: watched,
        store,
        compactions: marks,
        next: watched.start_revision,
        progress: 0,
    };
    let mut is_over = false;
    for (slot, (at_us, told)) in watched.messages.iter().enumerate() {
        if is_over {
            return judge.violation(format!("{told:?} came after its end"));
        }
        if (slot == 0) != matches!(told, WatchMessage::Created(_)) {
            return judge.violation(format!("{told:?} is message {slot}"));
        }
        match told {
            WatchMessage::Created(revision) => judge.on_created(*revision)?,
            WatchMessage::Events(revision, events) => judge.on_events(*at_us, *revision, events)?,
            WatchMessage::Progress(revision) => judge.on_progress(*revision)?,
            WatchMessage::Canceled(revision) => {
                is_over = true;
                judge.on_canceled(*at_us, *revision)?;
            }
        }
    }
    if watched.is_complete && !is_over {
        judge.verify_nothing_missed(store.revision(), "at the end")?;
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
        let WatchHistory { spec: interest, start_revision, .. } = self.history;
        let next = self.next;
        let what = format!("watch of {interest:?} from {start_revision}, now at {next}: {what}");
        Err(Violation::new(CHECK, what))
    }

    fn on_created(&mut self, revision: i64) -> Result<(), Violation> {
        if self.store.revision() < revision {
            return self.violation(format!("created at {revision}, which never was"));
        }
        if self.history.start_revision == 0 {
            self.next = revision + 1;
        }
        Ok(())
    }

    fn on_events(&mut self, at_us: u64, header: i64, told: &EventList) -> Result<(), Violation> {
        let events: Vec<ObservedEvent<'_>> = told.iter().map(ObservedEvent::of).collect();
        let Some(last) = events.last() else {
            return self.violation("a message without events".to_string());
        };
        if header < last.mod_revision || self.store.revision() < header {
            return self.violation(format!("the header says {header} over {last:?}"));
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
            let (told, later) = rest.split_at(expected.len());
            let is_same = !expected.is_empty()
                && told.iter().zip(&expected).all(|(told, expected)| {
                    told.mod_revision == revision && self.matches(at_us, told, expected)
                });
            if !is_same {
                let expected = self.expected_events(revision);
                return self.violation(format!("told {told:?}, which is {expected:?}"));
            }
            self.next = revision + 1;
            rest = later;
        }
        Ok(())
    }

    fn matches(&self, at_us: u64, told: &ObservedEvent<'_>, expected: &Event) -> bool {
        let expected = self.history.spec.observe(expected, told.mod_revision);
        let may_be_gone = || told.mod_revision <= self.compactions.upper_bound(at_us);
        told.key == expected.key
            && told.kv == expected.kv
            && (told.previous == expected.previous || told.previous.is_none() && may_be_gone())
    }

    /// The events of a revision that this watch should receive.
    fn expected_events(&self, revision: i64) -> Vec<ObservedEvent<'_>> {
        let interest = &self.history.spec;
        let events = interest.events(self.store, revision);
        events.map(|event| interest.observe(event, revision)).collect()
    }

    fn on_progress(&mut self, revision: i64) -> Result<(), Violation> {
        if self.store.revision() < revision {
            return self.violation(format!("progress at {revision}, which never was"));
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
                || self.compactions.upper_bound(at_us) < compact_revision);
        if is_wrong {
            return self.violation(format!("canceled by compaction to {compact_revision}"));
        }
        Ok(())
    }

    /// Checks that the watch has no undelivered event up to `revision`.
    fn verify_nothing_missed(&self, revision: i64, when: &str) -> Result<(), Violation> {
        for missed in self.next..=revision.min(self.store.revision()) {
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
        let (interest, store) = (spec(), store());
        let heard = interest
            .events(&store, revision)
            .map(|event| interest.observe(event, revision).as_api_event());
        heard.collect()
    }

    fn joined(lists: &[EventList]) -> EventList {
        lists.iter().flat_map(|list| list.iter()).collect()
    }

    fn check_messages(told: Vec<WatchMessage>, marks: &Compactions) -> Result<(), Violation> {
        let told =
            std::iter::once(WatchMessage::Created(1)).chain(told).map(|told| (9, told)).collect();
        let watched =
            WatchHistory { spec: spec(), start_revision: 2, messages: told, is_complete: true };
        check(&watched, &store(), marks)
    }

    #[test]
    fn valid_watches_pass() {
        let none = Compactions::default();
        let all = |pieces: Vec<EventList>| {
            pieces.into_iter().map(|events| WatchMessage::Events(5, events)).collect::<Vec<_>>()
        };
        check_messages(all(vec![at(2), at(3), at(5)]), &none).expect("one by one");
        check_messages(all(vec![joined(&[at(2), at(3)]), at(5)]), &none).expect("several at once");
        let mut told = all(vec![at(2), at(3)]);
        told.extend([WatchMessage::Progress(4), WatchMessage::Events(5, at(5))]);
        check_messages(told, &none).expect("with progress");
    }

    #[test]
    fn invalid_watches_are_violations() {
        let none = Compactions::default();
        let events = |events| WatchMessage::Events(5, events);
        let told =
            |told: Vec<WatchMessage>| check_messages(told, &none).expect_err("a violation").what;
        assert!(told(vec![events(at(2)), events(at(3))]).contains("missed"), "reliable");
        assert!(told(vec![events(at(3)), events(at(5))]).contains("missed"), "ordered");
        let twice = vec![events(at(2)), events(at(2)), events(at(3)), events(at(5))];
        assert!(told(twice).contains("came twice"), "unique");
        let half = |slot: usize| events(at(3).iter().skip(slot).take(1).collect());
        let torn = vec![events(at(2)), half(0), half(1)];
        assert!(told(torn).contains("torn"), "atomic");
        let early = vec![events(at(2)), WatchMessage::Progress(3)];
        assert!(told(early).contains("before progress"), "bookmarkable");
        let back = vec![events(at(2)), events(at(3)), WatchMessage::Progress(2)];
        assert!(told(back).contains("went back"));
        let without = at(3);
        let without = without.iter().map(|event| api::Event { prev_kv: None, ..event }).collect();
        assert!(told(vec![events(at(2)), events(without)]).contains("which is"), "prev_kv");
        let over = vec![events(at(2)), WatchMessage::Canceled(0), events(at(3))];
        assert!(told(over).contains("after its end"));
        assert!(told(vec![WatchMessage::Canceled(9)]).contains("canceled by compaction"));
        assert!(told(vec![WatchMessage::Events(1, at(2))]).contains("header"));
    }
}
