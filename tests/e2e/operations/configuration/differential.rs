//! Starts etcd and corestone with the same generated configurations, and compares whether they
//! start and the settings that each logs.
//!
//! `CORESTONE_TEST_CONFIGURATIONS=FIRST..END` selects the seeds. The installed etcd releases take
//! turns. corestone must start whenever etcd does. It must also refuse what etcd 3.7 refuses,
//! because the generator avoids the spellings that only corestone accepts.

use kit::process::corestone_binary;
use serde_json::{Value, json};

use super::generate;
use super::launch::{Addresses, CORESTONE_REPORT, ETCD_REPORT, Outcome, Report, etcd_releases};

const SEEDS_DEFAULT: &str = "0..60";

#[test]
fn generated_configurations_are_read_as_etcd_reads_them() {
    let releases = etcd_releases();
    let seeds = std::env::var("CORESTONE_TEST_CONFIGURATIONS");
    let (first, end) = seeds.as_deref().unwrap_or(SEEDS_DEFAULT).split_once("..").unwrap();
    let seeds = first.parse::<u64>().unwrap()..end.parse().unwrap();
    let (mut count, mut compared, mut failures) = (0, 0, Vec::new());
    for (seed, etcd) in seeds.zip(releases.iter().cycle()) {
        let configuration = generate::configuration(seed, etcd.minor, &Addresses::free());
        let expected = configuration.launch(&etcd.path, ETCD_REPORT, false);
        let has_report = matches!(expected, Outcome::Started(Some(_)));
        let found = configuration.launch(corestone_binary(), CORESTONE_REPORT, has_report);
        count += 1;
        compared += usize::from(has_report);
        let differences = match (&expected, &found) {
            (Outcome::Started(Some(expected)), Outcome::Started(Some(found))) => {
                differences(expected, found)
            }
            (Outcome::Started(None), Outcome::Started(None))
            | (Outcome::Refused(_), Outcome::Refused(_)) => continue,
            // A later release may start with it.
            (Outcome::Refused(_), _) if etcd.minor < 7 => continue,
            _ => vec![format!("etcd: {expected}\ncorestone: {found}")],
        };
        if !differences.is_empty() {
            let (minor, differences) = (etcd.minor, differences.join("\n"));
            failures.push(format!("seed {seed}, etcd 3.{minor}:\n{differences}\n{configuration}"));
        }
    }
    println!("{count} configurations; the settings were compared for {compared}");
    assert!(failures.is_empty(), "{} differ:\n{}", failures.len(), failures.join("\n\n"));
    assert!(count < 20 || count <= 2 * compared, "too few configurations start etcd");
}

fn differences(etcd: &Report, corestone: &Report) -> Vec<String> {
    let expected = expected_fields(&etcd.fields).into_iter();
    // Without `--cors`, etcd allows all origins, and corestone none.
    let is_default = |name: &str, value: &Value| {
        name == "cors" && *value == json!(["*"]) && corestone.fields[name] == json!([])
    };
    let differing = expected
        .filter(|(name, value)| corestone.fields[name] != *value && !is_default(name, value));
    let mut differences: Vec<_> = differing
        .map(|(name, value)| format!("{name} is {}, not {value}", corestone.fields[name]))
        .collect();
    if etcd.is_json != corestone.is_json {
        differences.push("the log formats differ".to_owned());
    }
    differences
}

/// Translates etcd's report, which has some values as they were written, into the values in effect.
fn expected_fields(etcd: &Value) -> Vec<(&'static str, Value)> {
    let mut fields: Vec<_> = [
        "name",
        "data-dir",
        "force-new-cluster",
        "heartbeat-interval",
        "election-timeout",
        "initial-advertise-peer-urls",
        "advertise-client-urls",
        "initial-cluster-state",
        "initial-cluster-token",
        "quota-backend-bytes",
        "pre-vote",
    ]
    .map(|name| (name, etcd[name].clone()))
    .into();
    fields.extend(etcd.get("max-learners").map(|value| ("max-learners", value.clone())));
    let wal = if etcd["wal-dir"] == "" { "data-dir" } else { "wal-dir" };
    fields.push(("wal-dir", etcd[wal].clone()));
    for name in ["cors", "host-whitelist"] {
        let list = etcd[name].as_array().unwrap();
        let allows_all = list.iter().any(|item| item == "*" || item == "");
        fields.push((name, if allows_all { json!(["*"]) } else { json!(list) }));
    }
    // corestone's documented maximum.
    let request_bytes = etcd["max-request-bytes"].as_u64().unwrap().min(16 << 20);
    fields.push(("max-request-bytes", json!(request_bytes)));
    let streams = etcd["max-concurrent-streams"].as_u64().filter(|streams| *streams != 0);
    fields.push(("max-concurrent-streams", json!(streams.unwrap_or(u32::MAX.into()))));
    let gates = etcd["feature-gates"].as_str().unwrap_or_default();
    let checks =
        gates.contains("InitialCorruptCheck=true") || etcd["initial-corrupt-check"] == true;
    fields.push(("initial-corrupt-check", json!(checks)));
    let (mode, interval) = (&etcd["auto-compaction-mode"], &etcd["auto-compaction-interval"]);
    let (mode, retention) = match interval.as_str().unwrap() {
        "0s" => (json!("off"), json!(0)),
        // etcd keeps a number of revisions as that many nanoseconds.
        interval if mode == "revision" => (mode.clone(), json!(nanoseconds(interval))),
        _ => (mode.clone(), interval.clone()),
    };
    fields.extend([("auto-compaction-mode", mode), ("auto-compaction-retention", retention)]);
    fields
}

/// Parses a duration that Go has formatted.
fn nanoseconds(text: &str) -> u64 {
    let part = regex::Regex::new(r"([\d.]+)([^\d.]+)").unwrap();
    let units = [("ns", 1.0), ("\u{b5}s", 1e3), ("ms", 1e6), ("s", 1e9), ("m", 6e10), ("h", 36e11)];
    let parts = part.captures_iter(text).map(|part| {
        let (_, scale) = units.iter().find(|(unit, _)| *unit == &part[2]).unwrap();
        (part[1].parse::<f64>().unwrap() * scale).round() as u64
    });
    parts.sum()
}
