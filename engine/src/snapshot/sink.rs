//! The receiving side of a snapshot, which fetches a checkpoint (the *target*). Walks the target's
//! B+trees, lists the pages that the receiver lacks, and validates them as they arrive.
//!
//! The walk skips subtrees that the target shares with a complete checkpoint on the receiver's
//! disk. Comparing a subtree's root is enough, because written pages never change and replicas have
//! identical pages.
//!
//! Invariants:
//! - A page is accepted only if it matches the checksum in its *link*, the reference to it from its
//!   parent page.
//! - The walk is complete only when the receiver has every page of the target.
//! - If a newer checkpoint becomes the target, the pages received so far are kept and are not
//!   fetched again.

use std::collections::{BTreeMap, VecDeque};

use super::RunRequest;
use super::link::{Link, PageRole, roots};
use crate::page::limits::RUN_PAGES_MAX;
use crate::page::map::{PAGE_SIZE_BYTES, PageMap, PageNumber, checksum};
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

/// A run in the staging file.
#[derive(Debug)]
struct StagedRun {
    request: RunRequest,
    children: Box<[Link]>,
}

/// Tracks which pages of a target checkpoint the receiver has, and which it lacks.
#[derive(Debug, Default)]
pub struct Sink {
    target: Option<Target>,
    /// The runs in the staging file, by first page.
    staged: BTreeMap<u64, StagedRun>,
    /// Links still to examine, the next one last. Children are pushed in reverse, so that adjacent
    /// pages are requested, read and written in file order.
    ///
    /// The walk is depth-first, so the stack is bounded by a multiple of the trees' height.
    stack: Vec<Link>,
    /// Missing runs that have not been requested yet.
    missing: VecDeque<Link>,
    /// Requested runs, by first page.
    requested: BTreeMap<u64, Link>,
    /// The staged runs that the target refers to, as first page and count.
    reached: Vec<(u64, u64)>,
    reached_pages: u64,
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
    /// complete.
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
        self.missing.clear();
        self.requested.clear();
        self.reached.clear();
        self.reached_pages = 0;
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

    /// Examines up to `pages_max` links. Returns false if there is nothing more to examine for now,
    /// because no links are left or enough runs are waiting to be requested.
    ///
    /// # Errors
    /// A local page does not fit its role, or the target refers to a page more than once.
    pub fn walk<M: PageMap>(&mut self, local: &M, pages_max: usize) -> Result<bool, SinkError> {
        let Some(target) = &self.target else { return Ok(false) };
        for _ in 0..pages_max {
            if MISSING_MAX <= self.missing.len() {
                return Ok(false);
            }
            let Some(link) = self.stack.pop() else { return Ok(false) };
            let request = link.request;
            let staged =
                self.staged.get(&request.first.0).filter(|staged| staged.request == request);
            if let Some(staged) = staged {
                self.stack.extend(staged.children.iter().rev());
                self.reached.push((request.first.0, u64::from(request.count)));
                self.reached_pages += u64::from(request.count);
                if target.meta.page_count < self.reached_pages {
                    return Err(SinkError::InvalidPage(request.first));
                }
                continue;
            }
            match local_children(local, &link, target)? {
                Some(children) => self.stack.extend(children.into_iter().rev()),
                None => self.missing.push_back(link),
            }
        }
        Ok(!self.stack.is_empty() && self.missing.len() < MISSING_MAX)
    }

    /// Appends missing runs to `out`, up to `pages_max` pages and `runs_max` runs, and returns the
    /// number of pages. The first run may exceed `pages_max`. Each run is returned once.
    pub fn take_requests(
        &mut self,
        pages_max: u32,
        runs_max: usize,
        out: &mut Vec<RunRequest>,
    ) -> u32 {
        let mut pages = 0;
        while let Some(link) = self.missing.front() {
            let count = link.request.count;
            if runs_max <= out.len() || (0 < pages && pages_max < pages + count) {
                break;
            }
            let link = self.missing.pop_front().expect("just looked at");
            pages += count;
            out.push(link.request);
            self.requested.insert(link.request.first.0, link);
        }
        pages
    }

