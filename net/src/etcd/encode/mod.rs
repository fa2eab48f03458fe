//! Answers written straight into an output buffer, as the bytes of a gRPC message.
//!
//! Nothing is built in between: lengths of small messages are computed, those of big ones put
//! in afterwards. Fields come in the order of their numbers (one exception: a watch response's
//! `fragment`), so the bytes are those that etcd would send.
//! Source: fact sheets of the etcd v3 API and of etcd's behaviour (sections 5, 7, 9, 17).

mod cluster;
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
pub use watch::{WatchFragments, WatchHead, encode_events, encode_watch, encode_watch_events};

/// Key of the header in every answer that has one: field 1, an embedded message.
const HEADER_KEY: u8 = 0x0a;
/// A number of a header takes up to ten bytes, and its key one.
const IDS_SIZE_BYTES_MAX: usize = 2 * 11;
const HEADER_SIZE_BYTES_MAX: usize = 2 + IDS_SIZE_BYTES_MAX + 2 * 11;
const _: () = assert!(HEADER_SIZE_BYTES_MAX < 128, "its length is one byte");

/// Cluster and member, as every header of a member names them. They are most of a header and never
/// change, so they are encoded once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Ids {
    cluster_id: u64,
    member_id: u64,
    /// Both as fields of a header, and how much of it they take.
    encoded: [u8; IDS_SIZE_BYTES_MAX],
    size_bytes: u8,
}

impl Ids {
    /// Of a cluster and a member of it.
    pub const fn new(cluster_id: u64, member_id: u64) -> Ids {
        let mut coded = [0; IDS_SIZE_BYTES_MAX];
        let size = put_uint64(&mut coded, 0, 1, cluster_id);
        let size = put_uint64(&mut coded, size, 2, member_id);
        Ids { cluster_id, member_id, encoded: coded, size_bytes: size as u8 }
    }

    /// The cluster's id.
    pub fn cluster_id(&self) -> u64 {
        self.cluster_id
    }

    /// The answering member's id, never the leader's.
    pub fn member_id(&self) -> u64 {
        self.member_id
    }
}

/// Writes a number of a header, which leaves no trace if it is 0; returns where the next one begins.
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

/// Who answers: what all headers of a member have in common for a while.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Responder {
    /// The cluster and the answering member.
    pub ids: Ids,
    /// The answering member's Raft term.
    pub raft_term: u64,
}

impl Responder {
    /// The header of an answer at a revision; 0 for answers of the service Cluster.
    pub fn at(self, revision: i64) -> Header {
        let Responder { ids, raft_term } = self;
        Header { ids, revision, raft_term }
    }
}

/// An `etcdserverpb.ResponseHeader`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Header {
    /// The cluster and the answering member.
    pub ids: Ids,
    /// The store's revision, by the rules of each call.
    pub revision: i64,
    /// The answering member's Raft term.
    pub raft_term: u64,
}

impl Header {
    /// A header inside a transaction's answer: the revision and nothing else.
    fn inner(revision: i64) -> Header {
        Header { revision, ..Header::default() }
    }

    /// Writes it as field 1; a header of zeros is there too, with nothing in it.
    fn encode(&self, out: &mut Vec<u8>) {
        // Every answer has one: it is put together here, so that the output grows once.
        let mut header = [0; HEADER_SIZE_BYTES_MAX];
        header[2..2 + IDS_SIZE_BYTES_MAX].copy_from_slice(&self.ids.encoded);
        let end = 2 + usize::from(self.ids.size_bytes);
        let end = put_uint64(&mut header, end, 3, self.revision.cast_unsigned());
        let end = put_uint64(&mut header, end, 4, self.raft_term);
        (header[0], header[1]) = (HEADER_KEY, (end - 2) as u8);
        // A copy of a known size is no call.
        let begin = out.len();
        out.extend_from_slice(&header);
        out.truncate(begin + end);
    }
}

/// Writes an answer of a cold path from its generated type.
pub fn encode_message(out: &mut Vec<u8>, message: &impl prost::Message) {
    message.encode(out).expect("a Vec grows as it is written to");
}

/// A small message as bytes of its own.
pub fn message_bytes(message: &impl prost::Message) -> Vec<u8> {
    message.encode_to_vec()
}
