//! Decides from the names in a directory whether a new member may start there.
//!
//! Launchers keep their own files in the data directory, so unknown names are accepted. A member
//! that starts empty by mistake looks to its clients like the loss of all data, so any trace of an
//! earlier store is not.
//!
//! Invariants:
//! - Nothing here writes to the disk.
//! - Every name that a member creates after its identity file is recognised as a member's.
//!
//! Source: docs/format/directory.md.

use std::io::ErrorKind;
use std::path::Path;

use serde_json::json;
use shard::keyspace::is_valid_name;

use super::force_mark::FORCE_MARK_NAME;
use super::hosted::{host_of_wal, is_hosted_entry};
use super::{
    CERTIFICATES_NAME, DEFAULT_KEYSPACE, FIRST_START_NAME, IDENTITY_NAME, LOCK_NAME, failed,
};
use crate::base::error::DirectoryError;
use crate::base::log::Logger;
use crate::files::wal_base::OWNER_NAME;

/// Refuses a directory that has no identity file, but holds etcd's data or a member's other files,
/// or that seems to be the parent of the intended directory.
pub fn check(path: &Path) -> Result<(), DirectoryError> {
    let names = names_in(path).map_err(failed(path, "read the data directory"))?;
    if names.iter().any(|name| name == IDENTITY_NAME) {
        return Ok(());
    }
    let path = path.to_path_buf();
    if let Some(entry) = names.iter().find_map(|name| etcd_entry(&path, name)) {
        return Err(DirectoryError::Etcd { path, entry });
    }
    check_no_member(&path)?;
    // etcd's data under another name may be a copy that a launcher has set aside, such as
    // `etcd-old`. `report` warns of that.
    for name in names {
        let found = path.join(&name);
        if found.join(IDENTITY_NAME).exists() {
            return Err(DirectoryError::MemberBelow { path, found });
        }
        if name.ends_with(".etcd") && holds_store(&found) {
            return Err(DirectoryError::EtcdBelow { path, found });
        }
    }
    Ok(())
}

/// Refuses a directory that holds any of a member's files, or an unfinished restore or import.
pub(crate) fn check_no_member(path: &Path) -> Result<(), DirectoryError> {
    let names = names_in(path).map_err(failed(path, "read the data directory"))?;
    let path = path.to_path_buf();
    if names.iter().any(|name| name == IDENTITY_NAME) {
        // The caller found none, so another process has just created it.
        return Err(DirectoryError::Locked { what: "data directory", path, pid: None });
    }
    if names.iter().any(|name| name == RESTORE_NAME) {
        return Err(DirectoryError::RestoreUnfinished(path));
    }
    if names.iter().any(|name| name == IMPORT_STAGING_NAME) {
        return Err(DirectoryError::ImportUnfinished(path));
    }
    let is_of_member = |name: &String| is_member_file(name) || is_hosted_entry(&path, name);
    match names.into_iter().find(is_of_member) {
        Some(entry) => Err(DirectoryError::IdentityMissing { path, entry }),
        None => Ok(()),
    }
}

/// Whether the directory has a page file or the reserve, or cannot be read. A member creates them
/// after its WAL and before it serves.
pub(super) fn may_have_served(path: &Path) -> bool {
    let is_late = |name: &String| is_member_file(name) && !is_wal_name(name);
    names_in(path).map_or(true, |names| names.iter().any(is_late))
}

/// Refuses to create a member in the default data directory, `own`, while etcd's default one holds
/// a store.
///
/// # Errors
/// `etcd_default` holds the data of etcd or of corestone, or may do so and cannot be read.
pub fn check_etcd_default(etcd_default: &Path, own: &Path) -> Result<(), DirectoryError> {
    if own.join(IDENTITY_NAME).exists() {
        return Ok(());
    }
    let names = match names_in(etcd_default) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            return Ok(());
        }
        names => names.map_err(failed(etcd_default, "check for etcd's data in"))?,
    };
    let (found, own) = (etcd_default.to_path_buf(), own.to_path_buf());
    if names.iter().any(|name| name == IDENTITY_NAME || is_member_file(name)) {
        return Err(DirectoryError::MemberInEtcdDefault { found, own });
    }
    if names.iter().any(|name| etcd_entry(&found, name).is_some()) {
        return Err(DirectoryError::EtcdDefault { found, own });
    }
    Ok(())
}

