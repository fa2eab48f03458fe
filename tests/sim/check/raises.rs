//! Lets the checkers follow a group across its forced starts.
//!
//! A forced start raises the revision and compacts the store before it serves, so the watch on all keys never gets the
//! last events before it. They are read from the checkpoint that ends the forced start instead.

use api::{Event, EventList};
use engine::engine::Engine;
use engine::mvcc::budget::WorkBudget;
use engine::mvcc::read::history::SinkState;
use engine::mvcc::version::Position;
use engine::page::heap::HeapPages;
use engine::page::meta::Meta;

use super::watches::{WatchHistory, WatchMessage};
use crate::model::watch::ObservedEvent;

/// A jump of a group's revision.
#[derive(Clone, Copy, Debug)]
pub struct Raise {
    /// The last revision before it.
    pub from: i64,
    /// The first revision after it, which is also the compact revision.
    pub to: i64,
    /// A time before it.
    pub marked_us: u64,
}

/// What a group's checkpoints held while its revision was still to be raised.
#[derive(Debug, Default)]
pub struct Marked {
    /// The time, the compact revision and the revision of each.
    checkpoints: Vec<(u64, i64, i64)>,
    events: EventList,
}

impl Marked {
    /// Records a checkpoint, if it is marked.
    pub fn on_checkpoint(&mut self, pages: HeapPages, meta: &Meta, now_us: u64) {
        let engine = Engine::open(Box::new(pages), meta).expect("its trees were checked");
        if engine.required_raise().is_none() {
            return;
        }
        let (compacted, revision) = (engine.compact_revision(), engine.revision());
        let recorded = self.checkpoints.last().map_or(0, |(.., revision)| *revision);
        let mut sink = |event: Event<'_>| {
            self.events.push(event);
            SinkState::Ready
        };
        let from = Position::first_of(compacted.max(recorded) + 1);
        let read = engine.history(from, revision, &mut WorkBudget::unlimited(), &mut sink);
        read.expect("the pages are on the heap").expect("it is not compacted");
        self.checkpoints.push((now_us, compacted, revision));
    }

    /// Adds the recorded events below `end` to those that the watch on all keys has `observed`.
    pub fn complete<'a>(&'a self, observed: &mut Vec<ObservedEvent<'a>>, end: i64) {
        let is_missing = |event: &ObservedEvent<'_>| {
            event.mod_revision < end
                && observed.binary_search_by_key(&event.mod_revision, |it| it.mod_revision).is_err()
        };
        let missing: Vec<_> =
            self.events.iter().map(ObservedEvent::of).filter(is_missing).collect();
        observed.extend(missing);
        observed.sort_by_key(|event| event.mod_revision);
    }

    /// The raises that the watch on all keys has passed. No client compacts beyond what that watch has received, so
    /// a raise ends at the next compact revision that canceled it, or that a later forced start found.
    pub fn raises(&self, watched: &[WatchHistory]) -> Vec<Raise> {
        let messages = watched.iter().flat_map(|history| &history.messages);
        let canceled = messages.filter_map(|(_, message)| match message {
            WatchMessage::Canceled(revision) => Some(*revision),
            _ => None,
        });
        let canceled: Vec<i64> = canceled.collect();
        let found = self.checkpoints.iter().map(|(_, compacted, _)| compacted);
        let raise = |&(marked_us, _, from): &(u64, i64, i64)| {
            let to = *canceled.iter().chain(found.clone()).filter(|it| from < **it).min()?;
            canceled.iter().any(|it| to <= *it).then_some(Raise { from, to, marked_us })
        };
        self.checkpoints.iter().filter_map(raise).collect()
    }
}
