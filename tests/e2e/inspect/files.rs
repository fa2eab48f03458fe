//! Reads a directory tree into memory, so that a test can check that a command did not modify it.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::SystemTime;

/// The contents and modification time of every file under `path`, by name.
pub fn tree(path: &Path) -> BTreeMap<String, (Vec<u8>, SystemTime)> {
    let mut files = BTreeMap::new();
    for entry in std::fs::read_dir(path).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.extend(tree(&path));
        } else {
            let changed = path.metadata().unwrap().modified().unwrap();
            let name = path.to_string_lossy().into_owned();
            files.insert(name, (std::fs::read(&path).unwrap(), changed));
        }
    }
    files
}
