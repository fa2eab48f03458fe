//! Completes the computed puts of a transaction for the reference model.
//!
//! The member chooses a new lease's ID, so the caller supplies it. The model assumes that a TTL is not rounded
//! up, and that no client puts a key that an append would choose.

use api::Computed;

use super::coordination::ComputedPut;
use super::failure::{self, Failure};
use super::request::{Op, Put};
use super::store::View;

/// Replaces the computed puts of a branch by ordinary ones, and returns their results.
pub(super) fn complete(
    view: &View<'_>,
    branch: &mut [Op],
    lease_of: &dyn Fn(&[u8]) -> i64,
) -> Result<Vec<Computed>, Failure> {
    let (mut results, mut appends) = (Vec::new(), 0);
    for op in branch {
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
            ComputedPut::WithTtl { key, value, ttl_s } => {
                let id = lease_of(&key);
                (Computed::Lease { id, ttl_s }, key, value, id)
            }
        };
        *op = Op::Put(Put { key, value, lease, ..Put::default() });
        results.push(result);
    }
    Ok(results)
}
