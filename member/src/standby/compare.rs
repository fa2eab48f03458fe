//! Compares a standby with its source: for `corestone ctl follow status`, before a promotion, and as
//! the proof of a common history where there are no history IDs.
//!
//! HashKV covers the history since the last compaction, so it can be compared only if both sides have
//! the same compact revision. A snapshot of corestone has no history, so a standby of corestone begins
//! with a later one. The keys and values of one revision are compared then, and also if HashKV differs,
//! which it can for equal keys: etcd hashes the record that `--bump-revision` leaves.

use std::time::Duration;

use api::{KeyValue, RangeRequest};
use bytes::Bytes;
use engine::command::standby::Mismatch;
use net::etcd::method::Method;
use net::etcd::proto::corestonepb::{
    Comparison, OverviewRequest, OverviewResponse, StandbyStatusRequest, StandbyStatusResponse,
};
use net::etcd::proto::etcdserverpb::{self, HashKvRequest, HashKvResponse, RangeResponse};
use shard::call::{Call, Outcome};
use tokio::time::Instant;
use tonic::{Code, Status};

use super::copy::explain;
use super::link::{self, is_standby};
use super::promote::has_fence;
use super::{Context, is, mismatch, proof, text_of};
use crate::remote::source::Source;

/// How long the source may take to read its store.
const READ_TIMEOUT: Duration = Duration::from_secs(600);
/// How long the standby gets to reach the revision and the compaction that the source has hashed.
const CATCH_UP_WAIT: Duration = Duration::from_secs(5);
/// The attempts, of which each may be overtaken by a compaction.
const ATTEMPTS_MAX: usize = 3;
/// Each page costs a round trip, so their number of keys follows the size of the values.
const PAGE_SIZE_BYTES: usize = 2 << 20;
const PAGE_KEYS_MAX: i64 = 8_192;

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
    (status.lag_ms, status.error) = (cx.link.lag().as_millis() as i64, cx.link.copy_error());
    let mut is_loading = state.standby.is_some_and(|standby| standby.is_loading());
    let connected = async {
        if let Some(proved) = link::try_head(cx, &state).await? {
            return Ok(proved);
        }
        is_loading = true;
        let (source, head) = cx.link.dial().await?;
        proof::check_head(cx, &state, head).await.map(|()| (source, head))
    };
    // A promotion relies on this list, so a source that does not give it counts as not reached.
    let connected = async {
        let (source, head) = connected.await?;
        status.other_keyspaces = other_keyspaces(&source).await?;
        Ok((source, head))
    };
    let connected = connected.await;
    let state_name = || match cx.mismatch.get() {
        Some(_) => "diverged".to_owned(),
        None => if is_loading { "loading" } else { "following" }.to_owned(),
    };
    let (source, head) = match connected {
        Ok(connected) => connected,
        Err(error) => {
            return Ok(StandbyStatusResponse {
                state: state_name(),
                error: explain(&error),
                ..status
            });
        }
    };
    (status.source, status.source_revision) = (source.endpoint().to_string(), head.revision);
    if head.revision == state.revision && !is_loading {
        status.lag_ms = 0;
    }
    match has_fence(&source).await {
        Ok(is_fenced) => status.is_source_fenced = is_fenced,
        Err(error) => status.error = explain(&link::unreadable(error)),
    }
    if !request.skip_hash && !is_loading && status.error.is_empty() {
        match compare(cx, &source).await {
            Ok(comparison) => status.comparison = Some(comparison),
            Err(error) => status.error = text_of(&error),
        }
    }
    Ok(StandbyStatusResponse { state: state_name(), ..status })
}

async fn other_keyspaces(source: &Source) -> Result<Vec<String>, Status> {
    match source.call(Method::Overview, OverviewRequest {}).await {
        Ok(OverviewResponse { keyspaces, .. }) => {
            Ok(keyspaces.into_iter().skip(1).map(|it| it.name).collect())
        }
        // etcd has no other keyspaces, and lacks the method.
        Err(error) if error.code() == Code::Unimplemented => Ok(Vec::new()),
        Err(error) => Err(link::unreadable(error)),
    }
}

