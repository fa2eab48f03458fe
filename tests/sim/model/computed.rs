//! Completes the computed puts of a transaction for the reference model.
//!
//! The member chooses a new lease's ID, so the caller supplies it. The model assumes that a TTL is not rounded
//! up, and that no client puts a key that an append would choose. It also assumes that only its limit ends a claim.

use api::{Computed, KvList, prefix_end, range_contains};

use super::coordination::ComputedPut;
use super::failure::{self, Failure};
use super::request::{Op, Put, Range, Txn};
use super::response::{OpResponse, RangeResponse};
use super::store::View;
use super::txn;

/// The position of a claim, and its jobs.
type Claimed = (usize, RangeResponse);

/// Replaces the computed puts of a branch by ordinary ones, and returns their results. A claim becomes a nested
/// transaction, which puts the marks and ends with a read.
pub(super) fn complete(
    view: &View<'_>,
    branch: &mut [Op],
    lease_of: &dyn Fn(&[u8]) -> i64,
) -> Result<(Vec<Computed>, Option<Claimed>), Failure> {
    let (mut results, mut appends, mut claimed, others) = (Vec::new(), 0, None, branch.to_vec());
    for (position, op) in branch.iter_mut().enumerate() {
        let Op::Computed(computed) = op else { continue };
        let (result, key, value, lease) = match computed.clone() {
            ComputedPut::Add { key, delta, min, max } => {
                let old = view.key(&key);
                let number = old.map_or(Some(0), |kv| str::from_utf8(&kv.value).ok()?.parse().ok());
                let sum = delta.checked_add(number.ok_or(failure::NOT_A_NUMBER)?);
                let sum = sum.ok_or(failure::SUM_OVERFLOWS)?;
                if min.is_some_and(|min| sum < min) || max.is_some_and(|max| max < sum) {
                    return Err(failure::OUT_OF_BOUNDS.into());
                }
                let lease = old.map_or(0, |kv| kv.lease);
                (Computed::Sum(sum), key, sum.to_string().into_bytes(), lease)
            }
            ComputedPut::Append { prefix: mut key, value, lease } => {
                key.extend(format!("{:019}-{appends:05}", view.at + 1).bytes());
                appends += 1;
                (Computed::Key(key.clone()), key, value, lease)
            }
            ComputedPut::Claim { prefix, marks, limit, value, lease } => {
                let mark = |job: &[u8]| [&marks, &job[prefix.len()..]].concat();
                let mut jobs = view.keys(&prefix, &prefix_end(&prefix), None);
                jobs.retain(|job| {
                    let keys = [job.key.clone(), mark(&job.key)];
                    view.key(&keys[1]).is_none()
                        && !keys.iter().any(|key| changes(view, &others, key))
                });
                jobs.truncate(limit as usize);
                let last = jobs.get(limit as usize - 1);
                results.push(Computed::Key(
                    last.map_or(Vec::new(), |it| [&it.key[..], b"\0"].concat()),
                ));
                let put = |key| Op::Put(Put { key, value: value.clone(), lease, ..Put::default() });
                let read = Op::Range(Range { key: marks.clone(), ..Range::default() });
                let success = jobs.iter().map(|job| put(mark(&job.key))).chain([read]).collect();
                *op = Op::Txn(Txn { success, ..Txn::default() });
                let kvs: KvList = jobs.iter().map(|job| job.as_key_value()).collect();
                claimed = Some((
                    position,
                    RangeResponse { kvs, is_more: last.is_some(), count: jobs.len() as i64 },
                ));
                continue;
            }
            ComputedPut::WithTtl { key, value, ttl_s } => {
                let id = lease_of(&key);
                (Computed::Lease { id, ttl_s }, key, value, id)
            }
        };
        *op = Op::Put(Put { key, value, lease, ..Put::default() });
        results.push(result);
    }
    Ok((results, claimed))
}

/// Whether one of the operations that run puts or deletes a key, apart from appends and claims.
fn changes(view: &View<'_>, ops: &[Op], key: &[u8]) -> bool {
    ops.iter().any(|op| match op {
        Op::Put(put) => put.key == key,
        Op::Delete(delete) => range_contains(&delete.key, &delete.range_end, key),
        Op::Txn(nested) => changes(view, nested.branch(txn::choose(view, nested).is_success), key),
        Op::Computed(ComputedPut::Append { .. } | ComputedPut::Claim { .. }) | Op::Range(_) => {
            false
        }
        Op::Computed(put) => put.key() == key,
    })
}

/// Gives a claim the response of a range.
pub(super) fn respond(responses: &mut [OpResponse], (position, range): Claimed) {
    let OpResponse::Txn { responses: nested, .. } = &responses[position] else { unreachable!() };
    let Some(&OpResponse::Range { revision, .. }) = nested.last() else { unreachable!() };
    responses[position] = OpResponse::Range { revision, range };
}
