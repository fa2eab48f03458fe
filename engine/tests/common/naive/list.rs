//! Listings in the naive store, which examines every key.

use std::collections::BTreeMap;

use api::*;

use super::{Naive, as_kv};

impl Naive {
    /// The expected response to a listing.
    pub fn list(&self, request: &ListRequest<'_>) -> Result<RangeResponse, Reject> {
        let ListRequest { prefix, start, end, limit, revision, .. } = *request;
        self.check_revision(revision)?;
        let delimiter = if request.delimiter.is_empty() { b"/" } else { request.delimiter };
        let mut entries = BTreeMap::new();
        for (key, kv) in &self.states[if 0 < revision { revision } else { self.revision } as usize]
        {
            let is_before_end = matches!(end, [] | [0]) || key[..] < *end;
            if key.starts_with(prefix) && *start <= key[..] && is_before_end {
                let mut heads = (prefix.len() + delimiter.len()..=key.len()).map(|at| &key[..at]);
                let entry = match heads.find(|head| head.ends_with(delimiter)) {
                    Some(folder) => KeyValue { key: folder, ..KeyValue::default() },
                    None if request.keys_only => KeyValue { value: &[], ..as_kv(key, kv) },
                    None => as_kv(key, kv),
                };
                entries.insert(entry.key, entry);
            }
        }
        let count = if 0 < limit { entries.len().min(limit as usize) } else { entries.len() };
        let (more, kvs) = (count < entries.len(), entries.into_values().take(count).collect());
        Ok(RangeResponse { revision: self.revision, kvs, more, count: count as i64 })
    }
}
