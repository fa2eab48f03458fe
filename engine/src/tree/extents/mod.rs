//! A B+tree that stores bytes by *address*. Each entry is an *extent*: its key is an address, and its
//! value has the bytes from that address on. Extents can be cut anywhere, so leaves fill exactly.
//!
//! Invariants:
//! - A byte keeps its address, whichever leaf it moves to.
//! - Separators are whole addresses, and no extent crosses one. The branches alone therefore name
//!   the leaves of a range. Only `write` may change the tree, since the general edits break this.
//!
//! Source: `docs/format/versions.md`.

mod peek;
mod write;

use std::cmp::Ordering;
use std::ops::{Deref, Range};

pub(crate) use peek::{LeavesAhead, copy};
pub(crate) use write::{append, preflight_rewrite, rewrite};

use super::read_ahead::AdjacentLeaves;
use super::search::compare_bytes;
use super::{Misses, Tree};
use crate::page::map::{Checksum, PageError, PageMap, PageNumber};
use crate::page::node::{Node, head_of};
use crate::page::store::Store;

/// Consecutive addresses.
pub(crate) type Span = Range<u64>;

/// A page as its parent describes it.
#[derive(Clone, Debug)]
pub(crate) struct Subtree {
    page: PageNumber,
    checksum: Checksum,
    level: u8,
    /// The separators on either side.
    pub(crate) bounds: Span,
}

/// The leaf that a reader used last, and its parent. The next value often begins in the same leaf or
/// in the next.
#[derive(Clone, Debug, Default)]
pub(crate) struct LastLeaf<'s> {
    leaf: Option<(Span, Node<'s>)>,
    parent: Option<(Subtree, Node<'s>)>,
}

impl<'s> LastLeaf<'s> {
    /// Finds the leaf of `address`, without reading it.
    fn find(&mut self, tree: &Tree, store: &'s Store, address: u64) -> Result<Subtree, PageError> {
        if self.parent.as_ref().is_none_or(|(parent, _)| !parent.bounds.contains(&address)) {
            self.parent = parent_of(tree, store, address)?;
        }
        Ok(match &self.parent {
            Some((parent, branch)) => parent.child(*branch, slot_of(*branch, address)),
            None => Subtree::root(tree),
        })
    }
}

impl Subtree {
    fn root(tree: &Tree) -> Subtree {
        let level = tree.height.checked_sub(1).expect("a tree with stored bytes has a root");
        Subtree { page: tree.root, checksum: tree.checksum, level, bounds: 0..u64::MAX }
    }

    fn child(&self, branch: Node<'_>, slot: usize) -> Subtree {
        let bound = |slot| match slot {
            0 => self.bounds.start,
            _ if slot == branch.count() => self.bounds.end,
            _ => address_of(branch.branch_key(slot).inline),
        };
        let (page, checksum) = branch.child(slot);
        Subtree { page, checksum, level: self.level - 1, bounds: bound(slot)..bound(slot + 1) }
    }

    fn read<'s>(&self, store: &'s Store) -> Result<&'s [u8], PageError> {
        store.page(self.page, self.checksum)
    }

    /// Visits the leaves whose bounds overlap `span`, in order. Only branches are read.
    fn visit_leaves<P: Deref<Target = [u8]>>(
        self,
        read: &impl Fn(&Subtree) -> Result<P, PageError>,
        span: &Span,
        visit: &mut impl FnMut(Subtree),
    ) -> Result<(), PageError> {
        if self.level == 0 {
            visit(self);
            return Ok(());
        }
        let page = read(&self)?;
        let branch = Node::new(&page);
        (slot_of(branch, span.start)..branch.count())
            .map(|slot| self.child(branch, slot))
            .take_while(|child| child.bounds.start < span.end)
            .try_for_each(|child| child.visit_leaves(read, span, visit))
    }
}

/// Decodes a key.
#[inline]
pub(crate) fn address_of(key: &[u8]) -> u64 {
    u64::from_be_bytes(key.try_into().expect("an address has eight bytes"))
}

/// The child of a branch in which `address` belongs.
fn slot_of(node: Node<'_>, address: u64) -> usize {
    let (key, prefix) = (address.to_be_bytes(), node.prefix());
    // The heads nearly always decide, and lie in far fewer cache lines than the keys.
    let head = head_of(&key, prefix.len());
    let candidate = match compare_bytes(&key[..prefix.len()], prefix) {
        Ordering::Less => 0,
        Ordering::Equal => node.slots()[1..].partition_point(|slot| Node::head_in(*slot) <= head),
        Ordering::Greater => node.count() - 1,
    };
    (1..candidate + 1)
        .rfind(|slot| address_of(node.branch_key(*slot).inline) <= address)
        .unwrap_or(0)
}

/// Passes on what a leaf has of the beginning of `rest`, and takes that off `rest`.
fn take_from<'p>(leaf: Node<'p>, rest: &mut Span, mut sink: impl FnMut(&'p [u8])) {
    // A leaf has few extents, so a binary search would not pay.
    let (count, start_of) = (leaf.count(), |slot| address_of(leaf.inline_key(slot, true).0));
    for slot in (1..count).take_while(|slot| start_of(*slot) <= rest.start).count()..count {
        let (start, cell) = (start_of(slot), leaf.leaf_cell(slot));
        let end = rest.end.min(start + cell.value.len() as u64);
        if !(start..end).contains(&rest.start) {
            return;
        }
        sink(&cell.value[(rest.start - start) as usize..(end - start) as usize]);
        rest.start = end;
        if end == rest.end {
            return;
        }
    }
}

