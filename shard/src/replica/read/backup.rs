//! Produces the pieces of a backup that a client is downloading.
//!
//! Invariants:
//! - A piece is made only when the client requests it, so a slow client occupies only one piece's
//!   worth of memory.

use api::Reject;
use engine::engine::Engine;
use engine::mvcc::budget::WorkBudget;
use engine::page::map::{PageError, PageMap};
use net::etcd::backup::{Export, Piece};

use crate::call::BackupPiece;

/// Maximum number of concurrent backups. Each may buffer a batch of keys.
pub(crate) const BACKUPS_MAX: usize = 4;

/// A backup in progress.
#[derive(Debug)]
pub(crate) struct Backup(Export);

impl Backup {
    /// Starts a backup of the applied state.
    pub(crate) fn new<M: PageMap>(engine: &Engine<M>) -> Result<Backup, PageError> {
        Export::new(engine).map(Backup)
    }

    /// Whether the last piece has been returned.
    pub(crate) fn is_complete(&self) -> bool {
        self.0.is_finished()
    }

    /// Works on the next piece; `None` if the budget ends first.
    pub(crate) fn step<M: PageMap>(
        &mut self,
        engine: &Engine<M>,
        budget: &mut WorkBudget,
    ) -> Result<Result<Option<BackupPiece>, Reject>, PageError> {
        let message = |Piece { bytes, remaining_bytes, checksum }| BackupPiece {
            bytes,
            remaining_bytes,
            checksum,
        };
        Ok(self.0.step(engine, budget)?.map(|piece| piece.map(message)))
    }
}
