//! The table of errors that clients receive, each with its gRPC code and exact message.
//!
//! Clients match on the message and decide by the code whether to retry, so both must equal etcd's.
//! There are two exceptions. etcd's server sends "too many requests" and "re-configuration failed
//! due to not enough started members" with code UNKNOWN; this table uses the codes that etcd's
//! client library defines for them.
//!
//! Source: docs/design/compatibility.md.

use std::borrow::Cow;

use crate::Reject;

/// A gRPC status code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u32)]
#[allow(missing_docs)]
pub enum Code {
    Ok = 0,
    Canceled = 1,
    Unknown = 2,
    InvalidArgument = 3,
    DeadlineExceeded = 4,
    NotFound = 5,
    AlreadyExists = 6,
    PermissionDenied = 7,
    ResourceExhausted = 8,
    FailedPrecondition = 9,
    Aborted = 10,
    OutOfRange = 11,
    Unimplemented = 12,
    Internal = 13,
    Unavailable = 14,
    DataLoss = 15,
    Unauthenticated = 16,
}

impl Code {
    /// All codes in numeric order.
    pub const ALL: [Code; 17] = [
        Code::Ok,
        Code::Canceled,
        Code::Unknown,
        Code::InvalidArgument,
        Code::DeadlineExceeded,
        Code::NotFound,
        Code::AlreadyExists,
        Code::PermissionDenied,
        Code::ResourceExhausted,
        Code::FailedPrecondition,
        Code::Aborted,
        Code::OutOfRange,
        Code::Unimplemented,
        Code::Internal,
        Code::Unavailable,
        Code::DataLoss,
        Code::Unauthenticated,
    ];

    /// The code with this number, or `None` if gRPC does not define one.
    pub fn from_u32(number: u32) -> Option<Code> {
        Code::ALL.get(usize::try_from(number).ok()?).copied()
    }

    /// The name used in metrics and logs, such as `InvalidArgument`.
    pub fn name(self) -> &'static str {
        match self {
            Code::Ok => "OK",
            Code::Canceled => "Canceled",
            Code::Unknown => "Unknown",
            Code::InvalidArgument => "InvalidArgument",
            Code::DeadlineExceeded => "DeadlineExceeded",
            Code::NotFound => "NotFound",
            Code::AlreadyExists => "AlreadyExists",
            Code::PermissionDenied => "PermissionDenied",
            Code::ResourceExhausted => "ResourceExhausted",
            Code::FailedPrecondition => "FailedPrecondition",
            Code::Aborted => "Aborted",
            Code::OutOfRange => "OutOfRange",
            Code::Unimplemented => "Unimplemented",
            Code::Internal => "Internal",
            Code::Unavailable => "Unavailable",
            Code::DataLoss => "DataLoss",
            Code::Unauthenticated => "Unauthenticated",
        }
    }

    /// The HTTP status that the JSON gateway sends for this code.
    pub fn http_status(self) -> u16 {
        match self {
            Code::Ok => 200,
            Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => 400,
            Code::Unauthenticated => 401,
            Code::PermissionDenied => 403,
            Code::NotFound => 404,
            Code::AlreadyExists | Code::Aborted => 409,
            Code::ResourceExhausted => 429,
            Code::Canceled => 499,
            Code::Unknown | Code::Internal | Code::DataLoss => 500,
            Code::Unimplemented => 501,
            Code::Unavailable => 503,
            Code::DeadlineExceeded => 504,
        }
    }
}

/// The error with which a call failed. It is displayed in the format that Go clients print and that
/// etcd puts into a watch's cancel reason.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("rpc error: code = {} desc = {message}", .code.name())]
pub struct Status {
    /// The gRPC code.
    pub code: Code,
    /// The message, not yet percent-encoded.
    pub message: Cow<'static, str>,
}

impl Status {
    /// A status with a message known at compile time.
    pub const fn fixed(code: Code, message: &'static str) -> Status {
        Status { code, message: Cow::Borrowed(message) }
    }

    /// A status with a message built at run time.
    pub fn new(code: Code, message: impl Into<Cow<'static, str>>) -> Status {
        Status { code, message: message.into() }
    }
}

impl From<Reject> for Status {
    fn from(reject: Reject) -> Status {
        from_reject(reject)
    }
}

