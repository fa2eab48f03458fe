//! The gate's two bounds, and the exceptions to them.

use super::meter::Phase;

const MILLION: u64 = 1_000_000;
/// The instructions of one step.
const STEP_MAX: u64 = 10 * MILLION;
/// How much a phase's total may grow with ten times the items.
const GROWTH_MAX: u64 = 20;

/// A phase with a higher ceiling.
struct Exception {
    table: &'static str,
    phase: &'static str,
    step_millions_max: u64,
    growth_max: u64,
}

/// One exception on each line that is neither empty nor a comment. The file explains its columns.
const EXCEPTIONS: &str = include_str!("exceptions.txt");

fn exceptions() -> impl Iterator<Item = Exception> {
    let lines = EXCEPTIONS.lines().map(str::trim);
    lines.filter(|line| !line.is_empty() && !line.starts_with('#')).map(|row| {
        let cells: Vec<&'static str> = row.split_whitespace().collect();
        assert_eq!(cells.len(), 4, "a row has a table, a phase and two ceilings: {row}");
        let (table, phase) = (cells[0], cells[1]);
        let number = |cell: &str| cell.parse::<u64>().expect("a ceiling is a number");
        let is_barred = phase == "idle" || ["watch", "role"].iter().any(|it| table.contains(it));
        assert!(!is_barred, "idling, watches and changes of roles have no exceptions");
        Exception {
            table,
            phase,
            step_millions_max: number(cells[2]),
            growth_max: number(cells[3]),
        }
    })
}

/// Compares a phase at N and at 10 N with the bounds. Returns a remark, or the fault.
pub fn judge(table: &str, small: &Phase, large: &Phase) -> Result<&'static str, &'static str> {
    let exception = exceptions().find(|it| (it.table, it.phase) == (table, &large.name));
    let (step_max, growth_max) = exception
        .as_ref()
        .map_or((STEP_MAX, GROWTH_MAX), |it| (it.step_millions_max * MILLION, it.growth_max));
    // A total that would fit in one step says more about the timers that fell into it than about the table.
    let total_max = (growth_max * small.total).max(STEP_MAX);
    match (step_max < large.longest.max(small.longest), total_max < large.total) {
        (true, true) => Err("TOO LONG AND GROWS TOO FAST"),
        (true, false) => Err("TOO LONG"),
        (false, true) => Err("GROWS TOO FAST"),
        (false, false) => Ok(if exception.is_some() { "  an exception" } else { "" }),
    }
}
