//! The `corestone ctl usage` command, which shows the keys, live bytes and history bytes by prefix. For
//! a sharded keyspace it adds up the shards' results.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::time::Duration;

use bytes::Bytes;
use clap::{Args, value_parser};
use member::base::safe_text::{add_bytes, ascii_json, escaped};
use net::etcd::method::Method;
use net::etcd::proto::corestonepb::{KeyUsage, PrefixUsage, UsageRequest, UsageResponse};
use serde_json::{Value, json};

use super::columns::{align, share};
use super::others::note_left_out;
use super::shards::{Shards, in_shard};
use super::usage_summaries::Summaries;
use crate::common::failure::Failure;
use crate::common::size::human_size;
use crate::ctl::invocation::Invocation;
use crate::ctl::printer::Format::{Json, Simple};
use crate::ctl::printer::Output;

/// The most prefixes that a member lists.
const PREFIXES_MAX: u32 = 1_000;

#[derive(Clone, Debug, Args)]
pub(in crate::ctl) struct UsageArguments {
    /// Measure only the keys that begin with this
    prefix: Option<OsString>,
    /// The levels of prefixes to show below PREFIX
    #[arg(long, default_value_t = 2, value_parser = value_parser!(u32).range(..=16))]
    depth: u32,
    /// The byte that ends a level; a level is never empty, so the first level of /a/b is /a/
    #[arg(long, default_value = "/")]
    separator: OsString,
    /// The most prefixes to show; the largest are chosen
    #[arg(long, default_value_t = 30, value_parser = value_parser!(u32).range(1..=1_000))]
    limit: u32,
    /// The number of largest keys, and of most rewritten keys, to show
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u32).range(1..=100))]
    keys: u32,
    /// Read consistency: l (linearizable) or s (serializable, which needs no leader)
    #[arg(long, default_value = "l", value_parser = ["l", "s"])]
    consistency: String,
    /// Describe the values of the largest and the most rewritten keys, as `get --summary` does
    #[arg(long)]
    summary: bool,
}

pub(super) async fn run(arguments: UsageArguments, ctl: &Invocation) -> Result<(), Failure> {
    let mut parts = Vec::new();
    let output: &Output<Report<'_>> = &[
        (Simple, |out, report| out.line(report.lines().join("\n"))),
        (Json, |out, report| out.line(ascii_json(&report.json()))),
    ];
    let (options, printer) = &ctl.start(output).await?;
    let mut shards = Shards::connect(options).await?;
    let request = UsageRequest {
        prefix: arguments.prefix.unwrap_or_default().into_vec().into(),
        depth: arguments.depth,
        separator: arguments.separator.into_vec().into(),
        // A prefix that is large in sum may be small in one shard.
        prefix_limit: if shards.clients.len() == 1 { arguments.limit } else { PREFIXES_MAX },
        key_limit: arguments.keys,
        serializable: arguments.consistency == "s",
    };
    for (shard, client) in &mut shards.clients {
        client.set_request_timeout(ctl.arguments.command_timeout.unwrap_or(Duration::MAX));
        let part = client.call(Method::Usage, request.clone()).await;
        parts.push(part.map_err(|failure| in_shard(*shard, failure))?);
    }
    let mut report = Report::of(&request, &parts, arguments.limit as usize);
    let mut outcome = Ok(());
    if arguments.summary {
        let keys = [&report.largest_keys[..], &report.rewritten_keys].concat();
        let summaries = report.summaries.insert(Summaries::default());
        // The measurement may have taken minutes, so it is printed even if this fails.
        outcome = summaries.read(&mut shards, &request, &parts, &keys).await;
    }
    printer.show(&report).and(outcome)?;
    note_left_out(options, "only the default keyspace was measured").await;
    Ok(())
}

struct Report<'a> {
    /// One for each shard.
    parts: &'a [UsageResponse],
    total: PrefixUsage,
    /// Each prefix is followed by those below it, largest first.
    prefixes: Vec<PrefixUsage>,
    omitted_prefixes: i64,
    largest_keys: Vec<&'a KeyUsage>,
    rewritten_keys: Vec<&'a KeyUsage>,
    summaries: Option<Summaries>,
}

