//! The *catalog*: the list of the keyspaces that were created at run time. Only the default
//! keyspace's store has one.
//!
//! The whole list is held in memory, and every change is written through to the system tree (the
//! B+tree that holds the store's metadata), with one record per keyspace. A keyspace of any kind may also
//! have a record with its policy. Two more records say how authentication reaches the keyspaces
//! (`engine/protection.rs`).
//!
//! Invariants:
//! - The list in memory equals the records in the system tree.
//! - No two keyspaces share a name or a slot.
//! - A rejected change modifies nothing.
//!
//! Source: `docs/format/versions.md`.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::Reject;
use api::keyspace::{GROUPS_MAX, KeyspaceOptions, KeyspaceRecord, SettingsChange, is_valid_name};
use api::policy::{Configuration, Policy, RecordChange};
use api::protection::Inheritance;

use crate::auth::{Auth, ROOT};
use crate::command::keyspace::{decode_record, encode_record};
use crate::command::policy::{decode_policy, encode_policy};
use crate::command::protection::decode_inheritance;
use crate::members;
use crate::page::limits::VALUE_INLINE_BYTES_MAX;
use crate::page::map::PageError;
use crate::page::store::Store;
use crate::tree::{EntryFlags, Tree};

/// The first byte of a record's key. The keyspace's name follows.
pub(crate) const KEYSPACE_PREFIX: u8 = b'N';
/// The same for a policy.
pub(crate) const POLICY_PREFIX: u8 = b'Q';
/// The record that [`Catalog::is_followed`] mirrors.
pub(crate) const FOLLOWED_KEY: &[u8] = b"H";
/// The same for [`Catalog::inheritance`].
pub(crate) const INHERITANCE_KEY: &[u8] = b"J";
/// The work of a change in an empty catalog, and the keyspaces that add a unit to it.
const CHANGE_UNITS: u32 = 16;
const KEYSPACES_PER_UNIT: usize = 32;

/// The keyspaces, by name.
#[derive(Debug, Default)]
pub(crate) struct Catalog {
    records: BTreeMap<String, Arc<KeyspaceRecord>>,
    pub policies: BTreeMap<String, Arc<Policy>>,
    /// In the default keyspace: the others follow its authentication.
    pub is_followed: bool,
    /// In any other group: what it has last followed.
    pub inheritance: Inheritance,
}

