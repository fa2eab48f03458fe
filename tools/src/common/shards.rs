//! The backup of one keyspace as a directory: an ordinary backup file per shard, and a manifest that lists their
//! checksums in the order of the shards.
//!
//! Invariants:
//! - The directory gets its name only when it is complete and durable, and never replaces one that
//!   has files.
//! - A shard's file is opened only if the manifest has its checksum, so files of different backups
//!   are not restored together by accident.
//! - Without a manifest, the number of shards comes from the files' labels or from the operator. It is never guessed.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::{Path, PathBuf};

use api::keyspace::SHARDS_MAX;
use member::files::data_directory::{random_u64, sync_directory};
use member::restore::SnapshotError;
use member::restore::file::BackupFile;
use net::etcd::backup::CHECKSUM_SIZE_BYTES;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::label::Label;
use super::part_file::PartFile;
use super::saved_settings::SavedSettings;

const MANIFEST_NAME: &str = "manifest.json";
const MANIFEST_FORMAT: u64 = 1;

/// What a directory's manifest says of its files.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Manifest {
    pub keyspace: String,
    /// It is stored as the number of checksums.
    #[serde(skip)]
    pub shards: u16,
    /// The shards together hold a state that the keyspace once had. Release 0.2.4 does not write this.
    pub is_one_moment: bool,
    /// `snapshot save` records them only with `--all`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub settings: Option<SavedSettings>,
}

#[derive(Serialize, Deserialize)]
struct Stored<M> {
    format: u64,
    #[serde(flatten)]
    manifest: M,
    checksums: Vec<String>,
}

/// A directory that is being written, under a temporary name beside its destination. It is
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
                "it exists, and this backup is saved into a new or empty directory",
            ));
        }
        let mut path = destination.as_os_str().to_owned();
        path.push(format!(".{:08x}.part", random_u64()? as u32));
        DirBuilder::new().mode(0o700).create(&path)?;
        Ok(PartDirectory { path: path.into(), destination })
    }

    /// The temporary name.
    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Where a shard's backup is to be saved.
    pub(crate) fn file_of(&self, shard: u16) -> PathBuf {
        file_of(&self.path, shard)
    }

    /// Adds the manifest, and makes the directory durable under its final name.
    pub(crate) fn commit(self, manifest: &Manifest) -> io::Result<()> {
        let checksums = (0..manifest.shards).map(|shard| stated_checksum(&self.file_of(shard)));
        let checksums = checksums.collect::<io::Result<_>>()?;
        self.commit_with(MANIFEST_NAME, &Stored { format: MANIFEST_FORMAT, manifest, checksums })
    }

    /// Like [`PartDirectory::commit`], with any JSON file.
    pub(super) fn commit_with(self, name: &str, json: &impl Serialize) -> io::Result<()> {
        let mut file = PartFile::create(&self.path.join(name))?;
        file.write_all(format!("{}\n", serde_json::to_string_pretty(json)?).as_bytes())?;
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

/// Opens the files of a directory, in the order of the shards. `stated` is their number according to the operator.
pub(crate) fn open(
    directory: &Path,
    stated: Option<u16>,
) -> Result<(Vec<BackupFile>, Manifest), SnapshotError> {
    if directory.join(MANIFEST_NAME).try_exists().is_ok_and(|exists| !exists) {
        let shards = count_without_manifest(directory, stated)?;
        let files = (0..shards).map(|shard| BackupFile::open(&file_of(directory, shard), false));
        return Ok((files.collect::<Result<_, _>>()?, Manifest { shards, ..Manifest::default() }));
    }
    let Stored { manifest, checksums, .. } = read_manifest(directory)?;
    let open_shard = |(shard, expected): (u16, String)| {
        let path = file_of(directory, shard);
        let file = BackupFile::open(&path, false)?;
        if expected != stated_checksum(&path).map_err(|error| file.refuse(error))? {
            return Err(file.refuse("it is not the file that was saved with this manifest"));
        }
        Ok(file)
    };
    Ok(((0..).zip(checksums).map(open_shard).collect::<Result<_, _>>()?, manifest))
}

/// The number of shards that the keyspace had. Each has its file.
fn count_without_manifest(directory: &Path, stated: Option<u16>) -> Result<u16, SnapshotError> {
    let refused = |path, reason, remedy| Err(SnapshotError::Backup { path, reason, remedy });
    let present = Vec::from_iter((0..SHARDS_MAX).filter(|it| file_of(directory, *it).is_file()));
    let label_of = |shard: &u16| Some((*shard, Label::read(&file_of(directory, *shard))?));
    let labels = Vec::from_iter(present.iter().filter_map(label_of).filter(|it| 1 < it.1.shards));
    let Some(shards) = labels.first().map(|(_, label)| label.shards).or(stated) else {
        return refused(
            directory.join(MANIFEST_NAME),
            "it does not exist, and no file records how many shards the keyspace had".to_owned(),
            "if you are sure of that number, give it as --saved-shards",
        );
    };
    let is_foreign =
        |(shard, label): &&(u16, Label)| (label.shard, label.shards) != (*shard, shards);
    if let Some((shard, label)) = labels.iter().find(is_foreign) {
        let reason =
            format!("it is shard {} of {}, not {shard} of {shards}", label.shard, label.shards);
        return refused(
            file_of(directory, *shard),
            reason,
            "use the files of one keyspace, each under its number",
        );
    }
    if let Some(surplus) = present.iter().find(|shard| shards <= **shard) {
        let reason = format!("a keyspace with {shards} shards has no such file");
        return refused(
            file_of(directory, *surplus),
            reason,
            "remove it, or correct --saved-shards",
        );
    }
    if let Some(missing) = (0..shards).find(|shard| !present.contains(shard)) {
        let reason = format!("it is missing, and the keyspace had {shards} shards");
        let remedy = "add the missing files, or restore each file into a keyspace of its own";
        return refused(file_of(directory, missing), reason, remedy);
    }
    Ok(shards)
}

/// Reads a directory's manifest, without checking the files.
pub(crate) fn manifest(directory: &Path) -> Result<Manifest, SnapshotError> {
    read_manifest(directory).map(|stored| stored.manifest)
}

fn read_manifest(directory: &Path) -> Result<Stored<Manifest>, SnapshotError> {
    let path = directory.join(MANIFEST_NAME);
    let mut stored: Stored<Manifest> =
        read_json(&path).map_err(|error| SnapshotError::invalid(&path, error))?;
    stored.manifest.shards = stored.checksums.len().try_into().unwrap_or(0);
    match stored.format == MANIFEST_FORMAT && (1..=SHARDS_MAX).contains(&stored.manifest.shards) {
        true => Ok(stored),
        false => Err(SnapshotError::invalid(&path, "this release cannot read the manifest")),
    }
}

pub(super) fn read_json<T: DeserializeOwned>(path: &Path) -> io::Result<T> {
    Ok(serde_json::from_str(&member::base::input::read_text(path)?)?)
}

pub(super) fn file_of(directory: &Path, shard: u16) -> PathBuf {
    directory.join(format!("shard-{shard}.db"))
}

/// The checksum at the end of a backup file, in hexadecimal.
fn stated_checksum(path: &Path) -> io::Result<String> {
    let (file, mut checksum) = (fs::File::open(path)?, [0; CHECKSUM_SIZE_BYTES]);
    let offset = file.metadata()?.len().saturating_sub(CHECKSUM_SIZE_BYTES as u64);
    file.read_exact_at(&mut checksum, offset)?;
    Ok(checksum.iter().map(|byte| format!("{byte:02x}")).collect())
}
