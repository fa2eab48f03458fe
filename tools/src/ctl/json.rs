//! The objects in the `json` output format of `corestone ctl`.
//!
//! They match etcdctl's: fields have the names and order of etcd's Go structs, byte strings are
//! base64, and zero values are omitted wherever Go omits them.

use base64::Engine as _;
use corestone_client::{
    ClusterMember, DeleteRangeResponse, EventType, KeyValue, KvList, PutResponse, RangeResponse,
    ResponseHeader, ResponseOp, TxnResponse, WatchMessage,
};
use serde::{Serialize, Serializer};

use super::output::endpoints::{EndpointHash, EndpointHealth, EndpointStatus};

pub(super) fn is_zero(number: &i64) -> bool {
    *number == 0
}

pub(super) fn is_zero_unsigned(number: &u64) -> bool {
    *number == 0
}

fn is_false(condition: &bool) -> bool {
    !*condition
}

#[derive(Clone, Copy, Serialize)]
pub(super) struct Header {
    #[serde(skip_serializing_if = "is_zero_unsigned")]
    cluster_id: u64,
    #[serde(skip_serializing_if = "is_zero_unsigned")]
    member_id: u64,
    #[serde(skip_serializing_if = "is_zero")]
    revision: i64,
    #[serde(skip_serializing_if = "is_zero_unsigned")]
    raft_term: u64,
}

impl Header {
    pub(super) fn of(header: &ResponseHeader) -> Header {
        let ResponseHeader { cluster_id, member_id, revision, raft_term } = *header;
        Header { cluster_id, member_id, revision, raft_term }
    }

    /// Returns the header of a response nested in a transaction, which has only a revision.
    fn inner(revision: i64) -> Header {
        Header { cluster_id: 0, member_id: 0, revision, raft_term: 0 }
    }
}

#[derive(Serialize)]
struct Kv {
    key: String,
    #[serde(skip_serializing_if = "is_zero")]
    create_revision: i64,
    #[serde(skip_serializing_if = "is_zero")]
    mod_revision: i64,
    #[serde(skip_serializing_if = "is_zero")]
    version: i64,
    #[serde(skip_serializing_if = "String::is_empty")]
    value: String,
    #[serde(skip_serializing_if = "is_zero")]
    lease: i64,
}

impl Kv {
    fn of(kv: KeyValue<'_>) -> Kv {
        Kv {
            key: base64(kv.key),
            create_revision: kv.create_revision,
            mod_revision: kv.mod_revision,
            version: kv.version,
            value: base64(kv.value),
            lease: kv.lease,
        }
    }

    fn list(kvs: &KvList) -> Vec<Kv> {
        kvs.iter().map(Kv::of).collect()
    }
}

#[derive(Serialize)]
pub(super) struct Put {
    header: Header,
    #[serde(skip_serializing_if = "Option::is_none")]
    prev_kv: Option<Kv>,
}

impl Put {
    pub(super) fn of(header: Header, put: &PutResponse) -> Put {
        Put { header, prev_kv: put.prev_kv.first().map(Kv::of) }
    }
}

#[derive(Serialize)]
pub(super) struct Range {
    header: Header,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    kvs: Vec<Kv>,
    #[serde(skip_serializing_if = "is_false")]
    more: bool,
    #[serde(skip_serializing_if = "is_zero")]
    count: i64,
}

impl Range {
    pub(super) fn of(header: Header, range: &RangeResponse) -> Range {
        Range { header, kvs: Kv::list(&range.kvs), more: range.more, count: range.count }
    }
}

#[derive(Serialize)]
pub(super) struct Delete {
    header: Header,
    #[serde(skip_serializing_if = "is_zero")]
    deleted: i64,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    prev_kvs: Vec<Kv>,
}

impl Delete {
    pub(super) fn of(header: Header, delete: &DeleteRangeResponse) -> Delete {
        Delete { header, deleted: delete.deleted, prev_kvs: Kv::list(&delete.prev_kvs) }
    }
}

#[derive(Serialize)]
pub(super) struct Txn {
    header: Header,
    #[serde(skip_serializing_if = "is_false")]
    succeeded: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    responses: Vec<Op>,
}

#[derive(Serialize)]
struct Op {
    #[serde(rename = "Response")]
    response: OpKind,
}

#[derive(Serialize)]
enum OpKind {
    #[serde(rename = "response_range")]
    Range(Range),
    #[serde(rename = "response_put")]
    Put(Put),
    #[serde(rename = "response_delete_range")]
    Delete(Delete),
    #[serde(rename = "response_txn")]
    Txn(Txn),
}

