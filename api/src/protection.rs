//! How the default keyspace's authentication reaches the other keyspaces.
//!
//! Each group authorizes its own entries, so it cannot consult the default keyspace. It follows that through
//! entries in its own log instead, each of which carries an [`Inheritance`].
//!
//! Source: `docs/design/security.md`.

use crate::policy::INHERITED_HASH;

/// What the cluster asks of a keyspace's authentication. The numbers are stored and sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Rule {
    /// Nothing, because the default keyspace has authentication off.
    #[default]
    Optional = 0,
    /// It must be on.
    Required = 1,
    /// Nothing, because the operator has marked the keyspace open.
    Open = 2,
}

/// What a keyspace takes from the default one. A group that has never followed that has the default value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Inheritance {
    /// The term and the index of the default keyspace's last applied entry. A forced start may use an index
    /// again, but only in a higher term.
    pub as_of: (u64, u64),
    /// What the cluster asks of the keyspace.
    pub rule: Rule,
    /// The auth revision since which the credentials of the cluster's root are valid, or 0 without that user.
    pub root_revision: u64,
}

/// A log entry that extends authentication from the default keyspace to the others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Protection {
    /// In the default keyspace: switches to cluster version 15, and from now on the others follow it.
    Begin {
        /// The keyspaces to mark open, each with the index of its creation, or 0 if it is fixed.
        open: Vec<(String, u64)>,
    },
    /// In any other group: it follows the default keyspace, unless it has followed a later state.
    Inherit {
        /// The state to follow.
        inheritance: Inheritance,
        /// If root has a copy of the cluster's hash, the auth revision since which it has that. Otherwise 0.
        copied_since: u64,
    },
}

/// Whether a hash in a store stands for the password of the cluster's root.
pub fn is_inherited(password_hash: &str) -> bool {
    password_hash.starts_with(INHERITED_HASH)
}
