//! Lists the watches that are furthest behind the store, for `corestone ctl top` and for early compactions.

use std::cmp::Reverse;

use bytes::Bytes;
use engine::watch::registry::Registry;
use net::etcd::proto::corestonepb::SlowWatcher;

use super::streams::Streams;

/// At most this many of the unsynced watches are examined.
const EXAMINED_MAX: usize = 8_192;
const KEY_BYTES_MAX: usize = 128;

/// Decides whether to list a watch, from its user, key and range end.
pub(crate) type WatchFilter<'a> = &'a dyn Fn(&str, (&[u8], &[u8])) -> bool;

/// By how many revisions the slowest watch is behind, if any is.
pub(super) fn most_behind(registry: &Registry) -> Option<i64> {
    registry.unsynced().take(EXAMINED_MAX).map(|watcher| watcher.revisions_behind).max()
}

pub(super) fn slowest(
    registry: &Registry,
    streams: &Streams,
    count_max: usize,
    is_listed: WatchFilter<'_>,
) -> Vec<SlowWatcher> {
    let user_of = |owner| streams[owner].user().unwrap_or_default();
    let mut all: Vec<_> = registry.unsynced().take(EXAMINED_MAX).collect();
    all.sort_by_key(|watcher| Reverse(watcher.revisions_behind));
    let cut = |bytes: &[u8]| Bytes::copy_from_slice(&bytes[..bytes.len().min(KEY_BYTES_MAX)]);
    let listed = all.iter().filter(|it| is_listed(user_of(it.owner), it.range));
    let listed = listed.take(count_max).map(|watcher| SlowWatcher {
        key: cut(watcher.range.0),
        range_end: cut(watcher.range.1),
        client: streams[watcher.owner].client.as_deref().unwrap_or_default().to_owned(),
        user: user_of(watcher.owner).to_owned(),
        revisions_behind: watcher.revisions_behind,
        is_blocked: streams[watcher.owner].credit_bytes <= 0,
    });
    listed.collect()
}
