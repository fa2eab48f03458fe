//! The backup of a sharded keyspace: a directory with one ordinary backup file per shard, and a
//! manifest that lists their checksums in the order of the shards.
//!
//! Invariants:
//! - The directory gets its name only when it is complete and durable, and never replaces one that
//!   has files.
//! - A shard's file is opened only if the manifest has its checksum, so files of different backups
//!   are not restored together by accident. A directory without a manifest needs `--shards`.

use std::fs::{self, DirBuilder};
use std::io::{self, Read};
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::{Path, PathBuf};

use api::keyspace::SHARDS_MAX;
use member::files::data_directory::{random_u64, sync_directory};
use member::restore::SnapshotError;
use member::restore::file::BackupFile;
use net::etcd::backup::CHECKSUM_SIZE_BYTES;
use serde_json::{Value, json};

use super::part_file::PartFile;

const MANIFEST_NAME: &str = "manifest.json";
const MANIFEST_FORMAT: u64 = 1;
/// Only this much of a manifest is read. One of 256 shards has about 20 KiB.
const MANIFEST_SIZE_BYTES_MAX: u64 = 1 << 20;

/// A sharded backup that is being written, under a temporary name beside its destination. It is
/// removed if it is dropped before it is committed.
#[derive(Debug)]
pub(crate) struct PartDirectory {
    path: PathBuf,
    destination: PathBuf,
}

impl PartDirectory {
    /// Creates the temporary directory, which only its owner can read.
    pub(crate) fn create(destination: &Path) -> io::Result<PartDirectory> {
        // Collecting the components drops a trailing slash.
        let destination: PathBuf = std::path::absolute(destination)?.components().collect();
        if let Ok(existing) = destination.symlink_metadata()
            && (!existing.is_dir() || fs::read_dir(&destination)?.next().is_some())
        {
            return Err(io::Error::other(
                "it exists, and a sharded keyspace is saved into a new or empty directory",
            ));
        }
        let mut path = destination.as_os_str().to_owned();
        path.push(format!(".{:08x}.part", random_u64()? as u32));
        DirBuilder::new().mode(0o700).create(&path)?;
        Ok(PartDirectory { path: path.into(), destination })
    }

    /// Where a shard's backup is to be saved.
    pub(crate) fn file_of(&self, shard: u16) -> PathBuf {
        file_of(&self.path, shard.into())
    }

    /// Adds the manifest, and makes the directory durable under its final name.
    pub(crate) fn commit(self, keyspace: &str, shards: u16) -> io::Result<()> {
        let checksums: io::Result<Vec<_>> =
            (0..shards).map(|shard| stated_checksum(&self.file_of(shard))).collect();
        let manifest =
            json!({ "format": MANIFEST_FORMAT, "keyspace": keyspace, "checksums": checksums? });
        let mut file = PartFile::create(&self.path.join(MANIFEST_NAME))?;
        file.write_all(format!("{manifest:#}\n").as_bytes())?;
        file.commit()?;
        fs::rename(&self.path, &self.destination)?;
        sync_directory(self.destination.parent().expect("the root directory is not empty"))
    }
}

impl Drop for PartDirectory {
    fn drop(&mut self) {
        // After a commit, nothing has this name. Otherwise, the caller reports its own error.
        let _ = fs::remove_dir_all(&self.path);
    }
}

/// Opens the files of a sharded backup, in the order of the shards. Shards that were salvaged one by
/// one have no manifest, and `shards` must then be their number.
pub(crate) fn open(directory: &Path, shards: u16) -> Result<Vec<BackupFile>, SnapshotError> {
    let manifest = directory.join(MANIFEST_NAME);
    if lacks_manifest(directory) {
        if shards < 2 || (shards..SHARDS_MAX).any(|later| file_of(directory, later.into()).exists())
        {
            return Err(SnapshotError::Backup {
                path: manifest,
                reason: "it does not exist".to_owned(),
                remedy: "to restore the files without it, give their number as --shards",
            });
        }
        let open = |shard| BackupFile::open(&file_of(directory, shard), false);
        return (0..shards.into()).map(open).collect();
    }
    let checksums =
        read_manifest(&manifest).map_err(|error| SnapshotError::invalid(&manifest, error))?;
    let open_shard = |(shard, expected): (usize, &Value)| {
        let path = file_of(directory, shard);
        let file = BackupFile::open(&path, false)?;
        if *expected != stated_checksum(&path).map_err(|error| file.refuse(error))? {
            return Err(file.refuse("it is not the file that was saved with this manifest"));
        }
        Ok(file)
    };
    checksums.iter().enumerate().map(open_shard).collect()
}

/// Whether `path` is a directory without a manifest.
pub(crate) fn lacks_manifest(path: &Path) -> bool {
    path.is_dir() && path.join(MANIFEST_NAME).try_exists().is_ok_and(|exists| !exists)
}

/// Returns the manifest's checksums.
fn read_manifest(path: &Path) -> io::Result<Vec<Value>> {
    let text = fs::File::open(path)?.take(MANIFEST_SIZE_BYTES_MAX);
    let manifest: Value = serde_json::from_reader(io::BufReader::new(text))?;
    let checksums = manifest["checksums"].as_array().filter(|checksums| {
        manifest["format"] == MANIFEST_FORMAT && (1..=SHARDS_MAX.into()).contains(&checksums.len())
    });
    checksums.cloned().ok_or_else(|| io::Error::other("this release cannot read the manifest"))
}

pub(super) fn file_of(directory: &Path, shard: usize) -> PathBuf {
    directory.join(format!("shard-{shard}.db"))
}

/// The checksum at the end of a backup file, in hexadecimal.
fn stated_checksum(path: &Path) -> io::Result<String> {
    let (file, mut checksum) = (fs::File::open(path)?, [0; CHECKSUM_SIZE_BYTES]);
    let offset = file.metadata()?.len().saturating_sub(CHECKSUM_SIZE_BYTES as u64);
    file.read_exact_at(&mut checksum, offset)?;
    Ok(checksum.iter().map(|byte| format!("{byte:02x}")).collect())
}
