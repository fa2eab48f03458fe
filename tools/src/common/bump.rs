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
    pub(crate) fn is_given(self) -> bool {
        0 < self.0
    }

    pub(crate) fn raise(self, revision: i64) -> Result<i64, SnapshotError> {
        let raised = revision.checked_add_unsigned(self.0).filter(|it| *it <= REVISION_MAX);
        raised.ok_or_else(|| {
            SnapshotError::Usage("--bump-revision is too large; lower it".to_owned())
        })
    }

    /// Adds the amount to a revision that is `raised` already, until that is half the amount above `known`.
    /// For example, 1,000 takes 1,007 to 2,007 if 1,020 is known. Whole amounts give the same result while an
    /// archive grows a little, and leave a first restore as it is.
    pub(crate) fn raise_above(self, raised: i64, known: i64) -> Result<i64, SnapshotError> {
        if !self.is_given() {
            return Ok(raised);
        }
        let wanted = known.saturating_add_unsigned(self.0.div_ceil(2));
        let missing = wanted.saturating_sub(raised).max(0).cast_unsigned();
        Bump(missing.div_ceil(self.0).saturating_mul(self.0)).raise(raised)
    }

    /// The advice for the operator if nothing knows which revisions the clients have seen.
    pub(crate) fn advice(self, raised: i64) -> Option<String> {
        self.is_given().then(|| {
            format!(
                "the revision is now {raised}. If clients have seen a higher one, as after an earlier \
                 restore, restore again and add the earlier amounts to --bump-revision"
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_revision_is_raised_by_whole_amounts_until_it_is_well_above_the_known_one() {
        let above = |amount, known| Bump(amount).raise_above(1_007, known).unwrap();
        assert_eq!(
            [0, 507, 508, 1_020, 2_020].map(|it| above(1_000, it)),
            [1_007, 1_007, 2_007, 2_007, 3_007]
        );
        assert_eq!([above(0, 2_000), above(1, 1_006), above(1, 2_000)], [1_007, 1_007, 2_001]);
        assert!(Bump(1).raise_above(1, i64::MAX).is_err());
    }
}