impl Catalog {
    /// Reads all records.
    pub(crate) fn load(store: &Store, system: &Tree) -> Result<Catalog, PageError> {
        let mut catalog = Catalog::default();
        let mut cursor = system.cursor(store);
        let mut on_entry = cursor.seek_at_or_after(&[KEYSPACE_PREFIX])?;
        while on_entry {
            let Some(name) = cursor.key()?.strip_prefix(&[KEYSPACE_PREFIX]) else { break };
            let name = str::from_utf8(name).expect("the name was checked at the creation");
            let record = decode_record(name, cursor.value()).expect("the record was written here");
            catalog.records.insert(name.to_owned(), Arc::new(record));
            on_entry = cursor.next()?;
        }
        on_entry = cursor.seek_at_or_after(&[POLICY_PREFIX])?;
        while on_entry {
            let Some(name) = cursor.key()?.strip_prefix(&[POLICY_PREFIX]) else { break };
            let name = str::from_utf8(name).expect("the name was checked with its entry");
            let policy = decode_policy(cursor.value()).expect("the record was written here");
            catalog.policies.insert(name.to_owned(), Arc::new(policy));
            on_entry = cursor.next()?;
        }
        catalog.is_followed = system.get(store, FOLLOWED_KEY)?.is_some();
        if let Some(value) = system.get(store, INHERITANCE_KEY)? {
            catalog.inheritance = decode_inheritance(value).expect("the record was written here");
        }
        Ok(catalog)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Arc<KeyspaceRecord>> {
        self.records.values()
    }

    /// The work that a change counts as. It and its publication each visit all keyspaces.
    pub(crate) fn change_units(&self) -> u32 {
        CHANGE_UNITS + (self.records.len() / KEYSPACES_PER_UNIT) as u32
    }

    pub(crate) fn get(&self, name: &str) -> Option<&Arc<KeyspaceRecord>> {
        self.records.get(name)
    }

    /// Adds a keyspace for the log entry at `created_index`. It inherits the root of `auth`.
    pub(crate) fn create(
        &mut self,
        (store, system): (&mut Store, &mut Tree),
        (name, options): (&str, KeyspaceOptions),
        created_index: u64,
        auth: Option<&Auth>,
    ) -> Result<Result<(), Reject>, PageError> {
        let first_slot = match self.place(name, &options) {
            Ok(slot) => slot,
            Err(reject) => return Ok(Err(reject)),
        };
        let voters = members::members(store, system)?.into_iter().filter(|it| !it.is_learner);
        let root = auth.filter(|auth| auth.is_enabled()).and_then(|auth| auth.users().get(ROOT));
        let record = KeyspaceRecord {
            name: name.to_owned(),
            options,
            created_index,
            first_slot,
            initial_members: voters.map(|member| member.id).collect(),
            root_password_hash: root.map(|root| root.password_hash.clone()),
        };
        if record.initial_members.is_empty() {
            return Ok(Err(Reject::MemberNotFound));
        }
        let value = encode_record(&record);
        if VALUE_INLINE_BYTES_MAX < value.len() {
            // This takes several times as many voters as Raft allows.
            return Ok(Err(Reject::NoSpace));
        }
        system.insert(store, &key_of(name), &value, EntryFlags::default())?;
        self.records.insert(record.name.clone(), Arc::new(record));
        Ok(Ok(()))
    }

    /// Changes a keyspace's settings. Its record keeps its size.
    pub(crate) fn update(
        &mut self,
        (store, system): (&mut Store, &mut Tree),
        name: &str,
        change: SettingsChange,
    ) -> Result<Result<(), Reject>, PageError> {
        let Some(listed) = self.records.get_mut(name) else {
            return Ok(Err(Reject::KeyspaceNotFound));
        };
        let mut record = KeyspaceRecord::clone(listed);
        record.options.quota_bytes = change.quota_bytes.unwrap_or(record.options.quota_bytes);
        record.options.retention = change.retention.unwrap_or(record.options.retention);
        if let Err(reject) = record.options.check() {
            return Ok(Err(reject));
        }
        system.insert(store, &key_of(name), &encode_record(&record), EntryFlags::default())?;
        *listed = Arc::new(record);
        Ok(Ok(()))
    }

    /// Changes a keyspace's policy and its record, for the log entry at `index`.
    pub(crate) fn configure(
        &mut self,
        (store, system): (&mut Store, &mut Tree),
        configuration: &Configuration,
        index: u64,
        auth: &Auth,
    ) -> Result<Result<(), Reject>, PageError> {
        let Configuration { name, record, policy: change } = configuration;
        let mut policy = match record {
            RecordChange::Create(_, root) => {
                Policy { first_root: root.clone(), ..Policy::default() }
            }
            _ => self.policies.get(name).map(|it| Policy::clone(it)).unwrap_or_default(),
        };
        policy.change(change);
        // The limits of users leave space for the keyspace's, so that those can always be set.
        let largest = Policy { limits: policy.limits.map(|_| 1), ..policy.clone() };
        if VALUE_INLINE_BYTES_MAX < encode_policy(&largest).len() {
            return Ok(Err(Reject::PolicyTooLarge));
        }
        let outcome = match record {
            RecordChange::Unlisted => Ok(()),
            RecordChange::Update(change) => self.update((store, system), name, *change)?,
            RecordChange::Create(options, None)
                if policy.requires_auth && !auth.is_enabled() && !options.is_restored =>
            {
                Err(Reject::AuthRequired)
            }
            RecordChange::Create(options, root) => self.create(
                (store, system),
                (name, *options),
                index,
                (root.is_none() && !policy.is_open).then_some(auth),
            )?,
        };
        if outcome.is_ok() {
            system.insert(
                store,
                &policy_key_of(name),
                &encode_policy(&policy),
                EntryFlags::default(),
            )?;
            self.policies.insert(name.clone(), Arc::new(policy));
        }
        Ok(outcome)
    }

    /// Reads the pages that adding, changing or removing the keyspace `name` may read.
    pub(crate) fn preflight(
        &self,
        store: &Store,
        system: &Tree,
        name: &str,
    ) -> Result<(), PageError> {
        match self.policies.contains_key(name) {
            true => preflight_with_policy(store, system, name),
            false if is_valid_name(name) => system.preflight(store, &key_of(name)).map(drop),
            false => Ok(()),
        }
    }

    /// Removes a keyspace, which frees its name and its slots.
    pub(crate) fn remove(
        &mut self,
        (store, system): (&mut Store, &mut Tree),
        name: &str,
    ) -> Result<Result<(), Reject>, PageError> {
        if !self.records.contains_key(name) {
            return Ok(Err(Reject::KeyspaceNotFound));
        }
        let was_there = system.remove(store, &key_of(name))?;
        assert!(was_there, "the tree mirrors the list in memory");
        self.records.remove(name);
        if self.policies.remove(name).is_some() {
            system.remove(store, &policy_key_of(name))?;
        }
        Ok(Ok(()))
    }

    /// Checks a new keyspace, and finds the first of the lowest free slots in a row that it fits.
    fn place(&self, name: &str, options: &KeyspaceOptions) -> Result<u16, Reject> {
        if !is_valid_name(name) {
            return Err(Reject::KeyspaceNameInvalid);
        }
        options.check()?;
        if self.records.contains_key(name) {
            return Err(Reject::KeyspaceExists);
        }
        let (mut shards_from, mut groups) = ([0; GROUPS_MAX as usize + 1], options.shards);
        for keyspace in self.iter() {
            shards_from[usize::from(keyspace.first_slot)] = keyspace.options.shards;
            groups += keyspace.options.shards;
        }
        if GROUPS_MAX < groups {
            return Err(Reject::TooManyGroups);
        }
        let taken = (0..).zip(shards_from).filter(|(_, shards)| 0 < *shards);
        let mut free = 1;
        for (first_slot, shards) in taken.chain([(GROUPS_MAX + 1, 0)]) {
            if free + options.shards <= first_slot {
                return Ok(free);
            }
            free = first_slot + shards;
        }
        Err(Reject::NoAdjacentSlots)
    }
}

/// Reads the pages that changing both the record and the policy of `name` may read.
pub(crate) fn preflight_with_policy(
    store: &Store,
    system: &Tree,
    name: &str,
) -> Result<(), PageError> {
    system.preflight_in_batch(store, &key_of(name))?;
    system.preflight_in_batch(store, &policy_key_of(name))
}

fn policy_key_of(name: &str) -> Vec<u8> {
    [&[POLICY_PREFIX], name.as_bytes()].concat()
}

fn key_of(name: &str) -> Vec<u8> {
    [&[KEYSPACE_PREFIX], name.as_bytes()].concat()
}
