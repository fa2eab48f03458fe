//! Tests the `--summary` flag of `corestone ctl get` and `usage`.

use std::io::Write;

use kit::tool::{Tool, member, spawn};
use net::etcd::protobuf::writer::bytes_element;
use serde_json::{Value, json};

use super::{HOSTILE_KEY, column, enable_auth, json_of};

const PASSWORD: &str = "hunter2";

fn message(fields: &[(u32, &[u8])]) -> Vec<u8> {
    let mut out = Vec::new();
    fields.iter().for_each(|(number, content)| bytes_element(&mut out, *number, content));
    out
}

/// An object in Kubernetes' envelope, with [`PASSWORD`] in its data and in an annotation.
fn in_protobuf(kind: &str, name: &str) -> Vec<u8> {
    let (name, data) = (name.as_bytes(), message(&[(1, b"word"), (2, PASSWORD.as_bytes())]));
    let (label, owner) = (message(&[(1, b"app"), (2, name)]), message(&[(1, b"Job"), (3, name)]));
    let metadata = message(&[(1, name), (3, b"shop"), (11, &label), (12, &data), (13, &owner)]);
    let type_meta = message(&[(1, b"v1"), (2, kind.as_bytes())]);
    let body = message(&[(1, &metadata), (2, &data)]);
    [b"k8s\0".to_vec(), message(&[(1, &type_meta), (2, &body)])].concat()
}

/// The same object as [`in_protobuf`] makes.
fn in_json(kind: &str, name: &str) -> Value {
    let metadata = json!({
        "name": name,
        "namespace": "shop",
        "labels": {"app": name},
        "annotations": {"word": PASSWORD},
        "ownerReferences": [{"kind": "Job", "name": name, "controller": true}],
    });
    json!({"apiVersion": "v1", "kind": kind, "metadata": metadata, "data": {"word": PASSWORD}})
}

