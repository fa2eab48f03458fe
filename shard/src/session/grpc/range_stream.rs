//! Sends the chunks of a `RangeStream` as fast as the client reads them.
//!
//! Invariant: the next chunk is requested only when the last has left its stream, so a stream that is
//! not read holds at most one.

use api::RangeResponse;
use net::etcd::encode::encode_range_stream;
use net::http2::{StreamId, Transmit};

use super::stream::Stream;
use crate::call::{Call, CallResponse, Outcome, RangeChunk};
use crate::ids::ConnectionId;
use crate::session::Context;

/// Moves the chunk out of `response`, and sends it.
#[inline(never)]
pub(super) fn send_chunk(
    transmit: &mut Transmit,
    stream: &mut Stream,
    response: &mut CallResponse,
    context: &mut Context,
) {
    let Outcome::RangeChunk(chunk) = std::mem::replace(&mut response.outcome, Outcome::Done) else {
        unreachable!("the caller has found a chunk")
    };
    let (RangeChunk { kvs, cursor, .. }, id) = (*chunk, StreamId(response.origin.stream as u32));
    let message = RangeResponse { kvs, ..RangeResponse::default() };
    context.metrics.grpc_sent(stream.method.id() as usize - 1);
    transmit.pace(id);
    transmit.send(id, |out| {
        let begin = out.len();
        encode_range_stream(out, None, &message);
        stream.record.response_bytes += out.len() - begin;
    });
    stream.pending_responses += 1;
    stream.range_cursor = Some(cursor);
    if !transmit.congested(id) {
        request_next_chunk((response.origin.connection, id.0), stream, context);
    }
}

/// Requests the next chunk, if the stream is waiting for one.
pub(super) fn request_next_chunk(
    (connection, id): (ConnectionId, u32),
    stream: &mut Stream,
    context: &mut Context,
) {
    if let Some(cursor) = stream.range_cursor.take() {
        context.send(stream.route(), (connection, u64::from(id)), Call::NextChunk(cursor));
    }
}
