//! The output of the `endpoint` commands, and of `cluster upgrade`.

use std::time::Duration;

use corestone_client::{MemberStatus, ResponseHeader, Versions};
use net::etcd::proto::etcdserverpb::DowngradeInfo;
use serde::Serialize;

use super::Text;
use crate::common::size::human_size;
use crate::ctl::json;
use crate::ctl::printer::Format::{Fields, Json, Simple, Table};
use crate::ctl::printer::Output;
use crate::ctl::program::Program;

/// The status that one endpoint reported.
#[derive(Debug)]
pub(in crate::ctl) struct EndpointStatus {
    pub endpoint: String,
    /// Set if the keyspace is sharded.
    pub shard: Option<u16>,
    pub header: ResponseHeader,
    pub status: MemberStatus,
    /// `None` from an etcd that is too old to report it.
    pub downgrade: Option<DowngradeInfo>,
    /// `None` if only etcdctl's fields are printed.
    pub versions: Option<Versions>,
}

/// The hash of one endpoint's keys and history.
#[derive(Debug)]
pub(in crate::ctl) struct EndpointHash {
    pub endpoint: String,
    /// Set if the keyspace is sharded.
    pub shard: Option<u16>,
    pub header: ResponseHeader,
    pub hash: u32,
    pub compact_revision: i64,
    pub hash_revision: i64,
}

/// The result of one endpoint's health check.
#[derive(Debug)]
pub(in crate::ctl) struct EndpointHealth {
    pub endpoint: String,
    pub took: Duration,
    /// Why the check failed; empty if it succeeded.
    pub error: String,
}

impl EndpointHealth {
    pub fn is_healthy(&self) -> bool {
        self.error.is_empty()
    }
}

pub(in crate::ctl) const STATUSES: &Output<[EndpointStatus]> = &[
    (Simple, |out, all| out.rows(all.iter().map(status_row))),
    (Json, |out, all| json_list(out, all.iter().map(json::Endpoint::of).collect())),
    (Fields, |out, all| all.iter().for_each(|one| status_fields(out, one))),
    (Table, |out, statuses| {
        let mut rows: Vec<_> = statuses.iter().map(status_row).collect();
        let width = match out.style.program {
            Program::Ctl => rows.iter().map(Vec::len).max().unwrap_or(STATUS_COLUMNS.len()),
            Program::Etcdctl => ETCDCTL_STATUS_COLUMNS,
        };
        rows.iter_mut().for_each(|row| row.resize(width, String::new()));
        out.table(&STATUS_COLUMNS[..width], rows);
    }),
];

pub(in crate::ctl) const HASHES: &Output<[EndpointHash]> = &[
    (Simple, |out, all| out.rows(all.iter().map(hash_row))),
    (Table, |out, all| out.table(&HASH_COLUMNS, all.iter().map(hash_row))),
    (Json, |out, all| json_list(out, all.iter().map(json::HashedEndpoint::of).collect())),
    (Fields, |out, all| {
        for one in all {
            out.fields_of(one.header, true);
            out.quoted("Endpoint", &one.endpoint);
            out.field("Hash", one.hash);
            out.field("HashRevision", one.hash_revision);
            one.shard.iter().for_each(|shard| out.field("Shard", shard));
            out.line("");
        }
    }),
];

pub(in crate::ctl) const HEALTHS: &Output<[EndpointHealth]> = &[
    // Unhealthy endpoints are reported on standard error.
    (Simple, |out, all| {
        for EndpointHealth { endpoint, took, .. } in all.iter().filter(|it| it.is_healthy()) {
            out.line(format!(
                "{endpoint} is healthy: successfully committed proposal: took = {took:?}"
            ));
        }
    }),
    (Table, |out, all| out.table(&HEALTH_COLUMNS, all.iter().map(health_row))),
    (Json, |out, all| out.json(&Vec::from_iter(all.iter().map(json::Health::of)))),
    (Fields, |out, all| {
        for health in all {
            out.quoted("Endpoint", &health.endpoint);
            out.field("Health", health.is_healthy());
            out.field("Took", format_args!("{:?}", health.took));
            out.field("Error", &health.error);
            out.line("");
        }
    }),
];

pub(in crate::ctl) const UPGRADE: &Output<Versions> = &[
    (Simple, |out, versions| {
        let (cluster_id, version) = (out.header.cluster_id, versions.cluster_version);
        out.line(format!("Cluster {cluster_id:x} is at cluster version {version}"));
    }),
    (Json, |out, versions| {
        out.json_header();
        out.json_member("corestone", json::Versions::of(versions));
    }),
    (Fields, |out, versions| {
        out.fields_of(out.header, false);
        version_fields(out, versions);
    }),
];

