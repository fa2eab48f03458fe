//! The file in which `corestone backup run` lists the keyspaces that the archive must have. It shows a
//! keyspace that has no file of its own, and which keyspaces have not been dropped.
//!
//! Invariant: no restore needs the file. Release 0.2.4 does not write it.

use serde_json::{Value, json};

use super::error::{ArchiveError, Defect, defect_of};
use super::group::Group;
use super::store::Store;

pub(super) const LISTING_PATH: &str = "followed.json";
/// A list of 2,048 keyspaces has about 140 KiB.
const SIZE_BYTES_MAX: u64 = 1 << 20;

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Listing {
    /// The first shard of each keyspace, or `None` if the cluster has never listed them.
    pub keyspaces: Option<Vec<Group>>,
    /// The backup was given `--keyspace`, so another process may follow further keyspaces.
    pub is_partial: bool,
}

impl Listing {
    /// `None` if the archive has no such file.
    pub(super) async fn read(store: &Store) -> Result<Option<Listing>, ArchiveError> {
        let Some(text) = store.read_start(LISTING_PATH, SIZE_BYTES_MAX).await? else {
            return Ok(None);
        };
        let parse = || {
            let file: Value = serde_json::from_slice(&text).ok()?;
            let names: Option<Vec<String>> =
                serde_json::from_value(file.get("keyspaces")?.clone()).ok()?;
            let keyspaces = match names {
                Some(names) => Some(
                    names.iter().map(|it| Group::from_directory_name(it)).collect::<Option<_>>()?,
                ),
                None => None,
            };
            Some(Listing { keyspaces, is_partial: file["partial"] == true })
        };
        let corrupt = || defect("the list is corrupt; `corestone backup run` writes it again");
        Ok(Some(parse().ok_or_else(corrupt)?))
    }

    /// Replaces the file, unless it is equal or knows more.
    pub(super) async fn write(&self, store: &Store) -> Result<(), ArchiveError> {
        if let Ok(Some(stored)) = defect_of(Listing::read(store).await)?
            && (stored == *self || self.keyspaces.is_none())
        {
            return Ok(());
        }
        let names = |groups: &Vec<Group>| Vec::from_iter(groups.iter().map(Group::directory_name));
        let file =
            json!({ "keyspaces": self.keyspaces.as_ref().map(names), "partial": self.is_partial });
        store.replace(LISTING_PATH, format!("{file:#}\n").into()).await
    }

    /// Whether the file shows that the cluster lacked a keyspace when the backup last ran.
    pub(super) fn rules_out(&self, first: &Group) -> bool {
        !self.is_partial && self.keyspaces.as_ref().is_some_and(|it| !it.contains(first))
    }

    /// The keyspaces, or the defect that they are unknown.
    pub(super) fn known(self) -> Result<Vec<Group>, ArchiveError> {
        let reason = "the backup could not list the cluster's keyspaces, so some may be absent; see \
                      its log";
        Ok(self.keyspaces.ok_or_else(|| defect(reason))?)
    }
}

fn defect(reason: &str) -> Defect {
    Defect { sequence: 0, path: LISTING_PATH.to_owned(), reason: reason.to_owned() }
}
