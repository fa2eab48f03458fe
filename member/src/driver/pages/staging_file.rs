//! The staging file: temporary storage for B+tree pages received from a peer, either as a Raft
//! snapshot or as replacements for corrupt pages.
//!
//! The store's own file (the page file) keeps serving reads during the download. An *install* then
//! copies the received pages into the page file, or replaces the page file with the staging file.
//!
//! Invariants:
//! - Each page is staged at the offset that it will have in the page file.
//! - An install never modifies the received pages, so it can be repeated after a crash at any
//!   point.
//! - If a page is missing from the staging file, the install fails instead of copying zeros.
//! - The staging file is deleted only when the server's state machine requests it, or at startup
//!   when no install needs it.
//! - If the disk fills up during a snapshot download, the download fails and the process keeps
//!   running.
//! - Downloads and installs drop their pages from the page cache as they go.
//!
//! Source: docs/format/staging-file.md.

use std::fs::{File, OpenOptions};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use engine::page::map::PAGE_SIZE_BYTES;
use engine::snapshot::manifest::Manifest;
use engine::wal::record::Install;
use rustix::fs::{Advice, FallocateFlags, SeekFrom, fadvise, fallocate, fstatvfs, seek};
use rustix::io::Errno;

use super::page_cache::drop_cached;
use super::space_reserve::{SpaceReserve, retry_if_full};
use super::write_back::DropBehind;
use crate::base::descriptors::with_descriptor;
use crate::base::error::{Fault, is_disk_full};
use crate::files::data_directory::sync_directory;
use crate::files::presence;

/// The staging file of one page file. It may not exist on disk.
#[derive(Debug)]
pub struct StagingFile {
    pages_path: PathBuf,
    path: PathBuf,
    file: Option<File>,
    write_back: DropBehind,
    /// The file's directory entry has been synced.
    is_name_synced: bool,
    /// A reusable buffer for copying.
    chunk: Vec<u8>,
    /// The space reserve, for writes that must not fail.
    reserve: Option<Arc<SpaceReserve>>,
    /// A write or a space check found the disk full, so the file's contents cannot be installed.
    is_out_of_space: bool,
}

/// How the received pages were installed. In both cases they are durable.
#[derive(Debug)]
pub enum InstallOutcome {
    /// They were copied into the page file.
    Copied {
        /// The page number after the last copied page. The page file is at least this long.
        end: u64,
    },
    /// The staging file, including its meta page, replaced the page file.
    Renamed(File),
}

/// The contents of the staging file that an install uses.
#[derive(Clone, Copy, Debug)]
pub struct StagedPages<'a> {
    /// The received runs of pages as `(first, count)`, in ascending order.
    pub runs: &'a [(u64, u64)],
    /// The snapshot's total page count, if the staging file holds its meta page and directory.
    pub snapshot_pages: Option<u64>,
}

impl StagingFile {
    /// Returns the staging file for `pages_path`, without touching the disk.
    pub fn for_page_file(pages_path: &Path) -> StagingFile {
        let mut path = pages_path.as_os_str().to_owned();
        path.push(STAGING_SUFFIX);
        StagingFile {
            pages_path: pages_path.to_path_buf(),
            path: path.into(),
            file: None,
            write_back: DropBehind::default(),
            is_name_synced: false,
            chunk: Vec::new(),
            reserve: None,
            is_out_of_space: false,
        }
    }

    /// Sets the space reserve.
    pub fn with_reserve(self, reserve: Option<Arc<SpaceReserve>>) -> StagingFile {
        StagingFile { reserve, ..self }
    }

    /// Whether the file exists on disk.
    pub fn exists(&self) -> bool {
        self.path.exists()
    }

    fn open(&mut self, may_create: bool) -> io::Result<&File> {
        if self.file.is_none() {
            let mut options = OpenOptions::new();
            options.read(true).write(true).create(may_create).truncate(false).mode(0o600);
            let file = with_descriptor(|| options.open(&self.path))?;
            // Read-ahead would load pages that no copy drops again. A failure only costs memory.
            let _ = fadvise(&file, 0, None, Advice::Random);
            self.file = Some(file);
        }
        Ok(self.file.as_ref().expect("opened above"))
    }