/// etcdctl prints an empty list as `null`.
fn json_list(out: &mut Text, list: Vec<impl Serialize>) {
    out.json(&(!list.is_empty()).then_some(list));
}

fn status_fields(out: &mut Text, one: &EndpointStatus) {
    out.fields_of(one.header, true);
    let EndpointStatus { endpoint, status, .. } = one;
    let downgrade = one.downgrade.clone().unwrap_or_default();
    out.quoted("Version", &status.version);
    out.quoted("StorageVersion", &status.storage_version);
    out.field("DBSize", status.db_size_bytes);
    out.field("DBSizeInUse", status.db_size_in_use_bytes);
    out.field("DBSizeQuota", status.db_size_quota_bytes);
    match out.style.program {
        Program::Ctl => out.id("Leader", status.leader),
        Program::Etcdctl => out.field("Leader", status.leader),
    }
    out.field("IsLearner", status.is_learner);
    out.field("RaftIndex", status.raft_index);
    out.field("RaftAppliedIndex", status.raft_applied_index);
    out.field("Errors", format_args!("[{}]", status.errors.join(" ")));
    out.quoted("Endpoint", endpoint);
    out.quoted("DowngradeTargetVersion", &downgrade.target_version);
    out.field("DowngradeEnabled", downgrade.enabled);
    one.shard.iter().for_each(|shard| out.field("Shard", shard));
    one.versions.iter().for_each(|versions| version_fields(out, versions));
    out.line("");
}

fn version_fields(out: &mut Text, versions: &Versions) {
    out.quoted("Release", &versions.release);
    out.field("ClusterVersion", versions.cluster_version);
    out.field("ClusterVersionMax", versions.cluster_version_max);
}

fn health_row(health: &EndpointHealth) -> Vec<String> {
    let (is_healthy, took) = (health.is_healthy().to_string(), format!("{:?}", health.took));
    vec![health.endpoint.clone(), is_healthy, took, health.error.trim().to_owned()]
}

fn status_row(one: &EndpointStatus) -> Vec<String> {
    let EndpointStatus { endpoint, shard, header, status, downgrade, versions } = one;
    let downgrade = downgrade.clone().unwrap_or_default();
    let (size, in_use) = (status.db_size_bytes, status.db_size_in_use_bytes);
    let not_in_use_percent = if size <= 0 { 0 } else { 100 - in_use.saturating_mul(100) / size };
    let quota = match status.db_size_quota_bytes {
        quota if 0 < quota => human_size(quota),
        _ if versions.is_some() => String::new(),
        0 => human_size(0),
        // etcdctl prints a negative quota as an unsigned number.
        _ => "18 EB".to_owned(),
    };
    let mut row = vec![
        place(endpoint, *shard),
        format!("{:x}", header.member_id),
        status.version.clone(),
        status.storage_version.clone(),
        human_size(size),
        human_size(in_use),
        format!("{not_in_use_percent}%"),
        quota,
        (status.leader == header.member_id).to_string(),
        status.is_learner.to_string(),
        header.raft_term.to_string(),
        status.raft_index.to_string(),
        status.raft_applied_index.to_string(),
        status.errors.join(", "),
        downgrade.target_version,
        downgrade.enabled.to_string(),
    ];
    if let Some(versions) = versions {
        row.push(versions.release.clone());
        row.extend(
            [versions.cluster_version, versions.cluster_version_max].map(|it| it.to_string()),
        );
    }
    row
}

fn hash_row(one: &EndpointHash) -> Vec<String> {
    vec![place(&one.endpoint, one.shard), one.hash.to_string(), one.hash_revision.to_string()]
}

fn place(endpoint: &str, shard: Option<u16>) -> String {
    shard.map_or_else(|| endpoint.to_owned(), |shard| format!("{endpoint} shard {shard}"))
}

const ETCDCTL_STATUS_COLUMNS: usize = 16;
const STATUS_COLUMNS: [&str; 19] = [
    "ENDPOINT",
    "ID",
    "VERSION",
    "STORAGE VERSION",
    "DB SIZE",
    "IN USE",
    "PERCENTAGE NOT IN USE",
    "QUOTA",
    "IS LEADER",
    "IS LEARNER",
    "RAFT TERM",
    "RAFT INDEX",
    "RAFT APPLIED INDEX",
    "ERRORS",
    "DOWNGRADE TARGET VERSION",
    "DOWNGRADE ENABLED",
    "RELEASE",
    "CLUSTER VERSION",
    "CLUSTER VERSION MAX",
];

const HEALTH_COLUMNS: [&str; 4] = ["ENDPOINT", "HEALTH", "TOOK", "ERROR"];

const HASH_COLUMNS: [&str; 3] = ["ENDPOINT", "HASH", "HASH REVISION"];