/// Logs the stores near the data directory that the member does not serve. For a new member, also
/// logs the files of other programs.
pub fn report(path: &Path, is_new: bool, etcd_default: Option<&Path>, logger: &Logger) {
    let data_dir = ("data-dir", json!(path.display().to_string()));
    let mut foreign = names_in(path).unwrap_or_default();
    foreign.retain(|name| !name.starts_with(IDENTITY_NAME) && !BEFORE_IDENTITY.contains(&&**name));
    if is_new && !foreign.is_empty() {
        let files = ("files", json!(foreign[..foreign.len().min(NAMES_LOGGED_MAX)]));
        let message = "the data directory holds other programs' files; leaving them as they are";
        logger.info(message, &[data_dir.clone(), files]);
    }
    // The import has a log line of its own for the original.
    let is_imported = path.join(IMPORT_RECEIPT_NAME).exists();
    foreign.retain(|name| !is_imported || name != ETCD_MEMBER_NAME);
    let etcd_default = etcd_default.filter(|it| !is_imported || it.join(IDENTITY_NAME).exists());
    let below = foreign.iter().map(|name| path.join(name));
    let stores = below.chain(etcd_default.map(Path::to_path_buf)).filter(|it| holds_store(it));
    for store in stores.take(NAMES_LOGGED_MAX) {
        logger.warn(
            "found another store, which this member does not serve; if clients need its data, \
             correct --data-dir or restore a backup of it, and otherwise move it away",
            &[("found", json!(store.display().to_string())), data_dir.clone()],
        );
    }
}

fn holds_store(directory: &Path) -> bool {
    let names = [IDENTITY_NAME, ETCD_DATABASE, ETCD_DATABASE_IN_MEMBER];
    names.iter().any(|name| directory.join(name).exists())
}

/// Whether `name` is the name of a WAL directory.
pub fn is_wal_name(name: &str) -> bool {
    host_of_wal(name).is_some() || name.strip_prefix("wal-").is_some_and(is_valid_name)
}

/// Whether `name` is the name of one of etcd's WAL segments: two 64-bit numbers in hexadecimal.
pub(crate) fn is_etcd_segment(name: &str) -> bool {
    let is_number = |text: &str| text.len() == 16 && text.bytes().all(|it| it.is_ascii_hexdigit());
    let numbers = name.strip_suffix(".wal").and_then(|stem| stem.split_once('-'));
    numbers.is_some_and(|(sequence, index)| is_number(sequence) && is_number(index))
}

/// The names in a directory, sorted.
pub fn names_in(path: &Path) -> std::io::Result<Vec<String>> {
    let names = path.read_dir()?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
    let mut names = names.collect::<std::io::Result<Vec<_>>>()?;
    names.sort();
    Ok(names)
}

/// Whether a member creates `name`, in its data directory or its WAL directory, only once it has an
/// identity.
fn is_member_file(name: &str) -> bool {
    is_store_file(name)
        || is_wal_name(name)
        || [RESERVE_NAME, OWNER_NAME, IMPORT_RECEIPT_NAME].contains(&name)
}

/// Whether `name` is that of a page file or a staging file in the data directory itself.
pub(super) fn is_store_file(name: &str) -> bool {
    let keyspace = name.strip_suffix(".side").unwrap_or(name).strip_suffix(".pages");
    keyspace.is_some_and(|keyspace| keyspace == DEFAULT_KEYSPACE || is_valid_name(keyspace))
}

/// Describes the entry `name` if it shows that `path` is etcd's data directory, the member
/// directory inside that, or its WAL directory.
fn etcd_entry(path: &Path, name: &str) -> Option<String> {
    let has_segments =
        || names_in(&path.join(name)).is_ok_and(|all| all.iter().any(|it| is_etcd_segment(it)));
    match name {
        ETCD_MEMBER_NAME => Some(format!("{name}/")),
        "snap" if path.join(ETCD_DATABASE_IN_MEMBER).exists() => {
            Some(ETCD_DATABASE_IN_MEMBER.to_owned())
        }
        "wal" if has_segments() => Some(format!("{name}/")),
        _ => is_etcd_segment(name).then(|| name.to_owned()),
    }
}

