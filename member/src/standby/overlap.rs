//! Compares a standby's keys with a snapshot that is about to be merged into it.
//!
//! The merge skips the versions up to the standby's position, so the standby must have exactly those of
//! them that the snapshot still shows. Its other keys were changed later, or are *stale*: the source
//! has deleted them, and compacted the deletions.
//!
//! Invariant: if the comparison passes, the merge yields the snapshot's keys, whatever history they are
//! from.

use std::collections::HashMap;

use api::KeyValue;
use engine::command::standby::Mismatch;
use engine::mvcc::version::Position;
use shard::call::KeySummary;
use xxhash_rust::xxh3::xxh3_128;

/// Where the two sides stand.
#[derive(Clone, Copy)]
pub(super) struct Sides {
    /// The standby's revision, and the position up to which the merge skips the snapshot.
    pub published: i64,
    pub written: Position,
    /// The snapshot's.
    pub compact_revision: i64,
    /// The source was restored after `published`, so a key that it lacks may be lost, not deleted.
    pub is_restored: bool,
}

/// What the snapshot says about the standby's version of a key.
#[derive(Clone, Copy)]
enum Expected {
    /// It has this digest.
    Exactly(u64),
    /// The merge replaces it. It was created at this revision.
    CreatedAt(i64),
    /// The merge replaces or deletes it, if there is one.
    Anything,
}

pub(super) struct Overlap {
    sides: Sides,
    /// By the hash of the key.
    expected: HashMap<[u8; 16], Expected>,
    stale_keys: Vec<Vec<u8>>,
    mismatch: Option<Mismatch>,
}

impl Overlap {
    pub fn new(sides: Sides) -> Overlap {
        Overlap { sides, expected: HashMap::new(), stale_keys: Vec::new(), mismatch: None }
    }

    /// Takes the snapshot's versions, in ascending order.
    pub fn on_version(&mut self, at: Position, kv: KeyValue<'_>, is_deletion: bool) {
        let Sides { published, written, compact_revision, .. } = self.sides;
        if written < at && compact_revision < at.main {
            return;
        }
        let hash = xxh3_128(kv.key).to_le_bytes();
        match (at <= written, is_deletion) {
            // An interrupted load may have passed it in a snapshot from which it was compacted.
            (true, true) => self.expected.remove(&hash),
            (true, false) => {
                self.expected.insert(hash, Expected::Exactly(KeySummary::from(kv).digest))
            }
            (false, false) if kv.create_revision <= published => {
                self.expected.insert(hash, Expected::CreatedAt(kv.create_revision))
            }
            (false, _) => self.expected.insert(hash, Expected::Anything),
        };
    }

    /// Takes each live key of the standby, after all versions.
    pub fn on_own_key(&mut self, key: Vec<u8>, own: KeySummary) {
        let Sides { published, compact_revision, is_restored, .. } = self.sides;
        let expected = self.expected.remove(&xxh3_128(&key).to_le_bytes());
        let is_possible = match expected {
            Some(Expected::Exactly(digest)) => own.digest == digest,
            Some(Expected::CreatedAt(revision)) => own.create_revision == revision,
            Some(Expected::Anything) => true,
            None => published < compact_revision && own.mod_revision <= compact_revision,
        };
        if !is_possible {
            self.mismatch = Some(Mismatch::Keys);
        } else if is_restored && !matches!(expected, Some(Expected::Exactly(_))) {
            self.mismatch.get_or_insert(Mismatch::Restored);
        } else if expected.is_none() {
            self.stale_keys.push(key);
        }
    }

    /// Returns the stale keys.
    pub fn finish(self) -> Result<Vec<Vec<u8>>, Mismatch> {
        if self.expected.values().any(|expected| !matches!(expected, Expected::Anything)) {
            return Err(Mismatch::Keys);
        }
        self.mismatch.map_or(Ok(self.stale_keys), Err)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A key, its create and mod revisions, and its value.
    type Put = (&'static str, i64, i64, &'static str);

    const OWN: [Put; 2] = [("a", 2, 4, "x"), ("b", 3, 5, "y")];

    /// Compares [`OWN`], at revision 5, with a snapshot.
    fn compare(
        snapshot: &[Put],
        compact_revision: i64,
        is_restored: bool,
    ) -> Result<usize, Mismatch> {
        let kv = |(key, create_revision, mod_revision, value): Put| {
            let (key, value) = (key.as_bytes(), value.as_bytes());
            KeyValue { key, value, create_revision, mod_revision, ..KeyValue::default() }
        };
        let written = Position::last_of(5);
        let mut overlap =
            Overlap::new(Sides { published: 5, written, compact_revision, is_restored });
        snapshot
            .iter()
            .for_each(|put| overlap.on_version(Position::first_of(put.2), kv(*put), false));
        OWN.iter().for_each(|put| overlap.on_own_key(put.0.into(), kv(*put).into()));
        overlap.finish().map(|stale_keys| stale_keys.len())
    }

    #[test]
    fn compacted_changes_explain_a_difference_unless_the_source_was_restored() {
        for (snapshot, stale_count) in [
            (&[OWN[0]][..], 1),
            (&[OWN[0], ("b", 3, 7, "changed")], 0),
            (&[OWN[0], ("b", 8, 8, "created again")], 0),
            (&[OWN[0], ("b", 12, 12, "created after the compaction")], 1),
        ] {
            assert_eq!(compare(snapshot, 9, false), Ok(stale_count));
            assert_eq!(compare(snapshot, 9, true), Err(Mismatch::Restored));
            assert_eq!(compare(snapshot, 5, false), Err(Mismatch::Keys));
        }
        assert_eq!(compare(&[OWN[0], OWN[1], ("c", 10, 10, "new")], 9, true), Ok(0));
    }

    #[test]
    fn a_version_that_the_standby_should_have_is_a_mismatch() {
        for other in [
            ("b", 3, 5, "another value"),
            ("b", 3, 3, "an older version"),
            ("b", 5, 7, "another creation"),
            ("c", 5, 5, "another key"),
            ("c", 5, 7, "another key that has changed since"),
        ] {
            assert_eq!(compare(&[OWN[0], other], 9, false), Err(Mismatch::Keys), "{other:?}");
        }
    }
}
