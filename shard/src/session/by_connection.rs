//! A hash map keyed by connection ID. Sending any response needs a lookup in such a map, so the
//! hash function is cheap. It is also deterministic.
//!
//! Invariant: nothing depends on the map's own order, which is undefined.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};

use crate::ids::ConnectionId;

/// A map from connection ID to `T`.
pub(super) type ByConnection<T> = HashMap<ConnectionId, T, BuildHasherDefault<ConnectionHasher>>;

/// A multiplicative hash without a random key. Clients cannot choose connection IDs, and live IDs
/// differ in the low bits that the map uses to pick a bucket.
#[derive(Default)]
pub(super) struct ConnectionHasher(u64);

impl Hasher for ConnectionHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, _: &[u8]) {
        unreachable!("a connection ID hashes as one u64");
    }

    fn write_u64(&mut self, value: u64) {
        self.0 = value.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }
}
