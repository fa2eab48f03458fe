//! Restores the authentication state from a backup: users, roles and etcd's auth revision, which
//! determines whether an old token is still valid.
//!
//! Invariants:
//! - No user gains access that the backup did not grant.
//! - A token that was revoked before the backup stays revoked.
//! - No warning or error contains a password hash.

use std::collections::BTreeMap;
use std::fmt;

use api::policy::{INHERITED_HASH, Root};
use api::status::{ROOT_ROLE_MISSING, ROOT_USER_MISSING};
use api::{Access, AuthChange, Command, Response};
use engine::auth::{ROOT, is_valid_range};
use engine::engine::ApplyError;
use net::etcd::backup::{record, users};
use net::etcd::proto::authpb::{Role, User, UserAddOptions};

use super::SnapshotError;
use super::contents::REVISION_MAX;
use super::file::BackupFile;
use super::new_store::NewStore;
use crate::base::safe_text::Quoted;

/// The authentication state of a backup.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Accounts {
    /// Whether authentication is on.
    pub is_enabled: bool,
    /// etcd's auth revision.
    pub revision: u64,
    /// Sorted by name, as the users are.
    pub roles: Vec<Role>,
    /// The users, with their password hashes and roles.
    pub users: Vec<User>,
}

/// The user or role that an error or warning is about.
#[derive(Clone, Copy, Debug)]
pub struct Subject<'a> {
    backup: &'a BackupFile,
    kind: &'static str,
    name: &'a [u8],
}

/// Changes to users and roles, each with what it is about.
type Changes<'a> = Vec<(Subject<'a>, AuthChange<'a>)>;

impl Accounts {
    pub(crate) fn read(backup: &BackupFile) -> Result<Accounts, SnapshotError> {
        let mut accounts = Accounts::default();
        backup.for_each(record::AUTH, |key, value| {
            if key == users::ENABLED {
                accounts.is_enabled = value == [1];
            } else if key == users::REVISION {
                let revision = value.try_into().map(u64::from_be_bytes).ok();
                accounts.revision = revision
                    .filter(|revision| *revision <= REVISION_MAX as u64)
                    .ok_or_else(|| backup.refuse("the record \"authRevision\" is corrupt"))?;
            }
            Ok(())
        })?;
        backup.for_each(users::ROLES, |name, value| {
            let role = users::decode_role(value).ok().filter(|role| role.name == name);
            let subject = Subject { backup, kind: "role", name };
            accounts.roles.push(role.ok_or_else(|| subject.refuse("its record is corrupt"))?);
            Ok(())
        })?;
        backup.for_each(users::USERS, |name, value| {
            let user = users::decode_user(value).ok().filter(|user| user.name == name);
            let subject = Subject { backup, kind: "user", name };
            let reason = "its record is corrupt or names a role that is not UTF-8";
            accounts.users.push(user.ok_or_else(|| subject.refuse(reason))?);
            Ok(())
        })?;
        Ok(accounts)
    }

    /// Whether authentication is on.
    pub fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    /// Returns etcd's auth revision.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Whether root needs a password that only the cluster of the backup can check.
    pub fn inherits_root(&self) -> bool {
        let inherits = |user: &User| user.name == ROOT && user.password == INHERITED_HASH;
        self.is_enabled && self.users.iter().any(inherits)
    }

    /// Gives root these credentials, and turns authentication on.
    pub fn set_root(&mut self, root: &Root) {
        if !root.common_name.is_empty() {
            let user = self.administrator(&root.common_name);
            user.password.clear();
            user.options = Some(UserAddOptions { no_password: true });
        }
        let user = self.administrator(ROOT);
        (user.password, user.options) = (root.password_hash.clone().into(), None);
        // The new revision ends the tokens of the former root.
        (self.is_enabled, self.revision) = (true, (self.revision + 1).min(REVISION_MAX as u64));
    }

    /// Grants a user the role `root`. A new user has no password.
    fn administrator(&mut self, name: &str) -> &mut User {
        let found = self.users.binary_search_by(|user| user.name[..].cmp(name.as_bytes()));
        let at = found.unwrap_or_else(|at| {
            let (name, options) =
                (name.to_owned().into(), Some(UserAddOptions { no_password: true }));
            self.users.insert(at, User { name, options, ..User::default() });
            at
        });
        let user = &mut self.users[at];
        user.roles.retain(|role| role != ROOT);
        user.roles.push(ROOT.to_owned());
        user
    }

