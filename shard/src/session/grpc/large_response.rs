//! Sends a large gRPC response in pieces, as fast as the client reads it. Encoding it all at once
//! would block the event loop, hold the data in memory twice, and delay the connection's other
//! streams.
//!
//! Invariants:
//! - A response that has been started is sent to its end, even if its deadline passes or the leader
//!   is lost.

use api::{Charge, KvList, KvQueue, RangeResponse, Response};
use net::etcd::encode::{Header, ResponsePieces, encode_range_stream};
use net::etcd::method::Method;
use net::http2::{StreamId, Transmit};

use super::stream::{Stream, finish};
use crate::call::errors::OK;
use crate::call::{AdminResponse, CallResponse, Outcome, Unavailable};
use crate::session::Context;

/// A response with at least this many bytes of key-values is sent in pieces.
pub(crate) const LARGE_RESPONSE_BYTES_MIN: usize = 256 << 10;
/// The approximate size of the key-values in one `RangeStream` message.
const MESSAGE_BYTES: usize = 512 << 10;

/// The unsent part of a large response.
pub(crate) struct LargeResponse {
    body: Body,
    /// The memory budget held for the key-values until the last piece is encoded.
    charge: Charge,
}

enum Body {
    /// The pieces of a single message.
    Message(ResponsePieces),
    /// The messages of a `RangeStream` that was read whole to be sorted, or its last large value.
    Messages(RangeMessages),
}

impl LargeResponse {
    /// Moves the outcome out of the response if it is large enough to send in pieces.
    pub fn take_from(
        method: Method,
        response: &mut CallResponse,
        context: &Context,
    ) -> Option<LargeResponse> {
        if response.outcome.size().bytes < LARGE_RESPONSE_BYTES_MIN {
            return None;
        }
        let responder = context.responder(response.raft_term);
        let outcome =
            std::mem::replace(&mut response.outcome, Outcome::Failed(Unavailable::Stopped));
        let body = match outcome {
            Outcome::Range(Ok(mut range)) if method == Method::RangeStream => {
                let header = responder.at(range.revision);
                let kvs = std::mem::take(&mut range.kvs).into();
                Body::Messages(RangeMessages { header, range, kvs })
            }
            Outcome::Range(Ok(range)) if method == Method::List => {
                Body::Message(ResponsePieces::of_list(&responder, range))
            }
            Outcome::Applied(Response::Extended(extended)) if method == Method::Claim => {
                Body::Message(ResponsePieces::of_claim(&responder, *extended))
            }
            Outcome::Applied(Response::Extended(extended)) => {
                Body::Message(ResponsePieces::of_extended(&responder, *extended))
            }
            Outcome::Range(Ok(range)) => Body::Message(ResponsePieces::of_range(&responder, range)),
            Outcome::Applied(Response::DeleteRange(delete)) => {
                Body::Message(ResponsePieces::of_delete_range(&responder, delete))
            }
            Outcome::ReadTxn(Ok(txn)) | Outcome::Applied(Response::Txn(txn)) => {
                Body::Message(ResponsePieces::of_txn(&responder, txn))
            }
            Outcome::Admin(AdminResponse::LeaseIds { revision, ids }) => {
                Body::Message(ResponsePieces::of_lease_ids(&responder.at(revision), ids))
            }
            Outcome::LeaseTimeToLive(lease) => {
                let (header, times) = (responder.at(lease.revision), lease.times());
                Body::Message(ResponsePieces::of_lease_keys(&header, &times, lease.keys))
            }
            // These have no encoder that works in pieces.
            Outcome::Applied(
                Response::Put(_)
                | Response::Fence { .. }
                | Response::Compact { .. }
                | Response::LeaseGrant { .. }
                | Response::LeaseRevoke { .. }
                | Response::Alarm { .. }
                | Response::Done { .. }
                | Response::Authenticated { .. }
                | Response::Rejected { .. },
            )
            | Outcome::Range(Err(_))
            | Outcome::RangeChunk(_)
            | Outcome::ReadTxn(Err(_))
            | Outcome::LeaseKeepAlive { .. }
            | Outcome::Status(_)
            | Outcome::Auth(_)
            | Outcome::Refused(_)
            | Outcome::Hash { .. }
            | Outcome::HashKv(_)
            | Outcome::Backup(_)
            | Outcome::Admin(_)
            | Outcome::MembersChanged { .. }
            | Outcome::Done
            | Outcome::Upgraded(_)
            | Outcome::Keyspace(_)
            | Outcome::NoDowngrade
            | Outcome::Standby(_)
            | Outcome::Insight(_)
            | Outcome::Cut(_)
            | Outcome::Health(_)
            | Outcome::Failed(_) => {
                response.outcome = outcome;
                return None;
            }
        };
        Some(LargeResponse { body, charge: std::mem::take(&mut response.charge) })
    }

