//! Opens a backup file, verifies the SHA-256 checksum at its end, and reads its records.
//!
//! Invariant: the checksum is verified on what the disk holds. The data of a failed write could otherwise
//! pass, and leave the page cache before the records are read.

use std::fs::File;
use std::ops::ControlFlow;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::{fmt, io};

use net::etcd::backup::{BackupError, CHECKSUM_SIZE_BYTES, Reader, Source};
use shard::settle::LastStop;

use super::SnapshotError;
use crate::base::checksum::Checksum;
use crate::base::progress;
use crate::files::data_directory::settle;

/// An open backup file. Its errors include its path.
#[derive(Debug)]
pub struct BackupFile {
    path: PathBuf,
    reader: Reader<FileSource>,
}

/// The file that a backup's pages are read from.
#[derive(Debug)]
pub struct FileSource(File);

impl Source for FileSource {
    type Error = io::Error;

    fn read_exact_at(&self, offset_bytes: u64, out: &mut [u8]) -> io::Result<()> {
        self.0.read_exact_at(out, offset_bytes).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => io::Error::other("the file is truncated"),
            _ => error,
        })
    }
}

impl BackupFile {
    /// Opens a backup and verifies its checksum, unless `skips_checksum` is set.
    pub fn open(path: &Path, skips_checksum: bool) -> Result<BackupFile, SnapshotError> {
        if path.is_dir() {
            let (path, reason) = (path.into(), "it is a directory".to_owned());
            return Err(SnapshotError::Backup { path, reason, remedy: "name a backup file" });
        }
        let file = File::open(path)
            .map_err(|error| SnapshotError::File(path.to_path_buf(), error.to_string()))?;
        if !skips_checksum {
            // A read-only medium may refuse the sync. The checksum decides.
            let _ = settle::file(&file, LastStop::Unknown);
        }
        BackupFile::read(file, path, skips_checksum)
    }

    /// Like [`BackupFile::open`], for a temporary file that this process has written. Errors call it
    /// `name`.
    pub fn from_written(file: File, name: &str) -> Result<BackupFile, SnapshotError> {
        file.sync_data().map_err(|error| {
            SnapshotError::Usage(format!(
                "cannot write the temporary file for {name}: {error}; check its disk"
            ))
        })?;
        BackupFile::read(file, Path::new(name), false)
    }

    fn read(file: File, path: &Path, skips_checksum: bool) -> Result<BackupFile, SnapshotError> {
        let refused = |reason, remedy| SnapshotError::Backup { path: path.into(), reason, remedy };
        let unreadable = |error: io::Error| SnapshotError::invalid(path, error);
        // Check the format first, so that a file of another kind is not reported as a checksum
        // mismatch.
        let reader = Reader::open(FileSource(file.try_clone().map_err(unreadable)?));
        let reader = reader.map_err(|error| match (&error, compression_of(&file)) {
            (BackupError::NoMeta | BackupError::Source(_), Some(format)) => {
                refused(format!("the file is compressed with {format}"), "decompress it first")
            }
            _ => SnapshotError::invalid(path, error),
        })?;
        if !skips_checksum
            && let Some((reason, remedy)) = checksum_fault(&file).map_err(unreadable)?
        {
            return Err(refused(reason, remedy));
        }
        Ok(BackupFile { path: path.to_path_buf(), reader })
    }

    /// Returns the reader of the backup's buckets.
    pub fn reader(&self) -> &Reader<FileSource> {
        &self.reader
    }

    /// Returns an error that rejects this file for `reason`.
    pub fn refuse(&self, reason: impl fmt::Display) -> SnapshotError {
        SnapshotError::invalid(&self.path, reason)
    }

    /// Visits a bucket's records in order, up to the first error. Returns whether it exists.
    pub fn for_each(
        &self,
        bucket: &str,
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), SnapshotError>,
    ) -> Result<bool, SnapshotError> {
        let mut visited = Ok(());
        let exists = self.reader.for_each(bucket, |key, value| {
            visited = visit(key, value);
            if visited.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        visited?;
        exists.map_err(|error| self.refuse(error))
    }
}

/// Verifies the checksum. Returns etcdutl's message and the remedy if it is missing or wrong.
fn checksum_fault(file: &File) -> io::Result<Option<(String, &'static str)>> {
    let size_bytes = file.metadata()?.len();
    // The database is a whole number of sectors, so the remainder is the checksum.
    if size_bytes % SECTOR_SIZE_BYTES != CHECKSUM_SIZE_BYTES as u64 {
        let remedy = "if the file was cut short, copy it again; if it is from etcd's data directory, \
                      use `corestone snapshot restore --skip-hash-check`";
        return Ok(Some(("snapshot missing hash but --skip-hash-check=false".to_owned(), remedy)));
    }
    let end = size_bytes - CHECKSUM_SIZE_BYTES as u64;
    let mut expected = [0; CHECKSUM_SIZE_BYTES];
    file.read_exact_at(&mut expected, end)?;
    let found = checksum_of(file, end)?;
    let reason = format!("expected sha256 {expected:02x?}, got {found:02x?}");
    Ok((found != expected)
        .then_some((reason, "the file is corrupt, so copy it again or use another")))
}

fn checksum_of(file: &File, end: u64) -> io::Result<[u8; CHECKSUM_SIZE_BYTES]> {
    let mut checksum = Checksum::default();
    let mut piece = vec![0; PIECE_SIZE_BYTES];
    let bar = progress::bytes("Verifying the checksum", end);
    let mut offset = 0;
    while offset < end {
        let size = (end - offset).min(PIECE_SIZE_BYTES as u64) as usize;
        file.read_exact_at(&mut piece[..size], offset)?;
        checksum.update(&piece[..size]);
        offset += size as u64;
        bar.set_position(offset);
    }
    Ok(checksum.finish())
}

/// Recognises common compression formats by their magic bytes, because backups are often archived
/// compressed.
fn compression_of(file: &File) -> Option<&'static str> {
    let mut magic = [0; 4];
    file.read_exact_at(&mut magic, 0).ok()?;
    match &magic {
        [0x1f, 0x8b, ..] => Some("gzip"),
        [0x28, 0xb5, 0x2f, 0xfd] => Some("zstd"),
        b"\xfd7zX" => Some("xz"),
        b"PK\x03\x04" => Some("zip"),
        _ => None,
    }
}

const SECTOR_SIZE_BYTES: u64 = 512;
const PIECE_SIZE_BYTES: usize = 1 << 20;