    /// The password hash of the user `root`, if authentication is on.
    pub fn root_password_hash<'a>(
        &'a self,
        backup: &'a BackupFile,
    ) -> Result<Option<&'a str>, SnapshotError> {
        if !self.is_enabled {
            return Ok(None);
        }
        let subject = Subject { backup, kind: "user", name: ROOT.as_bytes() };
        match self.users.iter().find(|user| user.name == subject.name) {
            None => Err(subject.refuse(ROOT_USER_MISSING.message)),
            Some(root) if !root.roles.iter().any(|role| role == ROOT) => {
                Err(subject.refuse(ROOT_ROLE_MISSING.message))
            }
            Some(root) => password_hash_of(root, subject).map(Some),
        }
    }

    /// The changes that create the roles and users. They leave authentication off.
    pub fn changes<'a>(
        &'a self,
        backup: &'a BackupFile,
        warnings: &mut Vec<String>,
    ) -> Result<Changes<'a>, SnapshotError> {
        let mut changes = Vec::new();
        for role in &self.roles {
            let subject = Subject { backup, kind: "role", name: &role.name };
            add_role(role, subject, &mut changes, warnings)?;
        }
        for user in &self.users {
            let subject = Subject { backup, kind: "user", name: &user.name };
            let (name, password_hash) = (subject.text()?, password_hash_of(user, subject)?);
            changes.push((subject, AuthChange::UserAdd { name, password_hash }));
            for role in &user.roles {
                let found = self.roles.binary_search_by(|it| it.name[..].cmp(role.as_bytes()));
                if role == ROOT || found.is_ok() {
                    changes.push((subject, AuthChange::UserGrantRole { name, role }));
                } else {
                    let role = Quoted(role.as_bytes());
                    let warning = "is left out, because it does not exist";
                    warnings.push(format!("{subject}: role {role} {warning}"));
                }
            }
        }
        Ok(changes)
    }

    /// Adds the accounts to `store`. Call it last: with authentication on, every later command
    /// needs a caller.
    pub(crate) fn restore(
        &self,
        backup: &BackupFile,
        store: &mut NewStore,
        warnings: &mut Vec<String>,
    ) -> Result<(), SnapshotError> {
        for (subject, change) in self.changes(backup, warnings)? {
            subject.change(store, change)?;
        }
        if self.is_enabled {
            let root = Subject { backup, kind: "user", name: ROOT.as_bytes() };
            root.change(store, AuthChange::Enable)?;
        }
        Ok(store.engine.load_auth_revision(self.revision)?)
    }
}

fn add_role<'a>(
    record: &'a Role,
    subject: Subject<'a>,
    changes: &mut Changes<'a>,
    warnings: &mut Vec<String>,
) -> Result<(), SnapshotError> {
    let role = subject.text()?;
    changes.push((subject, AuthChange::RoleAdd { role }));
    // etcd may store several permissions for one range, and grants their union.
    let mut merged: BTreeMap<(&[u8], &[u8]), Access> = BTreeMap::new();
    for permission in &record.key_permission {
        let (key, range_end) = (&permission.key[..], &permission.range_end[..]);
        let access = u8::try_from(permission.perm_type).ok().and_then(Access::from_number);
        // Older versions of etcd stored permissions without validating them.
        let Some(access) = access.filter(|_| is_valid_range(key, range_end)) else {
            let (key, range_end) = (Quoted(key), Quoted(range_end));
            warnings.push(format!(
                "{subject}: the permission from {key} to {range_end} is left out, because its \
                 range or type is invalid"
            ));
            continue;
        };
        let known = merged.entry((key, range_end)).or_insert(access);
        if *known != access {
            *known = Access::ReadWrite;
        }
    }
    for ((key, range_end), access) in merged {
        changes.push((subject, AuthChange::RoleGrantPermission { role, access, key, range_end }));
    }
    Ok(())
}

fn password_hash_of<'a>(user: &'a User, subject: Subject<'_>) -> Result<&'a str, SnapshotError> {
    match user.options {
        Some(options) if options.no_password => Ok(""),
        _ => str::from_utf8(&user.password)
            .map_err(|_| subject.refuse("its password hash is not a bcrypt hash")),
    }
}

impl<'a> Subject<'a> {
    fn text(&self) -> Result<&'a str, SnapshotError> {
        str::from_utf8(self.name).map_err(|_| self.refuse("its name is not UTF-8"))
    }

    fn change(&self, store: &mut NewStore, change: AuthChange<'_>) -> Result<(), SnapshotError> {
        match store.apply(&Command::Auth(change)) {
            Ok(Response::Rejected { reject, .. }) => {
                Err(self.refuse(api::status::from_reject(reject).message))
            }
            Err(SnapshotError::Store(ApplyError::Malformed(_))) => Err(self.refuse_size()),
            applied => applied.map(drop),
        }
    }

    /// Returns the error for a user or role that is too large.
    pub fn refuse_size(&self) -> SnapshotError {
        self.refuse("its name, password hash or one of its permissions is too long")
    }

    fn refuse(&self, reason: impl fmt::Display) -> SnapshotError {
        self.backup.refuse(format_args!("{self} cannot be restored: {reason}"))
    }
}

impl fmt::Display for Subject<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.kind, Quoted(self.name))
    }
}
