//! Keeps the writes of one connection in their order of arrival while some of them wait for pages.
//!
//! No protocol promises that order, but a client that sends a put and then a deletion of the same key
//! without waiting expects it. Many clients share one connection among unrelated requests, so a
//! write still passes a waiting one if each concerns a single key and the keys differ.
//!
//! Invariant: a write is *next* only when every earlier write of its connection that may affect it
//! has left.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use api::{Command, RequestOp, TxnRequest};
use engine::command;
use engine::page::map::checksum;

use crate::call::Origin;
use crate::ids::{ConnectionId, CoreId};

type Connection = (CoreId, ConnectionId);

/// What a write may read or change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Scope {
    /// The key with this hash.
    Key(u64),
    Anything,
}

/// A write's place in the order.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ticket {
    connection: Connection,
    scope: Scope,
    sequence: u64,
}

/// The writes that have entered and not left. The owner bounds their number.
#[derive(Debug)]
pub(super) struct WriteOrder<T> {
    /// Each write's scope, and the write itself if it waits only for earlier ones.
    writes: BTreeMap<(Connection, u64), (Scope, Option<T>)>,
    by_scope: BTreeSet<(Connection, Scope, u64)>,
    next_sequence: u64,
}

impl<T> Default for WriteOrder<T> {
    fn default() -> Self {
        WriteOrder { writes: BTreeMap::new(), by_scope: BTreeSet::new(), next_sequence: 0 }
    }
}

impl<T> WriteOrder<T> {
    /// The ticket of an encoded command that arrives now.
    pub fn ticket(&mut self, origin: Origin, entry: &[u8]) -> Ticket {
        self.next_sequence += 1;
        let connection = (origin.core, origin.connection);
        Ticket { connection, scope: scope_of(entry), sequence: self.next_sequence }
    }

    /// Whether any write of a connection has entered and not left.
    pub fn has_writes_of(&self, origin: Origin) -> bool {
        self.first_of((origin.core, origin.connection)).is_some()
    }

    /// Makes later writes wait for this one.
    pub fn enter(&mut self, Ticket { connection, scope, sequence }: Ticket) {
        self.writes.insert((connection, sequence), (scope, None));
        self.by_scope.insert((connection, scope, sequence));
    }

    pub fn is_next(&self, Ticket { connection, scope, sequence }: Ticket) -> bool {
        let is_not_before = |first: Option<u64>| first.is_none_or(|first| sequence <= first);
        match scope {
            Scope::Anything => is_not_before(self.first_of(connection)),
            Scope::Key(_) => [scope, Scope::Anything]
                .into_iter()
                .all(|scope| is_not_before(self.first_in(connection, scope))),
        }
    }

    /// Keeps a write that has entered until it is next.
    pub fn hold(&mut self, Ticket { connection, scope, sequence }: Ticket, write: T) {
        self.writes.insert((connection, sequence), (scope, Some(write)));
    }

    /// Removes a write, and moves the held writes that are next now to `released`.
    pub fn leave(&mut self, ticket: Ticket, released: &mut VecDeque<T>) {
        let Ticket { connection, scope, sequence } = ticket;
        self.writes.remove(&(connection, sequence));
        self.by_scope.remove(&(connection, scope, sequence));
        let mut candidates = Vec::from_iter(self.first_of(connection));
        match scope {
            Scope::Key(_) => candidates.extend(self.first_in(connection, scope)),
            Scope::Anything => {
                let end = self.first_in(connection, scope).unwrap_or(u64::MAX).max(sequence);
                let later = self.writes.range((connection, sequence)..(connection, end));
                candidates.extend(later.map(|((_, sequence), _)| *sequence));
            }
        }
        for sequence in candidates {
            let scope = self.writes[&(connection, sequence)].0;
            if self.is_next(Ticket { connection, scope, sequence }) {
                let held = self.writes.get_mut(&(connection, sequence));
                released.extend(held.and_then(|(_, write)| write.take()));
            }
        }
    }

