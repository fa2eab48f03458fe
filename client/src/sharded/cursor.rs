//! [`Cursor`], a position in the history of a sharded keyspace, and its text form.
//!
//! Each shard counts its own revisions, so a position has one revision per shard.

use std::fmt;
use std::ops::Deref;
use std::str::FromStr;

use api::keyspace::SHARDS_MAX;

use crate::error::{Error, invalid_argument};
use crate::response::ResponseHeader;

/// A position in the history of a sharded keyspace: one revision for each shard.
///
/// A revision of 0 means that the cursor has no position in that shard, because the request that
/// returned it did not involve the shard. The text form lists the revisions in the order of the
/// shards, separated by commas.
///
/// A range, a listing and a deletion of a range return a cursor. Pass it to
/// [`range_at`](crate::ShardedClient::range_at) or [`list_at`](crate::ShardedClient::list_at) to read
/// the next page at the same revisions, to [`watch_after`](crate::ShardedClient::watch_after) to get
/// the later changes, or to [`compact`](crate::ShardedClient::compact) to discard the earlier history.
///
/// ```
/// use corestone_client::Cursor;
///
/// let cursor: Cursor = "12,7,31".parse().unwrap();
/// assert_eq!(cursor.revisions(), [12, 7, 31]);
/// assert_eq!(cursor.to_string(), "12,7,31");
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Cursor {
    revisions: Vec<i64>,
}

/// The text is not that of a [`Cursor`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a cursor has one revision for each shard, separated by commas, such as 12,7,31")]
#[non_exhaustive]
pub struct InvalidCursor;

/// The combined responses of several shards. It dereferences to its body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Merged<T> {
    /// The cluster and one of the members that responded. The revision and the term are 0 unless
    /// only one shard was involved.
    pub header: ResponseHeader,
    /// The revision at which each shard executed its part of the request.
    pub cursor: Cursor,
    /// The combined result.
    pub body: T,
}

impl Cursor {
    /// A cursor without a position in any of `shard_count` shards.
    pub fn new(shard_count: u16) -> Cursor {
        Cursor { revisions: vec![0; usize::from(shard_count)] }
    }

    /// The revision of each shard.
    pub fn revisions(&self) -> &[i64] {
        &self.revisions
    }

    /// The revision of one shard.
    ///
    /// # Panics
    /// If the cursor has no such shard.
    pub fn revision(&self, shard: u16) -> i64 {
        self.revisions[usize::from(shard)]
    }

    /// Sets the revision of one shard.
    ///
    /// # Panics
    /// If the cursor has no such shard, or `revision` is negative.
    pub fn set(&mut self, shard: u16, revision: i64) {
        assert!(0 <= revision);
        self.revisions[usize::from(shard)] = revision;
    }

    /// Moves forward to a revision that a server reported.
    pub(super) fn advance(&mut self, shard: u16, revision: i64) {
        self.set(shard, revision.max(self.revision(shard)));
    }

    /// Refuses the cursor of a keyspace with another number of shards.
    pub(super) fn check(&self, shard_count: u16) -> Result<(), Error> {
        if self.revisions.len() == usize::from(shard_count) {
            return Ok(());
        }
        Err(invalid_argument(format!(
            "the keyspace has {shard_count} shards, so a cursor needs {shard_count} revisions, \
             separated by commas; this one has {}",
            self.revisions.len()
        )))
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let revisions: Vec<String> = self.revisions.iter().map(i64::to_string).collect();
        f.write_str(&revisions.join(","))
    }
}

impl FromStr for Cursor {
    type Err = InvalidCursor;

    fn from_str(text: &str) -> Result<Cursor, InvalidCursor> {
        let parse = |word: &str| word.parse().ok().filter(|revision| 0 <= *revision);
        // Anything beyond the last shard stays in the last word, which is then not a number.
        let revisions: Option<_> = text.splitn(usize::from(SHARDS_MAX), ',').map(parse).collect();
        revisions.map(|revisions| Cursor { revisions }).ok_or(InvalidCursor)
    }
}

impl<T> Deref for Merged<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.body
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lists_of_revisions_are_cursors() {
        let longest = Cursor::new(SHARDS_MAX);
        assert_eq!(longest.to_string().parse(), Ok(longest.clone()));
        for text in ["", "1,", ",1", "1,-2", "1, 2", "a", &format!("{longest},0")] {
            assert_eq!(text.parse::<Cursor>(), Err(InvalidCursor), "{text}");
        }
    }
}
