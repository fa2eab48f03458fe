//! Checks that the host has the disk space and the file descriptors that a benchmark needs. Each
//! error says what is missing and how to provide it.

use std::io::{self, ErrorKind, Write};
use std::path::Path;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::client::printable;
use crate::error::{BenchError, io_error};
use crate::host::free_bytes;

/// Creates `directory` if it is missing, and checks that it can take `needed_bytes`.
///
/// # Errors
/// If it is not writable or has too little free space.
pub fn check_directory(directory: &Path, needed_bytes: u64) -> Result<(), BenchError> {
    let write = || {
        std::fs::create_dir_all(directory)?;
        tempfile::tempfile_in(directory)?.write_all(&[0; 4096])
    };
    write().map_err(|error| unusable_directory(directory, &error))?;
    match free_bytes(directory) {
        Some(free) if free < needed_bytes => Err(BenchError::Other(format!(
            "the disk that holds {} is too full: it has {} MiB free, and the benchmark needs {} \
             MiB; {FREE_SPACE}",
            shown(directory),
            free >> 20,
            needed_bytes.div_ceil(1 << 20),
        ))),
        _ => Ok(()),
    }
}

/// Raises this process's limit on open files as far as it may. Members inherit the limit.
///
/// # Errors
/// If the hard limit is too low for `connections`.
pub fn raise_file_limit(connections: usize) -> Result<(), BenchError> {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    let needed = (connections as u64).saturating_add(OTHER_FILES);
    if let Some(maximum) = maximum.filter(|maximum| *maximum < needed) {
        return Err(BenchError::Other(format!(
            "{connections} connections need {needed} open files, but the hard limit is {maximum}; \
             raise it (`ulimit -Hn`, or LimitNOFILE under systemd), or use fewer connections"
        )));
    }
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })
        .map_err(io_error("raising the limit on open files"))
}

/// The error for a failure to write in `directory`.
pub(crate) fn unusable_directory(directory: &Path, error: &io::Error) -> BenchError {
    if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) {
        return full_disk(directory);
    }
    BenchError::Other(format!(
        "cannot write in {}: {error}; choose a directory that this user can write to",
        shown(directory)
    ))
}

pub(super) fn full_disk(directory: &Path) -> BenchError {
    BenchError::Other(format!("the disk that holds {} is full; {FREE_SPACE}", shown(directory)))
}

/// A path as it may be printed on a terminal.
pub(super) fn shown(path: &Path) -> String {
    printable(&path.to_string_lossy())
}

const FREE_SPACE: &str = "free some space, or choose a directory on another disk";

/// Descriptors for files, listeners and peers. etcd keeps 150 for these.
const OTHER_FILES: u64 = 256;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_name_the_cause() {
        let parent = tempfile::tempdir().unwrap();
        check_directory(&parent.path().join("new/nested"), 1).unwrap();
        let full = check_directory(parent.path(), u64::MAX).unwrap_err().to_string();
        assert!(full.contains("is too full") && full.contains(FREE_SPACE), "{full}");
        std::fs::write(parent.path().join("file"), "").unwrap();
        let file = check_directory(&parent.path().join("file"), 1).unwrap_err().to_string();
        assert!(file.starts_with("cannot write in"), "{file}");
        raise_file_limit(10).unwrap();
        let files = raise_file_limit(usize::MAX).unwrap_err().to_string();
        assert!(files.contains("the hard limit is"), "{files}");
    }
}
