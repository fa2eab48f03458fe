//! Indexes the keys of the puts that wait for space, so that a later deletion of the same connection cannot overtake them.

use std::collections::BTreeMap;

use api::{Command, RequestOp, TxnRequest, allocated_bytes, range_contains, tree_entry_bytes};
use engine::command;

use crate::call::Origin;
use crate::ids::{ConnectionId, CoreId};

type Key = (CoreId, ConnectionId, Vec<u8>);

/// For each connection and key, the number of puts that wait.
#[derive(Debug, Default)]
pub(super) struct WaitingKeys(BTreeMap<Key, usize>);

impl WaitingKeys {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds the keys that an entry puts, and returns the memory that they take.
    pub fn add(&mut self, origin: Origin, entry: &[u8]) -> usize {
        let mut size_bytes = 0;
        for key in put_keys(origin, entry) {
            size_bytes += tree_entry_bytes::<(Key, usize)>() + allocated_bytes(key.2.len());
            *self.0.entry(key).or_default() += 1;
        }
        size_bytes
    }

    pub fn remove(&mut self, origin: Origin, entry: &[u8]) {
        for key in put_keys(origin, entry) {
            let count = self.0.remove(&key).expect("the entry was added");
            self.0.extend((1 < count).then_some((key, count - 1)));
        }
    }

    /// Whether an entry may delete a key that its connection is waiting to put.
    pub fn is_any_deleted(&self, origin: Origin, entry: &[u8]) -> bool {
        changes(entry).iter().any(|change| {
            let RequestOp::DeleteRange(range) = change else { return false };
            let from = (origin.core, origin.connection, range.key.to_vec());
            self.0.range(from..).next().is_some_and(|((core, connection, key), _)| {
                (*core, *connection) == (origin.core, origin.connection)
                    && range_contains(range.key, range.range_end, key)
            })
        })
    }
}

fn put_keys(origin: Origin, entry: &[u8]) -> impl Iterator<Item = Key> {
    changes(entry).into_iter().filter_map(move |change| match change {
        RequestOp::Put(put) => Some((origin.core, origin.connection, put.key.to_vec())),
        _ => None,
    })
}

/// The operations of an entry, from all branches of its transactions.
fn changes(entry: &[u8]) -> Vec<RequestOp<'_>> {
    let Ok((_, mut command)) = command::decode(entry) else { return Vec::new() };
    if let Command::AsUser { command: inner, .. } = command {
        command = *inner;
    }
    match command {
        Command::Put(put) => vec![RequestOp::Put(put)],
        Command::DeleteRange(range) => vec![RequestOp::DeleteRange(range)],
        Command::Txn(txn) => flatten(&txn),
        Command::Extended(txn) => flatten(txn.placeholders()),
        _ => Vec::new(),
    }
}

fn flatten<'a>(txn: &TxnRequest<'a>) -> Vec<RequestOp<'a>> {
    let ops = txn.success.iter().chain(&txn.failure);
    ops.flat_map(|op| if let RequestOp::Txn(it) = op { flatten(it) } else { vec![op.clone()] })
        .collect()
}
