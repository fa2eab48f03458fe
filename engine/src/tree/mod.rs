//! A copy-on-write B+tree with byte-string keys.
//!
//! Every branch stores the totals of each child's entries (a [`Summary`]), so a range can be
//! counted in logarithmic time. An entry has a *weight* of 0 or 1, which lets a count leave out
//! entries such as tombstones. Bulk removal frees whole leaves without reading them, so an entry
//! that needs cleanup carries a *visit* flag, which forces the read.
//!
//! A [`Tree`] is a small value, and every operation takes the [`Store`] that holds its pages. If a
//! modifying operation returns `Corruption`, the tree and the store may be partly modified and must
//! be reopened from their checkpoint. To avoid that, [`Tree::preflight`] reads in advance every
//! page that a change may need.
//!
//! `search` finds entries. `change`, [`append`], [`cut`] and [`trim`] modify pages, and `regroup`
//! splits and merges pages that are too full or too empty.

pub mod append;
mod change;
pub mod cursor;
pub mod cut;
pub(crate) mod prefetch;
mod regroup;
pub(crate) mod scrub;
mod search;
pub mod trim;
pub mod verify;

pub(crate) use append::Edge;
use cursor::Cursor;
pub use prefetch::PREFETCH_KEYS_MAX;
pub(crate) use prefetch::PathHint;
pub(crate) use scrub::ScrubBatch;
pub use search::Location;
pub use trim::Trimmed;

use crate::page::map::{Checksum, PageMap, PageNumber};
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
    pub fn cursor<'s, M: PageMap>(&self, store: &'s Store<M>) -> Cursor<'s, M> {
        Cursor::new(store, *self)
    }
}
