//! Traverses a tree past its corrupt pages, and reports the key ranges that those pages held.

use crate::page::layout::RunRef;
use crate::page::map::{Checksum, PageError, PageMap, PageNumber};
use crate::page::meta::Tree;
use crate::page::node::{Node, StoredKey, Summary};

/// A range of keys in which entries of a tree are lost.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gap {
    /// No lost key is below this one.
    pub start: Vec<u8>,
    /// Every lost key is below this one; `None` is no bound.
    pub end: Option<Vec<u8>>,
    /// How many are lost.
    pub count: u64,
    /// The page that could not be used.
    pub cause: PageError,
}

impl Gap {
    pub(super) fn of_key(key: &[u8], cause: PageError) -> Gap {
        Gap { start: key.to_vec(), end: Some([key, &[0]].concat()), count: 1, cause }
    }

    /// Whether `start` is the only key in the range.
    pub fn is_one_key(&self) -> bool {
        self.end.as_ref().and_then(|end| end.strip_prefix(&self.start[..])) == Some(&[0])
    }

    /// Whether the range shares a key with `[start, end)`.
    pub(super) fn overlaps(&self, start: &[u8], end: Option<&[u8]>) -> bool {
        end.is_none_or(|end| &self.start[..] < end)
            && self.end.as_deref().is_none_or(|own_end| start < own_end)
    }
}

/// Where an entry can be read again.
#[derive(Clone, Copy, Debug)]
pub(super) struct CellLocation {
    pub page: PageNumber,
    pub checksum: Checksum,
    pub slot: usize,
}

/// Receives the key, value and location of an entry.
type Visit<'v> = dyn FnMut(&[u8], &[u8], CellLocation) + 'v;

/// Visits the readable entries of `tree` in key order and returns the gaps. `count` says how many of
/// the entries below a page matter; where none does, a corrupt page leaves no gap.
pub(super) fn walk(
    source: &dyn PageMap,
    tree: &Tree,
    count: fn(Summary) -> u64,
    visit: &mut Visit<'_>,
) -> Vec<Gap> {
    let mut walk = Walk { source, count, visit, gaps: Vec::new() };
    if 0 < tree.height {
        let sums = Summary { entries: tree.entries, weight: tree.weight, visit: tree.visit };
        walk.subtree((tree.root, tree.checksum), sums, &[], None);
    }
    walk.gaps
}

/// The bytes of an overflow run.
pub(super) fn read_run(source: &dyn PageMap, run: &RunRef) -> Result<Vec<u8>, PageError> {
    let mut bytes = source.read_copy(run.first(), run.pages(), run.checksum())?;
    bytes.truncate(run.size_bytes());
    Ok(bytes)
}

struct Walk<'a, 'v> {
    source: &'a dyn PageMap,
    count: fn(Summary) -> u64,
    visit: &'a mut Visit<'v>,
    gaps: Vec<Gap>,
}

impl Walk<'_, '_> {
    /// Walks the page whose keys lie in `[start, end)`.
    fn subtree(
        &mut self,
        (page, checksum): (PageNumber, Checksum),
        sums: Summary,
        start: &[u8],
        end: Option<&[u8]>,
    ) {
        let bytes = match self.source.read_copy(page, 1, checksum) {
            Ok(bytes) => bytes,
            Err(cause) => return self.lose(start, end, sums, cause),
        };
        let node = Node::new(&bytes);
        for slot in 0..node.count() {
            if node.level() == 0 {
                let cell = node.leaf_cell(slot);
                match self.full_key(cell.key) {
                    Ok(key) => {
                        (self.visit)(&key, cell.value, CellLocation { page, checksum, slot })
                    }
                    Err(cause) => {
                        let prefix = cell.key.inline;
                        self.lose(prefix, prefix_end(prefix).as_deref(), cell.summary(), cause);
                    }
                }
                continue;
            }
            // Where a long separator is lost, the prefix in the page gives a wider bound.
            let cell = node.branch_cell(slot);
            let from = self.full_key(cell.key).unwrap_or_else(|_| cell.key.inline.to_vec());
            let next = (slot + 1 < node.count()).then(|| node.branch_key(slot + 1));
            let to =
                next.and_then(|key| self.full_key(key).ok().or_else(|| prefix_end(key.inline)));
            let child = (cell.child, cell.checksum);
            self.subtree(child, cell.summary, start.max(&from), to.as_deref().or(end));
        }
    }

    fn full_key(&self, key: StoredKey<'_>) -> Result<Vec<u8>, PageError> {
        key.run.map_or_else(|| Ok(key.inline.to_vec()), |run| read_run(self.source, &run))
    }

    fn lose(&mut self, start: &[u8], end: Option<&[u8]>, sums: Summary, cause: PageError) {
        let count = (self.count)(sums);
        if 0 < count {
            let (start, end) = (start.to_vec(), end.map(<[u8]>::to_vec));
            self.gaps.push(Gap { start, end, count, cause });
        }
    }
}

/// The first key after all that begin with `prefix`; `None` if there is none.
fn prefix_end(prefix: &[u8]) -> Option<Vec<u8>> {
    Some(api::prefix_end(prefix)).filter(|end| *end != [0])
}
