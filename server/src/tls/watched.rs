//! What files say now: who renews them restarts nothing.
//!
//! Invariant: files that cannot be read are tried again at the next handshake.
//! Source: fact sheet of etcd's command line, section 1: etcd reads them at each handshake.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use crate::config::ConfigError;

/// Something that is read from files, again when they change.
#[derive(Debug)]
pub(super) struct Watched<T> {
    paths: Vec<PathBuf>,
    read: fn(&[PathBuf]) -> Result<T, ConfigError>,
    cached: Mutex<Cached<T>>,
}

#[derive(Debug)]
struct Cached<T> {
    /// Of the files when they were read last.
    stamps: Vec<Stamp>,
    value: Arc<T>,
}

/// Inode, size and change time, which differ after a write, a rename or a chmod; `None` while the file
/// is not there.
type Stamp = Option<(u64, u64, i64, i64)>;

impl<T> Watched<T> {
    /// Reads the files.
    ///
    /// # Errors
    /// With the file and what is wrong with it.
    pub fn load(
        paths: &[&Path],
        read: fn(&[PathBuf]) -> Result<T, ConfigError>,
    ) -> Result<Watched<T>, ConfigError> {
        let paths: Vec<_> = paths.iter().map(|path| path.to_path_buf()).collect();
        // Looked at first: what is written meanwhile is read again.
        let stamps = stamps_of(&paths);
        let known = Mutex::new(Cached { stamps, value: Arc::new(read(&paths)?) });
        Ok(Watched { paths, read, cached: known })
    }

    /// What the files hold now.
    ///
    /// # Errors
    /// With the file and what is wrong with it.
    pub fn current(&self) -> Result<Arc<T>, ConfigError> {
        let mut known = self.cached.lock().unwrap_or_else(PoisonError::into_inner);
        let stamps = stamps_of(&self.paths);
        if stamps != known.stamps {
            *known = Cached { stamps, value: Arc::new((self.read)(&self.paths)?) };
        }
        Ok(Arc::clone(&known.value))
    }

    /// What the files hold now or, while they cannot be read, what they held last.
    pub fn current_or_last(&self) -> Arc<T> {
        self.current().unwrap_or_else(|_| {
            Arc::clone(&self.cached.lock().unwrap_or_else(PoisonError::into_inner).value)
        })
    }
}

fn stamps_of(paths: &[PathBuf]) -> Vec<Stamp> {
    let stamp_of = |path: &PathBuf| {
        let metadata = std::fs::metadata(path).ok()?;
        Some((metadata.ino(), metadata.len(), metadata.ctime(), metadata.ctime_nsec()))
    };
    paths.iter().map(stamp_of).collect()
}
