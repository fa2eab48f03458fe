//! Describes a load of puts on a sharded keyspace, and divides its keys among the cores.
//!
//! Invariant: the keys and their order depend only on their number, not on the number of shards.

use std::sync::Arc;

use api::keyspace::shard_of;
use bytes::Bytes;

use crate::error::BenchError;
use crate::load::{DataSet, Distribution};

/// The connections to each core.
pub const CONNECTIONS: usize = 4;
const KEY_SIZE_BYTES: usize = 16;
const VALUE_SIZE_BYTES: usize = 256;

/// A closed loop of puts.
#[derive(Clone, Copy, Debug)]
pub struct Workload {
    /// The member's cores.
    pub cores: u16,
    /// The keyspace's shards, at least one per core.
    pub shards: u16,
    /// The keys per core.
    pub keys: u64,
    /// The puts in flight per core.
    pub clients: usize,
}

impl Workload {
    /// The puts in flight on each connection.
    pub fn calls_per_connection(&self) -> usize {
        self.clients.div_ceil(CONNECTIONS)
    }

    /// The keys of the core that runs `shards`.
    ///
    /// # Errors
    /// If these shards have no key.
    pub fn keys_of(&self, shards: &[u16]) -> Result<Keys, BenchError> {
        let sizes = [KEY_SIZE_BYTES, VALUE_SIZE_BYTES];
        let count = self.keys * u64::from(self.cores);
        let mut data = DataSet::new("k/", count, sizes, Distribution::Shuffled);
        let (mut puts, mut key) = (Vec::new(), Vec::new());
        for _ in 0..count {
            let value = data.next_put(&mut key);
            let shard = shard_of(&key, self.shards);
            if shards.contains(&shard) {
                puts.push((shard, key.clone(), value));
            }
        }
        if puts.is_empty() {
            return Err(BenchError::Usage("a core has no keys; raise --keys".to_owned()));
        }
        Ok(Keys { puts: puts.into(), next: 0 })
    }
}

/// An endless cycle through one core's keys, in a shuffled order.
#[derive(Clone)]
pub struct Keys {
    puts: Arc<[(u16, Vec<u8>, Bytes)]>,
    next: usize,
}

impl Keys {
    /// The number of keys.
    pub fn count(&self) -> u64 {
        self.puts.len() as u64
    }

    /// A copy for one of the core's connections, which starts at its own part of the cycle.
    pub fn of_connection(&self, number: usize) -> Keys {
        Keys { next: self.puts.len() * number / CONNECTIONS, ..self.clone() }
    }

    /// The next shard, key and value.
    pub fn next_put(&mut self) -> (u16, &[u8], &[u8]) {
        let (shard, key, value) = &self.puts[self.next];
        self.next = (self.next + 1) % self.puts.len();
        (*shard, key, value)
    }
}
