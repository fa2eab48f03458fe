//! Tracks which stores are copies of another, so that the comparison of stores counts them once.
//!
//! A snapshot passes on whatever is wrong with its sender's store. The *origin* of a store is the
//! member whose work it shows: at first the snapshot's sender, or that sender's origin. Once the
//! comparison has confirmed the store, its own member is the origin.
//!
//! Invariant: the WAL names the origin before a snapshot changes the page file.
//!
//! Source: docs/design/repair.md.

use std::collections::BTreeMap;

use crate::wal::GroupWal;

#[derive(Debug, Default)]
pub(crate) struct Origins {
    own: u64,
    /// The members whose stores are unconfirmed copies, this one included, each with its origin.
    copies: BTreeMap<u64, u64>,
    /// The origins that members have named for the checkpoints that they report next.
    named: BTreeMap<u64, u64>,
    /// The origin of a snapshot that is about to replace this member's store.
    incoming: Option<u64>,
    /// What the WAL says, and the number of that record.
    written: Option<u64>,
    record: u64,
}

impl Origins {
    pub fn new(own: u64, wal: &GroupWal<'_>) -> Origins {
        let written = wal.store_origin();
        let copies = written.map(|origin| (own, origin)).into_iter().collect();
        Origins { own, copies, written, ..Origins::default() }
    }

    /// The origin of a member's store.
    pub fn of(&self, member: u64) -> u64 {
        self.copies.get(&member).copied().unwrap_or(member)
    }

    /// The origin of this member's store, if that is an unconfirmed copy.
    pub fn own_copy(&self) -> Option<u64> {
        self.copies.get(&self.own).copied()
    }

    /// Another member has named the origin of the checkpoint that it reports next.
    pub fn on_named(&mut self, member: u64, origin: u64) {
        self.named.insert(member, origin);
    }

    /// Another member has reported a checkpoint. Unless it has named an origin, its store is confirmed.
    pub fn on_reported(&mut self, member: u64) {
        match self.named.remove(&member) {
            Some(origin) => self.copies.insert(member, origin),
            None => self.copies.remove(&member),
        };
    }

    pub fn confirm(&mut self, members: &[u64]) {
        self.copies.retain(|member, _| !members.contains(member));
    }

    /// Forgets the other members that `is_member` denies.
    pub fn retain(&mut self, is_member: impl Fn(u64) -> bool) {
        self.copies.retain(|member, _| *member == self.own || is_member(*member));
        self.named.retain(|member, _| is_member(*member));
    }

    /// A snapshot from `sender` waits to be installed. Returns whether its origin is durable.
    pub fn on_staged(&mut self, sender: u64, wal: &mut GroupWal<'_>) -> bool {
        self.incoming = Some(self.of(sender));
        self.write(wal);
        wal.is_record_durable(self.record)
    }

    pub fn on_installed(&mut self) {
        self.copies.extend(self.incoming.take().map(|origin| (self.own, origin)));
    }

    /// This member has written a checkpoint, so it has dropped any snapshot that was staged.
    pub fn on_own_checkpoint(&mut self) {
        self.incoming = None;
    }

    /// Whether the WAL names an origin that no longer applies.
    #[inline]
    pub fn is_outdated(&self) -> bool {
        self.written.is_some() && self.written != self.incoming.or(self.own_copy())
    }

    pub fn write(&mut self, wal: &mut GroupWal<'_>) {
        let origin = self.incoming.or(self.own_copy());
        if std::mem::replace(&mut self.written, origin) != origin {
            self.record = wal.set_store_origin(origin);
        }
    }
}
