//! Reads a source's leases. corestone lists their TTLs in pages. etcd and its proxy need a call for each
//! lease.

use futures_util::{StreamExt, TryStreamExt, stream};
use net::etcd::method::Method;
use net::etcd::proto::corestonepb::{LeasesRequest, LeasesResponse};
use net::etcd::proto::etcdserverpb::{
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use shard::call::LeaseQuery;
use tonic::{Code, Status};

use super::Source;

/// The calls for single leases that are made at the same time.
const LEASE_CALLS_MAX: usize = 256;

impl Source {
    /// The IDs of the leases that this member knows, in ascending order.
    pub async fn lease_ids(&self) -> Result<Vec<i64>, Status> {
        let list: LeaseLeasesResponse =
            self.call(Method::LeaseLeases, LeaseLeasesRequest {}).await?;
        let mut ids: Vec<_> = list.leases.iter().map(|lease| lease.id).collect();
        ids.sort_unstable();
        Ok(ids)
    }

    /// Each lease's ID with the TTL in seconds that it was granted, in ascending order, if the source
    /// lists them. A lease that begins or ends meanwhile may be left out.
    pub async fn all_lease_ttls(&self) -> Result<Option<Vec<(i64, i64)>>, Status> {
        let (mut ttls, mut after_id) = (Vec::new(), 0);
        while let Some(page) = self.lease_page(LeasesRequest { after_id, ids: Vec::new() }).await? {
            ttls.extend(page.leases.iter().map(|lease| (lease.id, lease.ttl_s)));
            match page.leases.last() {
                Some(last) if page.more => after_id = last.id,
                _ => return Ok(Some(ttls)),
            }
        }
        Ok(None)
    }

    /// The ID and the granted TTL of those of these leases that still exist, in ascending order.
    pub async fn lease_ttls(&self, mut ids: &[i64]) -> Result<Vec<(i64, i64)>, Status> {
        let mut ttls = Vec::new();
        while let Some(named) = ids.chunks(LeaseQuery::IDS_MAX).next()
            && let Some(page) =
                self.lease_page(LeasesRequest { after_id: 0, ids: named.to_vec() }).await?
        {
            ttls.extend(page.leases.iter().map(|lease| (lease.id, lease.ttl_s)));
            ids = &ids[named.len()..];
        }
        let rest = self.lease_times(ids).await?.into_iter().filter(|it| 0 < it.granted_ttl);
        ttls.extend(rest.map(|lease| (lease.id, lease.granted_ttl)));
        ttls.sort_unstable();
        Ok(ttls)
    }

    /// How many leases [`Source::lease_ttls`] is known to read with one call.
    pub fn ttls_per_call(&self) -> usize {
        if self.has_lease_pages.get() == Some(&true) { LeaseQuery::IDS_MAX } else { 1 }
    }

    /// The remaining and the granted TTL of each lease, in any order.
    pub async fn lease_times(&self, ids: &[i64]) -> Result<Vec<LeaseTimeToLiveResponse>, Status> {
        let call =
            |id| self.call(Method::LeaseTimeToLive, LeaseTimeToLiveRequest { id, keys: false });
        stream::iter(ids.to_vec()).map(call).buffer_unordered(LEASE_CALLS_MAX).try_collect().await
    }

    /// `None` if the source lacks the method.
    async fn lease_page(&self, request: LeasesRequest) -> Result<Option<LeasesResponse>, Status> {
        if self.has_lease_pages.get() == Some(&false) {
            return Ok(None);
        }
        let page = match self.call(Method::StandbyLeases, request).await {
            Err(status) if status.code() == Code::Unimplemented => None,
            page => Some(page?),
        };
        self.has_lease_pages.get_or_init(|| page.is_some());
        Ok(page)
    }
}
