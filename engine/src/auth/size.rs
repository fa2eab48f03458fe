//! Keeps count of the memory that users and roles take.
//!
//! Invariant: the count depends only on the users and roles, not on the changes that led to them.

use std::collections::BTreeMap;

use api::{Access, AuthChange, allocated_bytes, tree_entry_bytes, tree_root_bytes};

use super::{Auth, Edit, KeyRange, User};

/// A bcrypt hash, as allocated.
const HASH_BYTES: usize = allocated_bytes(60);

fn user_bytes(name: &str) -> usize {
    tree_entry_bytes::<(String, User)>() + allocated_bytes(name.len()) + HASH_BYTES
}

fn role_bytes(role: &str) -> usize {
    tree_entry_bytes::<(String, BTreeMap<KeyRange, Access>)>() + allocated_bytes(role.len())
}

/// Deleting a user copies its name for each grant, so that counts too.
fn grant_bytes(name: &str, role: &str) -> usize {
    let holder_bytes = tree_entry_bytes::<(String, String)>() + allocated_bytes(name.len());
    tree_root_bytes::<String>() + holder_bytes + 2 * allocated_bytes(role.len()) + name.len()
}

/// Deleting a role copies its name for each permission.
fn permission_bytes(role: &str, (key, end): &KeyRange) -> usize {
    let keys_bytes = allocated_bytes(key.len()) + allocated_bytes(end.len());
    tree_entry_bytes::<(KeyRange, Access)>() + keys_bytes + role.len()
}

/// The first node of a role's permissions.
fn table_bytes(permissions: usize) -> usize {
    permissions.min(1) * tree_root_bytes::<(KeyRange, Access)>()
}

impl Auth {
    /// The memory of the users, the roles and the cache of their permissions.
    pub fn size_bytes(&self) -> usize {
        self.records_bytes + self.cache.size_bytes()
    }

    /// Applies a change in memory and returns the edits to write to the system tree.
    ///
    /// # Errors
    /// The rejection that etcd returns. Nothing was changed.
    pub(crate) fn change(&mut self, change: &AuthChange<'_>) -> Result<Vec<Edit>, api::Reject> {
        let before = self.counts(change);
        let edits = self.change_uncounted(change)?;
        let after = self.counts(change);
        self.records_bytes = self.records_bytes + table_bytes(after.1) - table_bytes(before.1);
        for edit in &edits {
            let (size_bytes, exists) = match edit {
                Edit::State { .. } => continue,
                // These replace a record.
                Edit::User { .. } | Edit::Permission { .. } if before == after => continue,
                Edit::User { name, user } => (user_bytes(name), user.is_some()),
                Edit::Role { role, exists } => (role_bytes(role), *exists),
                Edit::Grant { name, role, exists } => (grant_bytes(name, role), *exists),
                Edit::Permission { role, range, access } => {
                    (permission_bytes(role, range), access.is_some())
                }
            };
            match exists {
                true => self.records_bytes += size_bytes,
                false => self.records_bytes -= size_bytes,
            }
        }
        Ok(edits)
    }

    /// The number of users, and of the permissions of the role that a change is about.
    fn counts(&self, change: &AuthChange<'_>) -> (usize, usize) {
        let permissions = match change {
            AuthChange::RoleDelete { role }
            | AuthChange::RoleGrantPermission { role, .. }
            | AuthChange::RoleRevokePermission { role, .. } => self.roles.get(*role),
            _ => None,
        };
        (self.users.len(), permissions.map_or(0, BTreeMap::len))
    }

    /// Counts all users and roles.
    pub(super) fn measure(&self) -> usize {
        let users = self.users.iter().map(|(name, user)| {
            user_bytes(name) + user.roles.iter().map(|role| grant_bytes(name, role)).sum::<usize>()
        });
        let roles = self.roles.iter().map(|(role, permissions)| {
            let each = permissions.keys().map(|range| permission_bytes(role, range));
            role_bytes(role) + table_bytes(permissions.len()) + each.sum::<usize>()
        });
        users.chain(roles).sum()
    }
}

#[cfg(test)]
mod tests {
    use api::random::Random;

    use super::*;

    #[test]
    fn the_count_follows_every_change() {
        let (mut auth, mut random, mut accepted) = (Auth::default(), Random::new(1), 0);
        for _ in 0..5_000 {
            let [name, role, key] =
                [(); 3].map(|()| ["a", "bb", "root"][random.bits() as usize % 3]);
            let (key, range_end, access) = (key.as_bytes(), &b""[..], Access::Read);
            let change = match random.bits() % 11 {
                0 => AuthChange::UserAdd { name, password_hash: role },
                1 => AuthChange::UserDelete { name },
                2 => AuthChange::UserChangePassword { name, password_hash: role },
                3 => AuthChange::UserGrantRole { name, role },
                4 => AuthChange::UserRevokeRole { name, role },
                5 => AuthChange::RoleAdd { role },
                6 => AuthChange::RoleDelete { role },
                7 => AuthChange::RoleRevokePermission { role, key, range_end },
                _ => AuthChange::RoleGrantPermission { role, access, key, range_end },
            };
            accepted += usize::from(auth.change(&change).is_ok());
            assert_eq!(auth.size_bytes(), auth.measure(), "{change:?}");
        }
        assert!(1_000 < accepted);
    }
}