    pub fn held_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.writes.values_mut().filter_map(|(_, write)| write.as_mut())
    }

    pub fn into_held(self) -> impl Iterator<Item = T> {
        self.writes.into_values().filter_map(|(_, write)| write)
    }

    fn first_of(&self, connection: Connection) -> Option<u64> {
        let mut writes = self.writes.range((connection, 0)..(connection, u64::MAX));
        writes.next().map(|((_, sequence), _)| *sequence)
    }

    fn first_in(&self, connection: Connection, scope: Scope) -> Option<u64> {
        let mut writes = self.by_scope.range((connection, scope, 0)..(connection, scope, u64::MAX));
        writes.next().map(|(_, _, sequence)| *sequence)
    }
}

fn scope_of(entry: &[u8]) -> Scope {
    let key = command::put_key(entry).or_else(|| only_key(&command::decode(entry).ok()?.1));
    key.map_or(Scope::Anything, |key| Scope::Key(checksum(key).0))
}

/// The key of a command that names only one.
fn only_key<'a>(command: &Command<'a>) -> Option<&'a [u8]> {
    match command {
        Command::Put(put) => Some(put.key),
        Command::DeleteRange(delete) => delete.range_end.is_empty().then_some(delete.key),
        Command::Txn(txn) => only_key_of_txn(txn),
        Command::Extended(it) if it.all_computed().all(|(_, it)| !it.chooses_keys()) => {
            only_key_of_txn(it.placeholders())
        }
        Command::AsUser { command, .. } => only_key(command),
        _ => None,
    }
}

fn only_key_of_txn<'a>(txn: &TxnRequest<'a>) -> Option<&'a [u8]> {
    let guards = txn.compare.iter().map(|guard| guard.range_end.is_empty().then_some(guard.key));
    let ops = txn.success.iter().chain(&txn.failure).map(|op| match op {
        RequestOp::Put(put) => Some(put.key),
        RequestOp::DeleteRange(delete) => delete.range_end.is_empty().then_some(delete.key),
        RequestOp::Range(range) => range.range_end.is_empty().then_some(range.key),
        RequestOp::Txn(nested) => only_key_of_txn(nested),
    });
    guards.chain(ops).reduce(|one, other| one.filter(|_| one == other))?
}

#[cfg(test)]
mod tests {
    use api::random::Random;

    use super::*;

    /// Writes become ready in a random order. Each must be proposed as soon as no earlier write of
    /// its connection conflicts with it, and no sooner.
    #[test]
    fn a_write_waits_for_exactly_the_earlier_writes_that_conflict_with_it() {
        let mut random = Random::new(3);
        for _ in 0..300 {
            let mut order = WriteOrder::default();
            let mut present = Vec::new();
            for sequence in 0..12 {
                let scope = [Scope::Anything, Scope::Key(1), Scope::Key(2), Scope::Key(3)]
                    [random.below(4) as usize];
                let connection = (CoreId(0), ConnectionId(random.below(2)));
                present.push(Ticket { connection, scope, sequence });
            }
            present.iter().for_each(|ticket| order.enter(*ticket));
            let mut unready = present.clone();
            let is_blocked = |present: &[Ticket], later: &Ticket| {
                present.iter().any(|it| {
                    let is_wide = [it.scope, later.scope].contains(&Scope::Anything);
                    (it.connection == later.connection && it.sequence < later.sequence)
                        && (is_wide || it.scope == later.scope)
                })
            };
            while !unready.is_empty() {
                let ticket = unready.swap_remove(random.below(unready.len() as u64) as usize);
                let mut released = VecDeque::new();
                match order.is_next(ticket) {
                    true => released.push_back(ticket),
                    false => order.hold(ticket, ticket),
                }
                while let Some(ticket) = released.pop_front() {
                    assert!(!is_blocked(&present, &ticket));
                    present.retain(|it| it.sequence != ticket.sequence);
                    order.leave(ticket, &mut released);
                }
                let is_unready = |it: &Ticket| unready.iter().any(|u| u.sequence == it.sequence);
                assert!(present.iter().all(|it| is_unready(it) || is_blocked(&present, it)));
            }
            assert!(present.is_empty() && order.by_scope.is_empty());
        }
    }
}
