//! Checks `--previous-data-dir`, with which the systemd unit and the plain StatefulSet name the place
//! where the host may already have a store. To that store's clients, an empty one on the same ports
//! would look like the loss of all data.
//!
//! Invariant: a member that has data, or gets it from an import, a cluster or a source, is never
//! refused.

use std::io::{self, ErrorKind};
use std::path::Path;

use super::values::Values;
use crate::base::config_error::ConfigError;

/// The files that mark a data directory of corestone and of etcd.
const MARKS: [&str; 2] = ["corestone.json", "member/snap/db"];

/// Refuses to start an empty store in `data_directory` while the previous directory may hold one.
pub(super) fn check(values: &Values, data_directory: &Path) -> Result<(), ConfigError> {
    let previous = values.text("previous-data-dir");
    let receives_data =
        values.text("initial-cluster-state") == "existing" || !values.text("follow").is_empty();
    // The start itself reports a data directory that cannot be read.
    if previous.is_empty() || receives_data || holds_store(data_directory).unwrap_or(true) {
        return Ok(());
    }
    let found = match find_store(Path::new(previous)) {
        Ok(None) => return Ok(()),
        Ok(Some(path)) => format!("{path} holds one"),
        Err(error) => format!("{previous} may hold one, and cannot be read: {error}"),
    };
    Err(ConfigError::Invalid(format!(
        "data directory {} holds no store, but {found}; nothing was changed. To serve that store, \
         set --data-dir to its directory, and for etcd's data also --import-etcd-data. To start \
         with an empty store, set --previous-data-dir or ETCD_PREVIOUS_DATA_DIR to an empty value",
        data_directory.display()
    )))
}

/// Looks in `directory` and one level below, where the distributions' packages keep etcd's data.
fn find_store(directory: &Path) -> io::Result<Option<String>> {
    let entries = match directory.read_dir() {
        Err(error) if is_absent(&error) => return Ok(None),
        entries => entries?.map(|entry| entry.map(|entry| entry.path())),
    };
    for path in std::iter::once(Ok(directory.to_path_buf())).chain(entries) {
        let path = path?;
        if !path.ends_with("lost+found") && holds_store(&path)? {
            return Ok(Some(path.display().to_string()));
        }
    }
    Ok(None)
}

fn holds_store(directory: &Path) -> io::Result<bool> {
    for mark in MARKS {
        match directory.join(mark).metadata() {
            Err(error) if is_absent(&error) => {}
            found => return found.map(|_| true),
        }
    }
    Ok(false)
}

fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}
