//! The output of `corestone ctl get --summary`, in each format.

use std::io::{self, Write};

use corestone_client::{KeyValue, RangeResponse, ResponseHeader};
use member::base::safe_text::{add_bytes, ascii_json, escaped};
use serde_json::{Value, json};

use super::Summary;
use crate::common::table::draw_table;
use crate::ctl::json::Header;
use crate::ctl::printable::Style;

/// Every row is padded to the widest cell, so one long cell would inflate the whole table.
const CELL_CHARACTERS_MAX: usize = 120;

pub(in crate::ctl) fn show_simple(
    out: &mut Vec<u8>,
    range: &RangeResponse,
    style: Style,
) -> io::Result<()> {
    range.kvs.iter().try_for_each(|kv| {
        let lines = Summary::of(kv.value).lines().join("\n  ");
        writeln!(out, "{}\n  {lines}", key_text(kv.key, style))
    })
}

pub(in crate::ctl) fn show_table(
    out: &mut Vec<u8>,
    range: &RangeResponse,
    style: Style,
) -> io::Result<()> {
    let row = |kv: KeyValue<'_>| {
        let cells = [key_text(kv.key, style)].into_iter().chain(Summary::of(kv.value).cells());
        cells.map(shortened).collect()
    };
    let rows: Vec<Vec<String>> = range.kvs.iter().map(row).collect();
    draw_table(out, &[&["KEY"][..], &Summary::COLUMNS].concat(), &rows)
}

pub(in crate::ctl) fn show_json(
    out: &mut Vec<u8>,
    header: &ResponseHeader,
    range: &RangeResponse,
) -> io::Result<()> {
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
        json!({"header": Header::of(header), "more": range.more, "count": range.count});
    response["kvs"] = Value::from_iter(range.kvs.iter().map(entry));
    writeln!(out, "{}", ascii_json(&response))
}

fn key_text(key: &[u8], style: Style) -> String {
    match style.hex {
        true => key.iter().map(|byte| format!("\\x{byte:02x}")).collect(),
        false => escaped(key),
    }
}

fn shortened(cell: String) -> String {
    match cell.char_indices().nth(CELL_CHARACTERS_MAX) {
        Some((end, _)) => format!("{}...", &cell[..end]),
        None => cell,
    }
}