    /// Writes whole pages, creating the file if necessary. Once the disk has been found full,
    /// non-urgent writes are skipped and [`StagingFile::sync`] returns false.
    ///
    /// Only urgent writes (replacements for corrupt pages) may use the disk space that the member
    /// keeps in reserve. Write-back starts as data arrives, so a sync never has much to flush.
    pub fn write(&mut self, first: u64, bytes: &[u8], is_urgent: bool) -> Result<(), Fault> {
        assert!(bytes.len().is_multiple_of(PAGE_SIZE_BYTES));
        if self.is_out_of_space && !is_urgent {
            return Ok(());
        }
        let offset = first * PAGE_SIZE_BYTES as u64;
        let write = |staging: &mut StagingFile| {
            let reserve = staging.reserve.clone();
            let attempt = || staging.open(true)?.write_all_at(bytes, offset);
            match reserve {
                Some(reserve) if !is_urgent => reserve.retry_without_spills(attempt)?,
                reserve => retry_if_full(reserve.as_ref(), attempt)?,
            }
            let file = staging.file.as_ref().expect("just written");
            staging.write_back.wrote(file, first, bytes.len())
        };
        match write(self) {
            Err(error) if is_disk_full(&error) && !is_urgent => self.is_out_of_space = true,
            written => written.map_err(|error| {
                let what = "write to the staging file";
                Fault::Pages { what, first, error }
            })?,
        }
        Ok(())
    }

    /// Makes the written pages and the file's name durable. Returns false if the disk ran out of
    /// space.
    pub fn sync(&mut self) -> Result<bool, Fault> {
        if self.is_out_of_space {
            return Ok(false);
        }
        let sync = |staging: &mut StagingFile| {
            staging.open(true)?.sync_data()?;
            staging.write_back.synced(staging.file.as_ref().expect("just synced"));
            if !staging.is_name_synced {
                sync_directory(staging.path.parent().expect("the file is in the data directory"))?;
                staging.is_name_synced = true;
            }
            Ok(())
        };
        match sync(self) {
            Err(error) if is_disk_full(&error) => self.is_out_of_space = true,
            synced => synced.map_err(|error| {
                let what = "sync the staging file";
                Fault::Pages { what, first: 2, error }
            })?,
        }
        Ok(!self.is_out_of_space)
    }

    /// Checks that the disk has space for an install, before the shard commits to it.
    /// [`StagingFile::sync`] reports the result.
    pub fn check_space(&mut self, pages: &File, staged: StagedPages<'_>) -> Result<(), Fault> {
        if self.is_out_of_space {
            return Ok(());
        }
        let mut plan = self.plan_install(pages, staged);
        if plan.as_ref().is_ok_and(|plan| !plan.fits)
            && self.reserve.as_deref().is_some_and(SpaceReserve::reclaim_spills)
        {
            plan = self.plan_install(pages, staged);
        }
        let plan = plan.map_err(|error| Fault::Pages {
            what: "check the free disk space",
            first: 2,
            error,
        })?;
        self.is_out_of_space = !plan.fits;
        Ok(())
    }

    /// Chooses the method that writes less or, if that one does not fit on the disk, the one that
    /// needs less space.
    fn plan_install(&mut self, pages: &File, staged: StagedPages<'_>) -> io::Result<InstallPlan> {
        let StagedPages { runs, snapshot_pages } = staged;
        let staging = self.open(false)?;
        let disk = fstatvfs(staging)?;
        let free_pages = disk.f_bavail * disk.f_frsize / PAGE_SIZE_BYTES as u64;
        let runs: Vec<_> = runs.iter().map(|(first, count)| *first..first + count).collect();
        let copied = holes_in(pages, &runs);
        let length = pages.metadata()?.len() / PAGE_SIZE_BYTES as u64;
        let Some(snapshot_pages) = snapshot_pages else {
            return Ok(InstallPlan { is_rename: false, fits: copied <= free_pages });
        };
        let kept = gaps_of(staged.runs, length.min(snapshot_pages));
        let added = holes_in(staging, &data_in(pages, &kept));
        let is_less = page_count(&kept) <= page_count(&runs);
        let fits = if is_less { added } else { copied } <= free_pages;
        let is_rename = if fits { is_less } else { added <= copied };
        Ok(InstallPlan { is_rename, fits: added.min(copied) <= free_pages })
    }