/// The status that a client receives when the state machine refuses its command.
pub fn from_reject(reject: Reject) -> Status {
    match reject {
        Reject::Compacted => COMPACTED,
        Reject::FutureRevision => FUTURE_REVISION,
        Reject::KeyNotFound => KEY_NOT_FOUND,
        Reject::LeaseNotFound => LEASE_NOT_FOUND,
        Reject::LeaseExists => LEASE_EXISTS,
        Reject::LeaseTtlTooLarge => LEASE_TTL_TOO_LARGE,
        Reject::NoSpace => NO_SPACE,
        Reject::Corrupt => CORRUPT_CLUSTER,
        Reject::Restoring => RESTORING,
        Reject::NotRestoring => NOT_RESTORING,
        Reject::ImportInvalid => IMPORT_INVALID,
        Reject::Standby => STANDBY,
        Reject::StandbyLoading => STANDBY_LOADING,
        Reject::NotStandby => NOT_STANDBY,
        Reject::StandbyStepOutdated => STANDBY_STEP_OUTDATED,
        Reject::StandbyStepInvalid => STANDBY_STEP_INVALID,
        Reject::MemberNotFound | Reject::MemberRemoved => MEMBER_NOT_FOUND,
        Reject::MemberExists => MEMBER_EXISTS,
        Reject::PeerUrlExists => PEER_URL_EXISTS,
        Reject::MemberNotLearner => MEMBER_NOT_LEARNER,
        Reject::UserEmpty => USER_EMPTY,
        Reject::UserExists => USER_EXISTS,
        Reject::UserNotFound => USER_NOT_FOUND,
        Reject::RoleEmpty => ROLE_EMPTY,
        Reject::RoleExists => ROLE_EXISTS,
        Reject::RoleNotFound => ROLE_NOT_FOUND,
        Reject::RoleNotGranted => ROLE_NOT_GRANTED,
        Reject::PermissionNotGranted => PERMISSION_NOT_GRANTED,
        Reject::PermissionDenied => PERMISSION_DENIED,
        Reject::RootUserMissing => ROOT_USER_MISSING,
        Reject::RootRoleMissing => ROOT_ROLE_MISSING,
        Reject::InvalidAuthManagement => INVALID_AUTH_MANAGEMENT,
        Reject::AuthNotEnabled => AUTH_NOT_ENABLED,
        Reject::AuthFailed => AUTH_FAILED,
        Reject::AuthOldRevision => AUTH_OLD_REVISION,
        Reject::InvalidAuthToken => INVALID_AUTH_TOKEN,
        Reject::NoPasswordUser => NO_PASSWORD_USER,
        Reject::NotANumber => NOT_A_NUMBER,
        Reject::SumOverflows => SUM_OVERFLOWS,
        Reject::OutOfBounds => OUT_OF_BOUNDS,
        Reject::SuffixesTaken => SUFFIXES_TAKEN,
        Reject::Fenced => FENCED,
        Reject::KeyspaceExists => KEYSPACE_EXISTS,
        Reject::KeyspaceNotFound => KEYSPACE_NOT_FOUND,
        Reject::PolicyTooLarge => Status::fixed(
            Code::FailedPrecondition,
            "corestone: too many users of the keyspace have limits of their own; set some to 0, and \
             use --for-user '*' for the common ones",
        ),
        Reject::AuthRequired => Status::fixed(
            Code::FailedPrecondition,
            "corestone: the keyspace requires authentication, which is or would be off; its operator \
             can give it a root with --root-password-file, or lift that with --open or --require-auth=false",
        ),
        Reject::KeyspaceNameInvalid => KEYSPACE_NAME_INVALID,
        Reject::ShardCountInvalid => SHARD_COUNT_INVALID,
        Reject::RetentionInvalid => RETENTION_INVALID,
        Reject::TooManyGroups => TOO_MANY_GROUPS,
        Reject::NoAdjacentSlots => NO_ADJACENT_SLOTS,
        Reject::WriteForgotten => WRITE_FORGOTTEN,
        Reject::ResultGone => RESULT_GONE,
    }
}

macro_rules! statuses {
    ($list:ident: $($name:ident = $code:ident, $message:literal;)*) => {
        $(
            #[doc = concat!("`", stringify!($code), "`: ", $message)]
            pub const $name: Status = Status::fixed(Code::$code, $message);
        )*

        /// Every status in this group.
        pub const $list: &[Status] = &[$($name),*];
    };
}

