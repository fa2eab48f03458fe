//! Formats the values of log fields: IDs, durations, and text that a client or peer chose.
//!
//! Invariant: such text is cut to a bounded length, so that no request makes a log line large.

use api::policy::{Limit, PolicyChange, TXN_OPS_NAME};
use serde_json::{Value, json};

use crate::config::HostedShard;

const TEXT_BYTES_MAX: usize = 256;
const URLS_MAX: usize = 8;

/// A member ID as a log field: hexadecimal, as etcd prints it.
pub(crate) fn hex_id(id: u64) -> Value {
    format!("{id:x}").into()
}

/// A duration as a log field, in a form that Go's `time.ParseDuration` reads.
pub(crate) fn duration(us: u64) -> Value {
    format!("{}.{:03}ms", us / 1_000, us % 1_000).into()
}

/// A name, key or URL as a log field.
pub(crate) fn text(bytes: impl AsRef<[u8]>) -> Value {
    match bytes.as_ref().split_at_checked(TEXT_BYTES_MAX) {
        Some((head, [_, ..])) => json!(format!("{}...", String::from_utf8_lossy(head))),
        _ => json!(String::from_utf8_lossy(bytes.as_ref())),
    }
}

/// The first of a member's URLs as a log field.
pub(crate) fn url_list(urls: &[String]) -> Value {
    urls.iter().take(URLS_MAX).map(text).collect()
}

/// What a change sets in a keyspace's policy, as an object.
pub(crate) fn policy_change(change: &PolicyChange) -> Value {
    let limits = Limit::ALL.map(|it| (it.name(), change.limits[it as usize].map(Value::from)));
    let others = [
        ("for-user", (!change.user.is_empty()).then(|| text(&change.user))),
        (TXN_OPS_NAME, change.txn_ops_max.map(Value::from)),
        ("read-only", change.is_read_only.map(Value::from)),
        ("only-warn", change.only_warns.map(Value::from)),
        ("require-auth", change.requires_auth.map(Value::from)),
        ("open", change.is_open.map(Value::from)),
    ];
    limits.into_iter().chain(others).filter_map(|(name, value)| Some((name, value?))).collect()
}

/// The fields by which a log line names a hosted group.
pub(crate) fn of_group(hosted: &HostedShard) -> Vec<(&'static str, Value)> {
    let shard = (1 < hosted.keyspace.options.shards).then(|| ("shard", json!(hosted.shard)));
    [("keyspace", json!(hosted.keyspace.name))].into_iter().chain(shard).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_and_many_urls_are_cut() {
        let urls = vec!["u".repeat(1 << 20); 100];
        let shown = format!("{}...", "u".repeat(TEXT_BYTES_MAX));
        assert_eq!(url_list(&urls), json!(vec![shown; URLS_MAX]));
        assert_eq!(url_list(&["http://a:1".to_owned()]), json!(["http://a:1"]));
    }
}
