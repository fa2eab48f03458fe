//! A piece of a backup as the messages of `Maintenance.Snapshot`.
//!
//! Invariant: the next piece is asked for when the client has taken what it was sent.
//! Source: fact sheet of etcd's behaviour, maintenance.

use net::etcd::encode::encode_snapshot;
use net::http2::{StreamId, Transmit};

use super::Stream;
use crate::call::{BackupPiece, Call};
use crate::input::ConnectionId;
use crate::metrics::cluster_version;
use crate::session::Context;

/// etcd's size.
const MESSAGE_BYTES_MAX: usize = 32 << 10;

/// Shows the messages of a piece; the last one of a backup is its checksum.
pub(crate) fn for_each_message(
    piece: &BackupPiece,
    context: &mut Context,
    mut show: impl FnMut(&[u8], &mut Context),
) {
    let version = cluster_version(&context.config.server_version);
    let mut remaining_bytes = piece.remaining_bytes + piece.bytes.len() as u64;
    let mut message = Vec::new();
    for blob in piece.bytes.chunks(MESSAGE_BYTES_MAX) {
        remaining_bytes -= blob.len() as u64;
        message.clear();
        encode_snapshot(&mut message, remaining_bytes, blob, &version);
        show(&message, context);
    }
    if let Some(checksum) = &piece.checksum {
        assert!(remaining_bytes == 0);
        message.clear();
        encode_snapshot(&mut message, 0, checksum, &version);
        show(&message, context);
    }
}

/// Sends a piece. True when it was the last one.
pub(crate) fn send(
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

/// Asks for the next piece, if one is owed.
pub(crate) fn request_next_piece(
    (connection, id): (ConnectionId, u32),
    stream: &mut Stream,
    context: &mut Context,
) {
    if std::mem::take(&mut stream.needs_backup_piece) {
        context.call_as(connection, u64::from(id), &stream.claim, Call::Backup);
    }
}
