//! Applies the entry with which the cluster's operator gives a keyspace's root new credentials.
//!
//! Invariants:
//! - Afterwards, authentication is on. No caller sees the states in between.
//! - Applying the same entry again changes nothing.
//!
//! Source: `docs/format/cluster-version.md`.

use api::AuthChange;
use api::policy::{INHERITED_HASH, Root};

use super::Engine;
use crate::auth::{Auth, Edit, ROOT};
use crate::mvcc::trees::Trees;
use crate::page::map::PageError;

impl Engine {
    /// Turns authentication on in a salvaged store that has lost it. Root keeps its password. If that
    /// is lost too, root inherits one, which a restore has to supply.
    ///
    /// # Errors
    /// A page of the store is corrupt.
    pub fn protect_salvaged(&mut self) -> Result<(), PageError> {
        if self.auth.is_enabled() {
            return Ok(());
        }
        let hash = self.auth.users().get(ROOT).map_or(INHERITED_HASH, |it| &it.password_hash);
        self.reset_root(&Root { password_hash: hash.to_owned(), common_name: String::new() })
    }

    #[cold]
    #[inline(never)]
    pub(super) fn reset_root(&mut self, root: &Root) -> Result<(), PageError> {
        let Trees { store, system, .. } = &mut self.trees;
        reset(&mut self.auth, root).iter().try_for_each(|edit| edit.write(store, system))
    }
}

/// Makes the change in memory, and returns what to write to the system tree.
pub(super) fn reset(auth: &mut Auth, Root { password_hash, common_name }: &Root) -> Vec<Edit> {
    let (name, role) = (ROOT, ROOT);
    let mut changes = match auth.users().get(ROOT).map(|root| root.password_hash.as_str()) {
        // A password change cannot give a password to a user without one.
        Some("") => vec![AuthChange::Disable, AuthChange::UserDelete { name }],
        Some(old) if old != password_hash => {
            vec![AuthChange::UserChangePassword { name, password_hash }]
        }
        _ => Vec::new(),
    };
    changes.extend([
        AuthChange::UserAdd { name, password_hash },
        AuthChange::RoleAdd { role },
        AuthChange::UserGrantRole { name, role },
        AuthChange::UserAdd { name: common_name, password_hash: "" },
        AuthChange::UserGrantRole { name: common_name, role },
        AuthChange::Enable,
    ]);
    // Adding what exists is rejected, and so is an empty name. Neither has an effect.
    changes.iter().flat_map(|change| auth.change(change).unwrap_or_default()).collect()
}
