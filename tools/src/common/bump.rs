//! The flags with which every kind of restore raises the revision.

use clap::Args;
use member::restore::SnapshotError;
use member::restore::contents::REVISION_MAX;

/// What a command that is printed for the user passes, if its restore can lose writes.
pub(crate) const BUMP_FLAGS: &str = "--bump-revision=1000000000 --mark-compacted";

#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct BumpArguments {
    /// Raise the revision by this much, so that it does not go back for clients that have seen later
    /// writes; requires --mark-compacted
    #[arg(long, default_value_t = 0)]
    bump_revision: u64,
    /// Compact at the raised revision, so that watchers must list again; requires --bump-revision
    #[arg(long)]
    mark_compacted: bool,
}

/// By how much a restore raises the revision. A raised revision is marked as compacted.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Bump(u64);

impl BumpArguments {
    pub(crate) fn check(self) -> Result<Bump, SnapshotError> {
        if (0 < self.bump_revision) != self.mark_compacted {
            let reason =
                "--mark-compacted and --bump-revision must be used together; give both or neither";
            return Err(SnapshotError::Usage(reason.to_owned()));
        }
        Ok(Bump(self.bump_revision))
    }
}

impl Bump {
    pub(crate) fn raise(self, revision: i64) -> Result<i64, SnapshotError> {
        let raised = revision.checked_add_unsigned(self.0).filter(|it| *it <= REVISION_MAX);
        raised.ok_or_else(|| {
            SnapshotError::Usage("--bump-revision is too large; lower it".to_owned())
        })
    }
}
