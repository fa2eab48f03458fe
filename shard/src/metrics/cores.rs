//! The metric `corestone_core_busy_seconds_total`. Unlike the others, it is not combined over the cores,
//! because one full core limits its keyspaces however idle the rest are.

use std::fmt::Write;

use super::BUSY_AT;
use super::begin_family;
use super::counters::Counters;
use crate::ids::CoreId;

/// Renders the series of these cores in the Prometheus text format.
pub fn render<'a>(cores: impl IntoIterator<Item = (CoreId, &'a Counters)>) -> String {
    let name = "corestone_core_busy_seconds_total";
    let help = "The time in which each core was not waiting for work, including its system calls. A \
                rate near 1 means that the core is full.";
    let mut text = String::new();
    begin_family(&mut text, name, "counter", help);
    for (CoreId(core), counters) in cores {
        let _ = writeln!(text, "{name}{{core=\"{core}\"}} {}", counters.get(BUSY_AT) as f64 / 1e6);
    }
    text
}
