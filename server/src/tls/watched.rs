//! Caches a value parsed from files and reloads it when they change, so that certificates and
//! revocation lists can be renewed without a restart.
//!
//! The files are checked at every handshake, as in etcd.
//!
//! Invariants:
//! - If a reload fails, it is tried again at the next handshake.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use crate::config::ConfigError;

/// A value parsed from files, which is reloaded when they change.
#[derive(Debug)]
pub(super) struct Watched<T> {
    paths: Vec<PathBuf>,
    read: fn(&[PathBuf]) -> Result<T, ConfigError>,
    cached: Mutex<Cached<T>>,
}

#[derive(Debug)]
struct Cached<T> {
    /// The files' stamps at the last successful load.
    stamps: Vec<Stamp>,
    value: Arc<T>,
}

/// A file's inode, size and change time, which differ after a write, rename or chmod. `None` if the
/// file is missing.
type Stamp = Option<(u64, u64, i64, i64)>;

impl<T> Watched<T> {
    /// Loads the value for the first time.
    ///
    /// # Errors
    /// A file is unusable. The error names the file and the problem.
    pub fn load(
        paths: &[&Path],
        read: fn(&[PathBuf]) -> Result<T, ConfigError>,
    ) -> Result<Watched<T>, ConfigError> {
        let paths: Vec<_> = paths.iter().map(|path| path.to_path_buf()).collect();
        // Take the stamps first, so that a write during the load triggers another load.
        let stamps = stamps_of(&paths);
        let cached = Mutex::new(Cached { stamps, value: Arc::new(read(&paths)?) });
        Ok(Watched { paths, read, cached })
    }

    /// Returns the value, reloading it if the files have changed.
    ///
    /// # Errors
    /// A file is unusable. The error names the file and the problem.
    pub fn current(&self) -> Result<Arc<T>, ConfigError> {
        let mut cached = self.cached.lock().unwrap_or_else(PoisonError::into_inner);
        let stamps = stamps_of(&self.paths);
        if stamps != cached.stamps {
            *cached = Cached { stamps, value: Arc::new((self.read)(&self.paths)?) };
        }
        Ok(Arc::clone(&cached.value))
    }

    /// Returns the current value, or the last good one while the files are unusable.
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
