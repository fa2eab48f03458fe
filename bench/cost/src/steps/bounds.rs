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

/// The exceptions are the rows of this page's table, which gives the reason for each.
const DESIGN: &str = include_str!("../../../../docs/design/runtime.md");

fn exceptions() -> impl Iterator<Item = Exception> {
    let section = DESIGN.split("\n#").find(|it| it.starts_with("## The longest step"));
    let rows = section.expect("the design has the section").lines();
    rows.filter(|row| row.starts_with("| `")).map(|row| {
        let cells: Vec<_> = row.split('|').map(|cell| cell.trim_matches([' ', '`'])).collect();
        let (table, phase) = cells[1].split_once(' ').expect("a row names a table and a phase");
        let number = |cell: &str| cell.parse().expect("a ceiling is a number");
        let is_barred = phase == "idle" || ["watch", "role"].iter().any(|it| table.contains(it));
        assert!(!is_barred, "idling, watches and changes of roles have no exceptions");
        Exception {
            table,
            phase,
            step_millions_max: number(cells[3]),
            growth_max: number(cells[4]),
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