    /// The number of bytes not yet sent.
    pub fn size_bytes(&self) -> usize {
        match &self.body {
            Body::Message(pieces) => pieces.size_bytes(),
            Body::Messages(messages) => messages.size_bytes(),
        }
    }

    /// The memory that the response holds, however little of it is left to send.
    pub fn held_bytes(&self) -> usize {
        self.size_bytes().max(self.charge.size_bytes())
    }

    /// The message of a unary RPC, with its charge.
    pub fn into_message(self) -> (ResponsePieces, Charge) {
        let Body::Message(pieces) = self.body else { unreachable!("the RPC is a stream") };
        (pieces, self.charge)
    }

    /// Starts the response. Returns false if the stream is closed or the message exceeds the size
    /// limit.
    fn begin(&self, transmit: &mut Transmit, id: StreamId) -> bool {
        match &self.body {
            Body::Message(pieces) => transmit.begin_message(id, pieces.size_bytes()),
            Body::Messages(_) => transmit.is_open(id),
        }
    }

    /// Sends the next piece. Returns false if the stream is closed.
    fn send_next(&mut self, transmit: &mut Transmit, id: StreamId) -> bool {
        match &mut self.body {
            Body::Message(pieces) => {
                let size_bytes = transmit.piece_size_bytes();
                transmit.continue_message(id, |out| pieces.encode_some(out, size_bytes))
            }
            Body::Messages(messages) => {
                let (header, message) = messages.take_message();
                transmit.send(id, |out| encode_range_stream(out, header.as_ref(), &message));
                transmit.is_open(id)
            }
        }
    }
}

/// The messages that a `RangeStream` has yet to send.
struct RangeMessages {
    header: Header,
    /// The response without its key-values.
    range: RangeResponse,
    /// The unsent key-values.
    kvs: KvQueue,
}

impl RangeMessages {
    fn size_bytes(&self) -> usize {
        self.kvs.size_bytes()
    }

    /// Takes the next message. Only the last one carries the header, `count` and `more`.
    fn take_message(&mut self) -> (Option<Header>, RangeResponse) {
        let mut kvs = KvList::default();
        self.kvs.pop_while(|kv| {
            let is_taken = kvs.size_bytes() < MESSAGE_BYTES;
            if is_taken {
                kvs.push(kv);
            }
            is_taken
        });
        let RangeResponse { revision, more, count, .. } = self.range;
        let header = (self.size_bytes() == 0).then_some(self.header);
        (header, RangeResponse { revision, more, count, kvs })
    }
}

/// Starts a large response and sends until the stream is congested. Returns true if the stream has
/// ended.
pub(super) fn begin(
    transmit: &mut Transmit,
    id: u32,
    stream: &mut Stream,
    large: LargeResponse,
    context: &mut Context,
) -> bool {
    stream.record.response_bytes += large.size_bytes();
    if large.begin(transmit, StreamId(id)) {
        stream.large_response = Some(Box::new(large));
        return resume(transmit, id, stream, context);
    }
    finish(transmit, id, stream, &OK, context);
    true
}

/// Continues a large response until the stream is congested. Returns true if the stream has ended.
pub(super) fn resume(
    transmit: &mut Transmit,
    id: u32,
    stream: &mut Stream,
    context: &mut Context,
) -> bool {
    let large = stream.large_response.as_mut().expect("a large response is in progress");
    while 0 < large.size_bytes() {
        if transmit.congested(StreamId(id)) {
            return false;
        }
        if !large.send_next(transmit, StreamId(id)) {
            break;
        }
    }
    stream.large_response = None;
    context.metrics.grpc_sent(stream.method.id() as usize - 1);
    finish(transmit, id, stream, &OK, context);
    true
}
