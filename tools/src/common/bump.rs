//! The flags that say how a restore raises the revision.

use api::revision::Raise;
use clap::Args;
use member::restore::SnapshotError;

#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct BumpArguments {
    /// Raise the revision by at least this much, if it is above 1000000000. 0 keeps the backup's revision, so clients
    /// that have seen later writes can miss changes [default: a revision that the clock gives]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i64).range(0..))]
    bump_revision: Option<i64>,
    /// Accepted as by etcdutl; the revisions below a raised one are always marked as compacted
    #[arg(long)]
    mark_compacted: bool,
}

impl BumpArguments {
    /// The raise that the flags ask for, or `None` for the exact revision.
    pub(crate) fn raise(self) -> Result<Option<Raise>, SnapshotError> {
        let raise = self.bump_revision.map_or(Some(Raise::USUAL), Raise::by);
        if raise.is_none() && self.mark_compacted {
            let reason = "--mark-compacted needs a raised revision; remove it or --bump-revision=0";
            return Err(SnapshotError::Usage(reason.to_owned()));
        }
        Ok(raise)
    }

    /// The raise that the flags name, which is none by default.
    pub(crate) fn named_raise(self) -> Option<Raise> {
        self.bump_revision.and_then(Raise::by)
    }
}

/// Refuses a raise that would take a backup's `revision` out of range.
pub(crate) fn check_range(raise: Option<Raise>, revision: i64) -> Result<(), SnapshotError> {
    match raise.is_none_or(|raise| raise.fits(revision)) {
        true => Ok(()),
        false => Err(SnapshotError::Usage(format!(
            "--bump-revision is too large for the backup's revision {revision}; lower it"
        ))),
    }
}
