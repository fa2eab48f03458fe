//! A backup file that is being written, under a temporary name in the directory where it belongs.
//!
//! Invariants:
//! - The file gets its final name only when it is complete and durable.
//! - Only its owner can read it, because a backup holds every value and password hash.
//! - A file that is dropped before it is committed is removed.

use std::fs::File;
use std::io::{self, Seek, SeekFrom, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use member::base::error::is_disk_full;
use member::files::data_directory::{random_u64, sync_directory};

/// A temporary file that can replace its destination atomically.
#[derive(Debug)]
pub(crate) struct PartFile {
    file: File,
    path: PathBuf,
    destination: PathBuf,
}

impl PartFile {
    /// Creates the temporary file. Its name is random, so neither a concurrent backup nor the
    /// leftover of a killed one is in the way.
    pub(crate) fn create(destination: &Path) -> io::Result<PartFile> {
        let destination = std::path::absolute(destination)?;
        // Renaming would replace a device, a pipe or a symbolic link such as /dev/stdout, instead
        // of writing to it.
        if destination.symlink_metadata().is_ok_and(|existing| !existing.is_file()) {
            return Err(io::Error::other("it is not a regular file"));
        }
        let mut path = destination.as_os_str().to_owned();
        path.push(format!(".{:08x}.part", random_u64()? as u32));
        let file = File::options().write(true).create_new(true).mode(0o600).open(&path)?;
        Ok(PartFile { file, path: path.into(), destination })
    }

    /// The temporary name, as an absolute path.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// The final name, as an absolute path.
    pub(crate) fn destination(&self) -> &Path {
        &self.destination
    }

    pub(crate) fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all(bytes)
    }

    /// Like [`PartFile::write_all`], but tries again on a full disk if `make_space` returns true.
    pub(crate) fn write_all_or(
        &mut self,
        bytes: &[u8],
        make_space: impl FnOnce() -> bool,
    ) -> io::Result<()> {
        let offset_bytes = self.file.stream_position()?;
        match self.write_all(bytes) {
            Err(error) if is_disk_full(&error) && make_space() => {
                self.file.seek(SeekFrom::Start(offset_bytes))?;
                self.write_all(bytes)
            }
            written => written,
        }
    }

    /// Makes the contents durable, so that the commit is quick.
    pub(crate) fn sync(&self) -> io::Result<()> {
        self.file.sync_all()
    }

    /// Like [`PartFile::commit`], under another name in the same directory.
    pub(crate) fn commit_as(mut self, destination: &Path) -> io::Result<()> {
        self.destination = std::path::absolute(destination)?;
        self.commit()
    }

    /// Makes the file durable under its final name.
    pub(crate) fn commit(self) -> io::Result<()> {
        self.sync()?;
        std::fs::rename(&self.path, &self.destination)?;
        sync_directory(self.destination.parent().expect("the path is absolute and names a file"))
    }
}

impl Drop for PartFile {
    fn drop(&mut self) {
        // After a commit, nothing has this name. Otherwise, the caller reports its own error.
        let _ = std::fs::remove_file(&self.path);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_regular_file_is_replaced_and_a_symbolic_link_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let (file, link) = (folder.path().join("file"), folder.path().join("link"));
        std::os::unix::fs::symlink(&file, &link).unwrap();
        let refusal = || PartFile::create(&link).unwrap_err().to_string();
        assert_eq!(refusal(), "it is not a regular file");
        std::fs::write(&file, "old").unwrap();
        assert_eq!(refusal(), "it is not a regular file");
        let mut part = PartFile::create(&file).unwrap();
        part.write_all(b"new").unwrap();
        part.commit().unwrap();
        assert_eq!(std::fs::read(&link).unwrap(), b"new");
    }
}