statuses! {
    TYPED:
    EMPTY_KEY = InvalidArgument, "etcdserver: key is not provided";
    KEY_NOT_FOUND = InvalidArgument, "etcdserver: key not found";
    VALUE_PROVIDED = InvalidArgument, "etcdserver: value is provided";
    LEASE_PROVIDED = InvalidArgument, "etcdserver: lease is provided";
    TOO_MANY_OPS = InvalidArgument, "etcdserver: too many operations in txn request";
    DUPLICATE_KEY = InvalidArgument, "etcdserver: duplicate key given in txn request";
    INVALID_CLIENT_API_VERSION = InvalidArgument, "etcdserver: invalid client api version";
    INVALID_SORT_OPTION = InvalidArgument, "etcdserver: invalid sort option";
    COMPACTED = OutOfRange, "etcdserver: mvcc: required revision has been compacted";
    FUTURE_REVISION = OutOfRange, "etcdserver: mvcc: required revision is a future revision";
    NO_SPACE = ResourceExhausted, "etcdserver: mvcc: database space exceeded";
    LEASE_NOT_FOUND = NotFound, "etcdserver: requested lease not found";
    LEASE_EXISTS = FailedPrecondition, "etcdserver: lease already exists";
    LEASE_TTL_TOO_LARGE = OutOfRange, "etcdserver: too large lease TTL";
    WATCH_CANCELED = Canceled, "etcdserver: watch canceled";
    MEMBER_EXISTS = FailedPrecondition, "etcdserver: member ID already exist";
    PEER_URL_EXISTS = FailedPrecondition, "etcdserver: Peer URLs already exists";
    MEMBER_NOT_ENOUGH_STARTED = FailedPrecondition,
        "etcdserver: re-configuration failed due to not enough started members";
    MEMBER_BAD_URLS = InvalidArgument, "etcdserver: given member URLs are invalid";
    MEMBER_NOT_FOUND = NotFound, "etcdserver: member not found";
    MEMBER_NOT_LEARNER = FailedPrecondition, "etcdserver: can only promote a learner member";
    LEARNER_NOT_READY = FailedPrecondition,
        "etcdserver: can only promote a learner member which is in sync with leader";
    TOO_MANY_LEARNERS = FailedPrecondition, "etcdserver: too many learner members in cluster";
    CLUSTER_ID_MISMATCH = FailedPrecondition, "etcdserver: cluster ID mismatch";
    REQUEST_TOO_LARGE = InvalidArgument, "etcdserver: request is too large";
    TOO_MANY_REQUESTS = ResourceExhausted, "etcdserver: too many requests";
    ROOT_USER_MISSING = FailedPrecondition, "etcdserver: root user does not exist";
    ROOT_ROLE_MISSING = FailedPrecondition, "etcdserver: root user does not have root role";
    USER_EXISTS = FailedPrecondition, "etcdserver: user name already exists";
    USER_EMPTY = InvalidArgument, "etcdserver: user name is empty";
    USER_NOT_FOUND = FailedPrecondition, "etcdserver: user name not found";
    ROLE_EXISTS = FailedPrecondition, "etcdserver: role name already exists";
    ROLE_NOT_FOUND = FailedPrecondition, "etcdserver: role name not found";
    ROLE_EMPTY = InvalidArgument, "etcdserver: role name is empty";
    AUTH_FAILED = InvalidArgument, "etcdserver: authentication failed, invalid user ID or password";
    PERMISSION_NOT_GIVEN = InvalidArgument, "etcdserver: permission not given";
    PERMISSION_DENIED = PermissionDenied, "etcdserver: permission denied";
    ROLE_NOT_GRANTED = FailedPrecondition, "etcdserver: role is not granted to the user";
    PERMISSION_NOT_GRANTED = FailedPrecondition,
        "etcdserver: permission is not granted to the role";
    AUTH_NOT_ENABLED = FailedPrecondition, "etcdserver: authentication is not enabled";
    INVALID_AUTH_TOKEN = Unauthenticated, "etcdserver: invalid auth token";
    INVALID_AUTH_MANAGEMENT = InvalidArgument, "etcdserver: invalid auth management";
    AUTH_OLD_REVISION = InvalidArgument, "etcdserver: revision of auth store is old";
    NO_LEADER = Unavailable, "etcdserver: no leader";
    NOT_LEADER = FailedPrecondition, "etcdserver: not leader";
    LEADER_CHANGED = Unavailable, "etcdserver: leader changed";
    NOT_CAPABLE = FailedPrecondition, "etcdserver: not capable";
    STOPPED = Unavailable, "etcdserver: server stopped";
    TIMEOUT = Unavailable, "etcdserver: request timed out";
    TIMEOUT_DUE_TO_LEADER_FAIL = Unavailable,
        "etcdserver: request timed out, possibly due to previous leader failure";
    TIMEOUT_DUE_TO_CONNECTION_LOST = Unavailable,
        "etcdserver: request timed out, possibly due to connection lost";
    TIMEOUT_WAIT_APPLIED_INDEX = Unavailable,
        "etcdserver: request timed out, waiting for the applied index took too long";
    UNHEALTHY = Unavailable, "etcdserver: unhealthy cluster";
    CORRUPT_CLUSTER = DataLoss, "etcdserver: corrupt cluster";
    NOT_SUPPORTED_FOR_LEARNER = FailedPrecondition, "etcdserver: rpc not supported for learner";
    BAD_LEADER_TRANSFEREE = FailedPrecondition, "etcdserver: bad leader transferee";
    WRONG_DOWNGRADE_VERSION_FORMAT = InvalidArgument,
        "etcdserver: wrong downgrade target version format";
    INVALID_DOWNGRADE_TARGET_VERSION = InvalidArgument,
        "etcdserver: invalid downgrade target version";
    CLUSTER_VERSION_UNAVAILABLE = FailedPrecondition,
        "etcdserver: cluster version not found during downgrade";
    DOWNGRADE_IN_PROCESS = FailedPrecondition,
        "etcdserver: cluster has a downgrade job in progress";
    NO_INFLIGHT_DOWNGRADE = FailedPrecondition, "etcdserver: no inflight downgrade job";
    CANCELED = Canceled, "etcdserver: request canceled";
    DEADLINE_EXCEEDED = DeadlineExceeded, "etcdserver: context deadline exceeded";
}

