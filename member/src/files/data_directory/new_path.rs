//! Refuses to create a directory whose path has what the reader of an environment file leaves on a value.
//! Such a member would start empty, beside its real data.
//!
//! Invariant: a directory that exists is accepted under any name.
//!
//! Source: docs/format/directory.md.

use std::path::Path;

use crate::base::error::DirectoryError;

/// Checks the paths of a data directory and a WAL directory, before either is created.
///
/// # Errors
/// A directory does not exist, and its path has stray characters.
pub fn check(data: &Path, wal: Option<&Path>) -> Result<(), DirectoryError> {
    let paths = [("--data-dir", data)].into_iter().chain(wal.map(|wal| ("--wal-dir", wal)));
    for (flag, path) in paths {
        if let Some(stray) = find_stray(&path.to_string_lossy()).filter(|_| !path.is_dir()) {
            return Err(DirectoryError::StrayCharacters { flag, path: path.to_owned(), stray });
        }
    }
    Ok(())
}

fn find_stray(path: &str) -> Option<&'static str> {
    if path.contains(char::is_control) {
        Some("has a control character")
    } else if path.contains(" #") {
        Some("has a comment")
    } else if path.trim() != path {
        Some("begins or ends with a space")
    } else if path.trim_matches(['"', '\'']) != path {
        Some("begins or ends with a quote")
    } else {
        path.starts_with(['~', '$']).then_some("begins with a ~ or $ that no shell has expanded")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_a_reader_leaves_is_stray() {
        for path in ["/a\r", "/a\t/b", "/a # b", " /a", "/a ", "\"/a\"", "'/a'", "~/a", "$HOME/a"] {
            assert!(find_stray(path).is_some(), "{path:?}");
        }
        for path in
            ["/a b/c", "/a#b", "/bob's/a", "/a~", "/a/$b", "./~a", "/données", "a.corestone"]
        {
            assert_eq!(find_stray(path), None, "{path:?}");
        }
    }
}
