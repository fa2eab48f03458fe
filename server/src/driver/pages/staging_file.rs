//! The side file of a state transfer: pages on their way into the page file, at the offsets that
//! their numbers have there.
//!
//! The old pages go on serving while it fills; when it is complete and synced, either its pages are
//! copied into their places, or what else the page file has is copied to it and it takes the page
//! file's name, whichever writes less. Invariants: what was received is only read then, so an
//! install can be done again from the start after a crash at any moment; a page that is not there is
//! a fault, never a hole of zeros in the page file; nothing is removed before the shard says so; all
//! is written back as it comes, so that no sync stands behind much; what could as well be fetched at
//! another time takes nothing of the space reserve, and a full disk ends it, not the process.
//! Source: storage.md, State transfer 1.

use std::fs::{File, OpenOptions};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use engine::page::map::PAGE_SIZE_BYTES;
use engine::snapshot::manifest::Manifest;
use engine::wal::record::Install;
use rustix::fs::{FallocateFlags, SeekFrom, fallocate, fstatvfs, seek};
use rustix::io::Errno;

use super::space_reserve::{SpaceReserve, retry_if_full};
use super::write_back::WriteBack;
use crate::data_directory::sync_directory;
use crate::error::{Fault, is_disk_full};

/// The file beside a page file; there may be none on the disk.
#[derive(Debug)]
pub struct StagingFile {
    pages_path: PathBuf,
    path: PathBuf,
    file: Option<File>,
    write_back: WriteBack,
    /// The file's name is durable.
    is_name_synced: bool,
    /// Room for a copy, kept from one to the next.
    chunk: Vec<u8>,
    /// Held back on the disk, for what has to be written.
    reserve: Option<Arc<SpaceReserve>>,
    /// The disk had no room for something: what is here is of no use.
    is_out_of_space: bool,
}

/// How what was received came into the page file; it is durable there.
#[derive(Debug)]
pub enum InstallOutcome {
    /// By a copy; the page file has at least so many pages.
    Copied {
        /// First page number behind them.
        end: u64,
    },
    /// The side file is the page file from now on, its meta page included.
    Renamed(File),
}

/// What an install is made of.
#[derive(Clone, Copy, Debug)]
pub struct StagedPages<'a> {
    /// Runs of pages that were received, `(first, count)` ascending.
    pub runs: &'a [(u64, u64)],
    /// Pages of the checkpoint, if the side file has its meta page and directory.
    pub snapshot_pages: Option<u64>,
}

impl StagingFile {
    /// Names the one beside a page file; touches nothing.
    pub fn for_page_file(pages_path: &Path) -> StagingFile {
        let mut path = pages_path.as_os_str().to_owned();
        path.push(STAGING_SUFFIX);
        StagingFile {
            pages_path: pages_path.to_path_buf(),
            path: path.into(),
            file: None,
            write_back: WriteBack::default(),
            is_name_synced: false,
            chunk: Vec::new(),
            reserve: None,
            is_out_of_space: false,
        }
    }

    /// The same with space that is held back.
    pub fn with_reserve(self, reserve: Option<Arc<SpaceReserve>>) -> StagingFile {
        StagingFile { reserve, ..self }
    }

    /// Whether there is one on the disk.
    pub fn exists(&self) -> bool {
        self.path.exists()
    }

    fn open(&mut self, is_made: bool) -> io::Result<&File> {
        if self.file.is_none() {
            let mut options = OpenOptions::new();
            options.read(true).write(true).create(is_made).truncate(false).mode(0o600);
            self.file = Some(options.open(&self.path)?);
        }
        Ok(self.file.as_ref().expect("opened above"))
    }

