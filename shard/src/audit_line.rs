//! A line of the audit log, as the observer passes it to the driver.

use std::sync::Arc;

use serde_json::Value;

/// One line of the audit log, without its time. It holds no value, password or token.
#[derive(Debug, Default)]
pub struct AuditLine {
    /// What was requested, such as `put` or `user-add`.
    pub operation: &'static str,
    /// The keyspace, unless it has been dropped.
    pub keyspace: Option<String>,
    /// The shard, if the keyspace is sharded.
    pub shard: Option<u16>,
    /// The caller, or the user who is logging in.
    pub user: Option<Arc<str>>,
    /// The client's address.
    pub client: Option<Arc<str>>,
    /// The keys that the call writes, or that a permission covers.
    pub keys: Vec<AuditKey>,
    /// Further fields, such as the revision or the error.
    pub details: Vec<(&'static str, Value)>,
    /// `ok`, `error`, or `unknown` if the call may have had its effect.
    pub result: &'static str,
    /// The number of writes in a transaction's failure and success branches, listed in `keys` or not.
    pub(crate) writes_by_branch: [usize; 2],
}

/// A key or a range of keys in an [`AuditLine`].
#[derive(Debug)]
pub struct AuditKey {
    /// `put`, `add`, `append`, `delete`, or the access of a permission.
    pub action: &'static str,
    /// The start of the key.
    pub key: Vec<u8>,
    /// The start of the range end, which is empty for a single key.
    pub range_end: Vec<u8>,
    /// Whether one of them is longer.
    pub is_truncated: bool,
    /// The result of its transaction's comparisons with which it is written.
    pub(crate) branch: Option<bool>,
}
