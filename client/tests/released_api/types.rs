//! The fields and variants of the released types.

use std::sync::Arc;
use std::time::Duration;

use api::wire::{
    Malformed, Opcode, ServerIdentity, ServerLimits, WatchCreateRequest, WireResponseHeader,
};
use api::{Reject, ResponseSize};
use corestone_client::*;
use rustls::ClientConfig;

/// A type argument that satisfies no bound.
struct Body(*const ());

fn any<T>() -> T {
    unreachable!("the checks are never called")
}

/// Takes each struct apart and builds it again, so it has exactly these fields.
macro_rules! structs {
    ($($type:ty { $($field:ident: $field_type:ty),* $(,)? })*) => {$(
        const _: () = {
            type Released<'a> = $type;
            fn check<'a>(Released { $($field),* }: Released<'a>) -> Released<'a> {
                $(let _: $field_type = { $field };)*
                Released { $($field: any::<$field_type>()),* }
            }
        };
    )*};
}

/// Matches each enum without a wildcard and builds each variant, so it has exactly these variants.
/// A number is the result of casting the variant.
macro_rules! enums {
    ($($type:ty { $(
        $variant:ident $(($inner:ty))? $({ $($field:ident: $field_type:ty),* })? $(= $number:literal)?
    ),* $(,)? })*) => {$(
        const _: () = {
            type Released<'a> = $type;
            fn check<'a>(value: Released<'a>) -> Released<'a> {
                match value {$(
                    Released::$variant { .. } => {
                        Released::$variant $((any::<$inner>()))? $({ $($field: any::<$field_type>()),* })?
                    }
                )*}
            }
            $($(assert!(Released::$variant as u8 == $number);)?)*
        };
    )*};
}

/// Names each variant, so the enum has at least these.
macro_rules! growing_enums {
    ($($type:ident { $($variant:ident,)* })*) => {
        $(const _: &[$type] = &[$($type::$variant),*];)*
    };
}

structs! {
    ClaimRequest<'a> {
        prefix: &'a [u8], marks: &'a [u8], limit: u32, lease: i64, value: &'a [u8], start: &'a [u8],
    }
    ClusterMember {
        id: u64, name: String, peer_urls: Vec<String>, client_urls: Vec<String>,
        binary_urls: Vec<String>, is_learner: bool,
    }
    Credentials { name: String, password: String }
    DeleteRangeRequest<'a> { key: &'a [u8], range_end: &'a [u8], prev_kv: bool }
    DeleteRangeResponse { revision: i64, deleted: i64, prev_kvs: KvList }
    Event<'a> { event_type: EventType, kv: KeyValue<'a>, prev_kv: Option<KeyValue<'a>> }
    Granted { id: i64, ttl_s: i64 }
    Guard<'a> {
        result: CompareResult, target: CompareTarget, key: &'a [u8], range_end: &'a [u8],
        operand: Operand<'a>,
    }
    KeyValue<'a> {
        key: &'a [u8], value: &'a [u8], create_revision: i64, mod_revision: i64, version: i64,
        lease: i64,
    }
    KeyspaceInfo { name: String, id: u64, kind: KeyspaceKind, options: KeyspaceOptions }
    KeyspaceOptions { shards: u16, quota_bytes: i64, retention: Retention, is_restored: bool }
    LeaseTimeToLive { id: i64, ttl_s: i64, granted_ttl_s: i64, keys: Vec<Vec<u8>> }
    ListRequest<'a> {
        prefix: &'a [u8], delimiter: &'a [u8], start: &'a [u8], end: &'a [u8], limit: i64,
        revision: i64, serializable: bool, keys_only: bool,
    }
    MemberAdded { id: u64, members: Vec<ClusterMember> }
    MemberStatus {
        version: String, storage_version: String, db_size_bytes: i64, db_size_in_use_bytes: i64,
        db_size_quota_bytes: i64, leader: u64, raft_index: u64, raft_applied_index: u64,
        is_learner: bool, errors: Vec<String>,
    }
    Merged<Body> { header: ResponseHeader, cursor: Cursor, body: Body }
    Options {
        endpoints: Vec<String>, credentials: Option<Credentials>, tls: Option<Arc<ClientConfig>>,
        request_timeout: Duration, connect_timeout: Duration, keep_alive_interval: Duration,
        keep_alive_timeout: Duration, backoff_min: Duration, backoff_max: Duration,
        requests_in_flight_max: usize, output_bytes_max: usize, watch_window_bytes: usize,
        client_name: String,
    }
    PutRequest<'a> {
        key: &'a [u8], value: &'a [u8], lease: i64, prev_kv: bool, ignore_value: bool,
        ignore_lease: bool,
    }
    PutResponse { revision: i64, prev_kv: KvList }
    RangeRequest<'a> {
        key: &'a [u8], range_end: &'a [u8], limit: i64, revision: i64, sort_order: SortOrder,
        sort_target: SortTarget, serializable: bool, keys_only: bool, count_only: bool,
        min_mod_revision: i64, max_mod_revision: i64, min_create_revision: i64,
        max_create_revision: i64,
    }
    RangeResponse { revision: i64, kvs: KvList, more: bool, count: i64 }
    Response<Body> { header: ResponseHeader, body: Body }
    ResponseHeader { cluster_id: u64, member_id: u64, revision: i64, raft_term: u64 }
    ResponseSize { bytes: usize, items: usize }
    ScopedOptions { base: Options, keyspace: Option<String> }
    ServerHello {
        version: u16, features: u64, frame_size_bytes_max: u32, identity: ServerIdentity,
        limits: ServerLimits,
    }
    ServerIdentity { cluster_id: u64, member_id: u64, server_version: String }
    ServerLimits {
        request_size_bytes_max: u32, txn_ops_max: u32, requests_in_flight_max: u32,
        watches_max: u32,
    }
    ShardMap { id: u64, cores: Vec<u16> }
    TxnRequest<'a> {
        compare: Vec<Guard<'a>>, success: Vec<RequestOp<'a>>, failure: Vec<RequestOp<'a>>,
    }
    TxnResponse { revision: i64, succeeded: bool, responses: Vec<ResponseOp> }
    WatchCreateRequest<'a> {
        key: &'a [u8], range_end: &'a [u8], start_revision: i64, credit_bytes: i64,
        progress_notify: bool, prev_kv: bool, filter: WatchFilter,
    }
    WatchMessage { revision: i64, events: EventList }
    WatchRequest {
        key: Vec<u8>, range_end: Vec<u8>, start_revision: i64, progress_notify: bool, prev_kv: bool,
        filter: WatchFilter,
    }
    WireResponseHeader { revision: i64, raft_term: u64 }
}

