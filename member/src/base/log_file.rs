//! A log file that is rotated by size. Rotated files are named as etcd names them, so that its users' log
//! shippers find them. `file-rotate` cannot put the time before the extension.
//!
//! Invariants:
//! - A line is never split between two files.
//! - If rotation fails, writing continues in the current file: an oversized log is better than
//!   none.
//!
//! Source: etcd's `server/embed/config_logging.go`, which uses the lumberjack library.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use jiff::Timestamp;
use jiff::civil::DateTime;

const TIME_FORMAT: &str = "%Y-%m-%dT%H-%M-%S%.3f";

/// When to rotate a log file, and which rotated files to keep.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rotation {
    /// The file is rotated before a write would make it larger than this.
    pub size_bytes_max: u64,
    /// How many of the newest rotated files to keep; 0 keeps all.
    pub backups_max: usize,
    /// Rotated files older than this are deleted; zero means no limit.
    pub age_max: Duration,
}

/// A log file that rotates itself as it is written.
#[derive(Debug)]
pub struct LogFile {
    path: PathBuf,
    file: File,
    size_bytes: u64,
    rotation: Rotation,
}

impl LogFile {
    /// Opens the file at `path` for appending, and creates it if needed.
    ///
    /// # Errors
    /// Fails if the file cannot be opened for writing.
    pub fn open(path: &Path, rotation: Rotation) -> io::Result<LogFile> {
        let file = open(path)?;
        let size_bytes = file.metadata()?.len();
        Ok(LogFile { path: path.to_path_buf(), file, size_bytes, rotation })
    }

    fn rotate(&mut self, now: SystemTime) -> io::Result<()> {
        let rotated = self.rotated_path(now);
        // Do not overwrite a file that was rotated in the same millisecond.
        if rotated.exists() {
            return Ok(());
        }
        match std::fs::rename(&self.path, rotated) {
            // An earlier rotation renamed the file but failed to create a new one.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            renamed => renamed?,
        }
        self.file = open(&self.path)?;
        self.size_bytes = 0;
        self.delete_old(now)
    }

    /// Returns the path of a file rotated at `now`, such as `name-2026-12-22T17-00-00.000.log`.
    fn rotated_path(&self, now: SystemTime) -> PathBuf {
        let (stem, suffix) = self.name_parts();
        let time = Timestamp::try_from(now).unwrap_or_default().strftime(TIME_FORMAT);
        self.path.with_file_name(format!("{stem}-{time}{suffix}"))
    }

    fn name_parts(&self) -> (String, String) {
        let text = |part: Option<&std::ffi::OsStr>| {
            part.unwrap_or_default().to_string_lossy().into_owned()
        };
        let suffix = text(self.path.extension());
        let dot = if suffix.is_empty() { "" } else { "." };
        (text(self.path.file_stem()), format!("{dot}{suffix}"))
    }

    fn delete_old(&self, now: SystemTime) -> io::Result<()> {
        let (stem, suffix) = self.name_parts();
        let directory = self.path.parent().filter(|path| !path.as_os_str().is_empty());
        let mut backups = Vec::new();
        for entry in std::fs::read_dir(directory.unwrap_or(Path::new(".")))? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            let time =
                name.strip_prefix(&format!("{stem}-")).and_then(|it| it.strip_suffix(&suffix));
            // The exact form protects unrelated files from deletion.
            if time.is_some_and(|time| DateTime::strptime(TIME_FORMAT, time).is_ok()) {
                backups.push((name, entry));
            }
        }
        // The names differ only in their timestamps, so this puts the newest first.
        backups.sort_by(|(one, _), (other, _)| other.cmp(one));
        let Rotation { backups_max, age_max, .. } = self.rotation;
        for (rank, (_, entry)) in backups.iter().enumerate() {
            let age = now.duration_since(entry.metadata()?.modified()?).unwrap_or_default();
            let is_too_many = backups_max != 0 && backups_max <= rank;
            if is_too_many || (!age_max.is_zero() && age_max < age) {
                std::fs::remove_file(entry.path())?;
            }
        }
        Ok(())
    }
}

impl Write for LogFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let size = self.file.write(bytes)?;
        self.size_bytes += size as u64;
        Ok(size)
    }

    /// Writes whole lines, and first rotates the file if they would not fit.
    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        let size_bytes = bytes.len() as u64;
        if 0 < self.size_bytes && self.rotation.size_bytes_max < self.size_bytes + size_bytes {
            // There is nowhere to report a failed rotation.
            let _ = self.rotate(SystemTime::now());
        }
        self.file.write_all(bytes)?;
        self.size_bytes += size_bytes;
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

fn open(path: &Path) -> io::Result<File> {
    OpenOptions::new().create(true).append(true).open(path)
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use super::*;

    fn names(directory: &Path) -> Vec<String> {
        let entries = std::fs::read_dir(directory).unwrap();
        let mut names: Vec<_> =
            entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    #[test]
    fn a_full_file_is_rotated_and_only_the_newest_backups_are_kept() {
        let directory = tempfile::tempdir().unwrap();
        for unrelated in ["member-notes.log", "other-2026-12-22T17-00-00.000.log"] {
            std::fs::write(directory.path().join(unrelated), "").unwrap();
        }
        let path = directory.path().join("member.log");
        let rotation = Rotation { size_bytes_max: 10, backups_max: 2, age_max: Duration::ZERO };
        let mut log = LogFile::open(&path, rotation).unwrap();
        for second in 1..=4 {
            log.write_all(b"eight b\n").unwrap();
            log.rotate(UNIX_EPOCH + Duration::from_secs(second)).unwrap();
        }
        // A second rotation in the same millisecond is skipped.
        log.write_all(b"a line longer than the file may be\n").unwrap();
        log.rotate(UNIX_EPOCH + Duration::from_secs(4)).unwrap();
        assert_eq!(
            names(directory.path()),
            [
                "member-1970-01-01T00-00-03.000.log",
                "member-1970-01-01T00-00-04.000.log",
                "member-notes.log",
                "member.log",
                "other-2026-12-22T17-00-00.000.log",
            ]
        );
        drop(log);
        // The size of an existing file counts toward the limit.
        let mut log = LogFile::open(&path, rotation).unwrap();
        log.write_all(b"next\n").unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "next\n");
    }

    #[test]
    fn old_files_are_deleted() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("log");
        let age_max = Duration::from_secs(24 * 3600);
        let rotation = Rotation { size_bytes_max: 10, backups_max: 0, age_max };
        let mut log = LogFile::open(&path, rotation).unwrap();
        let now = SystemTime::now();
        log.rotate(now).unwrap();
        log.rotate(now + age_max / 2).unwrap();
        assert_eq!(names(directory.path()).len(), 3);
        log.rotate(now + 2 * age_max).unwrap();
        assert_eq!(names(directory.path()), ["log"]);
    }
}
