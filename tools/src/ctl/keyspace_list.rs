//! `corestone ctl keyspace list`, which shows each keyspace's settings and its authentication.

use corestone_client::{KeyspaceInfo, KeyspaceKind, Retention};
use member::config::duration;
use net::etcd::method::Method;
use net::etcd::proto::corestonepb::group_summary::{Protection, Rule};
use net::etcd::proto::corestonepb::{GroupSummary, SummaryRequest, SummaryResponse};
use serde::Serialize;

use super::admin::client::AdminClient;
use super::admin::others::warn_of_trouble;
use super::connection::connect;
use super::json;
use super::options::CtlOptions;
use super::printer::Format::{Json, Simple, Table};
use super::printer::{Output, Printer};
use crate::common::failure::Failure;
use crate::common::size::human_size;

pub(super) struct Listed {
    info: KeyspaceInfo,
    /// Whether every shard has authentication on, unless the member cannot say.
    auth_enabled: Option<bool>,
    is_open: bool,
}

pub(super) async fn run(
    options: &CtlOptions,
    printer: &Printer<Vec<Listed>>,
) -> Result<(), Failure> {
    let list = connect(options.clone())?.keyspace_list().await?;
    let (mut client, mut groups) = (AdminClient::try_connect(options).await.ok(), Vec::new());
    let request = SummaryRequest { survey: false };
    if let Some(client) = &mut client
        && let Ok(SummaryResponse { members, .. }) =
            client.call(Method::KeyspacesSummary, request).await
    {
        groups.extend(members.into_iter().flat_map(|member| member.groups));
    }
    let all = list.body.into_iter().map(|info| Listed::of(info, &groups));
    printer.show_at(list.header, &all.collect(), None)?;
    if let Some(client) = &mut client {
        warn_of_trouble(client, options).await;
    }
    Ok(())
}

impl Listed {
    fn of(info: KeyspaceInfo, groups: &[GroupSummary]) -> Listed {
        let shards = groups.iter().filter(|group| group.keyspace == info.name);
        let weakest = shards.clone().map(GroupSummary::protection).min().unwrap_or_default();
        Listed {
            auth_enabled: (weakest != Protection::Unknown).then_some(weakest != Protection::Off),
            is_open: shards.clone().any(|shard| shard.rule() == Rule::Open),
            info,
        }
    }
}

pub(super) const OUTPUT: &Output<Vec<Listed>> = &[
    (Simple, |out, all| out.rows(all.iter().map(row))),
    (Table, |out, all| out.table(&COLUMNS, all.iter().map(row))),
    (Json, |out, all| {
        out.json_header();
        out.json_member("keyspaces", Vec::from_iter(all.iter().map(JsonKeyspace::of)));
    }),
];

const COLUMNS: [&str; 6] =
    ["NAME", "SHARDS", "QUOTA PER SHARD", "RETENTION", "CREATED", "AUTHENTICATION"];

fn row(listed: &Listed) -> Vec<String> {
    let KeyspaceInfo { name, kind, options, .. } = &listed.info;
    let quota = match options.quota_bytes {
        0 => "inherited".to_owned(),
        ..0 => "unlimited".to_owned(),
        bytes => human_size(bytes),
    };
    let retention = match options.retention {
        Retention::Inherited => "inherited".to_owned(),
        Retention::Unlimited => "unlimited".to_owned(),
        Retention::Seconds(seconds) => duration::format_us(seconds.saturating_mul(1_000_000)),
        Retention::Revisions(revisions) => format!("{revisions} revisions"),
    };
    let created = match kind {
        KeyspaceKind::Default | KeyspaceKind::Fixed => "at bootstrap",
        KeyspaceKind::Hosted if options.is_restored => "from a backup",
        KeyspaceKind::Hosted => "at run time",
    };
    let auth = listed.auth_enabled.map_or("unknown", |is_on| if is_on { "on" } else { "off" });
    let auth = format!("{auth}{}", if listed.is_open { " (marked open)" } else { "" });
    let name = name.escape_debug().to_string();
    vec![name, options.shards.to_string(), quota, retention, created.to_owned(), auth]
}

/// A keyspace with the flags that would create it. A setting that it inherits is left out.
#[derive(Serialize)]
struct JsonKeyspace<'a> {
    name: &'a str,
    id: u64,
    droppable: bool,
    shards: u16,
    #[serde(skip_serializing_if = "json::is_zero")]
    quota_backend_bytes: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    auto_compaction_mode: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    auto_compaction_retention: Option<String>,
    restored: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    auth_enabled: Option<bool>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    open: bool,
}

impl<'a> JsonKeyspace<'a> {
    fn of(listed: &'a Listed) -> JsonKeyspace<'a> {
        let KeyspaceInfo { name, id, kind, options } = &listed.info;
        let (auto_compaction_mode, auto_compaction_retention) = match options.retention {
            Retention::Inherited => None,
            Retention::Unlimited => Some(("periodic", "0".to_owned())),
            Retention::Seconds(seconds) => Some(("periodic", format!("{seconds}s"))),
            Retention::Revisions(revisions) => Some(("revision", revisions.to_string())),
        }
        .unzip();
        JsonKeyspace {
            name,
            id: *id,
            droppable: *kind == KeyspaceKind::Hosted,
            shards: options.shards,
            quota_backend_bytes: options.quota_bytes,
            auto_compaction_mode,
            auto_compaction_retention,
            restored: options.is_restored,
            auth_enabled: listed.auth_enabled,
            open: listed.is_open,
        }
    }
}
