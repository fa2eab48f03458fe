//! Generates the random requests of a simulated client.
//!
//! Invariants:
//! - Every put in a simulator run writes a unique value, so the correctness checks can identify a
//!   write whose response was lost.

mod coordination;

use crate::model::{Compare, Delete, Op, Put, Range, Relation, Request, Txn, Value};
use crate::plan::Shares;
use crate::random::Random;

/// The request generator of one client.
#[derive(Debug)]
pub struct Workload {
    client: u64,
    keys: usize,
    value_size_bytes_max: usize,
    shares: Shares,
    /// What all keys begin with: nothing, or a tag in braces.
    pub key_prefix: String,
    drawn: u64,
    /// The leases that the client has requested and still uses.
    leases: Vec<i64>,
    /// The last leases that it has stopped renewing.
    abandoned: Vec<i64>,
    /// The jobs that it has claimed: each one's key, its mark's, and the revision of the claim.
    jobs: Vec<(Vec<u8>, Vec<u8>, i64)>,
}

/// What the clients know of the store. They use it to pick revisions that exist.
#[derive(Clone, Copy, Debug, Default)]
pub struct Seen {
    /// The highest revision in any response.
    pub revision: i64,
    /// The watch on all keys has received everything up to this revision. Later revisions must not
    /// be compacted.
    pub audited_revision: i64,
    /// The last put that returned was refused for lack of space.
    pub is_full: bool,
}

/// The maximum number of leases that a client uses at a time.
const LEASES_MAX: usize = 4;
/// The number of abandoned leases that it still asks about, and rarely renews.
const ABANDONED_MAX: usize = 8;
/// The share of the requests to a full store that try to empty it.
const EMPTYING_PERMILLE: u64 = 100;

impl Workload {
    /// A generator for the client with this number.
    pub fn new(client: u64, keys: usize, value_size_bytes_max: usize, shares: Shares) -> Workload {
        let leases = Vec::new();
        Workload {
            client,
            keys,
            value_size_bytes_max,
            shares,
            key_prefix: String::new(),
            drawn: 0,
            leases,
            abandoned: Vec::new(),
            jobs: Vec::new(),
        }
    }

    /// Draws the next request.
    pub fn draw(&mut self, random: &mut Random, seen: Seen) -> Request {
        self.drawn += 1;
        if seen.is_full && random.chance(EMPTYING_PERMILLE) {
            return self.emptying(random, seen);
        }
        let shares = &self.shares;
        let parts = [
            shares.put,
            shares.read,
            shares.delete,
            shares.txn,
            shares.lease,
            shares.compact,
            shares.mistake,
        ];
        let mut place = random.between(0, parts.iter().sum());
        let mut part = 0;
        while parts[part] <= place {
            place -= parts[part];
            part += 1;
        }
        match part {
            0 => Request::Put(self.put(random)),
            1 => Request::Range(self.range(random, seen)),
            2 => Request::Delete(self.delete(random)),
            3 => Request::Txn(self.txn(random, seen, 0)),
            4 => self.lease(random),
            5 => Request::Compact {
                revision: seen.audited_revision - random.between(0, 10) as i64,
                is_physical: random.chance(300),
            },
            _ => self.mistake(random, seen),
        }
    }

    /// Draws what the manual advises for a full store: a deletion, or a compaction at the newest revision.
    fn emptying(&self, random: &mut Random, seen: Seen) -> Request {
        if random.chance(500) {
            return Request::Compact {
                revision: seen.audited_revision,
                is_physical: random.chance(300),
            };
        }
        let key = if random.chance(800) { vec![0] } else { self.key(random) };
        Request::Delete(Delete { key, range_end: vec![0], wants_previous: random.chance(300) })
    }

    fn key(&self, random: &mut Random) -> Vec<u8> {
        let number = random.slot(self.keys);
        // These are in their leaves from cluster version 10 on, or always in overflow runs.
        let padding = match number % 32 {
            11 => 600,
            27 => 2_100,
            _ => 0,
        };
        format!("{}key-{number:03}{:-<padding$}", self.key_prefix, "").into_bytes()
    }

    /// Draws a key and a range end: usually one key, sometimes a range or all keys.
    fn keys(&self, random: &mut Random) -> (Vec<u8>, Vec<u8>) {
        match random.between(0, 10) {
            0 if self.key_prefix.is_empty() => (vec![0], vec![0]),
            0 => (self.key_prefix.clone().into(), self.key_prefix.replace('}', "~").into()),
            1..4 => {
                let (one, other) = (self.key(random), self.key(random));
                if one < other { (one, other) } else { (other, one) }
            }
            _ => (self.key(random), Vec::new()),
        }
    }

    pub(crate) fn put(&mut self, random: &mut Random) -> Put {
        self.drawn += 1;
        let mut value = format!("{}-{}", self.client, self.drawn).into_bytes();
        let size = random.slot(self.value_size_bytes_max);
        if value.len() < size {
            value.push(b'.');
        }
        // With its name repeated, no part of a value can pass for a part of another.
        while value.len() < size {
            value.extend_from_within(..value.len().min(size - value.len()));
        }
        let lease = match self.leases.is_empty() || random.chance(700) {
            true => 0,
            false => *random.pick(&self.leases),
        };
        let wants_previous = random.chance(300);
        Put { key: self.key(random), value, lease, wants_previous, ..Put::default() }
    }

    fn range(&self, random: &mut Random, seen: Seen) -> Range {
        let (key, range_end) = self.keys(random);
        let revision = match random.chance(200) {
            true => seen.revision - random.between(0, 40) as i64,
            false => 0,
        };
        Range {
            key,
            range_end,
            revision: revision.max(0),
            limit: if random.chance(200) { random.between(1, 5) as i64 } else { 0 },
            is_serializable: random.chance(150),
            is_keys_only: random.chance(100),
            is_count_only: random.chance(100),
            is_descending: random.chance(100),
            min_mod_revision: if random.chance(50) { seen.revision } else { 0 },
            max_create_revision: if random.chance(50) { seen.revision } else { 0 },
        }
    }

