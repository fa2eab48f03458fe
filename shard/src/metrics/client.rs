//! Counts gRPC calls by the etcd API version that the client reports. The metric has the same name
//! and labels as in etcd.
//!
//! Invariants:
//! - Any version other than 3.0 to 3.15 is counted as `unknown`, so clients cannot increase the
//!   number of counters.

use std::fmt::Write;

use super::begin_family;
use crate::metrics::counters::Counters;

/// Values of the `type` label, indexed by whether the call is unary.
const KINDS: [&str; 2] = ["stream", "unary"];
/// The number of minor versions that are counted separately.
const MINORS: usize = 16;
/// One counter per minor version, and one for unknown versions.
const PER_KIND: usize = MINORS + 1;
/// The number of counters in the table.
pub(crate) const COUNTERS: usize = KINDS.len() * PER_KIND;

/// Counts one call in the table that begins at index `start`.
pub(crate) fn count(counters: &Counters, start: usize, is_unary: bool, minor: Option<u8>) {
    let slot = minor.map_or(MINORS, |minor| usize::from(minor).min(MINORS));
    counters.add(start + usize::from(is_unary) * PER_KIND + slot, 1);
}

/// Appends the metric to `text`, summed over the tables of all cores.
pub(crate) fn render(text: &mut String, tables: &[&[u64]]) {
    let name = "etcd_server_client_requests_total";
    let help = "RPCs started, by the etcd API version that the client reports.";
    begin_family(text, name, "counter", help);
    for at in 0..COUNTERS {
        let value = tables.iter().map(|counters| counters[at]).sum::<u64>();
        // Most versions never occur, so zero counts are omitted.
        if value == 0 {
            continue;
        }
        let (kind, version) = match (KINDS[at / PER_KIND], at % PER_KIND) {
            (kind, MINORS) => (kind, "unknown".to_string()),
            (kind, minor) => (kind, format!("3.{minor}")),
        };
        let labels = format!("client_api_version=\"{version}\",type=\"{kind}\"");
        let _ = writeln!(text, "{name}{{{labels}}} {value}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_are_counted_by_kind_and_version() {
        let counters = Counters::new(3 + COUNTERS);
        for minor in [Some(7), Some(7), Some(15), Some(16), Some(99), None] {
            count(&counters, 3, true, minor);
        }
        count(&counters, 3, false, Some(0));
        let (mut text, copied) = (String::new(), counters.snapshot());
        // Two cores with the same counts.
        render(&mut text, &[&copied[3..], &copied[3..]]);
        let name = "etcd_server_client_requests_total";
        let lines: Vec<_> = text.lines().filter_map(|line| line.strip_prefix(name)).collect();
        assert_eq!(
            lines,
            [
                "{client_api_version=\"3.0\",type=\"stream\"} 2",
                "{client_api_version=\"3.7\",type=\"unary\"} 4",
                "{client_api_version=\"3.15\",type=\"unary\"} 2",
                "{client_api_version=\"unknown\",type=\"unary\"} 6",
            ]
        );
    }
}