fn unit_and_tuple_structs(Password(text): Password<'_>) -> (Compare, Password<'_>, &str) {
    (Compare, Password(text), text)
}

/// A user cannot build these structs, so they may gain fields.
fn open_structs(completion: Completion<'_>, versions: Versions) -> (u64, String, u16, u16) {
    (completion.token, versions.release, versions.cluster_version, versions.cluster_version_max)
}

fn open_claimed(claimed: Claimed) -> (KvList, Vec<u8>) {
    (claimed.jobs, claimed.next)
}

fn open_response(response: ExtendedResponse) -> (TxnResponse, Vec<Computed>) {
    (response.txn, response.computed)
}

enums! {
    CompareResult { Equal = 0, Greater = 1, Less = 2, NotEqual = 3, Unknown = 4 }
    CompareTarget { Version = 0, Create = 1, Mod = 2, Value = 3, Lease = 4, Unknown = 5 }
    EventType { Put = 0, Delete = 1 }
    KeyspaceKind { Default = 0, Fixed = 1, Hosted = 2 }
    SortOrder { None = 0, Ascend = 1, Descend = 2 }
    SortTarget { Key = 0, Version = 1, Create = 2, Mod = 3, Value = 4 }
    SubmitError { Full = 0, TooLarge = 1 }
    WatchFilter { All = 0, NoPut = 1, NoDelete = 2, Nothing = 3 }

    Answer {
        Ping, Authenticate, Range(RangeResponse), Put(PutResponse),
        DeleteRange(DeleteRangeResponse), Txn(TxnResponse), Compact,
        LeaseGrant { id: i64, ttl_s: i64 }, LeaseRevoke, LeaseKeepAlive { id: i64, ttl_s: i64 },
        LeaseTimeToLive(LeaseTimeToLive), Leases(Vec<i64>), Status(MemberStatus),
        MemberList(Vec<ClusterMember>), MemberAdd { id: u64, members: Vec<ClusterMember> },
        MemberRemove(Vec<ClusterMember>), MemberUpdate(Vec<ClusterMember>),
        MemberPromote(Vec<ClusterMember>), MoveLeader,
    }
    ClusterRequest<'a> {
        MemberList { is_linearizable: bool },
        MemberAdd { is_learner: bool, peer_urls: Vec<&'a str> }, MemberRemove { id: u64 },
        MemberUpdate { id: u64, peer_urls: Vec<&'a str> }, MemberPromote { id: u64 },
        MoveLeader { target_id: u64 },
    }
    Computed { Sum(i64), Key(Vec<u8>), Lease { id: i64, ttl_s: i64 } }
    Error {
        Status { code: u32, message: String }, Disconnected, Timeout,
        Unreachable { reason: String }, LoginRefused { message: String },
        Compacted { compact_revision: i64 }, WatchCanceled { reason: String }, LeaseExpired,
        InvalidEndpoint { endpoint: String }, Protocol(Malformed), Closed,
    }
    LeaseState { Alive { ttl_s: i64 }, Retrying(Error), Expired }
    Malformed {
        HeaderChecksum, BodyChecksum, FrameSize, Reserved, Opcode, Flags, RequestId, Truncated,
        Trailing, Field(&'static str), Text, Hello, Magic, TxnDepth, ReplySize,
    }
    Operand<'a> {
        Missing, Version(i64), CreateRevision(i64), ModRevision(i64), Value(&'a [u8]), Lease(i64),
    }
    Request<'a> {
        Authenticate { name: &'a str, password: Password<'a> }, Range(RangeRequest<'a>),
        Put(PutRequest<'a>), DeleteRange(DeleteRangeRequest<'a>), Txn(TxnRequest<'a>),
        Compact { revision: i64, physical: bool }, WatchCreate(WatchCreateRequest<'a>), WatchCancel,
        WatchProgress, LeaseGrant { id: i64, ttl_s: i64 }, LeaseRevoke { id: i64 },
        LeaseKeepAlive { id: i64 }, LeaseTimeToLive { id: i64, keys: bool }, Leases, Status,
    }
    RequestOp<'a> {
        Range(RangeRequest<'a>), Put(PutRequest<'a>), DeleteRange(DeleteRangeRequest<'a>),
        Txn(TxnRequest<'a>),
    }
    ResponseOp {
        Range(RangeResponse), Put(PutResponse), DeleteRange(DeleteRangeResponse), Txn(TxnResponse),
    }
    Retention { Inherited, Unlimited, Seconds(u64), Revisions(u64) }
}

// These grow with the protocol. The client does not re-export them, so its users cannot match on them.
growing_enums! {
    Opcode {
        Hello, Ping, Authenticate, Range, Put, DeleteRange, Txn, Compact, WatchCreate, WatchCancel,
        WatchProgress, WatchCredit, LeaseGrant, LeaseRevoke, LeaseKeepAlive, LeaseTimeToLive,
        Leases, Status, MemberList, MemberAdd, MemberRemove, MemberUpdate, MemberPromote,
        MoveLeader, Versions, ClusterUpgrade, KeyspaceSelect, KeyspaceLeader, KeyspaceCreate,
        KeyspaceList, KeyspaceDrop, KeyspaceImport, HelloReply, PingReply, AuthenticateReply,
        RangeReply, PutReply, DeleteRangeReply, TxnReply, CompactReply, WatchCreated, WatchCanceled,
        WatchProgressed, WatchEvents, LeaseGrantReply, LeaseRevokeReply, LeaseKeepAliveReply,
        LeaseTimeToLiveReply, LeasesReply, StatusReply, MemberListReply, MemberAddReply,
        MemberRemoveReply, MemberUpdateReply, MemberPromoteReply, MoveLeaderReply, VersionsReply,
        ClusterUpgradeReply, KeyspaceSelectReply, KeyspaceLeaderReply, KeyspaceCreateReply,
        KeyspaceListReply, KeyspaceDropReply, KeyspaceImportReply, Error, Reconnect, GoAway,
        Conditions, History, Cancel, RangeStream, RangeCredit, ConditionsReply, HistoryReply,
        RangeStreamReply, RangeChunk, ExtendedTxn, List, Fence, ExtendedTxnReply, ListReply,
        FenceReply, WatchFragment, Settled, Receiving,
    }
    Reject {
        Compacted, FutureRevision, KeyNotFound, LeaseNotFound, LeaseExists, LeaseTtlTooLarge,
        NoSpace, Corrupt, Restoring, NotRestoring, ImportInvalid, Standby, StandbyLoading,
        NotStandby, StandbyStepOutdated, StandbyStepInvalid, MemberNotFound, MemberExists,
        MemberRemoved, PeerUrlExists, MemberNotLearner, UserEmpty, UserExists, UserNotFound,
        RoleEmpty, RoleExists, RoleNotFound, RoleNotGranted, PermissionNotGranted, PermissionDenied,
        RootUserMissing, RootRoleMissing, InvalidAuthManagement, AuthNotEnabled, AuthFailed,
        AuthOldRevision, InvalidAuthToken, NoPasswordUser, KeyspaceExists, KeyspaceNotFound,
        KeyspaceNameInvalid, ShardCountInvalid, RetentionInvalid, TooManyGroups, NoAdjacentSlots,
        PolicyTooLarge, AuthRequired, WriteForgotten, ResultGone, NotANumber, SumOverflows,
        OutOfBounds, SuffixesTaken, Fenced,
    }
}
