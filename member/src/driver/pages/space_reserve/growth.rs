//! Lets the reserve of a lone member begin small, and grow towards its usual size.
//!
//! Invariants:
//! - Neither opening nor growing makes the file shorter, unless it is beyond the usual size.
//! - Growth that can be refused leaves the disk twice as much free space as the reserve takes.

use std::io;
use std::path::Path;
use std::sync::atomic::Ordering::{Relaxed, Release};

use rustix::fs::{fstatvfs, statvfs};
use shard::lone_member::FREE_SHARE_MAX;

use super::{NAME, PIECE_SIZE_BYTES, SLACK_EIGHTHS, SpaceReserve, usual_size_bytes};

/// The reserve of an empty lone member. With its WAL's first two segments, the member takes 32 MiB.
pub const SMALL_SIZE_BYTES: u64 = 24 << 20;

impl SpaceReserve {
    /// Like [`SpaceReserve::open`], but keeps a small reserve at the size that it had. That is the larger of
    /// `grown_bytes` and the file's length, which is shorter after the disk was full.
    ///
    /// # Errors
    /// The file cannot be created.
    pub fn open_small(directory: &Path, grown_bytes: u64) -> io::Result<SpaceReserve> {
        let usual_bytes = usual_size_bytes(&statvfs(directory)?);
        let found_bytes = directory.join(NAME).metadata().map_or(0, |found| found.len());
        let size_bytes = found_bytes.max(grown_bytes).max(SMALL_SIZE_BYTES).min(usual_bytes);
        let reserve = SpaceReserve::open(directory, Some(size_bytes))?;
        Ok(if reserve.is_enabled() { SpaceReserve { usual_bytes, ..reserve } } else { reserve })
    }

    /// How much smaller than usual the reserve is when it is complete.
    pub fn missing_bytes(&self) -> u64 {
        self.usual_bytes - self.size_bytes()
    }

    /// Grows towards `wanted_bytes`, as far as the disk can spare the space.
    pub fn grow(&self, wanted_bytes: u64) {
        let old_bytes = self.size_bytes();
        if wanted_bytes.min(self.usual_bytes) <= old_bytes || self.is_depleted() {
            return;
        }
        let Ok(disk) = fstatvfs(&self.file) else { return };
        let spare_bytes = (old_bytes + disk.f_bavail * disk.f_frsize) / FREE_SHARE_MAX;
        let pieces = wanted_bytes.div_ceil(PIECE_SIZE_BYTES).min(spare_bytes / PIECE_SIZE_BYTES);
        self.grow_to((pieces * PIECE_SIZE_BYTES).min(self.usual_bytes));
    }

    /// Takes the usual size, if that leaves as much free space as a restore of the reserve does.
    ///
    /// # Errors
    /// The disk lacks this many bytes. Nothing has changed.
    pub fn grow_to_usual(&self) -> Result<(), u64> {
        if self.missing_bytes() == 0 {
            return Ok(());
        }
        self.reclaim_spills();
        let disk = fstatvfs(&self.file).map_err(|_| self.missing_bytes())?;
        let full_bytes = self.usual_bytes + self.extended_bytes.load(Relaxed);
        let slack_bytes = self.usual_bytes / 8 * SLACK_EIGHTHS + self.headroom_bytes(&disk);
        let needed_bytes = full_bytes + slack_bytes - *self.held();
        match needed_bytes.checked_sub(disk.f_bavail * disk.f_frsize) {
            Some(lacking_bytes @ 1..) => Err(lacking_bytes),
            _ if self.grow_to(self.usual_bytes) => Ok(()),
            _ => Err(needed_bytes),
        }
    }

    /// Takes the usual size. If the disk lacks the space, the reserve is depleted until it has it.
    pub fn insist_on_usual(&self) {
        if 0 < self.missing_bytes() && !self.grow_to(self.usual_bytes) {
            let _held = self.held();
            self.size_bytes.store(self.usual_bytes, Relaxed);
            self.is_depleted.store(true, Release);
        }
    }

    /// Returns whether the reserve has grown.
    fn grow_to(&self, size_bytes: u64) -> bool {
        let mut held_bytes = self.held();
        let full_bytes = size_bytes + self.extended_bytes.load(Relaxed);
        let has_grown =
            self.size_bytes() < size_bytes && self.extend(*held_bytes, full_bytes).is_ok();
        if has_grown {
            *held_bytes = full_bytes;
            self.size_bytes.store(size_bytes, Relaxed);
        }
        has_grown
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_reserve_grows_in_pieces_and_keeps_its_size_when_it_is_reopened() {
        let directory = tempfile::tempdir().unwrap();
        let length = || directory.path().join(NAME).metadata().unwrap().len();
        let reserve = SpaceReserve::open_small(directory.path(), 0).unwrap();
        assert_eq!(length(), SMALL_SIZE_BYTES);
        reserve.grow(40 << 20);
        reserve.grow(1);
        assert_eq!((length(), reserve.size_bytes()), (48 << 20, 48 << 20));

        let reserve = SpaceReserve::open_small(directory.path(), 0).unwrap();
        assert_eq!(length() + reserve.missing_bytes(), reserve.usual_bytes());
        assert_eq!(length(), 48 << 20);
        assert_eq!(reserve.grow_to_usual(), Ok(()));
        assert_eq!((length(), reserve.is_depleted()), (reserve.usual_bytes(), false));
    }
}
