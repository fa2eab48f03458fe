//! Records which etcd database a member imported, in `etcd-import.json`, so that a later start
//! notices if etcd has run on it again or a restore has replaced it.
//!
//! etcd writes its database at every start, and a restore writes a new file. The modification time
//! is part of the record because two restores of one backup give the same bytes.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::ImportError;
use crate::files::data_directory::contents::IMPORT_RECEIPT_NAME;
use crate::files::data_directory::replace_file;

/// The state of etcd's database at the import.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Receipt {
    /// The database, if it is outside the data directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outside: Option<PathBuf>,
    size_bytes: u64,
    modified_s: i64,
    modified_ns: i64,
    /// CRC-32C of the file's beginning, where bbolt numbers its transactions.
    head_crc: u32,
}

impl Receipt {
    /// Describes `database` for the member in `data`.
    pub fn of(database: &Path, data: &Path) -> Result<Receipt, ImportError> {
        let describe = || {
            let (file, mut head) = (File::open(database)?, Vec::new());
            let metadata = file.metadata()?;
            file.take(HEAD_SIZE_BYTES).read_to_end(&mut head)?;
            let absolute = std::path::absolute(database)?;
            Ok(Receipt {
                outside: Some(absolute)
                    .filter(|it| !database.starts_with(data) && it.to_str().is_some()),
                size_bytes: metadata.len(),
                modified_s: metadata.mtime(),
                modified_ns: metadata.mtime_nsec(),
                head_crc: crc32c::crc32c(&head),
            })
        };
        describe().map_err(|error| ImportError::unreadable(database, error))
    }

    /// Whether `now` describes the same database, or a copy of it.
    pub fn has_contents_of(&self, now: &Receipt) -> bool {
        (self.size_bytes, self.head_crc) == (now.size_bytes, now.head_crc)
    }

    /// Whether `now` has the same modification time. A copy may keep only whole seconds.
    pub fn has_time_of(&self, now: &Receipt) -> bool {
        self.modified_s == now.modified_s && [0, self.modified_ns].contains(&now.modified_ns)
    }

    /// Reads the receipt in `data`, if the member there was imported.
    pub fn read(data: &Path) -> Result<Option<Receipt>, ImportError> {
        let path = data.join(IMPORT_RECEIPT_NAME);
        match std::fs::read(&path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
            Ok(receipt) => Ok(Some(receipt)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(ImportError::unreadable(&path, error)),
        }
    }

    pub fn write(&self, directory: &Path) -> io::Result<()> {
        let text = serde_json::to_string_pretty(self)? + "\n";
        replace_file(&directory.join(IMPORT_RECEIPT_NAME), &text)
    }
}

/// Two of bbolt's largest pages.
const HEAD_SIZE_BYTES: u64 = 128 << 10;
