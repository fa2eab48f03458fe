//! Remembers the newest durable checkpoint (the store as written to disk at one log index), and
//! decides how much of the Raft log stays in memory.
//!
//! Invariant: while there are other members, the log in memory reaches back at least to that
//! checkpoint. Any follower can then be brought up to date by sending it the checkpoint and the
//! entries after it.

use engine::page::checkpoint::PageBytes;
use engine::page::meta::{Meta, check_meta};
use engine::wal::record::EntryId;
use raft::{Configuration, Index, RaftNode};

use crate::config::Config;
use crate::memory::GroupShare;

#[derive(Debug, Default)]
pub(crate) struct Durable {
    /// The last entry of the newest durable checkpoint.
    last: EntryId,
    /// The last index of the checkpoint before it. The WAL is kept from there on.
    older_index: u64,
    /// The Raft configuration and the meta page of the newest checkpoint, if there is one.
    newest: Option<(Configuration, PageBytes)>,
    /// Entries up to this index were dropped from memory.
    log_dropped_to: u64,
    /// A single member keeps its log as if it had followers, because it is about to get one.
    is_log_kept: bool,
}

impl Durable {
    pub fn new(
        last: EntryId,
        older_index: u64,
        meta_page: Option<Vec<u8>>,
        configuration: Configuration,
    ) -> Durable {
        assert!(older_index <= last.index);
        let newest = meta_page.map(|meta| (configuration, meta.into()));
        Durable { last, older_index, newest, ..Durable::default() }
    }

    /// Records a checkpoint that this member wrote. Returns the last entry of the one before it.
    pub fn advance(
        &mut self,
        last: EntryId,
        configuration: Configuration,
        meta: PageBytes,
    ) -> EntryId {
        let older = std::mem::replace(&mut self.last, last);
        assert!(older.index < last.index);
        (self.older_index, self.newest) = (older.index, Some((configuration, meta)));
        older
    }

    /// Records a snapshot that replaced both checkpoints and left the log as it was.
    pub fn replace(&mut self, last: EntryId, configuration: Configuration, meta: Vec<u8>) {
        self.advance(last, configuration, meta.into());
        self.older_index = last.index;
    }

    pub fn last(&self) -> EntryId {
        self.last
    }

    /// The last index of the checkpoint before the newest.
    pub fn older_index(&self) -> u64 {
        self.older_index
    }

    /// The newest checkpoint's last entry, Raft configuration and meta page.
    pub fn newest(&self) -> Option<(EntryId, &Configuration, &[u8])> {
        let (configuration, meta) = self.newest.as_ref()?;
        Some((self.last, configuration, meta))
    }

    pub fn newest_meta(&self) -> Option<Meta> {
        let (_, page) = self.newest.as_ref()?;
        let meta = (0..2).find_map(|slot| check_meta(page, slot));
        Some(meta.expect("the meta page in memory is intact"))
    }

    pub fn keep_log(&mut self) {
        self.is_log_kept = true;
    }

    pub fn log_dropped_to(&self) -> u64 {
        self.log_dropped_to
    }

    /// Whether an empty member could be sent the newest checkpoint, and the log from there on.
    pub fn can_seed_new_member(&self) -> bool {
        self.log_dropped_to.max(1) <= self.last.index
    }

    /// Drops up to `entries_max` of the entries that no follower will need, and returns their number. A tail
    /// is kept so that a follower that lags a little needs no snapshot.
    #[inline(never)]
    pub fn trim_log(
        &mut self,
        raft: &mut RaftNode,
        (applied, entries_max): (u64, u64),
        config: &Config,
        share: &GroupShare,
    ) -> u64 {
        let (tail, before) = ((applied, config.storage.log_tail_entries), raft.compacted_index().0);
        let unneeded = self.last_unneeded(raft, tail, config, share);
        self.drop_log(raft, unneeded.min(before + entries_max));
        raft.compacted_index().0 - before
    }

    /// Like [`Durable::trim_log`], for an idle replica, which keeps no tail.
    pub fn trim_idle_log(
        &mut self,
        raft: &mut RaftNode,
        applied: u64,
        config: &Config,
        share: &GroupShare,
    ) {
        self.drop_log(raft, self.last_unneeded(raft, (applied, 0), config, share));
    }

    fn last_unneeded(
        &self,
        raft: &RaftNode,
        (applied, tail_entries): (u64, u64),
        config: &Config,
        share: &GroupShare,
    ) -> u64 {
        let mut up_to = applied;
        // A single member needs none: what it replays after a crash is in the WAL.
        if 1 < raft.configuration().members_count() || self.is_log_kept {
            let size_bytes = raft.log_size_bytes();
            let tail = applied.saturating_sub(tail_entries);
            let is_large = share.load_max.log_bytes < size_bytes as u64;
            up_to = up_to.min(if is_large { self.last.index } else { self.older_index.min(tail) });
            if size_bytes <= config.storage.snapshot_log_bytes_max()
                && let Some(needed) = raft.first_index_needed_after_snapshot()
            {
                up_to = up_to.min(needed.previous().0);
            }
        }
        up_to
    }

    fn drop_log(&mut self, raft: &mut RaftNode, up_to: u64) {
        self.log_dropped_to = self.log_dropped_to.max(up_to);
        raft.compact_log(Index(up_to));
    }
}