statuses! {
    PLAIN:
    NOT_PRIMARY_LESSOR = Unknown, "not a primary lessor";
    TIMEOUT_LEADER_TRANSFER = Unknown,
        "etcdserver: request timed out, leader transfer took too long";
    UNKNOWN_METHOD = Unknown, "etcdserver: unknown method";
    PROPOSAL_DROPPED = Unknown, "raft proposal dropped";
    RAFT_STOPPED = Unknown, "raft: stopped";
    NO_PASSWORD_USER = Unknown,
        "auth: authentication failed, password was given for no password user";
    PASSWORD_TOO_LONG = Unknown, "bcrypt: password length exceeds 72 bytes";
    TOKENS_READ_ONLY = Unknown, "auth: token signing attempted with verify-only key";
    ELECTION_NO_LEADER = Unknown, "election: no leader";
    ELECTION_NOT_LEADER = Unknown, "election: not leader";
    SESSION_EXPIRED = Unknown, "mutex: session is expired";
    LEADER_FIELD_MISSING = Unknown, "\"leader\" field must be provided";
    RANGE_STREAM_SORT = Unimplemented, "RangeStream does not support custom sort orders";
    RANGE_STREAM_FILTER = Unimplemented, "RangeStream does not support revision filters";
    RESTORING = FailedPrecondition,
        "corestone: the keyspace is being restored; if the restore was interrupted, drop the \
         keyspace and restore it again";
    NOT_RESTORING = FailedPrecondition, "corestone: the keyspace is not waiting for this backup";
    IMPORT_INVALID = InvalidArgument, "corestone: a part of the backup is malformed or out of order";
    STANDBY = FailedPrecondition,
        "corestone: this cluster is a read-only standby; write to its source, or run `corestone ctl \
         follow promote`";
    STANDBY_LOADING = Unavailable,
        "corestone: this standby is still loading its source's snapshot; see `corestone ctl follow \
         status`";
    NOT_STANDBY = FailedPrecondition,
        "corestone: this cluster or keyspace is not a standby; only a new cluster whose members all \
         start with --follow becomes one";
    STANDBY_STEP_OUTDATED = Aborted, "corestone: another member has changed the standby meanwhile";
    STANDBY_STEP_INVALID = InvalidArgument,
        "corestone: the source's data is invalid or does not continue the standby's";
    WRITE_FORGOTTEN = Unavailable,
        "corestone: the cluster no longer knows whether this write was applied; read the keys to find out";
    RESULT_GONE = Unavailable,
        "corestone: the write was applied, but its results were compacted or may no longer be read; do \
         not retry it, and read the keys again";
    NOT_A_NUMBER = FailedPrecondition,
        "corestone: the counter's value is not a decimal integer of 64 bits, so nothing was changed; \
         put a number there, or delete the key";
    SUM_OVERFLOWS = OutOfRange, "corestone: the sum does not fit in 64 bits, so nothing was changed";
    OUT_OF_BOUNDS = OutOfRange, "corestone: the sum is outside its bounds, so nothing was changed";
    SUFFIXES_TAKEN = FailedPrecondition,
        "corestone: other keys have the names that this append would use, so nothing was changed; \
         delete them, or append under another prefix";
    FENCED = FailedPrecondition,
        "corestone: the lock is no longer held, or was taken before a restore or a promotion, so its \
         fence has refused the call; release the lock, and take it again";
    GATEWAY_NOT_FOUND = NotFound, "Not Found";
    GATEWAY_METHOD_NOT_ALLOWED = Unimplemented, "Method Not Allowed";
    HEALTH_UNKNOWN_SERVICE = NotFound, "unknown service";
}

