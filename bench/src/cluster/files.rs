//! Measures and copies the files of a data directory, and drops them from the page cache.

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::fs::{Advice, fadvise};

use crate::error::{BenchError, io_error};

/// The disk space of all files under `directory`.
pub(crate) fn allocated_size_bytes(directory: &Path) -> std::io::Result<u64> {
    let mut size_bytes = 0;
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        let metadata = entry.metadata()?;
        size_bytes += if metadata.is_dir() {
            allocated_size_bytes(&entry.path())?
        } else {
            metadata.blocks() * 512
        };
    }
    Ok(size_bytes)
}

pub(super) fn copy_files(from: &Path, to: &Path) -> std::io::Result<()> {
    std::fs::create_dir_all(to)?;
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        match entry.metadata()?.is_dir() {
            true => copy_files(&entry.path(), &target)?,
            false => std::fs::copy(entry.path(), target).map(drop)?,
        }
    }
    Ok(())
}

/// Drops all files under `directory` from the page cache. No process may have them mapped.
pub(crate) fn drop_from_cache(directory: &Path) -> Result<(), BenchError> {
    drop_files(directory).map_err(io_error("dropping the data from the page cache"))
}

fn drop_files(directory: &Path) -> std::io::Result<()> {
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        if entry.metadata()?.is_dir() {
            drop_files(&entry.path())?;
        } else {
            let file = File::open(entry.path())?;
            // The kernel keeps dirty pages.
            file.sync_data()?;
            fadvise(&file, 0, None, Advice::DontNeed)?;
        }
    }
    Ok(())
}
