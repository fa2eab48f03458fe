//! Compares a standby with its source, for `corestone ctl follow status` and before a promotion.
//!
//! HashKV covers the history since the last compaction, so it can be compared only if both sides have
//! the same compact revision. A snapshot of corestone has no history, so a standby of corestone begins
//! with a later one. The keys and values of one revision are compared then.

use std::time::Duration;

use api::{KeyValue, RangeRequest};
use bytes::Bytes;
use net::etcd::method::Method;
use net::etcd::proto::corestonepb::{Comparison, StandbyStatusRequest, StandbyStatusResponse};
use net::etcd::proto::etcdserverpb::{self, HashKvRequest, HashKvResponse, RangeResponse};
use shard::call::{Call, Outcome, OwnedRange};
use tokio::time::Instant;
use tonic::Status;

use super::copy::explain;
use super::link::is_standby;
use super::promote::has_fence;
use super::{Context, is, text_of};
use crate::source::Source;

/// How long the source may take to read its store.
const READ_TIMEOUT: Duration = Duration::from_secs(600);
/// How long the standby gets to reach the revision and the compaction that the source has hashed.
const CATCH_UP_WAIT: Duration = Duration::from_secs(5);
/// The attempts, of which each may be overtaken by a compaction.
const ATTEMPTS_MAX: usize = 3;
const PAGE_KEYS: i64 = 100;

pub(super) async fn status(
    cx: &Context,
    request: StandbyStatusRequest,
) -> Result<StandbyStatusResponse, Status> {
    // An operator lifts the fence if this says that the standby is not promoted.
    let state = cx.local.current_state().await?;
    let mut status = StandbyStatusResponse { revision: state.revision, ..Default::default() };
    if !is_standby(&state) {
        return Ok(StandbyStatusResponse { state: "promoted".to_owned(), ..status });
    }
    let is_loading = state.standby.is_some_and(|it| !it.has_base || it.loading.is_some());
    status.state = if is_loading { "loading" } else { "following" }.to_owned();
    (status.lag_ms, status.error) = (cx.link.lag().as_millis() as i64, cx.link.copy_error());
    let (source, head) = match cx.link.head(&state).await {
        Ok(connected) => connected,
        Err(error) => return Ok(StandbyStatusResponse { error: explain(&error), ..status }),
    };
    (status.source, status.source_revision) = (source.endpoint().to_string(), head.revision);
    if head.revision == state.revision && !is_loading {
        status.lag_ms = 0;
    }
    match has_fence(&source).await {
        Ok(is_fenced) => status.is_source_fenced = is_fenced,
        Err(error) => status.error = explain(&error),
    }
    if !request.skip_hash && !is_loading && status.error.is_empty() {
        match compare(cx, &source).await {
            Ok(comparison) => status.comparison = Some(comparison),
            Err(error) => status.error = text_of(&error),
        }
    }
    Ok(status)
}

/// Compares the stores at the newest revision of the source's member.
pub(super) async fn compare(cx: &Context, source: &Source) -> Result<Comparison, Status> {
    for _ in 1..ATTEMPTS_MAX {
        match compare_once(cx, source).await {
            Err(error) if is(&error, &api::status::COMPACTED) => {}
            compared => return compared,
        }
    }
    compare_once(cx, source).await
}

async fn compare_once(cx: &Context, source: &Source) -> Result<Comparison, Status> {
    let theirs: HashKvResponse =
        source.call_within(READ_TIMEOUT, Method::HashKv, HashKvRequest { revision: 0 }).await?;
    // Before 3.6, etcd names the revision only in the header.
    let revision = match theirs.hash_revision {
        0 => theirs.header.unwrap_or_default().revision,
        revision => revision,
    };
    let (deadline, compacted) = (Instant::now() + CATCH_UP_WAIT, theirs.compact_revision.max(1));
    cx.local.catch_up(revision, deadline).await?;
    let state = cx.local.wait_for(deadline, |it| compacted <= it.compact_revision.max(1)).await?;
    if state.compact_revision.max(1) == compacted {
        let Outcome::HashKv(Ok(own)) = cx.local.call(Call::HashKv { revision }).await? else {
            unreachable!("a hash");
        };
        if own.compact_revision.max(1) == compacted {
            let method = "hashkv".to_owned();
            return Ok(Comparison { revision, method, hash: own.hash, source_hash: theirs.hash });
        }
    }
    let (hash, source_hash) =
        tokio::try_join!(own_contents(cx, revision), source_contents(source, revision))?;
    Ok(Comparison { revision, method: "contents".to_owned(), hash, source_hash })
}

/// A checksum of keys and values that are read in pages.
struct Checksum {
    crc: u32,
    /// Where the next page begins.
    next: Vec<u8>,
}

impl Checksum {
    fn new() -> Checksum {
        Checksum { crc: 0, next: vec![0] }
    }

    fn add(&mut self, kv: KeyValue<'_>) {
        let sizes = [kv.key.len() as i64, kv.value.len() as i64];
        let numbers = [kv.create_revision, kv.mod_revision, kv.version, kv.lease];
        for number in sizes.into_iter().chain(numbers) {
            self.crc = crc32c::crc32c_append(self.crc, &number.to_le_bytes());
        }
        self.crc = crc32c::crc32c_append(crc32c::crc32c_append(self.crc, kv.key), kv.value);
        self.next = [kv.key, &[0]].concat();
    }
}

async fn own_contents(cx: &Context, revision: i64) -> Result<u32, Status> {
    let mut checksum = Checksum::new();
    loop {
        let request = RangeRequest {
            key: &checksum.next,
            range_end: &[0],
            limit: PAGE_KEYS,
            revision,
            serializable: true,
            ..RangeRequest::default()
        };
        let page = cx.local.call(Call::Range(OwnedRange::new(&request))).await?;
        let Outcome::Range(Ok(page)) = page else { unreachable!("a range") };
        page.kvs.iter().for_each(|kv| checksum.add(kv));
        if !page.more {
            return Ok(checksum.crc);
        }
    }
}

async fn source_contents(source: &Source, revision: i64) -> Result<u32, Status> {
    let mut checksum = Checksum::new();
    loop {
        let request = etcdserverpb::RangeRequest {
            key: checksum.next.clone().into(),
            range_end: Bytes::from_static(&[0]),
            limit: PAGE_KEYS,
            revision,
            serializable: true,
            ..Default::default()
        };
        let page: RangeResponse = source.call_within(READ_TIMEOUT, Method::Range, request).await?;
        page.kvs.iter().for_each(|kv| checksum.add(kv.into()));
        if !page.more {
            return Ok(checksum.crc);
        }
    }
}
