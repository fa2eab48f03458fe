//! Where the cores that own keyspaces wait for each other, at a start that changes the member's identity.
//!
//! Invariants: the change is durable before any of them does anything, and is not made where one of them cannot
//! begin; a member that leaves all others behind serves nobody before it is alone in every keyspace, because who
//! was told that it serves starts it without the flag the next time, and what was not done by then is never
//! done. Nobody waits for ever: when a core fails, the process ends.

use std::sync::Barrier;

use crate::data_directory::IdentityChange;
use crate::error::DirectoryError;

/// See the file's head.
#[derive(Debug)]
pub struct Rendezvous {
    change: IdentityChange,
    owners: Barrier,
}

impl Rendezvous {
    /// For so many cores that own a keyspace.
    pub fn new(change: IdentityChange, owners: usize) -> Rendezvous {
        assert!(0 < owners);
        Rendezvous { change, owners: Barrier::new(owners) }
    }

    /// This core found its files whole; returns when all did and the change is made.
    ///
    /// # Errors
    /// It cannot be written.
    pub fn wait_until_all_opened(&self) -> Result<(), DirectoryError> {
        if self.owners.wait().is_leader() {
            self.change.write()?;
        }
        self.owners.wait();
        Ok(())
    }

    /// This core's keyspace could be served; returns when all can.
    pub fn wait_until_all_ready(&self) {
        self.owners.wait();
    }
}
