//! Extended transactions in the naive store.

use api::claim::Search;
use api::keyspace::SHARDS_MAX;
use api::*;
use engine::limits::LEASE_TTL_S_MAX;

use super::{Chosen, Naive, Work};

impl Naive {
    pub(super) fn extended(
        &mut self,
        extended: &ExtendedTxn<'_>,
        work: &mut Work,
    ) -> Result<ExtendedResponse, Reject> {
        self.fences.admit(extended.fence)?;
        let path = self.guards(extended.placeholders());
        self.check_ops(&path)?;
        let (succeeded, ops) = path;
        let mut index = self.first_index(&ops);
        let (mut leases, mut results) = (self.leases.clone(), Vec::new());
        let mut jobs = Vec::new();
        for (_, put, computation) in extended.computed(succeeded) {
            results.push(match computation {
                Computation::Claim(search) => {
                    let chosen = extended.computed(succeeded).filter(|it| it.2.chooses_keys());
                    let chosen: Vec<_> = chosen.map(|it| it.0).collect();
                    let others = ops.iter().enumerate().filter(|(at, _)| !chosen.contains(at));
                    let is_changed = |key: &[u8]| others.clone().any(|(_, op)| changes(op, key));
                    let next;
                    (jobs, next) = self.free_jobs(search, put.key, is_changed);
                    Computed::Key(next)
                }
                Computation::Add { delta, min, max } => {
                    let sum = i64::try_from(self.number(put.key)? + i128::from(delta));
                    match sum.map_err(|_| Reject::SumOverflows)? {
                        sum if sum < min || max < sum => return Err(Reject::OutOfBounds),
                        sum => Computed::Sum(sum),
                    }
                }
                Computation::Append => Computed::Key(self.free_key(put.key, &mut index)?),
                Computation::Grant { ttl_s } if LEASE_TTL_S_MAX < ttl_s => {
                    return Err(Reject::LeaseTtlTooLarge);
                }
                Computation::Grant { ttl_s } => {
                    let mut ids = lease_ids(extended.first_lease);
                    let id = ids.find(|id| *id != 0 && !leases.contains_key(id)).unwrap();
                    leases.insert(id, ttl_s);
                    Computed::Lease { id, ttl_s }
                }
            });
        }
        self.leases = leases;
        let text_of = |result: &Computed| match result {
            Computed::Sum(sum) => format!("{sum}"),
            _ => String::new(),
        };
        let texts: Vec<_> = results.iter().map(text_of).collect();
        let mut ops = ops;
        for ((position, put, _), (result, text)) in
            extended.computed(succeeded).zip(results.iter().zip(&texts))
        {
            let kept = self.state().get(put.key).map_or(0, |kv| kv.lease);
            let (put, case) = match result {
                Computed::Sum(_) => (
                    PutRequest { value: text.as_bytes(), lease: kept, ..*put },
                    if kept == 0 { "sum" } else { "kept lease" },
                ),
                Computed::Key(key) => (PutRequest { key, ..*put }, "append"),
                Computed::Lease { id, .. } => (
                    PutRequest { lease: *id, ..*put },
                    if *id == extended.first_lease { "grant" } else { "taken lease" },
                ),
            };
            ops[position] = Chosen::Op(RequestOp::Put(put));
            self.cases.extend([case, if succeeded { "success" } else { "failure" }]);
        }
        self.cases.extend(extended.fence.map(|_| "fenced write"));
        let claim = extended.claim(succeeded);
        if let Some((position, put, _)) = claim {
            let marks = jobs.iter().map(|(_, key)| RequestOp::Put(PutRequest { key, ..*put }));
            let reads = jobs.iter().map(|(key, _)| &key[..]).chain([put.key]);
            let reads =
                reads.map(|key| RequestOp::Range(RangeRequest { key, ..Default::default() }));
            ops[position] = Chosen::Txn((true, marks.chain(reads).map(Chosen::Op).collect()));
            self.cases.insert(if jobs.is_empty() { "empty claim" } else { "claim" });
        }
        let mut txn = self.txn(&(succeeded, ops), work);
        if let Some((position, ..)) = claim {
            let index = extended.computed(succeeded).position(|it| it.0 == position).unwrap();
            let more = results[index] != Computed::Key(Vec::new());
            txn.responses[position] = as_range(&txn.responses[position], more);
        }
        txn.revision = self.revision_of(work);
        Ok(ExtendedResponse::new(txn, results))
    }

