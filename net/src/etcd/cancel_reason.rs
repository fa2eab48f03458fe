//! The texts of `WatchResponse.cancel_reason`, which explain why a watch was cancelled.
//!
//! If a watch cannot be created, the response has one of etcd's texts, watch ID -1, and both
//! `created` and `canceled` set. The stream stays open. If a watch needs compacted events, the
//! response has `compact_revision` and no text.
//!
//! Invariants:
//! - When the server cancels a watch on its own initiative, it sends a text or `compact_revision`.
//!   Without either, etcd's Go client would report a "future revision" error.
//!
//! Source: etcd's server/etcdserver/api/v3rpc/watch.go.

// The texts from here to `USER_EMPTY` are etcd's, for a watch that cannot be created.

/// `start_revision` is negative.
pub const START_REVISION_NEGATIVE: &str = "etcdserver: mvcc: required revision has been compacted";
/// The range is empty or its end is before its start.
pub const RANGE_EMPTY: &str = "mvcc: watcher range is empty";
/// The client chose an ID that is already in use on its stream.
pub const WATCH_ID_DUPLICATE: &str = "mvcc: duplicate watch ID provided on the WatchStream";
/// The user may not read the range, or no longer exists.
pub const PERMISSION_DENIED: &str =
    "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
/// The token is unknown or has expired.
pub const INVALID_AUTH_TOKEN: &str =
    "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token";
/// The token was issued before the last change of users and roles.
pub const AUTH_OLD_REVISION: &str =
    "rpc error: code = InvalidArgument desc = etcdserver: revision of auth store is old";
/// Authentication is on, and the call names no user.
pub const USER_EMPTY: &str =
    "rpc error: code = InvalidArgument desc = etcdserver: user name is empty";

/// The watch ID of a failed creation, and of a progress response for a whole stream.
pub const WATCH_ID_NONE: i64 = -1;
/// The member was removed from the cluster and receives no more changes.
pub const SERVER_STOPPED: &str = "etcdserver: server stopped";
/// The events of one revision exceed the member's memory limit. This is sent with
/// `compact_revision`, so that clients list the range again as they do after a compaction.
pub const REVISION_TOO_LARGE: &str = "corestone: the events of one revision exceed the memory for \
     responses: list the range again and watch from there";

#[cfg(test)]
mod tests {
    use api::status;

    use super::*;

    #[test]
    fn reasons_match_the_status_texts() {
        assert_eq!(PERMISSION_DENIED, status::PERMISSION_DENIED.to_string());
        assert_eq!(INVALID_AUTH_TOKEN, status::INVALID_AUTH_TOKEN.to_string());
        assert_eq!(AUTH_OLD_REVISION, status::AUTH_OLD_REVISION.to_string());
        assert_eq!(USER_EMPTY, status::USER_EMPTY.to_string());
        assert_eq!(START_REVISION_NEGATIVE, status::COMPACTED.message);
        assert_eq!(SERVER_STOPPED, status::STOPPED.message);
    }
}
