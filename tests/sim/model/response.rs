//! The response types of the tests' reference model of etcd, and their conversion from responses of
//! corestone's own binary protocol.
//!
//! A simulator run keeps every response until the run ends. To save memory, each list of key-value
//! pairs stays packed in a single buffer (`KvList`).

use api::{self, Computed, ExtendedResponse, KeyValue, KvList, ResponseOp, wire};

/// One version of a key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct Kv {
    pub key: Vec<u8>,
    pub value: Vec<u8>,
    pub create_revision: i64,
    pub mod_revision: i64,
    pub version: i64,
    pub lease: i64,
}

/// The response to a range request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct RangeResponse {
    pub kvs: KvList,
    pub is_more: bool,
    pub count: i64,
}

/// The response to one operation in a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum OpResponse {
    Range { revision: i64, range: RangeResponse },
    Put { revision: i64, previous: KvList },
    Delete { revision: i64, deleted: i64, previous: KvList },
    Txn { is_success: bool, responses: Vec<OpResponse> },
}

/// The response to a request, without its header revision.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Response {
    Range(RangeResponse),
    Put { previous: KvList },
    Delete { deleted: i64, previous: KvList },
    Txn { is_success: bool, responses: Vec<OpResponse> },
    Compact,
    LeaseGrant { id: i64, ttl_s: i64 },
    LeaseRevoke,
    LeaseKeepAlive { id: i64, ttl_s: i64 },
    LeaseTimeToLive { id: i64, ttl_s: i64, granted_ttl_s: i64 },
    Leases(Vec<i64>),
    Extended { is_success: bool, responses: Vec<OpResponse>, computed: Vec<Computed> },
    Fence { number: u64 },
}

impl Kv {
    /// Borrows this version as the API's type.
    pub fn as_key_value(&self) -> KeyValue<'_> {
        KeyValue {
            key: &self.key,
            value: &self.value,
            create_revision: self.create_revision,
            mod_revision: self.mod_revision,
            version: self.version,
            lease: self.lease,
        }
    }

    /// Copies a key-value of the API.
    pub fn of(kv: &KeyValue<'_>) -> Kv {
        Kv {
            key: kv.key.to_vec(),
            value: kv.value.to_vec(),
            create_revision: kv.create_revision,
            mod_revision: kv.mod_revision,
            version: kv.version,
            lease: kv.lease,
        }
    }
}

impl RangeResponse {
    fn of(range: api::RangeResponse) -> RangeResponse {
        RangeResponse { kvs: range.kvs, is_more: range.more, count: range.count }
    }
}

impl OpResponse {
    fn of(response: ResponseOp) -> OpResponse {
        match response {
            ResponseOp::Range(range) => {
                OpResponse::Range { revision: range.revision, range: RangeResponse::of(range) }
            }
            ResponseOp::Put(put) => {
                OpResponse::Put { revision: put.revision, previous: put.prev_kv }
            }
            ResponseOp::DeleteRange(delete) => OpResponse::Delete {
                revision: delete.revision,
                deleted: delete.deleted,
                previous: delete.prev_kvs,
            },
            ResponseOp::Txn(txn) => OpResponse::Txn {
                is_success: txn.succeeded,
                responses: txn.responses.into_iter().map(OpResponse::of).collect(),
            },
        }
    }
}

impl Response {
    /// Converts the response to an extended transaction.
    pub fn of_extended(ExtendedResponse { txn, computed, .. }: ExtendedResponse) -> Response {
        let responses = txn.responses.into_iter().map(OpResponse::of).collect();
        Response::Extended { is_success: txn.succeeded, responses, computed }
    }

    /// The results of its computed puts.
    pub fn computed(&self) -> &[Computed] {
        if let Response::Extended { computed, .. } = self { computed } else { &[] }
    }

    /// Converts a response of the binary protocol. Returns `None` for kinds that are not modelled.
    pub fn of(response: wire::Answer) -> Option<Response> {
        Some(match response {
            wire::Answer::Range(range) => Response::Range(RangeResponse::of(range)),
            wire::Answer::Put(put) => Response::Put { previous: put.prev_kv },
            wire::Answer::DeleteRange(delete) => {
                Response::Delete { deleted: delete.deleted, previous: delete.prev_kvs }
            }
            wire::Answer::Txn(txn) => Response::Txn {
                is_success: txn.succeeded,
                responses: txn.responses.into_iter().map(OpResponse::of).collect(),
            },
            wire::Answer::Compact => Response::Compact,
            wire::Answer::LeaseGrant { id, ttl_s } => Response::LeaseGrant { id, ttl_s },
            wire::Answer::LeaseRevoke => Response::LeaseRevoke,
            wire::Answer::LeaseKeepAlive { id, ttl_s } => Response::LeaseKeepAlive { id, ttl_s },
            wire::Answer::LeaseTimeToLive(lease) => Response::LeaseTimeToLive {
                id: lease.id,
                ttl_s: lease.ttl_s,
                granted_ttl_s: lease.granted_ttl_s,
            },
            wire::Answer::Leases(ids) => Response::Leases(ids),
            wire::Answer::Ping
            | wire::Answer::Authenticate
            | wire::Answer::Status(_)
            | wire::Answer::MemberList(_)
            | wire::Answer::MemberAdd { .. }
            | wire::Answer::MemberRemove(_)
            | wire::Answer::MemberUpdate(_)
            | wire::Answer::MemberPromote(_)
            | wire::Answer::MoveLeader => return None,
        })
    }
}
