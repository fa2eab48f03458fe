//! Creates the files that `snapshot salvage` writes: the backup, and a scratch store and a spill file
//! in the same directory.
//!
//! Invariants:
//! - The backup gets its final name only when it is complete and durable.

use std::io;
use std::path::{Path, PathBuf};

use engine::mvcc::budget::WorkBudget;
use member::base::checksum::Checksum;
use member::base::progress;
use member::driver::pages::spill_file::{SpillFile, SpillSpace};
use net::etcd::backup::Export;

use super::{Failure, NewStore, SnapshotError, WorkingStore};
use crate::common::label::Label;
use crate::common::part_file::PartFile;
use crate::common::shards::PartDirectory;

/// The amount of export work between two chances to release memory.
const STEP_WORK_UNITS: u32 = 4_096;
/// The spill file leaves this much of the disk to other programs.
const FREE_BYTES_MIN: u64 = 256 << 20;

/// The destination of the backup.
#[derive(Debug)]
pub(super) struct Output {
    path: PathBuf,
    /// Where the backup is when the command has ended.
    final_path: PathBuf,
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
        Ok(Output { path: path.to_path_buf(), final_path: path.to_path_buf() })
    }

    /// The destination of one shard's backup, in the directory that will become this one.
    pub(super) fn of_shard(&self, directory: &PartDirectory, shard: u16) -> Output {
        let path = directory.file_of(shard);
        Output { final_path: self.path.join(path.file_name().unwrap_or_default()), path }
    }

    pub(super) fn final_path(&self) -> &Path {
        &self.final_path
    }

    /// Creates an empty store in an unlinked file, which disappears when the process ends.
    pub(super) fn scratch_store(&self) -> Result<NewStore, SnapshotError> {
        let scratch = PartFile::create(&self.path).map_err(|error| self.failed(&error))?;
        NewStore::create(scratch.path())
    }

    /// Writes a backup of `store`. On failure, removes the partial file.
    pub(super) fn write(&self, store: &mut impl WorkingStore, label: Label) -> Result<(), Failure> {
        let mut file = PartFile::create(&self.path).map_err(|error| self.failed(&error))?;
        let mut export = Export::new(store.engine())?;
        export.spill().open();
        let space = SpillSpace::new(file.path().with_file_name(""));
        let mut spill = SpillFile::new(space.clone());
        let (mut measuring, mut bar) = (Some(progress::spinner("Measuring the backup")), None);
        let mut checksum = Checksum::default();
        while !export.is_finished() {
            let step = export.step(store.engine(), &mut WorkBudget::new(STEP_WORK_UNITS))?;
            if let Some(mut piece) = step.expect("the store is not compacted during the export") {
                if bar.is_none() {
                    label.write_into(&mut piece.bytes);
                }
                checksum.update(&piece.bytes);
                let end = export.is_finished().then(|| checksum.clone().finish());
                for bytes in [&piece.bytes[..], end.as_ref().map_or(&[], |end| end)] {
                    let written = file.write_all_or(bytes, || space.reclaim());
                    written.map_err(|error| self.failed(&error))?;
                }
                drop(measuring.take());
                let size_bytes = piece.bytes.len() as u64;
                let start = || progress::bytes("Saving", size_bytes + piece.remaining_bytes);
                bar.get_or_insert_with(start).inc(size_bytes);
            }
            if let Some(job) = export.spill().take_job() {
                export.spill().on_done(spill.perform(job, FREE_BYTES_MIN));
            }
            if export.spill().take_failure().is_some() {
                space.reclaim();
            }
            store.release_memory()?;
        }
        drop(spill);
        Ok(file.commit().map_err(|error| self.failed(&error))?)
    }

    pub(super) fn failed(&self, error: &io::Error) -> SnapshotError {
        SnapshotError::File(self.path.clone(), format!("the backup cannot be written: {error}"))
    }
}
