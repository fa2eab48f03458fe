//! The `table` output format of `corestone ctl`, which matches etcdctl 3.7.1.
//!
//! The default format, `simple`, prints the same rows, separated by commas.

use std::io;

use corestone_client::ClusterMember;

use super::printable::{EndpointHash, EndpointStatus, Printable};
use super::program::Program;
use crate::common::size::human_size;
use crate::common::table::draw_table;

pub(super) fn show(
    out: &mut Vec<u8>,
    printable: &Printable<'_>,
    program: Program,
) -> io::Result<()> {
    match printable {
        Printable::Members(members) => {
            let rows: Vec<_> = members.iter().map(|member| member_row(member).to_vec()).collect();
            draw_table(out, &MEMBER_COLUMNS, &rows)
        }
        Printable::Statuses(statuses) => {
            let mut rows: Vec<_> = statuses.iter().map(status_row).collect();
            let width = match program {
                Program::Ctl => rows.iter().map(Vec::len).max().unwrap_or(STATUS_COLUMNS.len()),
                Program::Etcdctl => ETCDCTL_STATUS_COLUMNS,
            };
            rows.iter_mut().for_each(|row| row.resize(width, String::new()));
            draw_table(out, &STATUS_COLUMNS[..width], &rows)
        }
        Printable::Hashes(hashes) => {
            draw_table(out, &HASH_COLUMNS, &hashes.iter().map(hash_row).collect::<Vec<_>>())
        }
        Printable::Healths(healths) => {
            let rows = healths.iter().map(|health| {
                let is_healthy = health.is_healthy().to_string();
                let took = format!("{:?}", health.took);
                vec![health.endpoint.clone(), is_healthy, took, health.error.trim().to_owned()]
            });
            draw_table(out, &HEALTH_COLUMNS, &rows.collect::<Vec<_>>())
        }
        _ => unreachable!("check_format refuses this format for the command"),
    }
}

/// Returns a member's value for each column.
pub(super) fn member_row(member: &ClusterMember) -> [String; 6] {
    let status = if member.name.is_empty() { "unstarted" } else { "started" };
    [
        format!("{:x}", member.id),
        status.to_owned(),
        member.name.clone(),
        member.peer_urls.join(","),
        member.client_urls.join(","),
        member.is_learner.to_string(),
    ]
}

/// Returns an endpoint status's value for each column.
pub(super) fn status_row(one: &EndpointStatus) -> Vec<String> {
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

pub(super) fn hash_row(one: &EndpointHash) -> Vec<String> {
    vec![place(&one.endpoint, one.shard), one.hash.to_string(), one.hash_revision.to_string()]
}

fn place(endpoint: &str, shard: Option<u16>) -> String {
    shard.map_or_else(|| endpoint.to_owned(), |shard| format!("{endpoint} shard {shard}"))
}

const MEMBER_COLUMNS: [&str; 6] =
    ["ID", "STATUS", "NAME", "PEER ADDRS", "CLIENT ADDRS", "IS LEARNER"];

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
