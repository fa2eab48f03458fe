//! Holds the bytes that clients have sent until a step has the time to decode them.
//!
//! Invariants:
//! - A connection's bytes leave in the order of their arrival.
//! - Keyspaces take turns, and so do the connections of each.

use std::collections::{BTreeMap, VecDeque};

use crate::ids::ConnectionId;
use crate::turns::{KeyspaceId, Turns};

/// What one read takes besides its bytes.
const READ_OVERHEAD_BYTES: usize = 128;

/// The waiting input of one connection.
#[derive(Debug, Default)]
pub(super) struct Unread {
    reads: VecDeque<Vec<u8>>,
    /// The bytes of the first read that have been decoded.
    offset: usize,
    size_bytes: usize,
}

impl Unread {
    /// The next bytes. They are empty only if there are no more.
    pub fn front(&self) -> &[u8] {
        self.reads.front().map_or(&[], |read| &read[self.offset..])
    }

    /// Drops the first `size_bytes` of [`Unread::front`].
    pub fn advance(&mut self, size_bytes: usize) {
        self.offset += size_bytes;
        if self.front().is_empty() && self.reads.pop_front().is_some() {
            self.size_bytes -= std::mem::take(&mut self.offset) + READ_OVERHEAD_BYTES;
        }
    }
}

/// The waiting input of a core.
#[derive(Debug, Default)]
pub(super) struct Deferred {
    connections: BTreeMap<ConnectionId, (KeyspaceId, Unread)>,
    turns: Turns<ConnectionId>,
    keyspace_bytes: BTreeMap<KeyspaceId, usize>,
    size_bytes: usize,
}

impl Deferred {
    pub fn is_empty(&self) -> bool {
        self.turns.is_empty()
    }

    #[inline]
    pub fn has(&self, connection: ConnectionId) -> bool {
        !self.is_empty() && self.connections.contains_key(&connection)
    }

    /// Whether a keyspace for which `is_ready` holds has input.
    pub fn has_any(&self, is_ready: impl Fn(KeyspaceId) -> bool) -> bool {
        self.turns.has_any(is_ready)
    }

    /// The memory that all input holds.
    pub fn size_bytes(&self) -> usize {
        self.size_bytes
    }

    pub fn size_bytes_of(&self, keyspace: KeyspaceId) -> usize {
        self.keyspace_bytes.get(&keyspace).copied().unwrap_or(0)
    }

    /// Adds a copy of `bytes`, because a receive buffer may be far larger than its contents.
    pub fn push(&mut self, keyspace: KeyspaceId, connection: ConnectionId, bytes: &[u8]) {
        assert!(!bytes.is_empty());
        let (keyspace, unread) = self.connections.entry(connection).or_insert_with(|| {
            self.turns.push(keyspace, connection);
            (keyspace, Unread::default())
        });
        let size_bytes = bytes.len() + READ_OVERHEAD_BYTES;
        unread.reads.push_back(bytes.to_vec());
        unread.size_bytes += size_bytes;
        *self.keyspace_bytes.entry(*keyspace).or_default() += size_bytes;
        self.size_bytes += size_bytes;
    }

    /// Takes the input of the next connection whose keyspace `is_ready`.
    pub fn pop_if(
        &mut self,
        is_ready: impl Fn(KeyspaceId) -> bool,
    ) -> Option<(ConnectionId, Unread)> {
        let connection = self.turns.pop_if(is_ready)?;
        let (_, unread) = self.take(connection).expect("a connection in line has input");
        Some((connection, unread))
    }

    /// Lets what is left of popped input wait for another turn.
    pub fn put_back(&mut self, keyspace: KeyspaceId, connection: ConnectionId, unread: Unread) {
        if !unread.reads.is_empty() {
            *self.keyspace_bytes.entry(keyspace).or_default() += unread.size_bytes;
            self.size_bytes += unread.size_bytes;
            self.connections.insert(connection, (keyspace, unread));
            self.turns.push(keyspace, connection);
        }
    }

    /// Takes the input of a connection that leaves the core.
    pub fn remove(&mut self, connection: ConnectionId) -> Vec<Vec<u8>> {
        let Some((keyspace, mut unread)) = self.take(connection) else { return Vec::new() };
        self.turns.retain(keyspace, |other| *other != connection);
        unread.reads[0].drain(..unread.offset);
        unread.reads.into()
    }

    fn take(&mut self, connection: ConnectionId) -> Option<(KeyspaceId, Unread)> {
        let (keyspace, unread) = self.connections.remove(&connection)?;
        self.size_bytes -= unread.size_bytes;
        match self.size_bytes_of(keyspace) - unread.size_bytes {
            0 => self.keyspace_bytes.remove(&keyspace),
            left_bytes => self.keyspace_bytes.insert(keyspace, left_bytes),
        };
        Some((keyspace, unread))
    }
}
