//! Lists and resets the streams of an HTTP/2 connection that their clients do not read.

use net::etcd::method::{Held, Kind, Method};
use net::http2::{StreamId, UnreadStream};

use super::GrpcSession;
use super::handler::Handler;
use super::stream::{Stream, ids_where};
use crate::call::errors::BUSY;
use crate::ids::ConnectionId;
use crate::limits::STALLED_CLIENT_US_MAX;
use crate::session::Context;
use crate::session::meter::Meter;
use crate::session::output_meter::Unread;

impl GrpcSession {
    pub fn unread_streams(&self) -> Vec<Unread> {
        let measure = |UnreadStream { id, method, pending_bytes, read_bytes }| Unread {
            id: id.0.into(),
            held_bytes: pending_bytes + self.streams.get(id.0).map_or(0, Stream::held_bytes),
            read_bytes,
            is_read: Method::from_id(method).is_some_and(is_read),
        };
        self.connection.unread_streams().into_iter().map(measure).collect()
    }

    pub fn reset_unread(
        &mut self,
        unread: &[Unread],
        connection: ConnectionId,
        meter: &mut Meter,
        context: &mut Context,
    ) {
        let GrpcSession { connection: http2, client, streams, plain } = self;
        let ids = unread.iter().map(|stream| StreamId(stream.id as u32));
        http2.reset_streams(
            ids,
            &mut Handler { connection, client, streams, plain, meter, context },
        );
        if let count @ 1.. = unread.iter().filter(|stream| stream.is_read).count() {
            self.refuse_waiting_reads(count, connection, context);
        }
    }

    /// A client that has left `unread_count` responses unread may have more reads waiting for memory.
    /// They would take all that has just been freed, and stall again. So if there are that many, they
    /// are refused, and only the clients that are alive repeat them.
    fn refuse_waiting_reads(
        &mut self,
        unread_count: usize,
        connection: ConnectionId,
        context: &mut Context,
    ) {
        let ids = ids_where(&self.streams, |stream| {
            is_read(stream.method)
                && 0 < stream.pending_responses
                && stream.record.response_bytes == 0
                && stream.record.begun_us + STALLED_CLIENT_US_MAX / 2 <= context.now_us
        });
        if unread_count < ids.len() {
            ids.into_iter().for_each(|id| self.end_stream(connection, id, &BUSY, context));
        }
    }
}

/// Whether a call only reads, and waits for memory for its response. A backup waits for its turn instead.
fn is_read(method: Method) -> bool {
    let properties = method.properties();
    properties.held == Held::Read
        && !properties.outlives_reset
        && !properties.may_block
        && (method.kind() == Kind::Unary || method == Method::RangeStream)
}
