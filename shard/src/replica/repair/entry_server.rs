//! What this member tells others of its log, so that they can mend theirs.
//!
//! Invariants: a log is told as it is, or nothing is said; what is told in a tick is bounded.
//! Source: replication.md, Damage 1; docs/decisions on members that mend their log.

use engine::page::map::PageMap;
use net::peer::PeerMessage;
use raft::{Entry, Index, LogError};

use super::log::RESPONSE_SIZE_BYTES;
use crate::input::ConnectionId;
use crate::peers::Peers;
use crate::replica::Replica;

/// Bytes of entries that a member tells to all others in a tick: one that mends its log asks for a
/// megabyte at a time.
const ANSWERS_SIZE_BYTES_MAX: usize = 32 << 20;
/// What an answer costs at the least.
const ANSWER_COST_BYTES_MIN: usize = 64 << 10;

/// What this member told others of its log since the last tick, so that nobody's questions keep it
/// from its own work: who is not answered asks again.
#[derive(Debug, Default)]
pub(crate) struct EntriesAnswered {
    since_us: u64,
    size_bytes: usize,
}

impl EntriesAnswered {
    fn allows(&mut self, now_us: u64, tick_us: u64) -> bool {
        if self.since_us + tick_us <= now_us {
            *self = EntriesAnswered { since_us: now_us, size_bytes: 0 };
        }
        self.size_bytes < ANSWERS_SIZE_BYTES_MAX
    }

    fn count(&mut self, size_bytes: usize) {
        self.size_bytes += size_bytes.max(ANSWER_COST_BYTES_MIN);
    }
}

impl<M: PageMap> Replica<M> {
    /// A member asks for entries of the log. Who cannot know says nothing: silence is asked again.
    #[cold]
    #[inline(never)]
    pub(crate) fn on_entries_request(
        &mut self,
        connection: ConnectionId,
        sequence: u64,
        [first, last]: [Index; 2],
        peers: &mut Peers,
    ) {
        if self.opening.is_some() || !self.entries_answered.allows(self.now_us, self.tick_us) {
            // What the log holds is not looked at yet; or others were told enough for now.
            return;
        }
        let mut entries = Vec::new();
        let is_known = match &self.mending {
            Some(mending) => mending.read(first.0, &mut entries).is_some(),
            None => match self.raft.entries(first, RESPONSE_SIZE_BYTES, &mut entries) {
                Ok(()) if entries.len() == 1 => {
                    // One alone would say that the log ends behind it.
                    let _ = self.raft.entries(first.next(), 0, &mut entries);
                    true
                }
                Ok(()) | Err(LogError::Unavailable) => true,
                Err(LogError::Compacted) => false,
            },
        };
        entries.retain(|entry| entry.index <= last);
        self.entries_answered.count(entries.iter().map(Entry::size_bytes).sum());
        if is_known {
            let message = PeerMessage::Entries { sequence, entries };
            // If it cannot be sent it is asked for again.
            let _ = peers.send_on(connection, &message);
        }
    }
}