impl Report<'_> {
    fn of<'a>(request: &UsageRequest, parts: &'a [UsageResponse], limit: usize) -> Report<'a> {
        let mut total = PrefixUsage { prefix: request.prefix.clone(), ..PrefixUsage::default() };
        parts.iter().flat_map(|part| &part.total).for_each(|part| add(&mut total, part));
        let mut sums: BTreeMap<&Bytes, PrefixUsage> = BTreeMap::new();
        for part in parts.iter().flat_map(|part| &part.prefixes) {
            sums.entry(&part.prefix)
                .and_modify(|sum| add(sum, part))
                .or_insert_with(|| part.clone());
        }
        let mut ranked: Vec<_> = sums.into_values().collect();
        ranked.sort_by_key(|it| (Reverse(all_bytes(it)), it.depth));
        let omitted_by_members = parts.iter().map(|part| part.omitted_prefixes).max().unwrap_or(0);
        let omitted_prefixes = ranked.len().saturating_sub(limit) as i64 + omitted_by_members;
        ranked.truncate(limit);
        let mut prefixes = Vec::new();
        add_children(&total, &ranked, &mut prefixes);

        let best = |list: fn(&UsageResponse) -> &Vec<KeyUsage>,
                    rank: fn(&KeyUsage) -> (i64, i64)| {
            let mut keys: Vec<_> = parts.iter().flat_map(list).collect();
            keys.sort_by_key(|key| (Reverse(rank(key)), key.key.clone()));
            keys.truncate(request.key_limit as usize);
            keys
        };
        let largest_keys = best(|part| &part.largest_keys, |key| (key.live_bytes, 0));
        let rewritten_keys =
            best(|part| &part.rewritten_keys, |key| (key.old_versions, key.version));
        Report {
            parts,
            total,
            prefixes,
            omitted_prefixes,
            largest_keys,
            rewritten_keys,
            summaries: None,
        }
    }

    fn is_restricted(&self) -> bool {
        self.parts.iter().any(|part| part.is_restricted)
    }

    /// Whether a listed prefix may lack the keys of a shard that did not list it.
    fn is_partial(&self) -> bool {
        1 < self.parts.len() && self.parts.iter().any(|part| 0 < part.omitted_prefixes)
    }

    fn lines(&self) -> Vec<String> {
        let row = |it: &PrefixUsage| {
            let name = if it.prefix.is_empty() { "(all keys)".into() } else { escaped(&it.prefix) };
            [
                share(all_bytes(it), all_bytes(&self.total)),
                it.keys.to_string(),
                human_size(it.live_bytes),
                human_size(it.history_bytes),
                it.old_versions.to_string(),
                "  ".repeat(it.depth as usize) + &name,
            ]
        };
        let rows = std::iter::once(&self.total).chain(&self.prefixes).map(row).collect();
        let mut lines = align(["SHARE", "KEYS", "LIVE", "HISTORY", "OLD VERSIONS", "PREFIX"], rows);
        let key_row = |it: &&KeyUsage| {
            let more = if it.is_truncated { "..." } else { "" };
            let (version, old_versions) = (it.version.to_string(), it.old_versions.to_string());
            let (live, history) = (human_size(it.live_bytes), human_size(it.history_bytes));
            [String::new(), version, live, history, old_versions, escaped(&it.key) + more]
        };
        for (title, keys) in
            [("LARGEST KEYS", &self.largest_keys), ("MOST REWRITTEN KEYS", &self.rewritten_keys)]
        {
            if !keys.is_empty() {
                let headings = ["", "VERSION", "LIVE", "HISTORY", "OLD VERSIONS", title];
                lines.push(String::new());
                let mut rows = align(headings, keys.iter().map(key_row).collect());
                let indent = " ".repeat(rows[0].len() - title.len());
                for (row, key) in rows[1..].iter_mut().zip(keys) {
                    let summary = self.summaries.iter().flat_map(|it| it.lines(key));
                    row.extend(summary.map(|line| format!("\n{indent}  {line}")));
                }
                lines.extend(rows);
            }
        }
        lines.push(String::new());
        lines.extend(self.notes());
        lines
    }

    fn notes(&self) -> impl Iterator<Item = String> {
        let measured = match self.parts {
            [UsageResponse { revision, compact_revision: 0, .. }] => {
                format!("Measured at revision {revision}. The history has never been compacted.")
            }
            [UsageResponse { revision, compact_revision, .. }] => format!(
                "Measured at revision {revision}, with the history since {compact_revision}."
            ),
            parts => format!("The sums of {} shards, each at its own revision.", parts.len()),
        };
        let omitted = self.omitted_prefixes;
        let partial = "Some shards have too many prefixes to list, so the numbers of a prefix may \
                       be too low; give a longer PREFIX or a smaller --depth.";
        [
            Some(measured),
            (0 < omitted).then(|| format!("Smaller prefixes left out: {omitted}. See --limit.")),
            self.is_partial().then(|| partial.to_owned()),
            self.is_restricted().then(|| "Only the keys that you may read are counted.".to_owned()),
        ]
        .into_iter()
        .flatten()
    }

    fn json(&self) -> Value {
        let named = |mut value: Value, name, bytes: &[u8]| {
            add_bytes(value.as_object_mut().expect("it is an object"), name, bytes);
            value
        };
        let prefix = |it: &PrefixUsage| {
            let numbers = json!({
                "depth": it.depth,
                "keys": it.keys,
                "live_bytes": it.live_bytes,
                "old_versions": it.old_versions,
                "history_bytes": it.history_bytes,
            });
            named(numbers, "prefix", &it.prefix)
        };
        let key = |it: &&KeyUsage| {
            let mut numbers = json!({
                "is_truncated": it.is_truncated,
                "live_bytes": it.live_bytes,
                "old_versions": it.old_versions,
                "history_bytes": it.history_bytes,
                "version": it.version,
            });
            if let Some(summaries) = &self.summaries {
                numbers["summary"] = summaries.json(it);
            }
            named(numbers, "key", &it.key)
        };
        let shard = |it: &UsageResponse| json!({"revision": it.revision, "compact_revision": it.compact_revision});
        json!({
            "shards": Value::from_iter(self.parts.iter().map(shard)),
            "total": prefix(&self.total),
            "prefixes": Value::from_iter(self.prefixes.iter().map(prefix)),
            "omitted_prefixes": self.omitted_prefixes,
            "largest_keys": Value::from_iter(self.largest_keys.iter().map(key)),
            "rewritten_keys": Value::from_iter(self.rewritten_keys.iter().map(key)),
            "is_restricted": self.is_restricted(),
            "is_partial": self.is_partial(),
        })
    }
}

fn add_children(parent: &PrefixUsage, ranked: &[PrefixUsage], out: &mut Vec<PrefixUsage>) {
    for child in ranked {
        if child.depth == parent.depth + 1 && child.prefix.starts_with(&parent.prefix) {
            out.push(child.clone());
            add_children(child, ranked, out);
        }
    }
}

fn add(sum: &mut PrefixUsage, part: &PrefixUsage) {
    sum.keys += part.keys;
    sum.live_bytes += part.live_bytes;
    sum.old_versions += part.old_versions;
    sum.history_bytes += part.history_bytes;
}

fn all_bytes(usage: &PrefixUsage) -> i64 {
    usage.live_bytes + usage.history_bytes
}
