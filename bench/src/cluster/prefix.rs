//! Claims a key prefix and a range of lease IDs, and removes what the benchmark has put there.
//!
//! Invariants:
//! - Only keys under the prefix are deleted, and only leases in the random range are revoked.
//! - Keys are deleted in batches, so that no request stalls the cluster or floods its watchers.
//! - Cleaning up ignores Ctrl-C, but every request has a timeout.

use std::collections::BTreeSet;
use std::ops::Range;

use net::etcd::proto::etcdserverpb::{
    LeaseLeasesRequest, LeaseLeasesResponse, RangeRequest, RangeResponse,
};

use super::{Access, is_permission_denied, random_hex};
use crate::client::{BlockingClient, prefix_end, printable};
use crate::error::BenchError;

/// Picks a random prefix under `parent`, and checks that it is empty and readable.
pub(super) fn choose(client: &mut BlockingClient, parent: &str) -> Result<String, BenchError> {
    let prefix = format!("{parent}corestone-bench/{}/", random_hex(4)?);
    match client.count_prefix(prefix.as_bytes()).map_err(|error| refusal(&prefix, error))? {
        0 => Ok(prefix),
        _ => Err(BenchError::Other(format!(
            "the random prefix {} already has keys; run the benchmark again",
            printable(&prefix)
        ))),
    }
}

/// Picks one of a billion ranges of lease IDs. The cleanup recognises the benchmark's leases by
/// it, even those whose grant was never acknowledged.
pub(super) fn choose_lease_ids() -> Result<Range<i64>, BenchError> {
    let tag = i64::from_str_radix(&random_hex(4)?, 16).expect("the digits are hexadecimal");
    let first = ((tag >> 2) + 1) << 32;
    Ok(first..first + (1 << 32))
}

/// Checks that keys can be written under `prefix`, by deleting one that does not exist.
pub(super) fn check_writable(client: &mut BlockingClient, prefix: &str) -> Result<(), BenchError> {
    let deleted = client.run(async |it| it.delete(prefix.as_bytes(), b"").await);
    deleted.map(drop).map_err(|error| refusal(prefix, error))
}

fn refusal(prefix: &str, error: BenchError) -> BenchError {
    let remedy = if is_permission_denied(&error) {
        "give --prefix a prefix that the user may read and write"
    } else if error.to_string().contains("user name is empty") {
        "the cluster has authentication on, so give --user"
    } else {
        "check that the cluster is healthy"
    };
    BenchError::Other(format!("cannot use the keys under {}: {error}; {remedy}", printable(prefix)))
}

/// Removes the keys, and the leases in `own`, through the first member that can.
pub(super) fn clear(access: &Access, prefix: &str, own: &Range<i64>) -> Result<(), BenchError> {
    let mut leases = BTreeSet::new();
    let mut result = Ok(());
    for member in 0..access.endpoints.len() {
        result = access.open(member).and_then(|mut client| {
            // This write commits after those that the load abandoned, so the reads below see them.
            client.run(async |it| it.delete(prefix.as_bytes(), b"").await)?;
            let listed = list_leases(&mut client)?;
            // Without the list, the keys name their leases. A lease without keys then just expires.
            delete_keys(&mut client, prefix.as_bytes(), listed.is_none().then_some(&mut leases))?;
            leases.extend(listed.into_iter().flatten());
            leases.range(own.clone()).try_for_each(|lease| revoke(&mut client, *lease))?;
            // Another member may have held back a write for longer.
            client.delete_prefix(prefix.as_bytes()).map(drop)
        });
        if result.is_ok() {
            break;
        }
    }
    result
}

/// Says what a failed cleanup leaves on the cluster `name`, and how to remove it.
pub(super) fn leftovers(name: &str, access: &Access, prefix: &str) -> String {
    let endpoints: Vec<String> = access.endpoints.iter().map(ToString::to_string).collect();
    format!(
        "Keys under {0} may be left on {name}. Remove them with `etcdctl --endpoints={1} del \
         --prefix -- '{2}'`, adding your TLS and user flags. The benchmark's leases expire by \
         themselves.",
        printable(prefix),
        endpoints.join(","),
        printable(&prefix.replace('\'', r"'\''")),
    )
}

/// Deletes the keys under `prefix`, and adds the leases that they had to `leases`, if given.
fn delete_keys(
    client: &mut BlockingClient,
    prefix: &[u8],
    mut leases: Option<&mut BTreeSet<i64>>,
) -> Result<(), BenchError> {
    // etcd leaves out a key's lease along with its value.
    let keys_only = leases.is_none();
    let mut range = RangeRequest {
        key: prefix.to_vec().into(),
        range_end: prefix_end(prefix).into(),
        limit: if keys_only { BATCH_KEYS } else { BATCH_KEYS_WITH_VALUES },
        keys_only,
        ..RangeRequest::default()
    };
    loop {
        let page: RangeResponse = client.call("/etcdserverpb.KV/Range", &range)?;
        let last = page.kvs.last().filter(|last| last.key.starts_with(prefix));
        let Some(last) = last.filter(|last| range.key <= last.key) else { return Ok(()) };
        if let Some(leases) = &mut leases {
            leases.extend(page.kvs.iter().map(|kv| kv.lease));
        }
        let end = [&last.key[..], &[0]].concat();
        client.run(async |it| it.delete(&range.key, &end).await)?;
        range.key = end.into();
    }
}

/// All leases, or `None` if the user may not list them, which takes access to all of their keys.
fn list_leases(client: &mut BlockingClient) -> Result<Option<Vec<i64>>, BenchError> {
    let path = "/etcdserverpb.Lease/LeaseLeases";
    match client.call::<_, LeaseLeasesResponse>(path, &LeaseLeasesRequest::default()) {
        Ok(all) => Ok(Some(all.leases.iter().map(|lease| lease.id).collect())),
        Err(error) if is_permission_denied(&error) => Ok(None),
        Err(error) => Err(error),
    }
}

fn revoke(client: &mut BlockingClient, lease: i64) -> Result<(), BenchError> {
    client.run(async |it| match it.lease_revoke(lease).await {
        Err(error) if error.is_lease_not_found() => Ok(()),
        result => result,
    })
}

const BATCH_KEYS: i64 = 2000;
const BATCH_KEYS_WITH_VALUES: i64 = 500;
