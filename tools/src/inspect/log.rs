//! `corestone inspect log`: prints the replicated log as JSON lines, for tools that check it.
//!
//! There is one line per entry, in index order, with `index`, `term` and, for a client's request,
//! `request`. If an index was overwritten, only its newest entry appears. The last line is
//! `{"commit":N}`, the highest index that Raft's hard state or a checkpoint proves to be committed.
//! A partly written end of the WAL is left out silently.
//!
//! Invariants:
//! - The indexes have no gaps unless the WAL is corrupt.
//! - Standard output holds only JSON; corruption is reported on standard error.

use std::io::Write;

use engine::command::decode;
use engine::wal::recovered::{RecoverError, RecoveredEntry, RecoveredGroup};
use member::files::reading::page_reader::PageReader;
use member::files::reading::paths::KeyspacePaths;
use net::etcd::json::write_command;

use super::segments::{Segments, is_corrupt};
use super::{InspectError, Verdict};

pub(super) fn inspect(
    paths: &KeyspacePaths,
    out: &mut impl Write,
    notes: &mut impl Write,
) -> Result<Verdict, InspectError> {
    // Read the checkpoint before the WAL, so that a running member's log reaches at least as far.
    let newest = PageReader::open(&paths.page_file)?.and_then(|reader| reader.newest());
    let applied_index = newest.map_or(0, |meta| meta.applied_index);
    let mut verdict = Verdict::Intact;
    let mut group = RecoveredGroup::default();
    if let Some((name, path)) = paths.existing_wal() {
        let segments = Segments::new(path);
        match segments.recover() {
            Ok(mut recovered) => {
                if is_corrupt(&recovered) {
                    writeln!(notes, "{name} is corrupt; run `corestone inspect wal` for details")?;
                    verdict = Verdict::Corrupt;
                }
                group = recovered.groups.remove(&paths.group).unwrap_or_default();
            }
            Err(RecoverError::NoFrames) if segments.is_new() => {}
            Err(error) => {
                writeln!(notes, "{name}: {error}")?;
                verdict = Verdict::Corrupt;
            }
        }
    }
    for (first, last) in &group.missing {
        writeln!(notes, "entries {first} to {last} are lost")?;
    }
    let mut line = Vec::new();
    for entry in group.entries.range(first_shown(&group)..) {
        line.clear();
        if let Err(malformed) = write_entry(&mut line, entry) {
            writeln!(notes, "entry {} cannot be decoded: {malformed}", entry.index)?;
            verdict = Verdict::Corrupt;
        }
        out.write_all(&line)?;
    }
    let state = &group.state;
    let commit = state.hard_state.commit.max(state.checkpoint.index).max(applied_index);
    writeln!(out, "{{\"commit\":{commit}}}")?;
    Ok(verdict)
}

/// Returns the position of the first entry to print. Entries up to the checkpoint are included only
/// as far back as they are contiguous; earlier segments may have been released.
fn first_shown(group: &RecoveredGroup) -> usize {
    let checkpoint = group.state.checkpoint.index;
    let mut first = group.entries.partition_point(|entry| entry.index <= checkpoint);
    let mut next = checkpoint + 1;
    while 0 < first && group.entries[first - 1].index + 1 == next {
        first -= 1;
        next -= 1;
    }
    first
}

/// Writes the line for an entry. If its command cannot be decoded, writes the line without it and
/// returns an error.
fn write_entry(
    line: &mut Vec<u8>,
    entry: &RecoveredEntry,
) -> Result<(), engine::command::Malformed> {
    let (index, term) = (entry.index, entry.term);
    line.extend_from_slice(format!("{{\"index\":{index},\"term\":{term}").as_bytes());
    let decoded = match entry.kind {
        KIND_COMMAND => decode(&entry.data).map(|(_, command)| Some(command)),
        _ => Ok(None),
    };
    let outcome = decoded.map(|command| {
        let before = line.len();
        line.extend_from_slice(b",\"request\":");
        let is_request = command.is_some_and(|command| write_command(line, &command));
        if !is_request {
            line.truncate(before);
        }
    });
    line.extend_from_slice(b"}\n");
    outcome
}

/// The WAL's entry kind for commands.
const KIND_COMMAND: u8 = 1;