    /// Durably installs the received pages in the page file `pages`.
    ///
    /// It either copies them into the page file, or copies the page file's other pages into the
    /// staging file and renames that over the page file. It prefers the method that writes less.
    pub fn install(
        &mut self,
        pages: &File,
        staged: StagedPages<'_>,
    ) -> Result<InstallOutcome, Fault> {
        let StagedPages { runs, snapshot_pages } = staged;
        if let Some(snapshot_pages) = snapshot_pages
            && let Some(file) = self.try_install_by_rename(pages, runs, snapshot_pages)?
        {
            return Ok(InstallOutcome::Renamed(file));
        }
        let mut write_back = DropBehind::default();
        let end = self.copy_to(pages, runs, &mut write_back)?;
        let synced = pages.sync_data();
        synced.map_err(|error| Fault::Pages { what: "sync", first: 2, error })?;
        // Repaired pages stay in memory, because their readers are waiting.
        if snapshot_pages.is_some() {
            write_back.synced(pages);
        }
        Ok(InstallOutcome::Copied { end })
    }

    /// Copies runs of pages into `pages`. Returns the page number after the last run.
    fn copy_to(
        &mut self,
        pages: &File,
        runs: &[(u64, u64)],
        write_back: &mut DropBehind,
    ) -> Result<u64, Fault> {
        let mut end = 2;
        let reserve = self.reserve.clone();
        let reserve = reserve.as_ref();
        for (first, count) in runs.iter().copied() {
            assert!(end <= first, "runs are ascending and leave the meta pages out");
            end = first.checked_add(count).expect("page numbers are far below 2^64");
            let mut chunk = std::mem::take(&mut self.chunk);
            let copied = match self.open(false) {
                Ok(staging) => {
                    copy_pages(staging, pages, first..end, &mut chunk, write_back, reserve)
                }
                Err(error) => Err(CopyError::Read(error)),
            };
            self.chunk = chunk;
            copied.map_err(|failed| match failed {
                CopyError::Read(error) => Fault::StagingFile { first, error },
                CopyError::Write(error) => {
                    Fault::Pages { what: "copy from the staging file", first, error }
                }
            })?;
        }
        Ok(end)
    }

    /// Completes the staging file with the pages outside `runs` and renames it over the page file.
    /// Returns `None`, leaving the page file unchanged, if copying is the better method.
    fn try_install_by_rename(
        &mut self,
        pages: &File,
        runs: &[(u64, u64)],
        snapshot_pages: u64,
    ) -> Result<Option<File>, Fault> {
        let fault = |what: &'static str| move |error| Fault::Pages { what, first: 2, error };
        let length = pages.metadata().map_err(fault("read the file's length"))?.len()
            / PAGE_SIZE_BYTES as u64;
        let staged = StagedPages { runs, snapshot_pages: Some(snapshot_pages) };
        if !self.plan_install(pages, staged).map_err(fault("check the free disk space"))?.is_rename
        {
            return Ok(None);
        }
        // Check that the received pages are present before giving up the old file.
        let end = runs.last().map_or(2, |(first, count)| first + count);
        let staging = self.open(false).map_err(fault("open the staging file"))?;
        let staging_length =
            staging.metadata().map_err(fault("read the staging file's length"))?.len();
        if staging_length < end.max(snapshot_pages + 1) * PAGE_SIZE_BYTES as u64 {
            let error = io::ErrorKind::UnexpectedEof.into();
            return Err(fault("install a truncated staging file")(error));
        }
        let mut chunk = std::mem::take(&mut self.chunk);
        let reserve = self.reserve.clone();
        let staging = self.open(false).map_err(fault("open the staging file"))?;
        let mut write_back = DropBehind::default();
        let gaps = gaps_of(runs, length.min(snapshot_pages));
        let data = data_in(pages, &gaps);
        let mut data = &data[..];
        for gap in gaps {
            let first = gap.start;
            let (within, rest) = data.split_at(data.partition_point(|data| data.end <= gap.end));
            data = rest;
            match copy_sparse(
                pages,
                staging,
                gap,
                within,
                &mut chunk,
                &mut write_back,
                reserve.as_ref(),
            ) {
                Ok(()) => {}
                // The unreadable page may be unused. Fall back to copying, which does not read it.
                Err(CopyError::Read(_)) => return Ok(None),
                Err(CopyError::Write(error)) => {
                    return Err(Fault::Pages { what: "copy to the staging file", first, error });
                }
            }
        }
        staging.sync_data().map_err(fault("sync the staging file"))?;
        write_back.synced(staging);
        presence::forget(&self.pages_path);
        retry_if_full(reserve.as_ref(), || std::fs::rename(&self.path, &self.pages_path))
            .map_err(fault("rename the staging file"))?;
        let parent = self.path.parent().expect("the file is in the data directory");
        sync_directory(parent).map_err(fault("sync the data directory"))?;
        let file = self.file.take();
        self.reset();
        Ok(Some(file.expect("opened above")))
    }

