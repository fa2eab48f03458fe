//! Lets a *lone member*, one that has never had a peer, keep a small space reserve and skip syncs. Ends both
//! before the member adds its first peer, and refuses that peer if the usual reserve does not fit.
//!
//! Invariant: the cores learn that the member is prepared for peers only after all that it has written is
//! durable, and its marks are gone.
//!
//! Source: docs/design/storage.md.

use std::path::PathBuf;
use std::sync::Arc;

use serde_json::json;
use shard::cross_core::MemberWide;

use crate::base::error::{DirectoryError, StartError, system};
use crate::base::log::Logger;
use crate::base::syncs;
use crate::config::Settings;
use crate::driver::pages::space_reserve::SpaceReserve;
use crate::files::data_directory::lone_marks::LoneMark;
use crate::files::data_directory::{DataDirectory, settle};

/// The space reserve and the syncs of a member, which may be lone.
pub(crate) struct Economies {
    pub reserve: Arc<SpaceReserve>,
    member: MemberWide,
    data_directory: PathBuf,
    wal_base: PathBuf,
    logger: Logger,
}

impl Economies {
    /// Opens the space reserve, and decides whether syncs are skipped. Call this before the cores start.
    pub(crate) fn begin(
        settings: &Settings,
        directory: &DataDirectory,
        member: &MemberWide,
        logger: &Logger,
    ) -> Result<Economies, StartError> {
        let path = directory.path();
        update_marks(settings, directory)?;
        let (is_small, may_skip) =
            (LoneMark::SmallReserve.is_in(path), LoneMark::NoSyncs.is_in(path));
        let reserve = match is_small {
            true => SpaceReserve::open_small(path, LoneMark::SmallReserve.number_in(path)),
            false => SpaceReserve::open(path, settings.space_reserve_bytes),
        };
        let reserve = Arc::new(reserve.map_err(system("create the space reserve"))?);
        if reserve.is_depleted() {
            logger.warn(
                "the data directory's disk is too full to allocate the space reserve; free disk \
                 space, or lower --space-reserve-bytes",
                &[
                    ("data-dir", json!(path.display().to_string())),
                    ("reserve-bytes", json!(reserve.size_bytes())),
                ],
            );
        }
        if settings.wants_no_syncs {
            syncs::set_skipped(may_skip);
            logger.warn(if may_skip { SKIPPING } else { NOT_SKIPPING }, &[]);
        }
        if is_small || may_skip {
            member.lone().begin(syncs::are_skipped());
            member.lone().set_missing_reserve_bytes(reserve.missing_bytes());
        }
        Ok(Economies {
            reserve,
            member: member.clone(),
            data_directory: path.to_owned(),
            wal_base: directory.hosted_files().wal_base().to_owned(),
            logger: logger.clone(),
        })
    }

    /// Provides what the replicas of a lone member have asked for.
    ///
    /// # Errors
    /// A file cannot be synced, or a mark cannot be removed.
    pub(crate) fn review(&self) -> Result<(), DirectoryError> {
        let lone = self.member.lone();
        // The paths may be gone, or lead to another member's files.
        if self.member.has_lost_files() {
            return Ok(());
        }
        if lone.is_lone() && (lone.has_peers() || lone.take_wish_for_peers()) {
            if lone.has_peers() {
                self.reserve.insist_on_usual();
            } else if let Err(lacking_bytes) = self.reserve.grow_to_usual() {
                // A depleted reserve would stop all writes.
                lone.refuse_peers(lacking_bytes);
                return Ok(());
            }
            self.resume_syncs()?;
            LoneMark::NoSyncs.set(&self.data_directory, false)?;
            LoneMark::SmallReserve.set(&self.data_directory, false)?;
            lone.end();
        } else if lone.is_lone() {
            let old_bytes = self.reserve.size_bytes();
            self.reserve.grow(lone.wanted_reserve_bytes());
            if old_bytes < self.reserve.size_bytes() {
                // If this fails, the next start goes by the length of the reserve's file.
                let _ = LoneMark::SmallReserve
                    .set_number(&self.data_directory, self.reserve.size_bytes());
            }
            lone.set_missing_reserve_bytes(self.reserve.missing_bytes());
        }
        Ok(())
    }

    fn resume_syncs(&self) -> Result<(), DirectoryError> {
        if syncs::are_skipped() {
            syncs::set_skipped(false);
            settle::sync_all(&self.data_directory, &self.wal_base)?;
            self.logger.warn(SKIPPED_UNTIL_NOW, &[]);
        }
        Ok(())
    }
}

/// Only a new member gets marks. A fixed keyspace or a size from the flag ends a small reserve for good.
fn update_marks(settings: &Settings, directory: &DataDirectory) -> Result<(), DirectoryError> {
    let (path, is_lone) = (directory.path(), directory.is_new && settings.founds_alone());
    let may_be_small =
        settings.space_reserve_bytes.is_none() && directory.identity.keyspaces.is_empty();
    if directory.is_new || !may_be_small {
        LoneMark::SmallReserve.set(path, is_lone && may_be_small)?;
    }
    if directory.is_new {
        LoneMark::NoSyncs.set(path, is_lone && settings.wants_no_syncs)?;
    }
    Ok(())
}

const SKIPPING: &str = "--unsafe-no-fsync is on: commits and checkpoints are not synced, so a power \
                        cut can lose writes or make the data directory unusable";
const NOT_SKIPPING: &str = "--unsafe-no-fsync is ignored, and every commit is synced: it applies only \
                            to a member that was created with it and has never had a peer or a source";
const SKIPPED_UNTIL_NOW: &str = "--unsafe-no-fsync is ignored from now on, because this member is \
                                 adding a peer; all earlier writes have been synced";
