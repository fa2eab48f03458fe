//! The `table` output format of `corestone ctl`, which matches etcdctl 3.7.1.
//!
//! The default format, `simple`, prints the same rows, separated by commas.

use std::io::{self, Write};

use corestone_client::ClusterMember;

use super::printable::{EndpointStatus, Printable};
use super::size::human_size;

pub(super) fn show(out: &mut Vec<u8>, printable: &Printable<'_>) -> io::Result<()> {
    match printable {
        Printable::Members(members) => {
            let rows: Vec<_> = members.iter().map(|member| member_row(member).to_vec()).collect();
            draw(out, &MEMBER_COLUMNS, &rows)
        }
        Printable::Statuses(statuses) => {
            let row = |one| status_row(one).to_vec();
            draw(out, &STATUS_COLUMNS, &statuses.iter().map(row).collect::<Vec<_>>())
        }
        Printable::Healths(healths) => {
            let rows = healths.iter().map(|health| {
                let is_healthy = health.is_healthy().to_string();
                let took = format!("{:?}", health.took);
                vec![health.endpoint.clone(), is_healthy, took, health.error.clone()]
            });
            draw(out, &HEALTH_COLUMNS, &rows.collect::<Vec<_>>())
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
pub(super) fn status_row(one: &EndpointStatus) -> [String; 19] {
    let EndpointStatus { endpoint, shard, header, status, versions } = one;
    let (size, in_use) = (status.db_size_bytes, status.db_size_in_use_bytes);
    let not_in_use_percent = if size <= 0 { 0 } else { 100 - in_use.saturating_mul(100) / size };
    let quota = match status.db_size_quota_bytes {
        quota if 0 < quota => human_size(quota),
        _ => String::new(),
    };
    [
        shard.map_or_else(|| endpoint.clone(), |shard| format!("{endpoint} shard {shard}")),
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
        // The two downgrade columns; corestone has no downgrades.
        String::new(),
        false.to_string(),
        versions.release.clone(),
        versions.cluster_version.to_string(),
        versions.cluster_version_max.to_string(),
    ]
}

/// Draws a table with centred headings and right-aligned cells.
pub(crate) fn draw(out: &mut Vec<u8>, columns: &[&str], rows: &[Vec<String>]) -> io::Result<()> {
    let size = |text: &str| text.chars().count();
    let widths: Vec<usize> = (0..columns.len())
        .map(|slot| {
            let cells = rows.iter().map(|row| size(&row[slot]));
            cells.chain([size(columns[slot])]).max().unwrap_or(0)
        })
        .collect();
    let rule = |out: &mut Vec<u8>, [left, middle, right]: [&str; 3]| {
        let lines: Vec<String> = widths.iter().map(|width| "─".repeat(width + 2)).collect();
        writeln!(out, "{left}{}{right}", lines.join(middle))
    };
    rule(out, ["┌", "┬", "┐"])?;
    let names = columns.iter().zip(&widths).map(|(name, width)| format!(" {name:^width$} "));
    writeln!(out, "│{}│", names.collect::<Vec<_>>().join("│"))?;
    rule(out, ["├", "┼", "┤"])?;
    for row in rows {
        let cells = row.iter().zip(&widths).map(|(cell, width)| format!(" {cell:>width$} "));
        writeln!(out, "│{}│", cells.collect::<Vec<_>>().join("│"))?;
    }
    rule(out, ["└", "┴", "┘"])
}

const MEMBER_COLUMNS: [&str; 6] =
    ["ID", "STATUS", "NAME", "PEER ADDRS", "CLIENT ADDRS", "IS LEARNER"];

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
