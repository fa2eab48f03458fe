//! Settles the files that an earlier process has left, so that reading them gives only what is on the
//! disk. `shard::settle` has the rule.
//!
//! Invariant: this covers every file of a member that is written in place. The others get their names
//! only after a successful sync, or their contents are never read.
//!
//! Source: docs/design/storage.md, posix_fadvise(2).

use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use rustix::fs::{Advice, fadvise};
use shard::settle::{CachedFile, LastStop, settle};

use super::contents::{is_store_file, is_wal_name, names_in};
use super::{failed, hosted, sync_directory};
use crate::base::descriptors::with_descriptor;
use crate::base::error::DirectoryError;
use crate::files::segment_files::is_segment;

/// A file, and the error of a write to it that no sync had reported.
pub type FailedWrite = (PathBuf, io::Error);

struct OpenFile<'a>(&'a File);

impl CachedFile for OpenFile<'_> {
    type Error = io::Error;

    fn sync(&mut self) -> io::Result<()> {
        self.0.sync_all()
    }

    fn drop_cache(&mut self) {
        // This fails only for a file that has no cache, such as a pipe.
        let _ = fadvise(self.0, 0, None, Advice::DontNeed);
    }
}

/// Settles one file, with the result of [`settle`].
pub(crate) fn file(file: &File, stop: LastStop) -> io::Result<Option<io::Error>> {
    settle(&mut OpenFile(file), stop)
}

/// Settles the segments of every WAL in `base`. They are read once, so no cache is worth keeping.
///
/// # Errors
/// A file or a directory cannot be opened or synced.
pub fn wals(base: &Path) -> Result<Vec<FailedWrite>, DirectoryError> {
    let failed_writes = files(segments(base)?, LastStop::Unknown)?;
    sync_directory(base).map_err(failed(base, "sync the directory"))?;
    Ok(failed_writes)
}

/// Settles the page files and the staging files of all groups.
pub(super) fn stores(data: &Path, stop: LastStop) -> Result<Vec<FailedWrite>, DirectoryError> {
    files(store_files(data)?, stop)
}

/// Makes the WALs and the stores of a member that has skipped syncs durable. The member may still be running,
/// and may delete a file meanwhile.
pub(crate) fn sync_all(data: &Path, wal_base: &Path) -> Result<(), DirectoryError> {
    let files = segments(wal_base)?.into_iter().chain(store_files(data)?);
    for path in files.chain(entries(wal_base, is_wal_name)?) {
        match with_descriptor(|| File::open(&path)) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            opened => opened.and_then(|file| file.sync_all()).map_err(failed(&path, "sync"))?,
        }
    }
    Ok(())
}

fn segments(base: &Path) -> Result<Vec<PathBuf>, DirectoryError> {
    let mut segments = Vec::new();
    for wal in entries(base, is_wal_name)? {
        segments.extend(entries(&wal, |name| is_segment(name.as_ref()))?);
    }
    Ok(segments)
}

fn store_files(data: &Path) -> Result<Vec<PathBuf>, DirectoryError> {
    let mut paths = entries(data, is_store_file)?;
    let is_hosted = |name: &str| hosted::group_of(name).is_some();
    paths.extend(entries(&data.join(hosted::DIRECTORY_NAME), is_hosted)?);
    Ok(paths)
}

/// Settles every file, even after one has failed.
fn files(paths: Vec<PathBuf>, stop: LastStop) -> Result<Vec<FailedWrite>, DirectoryError> {
    let settle = |path: PathBuf| {
        let opened = File::open(&path).map_err(failed(&path, "open"))?;
        let earlier = file(&opened, stop).map_err(failed(&path, "sync"))?;
        Ok(earlier.map(|error| (path, error)))
    };
    let outcomes: Vec<_> = paths.into_iter().map(settle).collect();
    outcomes.into_iter().filter_map(Result::transpose).collect()
}

fn entries(directory: &Path, selects: fn(&str) -> bool) -> Result<Vec<PathBuf>, DirectoryError> {
    let names = match with_descriptor(|| names_in(directory)) {
        Err(it) if matches!(it.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Vec::new()
        }
        names => names.map_err(failed(directory, "read the directory"))?,
    };
    Ok(names.iter().filter(|name| selects(name)).map(|name| directory.join(name)).collect())
}
