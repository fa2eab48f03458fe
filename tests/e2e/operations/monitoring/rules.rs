//! Checks the alert rules and the Grafana dashboard in tuning/monitoring.

use std::collections::BTreeSet;

use kit::process::Member;
use kit::scrape::Scrape;
use regex::Regex;
use serde_json::{Value, json};

use super::{CORESTONE, promtool, read};

const ALERTS: &str = "tuning/monitoring/alerts.yml";
const ALERT_TESTS: &str = "tuning/monitoring/alerts_test.yml";
const DASHBOARD: &str = "tuning/monitoring/dashboard.json";

/// What the first group of `pattern` matches in `text`.
fn find_all(pattern: &str, text: &str) -> BTreeSet<String> {
    Regex::new(pattern).unwrap().captures_iter(text).map(|found| found[1].to_owned()).collect()
}

fn assert_accepted(arguments: &[&str]) {
    let Some(output) = promtool(arguments, "") else { return };
    let printed = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&printed));
}

#[test]
fn the_rules_pass_their_tests() {
    assert_accepted(&["check", "rules", "--lint-fatal", ALERTS]);
    assert_accepted(&["test", "rules", ALERT_TESTS]);
}

#[test]
fn every_alert_has_a_test_and_a_remedy() {
    let alerts = find_all(r"- alert: (\w+)", &read(ALERTS));
    assert!(!alerts.is_empty());
    assert_eq!(find_all(r"- alertname: (\w+)", &read(ALERT_TESTS)), alerts);
    assert_eq!(find_all(r"\| `(Corestone\w+)` \|", &read("docs/monitoring.md")), alerts);
}

#[test]
fn the_rules_and_the_dashboard_name_metrics_that_exist() {
    let member = Member::start(&CORESTONE, &[]);
    let scrape = Scrape::of(&member.client_url());
    let families = scrape.families();
    let name = r"\b((?:corestone|etcd|grpc_server|process)_\w+)";
    let family_of = |series: &String| {
        let of_histogram = ["_bucket", "_sum", "_count"].iter().find_map(|suffix| {
            series
                .strip_suffix(suffix)
                .filter(|it| families.get(*it).is_some_and(|it| it.kind == "histogram"))
        });
        let family = of_histogram.unwrap_or(series).to_owned();
        assert!(families.contains_key(&family), "{series} is not served");
        family
    };
    // The suite `archive` checks the metrics of the backup process.
    let is_members =
        |name: &&String| !name.starts_with("corestone_backup_") || families.contains_key(*name);
    let named = |path| {
        find_all(name, &read(path))
            .iter()
            .filter(is_members)
            .map(family_of)
            .collect::<BTreeSet<_>>()
    };
    assert!(!named(ALERTS).is_empty());
    let shown = named(DASHBOARD);
    for own in families.keys().filter(|name| name.starts_with("corestone_")) {
        assert!(shown.contains(own), "the dashboard does not show {own}");
    }
    for series in find_all(r#"(\w+\{\w+="[^"]*"\})"#, &read(ALERTS)) {
        assert!(scrape.0.contains(&series), "a rule selects {series}, which is not served");
    }
}

#[test]
fn every_query_of_the_dashboard_parses() {
    let dashboard: Value = serde_json::from_str(&read(DASHBOARD)).unwrap();
    let panels = dashboard["panels"].as_array().unwrap().iter();
    let targets = panels
        .filter(|panel| panel["type"] != "row")
        .flat_map(|panel| panel["targets"].as_array().unwrap());
    let mut queries: Vec<_> = targets.map(|it| it["expr"].as_str().unwrap().to_owned()).collect();
    assert!(!queries.is_empty());
    for variable in dashboard["templating"]["list"].as_array().unwrap() {
        queries.extend(find_all(r"label_values\((.*), \w+\)", variable["query"].as_str().unwrap()));
    }
    let rule = |(number, query): (usize, &String)| json!({ "record": format!("query{number}"), "expr": query.replace("$__rate_interval", "1m") });
    let rules: Vec<_> = queries.iter().enumerate().map(rule).collect();
    let file = tempfile::NamedTempFile::new().unwrap();
    let groups = json!({ "groups": [{ "name": "dashboard", "rules": rules }] });
    std::fs::write(&file, groups.to_string()).unwrap();
    assert_accepted(&["check", "rules", file.path().to_str().unwrap()]);
}
