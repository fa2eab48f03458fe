//! A barrier that makes a member's event-loop threads wait for each other at startup.
//!
//! A cluster can hold several independent stores, called keyspaces, each with its own Raft group.
//! The threads that run keyspaces wait for each other at two points:
//! - Before the member's identity file, `corestone.json`, is updated for a new keyspace or for
//!   `--force-new-cluster`. The update starts after every keyspace has opened its files, and is
//!   durable before any of the threads runs its state machine.
//! - With `--force-new-cluster`, before the member reports that it is ready. By then, every Raft
//!   group has removed all other members.
//!
//! Invariant: no thread waits forever, because a failing thread ends the process.

use std::sync::Barrier;

use crate::base::error::DirectoryError;
use crate::files::data_directory::IdentityChange;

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
    /// Once a member with `--force-new-cluster` is ready, its next start is an ordinary one.
    /// A Raft group that had not yet removed the other members would then never do so.
    pub fn wait_until_all_ready(&self) {
        self.owners.wait();
    }
}
