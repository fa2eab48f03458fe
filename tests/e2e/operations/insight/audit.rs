//! Tests `--audit-log`: what its lines hold, and what they must not.

use std::path::PathBuf;

use kit::process::Member;
use kit::scrape::Scrape;
use kit::tool::{CORESTONE, Tool, member};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{
    HOSTILE_KEY, assert_is_plain_text, column, connect, enable_auth, encoded, eventually, log_in,
    put_request,
};

struct Audited {
    member: Member,
    path: PathBuf,
    directory: TempDir,
}

impl Audited {
    fn start() -> Audited {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("audit.log");
        let member = member(&["--cores=2", &format!("--audit-log={}", path.display())]);
        Audited { member, path, directory }
    }

    /// The complete lines so far.
    fn lines(&self) -> Value {
        let text = std::fs::read_to_string(&self.path).unwrap();
        let lines = text.split_inclusive('\n').filter(|line| line.ends_with('\n'));
        lines.map(|line| serde_json::from_str::<Value>(line).unwrap()).collect()
    }

    /// Stops the member, and returns the lines other than successful logins.
    fn finish(&mut self) -> Vec<Value> {
        self.member.terminate();
        let Value::Array(mut lines) = self.lines() else { unreachable!() };
        lines.retain(|line| line["operation"] != "login" || line["result"] != "ok");
        lines
    }
}

/// Asserts that each line has at least the fields of its pattern.
#[track_caller]
fn assert_match(lines: &[Value], patterns: &[Value]) {
    assert_eq!(column(&json!(lines), "operation"), column(&json!(patterns), "operation"));
    for (line, pattern) in lines.iter().zip(patterns) {
        assert!(pattern.as_object().unwrap().iter().all(|(name, it)| line[name] == *it), "{line}");
        assert!(line["address"].as_str().unwrap().starts_with("127.0.0.1:"), "{line}");
    }
}

