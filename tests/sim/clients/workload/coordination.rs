//! Generates a simulated client's adds, appends, puts with a TTL and listings.
//!
//! Counters and queues are in folders among the other keys, so that ranges, deletions and watches cover them.

use super::{LEASES_MAX, Seen, Workload};
use crate::model::{
    Compare, ComputedPut, Delete, Extended, List, Op, Put, Relation, Request, Txn, Value,
};
use crate::random::Random;

/// Few adds have the same effect, so one that is applied twice rarely passes for another.
const DELTA_MAX: i64 = 1_000;
/// No member rounds these TTLs up.
const TTLS_S: [i64; 3] = [3, 4, 5];

impl Workload {
    /// Draws the next request from those that etcd lacks, and those that prepare their keys.
    pub fn draw_coordination(&mut self, random: &mut Random, seen: Seen) -> Request {
        let txn = match random.between(0, 20) {
            0..4 => return Request::List(self.list(random, seen)),
            4 => {
                // Empty a queue, so that the store stays small.
                let key = self.queue(random);
                let range_end = [&key[..], b"~"].concat();
                return Request::Delete(Delete { key, range_end, wants_previous: false });
            }
            5 => {
                // A counter gets a lease, now and then.
                let put = self.put(random);
                let value = format!("{}{:06}", self.client, self.drawn).into_bytes();
                return Request::Put(Put { key: self.path("key-001/total"), value, ..put });
            }
            6..11 => Txn {
                compare: (0..random.slot(2)).map(|_| self.compare(random, seen)).collect(),
                success: self.extended_branch(random, seen),
                failure: self.extended_branch(random, seen),
            },
            _ => {
                let put = self.computed(random);
                let is_guarded = matches!(put, ComputedPut::WithTtl { .. }) && random.chance(400);
                let compare = is_guarded.then(|| Compare {
                    key: put.key().to_vec(),
                    range_end: Vec::new(),
                    relation: Relation::Equal,
                    value: Value::Create(0),
                });
                let (compare, success) = (compare.into_iter().collect(), vec![Op::Computed(put)]);
                Txn { compare, success, failure: Vec::new() }
            }
        };
        Request::Extended(Extended { txn, fence: None })
    }

    /// A put with a TTL has granted a lease, which the client uses like its others.
    pub fn on_granted(&mut self, id: i64) {
        self.leases.truncate(LEASES_MAX - 1);
        self.leases.insert(0, id);
    }

    /// A key in the client's shard.
    pub fn path(&self, path: &str) -> Vec<u8> {
        format!("{}{path}", self.key_prefix).into_bytes()
    }

    fn queue(&self, random: &mut Random) -> Vec<u8> {
        self.path(random.pick::<&str>(&["key-000/jobs/", "key-001/"]))
    }

    fn computed(&mut self, random: &mut Random) -> ComputedPut {
        let Put { key, value, lease, .. } = self.put(random);
        let delta = random.between(0, 2 * DELTA_MAX as u64) as i64 - DELTA_MAX;
        let (min, max) = (Some(-DELTA_MAX), Some(DELTA_MAX));
        match random.between(0, 20) {
            0..4 => {
                ComputedPut::Add { key: self.path("key-001/total"), delta, min: None, max: None }
            }
            4..8 => ComputedPut::Add { key: self.path("key-000/permits"), delta, min, max },
            8 => ComputedPut::Add { key: self.path("key-000/permits"), delta: i64::MAX, min, max },
            9 => ComputedPut::Add { key, delta, min: None, max },
            10..16 => ComputedPut::Append { prefix: self.queue(random), value, lease },
            _ => ComputedPut::WithTtl { key, value, ttl_s: *random.pick(&TTLS_S) },
        }
    }

    /// An ordinary branch, with computed puts wherever they change no key twice.
    fn extended_branch(&mut self, random: &mut Random, seen: Seen) -> Vec<Op> {
        let mut txn = Txn { success: self.branch(random, seen, 0), ..Txn::default() };
        for _ in 0..random.slot(4) {
            let slot = random.slot(txn.success.len() + 1);
            txn.success.insert(slot, Op::Computed(self.computed(random)));
            if !txn.is_valid() {
                txn.success.remove(slot);
            }
        }
        txn.success
    }

    fn list(&self, random: &mut Random, seen: Seen) -> List {
        let range = self.range(random, seen);
        let is_narrowed = random.chance(300);
        List {
            prefix: self.path(random.pick::<&str>(&["", "", "key-0", "key-000/", "key-001/"])),
            delimiter: random.pick::<&str>(&["", "", "/", "1", "--"]).as_bytes().to_vec(),
            start: if is_narrowed { range.key } else { Vec::new() },
            end: if is_narrowed && range.range_end != [0] { range.range_end } else { Vec::new() },
            limit: range.limit,
            revision: range.revision,
            is_serializable: range.is_serializable,
            is_keys_only: range.is_keys_only,
        }
    }
}
