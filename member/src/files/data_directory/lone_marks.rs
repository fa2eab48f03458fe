//! Remembers what a lone member may do without. It has that right from its creation until its first peer.
//!
//! Invariant: a directory without a mark gets the usual behaviour, so a lost mark is safe.
//!
//! Source: docs/format/directory.md.

use std::fs::File;
use std::io::ErrorKind;
use std::path::Path;

use super::{failed, replace_file, sync_directory};
use crate::base::error::DirectoryError;

/// A file in the data directory.
#[derive(Clone, Copy, Debug)]
pub enum LoneMark {
    /// The space reserve may be smaller than usual. Once it has grown, the file holds its size in bytes.
    SmallReserve,
    /// `--unsafe-no-fsync` takes effect.
    NoSyncs,
}

impl LoneMark {
    /// Whether the data directory has this mark.
    pub fn is_in(self, directory: &Path) -> bool {
        directory.join(self.name()).exists()
    }

    /// Durably creates or removes the mark.
    pub(crate) fn set(self, directory: &Path, is_set: bool) -> Result<(), DirectoryError> {
        let path = directory.join(self.name());
        let changed =
            if is_set { File::create(&path).map(drop) } else { std::fs::remove_file(&path) };
        match changed {
            Err(error) if error.kind() == ErrorKind::NotFound && !is_set => Ok(()),
            changed => changed
                .and_then(|()| sync_directory(directory))
                .map_err(failed(&path, if is_set { "create" } else { "remove" })),
        }
    }

    /// The number in the mark, or 0.
    pub(crate) fn number_in(self, directory: &Path) -> u64 {
        let text = std::fs::read_to_string(directory.join(self.name())).unwrap_or_default();
        text.trim().parse().unwrap_or(0)
    }

    /// Durably stores a number in the mark.
    pub(crate) fn set_number(self, directory: &Path, number: u64) -> std::io::Result<()> {
        replace_file(&directory.join(self.name()), &format!("{number}\n"))
    }

    fn name(self) -> &'static str {
        match self {
            LoneMark::SmallReserve => "reserve.small",
            LoneMark::NoSyncs => "unsynced",
        }
    }
}
