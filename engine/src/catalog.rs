//! The *catalog*: the list of the keyspaces that were created at run time. Only the default
//! keyspace's store has one.
//!
//! The whole list is held in memory, and every change is written through to the system tree (the
//! B+tree that holds the store's metadata), with one record per keyspace.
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

use crate::auth::{Auth, ROOT};
use crate::command::keyspace::{decode_record, encode_record};
use crate::mvcc::members;
use crate::page::limits::VALUE_INLINE_BYTES_MAX;
use crate::page::map::{PageError, PageMap};
use crate::page::store::Store;
use crate::tree::{EntryFlags, Tree};

/// The first byte of a record's key. The keyspace's name follows.
pub(crate) const KEYSPACE_PREFIX: u8 = b'N';

/// The keyspaces, by name.
#[derive(Debug, Default)]
pub(crate) struct Catalog(BTreeMap<String, Arc<KeyspaceRecord>>);

impl Catalog {
    /// Reads all records.
    pub(crate) fn load<M: PageMap>(store: &Store<M>, system: &Tree) -> Result<Catalog, PageError> {
        let mut catalog = Catalog::default();
        let mut cursor = system.cursor(store);
        let mut on_entry = cursor.seek_at_or_after(&[KEYSPACE_PREFIX])?;
        while on_entry {
            let Some(name) = cursor.key()?.strip_prefix(&[KEYSPACE_PREFIX]) else { break };
            let name = str::from_utf8(name).expect("the name was checked at the creation");
            let record = decode_record(name, cursor.value()).expect("the record was written here");
            catalog.0.insert(name.to_owned(), Arc::new(record));
            on_entry = cursor.next()?;
        }
        Ok(catalog)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Arc<KeyspaceRecord>> {
        self.0.values()
    }

    pub(crate) fn get(&self, name: &str) -> Option<&Arc<KeyspaceRecord>> {
        self.0.get(name)
    }

    /// Adds a keyspace for the log entry at `created_index`.
    pub(crate) fn create<M: PageMap>(
        &mut self,
        (store, system): (&mut Store<M>, &mut Tree),
        (name, options): (&str, KeyspaceOptions),
        created_index: u64,
        auth: &Auth,
    ) -> Result<Result<(), Reject>, PageError> {
        let first_slot = match self.place(name, &options) {
            Ok(slot) => slot,
            Err(reject) => return Ok(Err(reject)),
        };
        let voters = members::members(store, system)?.into_iter().filter(|it| !it.is_learner);
        let root = auth.users().get(ROOT).filter(|_| auth.is_enabled());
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
        self.0.insert(record.name.clone(), Arc::new(record));
        Ok(Ok(()))
    }

    /// Changes a keyspace's settings. Its record keeps its size.
    pub(crate) fn update<M: PageMap>(
        &mut self,
        (store, system): (&mut Store<M>, &mut Tree),
        name: &str,
        change: SettingsChange,
    ) -> Result<Result<(), Reject>, PageError> {
        let Some(listed) = self.0.get_mut(name) else { return Ok(Err(Reject::KeyspaceNotFound)) };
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

    /// Removes a keyspace, which frees its name and its slots.
    pub(crate) fn remove<M: PageMap>(
        &mut self,
        (store, system): (&mut Store<M>, &mut Tree),
        name: &str,
    ) -> Result<Result<(), Reject>, PageError> {
        if !self.0.contains_key(name) {
            return Ok(Err(Reject::KeyspaceNotFound));
        }
        let was_there = system.remove(store, &key_of(name))?;
        assert!(was_there, "the tree mirrors the list in memory");
        self.0.remove(name);
        Ok(Ok(()))
    }

    /// Checks a new keyspace, and finds the first of the lowest free slots in a row that it fits.
    fn place(&self, name: &str, options: &KeyspaceOptions) -> Result<u16, Reject> {
        if !is_valid_name(name) {
            return Err(Reject::KeyspaceNameInvalid);
        }
        options.check()?;
        if self.0.contains_key(name) {
            return Err(Reject::KeyspaceExists);
        }
        let mut taken: Vec<_> = self.iter().map(|it| (it.first_slot, it.options.shards)).collect();
        if GROUPS_MAX < taken.iter().map(|(_, shards)| shards).sum::<u16>() + options.shards {
            return Err(Reject::TooManyGroups);
        }
        taken.sort_unstable();
        let mut free = 1;
        for (first_slot, shards) in taken.into_iter().chain([(GROUPS_MAX + 1, 0)]) {
            if free + options.shards <= first_slot {
                return Ok(free);
            }
            free = first_slot + shards;
        }
        Err(Reject::NoAdjacentSlots)
    }
}

/// Reads the pages that adding, changing or removing the record of `name` may read.
pub(crate) fn preflight<M: PageMap>(
    store: &Store<M>,
    system: &Tree,
    name: &str,
) -> Result<(), PageError> {
    if !is_valid_name(name) {
        return Ok(());
    }
    system.preflight(store, &key_of(name)).map(drop)
}

fn key_of(name: &str) -> Vec<u8> {
    [&[KEYSPACE_PREFIX], name.as_bytes()].concat()
}
