//! A copy-on-write B+tree with byte-string keys.
//!
//! Every branch page stores a [`Summary`] of each child's subtree, which includes the number of
//! entries. A range can therefore be counted in logarithmic time. Each entry has two attributes
//! that the summaries also cover:
//! - Its *weight* is 0 or 1. A sum of weights is a count that leaves out entries such as
//!   tombstones.
//! - Its *visit* flag means that it needs cleanup when removed. Bulk removal reads the leaves that
//!   hold such entries, and can free other leaves without reading them.
//!
//! A [`Tree`] is a small value, and every operation takes the [`Store`] that holds its pages. If a
//! modifying operation returns `PageError`, the tree and the store may be partly modified and must
//! be reopened from their checkpoint. A caller can find the corruption before modifying anything
//! with [`Tree::preflight`], which reads every page that a change may need.
//!
//! `search` finds entries. `change`, [`append`], [`cut`] and [`trim`] modify pages, and `regroup`
//! splits and merges pages that are too full or too empty.

pub mod append;
mod change;
pub mod cursor;
pub mod cut;
pub(crate) mod extents;
pub(crate) mod prefetch;
mod preflight;
pub mod read_ahead;
mod regroup;
pub(crate) mod scrub;
mod search;
pub mod trim;
pub mod verify;

pub(crate) use append::Edge;
use cursor::Cursor;
pub use prefetch::PREFETCH_KEYS_MAX;
pub(crate) use prefetch::PathHint;
pub(crate) use preflight::Misses;
pub use search::Location;
pub use trim::Trimmed;

use crate::page::map::{Checksum, PageNumber};
pub use crate::page::meta::Tree;
pub use crate::page::node::{EntryFlags, Summary};
use crate::page::store::Store;

impl Tree {
    /// A tree without entries.
    pub const EMPTY: Tree = Tree {
        root: PageNumber(0),
        checksum: Checksum(0),
        height: 0,
        visit: false,
        entries: 0,
        weight: 0,
    };

    /// The totals of all entries.
    fn summary(&self) -> Summary {
        Summary { entries: self.entries, weight: self.weight, visit: self.visit }
    }

    /// Creates a cursor that is not positioned yet.
    pub fn cursor<'s>(&self, store: &'s Store) -> Cursor<'s> {
        Cursor::new(store, *self)
    }
}
