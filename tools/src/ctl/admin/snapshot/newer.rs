//! Gives a downloaded backup its name, unless a newer backup of the same store has that.
//!
//! Two files are of the same store if their labels say so. If a label does not say, they count as that only when the
//! member had no quorum. So the file of another cluster, or of this one before a restore, is replaced. But a store that
//! was never written to replaces no backup with data, because its member may have lost its directory.

use std::path::Path;

use member::restore::file::BackupFile;
use net::etcd::backup::record::{self, RevisionKey};

use super::keyspace::Download;
use super::{failure, unwritable};
use crate::common::failure::Failure;
use crate::common::label::Label;

/// How far a store had come. A change of its users or leases raises only the index.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Progress {
    revision: i64,
    index: u64,
}

pub(super) fn commit(download: Download, path: &Path) -> Result<(), Failure> {
    let unwritable = |error| unwritable(path, &error);
    // The slow part comes first, so that a concurrent save has little time to replace the file unnoticed.
    download.file.sync().map_err(unwritable)?;
    let Some((own, newer)) = find_newer(&download, path) else {
        return download.file.commit().map_err(unwritable);
    };
    let mut beside = path.as_os_str().to_owned();
    beside.push(format!(".revision-{}", own.revision));
    download.file.commit_as(beside.as_ref()).map_err(unwritable)?;
    Err(failure(format!(
        "{} was not replaced, because it is a newer backup: it has revision {} and log index {}, and this \
         member has sent {} and {}. The member's backup is saved at {}. Use a member that has a quorum and its data or, if the \
         store was put back or emptied on purpose, move the newer file away",
        path.display(),
        newer.revision,
        newer.index,
        own.revision,
        own.index,
        beside.display()
    )))
}

/// The progress of the download and of the file at `path`, if that must be kept.
fn find_newer(download: &Download, path: &Path) -> Option<(Progress, Progress)> {
    // Opening a pipe would wait for a writer.
    path.is_file().then_some(())?;
    let is_same_store = match (download.label.store, Label::read(path).map_or(0, |it| it.store)) {
        (0, _) | (_, 0) => download.may_be_behind,
        (own, other) => own == other,
    };
    let (own, other) = (progress_of(download.file.path())?, progress_of(path)?);
    (is_same_store || (own.revision <= 1 && 1 < other.revision)).then_some(())?;
    // A corrupt file is no backup.
    (own < other && BackupFile::open(path, false).is_ok()).then_some((own, other))
}

/// Corestone records a backup's revision as compacted, so its keys need not be read.
fn progress_of(path: &Path) -> Option<Progress> {
    let (file, mut progress) = (BackupFile::open(path, true).ok()?, Progress::default());
    let read = file.for_each(record::META, |key, value| {
        if key == record::COMPACTED {
            progress.revision = RevisionKey::decode(value).map_or(0, |(it, _)| it.main);
        } else if key == record::APPLIED_INDEX {
            progress.index = value.try_into().map_or(0, u64::from_be_bytes);
        }
        Ok(())
    });
    (read.is_ok() && file.reader().is_written_in_one_pass()).then_some(progress)
}
