//! Records the results of the checks behind `/livez` and `/readyz`, and the cluster's active alarms,
//! in an event-loop thread's array of metric counters. Names and labels are etcd's.
//!
//! Invariants:
//! - Any thread may serve a check, so each records when it did. The newest result is reported.
//! - Alarms beyond the table's size are not shown.

use std::fmt::Write;

use api::AlarmType;

use super::begin_family;
use super::counters::Counters;

/// The endpoint and the name of each check.
const CHECKS: [(&str, &str); 7] = [
    ("livez", "serializable_read"),
    ("readyz", "data_corruption"),
    ("readyz", "serializable_read"),
    ("readyz", "linearizable_read"),
    ("readyz", "non_learner"),
    ("readyz", "standby"),
    ("readyz", "keyspaces"),
];
/// A check's counters: its failures, its successes, and its last result. The last result holds the
/// time above its lowest bit, which is set for a success.
const PER_CHECK: usize = 3;
const LAST_RESULT_AT: usize = 2;
/// The number of alarms, followed by a member ID and an index into `ALARM_NAMES` for each.
const ALARMS_AT: usize = CHECKS.len() * PER_CHECK;
const ALARMS_MAX: usize = 32;
const ALARM_NAMES: [&str; 2] = ["NOSPACE", "CORRUPT"];
/// The number of counters in the table.
pub(super) const COUNTERS: usize = ALARMS_AT + 1 + 2 * ALARMS_MAX;

/// Records the result of a check in the table that begins at index `start`.
pub(super) fn count_check(
    counters: &Counters,
    start: usize,
    check: (&str, &str),
    is_success: bool,
    now_us: u64,
) {
    let slot = CHECKS.iter().position(|known| *known == check).expect("every check is listed");
    let at = start + slot * PER_CHECK;
    counters.add(at + usize::from(is_success), 1);
    counters.set(at + LAST_RESULT_AT, now_us << 1 | u64::from(is_success));
}

/// Replaces the alarms in the table that begins at index `start`.
pub(super) fn set_alarms(counters: &Counters, start: usize, alarms: &[(u64, AlarmType)]) {
    let (at, alarms) = (start + ALARMS_AT, &alarms[..alarms.len().min(ALARMS_MAX)]);
    for (slot, (member, alarm)) in alarms.iter().enumerate() {
        let name = match alarm {
            AlarmType::NoSpace => 0,
            AlarmType::Corrupt => 1,
        };
        counters.set(at + 1 + 2 * slot, *member);
        counters.set(at + 2 + 2 * slot, name);
    }
    counters.set(at, alarms.len() as u64);
}

/// Appends the metrics to `text`, from the tables of all cores. The keyspace's owner must be first.
pub(super) fn render(text: &mut String, tables: &[&[u64]]) {
    let values = |slot: usize, offset: usize| {
        tables.iter().map(move |table| table[slot * PER_CHECK + offset])
    };
    let name = "etcd_server_healthchecks_total";
    let help = "Checks run for /livez and /readyz, by result.";
    begin_family(text, name, "counter", help);
    for (slot, (endpoint, check)) in CHECKS.iter().enumerate() {
        for (offset, status) in ["error", "success"].iter().enumerate() {
            let labels = format!("name=\"{check}\",status=\"{status}\",type=\"{endpoint}\"");
            let _ = writeln!(text, "{name}{{{labels}}} {}", values(slot, offset).sum::<u64>());
        }
    }
    let name = "etcd_server_healthcheck";
    let help = "1 if a check passed when it last ran, otherwise 0. Absent until it has run.";
    begin_family(text, name, "gauge", help);
    for (slot, (endpoint, check)) in CHECKS.iter().enumerate() {
        if let Some(last) = values(slot, LAST_RESULT_AT).max().filter(|last| *last != 0) {
            let _ = writeln!(text, "{name}{{name=\"{check}\",type=\"{endpoint}\"}} {}", last & 1);
        }
    }
    let name = "etcd_debugging_server_alarms";
    let help = "1 for each active alarm, with the ID of the member that raised it.";
    begin_family(text, name, "gauge", help);
    let (count, slots) = (tables[0][ALARMS_AT] as usize, &tables[0][ALARMS_AT + 1..]);
    let mut alarms: Vec<_> = slots.chunks_exact(2).take(count).collect();
    // A copy that was taken during an update may hold an alarm twice.
    alarms.sort_unstable();
    alarms.dedup();
    for alarm in alarms {
        let (member, kind) = (alarm[0], ALARM_NAMES[alarm[1] as usize]);
        let _ = writeln!(text, "{name}{{alarm_type=\"{kind}\",server_id=\"{member:x}\"}} 1");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rendered(cores: &[Counters]) -> String {
        let copies: Vec<_> = cores.iter().map(Counters::snapshot).collect();
        let mut text = String::new();
        render(&mut text, &copies.iter().map(|copy| &copy[3..]).collect::<Vec<_>>());
        text
    }

    #[test]
    fn the_newest_result_of_any_core_is_shown() {
        let cores = [Counters::new(3 + COUNTERS), Counters::new(3 + COUNTERS)];
        let check = ("readyz", "non_learner");
        count_check(&cores[0], 3, check, true, 10);
        count_check(&cores[1], 3, check, true, 20);
        count_check(&cores[1], 3, check, false, 30);
        let gauge = "etcd_server_healthcheck{name=\"non_learner\",type=\"readyz\"}";
        let text = rendered(&cores);
        assert!(text.contains(&format!("{gauge} 0\n")), "{text}");
        assert!(text.contains("{name=\"non_learner\",status=\"success\",type=\"readyz\"} 2\n"));
        assert_eq!(text.matches("etcd_server_healthcheck{").count(), 1);
        count_check(&cores[0], 3, check, true, 40);
        assert!(rendered(&cores).contains(&format!("{gauge} 1\n")));
    }

    #[test]
    fn an_alarm_is_shown_until_it_is_cleared() {
        let cores = [Counters::new(3 + COUNTERS)];
        let many: Vec<_> = (1..100).map(|member| (member, AlarmType::NoSpace)).collect();
        set_alarms(&cores[0], 3, &many);
        assert_eq!(rendered(&cores).matches("NOSPACE").count(), ALARMS_MAX);
        set_alarms(&cores[0], 3, &[(0xab, AlarmType::Corrupt)]);
        let text = rendered(&cores);
        assert!(text.ends_with(
            "gauge\netcd_debugging_server_alarms{alarm_type=\"CORRUPT\",server_id=\"ab\"} 1\n"
        ));
    }
}
