//! Formats the lines of the audit log, each a JSON object in printable ASCII.
//!
//! Source: docs/audit-log.md.

use std::fmt::Write;
use std::time::SystemTime;

use serde_json::{Map, Value, json};
use shard::observer::{AuditKey, AuditLine};

use crate::base::launch_script;
use crate::base::log::timestamp;
use crate::base::safe_text::{add_bytes, ascii_json};

pub(super) fn write_line(text: &mut String, at: SystemTime, line: &AuditLine) {
    let keys = (!line.keys.is_empty()).then(|| line.keys.iter().map(key_object).collect());
    let fields = [
        ("operation", Some(json!(line.operation))),
        ("user", Some(json!(line.user.as_deref()))),
        ("address", Some(json!(line.client.as_deref()))),
        ("keyspace", Some(json!(line.keyspace))),
        ("shard", line.shard.map(Value::from)),
        ("keys", keys),
        ("result", Some(json!(line.result))),
    ];
    let fields = fields.iter().filter_map(|(name, value)| Some((*name, value.as_ref()?)));
    let details = line.details.iter().map(|(name, value)| (*name, value));
    let _ = write!(text, r#"{{"ts":"{}""#, timestamp(at));
    for (name, value) in fields.chain(details) {
        // The file may be the process's own output.
        let _ = write!(text, r#","{name}":{}"#, launch_script::escape(ascii_json(value)));
    }
    text.push_str("}\n");
}

/// The line that stands for `dropped` others.
pub(super) fn drop_notice(at: SystemTime, dropped: u64) -> String {
    let time = timestamp(at);
    format!("{{\"ts\":\"{time}\",\"operation\":\"lines-dropped\",\"dropped\":{dropped}}}\n")
}

fn key_object(key: &AuditKey) -> Value {
    let mut object = Map::from_iter([("action".to_owned(), json!(key.action))]);
    add_bytes(&mut object, "key", &key.key);
    if !key.range_end.is_empty() {
        add_bytes(&mut object, "range_end", &key.range_end);
    }
    if key.is_truncated {
        object.insert("truncated".to_owned(), json!(true));
    }
    object.into()
}