    fn delete(&self, random: &mut Random) -> Delete {
        let (key, range_end) = self.keys(random);
        Delete { key, range_end, wants_previous: random.chance(300) }
    }

    fn txn(&mut self, random: &mut Random, seen: Seen, depth: u64) -> Txn {
        let compare = (0..random.slot(3)).map(|_| self.compare(random, seen)).collect();
        let success = self.branch(random, seen, depth);
        let failure = self.branch(random, seen, depth);
        Txn { compare, success, failure }
    }

    /// Draws the operations of a transaction branch, such that no key is changed twice.
    fn branch(&mut self, random: &mut Random, seen: Seen, depth: u64) -> Vec<Op> {
        let mut ops = Vec::new();
        let mut put_keys = Vec::new();
        for _ in 0..random.slot(5) {
            match random.between(0, 10) {
                0..5 => {
                    let put = self.put(random);
                    if !put_keys.contains(&put.key) {
                        put_keys.push(put.key.clone());
                        ops.push(Op::Put(put));
                    }
                }
                5..8 => ops.push(Op::Range(Range {
                    revision: 0,
                    is_serializable: false,
                    ..self.range(random, seen)
                })),
                8 if depth == 0 && put_keys.is_empty() => {
                    ops.push(Op::Txn(self.txn(random, seen, 1)));
                    return ops;
                }
                _ => {
                    let key = self.key(random);
                    if put_keys.is_empty() {
                        ops.push(Op::Delete(Delete { key, ..Delete::default() }));
                        return ops;
                    }
                }
            }
        }
        ops
    }

    fn compare(&self, random: &mut Random, seen: Seen) -> Compare {
        let number = random.between(0, 4) as i64;
        let recent = seen.revision - number;
        let value = match random.between(0, 5) {
            0 => Value::Version(number),
            1 => Value::Create(if random.chance(500) { 0 } else { recent }),
            2 => Value::Mod(recent),
            3 => Value::Lease(self.leases.first().copied().unwrap_or_default()),
            _ => Value::Bytes(b"5".to_vec()),
        };
        let relation =
            *random.pick(&[Relation::Equal, Relation::NotEqual, Relation::Less, Relation::Greater]);
        Compare { key: self.key(random), range_end: Vec::new(), relation, value }
    }

    fn lease(&mut self, random: &mut Random) -> Request {
        if self.leases.is_empty() || (self.leases.len() < LEASES_MAX && random.chance(200)) {
            let id = self.client as i64 * 1_000_000 + self.drawn as i64 + 1;
            self.leases.push(id);
            return Request::LeaseGrant { id, ttl_s: random.between(1, 6) as i64 };
        }
        let slot = random.slot(self.leases.len());
        let id = self.leases[slot];
        let abandoned =
            self.abandoned.get(self.drawn as usize % ABANDONED_MAX).copied().unwrap_or(id);
        match random.between(0, 10) {
            0 => {
                self.leases.swap_remove(slot);
                Request::LeaseRevoke { id }
            }
            1 => {
                // Stop renewing the lease, so that it has to expire.
                self.abandoned.insert(0, self.leases.swap_remove(slot));
                self.abandoned.truncate(ABANDONED_MAX);
                Request::LeaseTimeToLive { id }
            }
            2 => Request::LeaseGrant { id, ttl_s: 3 },
            3 | 4 => Request::LeaseTimeToLive { id: abandoned },
            5 if self.drawn.is_multiple_of(3) => Request::LeaseKeepAlive { id: abandoned },
            _ => Request::LeaseKeepAlive { id },
        }
    }

    /// Draws a request that must be refused or have no effect.
    fn mistake(&mut self, random: &mut Random, seen: Seen) -> Request {
        match random.between(0, 7) {
            0 => Request::Put(Put { key: Vec::new(), ..self.put(random) }),
            1 => Request::Put(Put { ignores_value: true, ..self.put(random) }),
            2 => {
                let missing = format!("{}missing", self.key_prefix).into_bytes();
                let value = Vec::new();
                Request::Put(Put { key: missing, value, ignores_value: true, ..Put::default() })
            }
            3 => Request::Range(Range {
                revision: seen.revision + 1_000_000_000,
                ..Range::key(&self.key(random))
            }),
            4 => {
                let (one, mut other) = (self.put(random), self.put(random));
                other.key.clone_from(&one.key);
                let success = vec![Op::Put(one), Op::Put(other)];
                Request::Txn(Txn { success, ..Txn::default() })
            }
            5 => Request::LeaseRevoke { id: i64::MAX - self.drawn as i64 },
            _ => Request::Put(Put { lease: i64::MAX - self.drawn as i64, ..self.put(random) }),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::model::store::check;

    #[test]
    fn only_mistakes_are_refused_by_their_form_and_values_are_never_repeated() {
        let shares =
            Shares { put: 5, read: 5, delete: 5, txn: 9, lease: 5, compact: 1, mistake: 0 };
        let mut workload = Workload::new(3, 8, 100, shares);
        let mut random = Random::new(1);
        let mut values = BTreeSet::new();
        for _ in 0..2_000 {
            let request = workload
                .draw(&mut random, Seen { revision: 50, audited_revision: 40, is_full: false });
            assert_eq!(check(&request), Ok(()), "{request:?}");
            if let Request::Put(put) = request {
                assert!(values.insert(put.value));
            }
        }
    }
}
