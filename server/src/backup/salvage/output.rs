//! The files that a salvage writes: the backup, and a scratch store beside it.
//!
//! Invariant: the backup gets its name only when it is complete and durable.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use engine::mvcc::budget::WorkBudget;
use net::etcd::backup::Export;
use shard::metrics::cluster_version;

use super::{Failure, NewStore, SnapshotError, WorkingStore};
use crate::data_directory::sync_directory;
use crate::member::ETCD_VERSION;

/// Work between two chances to free memory.
const STEP_WORK_UNITS: u32 = 4_096;

/// Where the backup goes.
#[derive(Debug)]
pub(super) struct Output {
    path: PathBuf,
    directory: PathBuf,
}

impl Output {
    /// Refuses a file that exists or lies in one of the member's `directories`.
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

    /// An empty store whose file has no name, so that it is gone when the process ends.
    pub(super) fn scratch_store(&self) -> Result<NewStore, SnapshotError> {
        let (path, _) = self.create_temporary("pages")?;
        let store = NewStore::create(&path);
        std::fs::remove_file(&path).map_err(|error| self.failed(&error))?;
        store
    }

    /// Writes a backup of `store`. After a failure nothing is left behind.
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
            // The first failure is the one to report.
            let _ = std::fs::remove_file(&temporary);
        }
        written
    }

    fn export(&self, store: &mut impl WorkingStore, file: &mut File) -> Result<(), Failure> {
        let mut export = Export::new(store.engine(), cluster_version(ETCD_VERSION))?;
        while !export.is_finished() {
            let step = export.step(store.engine(), &mut WorkBudget::new(STEP_WORK_UNITS))?;
            if let Some(piece) = step.expect("nothing compacts the store meanwhile") {
                let checksum = piece.checksum.as_ref().map_or(&[][..], |checksum| checksum);
                let written = file.write_all(&piece.bytes).and_then(|()| file.write_all(checksum));
                written.map_err(|error| self.failed(&error))?;
            }
            store.release_memory()?;
        }
        Ok(())
    }

    /// A new file beside the backup that only its owner can read.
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
