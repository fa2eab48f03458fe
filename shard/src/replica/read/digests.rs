//! Has the driver compute the SHA-256 of each backup on another thread. On the core, it would take as
//! long as all the backup's other work.
//!
//! Invariants:
//! - A backup has at most one job in progress, so its pieces are hashed in order.
//! - The state of the hash travels with the job. The driver keeps nothing that would need closing.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use net::etcd::backup::CHECKSUM_SIZE_BYTES;

use super::backup::BACKUPS_MAX;
use crate::effect::{DigestJob, Effect, Effects};
use crate::input::Digested;

/// A backup makes no further piece while this many bytes are not hashed.
const UNHASHED_BYTES_MAX: usize = 1 << 20;
/// The most hashes, with those of cancelled backups whose last job has not ended.
const DIGESTS_MAX: usize = 4 * BACKUPS_MAX;

/// A backup's hold on its hash, by number.
#[derive(Debug)]
pub(super) struct DigestHandle(Arc<u64>);

/// The hashes of one replica's backups.
#[derive(Debug, Default)]
pub(crate) struct Digests {
    open: BTreeMap<u64, Digest>,
    last_number: u64,
}

#[derive(Debug)]
struct Digest {
    holder: Weak<u64>,
    /// The next job. It lacks the state while another is in progress.
    next: DigestJob,
    /// The size of the job in progress.
    running_bytes: Option<usize>,
    checksum: Option<[u8; CHECKSUM_SIZE_BYTES]>,
}

impl Digest {
    fn unhashed_bytes(&self) -> usize {
        self.running_bytes.unwrap_or(0) + self.next.pieces.iter().map(Bytes::len).sum::<usize>()
    }
}

impl Digests {
    /// Begins a hash. Its number exceeds those of an earlier replica, whose results may still arrive.
    pub(super) fn open(&mut self, now_us: u64) -> DigestHandle {
        self.last_number = now_us.max(self.last_number + 1);
        let number = Arc::new(self.last_number);
        let (holder, next) = (Arc::downgrade(&number), DigestJob::default());
        self.open.insert(*number, Digest { holder, next, running_bytes: None, checksum: None });
        DigestHandle(number)
    }

    /// Whether no further hash may begin.
    pub(super) fn is_full(&self) -> bool {
        DIGESTS_MAX <= self.open.len()
    }

    /// Adds the next bytes of the backup.
    pub(super) fn add(&mut self, handle: &DigestHandle, piece: Bytes, is_last: bool) {
        let next = &mut self.open.get_mut(&handle.0).expect("it is listed while it is held").next;
        next.pieces.push(piece);
        next.is_last = is_last;
    }

    /// Whether the backup must wait for its hash before it makes another piece.
    pub(super) fn is_behind(&self, handle: &DigestHandle) -> bool {
        UNHASHED_BYTES_MAX <= self.open[&handle.0].unhashed_bytes()
    }

    /// The checksum, once the last piece is hashed.
    pub(super) fn checksum(&self, handle: &DigestHandle) -> Option<[u8; CHECKSUM_SIZE_BYTES]> {
        self.open[&handle.0].checksum
    }

    /// The memory of the pieces that are not hashed yet.
    pub(super) fn size_bytes(&self) -> usize {
        self.open.values().map(Digest::unhashed_bytes).sum()
    }

    /// A job has ended. Its backup may be gone.
    pub(super) fn on_done(&mut self, number: u64, result: Digested) {
        let Some(digest) = self.open.get_mut(&number) else { return };
        digest.running_bytes = None;
        match result {
            Digested::Partly(state) => digest.next.state = Some(state),
            Digested::Wholly(checksum) => digest.checksum = Some(checksum),
        }
    }

    /// Starts the step's jobs, and forgets the hashes that have neither a backup nor a job.
    #[inline]
    pub fn run(&mut self, fx: &mut Effects) {
        if !self.open.is_empty() {
            self.review(fx);
        }
    }

    #[cold]
    #[inline(never)]
    fn review(&mut self, fx: &mut Effects) {
        self.open.retain(|_, it| 0 < it.holder.strong_count() || it.running_bytes.is_some());
        for (&number, digest) in &mut self.open {
            if digest.running_bytes.is_none() && !digest.next.pieces.is_empty() {
                digest.running_bytes = Some(digest.unhashed_bytes());
                fx.push(Effect::Digest { number, job: std::mem::take(&mut digest.next) });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_job_of_a_cancelled_backup_counts_until_it_ends() {
        let (mut digests, fx) = (Digests::default(), &mut Effects::default());
        while !digests.is_full() {
            let handle = digests.open(0);
            digests.add(&handle, Bytes::from_static(b"piece"), false);
            digests.run(fx);
            drop(handle);
            digests.run(fx);
            assert_eq!(digests.size_bytes() as u64, 5 * digests.last_number);
        }
        digests.on_done(1, Digested::Partly(Box::new(())));
        digests.run(fx);
        assert!(!digests.is_full());
    }
}
