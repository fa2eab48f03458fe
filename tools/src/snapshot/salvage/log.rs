//! Replays a stopped member's possibly corrupt WAL, so that `corestone snapshot salvage` can make a
//! backup from the result. Readable entries are applied, and the rest are reported as lost.

use std::cell::RefCell;
use std::collections::BTreeSet;

use api::{AuthChange, Command};
use engine::auth::ROOT;
use engine::command;
use engine::engine::{Applied, ApplyError, Engine};
use engine::mvcc::budget::WorkBudget;
use engine::salvage::Losses;
use engine::wal::limits::BLOCK_SIZE_BYTES;
use engine::wal::position::{GroupId, SegmentId, WalPosition};
use engine::wal::record::Install;
use engine::wal::recovered::{Recovered, RecoveredEntry, RecoveredGroup};
use engine::wal::recovery::recover_history;
use engine::wal::source::{ReadFailed, SegmentSource};
use engine::wal::writer::SegmentFile;
use member::base::progress;
use member::files::reading::paths::KeyspacePaths;
use member::files::segment_files::SegmentFiles;

use super::report::Report;
use super::{Failure, WorkingStore};
use crate::inspect::{WithProgress, is_truncated};

/// One keyspace's log, as recovered from the WAL.
#[derive(Debug, Default)]
pub(super) struct Log {
    group: RecoveredGroup,
    /// Why the log may have had entries after the last one that the WAL records, if it may.
    truncation_risk: Option<String>,
    has_read_errors: bool,
    has_torn_tail: bool,
}

impl Log {
    pub(super) fn read(paths: &KeyspacePaths) -> Log {
        match paths.existing_wal() {
            Some((_, path)) => {
                Log::recover(WithProgress::new(SegmentFiles::new(path)), paths.group)
            }
            None => Log::unknown(
                "the WAL was not found; if the member ran with --wal-dir, pass the same flag"
                    .into(),
            ),
        }
    }

    fn unknown(reason: String) -> Log {
        Log { truncation_risk: Some(reason), ..Log::default() }
    }

    fn recover(files: impl SegmentSource, group: GroupId) -> Log {
        let source = ErrorTrackingSource { files, unreadable: RefCell::default() };
        let recovered = recover_history(&source);
        let has_read_errors = !source.unreadable.borrow().is_empty();
        let mut recovered = match recovered {
            Ok(recovered) => recovered,
            Err(_) if has_read_errors => return Log::unknown("the WAL cannot be read".into()),
            Err(error) => return Log::unknown(error.to_string()),
        };
        let Some(group) = recovered.groups.remove(&group) else {
            return Log::unknown("no WAL has the keyspace's log".into());
        };
        let truncation_risk = source.truncation_risk(&recovered).or_else(|| {
            let reason = "a WAL frame is unreadable, and so is the list of its contents";
            group.state.is_corrupt.then(|| reason.to_owned())
        });
        Log { group, truncation_risk, has_read_errors, has_torn_tail: recovered.has_torn_tail }
    }

    /// Returns the snapshot from the leader whose installation was not finished, if any.
    pub(super) fn install(&self) -> Option<Install> {
        self.group.state.install
    }

    pub(super) fn truncation_risk(&self) -> Option<&str> {
        self.truncation_risk.as_deref()
    }

    /// Returns the last index of the gap-free run of entries that follows `index`.
    pub(super) fn end_after(&self, index: u64) -> u64 {
        self.entries_after(index).last().map_or(index, |entry| entry.index)
    }

    fn entries_after(&self, index: u64) -> impl Iterator<Item = &RecoveredEntry> {
        let first = self.group.entries.partition_point(|entry| entry.index <= index);
        let entries = self.group.entries.range(first..).zip(index + 1..);
        entries.map_while(|(entry, expected)| (entry.index == expected).then_some(entry))
    }

    /// Applies entries up to the first that is missing or depends on `losses`, and reports the
    /// rest.
    ///
    /// Entries beyond the stored commit index are applied too. That index is written later than the
    /// entries, so they may have been acknowledged.
    pub(super) fn apply(
        &self,
        store: &mut impl WorkingStore,
        losses: &Losses,
        report: &mut Report,
    ) -> Result<(), Failure> {
        let engine = store.engine();
        // No member has this ID, so the engine builds no responses.
        engine.respond_only_to(0, u64::MAX);
        let mut obstacle = None;
        let start = engine.applied_index();
        let bar = progress::percent("Applying the log", self.end_after(start) - start);
        for entry in bar.wrap_iter(self.entries_after(start)) {
            let engine = store.engine();
            if losses.affect(&entry.data) {
                obstacle = Some("its outcome depends on lost data".to_owned());
                break;
            }
            if entry.term < engine.applied_term() {
                obstacle = Some("its term is older than the checkpoint's".to_owned());
                break;
            }
            let mut budget = WorkBudget::unlimited();
            match engine.apply(entry.index, entry.term, &entry.data, &mut budget, None) {
                Ok(Applied::Done(_)) => store.release_memory()?,
                Ok(Applied::More) => unreachable!("an unlimited budget is never spent"),
                Err(ApplyError::Corruption(corruption)) => return Err(corruption.into()),
                Err(error) => {
                    obstacle = Some(format!("this release cannot apply it: {error}"));
                    break;
                }
            }
        }
        self.report_rest(store.engine().applied_index(), obstacle, report);
        Ok(())
    }

