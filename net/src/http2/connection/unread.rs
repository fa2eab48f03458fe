//! Lists the streams that their client does not read, and ends them without their connection.
//!
//! A stream is *unread* while it has pending bytes and its own send window is used up. Behind a
//! proxy, each stream has a reader of its own, so that says nothing about the other streams.
//!
//! Invariants:
//! - An unread stream delays no other stream. The application decides how much memory it may hold.
//! - A stream is reset with INTERNAL_ERROR. etcd's client resumes its watches after that code, but
//!   abandons them after CANCEL or ENHANCE_YOUR_CALM.
//!
//! Source: RFC 9113, section 5.2; gRPC over HTTP/2, "Errors".

use super::Connection;
use crate::http2::application::Application;
use crate::http2::frame::{self, ErrorCode, StreamId};

/// A stream whose response waits for its own flow-control window.
#[derive(Clone, Copy, Debug)]
pub struct UnreadStream {
    /// The stream, which the application may have finished already.
    pub id: StreamId,
    /// The ID of its method, or 0 if it is not a gRPC call.
    pub method: u32,
    /// The bytes that wait in the connection.
    pub pending_bytes: usize,
    /// Grows by each byte that the client reads. Only differences have a meaning.
    pub read_bytes: i64,
}

impl Connection {
    /// The streams that are unread at this moment. That includes those whose window update is on
    /// its way.
    pub fn unread_streams(&self) -> Vec<UnreadStream> {
        if self.transmit.unread_bytes() == 0 {
            return Vec::new();
        }
        let streams = self.transmit.streams.iter();
        let unread =
            streams.filter(|stream| 0 < stream.unread_bytes()).map(|stream| UnreadStream {
                id: stream.id,
                method: stream.method,
                pending_bytes: stream.unread_bytes(),
                read_bytes: stream.widened_bytes,
            });
        unread.collect()
    }

    /// Resets streams, and frees what they hold. This costs the client no flood points.
    pub fn reset_streams(
        &mut self,
        ids: impl IntoIterator<Item = StreamId>,
        app: &mut impl Application,
    ) {
        if self.is_closed() {
            return;
        }
        for id in ids {
            if let Some(slot) = self.transmit.streams.find(id) {
                self.give_up(slot, app);
            }
        }
        self.write_credit();
        self.finish_input(app);
    }

    /// Resets a stream that the server cannot continue.
    pub(super) fn give_up(&mut self, slot: usize, app: &mut impl Application) {
        let id = self.transmit.streams[slot].id;
        frame::write_reset(id, ErrorCode::Internal, &mut self.transmit.output);
        self.discard(slot, app);
    }
}
