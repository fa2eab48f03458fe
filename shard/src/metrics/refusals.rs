//! The metric `corestone_keyspace_refused_total`, which counts the calls beyond the operator's limits.

use std::fmt::Write;

use api::policy::Limit;

use super::begin_family;
use super::counters::Counters;

/// Why a keyspace's policy forbids a call.
#[derive(Clone, Copy, Debug)]
#[allow(missing_docs)]
pub enum Cause {
    Limit(Limit),
    ReadOnly,
}

impl Cause {
    pub(crate) const COUNT: usize = Limit::ALL.len() + 1;

    pub(crate) fn number(self) -> usize {
        match self {
            Cause::Limit(limit) => limit as usize,
            Cause::ReadOnly => Limit::ALL.len(),
        }
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Cause::Limit(limit) => limit.name(),
            Cause::ReadOnly => "read-only",
        }
    }
}

/// The counts of one group. Its core writes them, and any thread may read a clone.
#[derive(Clone, Debug)]
pub struct Refusals(Counters);

impl Default for Refusals {
    fn default() -> Refusals {
        Refusals(Counters::new(2 * Cause::COUNT))
    }
}

impl Refusals {
    /// Counts a call, which `is_served` if the limit only warns.
    pub fn add(&self, cause: Cause, is_served: bool) {
        self.0.add(2 * cause.number() + usize::from(is_served), 1);
    }

    fn by_mode(&self, cause: Cause) -> [(&'static str, u64); 2] {
        [("enforce", 0), ("warn", 1)].map(|(mode, at)| (mode, self.0.get(2 * cause.number() + at)))
    }

    pub(crate) fn total(&self, cause: Cause) -> u64 {
        self.by_mode(cause).iter().map(|(_, count)| count).sum()
    }
}

/// Renders the counts of groups, each given with its labels.
pub(super) fn render<'a>(groups: impl Iterator<Item = (&'a str, &'a Refusals)>) -> String {
    let name = "corestone_keyspace_refused_total";
    let help = "Calls beyond a limit of any keyspace or of one of its users. In the mode warn, they \
                were served. Absent while there are none.";
    let mut text = String::new();
    begin_family(&mut text, name, "counter", help);
    for (labels, refusals) in groups {
        for cause in Limit::ALL.map(Cause::Limit).into_iter().chain([Cause::ReadOnly]) {
            for (mode, count) in refusals.by_mode(cause).into_iter().filter(|it| 0 < it.1) {
                let limit = cause.name();
                let _ =
                    writeln!(text, "{name}{{{labels},limit=\"{limit}\",mode=\"{mode}\"}} {count}");
            }
        }
    }
    text
}
