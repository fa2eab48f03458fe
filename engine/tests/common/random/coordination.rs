//! Generates extended transactions, the steps of fences, and listings.

use api::keyspace::SHARDS_MAX;
use api::*;
use engine::limits::LEASE_TTL_S_MAX;

use super::{Pool, Written};
use crate::common::Random;
use crate::common::naive::{Naive, suffixed};

const COUNTERS: [&[u8]; 3] = [b"c/1", b"c/2", b"n"];
/// What is put into them. The first half are numbers.
const TEXTS: [&str; 12] = [
    "7",
    "-3",
    "-0",
    "00000000000000000002",
    "9223372036854775807",
    "-9223372036854775808",
    "",
    "-",
    "+1",
    "1 ",
    "9223372036854775808",
    "000000000000000000002",
];
const QUEUES: [&[u8]; 4] = [b"a/", b"a/", b"\xff", &[b'e'; 500]];
const MARKS: &[u8] = b"b/marks/";
const LOCKS: [&[u8]; 5] = [b"l/", b"l/1/", b"\xff/", &[b'l'; 600], &[b'l'; 2_100]];
/// Keys in folders, for every one of the [`DELIMITERS`].
const PATHS: [&[u8]; 14] = [
    b"a/",
    b"a//1",
    b"a/b",
    b"a/b/1",
    b"a/b/2",
    b"a/b0",
    b"a:::",
    b"a::b::1",
    b"a::b:1",
    b"a\xff/1",
    b"a\xff\xff1",
    b"\xff",
    b"\xff/\xff",
    b"\xff\xff\xff",
];
const DELIMITERS: [&[u8]; 9] =
    [b"", b"", b"/", b"::", b"\xff", b"\xff\xff", b"-0", b"ef", &[b'e'; 16]];

impl Pool {
    /// Adds the keys that make listings interesting.
    pub fn add_folders(&mut self) {
        self.keys.extend(PATHS.map(Vec::from));
    }

