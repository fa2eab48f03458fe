//! Produces the pieces of a backup that a client is downloading.
//!
//! Invariants:
//! - A piece is made only when the client requests it, so a slow client occupies only one piece's
//!   worth of memory.
//! - The checksum comes in a last piece of its own, once all others are hashed.
//! - A backup pins its revision for as long as it exists.

use api::{Charge, MemoryBudget, Reject};
use bytes::Bytes;
use engine::engine::Engine;
use engine::mvcc::budget::WorkBudget;
use engine::page::map::PageError;
use net::etcd::backup::{Export, Piece};

use super::digests::{DigestHandle, Digests};
use super::spill_files::{SpillFiles, SpillHandle};
use crate::call::BackupPiece;
use crate::config::Config;
use crate::replica::compaction::pins::Pin;
use crate::replica::state::identity::Identity;

/// Maximum number of concurrent backups.
pub(crate) const BACKUPS_MAX: usize = 4;
/// A backup orders its keys in a window of this fraction of the memory budget, but at least this size.
/// What does not fit goes to a spill file.
const WINDOW_SHARE: u64 = 8;
const WINDOW_BYTES_MIN: u64 = 16 << 20;

/// A backup that a client is downloading. Each piece is a read of its own.
#[derive(Debug)]
pub(crate) struct Backup {
    export: Export,
    file: SpillHandle,
    digest: DigestHandle,
    is_complete: bool,
    /// The charge for the export.
    charge: Charge,
    pub started_us: u64,
    pub pin: Pin,
    /// Whether a piece has been returned.
    pub has_output: bool,
    /// It began without a read index.
    pub may_be_behind: bool,
    /// The ID of the cut at which it began, or 0.
    pub cut: u64,
    /// The caller that began it.
    pub identity: Identity,
}

/// Starts an export of the applied state. Each of the `others` in progress halves its window.
pub(crate) fn start_export(
    config: &Config,
    engine: &Engine,
    others: usize,
) -> Result<Export, PageError> {
    let share_bytes = (config.storage.memory_budget_bytes / WINDOW_SHARE) >> others;
    let window_bytes =
        share_bytes.max(WINDOW_BYTES_MIN).min(config.storage.backup_window_bytes_max);
    Export::with_window(engine, window_bytes as usize)
}

impl Backup {
    pub(super) fn new(
        (mut export, pin): (Export, Pin),
        cut: u64,
        digests: &mut Digests,
        now_us: u64,
        identity: Identity,
    ) -> Backup {
        export.spill().open();
        let ((file, charge), digest) = (Default::default(), digests.open(now_us));
        Backup {
            export,
            file,
            digest,
            is_complete: false,
            charge,
            started_us: now_us,
            pin,
            has_output: false,
            may_be_behind: false,
            cut,
            identity,
        }
    }

    /// A number that changes when the backup advances.
    pub(crate) fn place(&self) -> u64 {
        self.export.place()
    }

    /// Whether the last piece has been returned.
    pub(crate) fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// Whether it waits for a job on its spill file, or for its hash.
    pub(super) fn awaits_worker(&mut self, digests: &Digests) -> bool {
        self.export.spill().is_waiting()
            || self.export.is_finished()
            || digests.is_behind(&self.digest)
    }

    /// Works on the next piece; `None` if it needs another slice. `memory` counts the export.
    pub(super) fn step(
        &mut self,
        engine: &Engine,
        budget: &mut WorkBudget,
        memory: &MemoryBudget,
        (files, digests): (&mut SpillFiles, &mut Digests),
    ) -> Result<Result<Option<BackupPiece>, Reject>, PageError> {
        if self.export.is_finished() {
            let checksum = digests.checksum(&self.digest);
            self.is_complete = checksum.is_some();
            return Ok(Ok(checksum.map(|_| BackupPiece { checksum, ..BackupPiece::default() })));
        }
        if digests.is_behind(&self.digest) {
            return Ok(Ok(None));
        }
        files.before_slice(&self.file, self.export.spill());
        let piece = self.export.step(engine, budget);
        files.after_slice(&mut self.file, self.export.spill());
        memory.resize(&mut self.charge, self.export.size_bytes());
        self.has_output |= matches!(piece, Ok(Ok(Some(_))));
        let message = |Piece { bytes, remaining_bytes }| {
            let bytes = Bytes::from(bytes);
            digests.add(&self.digest, bytes.clone(), self.export.is_finished());
            BackupPiece {
                bytes,
                remaining_bytes,
                checksum: None,
                may_be_behind: self.may_be_behind,
                cut: self.cut,
            }
        };
        Ok(piece?.map(|piece| piece.map(message)))
    }
}
