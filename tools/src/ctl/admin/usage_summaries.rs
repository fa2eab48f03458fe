//! Reads and describes the keys that `corestone ctl usage --summary` names.
//!
//! Invariants:
//! - A value is read with an ordinary range request, so the caller's permissions apply.
//! - The current value is read, because the measured revision may have been compacted since.

use std::collections::BTreeMap;

use bytes::Bytes;
use net::etcd::method::Method;
use net::etcd::proto::corestonepb::{KeyUsage, UsageRequest, UsageResponse};
use net::etcd::proto::etcdserverpb::{RangeRequest, RangeResponse};
use serde_json::{Value, json};

use super::shards::{Shards, in_shard};
use crate::common::failure::Failure;
use crate::ctl::summary::Summary;

/// The keys that have been read. A deleted key has `None`.
#[derive(Default)]
pub(super) struct Summaries(BTreeMap<Bytes, Option<Summary>>);

impl Summaries {
    /// Reads each of `keys` once, from the shard whose part lists it. Stops at the first failure.
    pub(super) async fn read(
        &mut self,
        shards: &mut Shards,
        usage: &UsageRequest,
        parts: &[UsageResponse],
        keys: &[&KeyUsage],
    ) -> Result<(), Failure> {
        for ((shard, client), part) in shards.clients.iter_mut().zip(parts) {
            for it in part.largest_keys.iter().chain(&part.rewritten_keys) {
                if it.is_truncated || !keys.contains(&it) || self.0.contains_key(&it.key) {
                    continue;
                }
                let (key, serializable) = (it.key.clone(), usage.serializable);
                let request = RangeRequest { key, serializable, ..RangeRequest::default() };
                let response = client.call::<RangeResponse>(Method::Range, request).await;
                let response = response.map_err(|failure| {
                    let reword = |why: &str| format!("cannot read all values for --summary: {why}");
                    in_shard(*shard, failure.reworded(reword))
                })?;
                let summary = response.kvs.first().map(|kv| Summary::of(&kv.value));
                self.0.insert(it.key.clone(), summary);
            }
        }
        Ok(())
    }

    pub(super) fn lines(&self, key: &KeyUsage) -> Vec<String> {
        self.find(key).map_or_else(|reason| vec![reason.to_owned()], Summary::lines)
    }

    pub(super) fn json(&self, key: &KeyUsage) -> Value {
        self.find(key).map_or_else(|reason| json!({"type": reason}), |summary| json!(summary))
    }

    /// A key's summary, or the word that stands in its place.
    fn find(&self, key: &KeyUsage) -> Result<&Summary, &'static str> {
        // The start of a truncated key may be the whole of another key.
        let read = self.0.get(&key.key).filter(|_| !key.is_truncated);
        read.ok_or("unread")?.as_ref().ok_or("deleted")
    }
}
