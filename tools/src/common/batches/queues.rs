//! Finds the queues and semaphores that clients would look for under another prefix after a restore.
//!
//! The clients keep the queue `mail` under `mail/` in a keyspace with one shard, and under `{mail}/` in one with
//! several. A name that has a tag, such as `app/{mail}`, has the same prefix in both.

use std::collections::{BTreeMap, HashSet};

use api::keyspace::tag_of;
use engine::command::import::Record;
use xxhash_rust::xxh3::xxh3_64;

const JOBS: &[u8] = b"/jobs/";
const PERMITS: &[u8] = b"/permits/";
/// A job's name begins with a revision and a dash, and a permit's is a number.
const REVISION_DIGITS: usize = 19;
const PERMIT_DIGITS: usize = 4;

#[derive(Debug, Default)]
pub(super) struct HiddenQueues {
    was_sharded: bool,
    is_sharded: bool,
    /// By the prefix as it is stored, the hashes of the live jobs and permits.
    keys: BTreeMap<Vec<u8>, HashSet<u64>>,
}

impl HiddenQueues {
    pub(super) fn new(saved_shards: u16, shards: u16) -> HiddenQueues {
        HiddenQueues {
            was_sharded: 1 < saved_shards,
            is_sharded: 1 < shards,
            keys: BTreeMap::new(),
        }
    }

    /// Takes the versions of each key in their order.
    pub(super) fn add(&mut self, record: &Record<'_>) {
        let (key, is_live) = match record {
            _ if self.was_sharded == self.is_sharded => return,
            Record::Put { kv, .. } => (kv.key, true),
            Record::Deletion { key, .. } => (*key, false),
            _ => return,
        };
        if let Some(base) = base_of(key).filter(|base| self.is_hidden(base)) {
            let keys = self.keys.entry([base, b"/"].concat()).or_default();
            if is_live {
                keys.insert(xxh3_64(key))
            } else {
                keys.remove(&xxh3_64(key))
            };
        }
    }

    fn is_hidden(&self, base: &[u8]) -> bool {
        match (self.was_sharded, base) {
            (false, name) | (true, [b'{', name @ .., b'}']) => tag_of(name).is_none(),
            (true, _) => false,
        }
    }

    /// Their prefixes in the backup.
    pub(super) fn prefixes(&self) -> impl Iterator<Item = &[u8]> {
        self.keys.iter().filter(|(_, keys)| !keys.is_empty()).map(|(prefix, _)| &prefix[..])
    }
}

/// What precedes `/jobs/` or `/permits/` in a key that looks like a job or a permit. A failed job belongs to
/// the queue in which it has failed.
fn base_of(key: &[u8]) -> Option<&[u8]> {
    let is_number = |digits: &[u8]| digits.iter().all(u8::is_ascii_digit);
    let mut base = (0..key.len()).filter(|at| key[*at] == b'/').find_map(|at| {
        let (base, rest) = key.split_at(at);
        let job = rest.strip_prefix(JOBS).and_then(|name| name.split_at_checked(REVISION_DIGITS));
        let is_job =
            job.is_some_and(|(revision, rest)| is_number(revision) && rest.starts_with(b"-"));
        let permit = rest.strip_prefix(PERMITS).filter(|name| name.len() == PERMIT_DIGITS);
        (is_job || permit.is_some_and(is_number)).then_some(base)
    })?;
    while let Some(parent) = base.strip_suffix(b"/failed") {
        base = parent;
    }
    Some(base)
}

#[cfg(test)]
mod tests {
    use api::KeyValue;

    use super::*;

    #[test]
    fn only_live_jobs_and_permits_whose_prefix_depends_on_the_shards_are_found() {
        let job = "0000000000000000007-00000";
        let keys = [
            format!("a/jobs/{job}"),
            format!("{{b}}/jobs/{job}"),
            format!("c/failed/jobs/0000000000000000009-retry-1-c/jobs/{job}"),
            format!("{{d}}/failed/jobs/{job}"),
            format!("app/{{e}}/jobs/{job}"),
            format!("gone/jobs/{job}"),
            "f/permits/0000".to_owned(),
            "g/jobs/nightly".to_owned(),
            "h/permits/00000".to_owned(),
        ];
        let hidden = |saved_shards, shards| {
            let (mut queues, at) = (HiddenQueues::new(saved_shards, shards), Default::default());
            for key in &keys {
                queues.add(&Record::Put {
                    at,
                    kv: KeyValue { key: key.as_bytes(), ..KeyValue::default() },
                });
            }
            queues.add(&Record::Deletion { at, key: keys[5].as_bytes() });
            String::from_utf8(Vec::from_iter(queues.prefixes()).join(&b' ')).unwrap()
        };
        assert_eq!([hidden(1, 4), hidden(4, 1)], ["a/ c/ f/", "{b}/ {d}/"]);
        assert_eq!([hidden(1, 1), hidden(2, 4)], ["", ""]);
    }
}
