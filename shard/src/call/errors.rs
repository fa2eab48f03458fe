//! Maps failed requests to the gRPC statuses that clients see, whichever protocol they use.
//!
//! Invariants:
//! - An error that etcd also has keeps etcd's code and text, because clients match on both.

use api::status::{Code, Status};
use api::{Reject, Response, backlog, status};

use super::{CutOutcome, Outcome, PinLoss, StandbyResponse, Unavailable};

pub(crate) const OK: Status = Status::fixed(Code::Ok, "");

pub(crate) const DEADLINE_EXCEEDED: Status =
    Status::fixed(Code::DeadlineExceeded, "context deadline exceeded");

/// etcd's Go client gives a watch up on etcd's own texts, and resumes it elsewhere on any other.
pub(crate) const BEHIND: Status = Status::fixed(
    Code::Unavailable,
    "corestone: this member is behind the leader, and did not run the request; use another member",
);

/// etcd's clients repeat a read or a login with this code, but not with that of `too many requests`.
pub(crate) const BUSY: Status = Status::fixed(
    Code::Unavailable,
    "corestone: this member has no memory left for the request; try again, or use another member",
);

/// The status that ends a stream for `reject`, if logging in again may help. etcd's clients then do that.
pub(crate) fn login_needed(reject: Reject) -> Option<Status> {
    let text = "corestone: authentication was turned on or the user was changed; log in again";
    matches!(reject, Reject::UserEmpty | Reject::AuthOldRevision)
        .then_some(Status::fixed(Code::Unavailable, text))
}

/// The status that ends a stream whose watches are all revoked. etcd's Go client shows no error for a canceled
/// watch. After this it creates them again, and so continues or shows the refusal.
pub(crate) fn all_revoked(reject: Reject) -> Status {
    let reason = status::from_reject(reject).message;
    let text = format!("corestone: the user has lost access to this stream's watches ({reason})");
    login_needed(reject).unwrap_or_else(|| Status::new(Code::Unavailable, text))
}

pub(crate) const CUT_NOT_KEPT: Status = Status::fixed(
    Code::NotFound,
    "corestone: this member keeps no backup of the cut; it has restarted, is not the one that took the \
     cut, or got no renewal for a minute; save the keyspace again",
);

const TRANSFEREE_CUT_OFF: Status = Status::fixed(
    Code::FailedPrecondition,
    "corestone: the target does not respond, or cannot reach another voter, so the leader stays; \
     see `corestone ctl cluster check`",
);

const RESPONSE_TOO_LARGE: Status = Status::fixed(
    Code::ResourceExhausted,
    "corestone: the response exceeds the response memory limit; set a limit and read the range in \
     pages",
);

/// An applied write cannot be undone because its response is too large.
const RESPONSE_LOST: Status = Status::fixed(
    Code::Unavailable,
    "corestone: the transaction was applied, but its results do not fit in response memory; do not \
     retry it, and read the keys in pages",
);

const PREV_KV_LOST: Status = Status::fixed(
    Code::Unavailable,
    "corestone: the write was applied, but the previous key-values do not fit in response memory; \
     do not retry it, and use prev_kv only on smaller ranges",
);

/// etcd has no such limit.
const TOO_MANY_MEMBERS: Status =
    Status::fixed(Code::FailedPrecondition, "etcdserver: too many members in cluster");

const NO_KEYSPACE_URL: Status = Status::fixed(
    Code::FailedPrecondition,
    "corestone: no member advertises a URL that leads to this keyspace; keep your endpoints, or \
     list the members at a URL from --advertise-client-urls",
);

const KEYSPACE_FAILED: Status = Status::fixed(
    Code::Unavailable,
    "corestone: this member cannot open the keyspace; see its log, and use another member",
);

const FILES_LOST: Status = Status::fixed(
    Code::FailedPrecondition,
    "corestone: this member's files were deleted or replaced, so it refuses writes; save a backup \
     with `corestone ctl snapshot save --all DIR` before you stop it",
);

const NO_RANDOMNESS: Status = Status::fixed(
    Code::Unavailable,
    "corestone: this member cannot get random bytes, and did not run the request; use another member",
);

const NO_SOURCE: Status = Status::fixed(
    Code::FailedPrecondition,
    "corestone: this member runs without --follow, so it cannot reach a source; restart it with \
     that flag, or use another member or a serializable read",
);

const NOT_DEFAULT_KEYSPACE: Status = Status::fixed(
    Code::FailedPrecondition,
    "corestone: only the default keyspace can change the members or the cluster version; send the \
     request there, and this keyspace will follow",
);

const KEYSPACES_OF_DEFAULT_ONLY: Status = Status::fixed(
    Code::FailedPrecondition,
    "corestone: only the default keyspace can create, drop or list keyspaces; send the request there",
);

