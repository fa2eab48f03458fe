//! Formats single measurements, tables and a description of the machine, for programs that print lines.

use std::time::Duration;

use comfy_table::{Table, presets};

use super::document::printable;
use super::units::{or_unknown, size};
use crate::host::Host;
use crate::load::Outcome;

/// Formats a duration in microseconds, with one decimal.
fn us(duration: Duration) -> String {
    format!("{:.1} us", duration.as_secs_f64() * 1e6)
}

/// Formats a duration in milliseconds, with two decimals.
pub fn ms(duration: Duration) -> String {
    format!("{:.2} ms", duration.as_secs_f64() * 1e3)
}

/// Pads the cells of each column to one width, and returns the lines.
pub(crate) fn align(grid: &[Vec<String>]) -> Vec<String> {
    let mut table = Table::new();
    let rows = grid.iter().map(|row| Vec::from_iter(row.iter().map(|cell| printable(cell))));
    table.load_style(presets::NOTHING).add_rows(rows);
    table.column_iter_mut().for_each(|column| _ = column.set_padding((0, 2)));
    table.lines().collect()
}

/// An empty Markdown table, whose columns also line up on a terminal.
pub(crate) fn table(head: &[&str]) -> Table {
    let mut table = Table::new();
    table.load_style(presets::ASCII_MARKDOWN).set_header(head);
    table
}

/// Formats the results of a load as one line.
pub fn line(outcome: &Outcome) -> String {
    let tally = &outcome.tally;
    let mut line = format!(
        "{:.0} ops/s, p50 {}, p99 {}",
        outcome.per_s(),
        us(tally.latency(0.5)),
        us(tally.latency(0.99))
    );
    if let Some(cpu_us) = outcome.cpu_us() {
        line += &format!(", server cpu {cpu_us:.2} us/op");
    }
    if 0 < tally.failures {
        let text = tally.failure.as_deref().unwrap_or("");
        line += &format!(", {} FAILED ({text})", tally.failures);
    }
    if 0 < tally.guards_failed {
        line += &format!(", {} guards failed", tally.guards_failed);
    }
    line
}

/// Describes the machine's CPUs, memory and kernel version.
pub fn machine() -> String {
    let Host { cpus, cpu_model, memory_bytes, kernel, architecture, .. } = Host::describe();
    let (model, memory) = (cpu_model.unwrap_or(architecture), or_unknown(memory_bytes, size));
    // Drop the vendor suffix after the version.
    let kernel = kernel.split('-').next().unwrap_or_default();
    format!("{cpus} cores ({model}), {memory} of memory, Linux {kernel}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_line_up_whatever_their_cells_hold() {
        let grid = [["数据", "1"], ["  a\nb", "22"]].map(|row| row.map(String::from).to_vec());
        assert_eq!(align(&grid), ["数据   1   ", "  a b  22  "]);
    }
}
