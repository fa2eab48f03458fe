//! The storage of an archive: a directory or a prefix in an S3 bucket. Paths are relative to it.
//!
//! Invariants:
//! - A file appears under its name only when it is complete, and is durable once its write returns.
//! - [`Store::create`] never replaces a file, so of two processes only one gets a name.
//! - A write that lacks space fails with [`ArchiveError::Full`]. Reading and removing need none.
//! - No error contains a credential.

mod credentials;
mod directory;
#[cfg(test)]
mod directory_test;
mod explanation;
mod file_time;
mod s3;
#[cfg(test)]
mod s3_test;
mod scratch;
mod transport;
mod upgrade;

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use directory::Directory;
use futures_util::{StreamExt, TryFutureExt, TryStreamExt, stream};
use member::files::data_directory::make_directory;
use object_store::local::LocalFileSystem;
use object_store::memory::InMemory;
use object_store::{Error, ObjectStore, ObjectStoreExt, PutMode};
pub(super) use scratch::Scratch;
use serde_json::{Value, json};
use tokio::task::spawn_blocking;

use super::error::{ArchiveError, failed};
use super::group::{GROUPS_DIRECTORY, Group, sequence_in};
use super::segment::FORMAT;
use crate::common::directions::{ARCHIVE_MARKER, Kind, misplaced};

/// The file that identifies an archive.
pub(super) const MARKER_PATH: &str = ARCHIVE_MARKER;
const MARKER_SIZE_BYTES_MAX: u64 = 4096;
/// How much of a large file one request carries.
const PART_SIZE_BYTES: u64 = 8 << 20;
/// S3 allows 10,000 parts.
const PARTS_MAX: u64 = 9_000;
const PARTS_IN_FLIGHT_MAX: usize = 4;

/// An archive's files. Clones share their connections.
#[derive(Clone, Debug)]
pub(super) struct Store {
    objects: Arc<dyn ObjectStore>,
    location: String,
    /// Set if the archive is a directory. It writes the files, which `objects` reads and removes.
    directory: Option<Arc<Directory>>,
}

impl Store {
    /// Opens `location`, which must exist if it is a directory. Sends no request.
    pub(super) fn open(location: &str) -> Result<Store, ArchiveError> {
        let (objects, directory): (Arc<dyn ObjectStore>, _) = match location.split_once("://") {
            Some(("s3", rest)) => (Arc::new(s3::open(rest)?), None),
            Some(_) => {
                let reason = "an archive is a directory or s3://BUCKET/PREFIX";
                return Err(ArchiveError::Refused(reason.to_owned()));
            }
            None => {
                let unusable =
                    |cause: String| failed(format_args!("cannot open {location}"), cause);
                std::fs::read_dir(location).map_err(|error| {
                    other_kind(location).unwrap_or_else(|| unusable(error.to_string()))
                })?;
                let files = LocalFileSystem::new_with_prefix(location);
                let files = files.map_err(|error| unusable(error.to_string()))?;
                let directory = Directory::new(Path::new(location), &directory::NAMINGS);
                let directory = directory.map_err(|error| unusable(error.to_string()))?;
                (
                    Arc::new(files.with_fsync(true).with_automatic_cleanup(true)),
                    Some(Arc::new(directory)),
                )
            }
        };
        Ok(Store { objects, location: location.to_owned(), directory })
    }

    /// Like [`Store::open`], but creates a missing directory.
    pub(super) fn open_or_create(location: &str) -> Result<Store, ArchiveError> {
        if !location.contains("://") {
            make_directory(Path::new(location)).map_err(|error| {
                other_kind(location).unwrap_or(ArchiveError::Failed(error.to_string()))
            })?;
        }
        Store::open(location)
    }

    /// An empty store for a fuzz target.
    pub(super) fn in_memory() -> Store {
        Store { objects: Arc::new(InMemory::new()), location: String::new(), directory: None }
    }