impl Txn {
    pub(super) fn of(header: Header, txn: &TxnResponse) -> Txn {
        let op = |op: &ResponseOp| Op {
            response: match op {
                ResponseOp::Range(range) => {
                    OpKind::Range(Range::of(Header::inner(range.revision), range))
                }
                ResponseOp::Put(put) => OpKind::Put(Put::of(Header::inner(put.revision), put)),
                ResponseOp::DeleteRange(delete) => {
                    OpKind::Delete(Delete::of(Header::inner(delete.revision), delete))
                }
                ResponseOp::Txn(txn) => OpKind::Txn(Txn::of(Header::inner(0), txn)),
            },
        };
        let responses = txn.responses.iter().map(op).collect();
        Txn { header, succeeded: txn.succeeded, responses }
    }
}

#[derive(Serialize)]
pub(super) struct Watch {
    #[serde(rename = "Header")]
    header: Header,
    #[serde(rename = "Events")]
    events: Vec<WatchEvent>,
    #[serde(rename = "CompactRevision")]
    compact_revision: i64,
    #[serde(rename = "Canceled")]
    canceled: bool,
    #[serde(rename = "Created")]
    created: bool,
    #[serde(rename = "CancelReason")]
    cancel_reason: &'static str,
}

#[derive(Serialize)]
struct WatchEvent {
    #[serde(rename = "type", skip_serializing_if = "is_zero")]
    event_type: i64,
    kv: Kv,
    #[serde(skip_serializing_if = "Option::is_none")]
    prev_kv: Option<Kv>,
}

impl Watch {
    pub(super) fn of(header: Header, message: &WatchMessage) -> Watch {
        let event = |event: corestone_client::Event<'_>| WatchEvent {
            event_type: match event.event_type {
                EventType::Put => 0,
                EventType::Delete => 1,
            },
            kv: Kv::of(event.kv),
            prev_kv: event.prev_kv.map(Kv::of),
        };
        Watch {
            header: Header { revision: message.revision, ..header },
            events: message.events.iter().map(event).collect(),
            compact_revision: 0,
            canceled: false,
            created: false,
            cancel_reason: "",
        }
    }
}

/// An ID that is printed as a number, or as a hexadecimal string with `--hex`.
#[derive(Clone, Copy)]
enum Id {
    Decimal(u64),
    Hex(u64),
}

impl Serialize for Id {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match self {
            Id::Decimal(id) => to.serialize_u64(*id),
            Id::Hex(id) => to.collect_str(&format_args!("{id:x}")),
        }
    }
}

#[derive(Serialize)]
struct ClusterHeader {
    cluster_id: Id,
    member_id: Id,
    #[serde(skip_serializing_if = "is_zero_unsigned")]
    raft_term: u64,
}

#[derive(Serialize)]
struct Member<'a> {
    #[serde(rename = "ID")]
    id: Id,
    #[serde(skip_serializing_if = "str::is_empty")]
    name: &'a str,
    #[serde(rename = "peerURLs", skip_serializing_if = "<[String]>::is_empty")]
    peer_urls: &'a [String],
    #[serde(rename = "clientURLs", skip_serializing_if = "<[String]>::is_empty")]
    client_urls: &'a [String],
    #[serde(rename = "isLearner", skip_serializing_if = "is_false")]
    is_learner: bool,
}

#[derive(Serialize)]
pub(super) struct Members<'a> {
    header: ClusterHeader,
    #[serde(skip_serializing_if = "Option::is_none")]
    member: Option<Member<'a>>,
    members: Vec<Member<'a>>,
}

impl<'a> Members<'a> {
    pub(super) fn of(
        header: ResponseHeader,
        added: Option<u64>,
        members: &'a [ClusterMember],
        hex: bool,
    ) -> Members<'a> {
        let id = if hex { Id::Hex } else { Id::Decimal };
        let item = |member: &'a ClusterMember| Member {
            id: id(member.id),
            name: &member.name,
            peer_urls: &member.peer_urls,
            client_urls: &member.client_urls,
            is_learner: member.is_learner,
        };
        let ResponseHeader { cluster_id, member_id, raft_term, .. } = header;
        Members {
            header: ClusterHeader {
                cluster_id: id(cluster_id),
                member_id: id(member_id),
                raft_term,
            },
            member: members.iter().find(|member| Some(member.id) == added).map(item),
            members: members.iter().map(item).collect(),
        }
    }
}

#[derive(Serialize)]
pub(super) struct Health<'a> {
    endpoint: &'a str,
    health: bool,
    took: String,
    #[serde(skip_serializing_if = "str::is_empty")]
    error: &'a str,
}

