//! A barrier that makes a member's event-loop threads wait for each other at startup.
//!
//! A cluster can hold several independent stores, called keyspaces. Each has its own Raft group and
//! is owned by one thread. The threads that own keyspaces use the barrier when the member must
//! update its identity file, `corestone.json`. Such an update is needed when a keyspace is added or
//! `--force-new-cluster` is given.
//!
//! Invariants:
//! - The identity file is updated only after every keyspace has opened its files. The update is
//!   durable before any of the threads runs its state machine.
//! - With `--force-new-cluster`, the member reports that it is ready only after every Raft group
//!   has removed all other members. It is then safe to restart without the flag.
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
    ///
    /// After `--force-new-cluster`, the operator may restart without the flag as soon as the member
    /// is ready. A Raft group that had not yet removed the other members would then never do so.
    pub fn wait_until_all_ready(&self) {
        self.owners.wait();
    }
}
