//! Remembers the revisions of the keyspaces that were dropped, so that a restore under such a name can begin
//! above them. Nothing here is stored, so a restart forgets them.

use std::collections::VecDeque;

use net::etcd::proto::corestonepb::DroppedKeyspace;

/// Their records take at most 24 KiB.
const NAMES_MAX: usize = 256;

/// Oldest first.
#[derive(Debug, Default)]
pub(super) struct Dropped(VecDeque<DroppedKeyspace>);

impl Dropped {
    /// A name keeps its highest revision, because the last keyspace may have been a restore that failed.
    pub fn add(&mut self, name: &str, revision: i64) {
        let earlier = self.0.iter().position(|it| it.name == name).and_then(|at| self.0.remove(at));
        let revision = earlier.map_or(revision, |it| it.revision.max(revision));
        if self.0.len() == NAMES_MAX {
            self.0.pop_front();
        }
        self.0.push_back(DroppedKeyspace { name: name.to_owned(), revision });
    }

    pub fn iter(&self) -> impl Iterator<Item = &DroppedKeyspace> {
        self.0.iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_names_keep_their_highest_revisions() {
        let mut dropped = Dropped::default();
        (0..NAMES_MAX).for_each(|number| dropped.add(&number.to_string(), 9));
        dropped.add("0", 1);
        dropped.add("new", 1);
        let revision = |name| dropped.iter().find(|it| it.name == name).map(|it| it.revision);
        assert_eq!(["0", "1", "2", "new"].map(revision), [Some(9), None, Some(9), Some(1)]);
    }
}