    /// Like [`Pool::command`], with those of cluster versions 12 and 13.
    pub fn coordinated<'a>(&'a self, random: &mut Random, naive: &Naive) -> Command<'a> {
        match random.below(100) {
            0..36 => Command::Extended(Box::new(self.extended(random, naive))),
            36..52 => Command::Fence(self.fence_step(random, naive)),
            52..60 => {
                let texts = if random.chance(70) { &TEXTS[..TEXTS.len() / 2] } else { &TEXTS };
                let (key, value) = (*random.pick(&COUNTERS), random.pick(texts).as_bytes());
                let lease = granted(random, naive);
                Command::Put(PutRequest { key, value, lease, ..PutRequest::default() })
            }
            60..64 => Command::Put(squatter(random, naive.revision + 2, 2)),
            64..66 => {
                Command::LeaseRevoke { id: granted(random, naive), cause: RevokeCause::Client }
            }
            _ => self.command(random, naive),
        }
    }

    /// An ordinary transaction, with computed puts anywhere between its operations.
    fn extended<'a>(&'a self, random: &mut Random, naive: &Naive) -> ExtendedTxn<'a> {
        let (mut extended, mut written) = (ExtendedTxn::default(), Written::default());
        let txn = match random.chance(60) {
            true => self.txn(random, naive, 1, &mut written),
            false => TxnRequest::default(),
        };
        txn.compare.into_iter().for_each(|compare| extended.push_compare(compare));
        for (succeeded, ops) in [(true, txn.success), (false, txn.failure)] {
            let mut ops: Vec<ExtendedOp<'_>> = ops.into_iter().map(Into::into).collect();
            let mut written = written.clone();
            for _ in 0..random.below(4) {
                if let Some(op) = self.computed(random, naive, &mut written) {
                    ops.insert(random.below(ops.len() as u64 + 1) as usize, op);
                }
            }
            if random.chance(30) && !written.touches(MARKS) {
                let claim = ExtendedOp::claim(self.claim(random, naive));
                ops.insert(random.below(ops.len() as u64 + 1) as usize, claim);
            }
            ops.into_iter().for_each(|op| extended.push(succeeded, op));
        }
        if extended.check_claims().is_err() {
            return self.extended(random, naive);
        }
        extended.fence = random.chance(20).then(|| fence(random, naive));
        if 0 < extended.grants_max() {
            // The ID after this one would be 0.
            let last = (1 << 40) - i64::from(SHARDS_MAX);
            extended.first_lease = if random.chance(25) { last } else { self.lease(random) };
        }
        extended
    }

    fn claim<'a>(&'a self, random: &mut Random, naive: &Naive) -> ClaimRequest<'a> {
        let any = self.key(random);
        ClaimRequest {
            prefix: random.pick::<&[u8]>(&[QUEUES[0], QUEUES[2], QUEUES[3], b"c/", &any[..1]]),
            marks: MARKS,
            limit: *random.pick(&[0, 1, 2, 5, 200]),
            lease: naive.leases.keys().next().copied().unwrap_or_else(|| self.lease(random)),
            value: b"mark",
            start: if random.chance(20) { self.key(random) } else { b"" },
        }
    }

    /// A computed put, or the put of a key that an append would choose. `None` if its key is changed already.
    fn computed<'a>(
        &'a self,
        random: &mut Random,
        naive: &Naive,
        written: &mut Written<'a>,
    ) -> Option<ExtendedOp<'a>> {
        let (key, op) = match random.below(20) {
            0..7 => {
                let key =
                    if random.chance(90) { *random.pick(&COUNTERS) } else { self.key(random) };
                let delta = *random.pick(&[1, 1, 1, -1, -1, 0, 5, i64::MAX, i64::MIN]);
                let min = *random.pick(&[i64::MIN, i64::MIN, i64::MIN, 0, -1]);
                let max = *random.pick(&[i64::MAX, i64::MAX, i64::MAX, 1, 7]);
                (key, ExtendedOp::add_within(key, delta, min..=max))
            }
            7..14 => {
                let prefix =
                    if random.chance(80) { *random.pick(&QUEUES) } else { self.key(random) };
                let lease =
                    if random.chance(5) { self.lease(random) } else { granted(random, naive) };
                return Some(ExtendedOp::append(prefix, self.value(random), lease));
            }
            14..18 => {
                let ttl_s = if random.chance(5) { LEASE_TTL_S_MAX + 1 } else { LEASE_TTL_S_MAX };
                let (key, ttl_s) = (self.key(random), *random.pick(&[5, ttl_s]));
                (key, ExtendedOp::put_with_ttl(key, self.value(random), ttl_s))
            }
            _ => {
                let put = squatter(random, naive.revision + 1, 25);
                let nested =
                    TxnRequest { success: vec![RequestOp::Put(put)], ..Default::default() };
                let op =
                    if random.chance(50) { RequestOp::Put(put) } else { RequestOp::Txn(nested) };
                (put.key, op.into())
            }
        };
        (!written.touches(key)).then(|| written.puts.push(key)).map(|()| op)
    }

    fn fence_step<'a>(&'a self, random: &mut Random, naive: &Naive) -> FenceRequest<'a> {
        let points = &naive.fences.points;
        match random.below(16) {
            0 => {
                FenceRequest::Remove { prefix: random.pick::<&[u8]>(&[b"", b"l", b"l/1", b"\xff"]) }
            }
            1..4 => {
                let key = self.key(random);
                let kv = naive.states.last().unwrap().get(key);
                let revision = kv.map_or(0, |kv| *random.pick(&[kv.create, kv.modified]));
                FenceRequest::Verify { key, create_revision: revision }
            }
            4..12 if !points.is_empty() => {
                let (point, _) = *random.pick(&points[points.len().saturating_sub(3)..]);
                let foreign = u64::from(random.chance(10)) << 40;
                FenceRequest::Raise { fence: any_fence(random), point: point ^ foreign }
            }
            _ => FenceRequest::Begin { name: random.pick::<&[u8]>(&LOCKS) },
        }
    }

    pub fn list<'a>(&'a self, random: &mut Random, naive: &Naive) -> ListRequest<'a> {
        let RangeRequest { key, range_end, limit, revision, keys_only, .. } =
            self.range(random, naive);
        let size = *random.pick(&[0, 0, 1, 2, 3, key.len() - 1, key.len()]);
        let mut bound = |other: &'a [u8]| match random.below(10) {
            0 | 1 => self.key(random),
            2 => other,
            _ => &[],
        };
        let (start, end) = (bound(key), bound(range_end));
        let (prefix, delimiter) = (&key[..size.min(key.len())], *random.pick(&DELIMITERS));
        ListRequest {
            prefix,
            delimiter,
            start,
            end,
            limit,
            revision,
            serializable: false,
            keys_only,
        }
    }
}

/// No lease, or one that exists.
fn granted(random: &mut Random, naive: &Naive) -> i64 {
    let slot = random.below(2 * naive.leases.len() as u64 + 1) as usize;
    naive.leases.keys().nth(slot).copied().unwrap_or(0)
}

/// A put of a key that an append at `revision` might choose, or with some chance of the last one.
fn squatter(random: &mut Random, revision: i64, last_percent: u64) -> PutRequest<'static> {
    let index = if random.chance(last_percent) { 99_999 } else { *random.pick(&[0, 0, 1]) };
    let key = suffixed(random.pick::<&[u8]>(&QUEUES), revision, index).leak();
    PutRequest { key, value: b"squatter", ..PutRequest::default() }
}

fn any_fence(random: &mut Random) -> Fence<'static> {
    let (create_revision, lease) = (2 + random.below(2) as i64, random.below(2) as i64);
    Fence { name: random.pick::<&[u8]>(&LOCKS), create_revision, lease }
}

/// Mostly one that is raised.
fn fence(random: &mut Random, naive: &Naive) -> Fence<'static> {
    let any = any_fence(random);
    match naive.fences.holders.get(any.name).filter(|_| random.chance(70)) {
        Some(&(create_revision, lease)) => Fence { create_revision, lease, ..any },
        None => any,
    }
}
