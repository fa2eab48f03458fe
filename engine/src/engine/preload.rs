//! Fetches the pages that opening a checkpoint reads, so that a running member can switch to the
//! checkpoint without waiting for the disk.
//!
//! These are the freelist, the roots, and the records of alarms, users, members, keyspaces and
//! leases. Pages whose numbers are known are fetched together. A trial opening then proves that none
//! is missing.
//!
//! Invariants:
//! - The store is not changed.
//! - The pages stay pinned until the store is reopened, so repeated calls must succeed however
//!   little memory there is.

use std::rc::Rc;

use super::fences::FENCE_PREFIX;
use super::{Engine, OpenError};
use crate::page::map::{Checksum, PageError, PageMap, PageNumber};
use crate::page::meta::Meta;
use crate::page::node::Node;
use crate::page::pager::OnMiss;
use crate::page::request_freelist;

/// The first byte of the system tree's entries that attach keys to leases. There may be one for
/// every key, and opening reads none of them.
const ATTACHMENT_PREFIX: u8 = b'K';

impl Engine {
    /// Succeeds if the checkpoint `meta` can be opened, and its members and leases read, from memory.
    ///
    /// # Errors
    /// As for [`Engine::reopen`]. If a page is only being fetched, call this again later.
    pub fn preload(&mut self, meta: &Meta) -> Result<(), OpenError> {
        self.store_mut().pager_mut().lend(|pager| {
            pager.with(OnMiss::FetchAndPin, || {
                request_all(pager, meta)?;
                let trial = Engine::open(Box::new(Rc::clone(pager)), meta)?;
                trial.members()?;
                trial.removed_ids()?;
                trial.leases()?;
                Ok(())
            })
        })
    }
}

/// Requests all pages that opening is likely to read, and fails if one is not in memory yet. Corrupt
/// pages are left for the trial to find, since it may not need them.
fn request_all(map: &dyn PageMap, meta: &Meta) -> Result<(), PageError> {
    let mut missing = None;
    let mut read = |page, checksum| {
        let note =
            |error: &PageError| missing = missing.or((!error.is_corruption()).then_some(*error));
        map.pages(page, 1, checksum).inspect_err(note).ok()
    };
    request_freelist(meta, &mut read);
    for tree in meta.roots().filter(|tree| 0 < tree.height) {
        read(tree.root, tree.checksum);
    }
    let [_, _, system, ..] = meta.trees;
    if 0 < system.height {
        request_records(system.root, system.checksum, [None, None], &mut read);
    }
    missing.map_or(Ok(()), Err)
}

/// Reads a subtree of the system tree, except for the parts that hold only attachments or fences. `bounds` are
/// the first bytes of the separators on either side of it.
fn request_records<'m>(
    page: PageNumber,
    checksum: Checksum,
    bounds: [Option<u8>; 2],
    read: &mut impl FnMut(PageNumber, Checksum) -> Option<&'m [u8]>,
) {
    if bounds == [Some(ATTACHMENT_PREFIX); 2] || bounds == [Some(FENCE_PREFIX); 2] {
        return;
    }
    let Some(node) = read(page, checksum).map(Node::new).filter(|node| 0 < node.level()) else {
        return;
    };
    let bound = |slot: usize| match slot {
        0 => bounds[0],
        _ if slot == node.count() => bounds[1],
        _ => node.branch_key(slot).inline.first().copied(),
    };
    for slot in 0..node.count() {
        let (child, checksum) = node.child(slot);
        request_records(child, checksum, [bound(slot), bound(slot + 1)], read);
    }
}
