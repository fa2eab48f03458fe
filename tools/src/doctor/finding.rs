//! The checks of `corestone doctor`, and what one of them found.
//!
//! Invariants:
//! - The names of checks and statuses are machine-readable output, and never change.
//! - A warning or failure has advice: what to change, and why.

use clap::ValueEnum;
use serde::Serialize;

/// One check. The report lists them in this order, but its text begins with failures and warnings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Check {
    Kernel,
    IoUring,
    SystemCalls,
    Memlock,
    OpenFiles,
    Tasks,
    Directory,
    FileSystem,
    MountOptions,
    FreeSpace,
    DirectIo,
    DiskCache,
    DiskScheduler,
    DiskRotation,
    SyncLatency,
    Placement,
    CpuGovernor,
    CgroupCpu,
    CgroupMemory,
    PageSize,
    CgroupIo,
    Interrupts,
    Swap,
    ClockSource,
    PeerRoundTrip,
}

/// The outcome of a check, from the least to the most serious.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Status {
    /// The host does not show what the check needs.
    Unknown,
    Pass,
    /// A member works, but more slowly or less reliably than it could.
    Warning,
    /// A member cannot start, cannot keep up its part in a cluster, or can lose data.
    Failure,
}

/// The result of one check for one subject.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Finding {
    #[serde(rename = "id")]
    pub check: Check,
    pub status: Status,
    /// The directory, device or peer URL, for a check that can have several.
    pub subject: Option<String>,
    pub found: String,
    pub why: Option<String>,
    pub change: Option<String>,
    /// A shell command that makes the change.
    pub command: Option<String>,
    /// Measurements and other facts for programs.
    pub values: serde_json::Map<String, serde_json::Value>,
}

impl Check {
    pub(super) fn name(self) -> String {
        self.to_possible_value().expect("no check is hidden").get_name().to_owned()
    }

    pub(super) fn pass(self, found: impl Into<String>) -> Finding {
        Finding {
            check: self,
            status: Status::Pass,
            subject: None,
            found: found.into(),
            why: None,
            change: None,
            command: None,
            values: serde_json::Map::new(),
        }
    }

    pub(super) fn unknown(self, found: impl Into<String>) -> Finding {
        Finding { status: Status::Unknown, ..self.pass(found) }
    }

    pub(super) fn warning(
        self,
        found: impl Into<String>,
        why: impl Into<String>,
        change: impl Into<String>,
    ) -> Finding {
        Finding { status: Status::Warning, ..self.pass(found).advise(why, change) }
    }

    pub(super) fn failure(
        self,
        found: impl Into<String>,
        why: impl Into<String>,
        change: impl Into<String>,
    ) -> Finding {
        Finding { status: Status::Failure, ..self.pass(found).advise(why, change) }
    }
}

impl Finding {
    pub(super) fn advise(self, why: impl Into<String>, change: impl Into<String>) -> Finding {
        Finding { why: Some(why.into()), change: Some(change.into()), ..self }
    }

    pub(super) fn about(self, subject: impl ToString) -> Finding {
        Finding { subject: Some(subject.to_string()), ..self }
    }

    pub(super) fn command(self, command: impl Into<String>) -> Finding {
        Finding { command: Some(command.into()), ..self }
    }

    pub(super) fn value(mut self, name: &str, value: impl Into<serde_json::Value>) -> Finding {
        self.values.insert(name.to_owned(), value.into());
        self
    }

    /// Asserts the status, and that `text` is part of what the finding says.
    #[cfg(test)]
    #[track_caller]
    pub(super) fn assert(&self, status: Status, text: &str) {
        let parts = [&self.subject, &self.why, &self.change, &self.command];
        let has_text = parts.into_iter().flatten().chain([&self.found]).any(|it| it.contains(text));
        assert!(self.status == status && has_text, "expected {status:?} and {text:?}: {self:#?}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_lists_every_check_under_its_json_name() {
        let manual = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/doctor.md");
        let manual = std::fs::read_to_string(manual).unwrap();
        for check in Check::value_variants() {
            assert_eq!(serde_json::json!(check), check.name());
            assert!(manual.contains(&format!("`{}`", check.name())), "{check:?}");
        }
    }
}
