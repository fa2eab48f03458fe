//! Counts and lists a whole resource, as an API server does.

use std::time::Instant;

use api::status::Code;

use super::model::Resource;
use super::results::PodList;
use crate::client::{CallError, Connection, List, Page, prefix_end};

/// Counts the objects at `revision`, or now if that is 0.
pub(super) async fn count(
    connection: &Connection,
    resource: Resource,
    revision: i64,
) -> Result<Page, CallError> {
    let (key, range_end) = (resource.prefix(), &prefix_end(resource.prefix()));
    connection.list(&List { key, range_end, revision, count_only: true, ..List::default() }).await
}

/// Lists all Pods by RangeStream, or in pages if the server lacks that method.
pub(super) async fn list_pods(connection: &Connection, due: Instant) -> Result<PodList, CallError> {
    let key = Resource::Pod.prefix();
    let all = List { key, range_end: &prefix_end(key), ..List::default() };
    let (page, paged) = match connection.list_stream(&all).await {
        Err(CallError::Status { code, .. }) if code == Code::Unimplemented as u32 => {
            (connection.list_pages(&List { limit: PAGE_KEYS, ..all }).await?, true)
        }
        page => (page?, false),
    };
    let duration_s = due.elapsed().as_secs_f64();
    Ok(PodList {
        duration_s,
        revision: page.revision,
        pods: page.keys,
        size_bytes: page.bytes,
        paged,
    })
}

const PAGE_KEYS: i64 = 10_000;
