//! Compares all keys at the end of a series with a source's at that revision, through a digest that
//! does not depend on their order. HashKV cannot do this, because it changes with each compaction.
//!
//! Invariant: if the keys are equal, a response has at most [`PAGE_SIZE_BYTES_MAX`], or one key.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::Duration;

use api::KeyValue;
use aws_lc_rs::digest::{Context, SHA256};
use bytes::Bytes;
use member::remote::source::Source;
use net::etcd::method::Method;
use net::etcd::proto::etcdserverpb::{RangeRequest, RangeResponse};
use tonic::Status;

use super::context::Job;
use crate::archive::error::{ArchiveError, in_thread};
use crate::archive::moment::Moment;
use crate::archive::rebuild::Rebuilt;
use crate::archive::segment::{Base, Header};
use crate::archive::series::Series;

const PAGE_SIZE_BYTES_MAX: usize = 32 << 20;
const PAGE_KEYS_MAX: usize = 10_000;
const PAGE_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(super) struct KeyDigest {
    sum: u128,
    count: usize,
    /// So many of the largest keys fit into a response.
    page_keys: usize,
}

impl KeyDigest {
    /// Restores the keys that the segments before `open` add up to.
    pub(super) async fn of_archive(
        job: &Job,
        base: &Base,
        open: &Header,
    ) -> Result<KeyDigest, ArchiveError> {
        let series = Series::unlisted(&job.context.store, &job.route.group);
        let moment = Moment::at(base, open.last_revision, open.sequence - 1);
        let rebuilt = Rebuilt::read(&series, &moment, &job.context.scratch).await?;
        in_thread(move || {
            let (mut sum, mut count, mut largest) = (0_u128, 0, BinaryHeap::new());
            rebuilt.for_each_key(|kv| {
                (sum, count) = (sum.wrapping_add(digest_of(kv)), count + 1);
                largest.push(Reverse(kv.key.len() + kv.value.len()));
                if PAGE_KEYS_MAX < largest.len() {
                    largest.pop();
                }
            })?;
            let mut size_bytes: usize = largest.iter().map(|it| it.0).sum();
            while PAGE_SIZE_BYTES_MAX < size_bytes
                && let Some(Reverse(smallest)) = largest.pop()
            {
                size_bytes -= smallest;
            }
            Ok(KeyDigest { sum, count, page_keys: largest.len().max(1) })
        })
        .await
    }

    pub(super) async fn equals_source(
        &self,
        source: &Source,
        revision: i64,
    ) -> Result<bool, Status> {
        let (all, limit) = (Bytes::from_static(b"\0"), self.page_keys as i64);
        let mut request = RangeRequest {
            key: all.clone(),
            range_end: all,
            revision,
            limit,
            ..Default::default()
        };
        let (mut sum, mut count) = (0_u128, 0);
        loop {
            let page: RangeResponse =
                match source.call_within(PAGE_TIMEOUT, Method::Range, request.clone()).await {
                    // The response may have been too large for the member or for the link.
                    Err(_) if 1 < request.limit && source.head().await.is_ok() => {
                        request.limit = (request.limit / 8).max(1);
                        continue;
                    }
                    page => page?,
                };
            sum = page.kvs.iter().fold(sum, |sum, kv| sum.wrapping_add(digest_of(&kv.into())));
            count += page.kvs.len();
            match page.kvs.last().filter(|_| page.more && count <= self.count) {
                Some(last) => request.key = [&last.key[..], b"\0"].concat().into(),
                None => return Ok((sum, count) == (self.sum, self.count)),
            }
        }
    }
}

fn digest_of(kv: &KeyValue<'_>) -> u128 {
    let numbers = [kv.key.len() as i64, kv.create_revision, kv.mod_revision, kv.version, kv.lease];
    let mut digest = Context::new(&SHA256);
    for part in [numbers.map(i64::to_le_bytes).as_flattened(), kv.key, kv.value] {
        digest.update(part);
    }
    u128::from_le_bytes(*digest.finish().as_ref().first_chunk().expect("SHA-256 has 32 bytes"))
}
