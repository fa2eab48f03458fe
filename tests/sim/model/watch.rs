//! Computes the events that a watch must receive, according to the tests' reference model of etcd.

use std::sync::Arc;

use api::{self, EventType, KeyValue, range_contains};

use super::response::Kv;
use super::store::{Event, Store};

/// The key range and options of a watch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct WatchSpec {
    pub key: Vec<u8>,
    pub range_end: Vec<u8>,
    pub wants_previous: bool,
    pub is_without_puts: bool,
    pub is_without_deletes: bool,
}

/// One event as a watch receives it, with borrowed keys and values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ObservedEvent<'a> {
    /// Revision of the change.
    pub mod_revision: i64,
    /// The key.
    pub key: &'a [u8],
    /// The key's new version; `None` if it was deleted.
    pub kv: Option<KeyValue<'a>>,
    /// The key's previous version, if the event includes it.
    pub previous: Option<KeyValue<'a>>,
}

impl<'a> ObservedEvent<'a> {
    /// Converts an event of the API.
    pub fn of(event: api::Event<'a>) -> ObservedEvent<'a> {
        ObservedEvent {
            mod_revision: event.kv.mod_revision,
            key: event.kv.key,
            kv: (event.event_type == EventType::Put).then_some(event.kv),
            previous: event.prev_kv,
        }
    }

    /// Converts to an event of the API.
    pub fn as_api_event(&self) -> api::Event<'a> {
        let gone =
            KeyValue { key: self.key, mod_revision: self.mod_revision, ..KeyValue::default() };
        api::Event {
            event_type: if self.kv.is_some() { EventType::Put } else { EventType::Delete },
            kv: self.kv.unwrap_or(gone),
            prev_kv: self.previous,
        }
    }
}

impl WatchSpec {
    /// A watch on all keys, with previous versions.
    pub fn everything() -> WatchSpec {
        WatchSpec { key: vec![0], range_end: vec![0], wants_previous: true, ..WatchSpec::default() }
    }

    /// The events of a revision that match this watch, in order.
    pub fn events<'a>(
        &'a self,
        store: &'a Store,
        revision: i64,
    ) -> impl Iterator<Item = &'a Event> {
        let is_wanted = |kv: &Option<Arc<Kv>>| match kv {
            Some(_) => !self.is_without_puts,
            None => !self.is_without_deletes,
        };
        store.changes(revision).iter().filter(move |event| {
            is_wanted(&event.kv) && range_contains(&self.key, &self.range_end, &event.key)
        })
    }

    /// A model event in the form in which this watch receives it.
    pub fn observe<'a>(&self, event: &'a Event, revision: i64) -> ObservedEvent<'a> {
        let previous = event.previous.as_ref().filter(|_| self.wants_previous);
        ObservedEvent {
            mod_revision: revision,
            key: &event.key,
            kv: event.kv.as_ref().map(|kv| kv.as_key_value()),
            previous: previous.map(|kv| kv.as_key_value()),
        }
    }
}
