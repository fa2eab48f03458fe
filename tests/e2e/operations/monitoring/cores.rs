//! Fills one core of four, and checks that the metrics, the alert and `keyspace status` show it.

use std::sync::mpsc::{self, TryRecvError};
use std::time::{Duration, Instant};

use kit::blocking::{ALL, Client};
use kit::process::Member;
use kit::scrape::Scrape;
use kit::tool::Tool;
use kit::wait::wait_for;
use net::etcd::method::Method;
use net::etcd::proto::etcdserverpb::RangeRequest;
use serde_json::{Value, json};

use super::{CORESTONE, promtool, repository};

const BUSY: &str = "corestone_core_busy_seconds_total";

/// Reads all keys, and returns none.
fn search(client: &Client) {
    let request =
        RangeRequest { key: ALL, range_end: ALL, min_mod_revision: 1 << 40, ..Default::default() };
    client.call::<()>(Method::Range, request);
}

/// The share of two seconds in which each core is busy, while `work` runs ten times.
fn shares(url: &str, work: impl Fn()) -> [f64; 4] {
    let (began, before) = (Instant::now(), Scrape::of(url));
    for _ in 0..10 {
        work();
        std::thread::sleep(Duration::from_millis(200));
    }
    let (after, seconds) = (Scrape::of(url), began.elapsed().as_secs_f64());
    let series = [0, 1, 2, 3].map(|core| format!("{BUSY} core={core}"));
    series.map(|it| (after.sum(&it) - before.sum(&it)) / seconds)
}

/// Checks whether the alert would fire after half an hour of this load.
fn assert_alert(shares: [f64; 4], fires: bool) {
    let series = |(core, share): (usize, &f64)| {
        let name = format!("{BUSY}{{core=\"{core}\"}}");
        json!({ "series": name, "values": format!("0+{}x30", 60.0 * share) })
    };
    let alerts = r#"count(ALERTS{alertname="CorestoneOverloaded",alertstate="firing"})"#;
    let expected = Vec::from_iter(fires.then(|| json!({ "labels": "{}", "value": 1 })));
    let test = json!({
        "rule_files": [repository().join("tuning/monitoring/alerts.yml")],
        "tests": [{
            "interval": "1m",
            "input_series": Vec::from_iter(shares.iter().enumerate().map(series)),
            "promql_expr_test": [{ "expr": alerts, "eval_time": "30m", "exp_samples": expected }],
        }],
    });
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, test.to_string()).unwrap();
    let Some(output) = promtool(&["test", "rules", file.path().to_str().unwrap()], "") else {
        return;
    };
    assert!(output.status.success(), "{shares:?}: {output:?}");
}

#[test]
fn one_full_core_of_four_is_seen_and_a_light_load_is_not() {
    let mut member = Member::unstarted(&CORESTONE, &["--cores=4", "--max-txn-ops=5000"]);
    // A fixed keyspace takes core 1, and shifts the others.
    member.add_fixed_keyspace("events");
    member.restart();
    let (ctl, url) = (Tool::ctl(&member), member.client_url());
    ctl.ok("keyspace create busy");
    ctl.ok("keyspace create wide --shards=4");
    for batch in 0..8 {
        let puts = String::from_iter((0..5_000).map(|key| format!("put {batch}/{key} x\n")));
        ctl.ok(&format!("--keyspace=busy txn < \n{puts}\n\n"));
    }
    for (name, core, shards) in [
        ("default", 0, "shard 0"),
        ("events", 1, "shard 0"),
        ("busy", 2, "shard 0"),
        ("wide", 3, "shards 0 3"),
    ] {
        let series = format!("corestone_keyspace_core keyspace={name} shard=0 core={core}");
        assert_eq!(Scrape::of(&url).sum(&series), 1.0, "{series}");
        let (status, start) =
            (ctl.ok(&format!("keyspace status {name}")), format!("Core {core}: "));
        assert!(status.lines().any(|it| it.starts_with(&start) && it.contains(shards)), "{status}");
    }
    let percent = || {
        let status: Value = serde_json::from_str(&ctl.ok("keyspace status busy -w json")).unwrap();
        status["cores"][0]["busy_percent"].as_u64().unwrap()
    };
    let client = || Client::at(url.clone(), Some("busy"));
    let full = std::thread::scope(|scope| {
        // A reader ends when its sender is dropped.
        let _senders = [(); 8].map(|()| {
            let (client, (sender, end)) = (client(), mpsc::channel::<()>());
            scope.spawn(move || {
                while end.try_recv() == Err(TryRecvError::Empty) {
                    search(&client);
                }
            });
            sender
        });
        wait_for("a full core in the status", || (90..=100).contains(&percent()));
        shares(&url, || ())
    });
    assert_eq!(full.map(|share| 0.5 < share), [false, false, true, false], "{full:?}");
    assert_alert(full, true);
    assert_alert(shares(&url, || search(&client())), false);
    wait_for("an idle core in the status", || percent() < 50);
}