    /// Handles a staging file left by an earlier process. Returns whether an install was completed.
    ///
    /// If the WAL records an `install` that matches the file, the install is repeated from the
    /// start, with the meta page last, and the file is removed. If the WAL records no install, the
    /// file is only removed.
    pub fn resume_install(
        &mut self,
        pages: &File,
        install: Option<Install>,
    ) -> Result<bool, Fault> {
        let Some(install) = install else { return self.discard().map(|()| false) };
        let Ok(staging) = self.open(false) else { return Ok(false) };
        let mut read = |first: u64, bytes: &mut [u8]| {
            let offset = first.checked_mul(PAGE_SIZE_BYTES as u64);
            offset.is_some_and(|offset| staging.read_exact_at(bytes, offset).is_ok())
        };
        let Some(directory) = Manifest::decode(install, &mut read) else {
            // The file does not match the WAL's record. Keep it for inspection; recovery will
            // refuse to start.
            return Ok(false);
        };
        let meta = directory.meta();
        let staged = StagedPages { runs: &directory.runs, snapshot_pages: Some(meta.page_count) };
        match self.install(pages, staged) {
            Ok(InstallOutcome::Renamed(_)) => return Ok(true),
            Ok(InstallOutcome::Copied { .. }) => {}
            // A retry could not read it either, so continue as if the file were missing.
            Err(Fault::StagingFile { .. }) => return Ok(false),
            Err(fault) => return Err(fault),
        }
        let slot = meta.slot();
        let write_meta = || {
            let offset = slot * PAGE_SIZE_BYTES as u64;
            retry_if_full(self.reserve.as_ref(), || {
                pages.write_all_at(&directory.meta_page, offset)
            })?;
            pages.sync_data()
        };
        let written = write_meta();
        written.map_err(|error| Fault::Pages {
            what: "write the installed meta page",
            first: slot,
            error,
        })?;
        self.discard().map(|()| true)
    }

    /// Deletes the file if it exists.
    pub fn discard(&mut self) -> Result<(), Fault> {
        self.reset();
        match std::fs::remove_file(&self.path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(Fault::Pages { what: "delete the staging file", first: 2, error })
            }
            _ => Ok(()),
        }
    }

    fn reset(&mut self) {
        self.file = None;
        self.write_back = DropBehind::default();
        self.is_name_synced = false;
        self.chunk = Vec::new();
        self.is_out_of_space = false;
    }
}

/// The method chosen for an install.
#[derive(Clone, Copy, Debug)]
struct InstallPlan {
    /// Rename the staging file over the page file, instead of copying from it.
    is_rename: bool,
    /// The disk has enough space.
    fits: bool,
}

/// The page ranges from 2 up to `end` that `runs` does not cover.
fn gaps_of(runs: &[(u64, u64)], end: u64) -> Vec<Range<u64>> {
    let mut gaps = Vec::new();
    let mut from = 2;
    for (first, count) in runs.iter().copied().chain([(end, 0)]) {
        let until = first.min(end);
        if from < until {
            gaps.push(from..until);
        }
        from = first.checked_add(count).expect("page numbers are far below 2^64").max(from);
    }
    gaps
}

/// Which side of a copy failed.
#[derive(Debug)]
enum CopyError {
    /// Reading the source failed.
    Read(io::Error),
    /// Writing the destination failed.
    Write(io::Error),
}

