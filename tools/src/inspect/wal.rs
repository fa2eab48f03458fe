//! `corestone inspect wal`: prints the segments, Raft groups and corruption that recovery finds in
//! a member's WALs.

use std::io::{self, Write};
use std::path::Path;

use engine::wal::position::GroupId;
use engine::wal::recovered::{RecoverError, Recovered, RecoveredGroup};

use super::group::Group;
use super::segments::{Segments, corrupt_gaps, is_corrupt, is_truncated};
use super::{InspectError, Verdict};

/// Prints one WAL. `groups` gives the groups their names.
pub(super) fn inspect(
    path: &Path,
    groups: &[Group],
    out: &mut impl Write,
) -> Result<Verdict, InspectError> {
    let name = &path.file_name().unwrap_or_default().to_string_lossy();
    if !path.is_dir() {
        writeln!(out, "{name}: MISSING: if the member runs with --wal-dir, pass the same flag")?;
        return Ok(Verdict::Corrupt);
    }
    let segments = Segments::new(path);
    match segments.recover() {
        Ok(recovered) => {
            show(name, &recovered, groups, out)?;
            Ok(Verdict::corrupt_if(is_corrupt(&recovered)))
        }
        Err(RecoverError::NoFrames) if segments.is_new() => {
            writeln!(out, "{name}: no segments yet")?;
            Ok(Verdict::Intact)
        }
        Err(error) => {
            writeln!(out, "{name}: DAMAGED: {error}")?;
            Ok(Verdict::Corrupt)
        }
    }
}

fn show(
    name: &str,
    recovered: &Recovered,
    groups: &[Group],
    out: &mut impl Write,
) -> io::Result<()> {
    let Recovered { log_id, run, end, frames, records, .. } = recovered;
    writeln!(out, "{name}: log {:016x}, run {}, ends at {end}", log_id.0, run.0)?;
    writeln!(out, "  {frames} intact frames with {records} records")?;
    for file in &recovered.segments {
        let size_problem =
            if is_truncated(file) { "; DAMAGED: not a valid segment size" } else { "" };
        writeln!(out, "  segment {}: {} bytes{size_problem}", file.id.0, file.size_bytes)?;
    }
    for (id, group) in &recovered.groups {
        let name = groups.iter().find(|it| it.paths.group == *id).map(Group::name);
        show_group(*id, name.as_deref().unwrap_or("(dropped)"), group, out)?;
    }
    for (key, value) in &recovered.metadata {
        writeln!(out, "  note {key}: {} bytes", value.len())?;
    }
    for gap in corrupt_gaps(recovered) {
        let what = if gap.has_directory {
            "their contents are listed in the frame directory"
        } else {
            "their contents are unknown"
        };
        writeln!(out, "  DAMAGED: synced frames from {} to {} are lost; {what}", gap.from, gap.to)?;
    }
    if recovered.has_torn_tail {
        writeln!(out, "  torn tail: the frames after {end} were never acknowledged")?;
    }
    Ok(())
}

fn show_group(
    id: GroupId,
    name: &str,
    group: &RecoveredGroup,
    out: &mut impl Write,
) -> io::Result<()> {
    let state = &group.state;
    let hard_state = &state.hard_state;
    writeln!(
        out,
        "  group {}: term {}, vote {:x}, commit {}, checkpoint {} of term {}, last entry {} of \
         term {}, keyspace {name}",
        id.0,
        hard_state.term,
        hard_state.vote,
        hard_state.commit,
        state.checkpoint.index,
        state.checkpoint.term,
        state.last.index,
        state.last.term
    )?;
    let size_bytes: usize = group.entries.iter().map(|entry| entry.data.len()).sum();
    writeln!(out, "    entries: {}, {size_bytes} bytes", group.entries.len())?;
    if let Some(install) = &state.install {
        let (index, checksum) = (install.last.index, install.checksum);
        writeln!(out, "    install of checkpoint {index} ({checksum:016x}) is unfinished")?;
    }
    for (first, last) in &group.missing {
        writeln!(out, "    DAMAGED: entries {first} to {last} are lost")?;
    }
    if state.is_corrupt {
        writeln!(
            out,
            "    DAMAGED: synced updates to the hard state or the end of the log may be lost"
        )?;
    }
    Ok(())
}