    pub(super) fn location(&self) -> &str {
        &self.location
    }

    /// The ID of the archive's cluster, or `None` if there is no archive yet.
    pub(super) async fn cluster_id(&self) -> Result<Option<u64>, ArchiveError> {
        let Some(text) = self.read_start(MARKER_PATH, MARKER_SIZE_BYTES_MAX).await? else {
            return Ok(None);
        };
        let refused =
            |reason| ArchiveError::Refused(format!("{}: {MARKER_PATH} {reason}", self.location));
        let marker: Value = serde_json::from_slice(&text).unwrap_or_default();
        if marker["format"].as_u64().is_some_and(|format| format != u64::from(FORMAT)) {
            return Err(refused("has a format that this release cannot read; use a newer release"));
        }
        let id = marker["cluster_id"].as_str().and_then(|id| u64::from_str_radix(id, 16).ok());
        id.filter(|_| marker["format"] == FORMAT).map(Some).ok_or_else(|| {
            refused("is corrupt; write it again as docs/format/archive.md describes")
        })
    }

    /// Like [`Store::cluster_id`], for a command that needs an archive.
    pub(super) async fn expect_archive(&self) -> Result<u64, ArchiveError> {
        let reason = format!(
            "{} is not an archive: it has no {MARKER_PATH}; name the place that `corestone backup \
             run --to` wrote to (see docs/backup.md)",
            self.location
        );
        self.cluster_id()
            .await?
            .ok_or_else(|| other_kind(&self.location).unwrap_or(ArchiveError::Refused(reason)))
    }

    /// Makes this the archive of a cluster, unless it is another's. Writes only to a new archive.
    pub(super) async fn claim(&self, cluster_id: u64) -> Result<(), ArchiveError> {
        let location = &self.location;
        let owner = match self.cluster_id().await? {
            Some(owner) => owner,
            None if self.create(MARKER_PATH, marker(cluster_id)).await? => cluster_id,
            None => self.expect_archive().await?,
        };
        if owner != cluster_id {
            return Err(ArchiveError::Refused(format!(
                "{location} is the archive of cluster {owner:x}, and the endpoints belong to cluster \
                 {cluster_id:x}; give --to another destination"
            )));
        }
        Ok(())
    }

    /// Checks with a trial write that a claimed archive can be written, and keeps a name that is
    /// taken. This needs free space.
    pub(super) async fn check_writes(&self, cluster_id: u64) -> Result<(), ArchiveError> {
        let location = &self.location;
        let create = || self.create(MARKER_PATH, marker(cluster_id));
        // The first write also succeeds if the marker has just been lost.
        if create().await? && create().await? {
            return Err(ArchiveError::Refused(format!(
                "{location} ignores conditional writes (If-None-Match), so two processes could \
                 overwrite each other's files; use a server that supports them"
            )));
        }
        Ok(())
    }

    /// The groups that have a directory, in order.
    pub(super) async fn groups(&self) -> Result<Vec<Group>, ArchiveError> {
        let listing = self.objects.list_with_delimiter(Some(&GROUPS_DIRECTORY.into())).await;
        let listing = listing.map_err(|error| self.failed("list", GROUPS_DIRECTORY, &error))?;
        let names = listing.common_prefixes.iter().filter_map(|path| path.filename());
        let mut groups: Vec<_> = names.filter_map(Group::from_directory_name).collect();
        groups.sort();
        Ok(groups)
    }

    /// Visits the name and the size of each file in a directory, in any order.
    pub(super) async fn list(
        &self,
        directory: &str,
        mut visit: impl FnMut(&str, u64),
    ) -> Result<(), ArchiveError> {
        let mut files = self.objects.list(Some(&directory.into()));
        let unreadable = |error| self.failed("list", directory, &error);
        while let Some(file) = files.try_next().await.map_err(unreadable)? {
            visit(file.location.filename().unwrap_or_default(), file.size);
        }
        Ok(())
    }

