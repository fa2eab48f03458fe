//! Streams a backup to the client as the messages of etcd's `Maintenance.Snapshot`.
//!
//! Invariants:
//! - The store produces the backup piece by piece. The next piece is requested only while the gRPC
//!   stream has space for more output, so a slow client slows the backup down.

use net::etcd::encode::encode_snapshot;
use net::http2::{StreamId, Transmit};

use super::stream::Stream;
use crate::call::{BackupPiece, Call};
use crate::ids::ConnectionId;
use crate::metrics::cluster_version;
use crate::session::Context;

/// The payload size per message, as in etcd.
const MESSAGE_BYTES_MAX: usize = 32 << 10;

/// Encodes a piece as messages and passes each to the closure. A backup's last message is its
/// checksum.
pub(crate) fn for_each_message(
    piece: &BackupPiece,
    context: &mut Context,
    mut on_message: impl FnMut(&[u8], &mut Context),
) {
    let version = cluster_version(&context.config.server_version);
    let mut remaining_bytes = piece.remaining_bytes + piece.bytes.len() as u64;
    let mut message = Vec::new();
    for blob in piece.bytes.chunks(MESSAGE_BYTES_MAX) {
        remaining_bytes -= blob.len() as u64;
        message.clear();
        encode_snapshot(
            &mut message,
            remaining_bytes,
            blob,
            &version,
            (piece.may_be_behind, piece.cut),
        );
        on_message(&message, context);
    }
    if let Some(checksum) = &piece.checksum {
        assert!(remaining_bytes == 0);
        message.clear();
        encode_snapshot(&mut message, 0, checksum, &version, (false, 0));
        on_message(&message, context);
    }
}

/// Sends a piece. Returns true if it was the last one.
pub(super) fn send(
    transmit: &mut Transmit,
    (connection, id): (ConnectionId, u32),
    stream: &mut Stream,
    piece: &BackupPiece,
    context: &mut Context,
) -> bool {
    let method = stream.method.id() as usize - 1;
    for_each_message(piece, context, |message, context| {
        context.metrics.grpc_sent(method);
        transmit.send(StreamId(id), |out| out.extend_from_slice(message));
    });
    if piece.checksum.is_some() {
        return true;
    }
    stream.pending_responses += 1;
    stream.needs_backup_piece = true;
    if !transmit.congested(StreamId(id)) {
        request_next_piece((connection, id), stream, context);
    }
    false
}

/// Requests the next piece, if the stream is waiting for one.
pub(super) fn request_next_piece(
    (connection, id): (ConnectionId, u32),
    stream: &mut Stream,
    context: &mut Context,
) {
    if std::mem::take(&mut stream.needs_backup_piece) {
        context.send_as(
            stream.route(),
            (connection, u64::from(id)),
            &stream.claim,
            Call::Backup { cut: 0 },
        );
    }
}
