//! Temporary files for bases and for the work of a restore.
//!
//! Invariant: the files have no name, so they are private and do not outlive the process.

use std::fs::File;
use std::io;
use std::path::PathBuf;

use crate::archive::error::{ArchiveError, failed};

/// The directory for temporary files.
#[derive(Clone, Debug)]
pub(in crate::archive) struct Scratch(PathBuf);

impl Scratch {
    pub(in crate::archive) fn new(directory: Option<PathBuf>) -> Scratch {
        Scratch(directory.unwrap_or_else(std::env::temp_dir))
    }

    pub(in crate::archive) fn file(&self) -> Result<File, ArchiveError> {
        tempfile::tempfile_in(&self.0).map_err(|error| {
            let what = format!("cannot create a temporary file in {}", self.0.display());
            failed(what, format_args!("{error}; give --temp-dir another directory"))
        })
    }

    /// The error for a temporary file that cannot be written or read.
    pub(in crate::archive) fn failed(error: io::Error) -> ArchiveError {
        failed("cannot use a temporary file", format_args!("{error}; check --temp-dir"))
    }
}
