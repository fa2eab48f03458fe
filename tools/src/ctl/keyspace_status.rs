//! `corestone ctl keyspace status`, which shows a keyspace's cores, and its limits beside their use, at one
//! member.

use std::collections::BTreeMap;

use net::etcd::method::Method;
use net::etcd::proto::corestonepb::keyspace_status_response::RootPassword;
use net::etcd::proto::corestonepb::{CoreStatus, KeyspaceStatusRequest, KeyspaceStatusResponse};
use serde::Serialize;

use super::admin::client::AdminClient;
use super::output::Text;
use super::printer::Format::{Json, Simple, Table};
use super::printer::{Output, Printer};
use crate::common::failure::{EXIT_ERROR, Failure};
use crate::common::terminal::note;

const COLUMNS: [&str; 6] = ["SHARD", "USER", "LIMIT", "USED", "MAX", "EXCEEDED"];

#[derive(Serialize)]
pub(super) struct Report {
    name: String,
    state: &'static str,
    limit_mode: &'static str,
    require_auth: bool,
    open: bool,
    auth_enabled: bool,
    root_password: String,
    limits: Vec<Row>,
    cores: Vec<Core>,
}

#[derive(Serialize)]
struct Core {
    core: u32,
    busy_percent: u32,
    shards: Vec<usize>,
}

#[derive(Serialize)]
struct Row {
    shard: usize,
    user: Option<String>,
    limit: String,
    used: Option<u64>,
    max: Option<u64>,
    exceeded: Option<u64>,
}

/// The status of each shard. There is at least one.
pub(super) async fn fetch(
    client: &mut AdminClient,
    name: &str,
) -> Result<Vec<KeyspaceStatusResponse>, Failure> {
    let mut all: Vec<KeyspaceStatusResponse> = Vec::new();
    while all.first().is_none_or(|first| all.len() < first.shards as usize) {
        let request = KeyspaceStatusRequest { name: name.to_owned(), shard: all.len() as u32 };
        all.push(client.call(Method::KeyspacesStatus, request).await?);
    }
    Ok(all)
}

/// Fails unless the keyspace is marked open. A member of release 0.2.4 ignores a request for that.
pub(super) fn check_mark(shards: &[KeyspaceStatusResponse]) -> Result<(), Failure> {
    let why = "the member has ignored --open; upgrade every member, run `corestone ctl cluster upgrade`, \
               and then `keyspace update --open`";
    let is_open = shards[0].policy.as_ref().is_some_and(|policy| policy.is_open);
    if is_open { Ok(()) } else { Err(Failure::new(EXIT_ERROR, why)) }
}

pub(super) fn show(
    name: &str,
    shards: Vec<KeyspaceStatusResponse>,
    printer: &Printer<Report>,
) -> Result<(), Failure> {
    if shards.iter().any(|shard| shard.root_password() == RootPassword::Copied) {
        note(&format!(
            "the keyspace and its backups hold the hash of the cluster's root password; run \
             `corestone ctl keyspace reset-root {name}`, and change the cluster's password"
        ));
    }
    printer.show(&Report::of(name, shards))
}

pub(super) const OUTPUT: &Output<Report> = &[
    (Simple, |out, report| {
        show_settings(out, report);
        out.line(COLUMNS.join(", "));
        out.rows(report.limits.iter().map(Row::cells));
    }),
    (Table, |out, report| {
        show_settings(out, report);
        out.table(&COLUMNS, report.limits.iter().map(Row::cells));
    }),
    (Json, Text::json),
];

fn show_settings(out: &mut Text, report: &Report) {
    let Report { state, limit_mode, root_password, .. } = report;
    let auth = if report.auth_enabled { "on" } else { "off" };
    let rule = match (report.require_auth, report.open) {
        (true, _) => " (required)",
        (false, true) => " (marked open)",
        (false, false) => "",
    };
    out.line(format!(
        "State: {state}\nLimit mode: {limit_mode}\nAuthentication: {auth}{rule}\n\
         Root password: {root_password}"
    ));
    for Core { core, busy_percent, shards } in &report.cores {
        let noun = if shards.len() == 1 { "shard" } else { "shards" };
        let shards = Vec::from_iter(shards.iter().map(usize::to_string)).join(" ");
        out.line(format!("Core {core}: {busy_percent}% busy ({noun} {shards})"));
    }
}

impl Report {
    /// Where shards differ in their authentication, this has the weakest.
    fn of(name: &str, shards: Vec<KeyspaceStatusResponse>) -> Report {
        let policy = shards[0].policy.clone().unwrap_or_default();
        let root_password = shards.iter().map(|it| it.root_password()).max().unwrap_or_default();
        let auth_enabled = shards.iter().all(|shard| shard.is_auth_enabled);
        let mut cores = BTreeMap::new();
        for (shard, status) in shards.iter().enumerate() {
            let Some(CoreStatus { number: core, busy_percent }) = status.core else { continue };
            let new = Core { core, busy_percent, shards: Vec::new() };
            cores.entry(core).or_insert(new).shards.push(shard);
        }
        let rows = shards.into_iter().enumerate().flat_map(|(shard, status)| {
            status.policy.unwrap_or_default().limits.into_iter().map(move |it| Row {
                shard,
                used: it.is_measured.then_some(it.used),
                max: (0 < it.max).then_some(it.max),
                exceeded: (0 < it.exceeded).then_some(it.exceeded),
                user: (!it.user.is_empty()).then_some(it.user),
                limit: it.limit,
            })
        });
        Report {
            name: name.to_owned(),
            state: if policy.is_read_only { "read-only" } else { "serving" },
            limit_mode: if policy.only_warns { "warn" } else { "enforce" },
            require_auth: policy.requires_auth,
            open: policy.is_open,
            auth_enabled,
            root_password: root_password.as_str_name().to_ascii_lowercase(),
            limits: rows.collect(),
            cores: cores.into_values().collect(),
        }
    }
}

impl Row {
    fn cells(&self) -> Vec<String> {
        let names = [self.user.as_deref().unwrap_or("-"), &self.limit];
        let names = names.map(|name| name.escape_debug().to_string());
        let numbers = [self.used, self.max, self.exceeded];
        let numbers = numbers.map(|number| number.map_or("-".to_owned(), |it| it.to_string()));
        std::iter::once(self.shard.to_string()).chain(names).chain(numbers).collect()
    }
}