impl<'a> Health<'a> {
    pub(super) fn of(health: &'a EndpointHealth) -> Health<'a> {
        Health {
            endpoint: &health.endpoint,
            health: health.is_healthy(),
            took: format!("{:?}", health.took),
            error: &health.error,
        }
    }
}

impl<'a> Endpoint<'a> {
    pub(super) fn of(one: &'a EndpointStatus) -> Endpoint<'a> {
        let status = Status::of(one);
        Endpoint {
            endpoint: &one.endpoint,
            shard: one.shard,
            status,
            corestone: one.versions.as_ref().map(Versions::of),
        }
    }
}

#[derive(Serialize)]
pub(super) struct Endpoint<'a> {
    #[serde(rename = "Endpoint")]
    endpoint: &'a str,
    #[serde(rename = "Shard", skip_serializing_if = "Option::is_none")]
    shard: Option<u16>,
    #[serde(rename = "Status")]
    status: Status<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    corestone: Option<Versions<'a>>,
}

#[derive(Serialize)]
pub(super) struct HashedEndpoint<'a> {
    #[serde(rename = "Endpoint")]
    endpoint: &'a str,
    #[serde(rename = "Shard", skip_serializing_if = "Option::is_none")]
    shard: Option<u16>,
    #[serde(rename = "HashKV")]
    hash: Hash,
}

#[derive(Serialize)]
struct Hash {
    header: Header,
    #[serde(skip_serializing_if = "is_zero")]
    hash: i64,
    #[serde(skip_serializing_if = "is_zero")]
    compact_revision: i64,
    #[serde(skip_serializing_if = "is_zero")]
    hash_revision: i64,
}

impl HashedEndpoint<'_> {
    pub(super) fn of(one: &EndpointHash) -> HashedEndpoint<'_> {
        let EndpointHash { shard, header, hash, compact_revision, hash_revision, .. } = *one;
        let hash = Hash {
            header: Header::of(&header),
            hash: hash.into(),
            compact_revision,
            hash_revision,
        };
        HashedEndpoint { endpoint: &one.endpoint, shard, hash }
    }
}

/// The `corestone` object, as the `/version` endpoint also returns it.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Versions<'a> {
    release: &'a str,
    cluster_version: u16,
    cluster_version_max: u16,
}

impl<'a> Versions<'a> {
    pub(super) fn of(versions: &'a corestone_client::Versions) -> Versions<'a> {
        Versions {
            release: &versions.release,
            cluster_version: versions.cluster_version,
            cluster_version_max: versions.cluster_version_max,
        }
    }
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Status<'a> {
    header: Header,
    version: &'a str,
    #[serde(skip_serializing_if = "is_zero")]
    db_size: i64,
    #[serde(skip_serializing_if = "is_zero_unsigned")]
    leader: u64,
    #[serde(skip_serializing_if = "is_zero_unsigned")]
    raft_index: u64,
    #[serde(skip_serializing_if = "is_zero_unsigned")]
    raft_term: u64,
    #[serde(skip_serializing_if = "is_zero_unsigned")]
    raft_applied_index: u64,
    #[serde(skip_serializing_if = "<[String]>::is_empty")]
    errors: &'a [String],
    #[serde(skip_serializing_if = "is_zero")]
    db_size_in_use: i64,
    #[serde(skip_serializing_if = "is_false")]
    is_learner: bool,
    #[serde(skip_serializing_if = "str::is_empty")]
    storage_version: &'a str,
    #[serde(skip_serializing_if = "is_zero")]
    db_size_quota: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    downgrade_info: Option<DowngradeInfo<'a>>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct DowngradeInfo<'a> {
    #[serde(skip_serializing_if = "is_false")]
    enabled: bool,
    #[serde(skip_serializing_if = "str::is_empty")]
    target_version: &'a str,
}

impl<'a> Status<'a> {
    fn of(EndpointStatus { header, status, downgrade, .. }: &'a EndpointStatus) -> Status<'a> {
        let header = Header::of(header);
        Status {
            header,
            version: &status.version,
            db_size: status.db_size_bytes,
            leader: status.leader,
            raft_index: status.raft_index,
            raft_term: header.raft_term,
            raft_applied_index: status.raft_applied_index,
            errors: &status.errors,
            db_size_in_use: status.db_size_in_use_bytes,
            is_learner: status.is_learner,
            storage_version: &status.storage_version,
            db_size_quota: status.db_size_quota_bytes,
            downgrade_info: downgrade.as_ref().map(|it| DowngradeInfo {
                enabled: it.enabled,
                target_version: &it.target_version,
            }),
        }
    }
}

pub(super) fn base64(bytes: &[u8]) -> String {
    base64::engine::general_purpose::STANDARD.encode(bytes)
}