    /// Whether the entries that `engine` lacks show that authentication was turned on, or are
    /// unreadable and could have turned it on at once.
    pub(super) fn may_enable_auth(&self, engine: &Engine) -> bool {
        let applied = engine.applied_index();
        let mut readable = self.group.entries.iter().filter(|entry| applied < entry.index);
        let is_shown = readable.any(|entry| {
            use Command::{AsUser, Auth, RootReset};
            let decoded = command::decode(&entry.data);
            matches!(decoded, Ok((_, Auth(AuthChange::Enable) | RootReset(_) | AsUser { .. })))
        });
        let has_unreadable =
            self.end_after(applied) < self.group.state.last.index || self.truncation_risk.is_some();
        is_shown || (has_unreadable && engine.auth().users().contains_key(ROOT))
    }

    /// Reports the entries after `applied` as lost. If the first one is readable, `obstacle` says
    /// why it was not applied.
    fn report_rest(&self, applied: u64, obstacle: Option<String>, report: &mut Report) {
        let last = self.group.state.last.index.max(applied);
        let mut next = applied + 1;
        if let Some(obstacle) = obstacle {
            report.lose_entries(next, next, &format!("not applied, because {obstacle}"));
            next += 1;
        }
        while next <= last {
            let readable_end = self.end_after(next - 1);
            if next <= readable_end {
                let reason = "not applied, because an earlier entry is lost; `corestone inspect \
                              log` prints the requests";
                report.lose_entries(next, readable_end, reason);
                next = readable_end + 1;
                continue;
            }
            let entries = &self.group.entries;
            let following = entries.get(entries.partition_point(|entry| entry.index < next));
            let missing_end = following.map_or(last, |entry| entry.index - 1);
            let reason = if next <= self.group.state.checkpoint.index {
                "the checkpoint that replaced this part of the WAL is lost"
            } else if self.has_read_errors {
                "the WAL has a read error or a corrupt frame there"
            } else {
                "the WAL is corrupt there"
            };
            report.lose_entries(next, missing_end, reason);
            next = missing_end + 1;
        }
        if let Some(reason) = &self.truncation_risk {
            report.lose(format!("any log entries after {last}: {reason}"));
        } else if self.has_torn_tail {
            report.note(
                "the WAL ends with an unfinished write, as is normal after a crash".to_owned(),
            );
        }
    }
}

/// A segment source that records read errors, because recovery treats them like unwritten blocks.
struct ErrorTrackingSource<S> {
    files: S,
    unreadable: RefCell<BTreeSet<WalPosition>>,
}

impl<S: SegmentSource> ErrorTrackingSource<S> {
    /// Returns why the log may continue beyond the end that recovery found, if it may.
    fn truncation_risk(&self, recovered: &Recovered) -> Option<String> {
        let end = recovered.end;
        let may_hold_frame =
            |at: &&WalPosition| **at == end || at.offset_bytes() == 0 || recovered.has_torn_tail;
        if let Some(at) = self.unreadable.borrow().range(end..).find(may_hold_frame) {
            let (segment, offset) = (at.segment().0, at.offset_bytes());
            return Some(format!("WAL segment {segment} has a read error at byte {offset}"));
        }
        let files = self.files.segments();
        let truncated = files.iter().find(|file| end.segment() <= file.id && is_truncated(file))?;
        Some(format!(
            "WAL segment {} is truncated to {} bytes",
            truncated.id.0, truncated.size_bytes
        ))
    }
}

impl<S: SegmentSource> SegmentSource for ErrorTrackingSource<S> {
    /// Rounds each file's size down to whole blocks, because recovery refuses any other size.
    fn segments(&self) -> Vec<SegmentFile> {
        let mut files = self.files.segments();
        for file in &mut files {
            file.size_bytes -= file.size_bytes % BLOCK_SIZE_BYTES as u64;
        }
        files.retain(|file| 0 < file.size_bytes);
        files
    }

    fn read(&self, segment: SegmentId, offset: u64, bytes: &mut [u8]) -> Result<(), ReadFailed> {
        let read = self.files.read(segment, offset, bytes);
        // Recovery retries a longer read block by block, so record only single blocks.
        if read.is_err() && bytes.len() == BLOCK_SIZE_BYTES {
            self.unreadable.borrow_mut().insert(WalPosition::new(segment, offset));
        }
        read
    }
}

#[cfg(test)]
#[path = "log_test.rs"]
mod tests;
