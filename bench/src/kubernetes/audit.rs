//! Checks that a watch received exactly the changes of its resource, in order, in constant memory.
//!
//! Acknowledged writes and received events each go into a [`Digest`]. After the last write, a
//! *marker* key is written. A watch that has received the marker must have an equal digest. The
//! generator does not see Events expire, so those deletions are checked by counting the keys.

use std::hash::{DefaultHasher, Hash, Hasher};

use super::model::Resource;
use super::results::{Criterion, Failure};
use crate::client::Event;

/// One change of one key. A size of 0 stands for no value.
#[derive(Hash)]
pub(super) struct Change<'a> {
    pub revision: i64,
    pub key: &'a [u8],
    pub size_bytes: usize,
    pub previous_size_bytes: usize,
}

/// A summary of changes that does not depend on their order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Digest {
    changes: u64,
    sum: u64,
}

impl Digest {
    pub fn add(&mut self, change: &Change<'_>) {
        let mut hasher = DefaultHasher::new();
        change.hash(&mut hasher);
        self.changes += 1;
        self.sum = self.sum.wrapping_add(hasher.finish());
    }
}

/// What one watch has received up to the marker.
pub(super) struct Audit {
    resource: Resource,
    revision: i64,
    digest: Digest,
    /// The number of keys, according to the events.
    keys: i64,
    pub expired: u64,
    pub has_marker: bool,
}

impl Audit {
    /// For a watch that begins after `revision`, when the resource had `keys`.
    pub fn new(resource: Resource, revision: i64, keys: i64) -> Audit {
        Audit { resource, revision, digest: Digest::default(), keys, expired: 0, has_marker: false }
    }

    pub fn on_event(&mut self, event: &Event<'_>) -> Result<(), Failure> {
        let Event { is_delete, revision, key, value, prev_value, .. } = *event;
        let is_expiry = is_delete && self.resource == Resource::Event;
        let last = std::mem::replace(&mut self.revision, revision);
        // Only the keys of one lease share a revision.
        if revision < last || (revision == last && !is_expiry) {
            let what = format!("received revision {revision} after {last}");
            return Err(self.failure(Criterion::EventOrder, &what));
        }
        if self.has_marker {
            return Ok(());
        }
        self.keys += i64::from(!is_delete) - i64::from(prev_value.is_some());
        if is_expiry {
            self.expired += 1;
        } else if key == marker(self.resource) {
            self.has_marker = true;
        } else {
            let previous_size_bytes = prev_value.map_or(0, <[u8]>::len);
            self.digest.add(&Change {
                revision,
                key,
                size_bytes: value.len(),
                previous_size_bytes,
            });
        }
        Ok(())
    }

    /// Compares the events with the writes, and with the store's `keys` at the marker's revision.
    pub fn check(&self, written: Digest, keys: i64) -> Result<(), Failure> {
        let what = if !self.has_marker {
            "did not receive the last write".to_owned()
        } else if self.digest.changes != written.changes {
            format!("received {} events for {} writes", self.digest.changes, written.changes)
        } else if self.digest != written {
            "received an event with a wrong key, revision, size or previous size".to_owned()
        } else if self.keys != keys {
            format!("received events that leave {} keys, but the store has {keys}", self.keys)
        } else {
            return Ok(());
        };
        Err(self.failure(Criterion::EventMismatch, &what))
    }

    pub fn failure(&self, criterion: Criterion, what: &str) -> Failure {
        criterion.failure(format!("a watch of {:?}s {what}", self.resource))
    }
}

pub(super) fn marker(resource: Resource) -> &'static [u8] {
    resource.prefix()
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    /// Audits a create, an update, the expiry of two keys, the marker and a later expiry.
    fn audited(fault: fn(&mut Vec<Event<'static>>)) -> Option<Criterion> {
        let event = |revision, key, value: &'static [u8], prev_value| {
            let (is_delete, received) = (value.is_empty(), Instant::now());
            Event { is_delete, revision, key, value, prev_value, received }
        };
        let old = Some(&b"v"[..]);
        let mut events = vec![
            event(11, &b"a"[..], b"v", None),
            event(12, b"a", b"w", old),
            event(14, b"b", b"", old),
            event(14, b"c", b"", old),
            event(15, marker(Resource::Event), b"v", None),
            event(16, b"a", b"", old),
        ];
        fault(&mut events);
        let mut written = Digest::default();
        for (revision, previous_size_bytes) in [(12, 1), (11, 0)] {
            written.add(&Change { revision, key: b"a", size_bytes: 1, previous_size_bytes });
        }
        let mut audit = Audit::new(Resource::Event, 10, 2);
        let received = events.iter().try_for_each(|event| audit.on_event(event));
        received.and_then(|()| audit.check(written, 2)).err().map(|it| it.criterion)
    }

    #[test]
    fn every_fault_of_a_watch_is_found() {
        assert_eq!(audited(|_| {}), None);
        let mismatches = [
            audited(|it| _ = it.remove(0)),
            audited(|it| _ = it.remove(1)),
            audited(|it| _ = it.remove(2)),
            audited(|it| it.truncate(4)),
            audited(|it| it.insert(2, it[2])),
            audited(|it| it[1].prev_value = None),
            audited(|it| it[2].prev_value = None),
            audited(|it| it[1].key = b"z"),
            audited(|it| it[1].value = b"long"),
            audited(|it| it[1].revision = 13),
        ];
        assert_eq!(mismatches, [Some(Criterion::EventMismatch); 10]);
        let disorders = [audited(|it| it.swap(0, 1)), audited(|it| it.insert(1, it[1]))];
        assert_eq!(disorders, [Some(Criterion::EventOrder); 2]);
    }
}
