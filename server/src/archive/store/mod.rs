//! The storage of an archive: a directory or a prefix in an S3 bucket. Paths are relative to it.
//!
//! Invariants:
//! - A file appears under its name only when it is complete, and is durable once its write returns.
//! - [`Store::create`] never replaces a file, so of two processes only one gets a name.
//! - No error contains a credential.

mod s3;
mod scratch;

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::local::LocalFileSystem;
use object_store::{Error, ObjectStore, ObjectStoreExt, PutMode, WriteMultipart};
pub(super) use scratch::Scratch;
use serde_json::{Value, json};

use super::error::{ArchiveError, failed};
use super::group::{GROUPS_DIRECTORY, Group, sequence_in};
use super::segment::FORMAT;
use crate::data_directory::make_directory;

/// The file that identifies an archive.
const MARKER_PATH: &str = "corestone-archive.json";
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
    /// Set unless the archive is in S3.
    directory: Option<PathBuf>,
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
                std::fs::read_dir(location).map_err(|error| unusable(error.to_string()))?;
                let files = LocalFileSystem::new_with_prefix(location);
                let files = files.map_err(|error| unusable(error.to_string()))?;
                (
                    Arc::new(files.with_fsync(true).with_automatic_cleanup(true)),
                    Some(location.into()),
                )
            }
        };
        Ok(Store { objects, location: location.to_owned(), directory })
    }

    /// Like [`Store::open`], but creates a missing directory.
    pub(super) fn open_or_create(location: &str) -> Result<Store, ArchiveError> {
        if !location.contains("://") {
            make_directory(Path::new(location))
                .map_err(|error| ArchiveError::Failed(error.to_string()))?;
        }
        Store::open(location)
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
        id.filter(|_| marker["format"] == FORMAT).map(Some).ok_or_else(|| refused("is corrupt"))
    }

    /// Like [`Store::cluster_id`], for a command that needs an archive.
    pub(super) async fn expect_archive(&self) -> Result<u64, ArchiveError> {
        let reason = format!("{} is not an archive: it has no {MARKER_PATH}", self.location);
        self.cluster_id().await?.ok_or(ArchiveError::Refused(reason))
    }

    /// Makes this the archive of a cluster, unless it is another's.
    pub(super) async fn claim(&self, cluster_id: u64) -> Result<(), ArchiveError> {
        let marker = json!({ "format": FORMAT, "cluster_id": format!("{cluster_id:x}") });
        let (marker, location) = (Bytes::from(format!("{marker:#}\n")), &self.location);
        if self.cluster_id().await?.is_none() {
            self.create(MARKER_PATH, marker.clone()).await?;
        }
        let owner = self.expect_archive().await?;
        if owner != cluster_id {
            return Err(ArchiveError::Refused(format!(
                "{location} is the archive of cluster {owner:x}, and the endpoints belong to cluster \
                 {cluster_id:x}; give --to another destination"
            )));
        }
        if self.create(MARKER_PATH, marker).await? {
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

    /// Copies a file of `size_bytes` to `output`, in parts, so that each request is short.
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
        match self.objects.put_opts(&path.into(), bytes.into(), PutMode::Create.into()).await {
            Ok(_) => Ok(true),
            Err(Error::AlreadyExists { .. }) => Ok(false),
            Err(error) => Err(self.failed("write", path, &error)),
        }
    }

    /// Copies `size_bytes` of `file` to a path that no other process uses.
    pub(super) async fn upload(
        &self,
        path: &str,
        file: &File,
        size_bytes: u64,
    ) -> Result<(), ArchiveError> {
        let unwritable = |error| self.failed("write", path, &error);
        let part_size_bytes = PART_SIZE_BYTES.max(size_bytes / PARTS_MAX);
        let read = |start: u64| {
            let mut part = vec![0; part_size_bytes.min(size_bytes - start) as usize];
            file.read_exact_at(&mut part, start)
                .map(|()| Bytes::from(part))
                .map_err(Scratch::failed)
        };
        if size_bytes <= part_size_bytes {
            let written = self.objects.put(&path.into(), read(0)?.into()).await;
            return written.map(drop).map_err(unwritable);
        }
        let upload = self.objects.put_multipart(&path.into()).await.map_err(unwritable)?;
        let mut upload = WriteMultipart::new_with_chunk_size(upload, part_size_bytes as usize);
        for start in (0..size_bytes).step_by(part_size_bytes as usize) {
            let ready = upload.wait_for_capacity(PARTS_IN_FLIGHT_MAX).await.map_err(unwritable);
            match ready.and_then(|()| read(start)) {
                Ok(part) => upload.put(part),
                Err(error) => {
                    // The first error is the one to report.
                    let _ = upload.abort().await;
                    return Err(error);
                }
            }
        }
        upload.finish().await.map(drop).map_err(unwritable)
    }

    /// Removes the segments or bases of a directory whose names have a number below `sequence`.
    pub(super) async fn remove_before(
        &self,
        directory: &str,
        sequence: u64,
    ) -> Result<(), ArchiveError> {
        let is_expired = |name: &str| sequence_in(name).is_some_and(|number| number < sequence);
        if let Some(root) = &self.directory {
            remove_partial_files(&root.join(directory), is_expired)
                .map_err(|error| failed(format_args!("cannot clean {directory}"), error))?;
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
        let cause = if self.directory.is_some() { error.to_string() } else { s3::describe(error) };
        failed(format_args!("cannot {verb} {}/{path}", self.location.trim_end_matches('/')), cause)
    }
}

/// Removes what killed processes left. `object_store` writes a file as `NAME#N` first, and hides such
/// names from its listings.
fn remove_partial_files(directory: &Path, is_expired: impl Fn(&str) -> bool) -> io::Result<()> {
    let entries = match std::fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for entry in entries {
        let name = entry?.file_name();
        if name.to_string_lossy().split_once('#').is_some_and(|(name, _)| is_expired(name)) {
            std::fs::remove_file(directory.join(name))?;
        }
    }
    Ok(())
}
