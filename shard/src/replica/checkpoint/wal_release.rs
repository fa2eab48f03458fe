//! Lets a shared WAL release its oldest segment although a replica still needs entries in it.
//!
//! Invariant: an entry is written again exactly as the replica's log has it now.
//!
//! Source: docs/design/keyspaces.md.

use raft::Index;

use crate::replica::disk::due::Wish;
use crate::replica::state::context::Context;
use crate::wal::GroupWal;

/// Writes entries from `first` to `last` again, about `size_bytes_max` of them, and returns their
/// size. If they are no longer in memory, this makes them unnecessary instead.
pub(crate) fn rewrite(
    cx: &mut Context,
    wal: &mut GroupWal<'_>,
    (first, last): (u64, u64),
    size_bytes_max: usize,
) -> usize {
    // The WAL must have been given everything that Raft's log holds.
    if cx.is_out_of_raft() || cx.store.is_installing() || cx.raft.has_ready() {
        return 0;
    }
    let mut entries = Vec::new();
    if cx.raft.entries(Index(first), size_bytes_max, &mut entries) == Err(raft::LogError::Compacted)
    {
        if cx.has_peers() && first <= cx.durable.last().index {
            // If the newest checkpoint is lost, the peers make up for the older one.
            wal.on_checkpoint(cx.durable.last());
        } else if cx.is_settled_leader() {
            cx.durable.keep_log();
            cx.wish_for_checkpoint(Wish::ReleaseWal);
        }
        return 0;
    }
    entries.retain(|entry| entry.index.0 <= last);
    entries.iter().for_each(|entry| wal.rewrite(entry));
    entries.iter().map(raft::Entry::size_bytes).sum()
}
