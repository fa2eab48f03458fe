//! Judges whether the files of a backup without a manifest are all of its shards.
//!
//! A file does not say how many shards its keyspace had. Shards 0 and 1 of four have only keys that would also
//! be there in a keyspace of two. But in a true keyspace of two, half of the keys would go to shard 2 or 3 of four.

use std::collections::HashSet;

use api::keyspace::{SHARDS_MAX, shard_of, tag_of};

/// With this many different tags or keys, a complete backup looks like a part once in 4,096 times or less.
const NAMES_ENOUGH: usize = 12;

#[derive(Debug, Default)]
pub(super) struct Completeness {
    files: u16,
    /// The larger numbers of shards under which every key so far is in its file.
    possible: Vec<u16>,
    names: HashSet<Vec<u8>>,
}

/// What the keys show.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Complete,
    /// There are too few keys to decide.
    Unknown,
    /// The keyspace had this many shards.
    PartOf(u16),
}

impl Completeness {
    pub(super) fn of_files(files: u16) -> Completeness {
        let possible = (2..=SHARDS_MAX / files).map(|factor| factor * files).collect();
        Completeness { files, possible, names: HashSet::new() }
    }

    pub(super) fn add(&mut self, key: &[u8]) {
        self.possible.retain(|shards| shard_of(key, *shards) < self.files);
        if !self.possible.is_empty() && self.names.len() < NAMES_ENOUGH {
            self.names.insert(tag_of(key).unwrap_or(key).to_vec());
        }
    }

    pub(super) fn verdict(&self) -> Verdict {
        match self.possible.last() {
            None => Verdict::Complete,
            Some(_) if self.names.len() < NAMES_ENOUGH => Verdict::Unknown,
            Some(shards) => Verdict::PartOf(*shards),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_shards_of_a_keyspace_do_not_pass_for_a_smaller_one() {
        let verdict = |files, shards, keys| {
            let mut found = Completeness::of_files(files);
            let all = (0..).map(|number: u32| number.to_be_bytes());
            all.filter(|key| shard_of(key, shards) < files)
                .take(keys)
                .for_each(|key| found.add(&key));
            found.verdict()
        };
        assert_eq!(
            [verdict(2, 2, 30), verdict(256, 256, 0)],
            [Verdict::Complete, Verdict::Complete]
        );
        assert_eq!(
            [verdict(2, 8, 30), verdict(3, 6, 30)],
            [Verdict::PartOf(8), Verdict::PartOf(6)]
        );
        assert_eq!(verdict(2, 4, NAMES_ENOUGH - 1), Verdict::Unknown);
    }
}
