//! Stores the authentication state (users, roles and permissions) in the system tree, the B+tree
//! that holds the store's metadata, and loads it from there.
//!
//! Each user, role, permission and role grant is a separate tree entry, so that no entry outgrows a
//! page.
//!
//! Source: `docs/format/versions.md`.

use std::collections::BTreeMap;

use api::Access;

use super::{Auth, KeyRange, ROOT, User};
use crate::limits::AUTH_CHANGE_SIZE_BYTES_MAX;
use crate::page::limits::KEY_SIZE_BYTES_MAX;
use crate::page::map::PageError;
use crate::page::store::Store;
use crate::tree::{EntryFlags, Tree};

const _: () = assert!(AUTH_CHANGE_SIZE_BYTES_MAX + 16 <= KEY_SIZE_BYTES_MAX);

const STATE_KEY: &[u8] = b"E";
const USER_PREFIX: u8 = b'U';
const GRANT_PREFIX: u8 = b'G';
const ROLE_PREFIX: u8 = b'O';
const PERMISSION_PREFIX: u8 = b'P';

/// One write to the system tree that results from an auth change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Edit {
    /// Sets whether authentication is enabled, since when, and the current auth revision.
    State { is_enabled: bool, enabled_since: u64, revision: u64 },
    /// Stores a user (without its roles), or deletes it if `user` is `None`.
    User { name: String, user: Option<User> },
    /// Creates or deletes a role.
    Role { role: String, exists: bool },
    /// Grants a role to a user, or revokes it.
    Grant { name: String, role: String, exists: bool },
    /// Sets a role's permission for a range, or deletes it if `access` is `None`.
    Permission { role: String, range: KeyRange, access: Option<Access> },
}

impl Edit {
    /// The key of the edited entry, and its new value unless it is removed.
    pub(crate) fn entry(&self) -> (Vec<u8>, Option<Vec<u8>>) {
        match self {
            Edit::State { is_enabled, enabled_since, revision } => {
                (STATE_KEY.to_vec(), Some(state_value(*is_enabled, *enabled_since, *revision)))
            }
            Edit::User { name, user } => {
                let value = |user: &User| {
                    [&user.since.to_le_bytes()[..], user.password_hash.as_bytes()].concat()
                };
                (key_of(USER_PREFIX, &[], name.as_bytes()), user.as_ref().map(value))
            }
            Edit::Role { role, exists } => {
                (key_of(ROLE_PREFIX, &[], role.as_bytes()), exists.then(Vec::new))
            }
            Edit::Grant { name, role, exists } => {
                let key = key_of(GRANT_PREFIX, &[name.as_bytes()], role.as_bytes());
                (key, exists.then(Vec::new))
            }
            Edit::Permission { role, range: (start, end), access } => {
                let key = key_of(PERMISSION_PREFIX, &[role.as_bytes(), start], end);
                (key, access.map(|access| vec![access as u8]))
            }
        }
    }

    /// Writes the edit to the system tree.
    pub(crate) fn write(&self, store: &mut Store, system: &mut Tree) -> Result<(), PageError> {
        let (key, value) = self.entry();
        match value {
            Some(value) => {
                system.insert(store, &key, &value, EntryFlags::default())?;
            }
            None => {
                let was_there = system.remove(store, &key)?;
                assert!(was_there, "the tree mirrors the state in memory");
            }
        }
        Ok(())
    }
}

fn state_value(is_enabled: bool, enabled_since: u64, revision: u64) -> Vec<u8> {
    [&[u8::from(is_enabled)][..], &enabled_since.to_le_bytes(), &revision.to_le_bytes()].concat()
}