    /// Writes whole pages, making the file where there is none. What is not urgent is left out from
    /// the first page on for which the disk has no room: [`SideFile::sync`] tells.
    pub fn write(&mut self, first: u64, bytes: &[u8], is_urgent: bool) -> Result<(), Fault> {
        assert!(bytes.len().is_multiple_of(PAGE_SIZE_BYTES));
        if self.is_out_of_space && !is_urgent {
            return Ok(());
        }
        let offset = first * PAGE_SIZE_BYTES as u64;
        let write = |side: &mut StagingFile| {
            let reserve = side.reserve.clone().filter(|_| is_urgent);
            retry_if_full(reserve.as_ref(), || side.open(true)?.write_all_at(bytes, offset))?;
            let file = side.file.as_ref().expect("just written");
            side.write_back.wrote(file, bytes.len()).map(|_| ())
        };
        match write(self) {
            Err(error) if is_disk_full(&error) && !is_urgent => self.is_out_of_space = true,
            written => written.map_err(|error| {
                let what = "write into the side file";
                Fault::Pages { what, first, error }
            })?,
        }
        Ok(())
    }

    /// Makes everything written durable, and the file's name. False if the disk had no room for all.
    pub fn sync(&mut self) -> Result<bool, Fault> {
        if self.is_out_of_space {
            return Ok(false);
        }
        let sync = |side: &mut StagingFile| {
            side.open(true)?.sync_data()?;
            if !side.is_name_synced {
                sync_directory(side.path.parent().expect("it lies in the data directory"))?;
                side.is_name_synced = true;
            }
            Ok(())
        };
        match sync(self) {
            Err(error) if is_disk_full(&error) => self.is_out_of_space = true,
            synced => synced.map_err(|error| {
                let what = "sync of the side file";
                Fault::Pages { what, first: 2, error }
            })?,
        }
        Ok(!self.is_out_of_space)
    }

    /// Looks whether the disk has room for an install, before anything depends on it:
    /// [`SideFile::sync`] tells.
    pub fn check_space(&mut self, pages: &File, received: StagedPages<'_>) -> Result<(), Fault> {
        if self.is_out_of_space {
            return Ok(());
        }
        let way = self.plan_install(pages, received);
        let way = way.map_err(|error| Fault::Pages { what: "look for room", first: 2, error })?;
        self.is_out_of_space = !way.fits;
        Ok(())
    }

    /// Which way writes less, or takes less room if that one has none.
    fn plan_install(&mut self, pages: &File, received: StagedPages<'_>) -> io::Result<InstallPlan> {
        let StagedPages { runs, snapshot_pages: whole_pages } = received;
        let side = self.open(false)?;
        let disk = fstatvfs(side)?;
        let free_pages = disk.f_bavail * disk.f_frsize / PAGE_SIZE_BYTES as u64;
        let runs = runs.iter().map(|(first, count)| *first..first + count);
        let copied: u64 = runs.clone().map(|run| holes_in(pages, run)).sum();
        let length = pages.metadata()?.len() / PAGE_SIZE_BYTES as u64;
        let Some(whole_pages) = whole_pages else {
            return Ok(InstallPlan { is_rename: false, fits: copied <= free_pages });
        };
        let kept = gaps_of(received.runs, length.min(whole_pages));
        let old = kept.iter().flat_map(|gap| data_in(pages, gap.clone()));
        let added: u64 = old.map(|data| holes_in(side, data)).sum();
        let count = |pages: Range<u64>| pages.end - pages.start;
        let is_less = kept.into_iter().map(count).sum::<u64>() <= runs.map(count).sum();
        let has_room = if is_less { added } else { copied } <= free_pages;
        let is_rename = if has_room { is_less } else { added <= copied };
        Ok(InstallPlan { is_rename, fits: added.min(copied) <= free_pages })
    }

    /// Puts what was received into its places in the page file, `pages`, durably.
    pub fn install(
        &mut self,
        pages: &File,
        received: StagedPages<'_>,
    ) -> Result<InstallOutcome, Fault> {
        let StagedPages { runs, snapshot_pages: whole_pages } = received;
        if let Some(whole_pages) = whole_pages
            && let Some(file) = self.try_install_by_rename(pages, runs, whole_pages)?
        {
            return Ok(InstallOutcome::Renamed(file));
        }
        let end = self.copy_to(pages, runs)?;
        let synced = pages.sync_data();
        synced.map_err(|error| Fault::Pages { what: "sync", first: 2, error })?;
        Ok(InstallOutcome::Copied { end })
    }

