//! The responses that `corestone ctl` can print. Each output format renders these types.

use std::time::Duration;

use corestone_client::{
    ClusterMember, DeleteRangeResponse, Granted, LeaseTimeToLive, MemberAdded, MemberStatus,
    PutResponse, RangeResponse, ResponseHeader, ResponseOp, TxnResponse, Versions, WatchMessage,
};
use member::base::safe_text::escaped;
use net::etcd::proto::etcdserverpb::DowngradeInfo;

use super::program::Program;

/// The status that one endpoint reported.
#[derive(Debug)]
pub(super) struct EndpointStatus {
    pub(super) endpoint: String,
    /// Set if the keyspace is sharded.
    pub(super) shard: Option<u16>,
    pub(super) header: ResponseHeader,
    pub(super) status: MemberStatus,
    /// `None` from an etcd that is too old to report it.
    pub(super) downgrade: Option<DowngradeInfo>,
    /// `None` if only etcdctl's fields are printed.
    pub(super) versions: Option<Versions>,
}

/// The hash of one endpoint's keys and history.
#[derive(Debug)]
pub(super) struct EndpointHash {
    pub(super) endpoint: String,
    /// Set if the keyspace is sharded.
    pub(super) shard: Option<u16>,
    pub(super) header: ResponseHeader,
    pub(super) hash: u32,
    pub(super) compact_revision: i64,
    pub(super) hash_revision: i64,
}

/// The result of one endpoint's health check.
#[derive(Debug)]
pub(super) struct EndpointHealth {
    pub(super) endpoint: String,
    pub(super) took: Duration,
    /// Why the check failed; empty if it succeeded.
    pub(super) error: String,
}

impl EndpointHealth {
    pub(super) fn is_healthy(&self) -> bool {
        self.error.is_empty()
    }
}

/// A completed change to a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MemberChange {
    Removed,
    Updated,
    Promoted,
}

/// A response that can be printed.
pub(super) enum Printable<'a> {
    Put(&'a PutResponse),
    Get(&'a RangeResponse),
    Del(&'a DeleteRangeResponse),
    Txn(&'a TxnResponse),
    Watch(&'a WatchMessage),
    LeaseGrant(Granted),
    LeaseRevoke { id: i64 },
    LeaseKeepAlive(Granted),
    LeaseTimeToLive { lease: &'a LeaseTimeToLive, keys: bool },
    Leases(&'a [i64]),
    Statuses(&'a [EndpointStatus]),
    Healths(&'a [EndpointHealth]),
    Hashes(&'a [EndpointHash]),
    Upgraded(&'a Versions),
    Members(&'a [ClusterMember]),
    MemberAdd { added: &'a MemberAdded, is_learner: bool },
    MemberChange { id: u64, change: MemberChange, members: &'a [ClusterMember] },
}

impl Printable<'_> {
    /// The response to one request of a transaction.
    pub(super) fn of_op(op: &ResponseOp) -> Printable<'_> {
        match op {
            ResponseOp::Range(range) => Printable::Get(range),
            ResponseOp::Put(put) => Printable::Put(put),
            ResponseOp::DeleteRange(delete) => Printable::Del(delete),
            ResponseOp::Txn(txn) => Printable::Txn(txn),
        }
    }
}

/// Options for printing keys and values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Style {
    pub(super) hex: bool,
    pub(super) values_only: bool,
    pub(super) summaries: bool,
    pub(super) program: Program,
}

impl Style {
    /// A key as one line that cannot control the terminal, for the commands that etcdctl lacks.
    pub(super) fn key_text(self, key: &[u8]) -> String {
        if self.hex {
            key.iter().map(|byte| format!("\\x{byte:02x}")).collect()
        } else {
            escaped(key)
        }
    }
}
