//! Checks what clients see across recoveries that lose writes.
//!
//! - No revision, lock token or appended name is given out again, and neither revisions nor tokens fall.
//! - A client that resumes its watch either gets an error, or arrives at exactly the store's keys.

use std::collections::{BTreeMap, BTreeSet};

use super::history::Violation;

const CHECK: &str = "revisions";

/// The mod revision of each key.
pub type Keys = BTreeMap<Vec<u8>, i64>;

/// Everything that any client has been given.
#[derive(Debug, Default)]
pub struct Witness {
    revision: i64,
    token: i64,
    names: BTreeSet<String>,
}

impl Witness {
    /// A read has returned this revision.
    pub fn on_read(&mut self, revision: i64) -> Result<(), Violation> {
        let seen = std::mem::replace(&mut self.revision, revision);
        require(seen <= revision, || format!("the revision fell from {seen} to {revision}"))
    }

    /// A write has made this revision.
    pub fn on_write(&mut self, revision: i64) -> Result<(), Violation> {
        let seen = std::mem::replace(&mut self.revision, revision);
        require(seen < revision, || format!("a write got revision {revision} after {seen}"))
    }

    /// A client has taken the lock with this token.
    pub fn on_token(&mut self, token: i64) -> Result<(), Violation> {
        let seen = std::mem::replace(&mut self.token, token);
        require(seen < token, || format!("the lock's token went from {seen} to {token}"))
    }

    /// An append has created this key.
    pub fn on_name(&mut self, name: &str) -> Result<(), Violation> {
        require(self.names.insert(name.to_owned()), || format!("two appends created {name}"))
    }
}

/// Checks the keys that a client has `cached` from a listing and the events of its watch.
pub fn check_cache(cached: &Keys, stored: &Keys) -> Result<(), Violation> {
    require(cached == stored, || {
        format!("without an error, a watch led to {cached:?} instead of {stored:?}")
    })
}

fn require(holds: bool, what: impl FnOnce() -> String) -> Result<(), Violation> {
    if holds { Ok(()) } else { Err(Violation::new(CHECK, what())) }
}