const DROP_OF_DEFAULT_KEYSPACE: Status =
    Status::fixed(Code::FailedPrecondition, "corestone: the default keyspace cannot be dropped");

const SETTINGS_FROM_FLAGS: Status = Status::fixed(
    Code::FailedPrecondition,
    "corestone: this keyspace takes its settings from the members' flags; restart each member with \
     another --quota-backend-bytes or --auto-compaction-retention",
);

const DROP_OF_FIXED_KEYSPACE: Status = Status::fixed(
    Code::FailedPrecondition,
    "corestone: a fixed keyspace cannot be dropped; to move its data to one that can, \
     back it up and restore it under a new name",
);

/// The refusal of a request that needs a higher cluster version.
pub const CLUSTER_VERSION_TOO_OLD: Status = Status::fixed(
    Code::FailedPrecondition,
    "corestone: the request needs a newer cluster version; upgrade every member, then run \
     `corestone ctl cluster upgrade`",
);

/// The error status of an outcome, or `None` if it is a success.
pub fn error_status(outcome: &Outcome) -> Option<Status> {
    match outcome {
        Outcome::Applied(Response::Rejected { reject, .. })
        | Outcome::Refused(reject)
        | Outcome::Range(Err(reject))
        | Outcome::ReadTxn(Err(reject))
        | Outcome::HashKv(Err(reject)) => Some(status::from_reject(*reject)),
        Outcome::Backup(Err(loss)) => Some(backup_compacted(*loss)),
        Outcome::Failed(why) => Some(status_of(*why)),
        Outcome::Keyspace(super::KeyspaceResponse::Failed(status)) => Some(status.clone()),
        Outcome::Cut(outcome) => match &**outcome {
            CutOutcome::Failed(status) => Some(status.clone()),
            CutOutcome::Taken(_) | CutOutcome::Revision(_) => None,
        },
        Outcome::Standby(response) => match &**response {
            StandbyResponse::Failed(status) => Some(status.clone()),
            _ => None,
        },
        Outcome::Applied(
            Response::Put(_)
            | Response::DeleteRange(_)
            | Response::Txn(_)
            | Response::Extended(_)
            | Response::Fence { .. }
            | Response::Compact { .. }
            | Response::LeaseGrant { .. }
            | Response::LeaseRevoke { .. }
            | Response::Alarm { .. }
            | Response::Done { .. }
            | Response::Authenticated { .. },
        )
        | Outcome::Range(Ok(_))
        | Outcome::RangeChunk(_)
        | Outcome::ReadTxn(Ok(_))
        | Outcome::HashKv(Ok(_))
        | Outcome::Backup(Ok(_))
        | Outcome::LeaseKeepAlive { .. }
        | Outcome::LeaseTimeToLive(_)
        | Outcome::Status(_)
        | Outcome::Auth(_)
        | Outcome::Hash { .. }
        | Outcome::Admin(_)
        | Outcome::MembersChanged { .. }
        | Outcome::Done
        | Outcome::Upgraded(_)
        | Outcome::Keyspace(_)
        | Outcome::Insight(_)
        | Outcome::NoDowngrade
        | Outcome::Health(_) => None,
    }
}

