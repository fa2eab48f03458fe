//! The receiving side of a snapshot, which fetches a checkpoint (the *target*). Walks the target's
//! B+trees, lists the pages that the receiver lacks, and validates them as they arrive.
//!
//! The walk skips subtrees that the target shares with a complete checkpoint on the receiver's
//! disk. Comparing a subtree's root is enough, because written pages never change and replicas have
//! identical pages. The sink does no I/O: its caller performs the *lookups* in the local page file,
//! and the requests to the sender.
//!
//! Invariants:
//! - A page is accepted only if it matches the checksum in its *link*, the reference to it from its
//!   parent page.
//! - The walk is complete only when the receiver has every page of the target.
//! - If a newer checkpoint becomes the target, the pages received so far are kept and are not
//!   fetched again. Pages that were found locally are not looked up again either.

use std::collections::{BTreeMap, VecDeque};

use super::RunRequest;
use super::inventory::Inventory;
use super::link::{Link, PageRole, roots};
use crate::page::map::PageNumber;
use crate::page::meta::{Meta, check_meta};

/// Why received snapshot data was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SinkError {
    /// The meta page is invalid or belongs to another group.
    #[error("the snapshot has no valid meta page for this group")]
    Meta,
    /// A page does not match the checksum in its parent.
    #[error("snapshot page {} does not match its checksum", .0.0)]
    ChecksumMismatch(PageNumber),
    /// A page was not requested, does not fit its role, or has two parents.
    #[error("snapshot page {} is invalid or unexpected", .0.0)]
    InvalidPage(PageNumber),
}

/// Tracks which pages of a target checkpoint the receiver has, and which it lacks.
#[derive(Debug, Default)]
pub struct Sink {
    target: Option<Target>,
    inventory: Inventory,
    /// Links still to examine, the next one last. Children are pushed in reverse, so that adjacent
    /// pages are requested, read and written in file order.
    ///
    /// The walk is depth-first, so the stack is bounded by a multiple of the trees' height.
    stack: Vec<Link>,
    /// Runs that the local page file may have.
    lookups: Wanted,
    /// Runs that the sender must supply.
    requests: Wanted,
}

/// Links whose pages the caller is to get.
#[derive(Debug, Default)]
struct Wanted {
    queued: VecDeque<Link>,
    /// Those that the caller has taken, by first page.
    taken: BTreeMap<u64, Link>,
}

impl Wanted {
    fn is_empty(&self) -> bool {
        self.queued.is_empty() && self.taken.is_empty()
    }

    fn take(&mut self, pages_max: u32) -> Vec<RunRequest> {
        let (mut runs, mut pages) = (Vec::new(), 0);
        while let Some(&link) = self.queued.front() {
            pages += link.request.count;
            if !runs.is_empty() && pages_max < pages {
                break;
            }
            self.queued.pop_front();
            runs.push(link.request);
            self.taken.insert(link.request.first.0, link);
        }
        runs
    }
}

#[derive(Debug)]
struct Target {
    meta: Meta,
    page: Vec<u8>,
    /// The interval of the newest complete checkpoint in the receiver's page file; 0 if there is
    /// none.
    local_interval: u64,
}

impl Sink {
    /// Begins the walk of the checkpoint with meta page `page`. The receiver's page file must be
    /// complete up to `local_interval` (0 ignores the file), and must not change until the walk is
    /// complete. If it has changed since an earlier walk, call [`Sink::forget_local`].
    ///
    /// # Errors
    /// [`SinkError::Meta`]. The previous target is kept.
    pub fn set_target(
        &mut self,
        page: &[u8],
        group: u64,
        local_interval: u64,
    ) -> Result<(), SinkError> {
        let meta = (0..2).find_map(|slot| check_meta(page, slot));
        let meta = meta.filter(|meta| meta.group == group).ok_or(SinkError::Meta)?;
        let stack = roots(&meta).map_err(|_| SinkError::Meta)?;
        self.stack = stack;
        (self.lookups, self.requests) = Default::default();
        self.inventory.forget_reached();
        self.target = Some(Target { meta, page: page.to_vec(), local_interval });
        Ok(())
    }

    /// The target checkpoint.
    pub fn meta(&self) -> Option<&Meta> {
        self.target.as_ref().map(|target| &target.meta)
    }

    /// The encoded meta page of the target.
    pub fn meta_page(&self) -> Option<&[u8]> {
        self.target.as_ref().map(|target| target.page.as_slice())
    }

