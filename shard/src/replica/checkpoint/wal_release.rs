//! Lets a shared WAL release its oldest segment although a replica still needs entries in it.
//!
//! Invariant: an entry is written again exactly as the replica's log has it now.
//!
//! Source: docs/design/keyspaces.md.

use raft::Index;

use crate::replica::disk::due::Wish;
use crate::replica::state::context::Context;
use crate::wal::GroupWal;

/// Appends the entries from `first` to `last` to the WAL again, up to about `size_bytes_max`, and
/// returns their size. Entries that are no longer in memory cannot be copied. This then returns 0,
/// and tries to replace them by a checkpoint.
pub(crate) fn rewrite(
    cx: &mut Context,
    wal: &mut GroupWal<'_>,
    (first, last): (u64, u64),
    size_bytes_max: usize,
) -> usize {
    // The copies come from Raft's log, so wait until the WAL has been given every change of that
    // log.
    if cx.is_out_of_raft() || cx.store.is_installing() || cx.raft.has_ready() {
        return 0;
    }
    let mut entries = Vec::new();
    if cx.raft.entries(Index(first), size_bytes_max, &mut entries) == Err(raft::LogError::Compacted)
    {
        if cx.has_peers() && first <= cx.durable.last().index {
            // The newest checkpoint covers `first`, so the WAL needs that entry only to recover
            // from the older checkpoint. Give that up: if the newest one is damaged, the peers can
            // supply the data.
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
