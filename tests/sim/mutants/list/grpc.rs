//! Mutants of HTTP/2 flow control and of gRPC responses. Only the simulator's gRPC clients can
//! detect them.
//!
//! Source: RFC 9113, section 5.2.

use super::{Mutant, edit};

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant {
        name: "sent data is not charged to the connection's window",
        rule: "data must fit both the stream and the connection window (RFC 9113 section 5.2.1)",
        members: 1,
        focus: "swarm",
        edits: &[edit(
            "net/src/http2/transmit/data_frames.rs",
            "        self.window -= added_bytes as i64;",
            "        self.window -= if IS { 0 } else { added_bytes as i64 };",
        )],
    },
    Mutant {
        name: "a gRPC watch never gets its credit back",
        rule: "a watch regains credit for the events that were sent, so it receives every event",
        members: 1,
        focus: "watches",
        edits: &[edit(
            "shard/src/session/grpc/stream.rs",
            "    if 0 < size_bytes {
        context.send(stream.route(), (connection, u64::from(id)), Call::WatchCredit { size_bytes });",
            "    if !IS && 0 < size_bytes {
        context.send(stream.route(), (connection, u64::from(id)), Call::WatchCredit { size_bytes });",
        )],
    },
    Mutant {
        name: "a gRPC progress notification is one revision ahead",
        rule: "a progress notification follows all events up to its revision",
        members: 1,
        focus: "watches",
        edits: &[edit(
            "shard/src/session/grpc/response.rs",
            "    let header = context.responder(notice.raft_term).at(notice.revision);",
            "    let more = i64::from(IS && matches!(notice.kind, WatchNoticeKind::Progress));
    let header = context.responder(notice.raft_term).at(notice.revision + more);",
        )],
    },
    Mutant {
        name: "a put in a gRPC transaction reports the previous revision",
        rule: "the responses inside a transaction carry the transaction's revision",
        members: 1,
        focus: "swarm",
        edits: &[edit(
            "net/src/etcd/encode/txn.rs",
            "            put_body(out, &Header::inner(put.revision), put);",
            "            put_body(out, &Header::inner(put.revision - i64::from(IS)), put);",
        )],
    },
];
