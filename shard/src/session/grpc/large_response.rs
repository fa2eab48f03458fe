//! What is left of a big answer, sent as its client takes it: encoded at once it would be a long step, it
//! would stand twice in memory, and hold up everything else on its connection.
//!
//! Invariant: what is begun is sent to its end, whatever becomes of deadlines and leaders meanwhile.

use api::{Charge, KvList, RangeResponse, Response};
use net::etcd::encode::{Header, ResponsePieces, encode_range_stream};
use net::etcd::method::Method;
use net::http2::{StreamId, Transmit};

use super::{OK, Stream, finish, responder};
use crate::call::{CallResponse, Outcome, Unavailable};
use crate::session::Context;

/// An answer with this much of key-values is sent in pieces.
const LARGE_RESPONSE_BYTES_MIN: usize = 256 << 10;
/// Such a piece.
const PIECE_BYTES: usize = 64 << 10;
/// A message of a streamed range has about so much of key-values.
const MESSAGE_BYTES: usize = 512 << 10;

/// See the file's head.
pub(crate) struct LargeResponse {
    body: Body,
    /// For the key-values, which are held until the last piece is encoded.
    _charge: Charge,
}

enum Body {
    /// Of one message.
    Message(ResponsePieces),
    /// Messages of a streamed range.
    Messages(RangeMessages),
}

impl LargeResponse {
    /// Takes the answer if it is a big one.
    pub fn take_from(
        method: Method,
        answer: &mut CallResponse,
        context: &Context,
    ) -> Option<LargeResponse> {
        let has_lists = matches!(
            answer.outcome,
            Outcome::Range(_)
                | Outcome::ReadTxn(_)
                | Outcome::Applied(Response::DeleteRange(_) | Response::Txn(_))
        );
        if !has_lists || answer.outcome.size().bytes < LARGE_RESPONSE_BYTES_MIN {
            return None;
        }
        let responder = responder(context, answer.raft_term);
        let outcome = std::mem::replace(&mut answer.outcome, Outcome::Failed(Unavailable::Stopped));
        let body = match outcome {
            Outcome::Range(Ok(range)) if method == Method::RangeStream => {
                let header = responder.at(range.revision);
                Body::Messages(RangeMessages { header, range, offset: 0 })
            }
            Outcome::Range(Ok(range)) => Body::Message(ResponsePieces::of_range(&responder, range)),
            Outcome::Applied(Response::DeleteRange(delete)) => {
                Body::Message(ResponsePieces::of_delete_range(&responder, delete))
            }
            Outcome::ReadTxn(Ok(txn)) | Outcome::Applied(Response::Txn(txn)) => {
                Body::Message(ResponsePieces::of_txn(&responder, txn))
            }
            _ => unreachable!("measured above"),
        };
        Some(LargeResponse { body, _charge: std::mem::take(&mut answer.charge) })
    }

    /// Bytes that wait here.
    pub fn size_bytes(&self) -> usize {
        match &self.body {
            Body::Message(pieces) => pieces.size_bytes(),
            Body::Messages(messages) => messages.size_bytes(),
        }
    }

    /// False if nothing is to follow: the stream is gone, or the message above the limit.
    fn begin(&self, transmit: &mut Transmit, id: StreamId) -> bool {
        match &self.body {
            Body::Message(pieces) => transmit.begin_message(id, pieces.size_bytes()),
            Body::Messages(_) => transmit.is_open(id),
        }
    }

    /// Sends the next piece; false for a stream that is gone.
    fn send_next(&mut self, transmit: &mut Transmit, id: StreamId) -> bool {
        match &mut self.body {
            Body::Message(pieces) => {
                transmit.continue_message(id, |out| pieces.encode_some(out, PIECE_BYTES))
            }
            Body::Messages(messages) => {
                let (header, message) = messages.take_message();
                transmit.send(id, |out| encode_range_stream(out, header.as_ref(), &message));
                transmit.is_open(id)
            }
        }
    }
}

/// The messages that a streamed range has yet to send.
struct RangeMessages {
    header: Header,
    range: RangeResponse,
    /// Where the key-values begin that were not sent.
    offset: usize,
}

impl RangeMessages {
    fn size_bytes(&self) -> usize {
        self.range.kvs.size_bytes() - self.offset
    }

    /// All messages but the last carry keys only; the last one tells header, count and more.
    fn take_message(&mut self) -> (Option<Header>, RangeResponse) {
        let mut kvs = KvList::default();
        while kvs.size_bytes() < MESSAGE_BYTES
            && let Some((kv, next)) = self.range.kvs.at(self.offset)
        {
            kvs.push(kv);
            self.offset = next;
        }
        let RangeResponse { revision, more, count, .. } = self.range;
        let header = (self.size_bytes() == 0).then_some(self.header);
        (header, RangeResponse { revision, more, count, kvs })
    }
}

/// Begins a big answer and sends as much as has room. True when the stream is over.
pub(crate) fn begin(
    transmit: &mut Transmit,
    id: u32,
    stream: &mut Stream,
    rest: LargeResponse,
    context: &mut Context,
) -> bool {
    if rest.begin(transmit, StreamId(id)) {
        stream.large_response = Some(Box::new(rest));
        return resume(transmit, id, stream, context);
    }
    finish(transmit, id, stream, &OK, context);
    true
}

/// Sends more of a big answer, as much as has room. True when all of it is sent and the stream over.
pub(crate) fn resume(
    transmit: &mut Transmit,
    id: u32,
    stream: &mut Stream,
    context: &mut Context,
) -> bool {
    let rest = stream.large_response.as_mut().expect("a big answer is on its way");
    while 0 < rest.size_bytes() {
        if transmit.congested(StreamId(id)) {
            return false;
        }
        if !rest.send_next(transmit, StreamId(id)) {
            break;
        }
    }
    stream.large_response = None;
    context.metrics.grpc_sent(stream.method.id() as usize - 1);
    finish(transmit, id, stream, &OK, context);
    true
}