    /// Reads the first `size_bytes` of a file, or all of a shorter one. `None` if it is missing.
    pub(super) async fn read_start(
        &self,
        path: &str,
        size_bytes: u64,
    ) -> Result<Option<Bytes>, ArchiveError> {
        match self.objects.get_range(&path.into(), 0..size_bytes).await {
            Ok(bytes) => Ok(Some(bytes)),
            Err(Error::NotFound { .. }) => Ok(None),
            // No range is valid in an empty file.
            Err(_) if matches!(self.size_of(path).await, Ok(Some(0))) => Ok(Some(Bytes::new())),
            Err(error) => Err(self.failed("read", path, &error)),
        }
    }

    /// `None` if the file is missing.
    pub(super) async fn size_of(&self, path: &str) -> Result<Option<u64>, ArchiveError> {
        match self.objects.head(&path.into()).await {
            Ok(file) => Ok(Some(file.size)),
            Err(Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(self.failed("read", path, &error)),
        }
    }

    /// Copies a file of `size_bytes` to `output`, in several parts at a time.
    pub(super) async fn download(
        &self,
        path: &str,
        size_bytes: u64,
        output: &mut File,
    ) -> Result<(), ArchiveError> {
        let (location, starts) = (path.into(), (0..size_bytes).step_by(PART_SIZE_BYTES as usize));
        let read = |start: u64| {
            self.objects.get_range(&location, start..size_bytes.min(start + PART_SIZE_BYTES))
        };
        let mut parts = stream::iter(starts).map(read).buffered(PARTS_IN_FLIGHT_MAX);
        while let Some(part) =
            parts.try_next().await.map_err(|it| self.failed("read", path, &it))?
        {
            output.write_all(&part).map_err(Scratch::failed)?;
        }
        Ok(())
    }

    /// Writes a new file. Returns false, and changes nothing, if the name is taken.
    pub(super) async fn create(&self, path: &str, bytes: Bytes) -> Result<bool, ArchiveError> {
        if let Some(directory) = &self.directory {
            return self.create_in(directory, path, move |file| file.write_all(&bytes)).await;
        }
        match self.objects.put_opts(&path.into(), bytes.into(), PutMode::Create.into()).await {
            Ok(_) => Ok(true),
            Err(Error::AlreadyExists { .. }) => Ok(false),
            Err(error) => Err(self.failed("write", path, &error)),
        }
    }

    /// Writes a small file in one step, in place of any that has the name.
    pub(super) async fn replace(&self, path: &str, bytes: Bytes) -> Result<(), ArchiveError> {
        let written = self.objects.put(&path.into(), bytes.into()).await;
        written.map(drop).map_err(|error| self.failed("write", path, &error))
    }

    async fn create_in(
        &self,
        directory: &Arc<Directory>,
        path: &str,
        fill: impl FnOnce(&mut File) -> io::Result<()> + Send + 'static,
    ) -> Result<bool, ArchiveError> {
        let (directory, name) = (Arc::clone(directory), path.to_owned());
        self.blocking("write", path, move || directory.create(&name, fill)).await
    }

    /// Runs `work` on another thread, so that a slow disk stops no other task.
    async fn blocking<T: Send + 'static>(
        &self,
        verb: &str,
        path: &str,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> Result<T, ArchiveError> {
        let result = spawn_blocking(work).await.unwrap_or_else(|error| Err(error.into()));
        result.map_err(|it| self.error(verb, path, &it.to_string(), directory::is_full(&it)))
    }

    /// Copies `size_bytes` of `file` to a path that no other process uses.
    pub(super) async fn upload(
        &self,
        path: &str,
        file: &File,
        size_bytes: u64,
    ) -> Result<(), ArchiveError> {
        if let Some(directory) = &self.directory {
            // The copy ends, and frees its space, if this future is dropped.
            let file = Arc::new(file.try_clone().map_err(Scratch::failed)?);
            let source = Arc::downgrade(&file);
            let copy = move |output: &mut File| {
                (0..size_bytes).step_by(PART_SIZE_BYTES as usize).try_for_each(|start| {
                    let file = source.upgrade().ok_or(io::ErrorKind::Interrupted)?;
                    let part_size_bytes = PART_SIZE_BYTES.min(size_bytes - start);
                    output.write_all(&read_part(&file, start, part_size_bytes)?)
                })
            };
            return self.create_in(directory, path, copy).await.map(drop);
        }
        let unwritable = |error| self.failed("write", path, &error);
        let part_size_bytes = PART_SIZE_BYTES.max(size_bytes / PARTS_MAX);
        let read = |start: u64| {
            read_part(file, start, part_size_bytes.min(size_bytes - start)).map_err(Scratch::failed)
        };
        if size_bytes <= part_size_bytes {
            let written = self.objects.put(&path.into(), read(0)?.into()).await;
            return written.map(drop).map_err(unwritable);
        }
        let mut upload = self.objects.put_multipart(&path.into()).await.map_err(unwritable)?;
        let parts = stream::iter((0..size_bytes).step_by(part_size_bytes as usize))
            .map(|start| Ok(upload.put_part(read(start)?.into()).map_err(unwritable)));
        let mut written = parts.try_buffer_unordered(PARTS_IN_FLIGHT_MAX).try_collect().await;
        if written.is_ok() {
            written = upload.complete().await.map(drop).map_err(unwritable);
        }
        if written.is_err() {
            // The first error is the one to report.
            let _ = upload.abort().await;
        }
        written
    }

    /// Removes the segments or bases of a directory whose names have a number below `sequence`.
    pub(super) async fn remove_before(
        &self,
        directory: &str,
        sequence: u64,
    ) -> Result<(), ArchiveError> {
        let is_expired =
            move |name: &str| sequence_in(name).is_some_and(|number| number < sequence);
        if let Some(root) = self.directory.clone() {
            let path = directory.to_owned();
            self.blocking("clean", directory, move || root.clean(&path, is_expired)).await?;
        }
        let mut paths = Vec::new();
        let note =
            |name: &str, _| paths.extend(is_expired(name).then(|| format!("{directory}/{name}")));
        self.list(directory, note).await?;
        let paths = stream::iter(paths).map(|path| Ok(path.into())).boxed();
        let mut results = self.objects.delete_stream(paths);
        while let Some(result) = results.next().await {
            match result {
                Ok(_) | Err(Error::NotFound { .. }) => {}
                Err(error) => return Err(self.failed("remove files in", directory, &error)),
            }
        }
        Ok(())
    }

    fn failed(&self, verb: &str, path: &str, error: &Error) -> ArchiveError {
        if self.directory.is_some() {
            return self.error(verb, path, &error.to_string(), false);
        }
        let cause = explanation::describe(error);
        self.error(verb, path, &cause, explanation::is_full(&cause))
    }

    fn error(&self, verb: &str, path: &str, cause: &str, is_full: bool) -> ArchiveError {
        let text = format!("cannot {verb} {}/{path}: {cause}", self.location.trim_end_matches('/'));
        if is_full { ArchiveError::Full(text) } else { ArchiveError::Failed(text) }
    }
}

/// The refusal of a location that another command takes.
fn other_kind(location: &str) -> Option<ArchiveError> {
    misplaced(Path::new(location), &[Kind::Archive]).map(ArchiveError::Refused)
}

fn marker(cluster_id: u64) -> Bytes {
    let marker = json!({ "format": FORMAT, "cluster_id": format!("{cluster_id:x}") });
    format!("{marker:#}\n").into()
}

fn read_part(file: &File, start: u64, size_bytes: u64) -> io::Result<Bytes> {
    let mut part = vec![0; size_bytes as usize];
    file.read_exact_at(&mut part, start).map(|()| part.into())
}
