//! What a core counts about the versions that gRPC clients say they are made for.
//!
//! Invariant: a client may say anything, so whatever is no version of etcd's third API counts as unknown
//! and takes no room of its own. The name and its labels are etcd's (fact sheet of operations, section 4).

use std::fmt::Write;

use crate::metrics::counters::Counters;

/// Calls with one message each way, and all others.
const KINDS: [&str; 2] = ["stream", "unary"];
/// Minor versions that are told apart.
const MINORS: usize = 16;
/// A cell for each, and one for what is unknown.
const PER_KIND: usize = MINORS + 1;
/// Cells of the table.
pub(crate) const COUNTERS: usize = KINDS.len() * PER_KIND;

/// A call began, in the table that begins at `start`.
pub(crate) fn count(cells: &Counters, start: usize, is_unary: bool, minor: Option<u8>) {
    let slot = minor.map_or(MINORS, |minor| usize::from(minor).min(MINORS));
    cells.add(start + usize::from(is_unary) * PER_KIND + slot, 1);
}

/// Adds the family to the text, from the tables of all cores.
pub(crate) fn render(text: &mut String, tables: &[&[u64]]) {
    let name = "etcd_server_client_requests_total";
    let _ =
        write!(text, "# HELP {name} Calls by their clients' versions.\n# TYPE {name} counter\n");
    for at in 0..COUNTERS {
        let value = tables.iter().map(|cells| cells[at]).sum::<u64>();
        // Most versions are never seen.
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
        let cells = Counters::new(3 + COUNTERS);
        for minor in [Some(7), Some(7), Some(15), Some(16), Some(99), None] {
            count(&cells, 3, true, minor);
        }
        count(&cells, 3, false, Some(0));
        let (mut text, copied) = (String::new(), cells.snapshot());
        // Two cores count alike.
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