/// What an interrupted first start or a new file system leaves, besides a temporary identity file.
const BEFORE_IDENTITY: &[&str] =
    &[LOCK_NAME, FIRST_START_NAME, FORCE_MARK_NAME, CERTIFICATES_NAME, "lost+found"];
/// The name of the file that reserves disk space.
pub const RESERVE_NAME: &str = "reserve";
/// The directory in which `corestone snapshot restore` builds a member.
const RESTORE_NAME: &str = "restoring";
/// The directory in which an import of etcd's data builds a member.
pub(crate) const IMPORT_STAGING_NAME: &str = "importing";
/// The file that says which of etcd's databases was imported.
pub(crate) const IMPORT_RECEIPT_NAME: &str = "etcd-import.json";
pub(crate) const ETCD_MEMBER_NAME: &str = "member";
/// The path of etcd's database in its data directory.
pub const ETCD_DATABASE: &str = "member/snap/db";
pub(crate) const ETCD_DATABASE_IN_MEMBER: &str = "snap/db";
const NAMES_LOGGED_MAX: usize = 16;

#[cfg(test)]
mod tests {
    use super::*;

    fn directory_with(files: &[&str]) -> tempfile::TempDir {
        let directory = tempfile::tempdir().unwrap();
        for file in files {
            let path = directory.path().join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, "").unwrap();
        }
        directory
    }

    #[test]
    fn names_that_only_resemble_a_store_are_accepted() {
        let names =
            ["member_id", "wal-0.tar", "My Notes.pages", "snap/x", "wal/x", "1-2.wal", "groups/x"];
        check(directory_with(&names).path()).unwrap();
    }

    #[test]
    fn a_store_below_is_accepted_if_it_is_set_aside_or_the_member_exists() {
        check(directory_with(&["etcd-old/member/snap/db", "m1.etcd/config"]).path()).unwrap();
        let existing = ["corestone.json", "old/corestone.json", "m1.etcd/member/snap/db"];
        check(directory_with(&existing).path()).unwrap();
    }

    #[test]
    fn any_trace_of_a_store_is_refused() {
        let segment = "0000000000000001-00000000000000af.wal";
        for (file, part) in [
            ("member/wal/x", "belongs to etcd (it contains member/)"),
            ("snap/db", "belongs to etcd (it contains snap/db)"),
            (&format!("wal/{segment}"), "belongs to etcd (it contains wal/)"),
            (segment, "belongs to etcd"),
            ("restoring/corestone.json", "unfinished restore"),
            ("importing/corestone.json", "unfinished import"),
            ("data/corestone.json", "/data holds a corestone member"),
            ("m1.etcd/member/snap/db", "/m1.etcd holds etcd's data"),
            ("wal-0/x", "\"wal-0\" but no corestone.json"),
            ("wal-events/x", "\"wal-events\" but no"),
            ("wal-3/x", "\"wal-3\" but no"),
            ("wal-3.begun", "\"wal-3.begun\" but no"),
            ("groups/4000000000009001.pages", "\"groups\" but no"),
            ("default.pages", "\"default.pages\" but no"),
            ("events.pages.side", "\"events.pages.side\" but no"),
            ("reserve", "\"reserve\" but no"),
            ("owner", "\"owner\" but no"),
        ] {
            let error = check(directory_with(&["config", file]).path()).expect_err(file);
            assert!(error.to_string().contains(part), "{file}: {error}");
        }
    }

    #[test]
    fn etcds_default_directory_matters_only_if_it_holds_a_store_and_the_member_is_new() {
        let outcome = |files: &[&str]| {
            let base = directory_with(files);
            check_etcd_default(&base.path().join("a.etcd"), &base.path().join("a.corestone"))
        };
        for files in [&[][..], &["a.etcd"], &["a.etcd/config"], &["b.etcd/member/snap/db"]] {
            outcome(files).unwrap();
        }
        outcome(&["a.etcd/member/snap/db", "a.corestone/corestone.json"]).unwrap();
        let etcd = outcome(&["a.etcd/member/snap/db", "a.corestone/lock"]);
        assert!(matches!(etcd, Err(DirectoryError::EtcdDefault { .. })), "{etcd:?}");
        let own = outcome(&["a.etcd/corestone.json"]);
        assert!(matches!(own, Err(DirectoryError::MemberInEtcdDefault { .. })), "{own:?}");
    }
}
