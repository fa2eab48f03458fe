//! The files of a member, from outside.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::SystemTime;

/// Content and time of the last change, by name.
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
