//! The report that `corestone snapshot salvage` prints after making a backup from a member's
//! possibly corrupt files. It has `lost:` lines for missing data, `note:` lines for other findings,
//! and a summary.

use std::fmt;
use std::path::Path;

use api::policy::INHERITED_HASH;
use engine::auth::{Auth, ROOT};
use engine::engine::Engine;
use engine::page::map::PageError;
use engine::page::meta::Meta;
use engine::salvage::{Gap, Losses, LostRecords, REGRANTED_TTL_S, RecordKind};
use member::base::safe_text::Quoted;

/// The findings of a salvage.
#[derive(Clone, Debug, Default)]
pub(super) struct Report {
    /// Findings that do not by themselves mean lost data.
    notes: Vec<String>,
    losses: Vec<String>,
    summary: String,
}

impl Report {
    pub(super) fn has_losses(&self) -> bool {
        !self.losses.is_empty()
    }

    pub(super) fn note(&mut self, note: String) {
        self.notes.push(note);
        // An idle member's two checkpoints share their index and pages, and cause the same note.
        self.notes.dedup();
    }

    pub(super) fn lose(&mut self, loss: String) {
        self.losses.push(loss);
    }

    pub(super) fn note_corrupt_checkpoint(&mut self, meta: &Meta, cause: &PageError) {
        let (index, cause) = (meta.applied_index, cause_of(cause));
        self.note(format!("the checkpoint at log entry {index} is corrupt: {cause}"));
    }

    pub(super) fn note_raised_revision(&mut self, revision: i64) {
        self.note(format!(
            "the store was rebuilt without its history, so the revision is raised by one, to \
             {revision}"
        ));
    }

    pub(super) fn lose_entries(&mut self, first: u64, last: u64, reason: &str) {
        self.lose(match first == last {
            true => format!("log entry {first}: {reason}"),
            false => format!("log entries {first} to {last}: {reason}"),
        });
    }

    /// Adds what a rebuilt store lacks. These lines come before those for lost log entries.
    pub(super) fn add_losses(&mut self, losses: &Losses) {
        let keys = losses.keys.iter().map(|gap| {
            let cause = cause_of(&gap.cause);
            match gap.is_one_key() {
                true => format!("key {}: {cause}", Quoted(&gap.start)),
                false => format!("{}{}: {cause}", counted(gap.count, "key"), bounds(gap, quoted)),
            }
        });
        let lines: Vec<String> = keys.chain(losses.records.iter().filter_map(describe)).collect();
        self.losses.splice(..0, lines);
        if let Some(revision) = losses.partial_after {
            self.lose(format!(
                "some changes after revision {revision}: the standby had copied only a part of \
                 them, and that part is in the backup"
            ));
        }
        for id in &losses.regranted_leases {
            self.note(format!(
                "lease {id:016x} is lost but still has keys; it is saved with a TTL of \
                 {REGRANTED_TTL_S} s"
            ));
        }
    }

    /// Says what to do if authentication is on, and lost records or log entries concern it.
    pub(super) fn note_auth(&mut self, auth: &Auth, losses: &Losses, is_in_doubt: bool) {
        let kinds = [RecordKind::AuthState, RecordKind::Grants, RecordKind::Users];
        if !auth.is_enabled() || !(is_in_doubt || kinds.into_iter().any(|it| losses.has_lost(it))) {
            return;
        }
        self.note(
            "authentication is on in the backup, because it may have been on in the member; check \
             users and roles, and replace the JWT signing key, before clients connect"
                .to_owned(),
        );
        if auth.users().get(ROOT).is_some_and(|root| root.password_hash == INHERITED_HASH) {
            let note = "the backup has no password for root; restore it with --root-password-file";
            self.note(note.to_owned());
        }
    }

    /// Sets the summary line for the backup at `path`.
    pub(super) fn summarize(&mut self, engine: &Engine, path: &Path) -> Result<(), PageError> {
        // A backup has no member list, so ignore a corrupt page in it.
        if engine.members().is_ok_and(|members| 1 < members.len()) {
            self.note(
                "this member is one of several: the others may have later entries, and its own \
                 last entries may never have been committed"
                    .to_owned(),
            );
        }
        self.summary = format!(
            "saved {}, {} and {} at revision {} (log entry {}) in {}",
            counted(engine.keys_count(), "key"),
            counted(engine.leases()?.len() as u64, "lease"),
            counted(engine.auth().users().len() as u64, "user"),
            engine.revision(),
            engine.applied_index(),
            path.display()
        );
        Ok(())
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.notes.iter().try_for_each(|note| writeln!(f, "note: {note}"))?;
        self.losses.iter().try_for_each(|loss| writeln!(f, "lost: {loss}"))?;
        writeln!(f, "{}", self.summary)?;
        if self.has_losses() {
            writeln!(f, "the backup is incomplete: it lacks what is listed as lost")?;
        }
        Ok(())
    }
}

/// Describes lost records. Returns `None` for kinds that a backup does not include anyway.
fn describe(LostRecords { kind, gap }: &LostRecords) -> Option<String> {
    let what = match kind {
        RecordKind::Alarms => return None,
        RecordKind::AuthState => "whether authentication is on, and the auth revision".to_owned(),
        RecordKind::Grants => "any of the roles that users hold".to_owned(),
        RecordKind::Permissions => "any of the permissions of roles".to_owned(),
        RecordKind::Leases => format!("any leases{}", bounds(gap, lease_id)),
        RecordKind::Roles => format!("any roles{}", bounds(gap, quoted)),
        RecordKind::Users => format!("any users{}", bounds(gap, quoted)),
    };
    Some(format!("{what}: {}", cause_of(&gap.cause)))
}

/// Formats the known bounds of a gap, each with a leading space.
fn bounds(gap: &Gap, show: fn(&[u8]) -> String) -> String {
    let start = (!gap.start.is_empty()).then(|| format!(" from {}", show(&gap.start)));
    let end = gap.end.as_ref().map(|end| format!(" before {}", show(end)));
    start.into_iter().chain(end).collect()
}

fn quoted(bytes: &[u8]) -> String {
    Quoted(bytes).to_string()
}

/// Formats the smallest lease ID that begins with `prefix`, as etcdctl prints IDs.
fn lease_id(prefix: &[u8]) -> String {
    prefix.iter().chain(&[0; 8]).take(8).map(|byte| format!("{byte:02x}")).collect()
}

fn cause_of(corruption: &PageError) -> String {
    let state = if corruption.cause == engine::page::map::Cause::Unreadable {
        "cannot be read"
    } else {
        "is corrupt"
    };
    match (corruption.page.0, u64::from(corruption.count)) {
        (page, 1) => format!("page {page} {state}"),
        (page, count) => format!("one of the pages {page} to {} {state}", page + count - 1),
    }
}

fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
