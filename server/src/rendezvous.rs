//! A barrier that makes a member's event-loop threads wait for each other at startup.
//!
//! A cluster can hold several independent stores (keyspaces), each owned by one thread and with its
//! own Raft group. Those threads use the barrier when the start changes the member's identity file,
//! `corestone.json`: to add a keyspace, or for `--force-new-cluster`.
//!
//! Invariants:
//! - The change is written only if every keyspace opened its files, and it is durable before any of
//!   these threads runs its state machine.
//! - With `--force-new-cluster`, the member reports that it is ready only when every Raft group has
//!   removed all other members. The operator may then restart without the flag, which would leave
//!   an unfinished removal incomplete for good.
//! - No thread waits forever, because a failing thread ends the process.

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