    /// Copies runs of pages to their places in `pages`; returns the first page number behind them.
    fn copy_to(&mut self, pages: &File, runs: &[(u64, u64)]) -> Result<u64, Fault> {
        let mut end = 2;
        let mut write_back = WriteBack::default();
        let reserve = self.reserve.clone();
        let reserve = reserve.as_ref();
        for (first, count) in runs.iter().copied() {
            assert!(end <= first, "runs are ascending and leave the meta pages out");
            end = first.checked_add(count).expect("page numbers are far below 2^64");
            let mut chunk = std::mem::take(&mut self.chunk);
            let copied = match self.open(false) {
                Ok(side) => {
                    copy_pages(side, pages, first..end, &mut chunk, &mut write_back, reserve)
                }
                Err(error) => Err(CopyError::Read(error)),
            };
            self.chunk = chunk;
            copied.map_err(|failed| match failed {
                CopyError::Read(error) => Fault::StagingFile { first, error },
                CopyError::Write(error) => {
                    Fault::Pages { what: "copy from the side file", first, error }
                }
            })?;
        }
        Ok(end)
    }

    /// The side file becomes the page file, if that is the cheaper way: what `pages` has outside of
    /// `runs` is added to it first. `None` if it is not done; nothing has changed then.
    fn try_install_by_rename(
        &mut self,
        pages: &File,
        runs: &[(u64, u64)],
        whole_pages: u64,
    ) -> Result<Option<File>, Fault> {
        let fault = |what: &'static str| move |error| Fault::Pages { what, first: 2, error };
        let length = pages.metadata().map_err(fault("length"))?.len() / PAGE_SIZE_BYTES as u64;
        let received = StagedPages { runs, snapshot_pages: Some(whole_pages) };
        if !self.plan_install(pages, received).map_err(fault("look for room"))?.is_rename {
            return Ok(None);
        }
        // What was received has to be there before the old pages are given up.
        let end = runs.last().map_or(2, |(first, count)| first + count);
        let side = self.open(false).map_err(fault("open of the side file"))?;
        let side_length = side.metadata().map_err(fault("length of the side file"))?.len();
        if side_length < end.max(whole_pages + 1) * PAGE_SIZE_BYTES as u64 {
            let error = io::ErrorKind::UnexpectedEof.into();
            return Err(fault("length of the side file")(error));
        }
        let mut chunk = std::mem::take(&mut self.chunk);
        let reserve = self.reserve.clone();
        let side = self.open(false).map_err(fault("open of the side file"))?;
        let mut write_back = WriteBack::default();
        for gap in gaps_of(runs, length.min(whole_pages)) {
            let first = gap.start;
            match copy_sparse(pages, side, gap, &mut chunk, &mut write_back, reserve.as_ref()) {
                Ok(()) => {}
                // What cannot be read may be what nobody needs any more: copied in the other
                // direction it is not looked at.
                Err(CopyError::Read(_)) => return Ok(None),
                Err(CopyError::Write(error)) => {
                    return Err(Fault::Pages { what: "copy into the side file", first, error });
                }
            }
        }
        side.sync_data().map_err(fault("sync of the side file"))?;
        retry_if_full(reserve.as_ref(), || std::fs::rename(&self.path, &self.pages_path))
            .map_err(fault("rename of the side file"))?;
        let parent = self.path.parent().expect("it lies in the data directory");
        sync_directory(parent).map_err(fault("sync of the directory"))?;
        let file = self.file.take();
        self.reset();
        Ok(Some(file.expect("it was open")))
    }

