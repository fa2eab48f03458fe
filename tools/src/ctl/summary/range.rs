//! The output of `corestone ctl get --summary`, in each format.

use corestone_client::{KeyValue, RangeResponse};
use member::base::safe_text::{add_bytes, ascii_json};
use serde_json::{Value, json};

use super::Summary;
use crate::ctl::json::Header;
use crate::ctl::output::Text;
use crate::ctl::printer::Format::{Json, Simple, Table};
use crate::ctl::printer::Output;

/// Every row is padded to the widest cell, so one long cell would inflate the whole table.
const CELL_CHARACTERS_MAX: usize = 120;

pub(in crate::ctl) const SUMMARIES: &Output<RangeResponse> =
    &[(Simple, show_simple), (Table, show_table), (Json, show_json)];

fn show_simple(out: &mut Text, range: &RangeResponse) {
    for kv in range.kvs.iter() {
        let lines = Summary::of(kv.value).lines().join("\n  ");
        out.line(format!("{}\n  {lines}", out.style.key_text(kv.key)));
    }
}

fn show_table(out: &mut Text, range: &RangeResponse) {
    let style = out.style;
    let row = |kv: KeyValue<'_>| {
        let cells = [style.key_text(kv.key)].into_iter().chain(Summary::of(kv.value).cells());
        cells.map(shortened).collect()
    };
    out.table(&[&["KEY"][..], &Summary::COLUMNS].concat(), range.kvs.iter().map(row));
}

fn show_json(out: &mut Text, range: &RangeResponse) {
    let entry = |kv: KeyValue<'_>| {
        let mut entry = json!({
            "create_revision": kv.create_revision,
            "mod_revision": kv.mod_revision,
            "version": kv.version,
            "lease": kv.lease,
            "summary": Summary::of(kv.value),
        });
        add_bytes(entry.as_object_mut().expect("it is an object"), "key", kv.key);
        entry
    };
    let mut response =
        json!({"header": Header::of(&out.header), "more": range.more, "count": range.count});
    response["kvs"] = Value::from_iter(range.kvs.iter().map(entry));
    out.line(ascii_json(&response));
}

fn shortened(cell: String) -> String {
    match cell.char_indices().nth(CELL_CHARACTERS_MAX) {
        Some((end, _)) => format!("{}...", &cell[..end]),
        None => cell,
    }
}