/// The gRPC status for a failed call, with etcd's text where etcd has the same error.
pub(crate) fn status_of(why: Unavailable) -> Status {
    match why {
        Unavailable::TooManyRequests | Unavailable::Limited => status::TOO_MANY_REQUESTS,
        Unavailable::Busy => BUSY,
        Unavailable::KeyspaceFailed => KEYSPACE_FAILED,
        Unavailable::FilesLost => FILES_LOST,
        Unavailable::NoSource => NO_SOURCE,
        Unavailable::TimedOut => status::TIMEOUT,
        Unavailable::PasswordTooLong => status::PASSWORD_TOO_LONG,
        Unavailable::NoRandomness => NO_RANDOMNESS,
        Unavailable::TokensReadOnly => status::TOKENS_READ_ONLY,
        Unavailable::NoLeader => status::NO_LEADER,
        Unavailable::Behind => BEHIND,
        Unavailable::Canceled => status::CANCELED,
        Unavailable::TransfereeCutOff => TRANSFEREE_CUT_OFF,
        Unavailable::LeaderChanged => status::LEADER_CHANGED,
        Unavailable::Stopped => status::STOPPED,
        Unavailable::NoSpace => status::NO_SPACE,
        Unavailable::BacklogNearQuota { compacts: true } => backlog::NEAR_QUOTA,
        Unavailable::BacklogNearQuota { compacts: false } => backlog::NEAR_QUOTA_UNCOMPACTED,
        Unavailable::BacklogNearKeyLimit => backlog::NEAR_KEY_LIMIT,
        Unavailable::FarBeyondKeyLimit => backlog::FAR_BEYOND_KEY_LIMIT,
        Unavailable::Shortage(shortage) => Status::new(
            Code::FailedPrecondition,
            format!("corestone: {}", shortage.refusal_of_keyspace("this member")),
        ),
        Unavailable::NoReserveForPeers { lacking_bytes } => Status::new(
            Code::FailedPrecondition,
            format!(
                "corestone: no member was added, because this member would then need a larger space \
                 reserve and refuse all writes; free {} MiB more on its disk, or restart it with a \
                 --space-reserve-bytes that fits",
                lacking_bytes.div_ceil(1 << 20)
            ),
        ),
        Unavailable::NotDefragmented(obstacle) => obstacle.status(),
        Unavailable::Corrupt => status::CORRUPT_CLUSTER,
        Unavailable::ResponseTooLarge => RESPONSE_TOO_LARGE,
        Unavailable::ResponseLost => RESPONSE_LOST,
        Unavailable::PrevKvLost => PREV_KV_LOST,
        Unavailable::LeaderFailed => status::TIMEOUT_DUE_TO_LEADER_FAIL,
        Unavailable::NotLeader => status::NOT_LEADER,
        Unavailable::BadTransferee => status::BAD_LEADER_TRANSFEREE,
        Unavailable::TransferTimedOut => status::TIMEOUT_LEADER_TRANSFER,
        Unavailable::NotEnoughStarted => status::MEMBER_NOT_ENOUGH_STARTED,
        Unavailable::Unhealthy => status::UNHEALTHY,
        Unavailable::TooManyLearners => status::TOO_MANY_LEARNERS,
        Unavailable::OtherMemberJoins { member_id } => Status::new(
            Code::FailedPrecondition,
            format!(
                "corestone: no member was added, because member {member_id:x} is still joining; start \
                 it and wait until `corestone ctl cluster check --wait` succeeds, or remove it"
            ),
        ),
        Unavailable::PeerUrlExists => status::PEER_URL_EXISTS,
        Unavailable::TooManyMembers => TOO_MANY_MEMBERS,
        Unavailable::NoKeyspaceUrl => NO_KEYSPACE_URL,
        Unavailable::MemberNotFound => status::MEMBER_NOT_FOUND,
        Unavailable::LearnerNotReady => status::LEARNER_NOT_READY,
        Unavailable::Learner => status::NOT_SUPPORTED_FOR_LEARNER,
        Unavailable::NotDefaultKeyspace => NOT_DEFAULT_KEYSPACE,
        Unavailable::KeyspacesOfDefaultOnly => KEYSPACES_OF_DEFAULT_ONLY,
        Unavailable::DropOfDefaultKeyspace => DROP_OF_DEFAULT_KEYSPACE,
        Unavailable::DropOfFixedKeyspace => DROP_OF_FIXED_KEYSPACE,
        Unavailable::SettingsFromFlags => SETTINGS_FROM_FLAGS,
        Unavailable::ClusterVersionTooOld => CLUSTER_VERSION_TOO_OLD,
        Unavailable::UpgradeMemberUnreachable { member_id } => {
            upgrade_refused(member_id, "is not connected; start it or remove it")
        }
        Unavailable::UpgradeMemberTooOld { member_id } => {
            upgrade_refused(member_id, "runs an older release; upgrade it first")
        }
        Unavailable::BadDowngradeVersion => status::WRONG_DOWNGRADE_VERSION_FORMAT,
        Unavailable::BadDowngradeTarget => status::INVALID_DOWNGRADE_TARGET_VERSION,
    }
}

/// etcd never ends a backup for a compaction, so its text for a compacted revision can be extended.
fn backup_compacted(loss: PinLoss) -> Status {
    let why = match loss {
        PinLoss::Stalled => "the client stopped reading it for too long; save it again",
        PinLoss::TooOld => "it took too long; use a faster link, or pause compaction meanwhile",
        PinLoss::StoreGrew => "the store more than doubled meanwhile; save it again",
        PinLoss::NoSpace => {
            "a member was near its quota or out of disk space; free some space or raise the quota, \
             and save it again"
        }
        PinLoss::UnknownToLeader => {
            "the leader did not know of it: this member was cut off or behind, or the leader runs \
             an older release; save it again"
        }
    };
    let Status { code, message } = status::from_reject(api::Reject::Compacted);
    Status::new(code, format!("{message}: compaction did not wait for the backup, because {why}"))
}

fn upgrade_refused(member_id: u64, why: &str) -> Status {
    let message =
        format!("corestone: cannot raise the cluster version: member {member_id:x} {why}");
    Status { code: Code::FailedPrecondition, message: message.into() }
}