    /// What a start does with the side file of an earlier process: if the WAL says that a state is
    /// being installed (`install`), and this is it, that is done from the beginning, the meta page
    /// last; then nothing is left to do, and the file is removed. Says whether it was done.
    pub fn resume_install(
        &mut self,
        pages: &File,
        install: Option<Install>,
    ) -> Result<bool, Fault> {
        let Some(install) = install else { return self.discard().map(|()| false) };
        let Ok(side) = self.open(false) else { return Ok(false) };
        let mut read = |first: u64, bytes: &mut [u8]| {
            let offset = first.checked_mul(PAGE_SIZE_BYTES as u64);
            offset.is_some_and(|offset| side.read_exact_at(bytes, offset).is_ok())
        };
        let Some(directory) = Manifest::decode(install, &mut read) else {
            // Not the one: it stays for who wants to look at it, and the start is refused.
            return Ok(false);
        };
        let meta = directory.meta();
        let received = StagedPages { runs: &directory.runs, snapshot_pages: Some(meta.page_count) };
        match self.install(pages, received) {
            Ok(InstallOutcome::Renamed(_)) => return Ok(true),
            Ok(InstallOutcome::Copied { .. }) => {}
            // It would not be read the next time either: the start goes on as if it were gone.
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
        written.map_err(|error| Fault::Pages { what: "install", first: slot, error })?;
        self.discard().map(|()| true)
    }

    /// Deletes it, if it is there.
    pub fn discard(&mut self) -> Result<(), Fault> {
        self.reset();
        match std::fs::remove_file(&self.path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(Fault::Pages { what: "removal of the side file", first: 2, error })
            }
            _ => Ok(()),
        }
    }

    fn reset(&mut self) {
        self.file = None;
        self.write_back = WriteBack::default();
        self.is_name_synced = false;
        self.chunk = Vec::new();
        self.is_out_of_space = false;
    }
}

/// How an install is to be done.
#[derive(Clone, Copy, Debug)]
struct InstallPlan {
    /// The side file becomes the page file.
    is_rename: bool,
    /// The disk has room for it.
    fits: bool,
}

/// What lies between runs, from page 2 to `end`.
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

/// Why pages were not copied.
#[derive(Debug)]
enum CopyError {
    /// They cannot be read.
    Read(io::Error),
    /// They cannot be written.
    Write(io::Error),
}

/// Copies pages from one file to the same place in another.
fn copy_pages(
    from: &File,
    to: &File,
    pages: Range<u64>,
    chunk: &mut Vec<u8>,
    write_back: &mut WriteBack,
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
        write_back.wrote(to, bytes.len()).map_err(CopyError::Write)?;
        page += (bytes.len() / PAGE_SIZE_BYTES) as u64;
    }
    Ok(())
}

/// As [`copy_pages`], and holes stay holes: free pages whose space was given back.
fn copy_sparse(
    from: &File,
    to: &File,
    pages: Range<u64>,
    chunk: &mut Vec<u8>,
    write_back: &mut WriteBack,
    reserve: Option<&Arc<SpaceReserve>>,
) -> Result<(), CopyError> {
    let size = PAGE_SIZE_BYTES as u64;
    let mut page = pages.start;
    let end = pages.end;
    for data in data_in(from, pages).into_iter().chain(std::iter::once(end..end)) {
        if page < data.start {
            // Something of an earlier target may lie there.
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

/// What of a range of pages takes space in a file, ascending.
fn data_in(file: &File, pages: Range<u64>) -> Vec<Range<u64>> {
    let size = PAGE_SIZE_BYTES as u64;
    let mut found = Vec::new();
    let mut page = pages.start;
    while page < pages.end {
        let data = match seek(file, SeekFrom::Data(page * size)) {
            Ok(at) => (at / size).clamp(page, pages.end),
            Err(Errno::NXIO) => pages.end,
            // A file system that does not tell: all of it is data.
            Err(_) => page,
        };
        if data == pages.end {
            break;
        }
        page = match seek(file, SeekFrom::Hole(data * size)) {
            // Blocks may be smaller than pages.
            Ok(at) => at.div_ceil(size).clamp(data + 1, pages.end),
            Err(_) => pages.end,
        };
        found.push(data..page);
    }
    found
}

/// Pages of a range that take no space in a file yet.
fn holes_in(file: &File, pages: Range<u64>) -> u64 {
    let data: u64 = data_in(file, pages.clone()).iter().map(|data| data.end - data.start).sum();
    pages.end - pages.start - data
}

/// The side file is called as the page file with this at the end.
const STAGING_SUFFIX: &str = ".side";
const COPY_CHUNK_PAGES: usize = 16;

#[cfg(test)]
#[path = "staging_file_test.rs"]
mod tests;
