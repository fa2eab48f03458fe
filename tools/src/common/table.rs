//! Draws tables as etcdctl and etcdutl do.

use std::io::{self, Write};

/// Draws a table with centred headings and right-aligned cells.
pub(crate) fn draw_table(
    out: &mut Vec<u8>,
    columns: &[&str],
    rows: &[Vec<String>],
) -> io::Result<()> {
    let size = |text: &str| text.chars().count();
    let widths: Vec<usize> = (0..columns.len())
        .map(|slot| {
            let cells = rows.iter().map(|row| size(&row[slot]));
            cells.chain([size(columns[slot])]).max().unwrap_or(0)
        })
        .collect();
    let rule = |out: &mut Vec<u8>, [left, middle, right]: [&str; 3]| {
        let lines: Vec<String> = widths.iter().map(|width| "─".repeat(width + 2)).collect();
        writeln!(out, "{left}{}{right}", lines.join(middle))
    };
    rule(out, ["┌", "┬", "┐"])?;
    let names = columns.iter().zip(&widths).map(|(name, width)| format!(" {name:^width$} "));
    writeln!(out, "│{}│", names.collect::<Vec<_>>().join("│"))?;
    rule(out, ["├", "┼", "┤"])?;
    for row in rows {
        let cells = row.iter().zip(&widths).map(|(cell, width)| format!(" {cell:>width$} "));
        writeln!(out, "│{}│", cells.collect::<Vec<_>>().join("│"))?;
    }
    rule(out, ["└", "┴", "┘"])
}