    /// Examines up to `links_max` links.
    ///
    /// # Errors
    /// The target refers to a page more than once, or to one beyond its end.
    pub fn walk(&mut self, links_max: usize) -> Result<(), SinkError> {
        let Some(target) = &self.target else { return Ok(()) };
        for _ in 0..links_max {
            if !self.can_walk() {
                break;
            }
            let link = self.stack.pop().expect("checked above");
            let request = link.request;
            if self.inventory.is_staged(request) {
                if !link.is_within(target.meta.page_count) || !self.inventory.reach(request) {
                    return Err(SinkError::InvalidPage(request.first));
                }
                self.stack.extend(self.inventory.children(request.first).rev());
            } else if target.local_interval == 0 {
                self.requests.queued.push_back(link);
            } else if !self.inventory.is_local(request) {
                self.lookups.queued.push_back(link);
            }
        }
        Ok(())
    }

    /// Whether links are left to examine, and not too many runs are waiting to be taken.
    pub fn can_walk(&self) -> bool {
        !self.stack.is_empty()
            && self.lookups.queued.len() + self.requests.queued.len() < QUEUED_MAX
    }

    /// Takes runs to look for in the local page file, up to `pages_max` pages. The first run may
    /// exceed that. Each run is returned once.
    pub fn take_lookups(&mut self, pages_max: u32) -> Vec<RunRequest> {
        self.lookups.take(pages_max)
    }

    /// Records the result of a lookup: the run's content, which the caller has verified, or `None`
    /// if the local page file lacks it.
    ///
    /// # Errors
    /// The local page does not fit its role, or the target refers to it more than once.
    pub fn on_lookup(&mut self, run: RunRequest, bytes: Option<&[u8]>) -> Result<(), SinkError> {
        let invalid = SinkError::InvalidPage(run.first);
        let link = self.lookups.taken.remove(&run.first.0).filter(|link| link.request == run);
        let (Some(target), Some(link)) = (&self.target, link) else { return Err(invalid) };
        let Some(bytes) = bytes else {
            self.requests.queued.push_back(link);
            return Ok(());
        };
        let is_old = |birth: u64| birth <= target.local_interval;
        if link.role == PageRole::Run || link.birth(bytes).is_some_and(is_old) {
            self.inventory.add_local(run);
            return Ok(());
        }
        // The page is from a checkpoint that was never completed here, so its children may be missing.
        let children = link.children(bytes, target.meta.page_count).map_err(|_| invalid)?;
        self.stack.extend(children.into_iter().rev());
        Ok(())
    }

    /// Forgets the results of all lookups, because the local page file may have changed.
    pub fn forget_local(&mut self) {
        self.inventory.forget_local();
    }

    /// As [`Sink::take_lookups`], for the runs to request from the sender.
    pub fn take_requests(&mut self, pages_max: u32) -> Vec<RunRequest> {
        self.requests.take(pages_max)
    }

    /// Whether the run at `first` was requested and has not arrived.
    pub fn is_requested(&self, first: PageNumber) -> bool {
        self.requests.taken.contains_key(&first.0)
    }

    /// Accepts a requested run. The caller must write it to the staging file.
    ///
    /// # Errors
    /// The bytes are not the requested run. Nothing changes, and the run is not requested again
    /// automatically.
    pub fn receive(&mut self, first: PageNumber, bytes: &[u8]) -> Result<(), SinkError> {
        let (Some(target), Some(&link)) = (&self.target, self.requests.taken.get(&first.0)) else {
            return Err(SinkError::InvalidPage(first));
        };
        if !link.request.matches(bytes) {
            return Err(SinkError::ChecksumMismatch(first));
        }
        let children = link
            .children(bytes, target.meta.page_count)
            .map_err(|_| SinkError::InvalidPage(first))?;
        self.requests.taken.remove(&first.0);
        self.inventory.add_staged(link.request, &children);
        // The walk revisits the link, finds it staged and follows its children.
        self.stack.push(link);
        Ok(())
    }

    /// Whether the receiver has every page of the target.
    pub fn is_complete(&self) -> bool {
        let waits = !self.stack.is_empty() || !self.lookups.is_empty() || !self.requests.is_empty();
        self.target.is_some() && !waits
    }

    /// The staged runs that belong to the target, ascending, with adjacent ones merged.
    pub fn runs(&self) -> Vec<(u64, u64)> {
        assert!(self.is_complete());
        self.inventory.reached_runs()
    }

    /// Forgets the target and all pages. [`Sink::free_some`] returns the memory.
    pub fn clear(&mut self) {
        let mut inventory = std::mem::take(&mut self.inventory);
        inventory.clear();
        *self = Sink { inventory, ..Sink::default() };
    }

    /// Frees some of the memory that [`Sink::clear`] has left. Returns true if there is more.
    #[inline]
    pub fn free_some(&mut self) -> bool {
        self.inventory.has_retired() && {
            self.inventory.free_some();
            self.inventory.has_retired()
        }
    }

    /// The memory that grows with the store.
    pub fn size_bytes(&self) -> u64 {
        (self.inventory.size_bytes() + self.stack.capacity() * size_of::<Link>()) as u64
    }
}

/// The walk pauses when this many runs are waiting to be looked up or requested.
const QUEUED_MAX: usize = 1024;