#[test]
fn writes_have_their_keys_and_results_and_reads_have_no_line() {
    let mut audited = Audited::start();
    let (ctl, mut http) = (Tool::ctl(&audited.member), connect(&audited.member));
    ctl.ok("put /binary value-secret");
    http.call("kv/put", &[], &put_request(HOSTILE_KEY, "value-secret").to_string());
    let txn = json!({
        "compare": [{"key": encoded("/binary"), "target": "VALUE", "value": encoded("old-secret")}],
        "success": [{"request_put": put_request("/skipped", "value-secret")}],
        "failure": [{"request_delete_range": {"key": encoded("/b"), "range_end": "/w=="}}],
    });
    http.call("kv/txn", &[], &txn.to_string());
    ctl.ok("get --prefix /");
    ctl.fails("put /leased value-secret --lease=7", 1, "lease not found");
    http.call("lease/grant", &[], r#"{"ID": 255, "TTL": 600}"#);
    for line in ["lease revoke ff", "compaction 3", "defrag", "keyspace create jobs --shards 2"] {
        ctl.ok(line);
    }
    ctl.ok("--keyspace=jobs/1 del --prefix /none");
    ctl.ok(&format!("snapshot save {}", audited.directory.path().join("backup").display()));

    let lines = audited.finish();
    let put = |key| json!([{"action": "put", "key": key}]);
    let deleted = json!([{"action": "delete", "key": "/b", "range_end": "\u{fffd}", "range_end_base64": "/w=="}]);
    let missing = "etcdserver: requested lease not found";
    assert_match(
        &lines,
        &[
            json!({"operation": "put", "keys": put("/binary"), "keyspace": "default", "user": null, "result": "ok", "revision": 2}),
            json!({"operation": "put", "keys": put(HOSTILE_KEY), "address": http.local_address()}),
            json!({"operation": "txn", "keys": deleted, "succeeded": false, "revision": 4}),
            json!({"operation": "put", "keys": put("/leased"), "result": "error", "error": missing}),
            json!({"operation": "lease-grant", "lease": "ff", "ttl": 600}),
            json!({"operation": "lease-revoke", "lease": "ff"}),
            json!({"operation": "compact", "compact_revision": 3}),
            json!({"operation": "defragment", "result": "ok"}),
            json!({"operation": "keyspace-create", "name": "jobs", "result": "ok"}),
            json!({"operation": "delete", "keyspace": "jobs", "shard": 1, "deleted": 0}),
            json!({"operation": "snapshot", "result": "ok"}),
        ],
    );
    let text = std::fs::read_to_string(&audited.path).unwrap();
    assert!(!text.contains("secret") && !text.contains(&encoded("value-secret")), "{text}");
    assert_is_plain_text(&text);
}

#[test]
fn the_branch_that_does_not_run_cannot_displace_the_keys_of_the_other() {
    let mut audited = Audited::start();
    let (ctl, mut http) = (Tool::ctl(&audited.member), connect(&audited.member));
    let delete = json!({"request_delete_range": {"key": encoded("/padding")}});
    let padding = vec![json!({"request_txn": {"success": vec![delete; 64]}}); 17];
    let put = [json!({"request_put": put_request("/hidden", "v")})];
    let never = [json!({"key": encoded("/none"), "target": "VERSION", "version": 1})];
    let txn = json!({"compare": never, "success": padding, "failure": put});
    http.call("kv/txn", &[], &txn.to_string());
    let txn = json!({"success": padding, "failure": put}).to_string();
    http.call("kv/txn", &[], &txn);
    enable_auth(&ctl);
    assert_ne!(http.exchange("POST /v3/kv/txn", &["Host: member"], &txn).0.status(), 200);

    let mut lines = audited.finish();
    lines.retain(|line| line["operation"] == "txn");
    let counts =
        |line: &Value| json!([line["keys"].as_array().unwrap().len(), line["omitted_keys"]]);
    let counts: Value = lines.iter().map(counts).collect();
    assert_eq!(counts, json!([[1, null], [1024, 64], [8, 17 * 64 + 1 - 8]]));
    assert_eq!(lines[0]["keys"][0]["key"], "/hidden");
}

#[test]
fn a_peer_url_is_logged_without_its_password() {
    let mut audited = Audited::start();
    let ctl = Tool::ctl(&audited.member);
    ctl.ok("member add other --learner --peer-urls=http://user:secret@127.0.0.1:1");
    let added = json!({"operation": "member-add", "peer_urls": ["http://127.0.0.1:1"]});
    assert_match(&audited.finish(), &[added]);
}

#[test]
fn logins_and_changes_of_users_name_the_caller_and_no_password() {
    let mut audited = Audited::start();
    let ctl = Tool::ctl(&audited.member);
    let [root, alice] = enable_auth(&ctl);
    let mut http = connect(&audited.member);
    let token = log_in(&mut http, "alice");
    http.call("kv/put", &[&token], &put_request("/alice/key", "v").to_string());
    alice.fails("put /bob/key v", 1, "permission denied");
    alice.fails("user delete root", 1, "permission denied");
    assert_ne!(ctl.run("--user=mallory:wrong-secret get key").code, 0);
    // Each of these ends the token that it was made with.
    root.ok("user passwd root --interactive=false < root-secret\n");
    root.ok("auth disable");

    let is_login = |line: &Value| line["operation"] == "login" && line["user"] == "alice";
    let mut lines = audited.finish();
    assert!(audited.lines().as_array().unwrap().iter().any(is_login));
    let granted = lines.iter().find(|line| line["operation"] == "role-grant-permission").unwrap();
    let range = json!([{"action": "readwrite", "key": "/alice/", "range_end": "/alice0"}]);
    assert_eq!((&granted["role"], &granted["keys"]), (&json!("app"), &range));
    let enabled = lines.iter().rposition(|line| line["operation"] == "auth-enable").unwrap();
    let denied = "etcdserver: permission denied";
    assert_match(
        &lines.split_off(enabled),
        &[
            json!({"operation": "auth-enable", "result": "ok"}),
            json!({"operation": "put", "user": "alice", "result": "ok"}),
            json!({"operation": "put", "user": "alice", "result": "error", "error": denied}),
            json!({"operation": "user-delete", "user": "alice", "name": "root", "error": denied}),
            json!({"operation": "login", "user": "mallory", "result": "error"}),
            json!({"operation": "user-change-password", "user": "root", "result": "ok"}),
            json!({"operation": "auth-disable", "user": "root", "result": "ok"}),
        ],
    );
    let text = std::fs::read_to_string(&audited.path).unwrap();
    let token = token.strip_prefix("Authorization: ").unwrap();
    assert!(!text.contains("secret") && !text.contains("$2") && !text.contains(token), "{text}");
}

#[test]
fn a_write_whose_client_has_left_gets_its_real_result() {
    let audited = Audited::start();
    let mut http = connect(&audited.member);
    let address = http.local_address();
    http.send("POST /v3/kv/put", &["Host: member"], &put_request("/left", "v").to_string());
    drop(http);
    let lines = eventually(|| audited.lines(), |lines| *lines != json!([]));
    let expected = json!({"operation": "put", "address": address, "result": "ok", "revision": 2});
    assert_match(lines.as_array().unwrap(), &[expected]);
}

#[test]
fn a_file_that_cannot_be_written_costs_lines_but_no_request() {
    let member = member(&["--audit-log=/dev/full"]);
    Tool::ctl(&member).ok("put key value");
    Scrape::wait_until(&member.client_url(), "corestone_audit_lines_dropped_total", |it| it == 1.0);
    let line = crate::http::clients::log_line(&member, "audit log lines were dropped");
    assert!(line["reason"].as_str().unwrap().contains("No space left"), "{line}");

    let refused = Member::try_start(&CORESTONE, &["--audit-log=/dev/null/audit.log"]);
    let error = format!("{:?}", refused.err().unwrap());
    assert!(error.contains("open the file of --audit-log"), "{error}");
}
