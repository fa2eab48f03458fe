//! Tests that a member reads flags, environment variables and files as etcd does.

mod catalog;
mod differential;
mod generate;
mod launch;
mod words;

use std::process::Command;

use kit::process::corestone_binary;
use launch::{Addresses, Configuration, Outcome, etcd_releases};
use regex::Regex;
use serde_json::json;

#[test]
fn every_flag_in_etcds_help_is_known() {
    let flag = Regex::new(r"(?m)^\s+(--[a-z0-9-]+)").unwrap();
    for etcd in etcd_releases() {
        let help = Command::new(&etcd.path).arg("--help").output().unwrap().stdout;
        let help = String::from_utf8_lossy(&help);
        let flags: Vec<_> = flag.captures_iter(&help).map(|it| format!("{}=1", &it[1])).collect();
        assert!(50 < flags.len(), "{help}");
        let is_known = |flag: &&String| {
            let mut command = Command::new(corestone_binary());
            command.args([flag, "--version"]).output().unwrap().status.success()
        };
        let unknown: Vec<_> = flags.iter().filter(|flag| !is_known(flag)).collect();
        assert!(unknown.is_empty(), "etcd 3.{}: {unknown:?}", etcd.minor);
    }
}

#[test]
fn a_file_for_etcd_3_4_that_was_saved_on_windows_starts_a_member() {
    let Addresses { client, peer, binary } = Addresses::free();
    let text = format!(
        "\u{feff}Name: m1
listen-client-urls: {client}
listen-peer-urls: {peer}
listen-binary-urls: {binary}
space-reserve-bytes: 0
initial-cluster: default=http://localhost:2380
initial-cluster-state: ''
quota-backend-bytes: 8e9
pre-vote: no
enable-v2: yes
proxy: 'off'
proxy-failure-wait: 5000
discovery:
discovery-fallback: proxy
logger: capnslog
experimental-initial-corrupt-check: on
experimental-watch-progress-notify-interval: 5_000
"
    );
    let units = text.replace('\n', "\r\n").encode_utf16().flat_map(u16::to_le_bytes).collect();
    let configuration = Configuration { file: Some(units), ..Configuration::default() };
    let outcome = configuration.launch(corestone_binary(), launch::CORESTONE_REPORT, true);
    let Outcome::Started(Some(report)) = outcome else { panic!("{outcome}") };
    for (field, value) in [
        ("name", json!("m1")),
        ("quota-backend-bytes", json!(8_000_000_000_u64)),
        ("pre-vote", json!(false)),
        ("initial-corrupt-check", json!(true)),
        ("watch-progress-notify-interval", json!("100ms")),
    ] {
        assert_eq!(report.fields[field], value, "{field}");
    }
}
