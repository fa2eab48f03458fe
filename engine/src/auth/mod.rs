//! The replicated authentication state: users, roles and their permissions.
//!
//! The whole state is held in memory, and every change is written through to the system tree (the
//! B+tree that holds the store's metadata). Each replica checks a command's permissions when it
//! applies the command, because the proposer may not have seen the latest changes.
//!
//! Invariants:
//! - The state in memory equals the state in the system tree.
//! - A rejected change modifies nothing.
//! - While authentication is enabled, the user `root` exists and holds the role `root`.
//!
//! Source: etcd's `server/auth/store.go`.

mod cache;
mod check;
mod interval;
mod loss;
mod record;
mod size;

use std::collections::{BTreeMap, BTreeSet};

pub use api::KeyRange;
use api::{Access, AuthChange, Reject};
use cache::{Cache, UserRanges};
pub use check::is_valid_range;
pub use interval::Interval;
pub use loss::LostAccess;
pub(crate) use record::{Edit, reconcile_records};

/// The name of the user and of the role that have every permission.
pub const ROOT: &str = "root";

/// A user.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct User {
    /// The password's hash; empty for a user without a password.
    pub password_hash: String,
    /// Tokens issued for this user before this auth revision are invalid.
    pub since: u64,
    /// Names of the roles held.
    pub roles: BTreeSet<String>,
    permissions: UserRanges,
}

/// The authentication state of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Auth {
    is_enabled: bool,
    /// The auth revision at which authentication was last enabled or restored. Older tokens are
    /// invalid.
    enabled_since: u64,
    revision: u64,
    users: BTreeMap<String, User>,
    roles: BTreeMap<String, BTreeMap<KeyRange, Access>>,
    /// Each role that is held, with each user who holds it.
    holders: BTreeSet<(String, String)>,
    /// The memory of `users`, `roles` and `holders`.
    records_bytes: usize,
    cache: Cache,
}

impl Default for Auth {
    fn default() -> Auth {
        Auth {
            is_enabled: false,
            enabled_since: 0,
            revision: 1,
            users: BTreeMap::new(),
            roles: BTreeMap::new(),
            holders: BTreeSet::new(),
            records_bytes: 0,
            cache: Cache::default(),
        }
    }
}

impl Auth {
    /// Whether callers must authenticate.
    pub fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    /// The auth revision. It starts at 1 and rises with each change of users or roles.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// All users, by name.
    pub fn users(&self) -> &BTreeMap<String, User> {
        &self.users
    }

    /// The permissions of all roles, by the role's name.
    pub fn roles(&self) -> &BTreeMap<String, BTreeMap<KeyRange, Access>> {
        &self.roles
    }

    /// The users who hold a role, in ascending order.
    fn holders_of(&self, role: &str) -> impl Iterator<Item = &String> {
        let from_role = self.holders.range((role.to_string(), String::new())..);
        from_role.take_while(move |(held, _)| held == role).map(|(_, name)| name)
    }

    fn change_uncounted(&mut self, change: &AuthChange<'_>) -> Result<Vec<Edit>, Reject> {
        let revision = self.revision;
        let mut edits = match change {
            AuthChange::Enable => return self.enable(),
            AuthChange::Disable => return Ok(self.disable()),
            AuthChange::UserAdd { name, .. }
            | AuthChange::UserDelete { name }
            | AuthChange::UserChangePassword { name, .. }
            | AuthChange::UserGrantRole { name, .. }
            | AuthChange::UserRevokeRole { name, .. } => self.change_user(name, change)?,
            AuthChange::RoleAdd { role }
            | AuthChange::RoleDelete { role }
            | AuthChange::RoleGrantPermission { role, .. }
            | AuthChange::RoleRevokePermission { role, .. } => self.change_role(role, change)?,
            AuthChange::Authenticate { name, password_hash, .. } => {
                self.authenticate(name, password_hash)?;
                Vec::new()
            }
            // Tokens are not stored.
            AuthChange::Logout { .. } => Vec::new(),
        };
        for edit in &edits {
            if let Edit::Grant { name, role, exists } = edit {
                let holder = (role.clone(), name.clone());
                let is_change = if *exists {
                    self.holders.insert(holder)
                } else {
                    self.holders.remove(&holder)
                };
                assert!(is_change, "the holders mirror the users' roles");
            }
        }
        if !edits.is_empty() {
            assert!(self.revision - revision <= 1);
            edits.push(self.state());
        }
        Ok(edits)
    }

