//! Responds to requests for Raft log entries from members that have lost them to disk corruption.
//! The requesting side is in `log.rs`.
//!
//! Invariants:
//! - A response never misrepresents this member's log. If this member cannot be sure what the log
//!   holds at the requested index, it does not respond, and the requester tries again.
//! - The bytes served per timer tick are bounded, so that requests cannot starve the member's own
//!   work.

use net::peer::PeerMessage;
use raft::{Entry, Index, LogError};

use super::log::RESPONSE_SIZE_BYTES;
use crate::ids::ConnectionId;
use crate::peers::GroupPeers;
use crate::replica::state::context::Context;

/// The most bytes served to all members in one tick.
const TICK_SIZE_BYTES_MAX: usize = 32 << 20;
/// A response counts as at least this many bytes.
const RESPONSE_COST_BYTES_MIN: usize = 64 << 10;

#[derive(Debug)]
pub(crate) struct EntryServer {
    tick_us: u64,
    /// The bytes served since `since_us`.
    size_bytes: usize,
    since_us: u64,
}

impl EntryServer {
    pub fn new(tick_us: u64) -> EntryServer {
        EntryServer { tick_us, size_bytes: 0, since_us: 0 }
    }

    fn has_budget(&mut self, now_us: u64) -> bool {
        if self.since_us + self.tick_us <= now_us {
            (self.since_us, self.size_bytes) = (now_us, 0);
        }
        self.size_bytes < TICK_SIZE_BYTES_MAX
    }

    #[cold]
    #[inline(never)]
    pub fn respond(
        &mut self,
        cx: &Context,
        connection: ConnectionId,
        sequence: u64,
        [first, last]: [Index; 2],
        peers: &mut GroupPeers<'_>,
    ) {
        // While the store is opening, the log has not been loaded.
        if cx.store.opening().is_some() || !self.has_budget(cx.step.now_us()) {
            return;
        }
        let mut entries = Vec::new();
        let is_known = match &cx.repair.log {
            Some(repair) => repair.read(first.0, &mut entries).is_some(),
            None => match cx.raft.entries(first, RESPONSE_SIZE_BYTES, &mut entries) {
                Ok(()) if entries.len() == 1 => {
                    // A single entry would mean that the log ends after it.
                    let _ = cx.raft.entries(first.next(), 0, &mut entries);
                    true
                }
                Ok(()) | Err(LogError::Unavailable) => true,
                Err(LogError::Compacted) => false,
            },
        };
        entries.retain(|entry| entry.index <= last);
        self.size_bytes +=
            entries.iter().map(Entry::size_bytes).sum::<usize>().max(RESPONSE_COST_BYTES_MIN);
        if is_known {
            // The member repeats its request if this cannot be sent.
            let _ = peers.send_on(connection, &PeerMessage::Entries { sequence, entries });
        }
    }
}