/// Copies pages from one file to the same offsets in another.
fn copy_pages(
    from: &File,
    to: &File,
    pages: Range<u64>,
    chunk: &mut Vec<u8>,
    write_back: &mut DropBehind,
    reserve: Option<&Arc<SpaceReserve>>,
) -> Result<(), CopyError> {
    chunk.resize(COPY_CHUNK_PAGES * PAGE_SIZE_BYTES, 0);
    let mut page = pages.start;
    while page < pages.end {
        let left = usize::try_from(pages.end - page).unwrap_or(usize::MAX);
        let bytes = &mut chunk[..left.min(COPY_CHUNK_PAGES) * PAGE_SIZE_BYTES];
        let offset = page * PAGE_SIZE_BYTES as u64;
        from.read_exact_at(bytes, offset).map_err(CopyError::Read)?;
        retry_if_full(reserve, || to.write_all_at(bytes, offset)).map_err(CopyError::Write)?;
        write_back.wrote(to, page, bytes.len()).map_err(CopyError::Write)?;
        let end = page + (bytes.len() / PAGE_SIZE_BYTES) as u64;
        drop_cached(from, page..end);
        page = end;
    }
    Ok(())
}

/// Like [`copy_pages`], but preserves holes, which are free pages whose disk space was released.
/// `data` lists the parts of `pages` that are not holes.
fn copy_sparse(
    from: &File,
    to: &File,
    pages: Range<u64>,
    data: &[Range<u64>],
    chunk: &mut Vec<u8>,
    write_back: &mut DropBehind,
    reserve: Option<&Arc<SpaceReserve>>,
) -> Result<(), CopyError> {
    let size = PAGE_SIZE_BYTES as u64;
    let mut page = pages.start;
    let end = pages.end;
    for data in data.iter().cloned().chain(std::iter::once(end..end)) {
        if page < data.start {
            // The destination may hold pages of an earlier snapshot here.
            let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            if fallocate(to, flags, page * size, (data.start - page) * size).is_err() {
                copy_pages(from, to, page..data.start, chunk, write_back, reserve)?;
            }
        }
        page = data.end;
        copy_pages(from, to, data, chunk, write_back, reserve)?;
    }
    Ok(())
}

/// The parts of ascending page ranges that occupy disk space. This scans the file once, because a
/// single search for a hole may visit all its extents.
fn data_in(file: &File, ranges: &[Range<u64>]) -> Vec<Range<u64>> {
    let (Some(first), Some(last)) = (ranges.first(), ranges.last()) else { return Vec::new() };
    let pages = first.start..last.end;
    let size = PAGE_SIZE_BYTES as u64;
    let mut found = Vec::new();
    let mut page = pages.start;
    while page < pages.end {
        let data = match seek(file, SeekFrom::Data(page * size)) {
            Ok(at) => (at / size).clamp(page, pages.end),
            Err(Errno::NXIO) => pages.end,
            // If the file system cannot report holes, treat everything as data.
            Err(_) => page,
        };
        if data == pages.end {
            break;
        }
        page = match seek(file, SeekFrom::Hole(data * size)) {
            // File system blocks may be smaller than pages.
            Ok(at) => at.div_ceil(size).clamp(data + 1, pages.end),
            Err(_) => pages.end,
        };
        found.push(data..page);
    }
    intersection(&found, ranges)
}

/// The pages that are in both lists of ascending ranges.
fn intersection(mut left: &[Range<u64>], mut right: &[Range<u64>]) -> Vec<Range<u64>> {
    let mut common = Vec::new();
    while let (Some(one), Some(other)) = (left.first(), right.first()) {
        let both = one.start.max(other.start)..one.end.min(other.end);
        common.extend((!both.is_empty()).then_some(both));
        if one.end <= other.end {
            left = &left[1..];
        } else {
            right = &right[1..];
        }
    }
    common
}

/// The number of pages in ascending ranges that occupy no disk space.
fn holes_in(file: &File, ranges: &[Range<u64>]) -> u64 {
    page_count(ranges) - page_count(&data_in(file, ranges))
}

fn page_count(ranges: &[Range<u64>]) -> u64 {
    ranges.iter().map(|range| range.end - range.start).sum()
}

/// Appended to the page file's name to name the staging file.
const STAGING_SUFFIX: &str = ".side";
/// The kernel does not read ahead in either file, so each read of a copy waits for the disk.
const COPY_CHUNK_PAGES: usize = 64;

#[cfg(test)]
#[path = "staging_file_test.rs"]
mod tests;