statuses! {
    OF_CATALOG:
    KEYSPACE_EXISTS = AlreadyExists, "corestone: a keyspace with this name already exists";
    KEYSPACE_NOT_FOUND = NotFound,
        "corestone: no keyspace has this name; see `corestone ctl keyspace list`";
    KEYSPACE_NAME_INVALID = InvalidArgument,
        "corestone: a keyspace name has 1 to 32 lowercase letters, digits and dashes, and starts \
         with a letter";
    SHARD_COUNT_INVALID = InvalidArgument, "corestone: a keyspace has 1 to 256 shards";
    RETENTION_INVALID = InvalidArgument,
        "corestone: automatic compaction must keep at least one second or one revision";
    TOO_MANY_GROUPS = FailedPrecondition,
        "corestone: the keyspaces of a cluster have at most 2048 shards in total; drop a keyspace, \
         or ask for fewer shards";
    NO_ADJACENT_SLOTS = FailedPrecondition,
        "corestone: the cluster's 2048 slots for shards have no free run this long; drop a \
         keyspace, or ask for fewer shards";
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_is_complete_and_messages_are_unique() {
        // The table has all of etcd's errors, including those that corestone never returns.
        assert_eq!(TYPED.len(), 63);
        let all: Vec<_> = TYPED.iter().chain(PLAIN).chain(OF_CATALOG).collect();
        for (position, status) in all.iter().enumerate() {
            assert_ne!(status.code, Code::Ok);
            assert!(!all[..position].iter().any(|earlier| earlier.message == status.message));
        }
        assert!(TYPED.iter().all(|status| status.message.starts_with("etcdserver: ")));
    }

    #[test]
    fn codes_have_their_numbers_names_and_http_statuses() {
        for (number, code) in Code::ALL.into_iter().enumerate() {
            assert_eq!(code as usize, number);
            assert_eq!(Code::from_u32(number as u32), Some(code));
        }
        assert_eq!(Code::from_u32(17), None);
        assert_eq!(Code::ResourceExhausted.http_status(), 429);
        assert_eq!(Code::Unimplemented.http_status(), 501);
        assert_eq!(
            PERMISSION_DENIED.to_string(),
            "rpc error: code = PermissionDenied desc = etcdserver: permission denied"
        );
    }

    #[test]
    fn rejects_map_to_etcds_codes_and_messages() {
        let status_of = |reject: Reject| (from_reject(reject).code, from_reject(reject).message);
        let compacted = "etcdserver: mvcc: required revision has been compacted";
        assert_eq!(status_of(Reject::Compacted), (Code::OutOfRange, compacted.into()));
        let no_space = "etcdserver: mvcc: database space exceeded";
        assert_eq!(status_of(Reject::NoSpace), (Code::ResourceExhausted, no_space.into()));
        assert_eq!(status_of(Reject::Corrupt).0, Code::DataLoss);
        assert_eq!(status_of(Reject::LeaseExists).0, Code::FailedPrecondition);
    }

    #[test]
    fn refusals_of_keyspaces_name_the_current_limits() {
        use crate::keyspace::{GROUPS_MAX, NAME_SIZE_BYTES_MAX, SHARDS_MAX};
        for (status, limit) in [
            (KEYSPACE_NAME_INVALID, NAME_SIZE_BYTES_MAX),
            (SHARD_COUNT_INVALID, SHARDS_MAX.into()),
            (TOO_MANY_GROUPS, GROUPS_MAX.into()),
            (NO_ADJACENT_SLOTS, GROUPS_MAX.into()),
        ] {
            assert!(status.message.contains(&format!(" {limit} ")), "{status}");
        }
    }
}
