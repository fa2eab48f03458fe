//! Checks that a backup fits every member's disk, its memory for leases and the quota, before a keyspace is created.
//! Also checks that an existing keyspace fits a new quota.
//!
//! Invariant: a member that is down, or whose release does not report its space, causes only a warning.
//!
//! Source: docs/reference/backup.md and docs/design/keyspaces.md.

use api::keyspace::KeyspaceKind;
use net::etcd::method::Method;
use net::etcd::proto::corestonepb::{
    MemberSummary, StoreResources, SummaryRequest, SummaryResponse,
};
use shard::resource_plan::LEASE_BYTES;
use tokio::time::sleep;

use super::free_space::{FreeSpace, REPORT_DELAY, REPORTS_MAX};
use super::{Checks, failure};
use crate::common::batches::Needs;
use crate::common::failure::Failure;
use crate::common::size::human_size;
use crate::common::terminal::warn;
use crate::ctl::admin::client::AdminClient;
use crate::ctl::admin::others::listed;
use crate::ctl::connection::connect;
use crate::ctl::options::CtlOptions;
use crate::ctl::{capacity, keyspace_status};

/// A survey wakes every group, which is too much for each of thousands of small keyspaces. So only the member
/// that responds is asked about an unsharded one below this size.
const SURVEYED_BYTES_MIN: u64 = 1 << 20;
/// The quota's name among a keyspace's limits.
const QUOTA: &str = "quota-backend-bytes";

/// What a restore asks of each member.
struct Demand<'a> {
    /// By shard.
    needs: &'a [Needs],
    /// The keyspace's own setting: 0 for the members', and negative for none.
    quota_bytes: i64,
    /// What the keyspace that will be replaced takes now.
    replaced: Needs,
    space: FreeSpace,
}

/// Returns what watches the members' disks during the restore.
pub(super) async fn check(
    name: &str,
    needs: &[Needs],
    quota_bytes: i64,
    checks: Checks,
    options: &CtlOptions,
) -> Result<FreeSpace, Failure> {
    let store_bytes = needs.iter().map(|it| it.store_bytes).sum();
    let asks_all = checks.check_only || 1 < needs.len() || SURVEYED_BYTES_MIN <= store_bytes;
    let space = FreeSpace::new(needs.len() as u64, store_bytes, asks_all);
    let mut demand = Demand { needs, quota_bytes, replaced: Needs::default(), space };
    let mut all = members(options, asks_all).await;
    // A member that lags may still list a keyspace that was dropped.
    let mut lists =
        all.iter().map(|member| &member.groups).filter(|groups| !groups.is_empty()).peekable();
    if lists.peek().is_some() && lists.all(|groups| groups.iter().any(|it| it.keyspace == name)) {
        if !checks.check_only {
            // The creation reports that the name is taken.
            return Ok(demand.space);
        }
        demand.replaced = use_of(name, options).await?;
    }
    // The space of a keyspace that was just dropped takes a moment to return.
    for reports in 1.. {
        all.iter_mut().for_each(|member| member.groups.retain(|group| group.keyspace != name));
        let shortage = all.iter().find_map(|member| demand.shortage(member));
        match shortage.filter(|_| !checks.skip_space_check) {
            None => break,
            Some(shortage) if reports == REPORTS_MAX || !shortage.may_pass => {
                return Err(failure(format!(
                    "{}, or add --skip-space-check. Nothing was restored",
                    shortage.text
                )));
            }
            Some(_) => sleep(REPORT_DELAY).await,
        }
        all = members(options, asks_all).await;
    }
    if 1 < needs.len() {
        capacity::check_members(&all, needs.len() as u16)?;
    }
    let silent = all.iter().filter(|member| stores_of(member).is_none());
    if let Some(names) = listed(silent.map(|member| member.name.escape_debug().to_string())) {
        warn(&format!(
            "the space for this restore is not checked at members that have not reported theirs: {names}"
        ));
    } else if all.is_empty() && checks.check_only {
        return Err(failure(
            "no member has reported its space; check --endpoints, and run this as root",
        ));
    }
    demand.space.allow(&all);
    Ok(demand.space)
}

