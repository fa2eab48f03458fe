//! A startup barrier for the cores that own keyspaces, used when the start changes the member's
//! identity file.
//!
//! Invariants:
//! - The change is written only if every keyspace opened its files, and it is durable before any of
//!   these cores takes a step.
//! - With `--force-new-cluster`, the member reports that it is ready only when every keyspace has
//!   removed the other members. An operator who sees that report restarts without the flag, so a
//!   keyspace that had not finished never would.
//! - No core waits forever, because a failing core ends the process.

use std::sync::Barrier;

use crate::data_directory::IdentityChange;
use crate::error::DirectoryError;

/// The barrier and the identity change that it guards.
#[derive(Debug)]
pub struct Rendezvous {
    change: IdentityChange,
    owners: Barrier,
}

impl Rendezvous {
    /// Creates a barrier for `owners` cores.
    pub fn new(change: IdentityChange, owners: usize) -> Rendezvous {
        assert!(0 < owners);
        Rendezvous { change, owners: Barrier::new(owners) }
    }

    /// Called when this core has opened its files. Returns when all cores have and the change is
    /// durable.
    ///
    /// # Errors
    /// The identity file cannot be written.
    pub fn wait_until_all_opened(&self) -> Result<(), DirectoryError> {
        if self.owners.wait().is_leader() {
            self.change.write()?;
        }
        self.owners.wait();
        Ok(())
    }

    /// Called when this core's keyspace is ready to serve. Returns when all keyspaces are.
    pub fn wait_until_all_ready(&self) {
        self.owners.wait();
    }
}