fn put(ctl: &Tool, key: &str, value: impl AsRef<[u8]>) {
    let mut child = spawn(&mut ctl.command(["put", key]));
    child.stdin.take().unwrap().write_all(value.as_ref()).unwrap();
    let output = child.wait_with_output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

fn summary_of(ctl: &Tool, key: &str) -> Value {
    json_of(ctl, &format!("get {key} --summary"))["kvs"][0]["summary"].take()
}

/// The field `name` of each key's summary.
fn each(keys: &Value, name: &str) -> Value {
    column(&column(keys, "summary"), name)
}

/// Checks that no format has the password, or a character of [`HOSTILE_KEY`] that a terminal obeys.
fn assert_safe(ctl: &Tool) {
    for line in
        ["get / 0", "get / 0 -w table", "get / 0 -w json", "usage --keys=99", "usage -w json"]
    {
        let text = ctl.ok(&format!("{line} --summary"));
        for forbidden in [PASSWORD, "\x1b", "[2J\n", "\u{202e}"] {
            assert!(text.contains('/') && !text.contains(forbidden), "{line}: {text:?}");
        }
    }
}

#[test]
fn both_encodings_give_the_same_summary_without_the_data() {
    let member = member(&[]);
    let ctl = Tool::ctl(&member);
    for value in [in_protobuf("Secret", "db"), in_json("Secret", "db").to_string().into_bytes()] {
        put(&ctl, "/a", &value);
        let size = value.len();
        let expected = json!({
            "type": "kubernetes", "api_version": "v1", "kind": "Secret", "namespace": "shop",
            "name": "db", "labels": {"app": "db"}, "owners": [{"kind": "Job", "name": "db"}],
            "is_truncated": false, "size_bytes": size,
        });
        assert_eq!(summary_of(&ctl, "/a"), expected);
        assert_eq!(json_of(&ctl, "usage --summary")["largest_keys"][0]["summary"], expected);
        let text = format!("/a\n  Secret shop/db, {size} B\n  labels: app=db\n  owners: Job/db\n");
        assert_eq!(ctl.ok("get /a --summary"), text);
        assert_eq!(ctl.ok("get /a --summary --stream --hex"), text.replace("/a", r"\x2f\x61"));
        let usage = ctl.ok("usage --summary");
        let indent = usage.lines().find_map(|line| line.find("LARGEST KEYS")).unwrap();
        assert!(usage.replace(&" ".repeat(indent), "").contains(&text), "{usage}");
        let table = ctl.ok("get /a --summary -w table").replace(' ', "");
        assert!(table.contains("│KEY│KIND│NAMESPACE│NAME│SIZE│LABELS│OWNERS│"), "{table}");
        assert!(table.contains(&format!("│/a│Secret│shop│db│{size}B│app=db│Job/db│")), "{table}");
        assert_safe(&ctl);
    }
    assert!(!ctl.ok("usage").contains("Secret") && !ctl.ok("usage -w json").contains("summary"));
    for flag in ["--keys-only", "--count-only", "--print-value-only"] {
        ctl.fails(&format!("get /a --summary {flag}"), 128, "cannot be combined");
    }
    for flags in ["--summary -w fields", "--summary -w protobuf", "-w table"] {
        ctl.fails(&format!("get /a {flags}"), 4, "not supported as output format");
    }
    assert!(ctl.run("txn < \nget /a --summary\n\n\n").stderr.contains("cannot use --summary"));
}

#[test]
fn other_and_malformed_values_are_described_but_not_quoted() {
    let member = member(&[]);
    let ctl = Tool::ctl(&member);
    let (protobuf, json) = (in_protobuf("Secret", "db"), in_json("Secret", "db").to_string());
    let nested_groups = [&b"k8s\0"[..], &[0x7b; 100_000]].concat();
    let nested_arrays = format!("{{\"a\":{}{}}}", "[".repeat(100_000), "]".repeat(100_000));
    let malformed = "malformed Kubernetes value";
    let cases: &[(&[u8], &str, &str)] = &[
        (b"k8s:enc:kms:v2:vault:\xff:hunter2", "encrypted", "encrypted (kms:v2, key vault)"),
        (b"k8s:enc:aescbc:v1:hunter2", "malformed", malformed),
        (b"k8s\0", "malformed", malformed),
        (b"k8s\0\x0a\xff\xff\xff\xff\xff\xff\xff\xff\x7f", "malformed", malformed),
        (&protobuf[..protobuf.len() - 1], "malformed", malformed),
        (&nested_groups, "malformed", malformed),
        (&protobuf[1..], "binary", "binary"),
        (&json.as_bytes()[..json.len() - 1], "text", "text"),
        (br#"{"apiVersion":"v1","kind":"Node","metadata":{"labels":null}}"#, "kubernetes", "Node"),
        (br#"{"apiVersion":"v1","kind":"Node","metadata":7}"#, "json", "JSON"),
        (br#"["v1","hunter2",{}]"#, "json", "JSON"),
        (nested_arrays.as_bytes(), "json", "JSON"),
        (b"\xd9\xd9\xf7\xa0", "cbor", "CBOR"),
        (b"", "empty", "empty"),
    ];
    for (slot, (value, ..)) in cases.iter().enumerate() {
        put(&ctl, &format!("/{slot:02}"), value);
    }
    let (text, json) = (ctl.ok("get / 0 --summary"), json_of(&ctl, "get / 0 --summary"));
    for (slot, (_, name, description)) in cases.iter().enumerate() {
        assert!(text.contains(&format!("/{slot:02}\n  {description}, ")), "{slot}: {text}");
        assert_eq!(json["kvs"][slot]["summary"]["type"], *name, "{slot}");
    }
    assert_safe(&ctl);
}

#[test]
fn hostile_fields_are_escaped_and_bounded() {
    let member = member(&[]);
    let ctl = Tool::ctl(&member);
    put(&ctl, HOSTILE_KEY, in_protobuf(HOSTILE_KEY, HOSTILE_KEY));
    put(&ctl, "/json", in_json(HOSTILE_KEY, HOSTILE_KEY).to_string());
    put(&ctl, "/encrypted", format!("k8s:enc:{HOSTILE_KEY}:v1:{HOSTILE_KEY}:"));
    assert_eq!(summary_of(&ctl, HOSTILE_KEY)["name"], HOSTILE_KEY);
    assert!(ctl.ok("get /json --summary").contains(r"app=/odd\u{1b}[2J\n\u{202e}/key"));
    assert_safe(&ctl);

    put(&ctl, &"k".repeat(70_000), in_protobuf("Pod", &"é".repeat(70_000)));
    assert_eq!(summary_of(&ctl, "k --prefix")["name"], "é".repeat(512));
    let table = ctl.ok("get k --prefix --summary -w table");
    assert!(table.contains("Pod (summary truncated)") && table.len() < 10_000, "{table}");
    let mut object = in_json("Pod", "a");
    object["metadata"]["ownerReferences"] = json!(vec![json!({}); 257]);
    put(&ctl, "many", object.to_string());
    let summary = summary_of(&ctl, "many");
    assert_eq!(summary["owners"].as_array().unwrap().len(), 256);
    assert_eq!(summary["is_truncated"], true);
}

#[test]
fn each_key_is_read_from_its_shard() {
    let member = member(&[]);
    Tool::ctl(&member).ok("keyspace create wide --shards=3");
    let ctl = Tool::ctl(&member).with("--keyspace=wide");
    let names = ["a", "b", "c", "d", "e", "f", "g", "h"];
    for name in names {
        put(&ctl, name, in_protobuf("Pod", name));
    }
    let usage = json_of(&ctl, "usage --summary --keys=7");
    assert_eq!(each(&usage["largest_keys"], "name"), json!(names[..7]));
    let before = json_of(&ctl, "get a z --summary");
    assert_eq!(each(&before["kvs"], "name"), json!(names));
    ctl.ok("del a");
    let cursor = before["cursor"].as_str().unwrap();
    assert_eq!(
        json_of(&ctl, &format!("get a z --summary --cursor={cursor}"))["kvs"],
        before["kvs"]
    );
    let usage = json_of(&ctl, "usage --summary --consistency=s");
    assert_eq!(each(&usage["rewritten_keys"], "type"), json!(["deleted"]));
}

#[test]
fn usage_is_printed_even_if_a_value_cannot_be_read() {
    let member = member(&[]);
    let ctl = Tool::ctl(&member);
    put(&ctl, &"k".repeat(1_024), "v".repeat(50_000));
    put(&ctl, &"k".repeat(1_025), "{}");
    let usage = json_of(&ctl, "usage --summary");
    assert_eq!(each(&usage["largest_keys"], "type"), json!(["text", "unread"]));
    let outcome = ctl.run("usage --summary --max-recv-bytes=20000");
    assert!(outcome.code == 1 && outcome.stderr.contains("cannot read all values"), "{outcome:?}");
    assert_eq!(outcome.stdout.matches("unread").count(), 2);
}

#[test]
fn a_summary_needs_permission_to_read_the_key() {
    let member = member(&[]);
    let ctl = Tool::ctl(&member);
    for name in ["alice", "bob", "drop"] {
        put(&ctl, &format!("/{name}/pod"), in_protobuf("Pod", name));
    }
    let [root, alice] = enable_auth(&ctl);
    assert_eq!(summary_of(&root, "/bob/pod")["name"], "bob");
    alice.fails("get /bob/pod --summary", 1, "permission denied");
    alice.fails("get /drop/pod --summary", 1, "permission denied");
    ctl.fails("usage --summary", 1, "user name is empty");
    assert_eq!(each(&json_of(&alice, "usage --summary")["largest_keys"], "name"), json!(["alice"]));
}