/// Refuses to lower the quota of the keyspace `name` to what one of its shards uses, because that would stop its
/// writes. The update itself reports a keyspace whose quota cannot be changed.
pub(in crate::ctl) async fn check_new_quota(
    name: &str,
    quota_bytes: i64,
    options: &CtlOptions,
) -> Result<(), Failure> {
    let quota_bytes = match quota_bytes {
        0 => {
            members(options, false).await.iter().find_map(stores_of).map_or(0, |it| it.quota_bytes)
        }
        own => own.max(0).cast_unsigned(),
    };
    // A keyspace that does not run at this member must still get a larger quota.
    let status = keyspace_status::fetch(&mut AdminClient::connect(options).await?, name).await;
    let limits = status.iter().flatten().flat_map(|shard| &shard.policy).flat_map(|it| &it.limits);
    let lowered = limits.filter(|it| it.limit == QUOTA && (it.max == 0 || quota_bytes < it.max));
    let Some(used_bytes) =
        lowered.map(|it| it.used).max().filter(|it| (1..=*it).contains(&quota_bytes))
    else {
        return Ok(());
    };
    let list = connect(options.clone())?.keyspace_list().await?;
    if !list.body.iter().any(|it| it.name == name && it.kind == KeyspaceKind::Hosted) {
        return Ok(());
    }
    let [used, quota] = [used_bytes, quota_bytes].map(|it| human_size(it.cast_signed()));
    Err(failure(format!(
        "nothing was changed, because a shard of {name} uses {used}, so a quota of {quota} would stop its \
         writes; delete keys and compact first, or stop the writes with --state=read-only"
    )))
}

/// The summaries of all members, or of the one that responds. The creation reports why there are none.
pub(super) async fn members(options: &CtlOptions, asks_all: bool) -> Vec<MemberSummary> {
    let Ok(mut client) = AdminClient::try_connect(options).await else { return Vec::new() };
    let request = SummaryRequest { survey: asks_all };
    match client.call::<SummaryResponse>(Method::KeyspacesSummary, request).await {
        Ok(SummaryResponse { members, omitted_groups: 0 }) => members,
        Ok(_) | Err(_) => Vec::new(),
    }
}

pub(super) fn stores_of(member: &MemberSummary) -> Option<StoreResources> {
    member.resources?.stores
}

async fn use_of(name: &str, options: &CtlOptions) -> Result<Needs, Failure> {
    let shards = keyspace_status::fetch(&mut AdminClient::connect(options).await?, name).await?;
    let limits = shards.iter().flat_map(|shard| &shard.policy).flat_map(|policy| &policy.limits);
    let used = |limit| {
        limits.clone().filter(|it| it.limit == limit && it.user.is_empty()).map(|it| it.used).sum()
    };
    Ok(Needs { store_bytes: used(QUOTA), leases: used(api::policy::Limit::Leases.name()) })
}

struct Shortage {
    /// The resource, the need, what is free, and a remedy.
    text: String,
    may_pass: bool,
}

impl Demand<'_> {
    fn shortage(&self, member: &MemberSummary) -> Option<Shortage> {
        let (stores, who) = (stores_of(member)?, member.name.escape_debug());
        let size = |bytes: u64| human_size(bytes.try_into().unwrap_or(i64::MAX));

        let quota_bytes = match self.quota_bytes {
            0 => stores.quota_bytes,
            own => own.max(0).cast_unsigned(),
        };
        let largest_bytes = self.needs.iter().map(|it| it.store_bytes).max()?;
        if (1..largest_bytes).contains(&quota_bytes) {
            let text = format!(
                "a shard of the backup needs a quota of at least {}, and would have {} at member {who}; give a \
                 larger --quota-backend-bytes",
                size(largest_bytes),
                size(quota_bytes)
            );
            return Some(Shortage { text, may_pass: false });
        }

        let store_bytes: u64 = self.needs.iter().map(|it| it.store_bytes).sum();
        let disk_bytes = store_bytes + self.space.margin_bytes(member)?;
        let free_bytes = stores.free_bytes.saturating_add(self.replaced.store_bytes);
        if free_bytes < disk_bytes {
            let text = format!(
                "the restore needs at least {} of disk space at member {who}, where {} are free; free some \
                 space there",
                size(disk_bytes),
                size(free_bytes)
            );
            return Some(Shortage { text, may_pass: true });
        }

        let leases: u64 = self.needs.iter().map(|it| it.leases).sum();
        let used_bytes =
            stores.records_used_bytes.saturating_sub(self.replaced.leases * LEASE_BYTES);
        let free_bytes = stores.records_limit_bytes.saturating_sub(used_bytes);
        (free_bytes < leases * LEASE_BYTES).then(|| {
            let text = format!(
                "the restore needs {} of memory for {leases} leases at member {who}, where {} are free; raise \
                 --memory-budget-bytes there, choose fewer shards",
                size(leases * LEASE_BYTES),
                size(free_bytes)
            );
            Shortage { text, may_pass: true }
        })
    }
}