    /// The jobs that a claim takes, each with its mark, and where it continues. No test passes over many jobs.
    fn free_jobs(
        &self,
        search: Search<'_>,
        marks: &[u8],
        is_changed: impl Fn(&[u8]) -> bool,
    ) -> (Vec<Job>, Vec<u8>) {
        let (mut jobs, mut keys_bytes, mut values_bytes) = (Vec::new(), 0, 0);
        for (key, kv) in self.state().iter().filter(|(key, _)| search.start <= &key[..]) {
            let Some(mark) = key.strip_prefix(search.prefix).map(|name| [marks, name].concat())
            else {
                continue;
            };
            if self.state().contains_key(&mark) || is_changed(key) || is_changed(&mark) {
                continue;
            }
            jobs.push((key.clone(), mark));
            (keys_bytes, values_bytes) = (keys_bytes + key.len(), values_bytes + kv.value.len());
            if search.limit.clamp(1, 128) as usize == jobs.len()
                || 16 << 10 <= keys_bytes
                || 1 << 20 <= values_bytes
            {
                return (jobs, [key, &b"\0"[..]].concat());
            }
        }
        (jobs, Vec::new())
    }

    fn number(&self, key: &[u8]) -> Result<i128, Reject> {
        let Some(kv) = self.state().get(key) else { return Ok(0) };
        let (sign, digits) = kv.value.strip_prefix(b"-").map_or((1, &kv.value[..]), |it| (-1, it));
        if digits.is_empty() || 20 < kv.value.len() || !digits.iter().all(u8::is_ascii_digit) {
            return Err(Reject::NotANumber);
        }
        let number = sign * digits.iter().fold(0, |sum, it| 10 * sum + i128::from(it - b'0'));
        i64::try_from(number).map(i128::from).map_err(|_| Reject::NotANumber)
    }

    /// The index after all that these operations put with a suffix of their own revision.
    fn first_index(&self, ops: &[Chosen<'_>]) -> u32 {
        let head = format!("{:019}-", self.revision + 1);
        let after = |op: &Chosen<'_>| match op {
            Chosen::Txn((_, nested)) => Some(self.first_index(nested)),
            Chosen::Op(RequestOp::Put(put)) => {
                let (rest, index) = put.key.split_last_chunk::<5>()?;
                let index = str::from_utf8(index).ok().filter(|_| rest.ends_with(head.as_bytes()));
                Some(index?.parse::<u32>().ok()? + 1)
            }
            Chosen::Op(_) => None,
        };
        ops.iter().filter_map(after).max().unwrap_or(0)
    }

    fn free_key(&mut self, prefix: &[u8], index: &mut u32) -> Result<Vec<u8>, Reject> {
        while *index < 100_000 {
            let key = suffixed(prefix, self.revision + 1, *index);
            *index += 1;
            if !self.state().contains_key(&key) {
                return Ok(key);
            }
            self.cases.insert("taken suffix");
        }
        Err(Reject::SuffixesTaken)
    }
}

/// A job's key and its mark's.
type Job = (Vec<u8>, Vec<u8>);

fn changes(op: &Chosen<'_>, key: &[u8]) -> bool {
    match op {
        Chosen::Txn((_, nested)) => nested.iter().any(|op| changes(op, key)),
        Chosen::Op(RequestOp::Put(put)) => put.key == key,
        Chosen::Op(RequestOp::DeleteRange(it)) => range_contains(it.key, it.range_end, key),
        Chosen::Op(_) => false,
    }
}

/// Joins the reads of a claim's jobs. One more read follows them, for its revision.
fn as_range(claim: &ResponseOp, more: bool) -> ResponseOp {
    let ResponseOp::Txn(TxnResponse { responses, .. }) = claim else { unreachable!() };
    let mut reads = responses
        .iter()
        .filter_map(|it| if let ResponseOp::Range(it) = it { Some(it) } else { None });
    let revision = reads.next_back().unwrap().revision;
    let kvs: KvList = reads.flat_map(|read| read.kvs.iter()).collect();
    ResponseOp::Range(RangeResponse { revision, count: kvs.len() as i64, kvs, more })
}

/// The key of an append.
pub fn suffixed(prefix: &[u8], revision: i64, index: u32) -> Vec<u8> {
    [prefix, format!("{revision:019}-{index:05}").as_bytes()].concat()
}

/// The IDs that a grant tries. Only their lowest 40 bits differ.
fn lease_ids(first: i64) -> impl Iterator<Item = i64> {
    let low = first.rem_euclid(1 << 40);
    (0..).map(move |step| first - low + (low + step * i64::from(SHARDS_MAX)) % (1 << 40))
}
