//! Encodes etcd responses as protobuf, straight into an output buffer.
//!
//! No intermediate message is built. The length of a small embedded message is computed in advance,
//! and that of a large one is filled in afterwards.
//!
//! Invariants:
//! - Fields are written in the order of their numbers, so the bytes equal etcd's. The only
//!   exception is the `fragment` field of a watch response.

mod cluster;
mod coordination;
mod kv;
mod lease;
mod pieces;
mod txn;
mod watch;

#[cfg(test)]
mod differential_test;

pub use cluster::{
    AlarmMember, encode_alarms, encode_hash, encode_hash_kv, encode_header_only,
    encode_health_check, encode_health_unknown_service, encode_snapshot,
};
pub use coordination::{encode_extended, encode_list};
pub use kv::{
    encode_compaction, encode_delete_range, encode_key_value, encode_put, encode_range,
    encode_range_stream,
};
pub use lease::{
    LeaseTimeToLive, encode_lease_grant, encode_lease_keep_alive, encode_lease_leases,
    encode_lease_revoke, encode_lease_time_to_live,
};
pub use pieces::ResponsePieces;
pub use txn::encode_txn;
pub use watch::{
    WatchFragments, WatchHead, WatchTemplate, encode_events, encode_fragment_flag, encode_watch,
    encode_watch_events,
};

/// The protobuf key of the header in every response: field 1, length-delimited.
const HEADER_KEY: u8 = 0x0a;
/// Each header field takes one byte for its key and up to ten for its value.
const IDS_SIZE_BYTES_MAX: usize = 2 * 11;
const HEADER_SIZE_BYTES_MAX: usize = 2 + IDS_SIZE_BYTES_MAX + 2 * 11;
const _: () = assert!(HEADER_SIZE_BYTES_MAX < 128, "its length is one byte");

/// The cluster ID and member ID of a response header. They make up most of a header and never
/// change, so they are encoded once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Ids {
    cluster_id: u64,
    member_id: u64,
    /// Both IDs as protobuf fields, in the first `size_bytes` bytes.
    encoded: [u8; IDS_SIZE_BYTES_MAX],
    size_bytes: u8,
}

impl Ids {
    /// Encodes the two IDs.
    pub const fn new(cluster_id: u64, member_id: u64) -> Ids {
        let mut encoded = [0; IDS_SIZE_BYTES_MAX];
        let size = put_uint64(&mut encoded, 0, 1, cluster_id);
        let size = put_uint64(&mut encoded, size, 2, member_id);
        Ids { cluster_id, member_id, encoded, size_bytes: size as u8 }
    }

    /// The cluster's id.
    pub fn cluster_id(&self) -> u64 {
        self.cluster_id
    }

    /// The ID of the responding member, which need not be the leader.
    pub fn member_id(&self) -> u64 {
        self.member_id
    }
}

/// Writes a header field at `at`, or nothing if it is 0. Returns the offset after it.
#[inline]
const fn put_uint64(bytes: &mut [u8], mut at: usize, field: u8, mut number: u64) -> usize {
    if number == 0 {
        return at;
    }
    bytes[at] = field << 3;
    at += 1;
    while 0x80 <= number {
        bytes[at] = number as u8 | 0x80;
        number >>= 7;
        at += 1;
    }
    bytes[at] = number as u8;
    at + 1
}

/// The header fields that do not depend on the request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Responder {
    /// The cluster and the responding member.
    pub ids: Ids,
    /// The responding member's Raft term.
    pub raft_term: u64,
}

impl Responder {
    /// Returns the header of a response at `revision`. The Cluster service uses revision 0.
    pub fn at(self, revision: i64) -> Header {
        let Responder { ids, raft_term } = self;
        Header { ids, revision, raft_term }
    }
}

/// An `etcdserverpb.ResponseHeader`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Header {
    /// The cluster and the responding member.
    pub ids: Ids,
    /// The store's revision. Each RPC defines which one.
    pub revision: i64,
    /// The responding member's Raft term.
    pub raft_term: u64,
}

impl Header {
    /// The header of an operation inside a transaction response, which has only a revision.
    fn inner(revision: i64) -> Header {
        Header { revision, ..Header::default() }
    }

    /// Writes the header as field 1. An all-zero header is written as an empty message.
    fn encode(&self, out: &mut Vec<u8>) {
        // This is on the hot path: build the header on the stack, so that `out` grows only once.
        let mut header = [0; HEADER_SIZE_BYTES_MAX];
        header[2..2 + IDS_SIZE_BYTES_MAX].copy_from_slice(&self.ids.encoded);
        let end = 2 + usize::from(self.ids.size_bytes);
        let end = put_uint64(&mut header, end, 3, self.revision.cast_unsigned());
        let end = put_uint64(&mut header, end, 4, self.raft_term);
        (header[0], header[1]) = (HEADER_KEY, (end - 2) as u8);
        // A fixed-size copy is inlined, unlike a call to `memcpy`.
        let begin = out.len();
        out.extend_from_slice(&header);
        out.truncate(begin + end);
    }
}

/// Writes an infrequent response from its generated type.
pub fn encode_message(out: &mut Vec<u8>, message: &impl prost::Message) {
    message.encode(out).expect("writing to a Vec cannot fail");
}

/// Encodes a small message into a new buffer.
pub fn message_bytes(message: &impl prost::Message) -> Vec<u8> {
    message.encode_to_vec()
}
