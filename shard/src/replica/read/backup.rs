//! Produces the pieces of a backup that a client is downloading.
//!
//! Invariants:
//! - A piece is made only when the client requests it, so a slow client occupies only one piece's
//!   worth of memory.
//! - A backup pins its revision for as long as it exists.

use std::sync::Arc;

use api::{Charge, MemoryBudget, Reject};
use engine::engine::Engine;
use engine::mvcc::budget::WorkBudget;
use engine::page::map::{PageError, PageMap};
use net::etcd::backup::{Export, Piece};

use super::spill_files::{SpillFiles, SpillHandle};
use crate::call::BackupPiece;
use crate::config::Config;
use crate::replica::pins::{Pin, Pins};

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
    /// The charge for the window.
    charge: Charge,
    pub started_us: u64,
    pub pin: Pin,
    /// Whether a piece has been returned.
    pub has_output: bool,
    /// The user who began it, if one did.
    pub user: Option<Arc<str>>,
}

impl Backup {
    /// Starts a backup of the applied state. Each of the `others` in progress halves its window.
    pub(crate) fn new<M: PageMap>(
        config: &Config,
        engine: &Engine<M>,
        now_us: u64,
        pins: &mut Pins,
        others: usize,
        user: Option<Arc<str>>,
    ) -> Result<Backup, PageError> {
        let share_bytes = (config.storage.memory_budget_bytes / WINDOW_SHARE) >> others;
        let window_bytes =
            share_bytes.max(WINDOW_BYTES_MIN).min(config.storage.backup_window_bytes_max);
        let mut export = Export::with_window(engine, window_bytes as usize)?;
        export.spill().open();
        let pin = pins.add(engine.revision(), engine.in_use_size_bytes(), now_us);
        let (file, charge) = Default::default();
        Ok(Backup { export, file, charge, started_us: now_us, pin, has_output: false, user })
    }

    /// A number that changes when the backup advances.
    pub(crate) fn place(&self) -> u64 {
        self.export.place()
    }

    /// Whether the last piece has been returned.
    pub(crate) fn is_complete(&self) -> bool {
        self.export.is_finished()
    }

    /// Whether a job on the spill file is in progress.
    pub(super) fn is_spilling(&mut self) -> bool {
        self.export.spill().is_waiting()
    }

    /// Works on the next piece; `None` if it needs another slice. `windows` counts the window.
    pub(crate) fn step<M: PageMap>(
        &mut self,
        engine: &Engine<M>,
        budget: &mut WorkBudget,
        windows: &MemoryBudget,
        files: &mut SpillFiles,
    ) -> Result<Result<Option<BackupPiece>, Reject>, PageError> {
        let message = |Piece { bytes, remaining_bytes, checksum }| BackupPiece {
            bytes,
            remaining_bytes,
            checksum,
        };
        files.before_slice(&self.file, self.export.spill());
        let piece = self.export.step(engine, budget);
        files.after_slice(&mut self.file, self.export.spill());
        windows.resize(&mut self.charge, self.export.window_size_bytes());
        self.has_output |= matches!(piece, Ok(Ok(Some(_))));
        Ok(piece?.map(|piece| piece.map(message)))
    }
}
