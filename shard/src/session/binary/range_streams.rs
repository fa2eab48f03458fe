//! Paces the streamed ranges of a binary-protocol connection.
//!
//! Invariants:
//! - A stream's next chunk is requested only while it has credit, and after its last chunk has been
//!   handed to the driver. After their first chunks, streams take turns, a few at a time.
//! - A cursor that waits here counts as the connection's state. A client that hoards cursors therefore
//!   takes no memory from other clients' responses.
//!
//! Source: docs/format/wire.md.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};

use api::status::{Code, Status};
use api::tree_entry_bytes;
use api::wire::limits::{RANGE_STREAMS_MAX, WATCH_CREDIT_BYTES_MAX};

use crate::call::{Call, RangeCursor};
use crate::ids::ConnectionId;
use crate::session::Context;
use crate::session::route::Route;

/// The most streams whose next chunks are being read.
const RESUMED_MAX: usize = 4;

const TOO_MANY: Status = Status::fixed(
    Code::ResourceExhausted,
    "wire: too many streamed ranges on one connection; finish or cancel some",
);

/// The streams in progress, by request ID.
#[derive(Default)]
pub(super) struct RangeStreams {
    streams: BTreeMap<u64, Stream>,
    /// The streams whose next chunks are being read.
    resumed: Vec<u64>,
    /// The stream that had the last turn.
    resumed_last: u64,
    /// Whether a stream has ended, or got a chunk or credit, since [`RangeStreams::resume`].
    has_changed: bool,
    cursors_bytes: usize,
}

struct Stream {
    route: Route,
    credit_bytes: i64,
    /// Where the stream continues, with the cursor's size in bytes. `None` while the replica reads.
    cursor: Option<(Box<RangeCursor>, usize)>,
}

impl RangeStreams {
    pub fn begin(&mut self, id: u64, route: Route, credit_bytes: i64) -> Result<(), Status> {
        if RANGE_STREAMS_MAX <= self.streams.len() {
            return Err(TOO_MANY);
        }
        self.streams.insert(id, Stream { route, credit_bytes, cursor: None });
        Ok(())
    }

    /// Forgets a request, if it is a stream.
    #[inline]
    pub fn end(&mut self, id: u64) {
        if !self.streams.is_empty()
            && let Some(stream) = self.streams.remove(&id)
        {
            self.cursors_bytes -= stream.cursor.map_or(0, |(_, size_bytes)| size_bytes);
            self.end_turn(id);
        }
    }

    fn end_turn(&mut self, id: u64) {
        self.resumed.retain(|other| *other != id);
        self.has_changed = true;
    }

    pub fn on_credit(&mut self, id: u64, credit_bytes: i64) {
        if let Some(stream) = self.streams.get_mut(&id) {
            stream.credit_bytes = WATCH_CREDIT_BYTES_MAX.min(stream.credit_bytes + credit_bytes);
            self.has_changed = true;
        }
    }

    /// A stream in progress has sent a chunk.
    pub fn on_chunk(&mut self, id: u64, chunk_bytes: usize, mut cursor: Box<RangeCursor>) {
        let stream = self.streams.get_mut(&id).expect("only a stream gets chunks");
        let size_bytes = cursor.charge.size_bytes();
        cursor.charge.resize(0);
        stream.credit_bytes -= chunk_bytes as i64;
        stream.cursor = Some((cursor, size_bytes));
        self.cursors_bytes += size_bytes;
        self.end_turn(id);
    }

    /// Requests the next chunks. Call it when the connection's output has been taken.
    #[inline]
    pub fn resume(&mut self, connection: ConnectionId, context: &mut Context) {
        if !std::mem::take(&mut self.has_changed) {
            return;
        }
        let last = self.resumed_last;
        for ids in [(Excluded(last), Unbounded), (Unbounded, Included(last))] {
            for (&id, Stream { route, credit_bytes, cursor }) in self.streams.range_mut(ids) {
                let has_turn = 0 < *credit_bytes && self.resumed.len() < RESUMED_MAX;
                let Some((mut cursor, size_bytes)) = cursor.take_if(|_| has_turn) else { continue };
                self.resumed.push(id);
                self.resumed_last = id;
                self.cursors_bytes -= size_bytes;
                cursor.charge.resize(size_bytes);
                context.send(*route, (connection, id), Call::NextChunk(cursor));
            }
        }
    }

    #[inline]
    pub fn heap_bytes(&self) -> usize {
        self.streams.len() * tree_entry_bytes::<(u64, Stream)>() + self.cursors_bytes
    }
}