/// The bytes of `span`, which must all be stored. If they are in several extents, they are joined in
/// `buffer`. All missing leaves are requested at once.
#[inline(never)]
pub(crate) fn read<'s: 'b, 'b>(
    tree: &Tree,
    store: &'s Store,
    span: Span,
    last: &mut LastLeaf<'s>,
    buffer: &'b mut Vec<u8>,
) -> Result<&'b [u8], PageError> {
    let (size, mut rest, mut whole) = ((span.end - span.start) as usize, span, None);
    buffer.clear();
    let mut sink = |part: &'s [u8]| {
        if part.len() == size {
            whole = Some(part);
        } else {
            buffer.reserve(size - buffer.len());
            buffer.extend_from_slice(part);
        }
    };
    let (mut misses, mut address) = (Misses::default(), rest.start);
    if let Some((bounds, leaf)) = last.leaf.as_ref().filter(|it| it.0.contains(&address)) {
        take_from(*leaf, &mut rest, &mut sink);
        address = bounds.end;
    }
    while address < rest.end {
        let found = last.find(tree, store, address)?;
        address = found.bounds.end;
        if let Some(leaf) = misses.note(found.read(store)).map(Node::new) {
            take_from(leaf, &mut rest, &mut sink);
            last.leaf = Some((found.bounds, leaf));
        }
    }
    misses.finish()?;
    assert!(rest.is_empty(), "a packed value is stored in full");
    Ok(whole.unwrap_or(buffer))
}

/// Like [`read`], from a checkpoint that is not open.
pub(crate) fn read_copy(tree: &Tree, map: &dyn PageMap, span: Span) -> Result<Vec<u8>, PageError> {
    let read = |it: &Subtree| map.read_copy(it.page, 1, it.checksum);
    let (mut leaves, mut bytes, mut rest) = (Vec::new(), Vec::new(), span);
    Subtree::root(tree).visit_leaves(&read, &rest, &mut |leaf| leaves.push(leaf))?;
    for leaf in &leaves {
        take_from(Node::new(&read(leaf)?), &mut rest, |part| bytes.extend_from_slice(part));
    }
    assert!(rest.is_empty(), "a packed value is stored in full");
    Ok(bytes)
}

/// Requests the leaves of `span` and returns their number. Fails with a branch that must arrive first.
pub(crate) fn read_ahead(tree: &Tree, store: &Store, span: Span) -> Result<u32, PageError> {
    let (mut adjacent, mut count) = (AdjacentLeaves::default(), 0);
    let visited = store.pager().looking_ahead(|| {
        Subtree::root(tree).visit_leaves(&|it| it.read(store), &span, &mut |leaf| {
            adjacent.add(store, leaf.page);
            count += 1;
        })
    });
    adjacent.request(store);
    visited.map(|()| count)
}

/// All leaves with the same parent as the leaf of `address`. None of them is read.
pub(crate) fn siblings(
    tree: &Tree,
    store: &Store,
    address: u64,
) -> Result<Vec<Subtree>, PageError> {
    Ok(match parent_of(tree, store, address)? {
        Some((parent, branch)) => (0..branch.count()).map(|at| parent.child(branch, at)).collect(),
        None => vec![Subtree::root(tree)],
    })
}

/// The parent of the leaf of `address`, unless that leaf is the root.
fn parent_of<'s>(
    tree: &Tree,
    store: &'s Store,
    address: u64,
) -> Result<Option<(Subtree, Node<'s>)>, PageError> {
    let mut subtree = Subtree::root(tree);
    while 0 < subtree.level {
        let branch = Node::new(subtree.read(store)?);
        if subtree.level == 1 {
            return Ok(Some((subtree, branch)));
        }
        subtree = subtree.child(branch, slot_of(branch, address));
    }
    Ok(None)
}

/// The address after the [`siblings`] of `address`, or after a corrupt branch above them.
pub(crate) fn end_of_siblings(tree: &Tree, store: &Store, address: u64) -> Result<u64, PageError> {
    let mut subtree = Subtree::root(tree);
    while 1 < subtree.level {
        let branch = match subtree.read(store) {
            Err(error) if error.is_corruption() => break,
            page => Node::new(page?),
        };
        subtree = subtree.child(branch, slot_of(branch, address));
    }
    Ok(subtree.bounds.end)
}

/// The parts of `span` that are in none of `holes`, which ascend and do not overlap.
pub(crate) fn subtract(span: Span, holes: &[Span]) -> impl Iterator<Item = Span> {
    let Span { mut start, end } = span;
    let holes = holes[holes.partition_point(|hole| hole.end <= start)..].iter().cloned();
    let holes = holes.take_while(move |hole| hole.start < end).chain(std::iter::once(end..end));
    holes
        .map(move |hole| std::mem::replace(&mut start, hole.end)..hole.start)
        .filter(|part| !part.is_empty())
}

/// Sorts spans and joins the adjacent ones. Panics if two overlap.
pub(crate) fn join(spans: &mut Vec<Span>) {
    spans.sort_unstable_by_key(|span| span.start);
    spans.dedup_by(|next, last| {
        assert!(last.end <= next.start, "a stored byte has one owner");
        let is_adjacent = last.end == next.start;
        if is_adjacent {
            last.end = next.end;
        }
        is_adjacent
    });
}
