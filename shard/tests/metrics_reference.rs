//! Generates docs/reference/metrics.md from the text that `/metrics` serves, and checks that the page is
//! current. With `UPDATE=1` the test rewrites the page.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::sync::Arc;

use api::AlarmType;
use api::keyspace::{KeyspaceOptions, KeyspaceRecord};
use engine::command::Operation;
use shard::config::HostedShard;
use shard::input::CoreId;
use shard::method_labels;
use shard::metrics::checkup::{CertificateLabels, Expiry, Readings};
use shard::metrics::hosted::{self, GroupMetrics};
use shard::metrics::process::{ProcessUsage, render_audit_drops};
use shard::metrics::refusals::{Cause, Refusals};
use shard::metrics::states::{self, StateGauge};
use shard::metrics::{Identity, Metrics, Series, cores, render};

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/metrics.md");
const UPDATE: &str = "UPDATE=1 cargo test --workspace --test metrics_reference";

const INTRODUCTION: &str = "\
A member serves its metrics in the Prometheus text format at `/metrics`, on its client URLs and on
the URLs given in `--listen-metrics-urls`.

```sh
curl http://127.0.0.1:2379/metrics
```

- Values are per member and per keyspace, combined over the cores that serve the keyspace. A keyspace
  with a core of its own serves its own metrics on its own client URLs. The default keyspace's
  include those of the [keyspaces that were created at run time](#keyspaces).
- `/metrics?keyspace=NAME` leaves out the series whose label `keyspace` names another keyspace.
- Counters start at zero when the member starts.
- Metrics that etcd also has keep etcd's names, types, labels and buckets, so its dashboards and
  alerts work. Some of them end in `_total` but are not counters. The last section lists the
  [metrics of etcd that are absent](#absent-metrics-of-etcd).
- Metrics whose names start with `corestone_` have no equivalent in etcd.
- A *step* is one iteration of a core's event loop. Ranges, log entries and hashes are timed from
  the start of their first step to the end of their last, because no response leaves earlier. Under
  load a step serves many requests and each is given its whole duration, so the `_sum` of these
  histograms is no measure of CPU time.

[Monitoring](../monitoring.md) describes the alerts and the dashboard.
";

/// The metrics of etcd 3.7 that are not served, with the reason. A `*` ends a prefix.
const ABSENT: &[(&[&str], &str)] = &[
    (
        &["go_*", "etcd_server_go_version", "promhttp_metric_handler_*"],
        "They describe the Go runtime and its Prometheus library.",
    ),
    (
        &[
            "etcd_debugging_disk_backend_commit_rebalance_duration_seconds",
            "etcd_debugging_disk_backend_commit_spill_duration_seconds",
            "etcd_debugging_disk_backend_commit_write_duration_seconds",
        ],
        "They time the phases of a bbolt commit. `corestone_checkpoint_duration_seconds` times a \
         whole checkpoint.",
    ),
    (
        &["etcd_debugging_mvcc_index_compaction_pause_duration_milliseconds"],
        "There is no index in memory to compact.",
    ),
    (
        &["etcd_debugging_snap_save_*", "etcd_snap_fsync_duration_seconds"],
        "They time the writing of `.snap` files. Here a checkpoint serves as the Raft snapshot.",
    ),
    (
        &["etcd_debugging_server_watch_send_loop_*"],
        "No loop blocks on a watch stream. `etcd_debugging_mvcc_slow_watcher_total` counts the \
         watches that are behind.",
    ),
    (
        &["etcd_network_server_stream_failures_total"],
        "A stream has no separate send and receive loops that could fail. \
         `grpc_server_handled_total` counts streams by their final status.",
    ),
    (&["etcd_debugging_store_*"], "They describe the store of the v2 API."),
    (&["etcd_grpc_proxy_*"], "They describe `etcd grpc-proxy`."),
];

/// Each section's title, name prefixes and introduction. A metric goes to the first that matches.
const SECTIONS: &[(&str, &[&str], &str)] = &[
    (
        "Clients and RPCs",
        &[
            "grpc_",
            "etcd_server_request_",
            "etcd_server_client_",
            "etcd_network_client_",
            "corestone_binary_",
            "corestone_connections",
            "corestone_cross_core_",
            "corestone_request_",
        ],
        "The `grpc_server_` metrics cover gRPC and the JSON gateway, but not the binary protocol. A\n\
         histogram or a client version appears after its first RPC.",
    ),
    (
        "Peers",
        &["etcd_network_", "etcd_snap_"],
        "The labels are member IDs in hexadecimal. `Local` is this member. At most 16 peers are shown.",
    ),
    (
        "Watches",
        &[
            "etcd_debugging_mvcc_watch",
            "etcd_debugging_mvcc_slow_",
            "etcd_debugging_mvcc_events",
            "etcd_debugging_mvcc_pending_",
        ],
        "",
    ),
    (
        "Compaction and defragmentation",
        &[
            "etcd_debugging_mvcc_compact_",
            "etcd_debugging_mvcc_db_compaction_",
            "corestone_early_compactions_",
            "etcd_disk_defrag_",
            "etcd_disk_backend_defrag_",
        ],
        "",
    ),
    (
        "Keys, leases and users",
        &[
            "etcd_mvcc_",
            "etcd_debugging_mvcc_",
            "corestone_writes_",
            "etcd_debugging_lease_",
            "etcd_debugging_server_lease_",
            "etcd_debugging_auth_",
            "etcd_disk_backend_snapshot_",
            "etcd_server_quota_",
            "corestone_appends_",
            "etcd_server_range_",
        ],
        "",
    ),
    (
        "WAL and checkpoints",
        &[
            "etcd_disk_",
            "corestone_wal_",
            "corestone_checkpoint",
            "corestone_apply_",
            "corestone_disk_",
            "corestone_syncs_",
        ],
        "",
    ),
    ("Memory", &["corestone_memory_", "corestone_page_cache_"], ""),
    (
        "Corruption and recovery",
        &["corestone_pages_", "corestone_store_", "corestone_rollback_"],
        "",
    ),
    (
        "Identity and versions",
        &[
            "etcd_server_id",
            "etcd_server_version",
            "etcd_server_feature_",
            "etcd_cluster_",
            "corestone_cluster_",
            "corestone_build_",
        ],
        "",
    ),
    (
        "Raft and health",
        &["etcd_server_", "etcd_debugging_server_", "corestone_alarms_", "corestone_thrifty_"],
        "The label `op` has etcd's name for the request, such as `Put`, `Txn`, `Compaction` or\n`AuthUserAdd`.",
    ),
    (
        "Keyspaces",
        &["corestone_hosted_", "corestone_keyspace_"],
        "A keyspace that was created at run time has one *hosted group* per shard, and each has these\n\
         series. The member's other metrics include these groups where they describe its work: clients,\n\
         peers, the WAL, checkpoints, memory, corruption, failed proposals and all durations. Those about\n\
         keys, leases, watches, alarms and leaders describe the default keyspace alone.",
    ),
    (
        "Certificates and clocks",
        &["corestone_certificate_", "corestone_peer_"],
        "These are the results of the member's last [checkup](security.md#checkups). `flag` is the flag that names\n\
         the file, `kind` is `certificate`, `intermediate` or `authority`, and `To` is a member ID in hexadecimal.",
    ),
    ("Standby", &["corestone_is_standby", "corestone_standby_"], ""),
    ("Audit log", &["corestone_audit_"], ""),
    ("Event loop", &["corestone_step", "corestone_io_", "corestone_core_busy"], ""),
    ("Process", &["process_", "os_"], "These cover the entire process, with all its keyspaces."),
];

/// Labels with a fixed set of values, which the page lists.
const ENUMERATED_LABELS: &[&str] = &["mode", "held", "type", "success", "status", "alarm_type"];

/// One metric as the Prometheus text describes it.
#[derive(Default)]
struct Family<'a> {
    name: &'a str,
    kind: &'a str,
    help: &'a str,
    /// Every pair of label name and value in its samples, except bucket bounds.
    labels: BTreeSet<(&'a str, &'a str)>,
    /// The finite bucket bounds of its samples, in order.
    bounds: Vec<&'a str>,
}

/// Renders the metrics of a member that has used everything once, so that no metric is omitted.
fn served_text() -> String {
    let methods = method_labels();
    let mut metrics = Metrics::new(methods.len());
    metrics.set_peers(&[2]);
    for is_unary in [false, true] {
        metrics.client_request(is_unary, None);
    }
    for slot in 0..methods.len() {
        metrics.grpc_handled(slot, 0, 1);
        metrics.grpc_handled(slot, 1, 1);
    }
    for is_success in [false, true] {
        metrics.observe_work(Series::range(is_success), 0);
        metrics.observe_work(Series::apply(Operation::Put, is_success), 0);
    }
    metrics.end_step(1);
    for endpoint in ["livez", "readyz"] {
        metrics.health_check(endpoint, "serializable_read", true, 1);
    }
    metrics.set_alarms(&[(1, AlarmType::NoSpace), (1, AlarmType::Corrupt)]);
    let labels = CertificateLabels { flag: String::new(), kind: "", subject: String::new() };
    let readings = Readings {
        certificates: [(labels, Expiry { at_s: 0, is_due: false })].into(),
        unusable_files: [(String::new(), false)].into(),
        refusals: [(2, false)].into(),
        clock_offsets_s: [(2, 0.0)].into(),
    };
    let process = ProcessUsage::default().render() + &render_audit_drops(0) + &readings.render();
    let identity = Identity {
        member_id: 1,
        server_version: "3.7.0",
        methods: &methods,
        process: &process,
        clock_origin_s: 0.0,
    };
    let keyspace = Arc::new(KeyspaceRecord {
        name: "example".to_owned(),
        options: KeyspaceOptions::default(),
        created_index: 1,
        first_slot: 1,
        initial_members: vec![1],
        root_password_hash: None,
    });
    let (mut of_group, group) = GroupMetrics::new(HostedShard { keyspace, shard: 0 }, &metrics);
    of_group.set_alarms(&[(1, AlarmType::NoSpace), (1, AlarmType::Corrupt)]);
    let (mut state, refusals) = (StateGauge::new("example", 0, CoreId(0)), Refusals::default());
    for is_served in [false, true] {
        refusals.add(Cause::ReadOnly, is_served);
    }
    state.refusals = Some(refusals);
    render(&[metrics.counters().snapshot()], &identity)
        + &cores::render([(CoreId(0), metrics.counters())])
        + &hosted::render(&[group])
        + &states::render(&[state])
}

fn parse(text: &str) -> Vec<Family<'_>> {
    let mut families: Vec<Family<'_>> = Vec::new();
    for line in text.lines() {
        if let Some(rest) = line.strip_prefix("# HELP ") {
            let (name, help) = rest.split_once(' ').expect("a HELP line has a text");
            families.push(Family { name, help, ..Family::default() });
            continue;
        }
        let family = families.last_mut().expect("the text starts with a HELP line");
        if let Some(rest) = line.strip_prefix("# TYPE ") {
            let (name, kind) = rest.split_once(' ').expect("a TYPE line has a type");
            assert_eq!(name, family.name, "a metric has no HELP line");
            family.kind = kind;
            continue;
        }
        assert!(line.starts_with(family.name), "a sample has no HELP line: {line}");
        let Some((_, rest)) = line.split_once('{') else { continue };
        let (labels, _) = rest.rsplit_once("\"}").expect("the labels are closed");
        for label in labels.split("\",") {
            match label.split_once("=\"").expect("a label has a value") {
                ("le", "+Inf") => {}
                ("le", bound) => family.bounds.push(bound),
                label => drop(family.labels.insert(label)),
            }
        }
    }
    families
}

