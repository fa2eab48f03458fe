//! Finds a member's keyspaces: how large the created ones may grow, and which lack their data. The
//! function that reads runs in a child process, because a disk may hang.

use std::path::Path;

use api::keyspace::KeyspaceKind;
use serde::{Deserialize, Serialize};

use super::finding::{Check, Finding};
use crate::inspect::Inventory;

/// The keyspaces in a data directory.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Keyspaces {
    /// The quota of each shard of the created keyspaces, as `keyspace create` takes it.
    quotas: Vec<i64>,
    /// The groups whose log or checkpoint is missing.
    incomplete: Vec<String>,
    /// Why the keyspaces are not known.
    error: Option<String>,
}

impl Keyspaces {
    pub(super) fn read(data: &Path, wal: Option<&Path>) -> Keyspaces {
        let groups = match Inventory::read(data, wal) {
            Ok(inventory) => inventory.groups,
            Err(error) => return Keyspaces::unknown(error),
        };
        let created = groups.iter().filter(|group| group.kind == KeyspaceKind::Hosted);
        let incomplete = groups.iter().filter(|group| group.absence().is_some());
        Keyspaces {
            quotas: created.map(|group| group.options.quota_bytes).collect(),
            incomplete: incomplete.map(|group| group.name()).collect(),
            error: None,
        }
    }

    pub(super) fn unknown(error: impl ToString) -> Keyspaces {
        Keyspaces { error: Some(error.to_string()), ..Keyspaces::default() }
    }

    /// The shards of the created keyspaces.
    pub(super) fn groups(&self) -> u64 {
        self.quotas.len() as u64
    }

    /// The sum of the created keyspaces' quotas, if the member's own is `inherited_bytes`.
    pub(super) fn quota_bytes(&self, inherited_bytes: u64) -> u64 {
        let bytes = |quota: &i64| match *quota {
            0 => inherited_bytes,
            bytes => u64::try_from(bytes).unwrap_or(0),
        };
        self.quotas.iter().map(bytes).fold(0, u64::saturating_add)
    }

    pub(super) fn judge(&self) -> Option<Finding> {
        if let Some(error) = &self.error {
            return Some(Check::Directory.unknown(format!(
                "the keyspaces were not checked, and free-space leaves out the created ones: \
                 {error}; `corestone inspect wal` lists them"
            )));
        }
        (!self.incomplete.is_empty()).then(|| {
            Check::Directory.warning(
                format!("data of these keyspaces is missing: {}", self.incomplete.join(", ")),
                "A member does not serve a keyspace until it has its data.",
                "Let a new member catch up. Otherwise see `corestone inspect wal` and `meta`.",
            )
        })
    }
}
