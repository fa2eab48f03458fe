//! The identity of a caller. `replica/access.rs` decides what that caller may do.

use std::sync::Arc;

use api::Caller;

/// The authenticated origin of a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Identity {
    /// Another member, or the replica itself.
    Member,
    /// A client without credentials.
    Anonymous,
    /// A user, with the auth revision at which it was authenticated.
    User(Arc<str>, u64),
}

impl Identity {
    pub fn user(&self) -> Option<&Arc<str>> {
        if let Identity::User(name, _) = self { Some(name) } else { None }
    }

    pub fn caller(&self) -> Option<Caller<'_>> {
        match self {
            Identity::User(name, revision) => Some(Caller { name, revision: *revision }),
            Identity::Member | Identity::Anonymous => None,
        }
    }
}