/// Makes the surviving records of a corrupt system tree satisfy the invariants of [`Auth`], and leaves
/// a complete set as it is.
///
/// Returns whether authentication may have been on. Without root it cannot be, so the records then
/// have it off, and the caller must give the store a new root. `may_be_lost` takes a record's key.
#[must_use]
pub(crate) fn reconcile_records(
    records: &mut BTreeMap<Vec<u8>, Vec<u8>>,
    may_be_lost: impl Fn(&[u8]) -> bool,
) -> bool {
    let root_grant = key_of(GRANT_PREFIX, &[ROOT.as_bytes()], ROOT.as_bytes());
    let may_have_root = records.contains_key(&root_grant) || may_be_lost(&root_grant);
    let may_be_enabled =
        records.get(STATE_KEY).map_or(may_have_root && may_be_lost(STATE_KEY), |it| it[0] != 0);
    let keys: Vec<Vec<u8>> = records.keys().cloned().collect();
    let (mut has_accounts, mut revision) = (false, 1);
    for key in keys {
        match key.split_first() {
            Some((&USER_PREFIX, _)) => {
                revision = revision.max(take_u64(&mut &records[&key][..]));
                has_accounts = true;
            }
            Some((&ROLE_PREFIX, _)) => has_accounts = true,
            Some((&GRANT_PREFIX, mut rest)) => {
                let user = key_of(USER_PREFIX, &[], take_part(&mut rest));
                if !records.contains_key(&user) {
                    records.remove(&key);
                }
            }
            Some((&PERMISSION_PREFIX, mut rest)) => {
                // A role's own record is only its name.
                records.insert(key_of(ROLE_PREFIX, &[], take_part(&mut rest)), Vec::new());
                has_accounts = true;
            }
            _ => {}
        }
    }
    if has_accounts {
        records.entry(STATE_KEY.to_vec()).or_insert_with(|| state_value(true, revision, revision));
    }
    if !records.contains_key(&root_grant)
        && let Some(state) = records.get_mut(STATE_KEY)
    {
        state[0] = u8::from(false);
    }
    may_be_enabled
}

/// Builds a tree key: the prefix, each part preceded by its length, then `last` without a length.
fn key_of(prefix: u8, parts: &[&[u8]], last: &[u8]) -> Vec<u8> {
    let mut key = vec![prefix];
    for part in parts {
        let size = u32::try_from(part.len()).expect("bounded by the request limit");
        key.extend_from_slice(&size.to_be_bytes());
        key.extend_from_slice(part);
    }
    key.extend_from_slice(last);
    key
}

/// Takes one length-prefixed part off the front of a key.
fn take_part<'k>(rest: &mut &'k [u8]) -> &'k [u8] {
    let (size, tail) = rest.split_first_chunk().expect("a part has a length prefix");
    let (part, tail) = tail.split_at(u32::from_be_bytes(*size) as usize);
    *rest = tail;
    part
}

fn take_u64(rest: &mut &[u8]) -> u64 {
    let (number, tail) = rest.split_first_chunk().expect("the record was written here");
    *rest = tail;
    u64::from_le_bytes(*number)
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).expect("names were checked when their entries were decoded")
}

impl Auth {
    /// Loads the authentication state from the system tree.
    pub(crate) fn load(store: &Store, system: &Tree) -> Result<Auth, PageError> {
        let mut auth = Auth::default();
        let Some(state) = system.get(store, STATE_KEY)? else { return Ok(auth) };
        let (is_enabled, mut rest) = state.split_first().expect("a state has 17 bytes");
        auth.is_enabled = *is_enabled != 0;
        auth.enabled_since = take_u64(&mut rest);
        auth.revision = take_u64(&mut rest);
        for_each(store, system, USER_PREFIX, &mut |name, mut rest| {
            let since = take_u64(&mut rest);
            let user = User { password_hash: text(rest), since, ..User::default() };
            auth.users.insert(text(name), user);
        })?;
        for_each(store, system, ROLE_PREFIX, &mut |role, _| {
            auth.roles.insert(text(role), BTreeMap::new());
        })?;
        for_each(store, system, GRANT_PREFIX, &mut |mut rest, _| {
            let name = text(take_part(&mut rest));
            let user = auth.users.get_mut(&name).expect("a role grant belongs to an existing user");
            user.roles.insert(text(rest));
            auth.holders.insert((text(rest), name));
        })?;
        for_each(store, system, PERMISSION_PREFIX, &mut |mut rest, access| {
            let role = text(take_part(&mut rest));
            let range = (take_part(&mut rest).to_vec(), rest.to_vec());
            let access =
                Access::from_number(access[0]).expect("the access was checked when decoded");
            let permissions =
                auth.roles.get_mut(&role).expect("a permission belongs to an existing role");
            permissions.insert(range, access);
        })?;
        auth.records_bytes = auth.measure();
        Ok(auth)
    }
}

/// Visits every entry whose key starts with `prefix`, passing the key without the prefix.
fn for_each(
    store: &Store,
    system: &Tree,
    prefix: u8,
    visit: &mut dyn FnMut(&[u8], &[u8]),
) -> Result<(), PageError> {
    let mut cursor = system.cursor(store);
    let mut on_entry = cursor.seek_at_or_after(&[prefix])?;
    while on_entry {
        let key = cursor.key()?;
        let Some(key) = key.strip_prefix(&[prefix]) else { break };
        visit(key, cursor.value());
        on_entry = cursor.next()?;
    }
    Ok(())
}
