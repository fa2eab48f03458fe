//! The client's error type, and what each error implies about whether a write took effect.

use api::status::{
    FENCED, NOT_SUPPORTED_FOR_LEARNER, OUT_OF_BOUNDS, STOPPED, Status, TOO_MANY_REQUESTS,
};
use api::wire::Malformed;

/// Why a request, a watch or a lease renewal failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The server returned an error. The client also uses this variant for a request that it knows
    /// the server would refuse, such as an oversized one.
    #[error("{message}")]
    Status {
        /// The gRPC status code.
        code: u32,
        /// The error message. For errors that etcd also has, it equals etcd's.
        message: String,
    },
    /// The connection failed after a request may have been sent that cannot be repeated, such as a write to a
    /// cluster before version 11. A write may or may not have taken effect.
    #[error("connection lost; the request may or may not have taken effect")]
    Disconnected,
    /// The request timed out after it may have been sent. A write may or may not have taken effect.
    #[error("context deadline exceeded")]
    Timeout,
    /// The request could not be sent before its timeout, or no endpoint accepted a connection.
    /// Nothing was executed.
    #[error("no endpoint can be reached: {reason}")]
    Unreachable {
        /// The cause, such as the error of the last connection attempt.
        reason: String,
    },
    /// The server rejected the credentials. The request was not sent.
    #[error("{message}")]
    LoginRefused {
        /// The server's error message.
        message: String,
    },
    /// A watch needs a revision that has been compacted, or the cluster no longer has the history that the
    /// watch has delivered, as after a restore. Read the keys again.
    #[error(
        "etcdserver: mvcc: required revision has been compacted \
         (oldest available: {compact_revision})"
    )]
    Compacted {
        /// The oldest revision that can still be watched.
        compact_revision: i64,
    },
    /// The server refused or ended a watch.
    #[error("watch canceled: {reason}")]
    WatchCanceled {
        /// The server's reason.
        reason: String,
    },
    /// The lease no longer exists.
    #[error("etcdserver: requested lease not found")]
    LeaseExpired,
    /// An endpoint could not be parsed, needs TLS that is not configured, or the list of endpoints
    /// is empty.
    #[error("invalid endpoint {endpoint:?}")]
    InvalidEndpoint {
        /// The endpoint as it was given.
        endpoint: String,
    },
    /// The server sent data that violates the protocol.
    #[error("protocol error: {0}")]
    Protocol(Malformed),
    /// The client was closed.
    #[error("the client is closed")]
    Closed,
}

impl Error {
    /// Whether a write that failed with this error may still have taken effect.
    ///
    /// Such a write may also take effect later. Repeat it only if it is safe to apply twice, or make it
    /// conditional from the first attempt on. For example, a transaction that puts a key only if its
    /// create revision is 0 cannot overwrite a later change.
    ///
    /// It is true for [`Error::Disconnected`], [`Error::Timeout`] and [`Error::Protocol`], and for
    /// an [`Error::Status`] with the code 1 (canceled), 2 (unknown), 4 (deadline exceeded) or 14
    /// (unavailable).
    ///
    /// The client repeats writes by itself, so an outcome is unknown only in these cases:
    /// - The [request timeout](crate::Options::request_timeout) has passed. Raise it above the longest
    ///   outage that you want to wait out.
    /// - Before the write was repeated, the cluster was replaced, the user or its access changed, or the
    ///   cluster forgot the client (see docs/reference/limits.md). Read the keys.
    /// - The write was applied, but the key-values of its response do not fit in memory, or were
    ///   compacted before the repeat. The error says so. Do not retry the write.
    /// - The client does not repeat this kind of write, such as a compaction or a change of members, or
    ///   the response is invalid. Check the write's effect.
    /// - A deletion, revocation or compaction succeeded in only some shards. The error says so. Repeat
    ///   it to finish.
    pub fn is_outcome_unknown(&self) -> bool {
        match self {
            Error::Disconnected | Error::Timeout | Error::Protocol(_) => true,
            Error::Status { code, .. } => {
                matches!(*code, CANCELED | UNKNOWN | DEADLINE_EXCEEDED | UNAVAILABLE)
            }
            Error::Unreachable { .. }
            | Error::LoginRefused { .. }
            | Error::Compacted { .. }
            | Error::WatchCanceled { .. }
            | Error::LeaseExpired
            | Error::InvalidEndpoint { .. }
            | Error::Closed => false,
        }
    }

    /// Whether the same request may succeed later, as after an election or at another member.
    /// Before repeating a write, also check [`Error::is_outcome_unknown`].
    pub fn is_transient(&self) -> bool {
        match self {
            Error::Unreachable { .. }
            | Error::Disconnected
            | Error::Timeout
            | Error::Status { code: CANCELED | DEADLINE_EXCEEDED | UNAVAILABLE, .. } => true,
            Error::Status { message, .. }
            | Error::LoginRefused { message }
            | Error::WatchCanceled { reason: message } => {
                [TOO_MANY_REQUESTS, NOT_SUPPORTED_FOR_LEARNER, STOPPED]
                    .iter()
                    .any(|it| *message == it.message)
            }
            _ => false,
        }
    }

    /// Whether a counter's sum was outside the bounds of the request, which has then changed nothing.
    pub fn is_out_of_bounds(&self) -> bool {
        self.is_status(&OUT_OF_BOUNDS)
    }

    /// Whether a fence has refused a call of [`Fenced`](crate::Fenced), which has then changed nothing.
    /// Release the lock, and take it again.
    pub fn is_fenced(&self) -> bool {
        self.is_status(&FENCED)
    }

    /// Whether an append was refused because the store is near its quota or its limit on keys. Consumers can
    /// still take and finish jobs.
    pub fn is_backlog(&self) -> bool {
        matches!(self, Error::Status { message, .. } if message.starts_with(api::backlog::PAUSED))
    }

    fn is_status(&self, status: &Status) -> bool {
        matches!(self, Error::Status { message, .. } if *message == status.message)
    }

    pub(crate) fn from_status(status: &Status) -> Error {
        Error::Status { code: status.code as u32, message: status.message.to_string() }
    }
}

/// The error that the server would return for an oversized request.
pub(crate) fn request_too_large() -> Error {
    invalid_argument("etcdserver: request is too large")
}

/// The error for a request that the client refuses without sending it.
pub(crate) fn invalid_argument(message: impl Into<String>) -> Error {
    Error::Status { code: INVALID_ARGUMENT, message: message.into() }
}

/// Whether a server that returns this code may accept the same request later.
pub(crate) fn is_temporary(code: u32) -> bool {
    matches!(code, DEADLINE_EXCEEDED | RESOURCE_EXHAUSTED | UNAVAILABLE)
}

// gRPC status codes.
const CANCELED: u32 = 1;
pub(crate) const UNKNOWN: u32 = 2;
const INVALID_ARGUMENT: u32 = 3;
const DEADLINE_EXCEEDED: u32 = 4;
pub(crate) const NOT_FOUND: u32 = 5;
pub(crate) const RESOURCE_EXHAUSTED: u32 = 8;
pub(crate) const FAILED_PRECONDITION: u32 = 9;
pub(crate) const UNAVAILABLE: u32 = 14;
