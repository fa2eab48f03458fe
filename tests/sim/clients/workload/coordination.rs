//! Generates a simulated client's adds, appends, claims, puts with a TTL and listings.
//!
//! Counters and queues are in folders among the other keys, so that ranges, deletions and watches cover them.

use super::{LEASES_MAX, Seen, Workload};
use crate::model::{
    Compare, ComputedPut, Delete, Extended, List, Op, Put, Relation, Request, Response, Txn, Value,
};
use crate::random::Random;

/// Few adds have the same effect, so one that is applied twice rarely passes for another.
const DELTA_MAX: i64 = 1_000;
/// No member rounds these TTLs up.
const TTLS_S: [i64; 3] = [3, 4, 5];

impl Workload {
    /// Draws the next request from those that etcd lacks, and those that prepare their keys.
    pub fn draw_coordination(&mut self, random: &mut Random, seen: Seen) -> Request {
        let txn = match random.between(0, 26) {
            20..23 if !self.jobs.is_empty() => self.finish(random),
            20.. if !self.leases.is_empty() => {
                Txn { success: vec![self.claim(random)], ..Txn::default() }
            }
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

    /// An extended transaction has succeeded at this revision.
    pub fn on_extended(&mut self, extended: &Extended, response: &Response, revision: i64) {
        if let Some((ComputedPut::Claim { prefix, marks, .. }, jobs)) = extended.claimed(response) {
            let mark = |job: &[u8]| [marks, &job[prefix.len()..]].concat();
            self.jobs
                .extend(jobs.kvs.iter().map(|job| (job.key.to_vec(), mark(job.key), revision)));
        }
    }

    /// Claims jobs of a queue, or the ordinary keys, which come and go.
    fn claim(&mut self, random: &mut Random) -> Op {
        let (prefix, marks) =
            random.pick(&[("key-000/jobs/", "key-002/claims/"), ("key-001", "key-002/holders/")]);
        let (limit, lease) = (random.between(1, 4) as u32, *random.pick(&self.leases));
        self.drawn += 1;
        let value = format!("{}-{}", self.client, self.drawn).into_bytes();
        Op::Computed(ComputedPut::Claim {
            prefix: self.path(prefix),
            marks: self.path(marks),
            limit,
            value,
            lease,
        })
    }

    /// Finishes or releases a job, and may claim the next.
    fn finish(&mut self, random: &mut Random) -> Txn {
        let (job, mark, revision) = self.jobs.swap_remove(random.slot(self.jobs.len()));
        let (relation, value) = (Relation::Equal, Value::Create(revision));
        let compare = vec![Compare { key: mark.clone(), range_end: Vec::new(), relation, value }];
        let delete = |key| Op::Delete(Delete { key, range_end: Vec::new(), wants_previous: false });
        let mut success = Vec::from_iter(random.chance(700).then(|| delete(job)));
        success.push(delete(mark));
        if !self.leases.is_empty() && random.chance(300) {
            success.push(self.claim(random));
        }
        Txn { compare, success, failure: Vec::new() }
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
        for number in 0..random.slot(4) {
            let slot = random.slot(txn.success.len() + 1);
            let is_claim = number == 0 && !self.leases.is_empty() && random.chance(300);
            let op =
                if is_claim { self.claim(random) } else { Op::Computed(self.computed(random)) };
            txn.success.insert(slot, op);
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
