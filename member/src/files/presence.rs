//! Notices that a file of the running member was deleted or replaced. Writes and syncs of an open file go on
//! succeeding then, but the next start will not find them.
//!
//! The WAL segments and page files that are open are compared with what their paths lead to. That covers their
//! directories too, and whatever symbolic links and mounts lie on the way.
//!
//! Invariants:
//! - Only files that are open are compared. Some file systems renumber the others, and directories.
//! - The member calls [`forget`] before it renames, replaces or deletes one of them itself.
//! - An error that does not show a file to be gone, such as a denied access, is no loss.
//! - No core makes a system call for this, and no path is looked up under the lock.
//!
//! Source: docs/reference/recovery.md.

use std::collections::BTreeMap;
use std::fs::{File, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};

use serde_json::json;
use shard::cross_core::MemberWide;

use crate::base::log::Logger;

/// Set in the process of a member. The commands that write a member's files watch nothing.
static PRESENCE: OnceLock<Presence> = OnceLock::new();

struct Presence {
    files: OpenFiles,
    /// It is not kept open, so it only has to exist.
    identity: PathBuf,
    member: MemberWide,
    logger: Logger,
}

#[derive(Default)]
struct OpenFiles(Mutex<BTreeMap<Arc<Path>, OpenFile>>);

#[derive(Clone)]
struct OpenFile {
    file: Weak<File>,
    /// Saves a system call in each comparison that finds no change.
    id: Option<FileId>,
}

/// A device and an inode number.
type FileId = (u64, u64);

/// Begins to watch. Call this before the cores open their files.
pub(crate) fn begin(identity: PathBuf, member: MemberWide, logger: Logger) {
    PRESENCE.get_or_init(|| Presence { files: OpenFiles::default(), identity, member, logger });
}

/// Expects `path` to lead to `file` for as long as that is open.
pub(crate) fn watch(path: &Path, file: &Arc<File>) {
    if let Some(presence) = PRESENCE.get() {
        presence.files.insert(path, file);
    }
}

/// Expects nothing more of `path`.
pub(crate) fn forget(path: &Path) {
    if let Some(presence) = PRESENCE.get() {
        presence.files.lock().remove(path);
    }
}

/// Compares the files under `directory`, or all of them. Returns whether the member has lost any file.
pub(crate) fn review(directory: Option<&Path>) -> bool {
    let Some(presence) = PRESENCE.get() else { return false };
    let find = || match presence.identity.metadata() {
        Err(error) if is_gone(&error) => Some(presence.identity.as_path().into()),
        _ => presence.files.find_lost(directory),
    };
    presence.member.has_lost_files() || find().is_some_and(|path| report(&path))
}

/// Takes `error`, of an operation on `path`, for a loss if it shows one. Returns whether it does.
pub(crate) fn is_loss(path: &Path, error: &io::Error) -> bool {
    is_gone(error) && report(path)
}

fn report(path: &Path) -> bool {
    let Some(Presence { member, logger, .. }) = PRESENCE.get() else { return false };
    if member.mark_files_lost() {
        let message = "a file of this member was deleted or replaced while it runs";
        logger.warn(message, &[("path", json!(path.display().to_string()))]);
    }
    true
}

impl OpenFiles {
    fn insert(&self, path: &Path, file: &Arc<File>) {
        let open = OpenFile { file: Arc::downgrade(file), id: file.metadata().ok().map(id_of) };
        self.lock().insert(path.into(), open);
    }

    fn find_lost(&self, directory: Option<&Path>) -> Option<Arc<Path>> {
        let mut files = self.lock();
        files.retain(|_, open| 0 < open.file.strong_count());
        let wanted =
            files.iter().filter(|(path, _)| directory.is_none_or(|it| path.starts_with(it)));
        let wanted: Vec<_> = wanted.map(|(path, open)| (Arc::clone(path), open.clone())).collect();
        drop(files);
        // The member may have changed the path itself during the comparison.
        let is_expected = |path: &Path, open: &OpenFile| {
            self.lock().get(path).is_some_and(|now| now.file.ptr_eq(&open.file))
        };
        let mut lost = wanted.into_iter().filter(|(path, open)| open.has_left(path));
        lost.find(|(path, open)| is_expected(path, open)).map(|(path, _)| path)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Arc<Path>, OpenFile>> {
        self.0.lock().expect("a panic ends the process")
    }
}

impl OpenFile {
    fn has_left(&self, path: &Path) -> bool {
        match path.metadata().map(id_of) {
            Ok(found) if Some(found) == self.id => false,
            Ok(found) => self.file.upgrade().is_some_and(|file| match file.metadata() {
                Ok(own) => id_of(own) != found,
                Err(error) => is_gone(&error),
            }),
            Err(error) => is_gone(&error),
        }
    }
}

fn id_of(metadata: Metadata) -> FileId {
    (metadata.dev(), metadata.ino())
}

fn is_gone(error: &io::Error) -> bool {
    use ErrorKind::{NotADirectory, NotFound, StaleNetworkFileHandle};
    matches!(error.kind(), NotFound | NotADirectory | StaleNetworkFileHandle)
}

#[cfg(test)]
mod tests {
    use std::fs::{create_dir, hard_link, remove_dir_all, remove_file, rename, write};
    use std::os::unix::fs::symlink;

    use super::*;

    /// Opens `real/file` as `link/file`, and returns whether `change` makes it lost.
    fn is_lost_by(change: impl FnOnce(&dyn Fn(&str) -> PathBuf) -> io::Result<()>) -> bool {
        let base = tempfile::tempdir().unwrap();
        let at = |name: &str| base.path().join(name);
        for directory in ["real", "other"] {
            create_dir(at(directory)).unwrap();
            write(at(directory).join("file"), "").unwrap();
        }
        symlink(at("real"), at("link")).unwrap();
        let (files, file) = (OpenFiles::default(), Arc::new(File::open(at("link/file")).unwrap()));
        files.insert(&at("link/file"), &file);
        change(&at).unwrap();
        assert_eq!(files.find_lost(Some(&at("other"))), None);
        let is_lost = files.find_lost(None).is_some();
        drop(file);
        assert_eq!(files.find_lost(None), None, "a closed file is not watched");
        is_lost
    }

    #[test]
    fn a_file_is_lost_exactly_if_its_path_no_longer_leads_to_it() {
        assert!(is_lost_by(|at| remove_file(at("real/file"))));
        assert!(is_lost_by(|at| remove_dir_all(at("real"))));
        assert!(is_lost_by(|at| rename(at("real"), at("moved"))));
        assert!(is_lost_by(|at| rename(at("other/file"), at("real/file"))));
        assert!(is_lost_by(|at| remove_file(at("link")).and(symlink(at("other"), at("link")))));
        assert!(is_lost_by(|at| remove_file(at("link")).and(write(at("link"), ""))));

        assert!(!is_lost_by(|at| write(at("real/file"), "more")));
        assert!(!is_lost_by(|at| hard_link(at("real/file"), at("linked"))));
        assert!(
            !is_lost_by(|at| rename(at("real"), at("moved")).and(symlink("moved", at("real"))))
        );
    }
}
