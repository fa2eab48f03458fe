//! The errors that the reference model of etcd expects a client to receive, each as a gRPC code and
//! etcd's message text.
//!
//! The texts are deliberately written out here and not imported from the server, so that a typo in
//! the server's copy fails a test.

/// An error response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The gRPC status code.
    pub code: u32,
    /// The message, in etcd's wording.
    pub message: String,
}

impl Failure {
    /// An error with this code and message.
    pub fn new(code: u32, message: &str) -> Failure {
        Failure { code, message: message.to_string() }
    }

    /// Whether the error guarantees that the request had no effect and never will.
    ///
    /// After CANCELED, UNKNOWN, DEADLINE_EXCEEDED or UNAVAILABLE a write may still take effect.
    pub fn is_definite(&self) -> bool {
        ![1, 2, 4, 14].contains(&self.code)
    }

    /// Whether the caller has no credentials, or none that are still valid.
    pub fn is_about_login(&self) -> bool {
        self.message == api::status::USER_EMPTY.message || self.has_ended_login()
    }

    /// Whether the caller's password has changed since its login.
    pub fn has_ended_login(&self) -> bool {
        self.is(OLD_LOGIN) || self.message == api::status::INVALID_AUTH_TOKEN.message
    }

    /// Whether the error has this code and message.
    pub fn is(&self, other: (u32, &str)) -> bool {
        self.code == other.0 && self.message == other.1
    }
}

impl From<(u32, &str)> for Failure {
    fn from((code, message): (u32, &str)) -> Failure {
        Failure::new(code, message)
    }
}

/// The request needs a page that is lost.
pub const CORRUPT: (u32, &str) = (15, "etcdserver: corrupt cluster");
/// The key is empty.
pub const EMPTY_KEY: (u32, &str) = (3, "etcdserver: key is not provided");
/// A put has both a value and `ignore_value`.
pub const VALUE_PROVIDED: (u32, &str) = (3, "etcdserver: value is provided");
/// A put has both a lease and `ignore_lease`.
pub const LEASE_PROVIDED: (u32, &str) = (3, "etcdserver: lease is provided");
/// A transaction changes one key twice.
pub const DUPLICATE_KEY: (u32, &str) = (3, "etcdserver: duplicate key given in txn request");
/// A transaction has too many comparisons or operations.
pub const TOO_MANY_OPS: (u32, &str) = (3, "etcdserver: too many operations in txn request");
/// A put has `ignore_value` or `ignore_lease`, and the key does not exist.
pub const KEY_NOT_FOUND: (u32, &str) = (3, "etcdserver: key not found");
/// The revision has been compacted.
pub const COMPACTED: (u32, &str) = (11, "etcdserver: mvcc: required revision has been compacted");
/// The revision does not exist yet.
pub const FUTURE_REVISION: (u32, &str) =
    (11, "etcdserver: mvcc: required revision is a future revision");
/// The store is full. The request had no effect.
pub const NO_SPACE: (u32, &str) = (8, "etcdserver: mvcc: database space exceeded");
/// The lease does not exist.
pub const LEASE_NOT_FOUND: (u32, &str) = (5, "etcdserver: requested lease not found");
/// The lease ID is in use.
pub const LEASE_EXISTS: (u32, &str) = (9, "etcdserver: lease already exists");
/// A counter's value is no number.
pub const NOT_A_NUMBER: (u32, &str) = (
    9,
    "corestone: the counter's value is not a decimal integer of 64 bits, so nothing was changed; \
     put a number there, or delete the key",
);
/// A counter's sum is too large or too small.
pub const SUM_OVERFLOWS: (u32, &str) =
    (11, "corestone: the sum does not fit in 64 bits, so nothing was changed");
/// A counter's sum is outside the bounds of its request.
pub const OUT_OF_BOUNDS: (u32, &str) =
    (11, "corestone: the sum is outside its bounds, so nothing was changed");
/// The fence is not this holder's, or cannot be raised for it.
pub const FENCED: (u32, &str) = (
    9,
    "corestone: the lock is no longer held, or was taken before a restore or a promotion, so its \
     fence has refused the call; release the lock, and take it again",
);
/// The keyspace does not have its whole backup yet.
pub const RESTORING: (u32, &str) = (
    9,
    "corestone: the keyspace is being restored; if the restore was interrupted, drop the keyspace \
     and restore it again",
);
/// The login ended between the request's arrival and its execution.
pub const OLD_LOGIN: (u32, &str) = (3, "etcdserver: revision of auth store is old");
/// A learner does not serve this request. The request had no effect.
pub const LEARNER: (u32, &str) = (9, "etcdserver: rpc not supported for learner");
/// The member is overloaded. The request had no effect.
pub const TOO_MANY_REQUESTS: (u32, &str) = (8, "etcdserver: too many requests");
