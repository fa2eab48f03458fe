//! Tests `corestone ctl usage` against a model of what was written.

use std::collections::BTreeMap;

use kit::tool::{Tool, member};
use serde_json::{Value, json};

use super::{
    HOSTILE_KEY, assert_is_plain_text, column, connect, enable_auth, encoded, json_of, put_request,
};

/// The size of each version of each key, oldest first, with whether it is a put.
#[derive(Default)]
struct Model(BTreeMap<String, Vec<(usize, bool)>>);

impl Model {
    fn put(&mut self, key: &str, value_bytes: usize) -> Value {
        self.0.entry(key.to_owned()).or_default().push((key.len() + value_bytes, true));
        put_request(key, &"v".repeat(value_bytes))
    }

    fn delete(&mut self, prefix: &str) {
        for (key, versions) in self.0.iter_mut().filter(|(key, _)| key.starts_with(prefix)) {
            versions.push((key.len(), false));
        }
    }

    fn compact(&mut self) {
        for versions in self.0.values_mut() {
            *versions = Vec::from_iter(versions.pop().filter(|(_, is_put)| *is_put));
        }
    }

    fn row(&self, prefix: &str, depth: u32) -> Value {
        let (mut live, mut old) = (Vec::new(), Vec::new());
        for (_, versions) in self.0.iter().filter(|(key, _)| key.starts_with(prefix)) {
            for (number, (size, is_put)) in (1..).zip(versions) {
                if *is_put && number == versions.len() { &mut live } else { &mut old }.push(*size);
            }
        }
        json!({
            "prefix": prefix,
            "depth": depth,
            "keys": live.len(),
            "live_bytes": live.iter().sum::<usize>(),
            "old_versions": old.len(),
            "history_bytes": old.iter().sum::<usize>(),
        })
    }

    #[track_caller]
    fn assert_equals(&self, usage: &Value, prefixes: &[(&str, u32)]) {
        assert_eq!(usage["total"], self.row("", 0));
        let rows = prefixes.iter().map(|(prefix, depth)| self.row(prefix, *depth));
        assert_eq!(usage["prefixes"], Value::from_iter(rows));
    }
}

#[test]
fn usage_names_the_planted_causes_and_equals_a_model() {
    let mut member = member(&["--max-txn-ops=1000"]);
    let (mut http, mut model, ctl) = (connect(&member), Model::default(), Tool::ctl(&member));
    // The deletion of the jobs is large enough for a range tombstone.
    for (prefix, hundreds, value_bytes) in [("/app/blobs/", 3, 5_000), ("/app/jobs/", 50, 1)] {
        for hundred in 0..hundreds {
            let put = |at| json!({"request_put": model.put(&format!("{prefix}{hundred}-{at}"), value_bytes)});
            let txn = json!({"success": Value::from_iter((0..100).map(put))});
            http.call("kv/txn", &[], &txn.to_string());
        }
    }
    let mut puts = vec![model.put("/app/blobs/giant", 200_000), model.put(HOSTILE_KEY, 1)];
    puts.extend((0..60).map(|size| model.put("/locks/leader", size)));
    puts.iter().for_each(|put| drop(http.call("kv/put", &[], &put.to_string())));
    ctl.ok("del --prefix /app/jobs/");
    model.delete("/app/jobs/");
    http.call("kv/put", &[], &model.put("/app/jobs/0-0", 7).to_string());

    let odd = HOSTILE_KEY.strip_suffix("key").unwrap();
    let all = [("/app/", 1), ("/app/blobs/", 2), ("/app/jobs/", 2), ("/locks/", 1), (odd, 1)];
    let usage = json_of(&ctl, "usage");
    model.assert_equals(&usage, &all);
    assert_eq!(usage["largest_keys"][0]["key"], "/app/blobs/giant");
    let hot = &usage["rewritten_keys"][0];
    assert_eq!((&hot["key"], &hot["old_versions"]), (&json!("/locks/leader"), &json!(59)));
    for line in ["usage", "usage -w json"] {
        assert_is_plain_text(&ctl.ok(line));
    }
    let limited = json_of(&ctl, "usage --limit 2");
    model.assert_equals(&limited, &all[..2]);
    assert_eq!(limited["omitted_prefixes"], 3);
    assert_eq!(json_of(&ctl, "usage /app --depth 1")["prefixes"][0], model.row("/app/blobs/", 1));

    // After a restart, the pages are fetched as the measurement needs them.
    member.terminate();
    member.restart();
    model.assert_equals(&json_of(&ctl, "usage"), &all);
    ctl.ok(&format!("compaction {}", usage["shards"][0]["revision"]));
    model.compact();
    let usage = json_of(&ctl, "usage --consistency s");
    model.assert_equals(&usage, &all);
    assert_eq!(column(&usage["rewritten_keys"], "version"), json!([60]));
}

#[test]
fn usage_adds_up_the_shards_of_a_keyspace() {
    let member = member(&[]);
    Tool::ctl(&member).ok("keyspace create jobs --shards 3");
    let (ctl, mut model) = (Tool::ctl(&member).with("--keyspace=jobs"), Model::default());
    for number in 0..12 {
        let key = format!("/{}/{}", ["a", "a", "b"][number % 3], number % 9);
        model.put(&key, 1);
        ctl.ok(&format!("put {key} v"));
    }
    let usage = json_of(&ctl, "usage");
    model.assert_equals(&usage, &[("/a/", 1), ("/b/", 1)]);
    assert_eq!(usage["shards"].as_array().unwrap().len(), 3);
}

#[test]
fn usage_counts_only_what_the_caller_may_read_and_checks_its_input() {
    let member = member(&[]);
    let ctl = Tool::ctl(&member);
    for key in ["/alice/own", "/bob/private", "/drop/box"] {
        ctl.ok(&format!("put {key} v"));
    }
    let request = json!({"depth": 17, "prefix": encoded("/")}).to_string();
    let (head, body) = connect(&member).exchange("POST /v3/insight/usage", &["Host: a"], &request);
    assert!(head.status() == 400 && body.contains("the depth must be at most 16"), "{body}");
    ctl.fails("usage --separator ab", 1, "the separator must be one byte");

    let [root, alice] = enable_auth(&ctl);
    ctl.fails("usage", 1, "user name is empty");
    assert_eq!(json_of(&root, "usage")["total"]["keys"], 3);
    let usage = json_of(&alice, "usage");
    assert_eq!((&usage["total"]["keys"], &usage["is_restricted"]), (&json!(1), &json!(true)));
    assert_eq!(column(&usage["prefixes"], "prefix"), json!(["/alice/"]));
    assert_eq!(column(&usage["largest_keys"], "key"), json!(["/alice/own"]));
    assert_eq!(json_of(&alice, "usage /alice/")["is_restricted"], false);
    for prefix in ["/bob/", "/drop/"] {
        alice.fails(&format!("usage {prefix}"), 1, "permission denied");
    }
}
