//! Applies a stamped write at most once, and gives its other copies the first one's response.
//!
//! Invariants:
//! - A copy that is not the first changes only the table of writers.
//! - A checkpoint has the table as it was after the checkpoint's last entry.
//!
//! Source: `docs/design/exactly-once.md`.

use api::{Caller, Command, LoginKey, Reject, Response, Stamp};
use xxhash_rust::xxh3::xxh3_64;

use super::{ApplyError, Engine, OpenError, Outcome};
use crate::feature::{Feature, Features};
use crate::mvcc::read::repeated;
use crate::mvcc::trees::Trees;
use crate::mvcc::write::check::WriteError;
use crate::page::map::PageError;
use crate::writers::{Admission, Receipt, Summary, Writers};

impl Engine {
    /// The epoch for new stamps, or 0 if the group takes none. In any other group or cluster, it stands for
    /// an index that the log will never reach.
    pub fn writers_epoch(&self) -> u64 {
        match self.epoch_base() {
            0 => 0,
            base => base.wrapping_add(self.writers.since()),
        }
    }

    #[inline]
    pub(super) fn epoch_base(&self) -> u64 {
        let identity = self.salvaged_identity.unwrap_or(self.history_ids.identity);
        if self.cluster_version.has(Feature::Stamps) { identity } else { 0 }
    }

    /// About the memory of the table of writers.
    pub fn writers_size_bytes(&self) -> usize {
        self.writers.size_bytes()
    }

    /// The key of the proofs of logins, if the group has one yet.
    pub fn login_key(&self) -> Option<&LoginKey> {
        self.login_key.as_ref()
    }

    /// Returns whether the entry is the first copy of its write. Otherwise `outcome` gets its response.
    #[inline]
    pub(super) fn admit(
        &mut self,
        stamp: &Stamp,
        (caller, command): (Option<&Caller<'_>>, &Command<'_>),
        outcome: &mut Outcome,
    ) -> Result<bool, PageError> {
        let name = caller.map_or("", |caller| caller.name);
        let owner = self.auth.is_enabled().then(|| xxh3_64(name.as_bytes()));
        let admission = match self.epoch_base() {
            0 => Admission::Forgotten,
            base => self.writers.admit(
                stamp,
                stamp.epoch.wrapping_sub(base),
                owner,
                self.applied_index + 1,
            ),
        };
        match admission {
            Admission::First => return Ok(true),
            Admission::Repeat(receipt) => self.repeat(&receipt, (caller, command), outcome)?,
            Admission::Forgotten => outcome.response = self.rejected(Reject::WriteForgotten),
        }
        outcome.is_copy = true;
        Ok(false)
    }

    #[cold]
    fn repeat(
        &self,
        receipt: &Receipt,
        (caller, command): (Option<&Caller<'_>>, &Command<'_>),
        outcome: &mut Outcome,
    ) -> Result<(), PageError> {
        let revision = receipt.revision;
        let rebuilt = receipt.summary.numbers().and_then(|numbers| {
            repeated::rebuild(command, revision, numbers).ok_or(Reject::WriteForgotten)
        });
        outcome.response = match rebuilt {
            Err(reject) => Response::Rejected { revision, reject },
            Ok(open) if open.is_complete() || !self.context(outcome.proposal).wants_response => {
                open.into_partial()
            }
            // The copy may differ from the first, and the caller's permissions may have changed.
            Ok(open)
                if open.oldest_revision() < self.compact_revision()
                    || self.auth_reject(caller, command)?.is_some() =>
            {
                Response::Rejected { revision, reject: Reject::ResultGone }
            }
            Ok(open) => outcome.open.insert(Box::new(open)).partial_response().clone(),
        };
        Ok(())
    }

    /// Keeps the receipt of a first copy that has been applied.
    #[inline]
    pub(super) fn record(&mut self, stamp: &Stamp, outcome: &Outcome) {
        let response =
            outcome.open.as_ref().map_or(&outcome.response, |open| open.partial_response());
        let receipt = Receipt {
            sequence: stamp.sequence,
            revision: self.revision,
            summary: Summary::of(
                response,
                outcome.coordinated.as_ref().and_then(|it| it.claim.as_ref()),
            ),
        };
        self.writers.record(stamp.writer, receipt, self.applied_index + 1);
    }

    pub(super) fn load_writers(&mut self) -> Result<(), OpenError> {
        self.writers = match self.cluster_version.has(Feature::Stamps) {
            true => {
                Writers::load(&self.trees.store, &self.trees.system)?.ok_or(OpenError::State)?
            }
            false => Writers::default(),
        };
        Ok(())
    }

    /// Whether the interval is full, and cannot end before [`Engine::save_writers`].
    #[inline]
    pub fn must_save_writers(&self) -> bool {
        self.writers.is_unsaved() && self.interval_is_full()
    }

    /// Writes the table of writers into the interval, which takes no further entry.
    ///
    /// # Errors
    /// A page is corrupt. The engine is partly modified then, and must be reopened.
    pub fn save_writers(&mut self) -> Result<(), PageError> {
        if self.writers.is_unsaved() {
            self.interval.is_end_requested = true;
            let Trees { store, system, .. } = &mut self.trees;
            self.writers.save(store, system)?;
        }
        Ok(())
    }

    /// Like [`Engine::save_writers`], but fails with [`ApplyError::Waiting`] instead of waiting for the disk.
    /// Nothing has changed then.
    pub fn try_save_writers(&mut self) -> Result<(), ApplyError> {
        let trees = &mut self.trees;
        trees.checks.are_on = true;
        let checked = trees.check(|| Writers::preflight(&trees.store, &trees.system));
        trees.checks.are_on = false;
        if let Err(WriteError::Waiting(error) | WriteError::Corruption(error)) = checked {
            return Err(ApplyError::Waiting(error));
        }
        Ok(self.save_writers()?)
    }
}