/// Compares the stores at the newest revision of the source's member. A difference stops the standby.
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
    let theirs = source_hash(source, 0).await?;
    // Before 3.6, etcd names the revision only in the header.
    let revision = match theirs.hash_revision {
        0 => theirs.header.unwrap_or_default().revision,
        revision => revision,
    };
    let (deadline, compacted) = (Instant::now() + CATCH_UP_WAIT, theirs.compact_revision.max(1));
    cx.local.catch_up(revision, deadline).await?;
    cx.local.wait_for(deadline, |it| compacted <= it.compact_revision.max(1)).await?;
    let comparison = compare_with(cx, source, revision, &theirs).await?;
    if comparison.hash != comparison.source_hash {
        mismatch::stop(cx, Mismatch::Keys).await;
    }
    Ok(comparison)
}

/// Compares the stores at a revision that both have.
pub(super) async fn compare_at(
    cx: &Context,
    source: &Source,
    revision: i64,
) -> Result<Comparison, Status> {
    match source_hash(source, revision).await {
        // Older releases of etcd do not hash at the compact revision.
        Err(error) if is(&error, &api::status::COMPACTED) => {
            compare_contents(cx, source, revision).await
        }
        theirs => compare_with(cx, source, revision, &theirs?).await,
    }
}

async fn source_hash(source: &Source, revision: i64) -> Result<HashKvResponse, Status> {
    source.call_within(READ_TIMEOUT, Method::HashKv, HashKvRequest { revision }).await
}

async fn compare_with(
    cx: &Context,
    source: &Source,
    revision: i64,
    theirs: &HashKvResponse,
) -> Result<Comparison, Status> {
    if cx.local.state().await?.compact_revision.max(1) == theirs.compact_revision.max(1) {
        let Outcome::HashKv(Ok(own)) = cx.local.call(Call::HashKv { revision }).await? else {
            unreachable!("a hash");
        };
        if own.hash == theirs.hash {
            let method = "hashkv".to_owned();
            return Ok(Comparison { revision, method, hash: own.hash, source_hash: theirs.hash });
        }
    }
    compare_contents(cx, source, revision).await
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

/// The standby's pages bound the source's, because etcd counts all keys of a range for each page.
async fn compare_contents(
    cx: &Context,
    source: &Source,
    revision: i64,
) -> Result<Comparison, Status> {
    let (mut own, mut theirs, mut limit) = (Checksum::new(), Checksum::new(), 64);
    loop {
        let request = RangeRequest {
            key: &own.next,
            range_end: &[0],
            limit,
            revision,
            ..RangeRequest::default()
        };
        let page = cx.local.range(request).await;
        let size_bytes = match &page {
            Ok(page) => page.kvs.iter().map(|kv| kv.key.len() + kv.value.len()).sum(),
            Err(error) if error.code() == Code::ResourceExhausted => usize::MAX,
            Err(_) => 0,
        };
        if 2 * PAGE_SIZE_BYTES < size_bytes && 1 < limit {
            limit /= 2;
            continue;
        }
        let page = page?;
        page.kvs.iter().for_each(|kv| own.add(kv));
        let end = Bytes::copy_from_slice(if page.more { &own.next } else { &[0] });
        loop {
            let (key, range_end) = (theirs.next.clone().into(), end.clone());
            let request = etcdserverpb::RangeRequest {
                key,
                range_end,
                limit,
                revision,
                ..Default::default()
            };
            let page: RangeResponse =
                source.call_within(READ_TIMEOUT, Method::Range, request).await?;
            page.kvs.iter().for_each(|kv| theirs.add(kv.into()));
            if !page.more {
                break;
            }
        }
        if !page.more {
            let method = "contents".to_owned();
            return Ok(Comparison { revision, method, hash: own.crc, source_hash: theirs.crc });
        }
        if size_bytes < PAGE_SIZE_BYTES {
            limit = PAGE_KEYS_MAX.min(2 * limit);
        }
    }
}
