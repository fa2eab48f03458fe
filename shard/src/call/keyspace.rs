//! The calls that create, drop and list a cluster's keyspaces (its independent stores), and their
//! responses. Only the default keyspace serves them, and only to root while authentication is on.

use api::keyspace::{KeyspaceInfo, KeyspaceOptions};

/// A request about the cluster's keyspaces. The replica validates it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyspaceCall {
    /// Create a keyspace. The response follows the catalog that lists it.
    Create {
        /// Its name.
        name: String,
        /// Its settings.
        options: KeyspaceOptions,
    },
    /// Delete a keyspace with all its data. The response follows the catalog that lacks it.
    Drop {
        /// Its name.
        name: String,
    },
    /// List the keyspaces, linearizably.
    List,
}

/// The result of a [`KeyspaceCall`] that succeeded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyspaceResponse {
    /// The keyspace was created.
    Created(Box<KeyspaceInfo>),
    /// The keyspace was dropped.
    Dropped,
    /// The default keyspace, and then the others in the order of their names.
    List(Vec<KeyspaceInfo>),
}