    /// Whether the run at `first` was requested and has not arrived.
    pub fn is_requested(&self, first: PageNumber) -> bool {
        self.requested.contains_key(&first.0)
    }

    /// Accepts a requested run. The caller must write it to the staging file.
    ///
    /// # Errors
    /// The bytes are not the requested run. Nothing changes, and the run is not requested again
    /// automatically.
    pub fn receive(&mut self, first: PageNumber, bytes: &[u8]) -> Result<(), SinkError> {
        let (Some(target), Some(link)) = (&self.target, self.requested.get(&first.0).copied())
        else {
            return Err(SinkError::InvalidPage(first));
        };
        let size_bytes = link.request.count as usize * PAGE_SIZE_BYTES;
        if bytes.len() != size_bytes || checksum(bytes) != link.request.checksum {
            return Err(SinkError::ChecksumMismatch(first));
        }
        let children = link
            .children(bytes, target.meta.page_count)
            .map_err(|_| SinkError::InvalidPage(first))?;
        self.requested.remove(&first.0);
        self.displace(link.request);
        self.staged.insert(first.0, StagedRun { request: link.request, children: children.into() });
        // The walk revisits the link, finds it staged and follows its children.
        self.stack.push(link);
        Ok(())
    }

    /// Forgets the staged runs that a new run overwrites.
    fn displace(&mut self, request: RunRequest) {
        let (first, end) = (request.first.0, request.first.0 + u64::from(request.count));
        let from = first.saturating_sub(u64::from(RUN_PAGES_MAX));
        let overlaps =
            |staged: &StagedRun| first < staged.request.first.0 + u64::from(staged.request.count);
        let gone: Vec<u64> = self
            .staged
            .range(from..end)
            .filter(|(_, staged)| overlaps(staged))
            .map(|(page, _)| *page)
            .collect();
        for page in gone {
            self.staged.remove(&page);
        }
    }

    /// Whether the receiver has every page of the target.
    pub fn is_complete(&self) -> bool {
        let waits =
            !self.stack.is_empty() || !self.missing.is_empty() || !self.requested.is_empty();
        self.target.is_some() && !waits
    }

    /// The staged runs that belong to the target, ascending, with adjacent ones merged.
    ///
    /// # Errors
    /// Two parents refer to the same page, so the checkpoint is invalid.
    pub fn runs(&mut self) -> Result<Vec<(u64, u64)>, SinkError> {
        assert!(self.is_complete());
        self.reached.sort_unstable();
        let mut runs: Vec<(u64, u64)> = Vec::new();
        for (first, count) in self.reached.iter().copied() {
            match runs.last_mut() {
                Some((last, pages)) if first < *last + *pages => {
                    return Err(SinkError::InvalidPage(PageNumber(first)));
                }
                Some((last, pages)) if first == *last + *pages => *pages += count,
                _ => runs.push((first, count)),
            }
        }
        Ok(runs)
    }

    /// The number of runs in the staging file, including those of earlier targets.
    pub fn staged_count(&self) -> usize {
        self.staged.len()
    }
}

/// Looks for a page in the local page file. Returns `None` if it is missing, and otherwise the
/// links that still need examining, which are none if its whole subtree is present.
fn local_children<M: PageMap>(
    local: &M,
    link: &Link,
    target: &Target,
) -> Result<Option<Vec<Link>>, SinkError> {
    let RunRequest { first, count, checksum: expected } = link.request;
    if target.local_interval == 0 {
        return Ok(None);
    }
    let Ok(bytes) = local.read_copy(first, count, expected) else { return Ok(None) };
    let is_old = |birth: u64| birth <= target.local_interval;
    if link.role == PageRole::Run || link.birth(&bytes).is_some_and(is_old) {
        return Ok(Some(Vec::new()));
    }
    // The page is from a checkpoint that was never completed here, so its children may be missing.
    let children = link.children(&bytes, target.meta.page_count);
    children.map(Some).map_err(|_| SinkError::InvalidPage(first))
}

/// The walk pauses when this many runs are waiting to be requested.
const MISSING_MAX: usize = 1024;
