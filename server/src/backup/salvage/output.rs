//! Creates the files that `snapshot salvage` writes: the backup, and a scratch store in the same
//! directory.
//!
//! Invariants:
//! - The backup gets its final name only when it is complete and durable.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use engine::mvcc::budget::WorkBudget;
use net::etcd::backup::Export;

use super::{Failure, NewStore, SnapshotError, WorkingStore};
use crate::data_directory::sync_directory;

/// The amount of export work between two chances to release memory.
const STEP_WORK_UNITS: u32 = 4_096;

/// The destination of the backup.
#[derive(Debug)]
pub(super) struct Output {
    path: PathBuf,
    directory: PathBuf,
}

impl Output {
    /// Checks the destination. Refuses a file that exists or is inside one of the member's
    /// `directories`.
    pub(super) fn new<'a>(
        path: &Path,
        directories: impl Iterator<Item = &'a Path>,
    ) -> Result<Output, SnapshotError> {
        let refused = |reason: String| SnapshotError::File(path.to_path_buf(), reason);
        if path.symlink_metadata().is_ok() {
            return Err(refused("the file exists; choose another name".to_owned()));
        }
        let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
        let directory = parent.unwrap_or(Path::new(".")).canonicalize();
        let directory = directory.map_err(|error| refused(error.to_string()))?;
        let mut directories = directories.filter_map(|member| member.canonicalize().ok());
        if let Some(member) = directories.find(|member| directory.starts_with(member)) {
            let member = member.display();
            return Err(refused(format!("the backup must be written outside of {member}")));
        }
        Ok(Output { path: path.to_path_buf(), directory })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Creates an empty store in an unlinked file, which disappears when the process ends.
    pub(super) fn scratch_store(&self) -> Result<NewStore, SnapshotError> {
        let (path, _) = self.create_temporary("pages")?;
        let store = NewStore::create(&path);
        std::fs::remove_file(&path).map_err(|error| self.failed(&error))?;
        store
    }

    /// Writes a backup of `store`. On failure, removes the partial file.
    pub(super) fn write(&self, store: &mut impl WorkingStore) -> Result<(), Failure> {
        let (temporary, mut file) = self.create_temporary("part")?;
        let written = self.export(store, &mut file).and_then(|()| {
            let named = file
                .sync_all()
                .and_then(|()| std::fs::rename(&temporary, &self.path))
                .and_then(|()| sync_directory(&self.directory));
            Ok(named.map_err(|error| self.failed(&error))?)
        });
        if written.is_err() {
            // Report the original error, not a failure to clean up.
            let _ = std::fs::remove_file(&temporary);
        }
        written
    }

    fn export(&self, store: &mut impl WorkingStore, file: &mut File) -> Result<(), Failure> {
        let mut export = Export::new(store.engine())?;
        while !export.is_finished() {
            let step = export.step(store.engine(), &mut WorkBudget::new(STEP_WORK_UNITS))?;
            if let Some(piece) = step.expect("the store is not compacted during the export") {
                let checksum = piece.checksum.as_ref().map_or(&[][..], |checksum| checksum);
                let written = file.write_all(&piece.bytes).and_then(|()| file.write_all(checksum));
                written.map_err(|error| self.failed(&error))?;
            }
            store.release_memory()?;
        }
        Ok(())
    }

    /// Creates a temporary file next to the backup, readable only by its owner.
    fn create_temporary(&self, suffix: &str) -> Result<(PathBuf, File), SnapshotError> {
        let name = self.path.file_name().unwrap_or_default();
        let mut path = self.directory.join(name).into_os_string();
        path.push(format!(".{}.{suffix}", std::process::id()));
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path);
        match file {
            Ok(file) => Ok((path.into(), file)),
            Err(error) => Err(SnapshotError::File(path.into(), error.to_string())),
        }
    }

    fn failed(&self, error: &io::Error) -> SnapshotError {
        SnapshotError::File(self.path.clone(), format!("the backup cannot be written: {error}"))
    }
}