fn table_row(family: &Family<'_>) -> String {
    let names: BTreeSet<_> = family.labels.iter().map(|(name, _)| *name).collect();
    let describe = |name: &str| {
        if !ENUMERATED_LABELS.contains(&name) {
            return format!("`{name}`");
        }
        let labels = family.labels.iter().filter(|(label, _)| *label == name);
        let values: Vec<_> = labels.map(|(_, value)| *value).collect();
        format!("`{name}` ({})", values.join(", "))
    };
    let labels = names.into_iter().map(describe).collect::<Vec<_>>().join(", ");
    let unit = if family.name.ends_with("_milliseconds") { "ms" } else { "s" };
    let buckets = match (family.bounds.first(), family.bounds.last()) {
        (Some(first), Some(last)) => format!(" Buckets range from {first} to {last} {unit}."),
        _ => String::new(),
    };
    format!("| `{}` | {} | {labels} | {}{buckets} |\n", family.name, family.kind, family.help)
}

fn page() -> String {
    let text = served_text();
    let mut families = parse(&text);
    let mut page = format!("# Metrics\n\n<!-- Generated by `{UPDATE}`. -->\n\n{INTRODUCTION}");
    for (title, prefixes, introduction) in SECTIONS {
        let _ = write!(page, "\n## {title}\n\n");
        if !introduction.is_empty() {
            let _ = write!(page, "{introduction}\n\n");
        }
        page.push_str("| Metric | Type | Labels | Meaning |\n|---|---|---|---|\n");
        let is_here =
            |family: &mut Family<'_>| prefixes.iter().any(|prefix| family.name.starts_with(prefix));
        page.extend(families.extract_if(.., is_here).map(|family| table_row(&family)));
    }
    let unlisted: Vec<_> = families.iter().map(|family| family.name).collect();
    assert!(unlisted.is_empty(), "add a prefix to SECTIONS for {unlisted:?}");
    page.push_str("\n## Absent metrics of etcd\n\n| Metrics | Reason |\n|---|---|\n");
    for (names, reason) in ABSENT {
        let _ = writeln!(page, "| `{}` | {reason} |", names.join("`, `"));
    }
    page
}

#[test]
fn the_metrics_reference_is_current() {
    let page = page();
    if std::env::var_os("UPDATE").is_some_and(|value| value == "1") {
        std::fs::write(PAGE, &page).unwrap();
    }
    let committed = std::fs::read_to_string(PAGE).unwrap_or_default();
    assert!(committed == page, "docs/reference/metrics.md is out of date; run `{UPDATE}`");
}
