//! Ends the streams that their clients do not read, when their memory is needed.
//!
//! A gRPC stream or a binary watch is *unread* while its output waits for its own window or credit.
//! A connection may have many readers, so such a stream is judged by itself, and what it holds does
//! not count against its connection.
//!
//! Invariant: a watch is ended in a way after which its client resumes it.
//!
//! Source: docs/design/memory.md.

use std::cmp::Reverse;

use super::Context;
use super::connection::{Codec, Session};
use super::output_meter::Unread;
use crate::ids::ConnectionId;

impl Session {
    pub(super) fn unread_streams(&self) -> Vec<Unread> {
        match &self.codec {
            Codec::Grpc(grpc) => grpc.unread_streams(),
            Codec::Binary(binary) => binary.unread_watches(),
            Codec::Http(_) | Codec::Unknown(_) | Codec::Refused(_) => Vec::new(),
        }
    }

    /// Ends unread streams until they have freed `due_bytes`, and returns what they held. Those that
    /// have been unread for longest go first.
    pub(super) fn shed_unread(
        &mut self,
        due_bytes: usize,
        connection: ConnectionId,
        context: &mut Context,
    ) -> usize {
        let mut streams = self.unread_streams();
        streams.sort_by_cached_key(|it| {
            (self.output.unread_since_us(it.id).unwrap_or(u64::MAX), Reverse(it.held_bytes), it.id)
        });
        let mut freed_bytes = 0;
        streams.retain(|stream| {
            let is_needed = freed_bytes < due_bytes;
            freed_bytes += if is_needed { stream.held_bytes } else { 0 };
            is_needed
        });
        let charged_bytes = self.meter.output.size_bytes();
        self.end_unread(&streams, connection, context);
        // Their buffers may have been larger than their output.
        freed_bytes.max(charged_bytes.saturating_sub(self.meter.output.size_bytes()))
    }

    pub(super) fn end_unread(
        &mut self,
        streams: &[Unread],
        connection: ConnectionId,
        context: &mut Context,
    ) {
        match &mut self.codec {
            Codec::Grpc(grpc) => grpc.reset_unread(streams, connection, &mut self.meter, context),
            Codec::Binary(binary) => binary.end_unread(streams, connection, context),
            Codec::Http(_) | Codec::Unknown(_) | Codec::Refused(_) => {}
        }
        self.charge_output();
    }
}
