//! Renders the findings of `corestone doctor` as text or JSON.
//!
//! Invariants:
//! - Text from the system or from flags cannot control the terminal or begin a line of its own.
//! - Credentials in URLs are not printed.

use std::cmp::Reverse;
use std::fmt::Write;

use member::base::safe_text::{escaped_controls, for_terminal};
use member::base::secrets::redact;
use member::config::Settings;
use serde::Serialize;

use super::finding::{Finding, Status};
use super::units::count;

/// All that one run found. Its fields are those of the JSON output.
#[derive(Debug, Serialize)]
pub(super) struct Report {
    version: &'static str,
    status: Status,
    data_dir: String,
    wal_dir: String,
    member_pid: Option<u32>,
    /// The warnings that a member would log about its settings.
    notes: Vec<String>,
    checks: Vec<Finding>,
}

impl Report {
    pub(super) fn new(
        settings: &Settings,
        member_pid: Option<u32>,
        checks: Vec<Finding>,
    ) -> Report {
        let wal = settings.wal_directory.as_ref().unwrap_or(&settings.data_directory);
        Report {
            version: env!("CARGO_PKG_VERSION"),
            status: checks.iter().map(|finding| finding.status).fold(Status::Pass, Status::max),
            data_dir: settings.data_directory.display().to_string(),
            wal_dir: wal.display().to_string(),
            member_pid,
            notes: settings.warnings.clone(),
            checks,
        }
    }

    /// The most serious status of any finding. It is never `Unknown`.
    pub(super) fn status(&self) -> Status {
        self.status
    }

    pub(super) fn to_json(&self) -> String {
        let json = serde_json::to_string_pretty(self).expect("a report is numbers and text");
        format!("{}\n", for_terminal(&redact(&json)))
    }

    /// Failures come first, and then warnings.
    pub(super) fn to_text(&self, has_colour: bool) -> String {
        let mut text = String::new();
        let mut header = |label: &str, value: &str| {
            text += &format!("{label:LABEL_WIDTH$}{}\n", wrapped(value));
        };
        header("Data directory", &self.data_dir);
        if self.wal_dir != self.data_dir {
            header("WAL directory", &self.wal_dir);
        }
        match self.member_pid {
            Some(pid) => {
                header("Limits and CPUs", &format!("of the running member, process {pid}"))
            }
            None => header("Limits and CPUs", "of this shell; a service has its own"),
        }
        self.notes.iter().for_each(|note| header("Note", note));
        text.push('\n');
        let mut findings: Vec<_> = self.checks.iter().collect();
        findings.sort_by_key(|finding| Reverse(finding.status.max(Status::Pass)));
        findings.iter().for_each(|finding| write_finding(&mut text, finding, has_colour));
        let number = |status| self.checks.iter().filter(|it| it.status == status).count() as u64;
        let summary = format!(
            "\n{}, {}, {} passed, {} could not be determined\n",
            count(number(Status::Failure), "failure"),
            count(number(Status::Warning), "warning"),
            number(Status::Pass),
            number(Status::Unknown),
        );
        text + &summary
    }
}

fn write_finding(text: &mut String, finding: &Finding, has_colour: bool) {
    let (word, colour) = match finding.status {
        Status::Pass => ("pass", "32"),
        Status::Unknown => ("unknown", "2"),
        Status::Warning => ("WARNING", "1;33"),
        Status::Failure => ("FAILURE", "1;31"),
    };
    let word =
        if has_colour { format!("\x1b[{colour}m{word:7}\x1b[0m") } else { format!("{word:7}") };
    let found = match &finding.subject {
        Some(subject) => format!("{subject}: {}", finding.found),
        None => finding.found.clone(),
    };
    // Writing to a string cannot fail.
    let _ = writeln!(text, "{word} {:16}{}", finding.check.name(), wrapped(&found));
    for (label, advice) in [
        ("Why: ", finding.why.as_deref().map(wrapped)),
        ("Change: ", finding.change.as_deref().map(wrapped)),
        // A command stays on one line, so that it can be copied.
        ("Run: ", finding.command.as_deref().map(printable)),
    ] {
        if let Some(advice) = advice {
            let _ = writeln!(text, "{label:>LABEL_WIDTH$}{advice}");
        }
    }
}

/// Makes text printable, and breaks it at spaces into lines that continue after the labels.
fn wrapped(text: &str) -> String {
    let (mut lines, mut column) = (String::new(), 0);
    for word in printable(text).split(' ') {
        let width = word.chars().count();
        if 0 < column && TEXT_WIDTH < column + 1 + width {
            lines += &format!("\n{:LABEL_WIDTH$}", "");
            column = 0;
        } else if 0 < column {
            lines.push(' ');
            column += 1;
        }
        lines += word;
        column += width;
    }
    lines
}

/// Escapes control characters, and removes credentials from URLs.
fn printable(text: &str) -> String {
    escaped_controls(&redact(text))
}

const LABEL_WIDTH: usize = 24;
const TEXT_WIDTH: usize = 76;

#[cfg(test)]
mod tests {
    use super::super::finding::Check;
    use super::*;

    fn report(checks: Vec<Finding>) -> Report {
        Report::new(&Settings::check(Default::default()).unwrap(), None, checks)
    }

    #[test]
    fn the_most_serious_finding_decides_and_unknown_ones_do_not_count() {
        let mut checks = vec![Check::Swap.unknown("")];
        assert_eq!(report(checks.clone()).status(), Status::Pass);
        checks.push(Check::Swap.warning("", "", ""));
        assert_eq!(report(checks.clone()).status(), Status::Warning);
        checks.insert(0, Check::Kernel.failure("", "", ""));
        assert_eq!(report(checks).status(), Status::Failure);
    }

    #[test]
    fn the_text_begins_with_what_is_wrong_and_the_json_keeps_its_order() {
        let report = report(vec![
            Check::Kernel.unknown(""),
            Check::Memlock.pass(""),
            Check::Tasks.warning("", "", ""),
            Check::Swap.failure("", "", ""),
        ]);
        let is_in_order =
            |text: String, names: [&str; 4]| names.map(|name| text.find(name).unwrap()).is_sorted();
        assert!(is_in_order(report.to_text(false), ["swap", "tasks", "kernel", "memlock"]));
        assert!(is_in_order(report.to_json(), ["kernel", "memlock", "tasks", "swap"]));
    }

    #[test]
    fn text_from_outside_stays_text() {
        let odd = "a\x1b[2J\nb\u{9b}\u{202e}";
        let finding = Check::Swap.warning(odd, odd, "http://user:secret@host:1");
        let report = report(vec![finding.about(odd).command(odd)]);
        for output in [report.to_text(false), report.to_json()] {
            assert!(!output.contains(['\x1b', '\u{9b}', '\u{202e}']), "{output}");
            assert!(!output.contains("\nb") && !output.contains("secret"), "{output}");
        }
        let json: serde_json::Value = serde_json::from_str(&report.to_json()).unwrap();
        assert_eq!(json["checks"][0]["found"], odd);
        assert!(report.to_text(true).contains("\x1b[1;33mWARNING\x1b[0m swap"));
    }

    #[test]
    fn long_text_is_wrapped_but_a_command_is_not() {
        let long = "word ".repeat(40);
        let text =
            report(vec![Check::Swap.warning(&long, &long, "").command(&long)]).to_text(false);
        let too_long: Vec<_> = text.lines().filter(|line| 100 < line.len()).collect();
        assert!(matches!(too_long[..], [line] if line.contains("Run: word")), "{text}");
    }
}