    /// The auth revision from which on credentials can be valid.
    pub fn enabled_since(&self) -> u64 {
        self.enabled_since
    }

    /// Continues from the auth revision of a backup, unless this one is higher already.
    ///
    /// A backup does not say when each password last changed, so every token from before its
    /// revision becomes invalid. etcd treats them the same way.
    pub(crate) fn restore_revision(&mut self, revision: u64) -> Vec<Edit> {
        self.revision = self.revision.max(revision);
        if self.revision == Auth::default().revision {
            return Vec::new();
        }
        self.enabled_since = self.revision;
        vec![self.state()]
    }

    /// Returns the state that `changes` build from nothing, and the edits that replace this one with it.
    /// Its auth revision is at least `revision`, and no token of this state is valid in it.
    ///
    /// # Errors
    /// One of the changes is rejected.
    pub(crate) fn replaced<'a>(
        &self,
        changes: impl Iterator<Item = AuthChange<'a>>,
        revision: u64,
    ) -> Result<(Auth, Vec<Edit>), Reject> {
        let users = self.users.keys().map(|name| AuthChange::UserDelete { name });
        let roles = self.roles.keys().map(|role| AuthChange::RoleDelete { role });
        let (mut old, mut new) = (self.clone(), Auth::default());
        let mut edits = old.disable();
        for change in users.chain(roles) {
            edits.extend(old.change(&change)?);
        }
        for change in changes {
            edits.extend(new.change(&change)?);
        }
        let is_unused = self.revision == Auth::default().revision;
        edits.extend(new.restore_revision(revision.max(self.revision + u64::from(!is_unused))));
        Ok((new, edits))
    }

    fn enable(&mut self) -> Result<Vec<Edit>, Reject> {
        if self.is_enabled {
            return Ok(Vec::new());
        }
        let root = self.users.get(ROOT).ok_or(Reject::RootUserMissing)?;
        if !root.roles.contains(ROOT) {
            return Err(Reject::RootRoleMissing);
        }
        (self.is_enabled, self.enabled_since) = (true, self.revision);
        Ok(vec![self.state()])
    }

    fn disable(&mut self) -> Vec<Edit> {
        if !self.is_enabled {
            return Vec::new();
        }
        self.is_enabled = false;
        self.revision += 1;
        vec![self.state()]
    }

    fn state(&self) -> Edit {
        let Auth { is_enabled, enabled_since, revision, .. } = *self;
        Edit::State { is_enabled, enabled_since, revision }
    }

    /// The password was verified against `password_hash` before the proposal. Checks that this is
    /// still the user's hash.
    fn authenticate(&self, name: &str, password_hash: &str) -> Result<(), Reject> {
        if !self.is_enabled {
            return Err(Reject::AuthNotEnabled);
        }
        match self.users.get(name) {
            Some(user) if !password_hash.is_empty() && user.password_hash == password_hash => {
                Ok(())
            }
            _ => Err(Reject::AuthFailed),
        }
    }

    fn change_user(&mut self, name: &str, change: &AuthChange<'_>) -> Result<Vec<Edit>, Reject> {
        let is_protected = self.is_enabled && name == ROOT;
        let owned = name.to_string();
        if let AuthChange::UserAdd { password_hash, .. } = change {
            if name.is_empty() {
                return Err(Reject::UserEmpty);
            }
            if self.users.contains_key(name) {
                return Err(Reject::UserExists);
            }
            self.revision += 1;
            let password_hash = password_hash.to_string();
            let user = User { password_hash, since: self.revision, ..User::default() };
            let edit = Edit::User { name: owned.clone(), user: Some(user.clone()) };
            self.users.insert(owned, user);
            return Ok(vec![edit]);
        }
        if let AuthChange::UserDelete { .. } = change
            && is_protected
        {
            return Err(Reject::InvalidAuthManagement);
        }
        if let AuthChange::UserRevokeRole { role, .. } = change
            && is_protected
            && *role == ROOT
        {
            return Err(Reject::InvalidAuthManagement);
        }
        let user = self.users.get_mut(name).ok_or(Reject::UserNotFound)?;
        let edits = match change {
            AuthChange::UserDelete { .. } => {
                let user = self.users.remove(name).expect("just found");
                let held = user.roles.into_iter();
                let mut edits: Vec<_> = held.map(|role| grant_edit(name, &role, false)).collect();
                edits.push(Edit::User { name: owned, user: None });
                edits
            }
            AuthChange::UserChangePassword { password_hash, .. } => {
                // A user who was created without a password never gets one.
                if !user.password_hash.is_empty() {
                    user.password_hash = password_hash.to_string();
                    user.since = self.revision + 1;
                }
                vec![Edit::User { name: owned, user: Some(user.clone()) }]
            }
            AuthChange::UserGrantRole { role, .. } => {
                if *role != ROOT && !self.roles.contains_key(*role) {
                    return Err(Reject::RoleNotFound);
                }
                if !user.roles.insert(role.to_string()) {
                    return Ok(Vec::new());
                }
                vec![grant_edit(name, role, true)]
            }
            AuthChange::UserRevokeRole { role, .. } => {
                if !user.roles.remove(*role) {
                    return Err(Reject::RoleNotGranted);
                }
                vec![grant_edit(name, role, false)]
            }
            other => unreachable!("{other:?} does not change a user"),
        };
        if let Some(user) = self.users.get_mut(name) {
            user.permissions = UserRanges::default();
        }
        self.revision += 1;
        Ok(edits)
    }

    fn change_role(&mut self, role: &str, change: &AuthChange<'_>) -> Result<Vec<Edit>, Reject> {
        let owned = role.to_string();
        let edits = match change {
            AuthChange::RoleAdd { .. } => {
                if role.is_empty() {
                    return Err(Reject::RoleEmpty);
                }
                if self.roles.contains_key(role) {
                    return Err(Reject::RoleExists);
                }
                self.roles.insert(owned.clone(), BTreeMap::new());
                vec![Edit::Role { role: owned, exists: true }]
            }
            AuthChange::RoleDelete { .. } => {
                if self.is_enabled && role == ROOT {
                    return Err(Reject::InvalidAuthManagement);
                }
                let permissions = self.roles.remove(role).ok_or(Reject::RoleNotFound)?;
                let edit = |range| Edit::Permission { role: owned.clone(), range, access: None };
                let mut edits: Vec<_> = permissions.into_keys().map(edit).collect();
                for name in Vec::from_iter(self.holders_of(role).cloned()) {
                    self.users.get_mut(&name).expect("a holder is a user").roles.remove(role);
                    edits.push(grant_edit(&name, role, false));
                }
                edits.push(Edit::Role { role: owned, exists: false });
                edits
            }
            AuthChange::RoleGrantPermission { access, key, range_end, .. } => {
                if !check::is_valid_range(key, range_end) {
                    return Err(Reject::InvalidAuthManagement);
                }
                let permissions = self.roles.get_mut(role).ok_or(Reject::RoleNotFound)?;
                let range = (key.to_vec(), range_end.to_vec());
                permissions.insert(range.clone(), *access);
                vec![Edit::Permission { role: owned, range, access: Some(*access) }]
            }
            AuthChange::RoleRevokePermission { key, range_end, .. } => {
                let permissions = self.roles.get_mut(role).ok_or(Reject::RoleNotFound)?;
                let range = (key.to_vec(), range_end.to_vec());
                if permissions.remove(&range).is_none() {
                    return Err(Reject::PermissionNotGranted);
                }
                vec![Edit::Permission { role: owned, range, access: None }]
            }
            other => unreachable!("{other:?} does not change a role"),
        };
        self.cache.forget(role);
        self.revision += 1;
        Ok(edits)
    }
}

fn grant_edit(name: &str, role: &str, exists: bool) -> Edit {
    Edit::Grant { name: name.to_string(), role: role.to_string(), exists }
}
