//! `corestone inspect compare`: shows which stopped member is ahead in which keyspace, and prints the
//! steps of a forced recovery that keeps the newest copy of each.
//!
//! Invariant: the exit status is 0 only if the steps keep every committed write that the compared
//! members hold.
//!
//! Source: docs/reference/recovery.md and docs/design/repair.md.

mod choice;
mod report;
mod steps;

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use choice::{Choice, Row};
use clap::ValueEnum;
use member::base::safe_text::{ascii_json, shell_word};
use report::{Report, State};
use serde_json::{Value, json};
use steps::Step;

use super::{InspectError, Verdict};
use crate::common::table::draw_table;

/// An output format.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(super) enum Format {
    Table,
    Json,
}

/// Prints one member's report.
pub(super) fn report(
    data: &Path,
    wal: Option<&Path>,
    out: &mut impl Write,
    notes: &mut impl Write,
) -> Result<Verdict, InspectError> {
    let report = Report::of_directory(data, wal)?;
    writeln!(out, "{}", ascii_json(&report))?;
    let mut verdict = Verdict::corrupt_if(report.has_lost_wal);
    for group in report.groups.iter().filter(|group| group.state != State::Intact) {
        let problem = group.problem.as_deref().unwrap_or("this member holds none of its data");
        writeln!(notes, "Warning: keyspace {}: {problem}", group.name)?;
        verdict = Verdict::Corrupt;
    }
    Ok(verdict)
}

/// Compares data directories and report files.
pub(super) fn compare(
    paths: &[PathBuf],
    format: Format,
    out: &mut impl Write,
    notes: &mut impl Write,
) -> Result<Verdict, InspectError> {
    let members = read_members(paths)?;
    let choice = Choice::new(&members).ok_or(InspectError::NothingToRecover)?;
    let steps = steps::plan(&choice);
    match format {
        Format::Table => show(&members, &choice, &steps, out)?,
        Format::Json => writeln!(out, "{}", ascii_json(&to_json(&members, &choice, &steps)))?,
    }
    out.flush()?;
    choice.warnings.iter().try_for_each(|warning| writeln!(notes, "Warning: {warning}"))?;
    Ok(Verdict::corrupt_if(!choice.warnings.is_empty()))
}

/// Returns the members' reports, with distinct names.
fn read_members(paths: &[PathBuf]) -> Result<Vec<Report>, InspectError> {
    let mut members: Vec<Report> = Vec::new();
    for path in paths {
        let mut member = Report::open(path)?;
        for (other, other_path) in members.iter().zip(paths) {
            let reason = if other.cluster_id != member.cluster_id {
                "they belong to different clusters"
            } else if other.epoch != member.epoch {
                "one has been forced since they last ran together"
            } else if other.member_id == member.member_id {
                "they are the same member"
            } else {
                continue;
            };
            return Err(InspectError::Incomparable(other_path.clone(), path.clone(), reason));
        }
        // A member's replacement may have its name.
        if members.iter().any(|other| other.name == member.name) {
            member.name = format!("{}-{}", member.name, member.member_id);
        }
        members.push(member);
    }
    Ok(members)
}

fn show(
    members: &[Report],
    choice: &Choice<'_>,
    steps: &[Step],
    out: &mut impl Write,
) -> io::Result<()> {
    let names = members.iter().map(|member| member.name.as_str());
    let columns: Vec<&str> = ["KEYSPACE"].into_iter().chain(names).chain(["KEEP"]).collect();
    writeln!(out, "{}", draw_table(&columns, choice.rows.iter().map(|row| cells(members, row))))?;
    let Report { name, data_dir, .. } = choice.base;
    match choice.is_rebuilt {
        true => writeln!(out, "\nRebuild {name} ({data_dir}): damage prevents forcing it.")?,
        false => writeln!(out, "\nForce {name} ({data_dir}).")?,
    }
    writeln!(out, "Work as the member's user, in an empty directory on each host.")?;
    for (step, number) in steps.iter().zip(1..) {
        writeln!(out, "\n{number}. On {}, {}.", step.member, step.description)?;
        for command in &step.commands {
            let words: Vec<_> = command.iter().map(|word| shell_word(word)).collect();
            writeln!(out, "     {}", words.join(" "))?;
        }
    }
    writeln!(out, "\nAdd new members once `corestone ctl cluster check --wait 5m` succeeds.")
}

fn cells(members: &[Report], row: &Row<'_>) -> Vec<String> {
    let cell = |member: &Report| match member.copy_of(row.group).map(|copy| copy.rank()) {
        None => "-".to_owned(),
        Some((State::Missing, ..)) => "MISSING".to_owned(),
        Some((State::Damaged, term, index)) => format!("DAMAGED: term {term}, entry {index}"),
        Some((State::Intact, term, index)) => format!("term {term}, entry {index}"),
    };
    let none = if row.is_dropped { "(dropped)" } else { "NONE" };
    let kept = row.kept.map_or(none, |(member, _)| &member.name).to_owned();
    [row.group.name.clone()].into_iter().chain(members.iter().map(cell)).chain([kept]).collect()
}

fn to_json(members: &[Report], choice: &Choice<'_>, steps: &[Step]) -> Value {
    let group = |row: &Row<'_>| {
        let (group, keep) = (row.group, row.kept.map(|(member, _)| &member.name));
        json!({ "id": group.id, "name": group.name, "keep": keep, "dropped": row.is_dropped })
    };
    json!({
        "members": members,
        "groups": choice.rows.iter().map(group).collect::<Vec<_>>(),
        "member": choice.base.name,
        "steps": steps,
        "warnings": choice.warnings,
    })
}
