//! Caches a value parsed from files and reloads it when they change, so that certificates, CA
//! files and revocation lists can be renewed without a restart.
//!
//! The files are checked at every handshake, as in etcd.
//!
//! Invariants:
//! - If a reload fails, it is tried again at the next handshake.
//! - Every reload is logged. A failed one is logged once for each state of the files.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use serde_json::json;

use crate::base::config_error::ConfigError;
use crate::base::log::Logger;
use crate::base::secrets::shown_path;

/// A value that is read from files.
pub(super) trait Reloadable: Sized {
    /// The log message after a reload.
    const RELOADED: &'static str;
    /// The log message after a failed reload.
    const FAILED: &'static str;

    /// Reads the value.
    ///
    /// # Errors
    /// A file is unusable. The error names the file and the problem.
    fn read(paths: &[PathBuf]) -> Result<Self, ConfigError>;

    /// Describes the value for the log.
    fn summary(&self) -> String;
}

/// Where reloads are logged. The flags are read before the log exists, so it is attached later,
/// to all clones at once.
#[derive(Clone, Default)]
pub struct ReloadLog(Arc<OnceLock<Logger>>);

impl ReloadLog {
    /// Logs later reloads to `logger`, unless a log is attached already.
    pub fn attach(&self, logger: &Logger) {
        self.0.get_or_init(|| logger.clone());
    }
}

/// The log is not a setting, so it makes no difference between two configurations.
impl PartialEq for ReloadLog {
    fn eq(&self, _: &ReloadLog) -> bool {
        true
    }
}

impl Eq for ReloadLog {}

impl std::fmt::Debug for ReloadLog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ReloadLog")
    }
}

/// A value parsed from files, which is reloaded when they change.
#[derive(Debug)]
pub(super) struct Watched<T> {
    paths: Vec<PathBuf>,
    log: ReloadLog,
    cached: Mutex<Cached<T>>,
}

#[derive(Debug)]
struct Cached<T> {
    /// The files' stamps at the last load, whether it succeeded or not.
    stamps: Vec<Stamp>,
    has_failed: bool,
    /// The result of the last successful load.
    value: Arc<T>,
}

/// A file's inode, size and change time, which differ after a write, rename or chmod. `None` if the
/// file is missing.
pub(crate) type Stamp = Option<(u64, u64, i64, i64)>;

impl<T: Reloadable> Watched<T> {
    /// Loads the value for the first time.
    ///
    /// # Errors
    /// A file is unusable. The error names the file and the problem.
    pub fn load(paths: &[&Path], log: &ReloadLog) -> Result<Watched<T>, ConfigError> {
        let paths: Vec<_> = paths.iter().map(|path| path.to_path_buf()).collect();
        // Take the stamps first, so that a write during the load triggers another load.
        let stamps = stamps_of(&paths);
        let cached = Cached { stamps, has_failed: false, value: Arc::new(T::read(&paths)?) };
        Ok(Watched { paths, log: log.clone(), cached: Mutex::new(cached) })
    }

    /// Returns the value, reloading it if the files have changed.
    ///
    /// # Errors
    /// A file is unusable. The error names the file and the problem.
    pub fn current(&self) -> Result<Arc<T>, ConfigError> {
        let mut cached = self.cached.lock().unwrap_or_else(PoisonError::into_inner);
        let stamps = stamps_of(&self.paths);
        let has_changed = stamps != cached.stamps;
        if has_changed || cached.has_failed {
            let read = T::read(&self.paths);
            if has_changed || read.is_ok() {
                self.report(&read);
            }
            (cached.stamps, cached.has_failed) = (stamps, read.is_err());
            cached.value = Arc::new(read?);
        }
        Ok(Arc::clone(&cached.value))
    }

    /// The first of its files.
    pub fn path(&self) -> &Path {
        &self.paths[0]
    }

    /// Returns the current value, or the last good one while the files are unusable.
    pub fn current_or_last(&self) -> Arc<T> {
        self.current().unwrap_or_else(|_| {
            Arc::clone(&self.cached.lock().unwrap_or_else(PoisonError::into_inner).value)
        })
    }

    fn report(&self, read: &Result<T, ConfigError>) {
        let (Some(logger), Some(path)) = (self.log.0.get(), self.paths.first()) else { return };
        let file = ("file", json!(shown_path(path).to_string()));
        match read {
            Ok(value) => logger.info(T::RELOADED, &[file, ("content", json!(value.summary()))]),
            Err(error) => logger.warn(T::FAILED, &[file, ("error", json!(error.to_string()))]),
        }
    }
}

pub(super) fn stamps_of(paths: &[PathBuf]) -> Vec<Stamp> {
    let stamp_of = |path: &PathBuf| {
        let metadata = std::fs::metadata(path).ok()?;
        Some((metadata.ino(), metadata.len(), metadata.ctime(), metadata.ctime_nsec()))
    };
    paths.iter().map(stamp_of).collect()
}
