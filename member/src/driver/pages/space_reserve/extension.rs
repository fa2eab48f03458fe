//! Extends the space reserve for the unwritten pages of one store's long intervals.
//!
//! Invariant: an extension grows only if the disk then still has plenty of space, also for those pages.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use rustix::fs::fstatvfs;

use super::{PIECE_SIZE_BYTES, SpaceReserve};

/// Besides the extension itself, the page file grows by up to this many times its size.
const GROWTH_FACTOR: u64 = 2;

/// One store's part of the reserve. Dropping it frees the space.
#[derive(Debug)]
pub struct ReserveExtension {
    reserve: Option<Arc<SpaceReserve>>,
    size_bytes: u64,
}

impl ReserveExtension {
    /// An extension of size zero.
    pub fn new(reserve: Option<Arc<SpaceReserve>>) -> ReserveExtension {
        ReserveExtension { reserve: reserve.filter(|reserve| reserve.is_enabled()), size_bytes: 0 }
    }

    /// Returns the new size, or the old one if the disk lacks the space. Without a reserve, every size is
    /// granted.
    pub fn resize(&mut self, size_bytes: u64) -> u64 {
        let [old, new] =
            [self.size_bytes, size_bytes].map(|it| it.next_multiple_of(PIECE_SIZE_BYTES));
        if old == new || self.reserve.as_ref().is_none_or(|it| it.replace_extension(old, new)) {
            self.size_bytes = size_bytes;
        }
        self.size_bytes
    }
}

impl Drop for ReserveExtension {
    fn drop(&mut self) {
        self.resize(0);
    }
}

impl SpaceReserve {
    fn replace_extension(&self, old_bytes: u64, new_bytes: u64) -> bool {
        let mut held_bytes = self.held();
        let extended_bytes = self.extended_bytes.load(Relaxed) - old_bytes + new_bytes;
        let full_bytes = self.size_bytes() + extended_bytes;
        if old_bytes < new_bytes {
            let needed_bytes =
                self.plenty_bytes() + new_bytes - old_bytes + GROWTH_FACTOR * new_bytes;
            let has_space =
                fstatvfs(&self.file).is_ok_and(|it| needed_bytes <= it.f_bavail * it.f_frsize);
            if self.is_depleted() || !has_space || self.extend(*held_bytes, full_bytes).is_err() {
                return false;
            }
            *held_bytes = full_bytes;
        } else if full_bytes < *held_bytes {
            if self.file.set_len(full_bytes).is_err() {
                return false;
            }
            *held_bytes = full_bytes;
        }
        self.extended_bytes.store(extended_bytes, Relaxed);
        true
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    #[test]
    fn extensions_add_up_are_released_in_pieces_and_end_with_their_stores() {
        let directory = tempfile::tempdir().unwrap();
        let reserve =
            Arc::new(SpaceReserve::open(directory.path(), Some(PIECE_SIZE_BYTES)).unwrap());
        let pieces = || reserve.file.metadata().unwrap().len() / PIECE_SIZE_BYTES;
        let [mut first, mut second] =
            [(); 2].map(|()| ReserveExtension::new(Some(reserve.clone())));
        assert_eq!(
            (first.resize(2 * PIECE_SIZE_BYTES), second.resize(1)),
            (2 * PIECE_SIZE_BYTES, 1)
        );
        assert_eq!(second.resize(1 << 60), 1, "no disk is this large");
        assert_eq!(pieces(), 4);

        let mut attempts = [Err(io::ErrorKind::StorageFull.into()), Ok(())].into_iter();
        reserve.retry_if_full(|| attempts.next().unwrap()).unwrap();
        assert_eq!((pieces(), reserve.is_depleted()), (3, true));
        assert_eq!(second.resize(2 * PIECE_SIZE_BYTES), 1, "the reserve is depleted");
        drop(first);
        assert_eq!(pieces(), 2);
        reserve.restore().unwrap();
        assert_eq!((pieces(), reserve.is_depleted()), (2, false));
        assert_eq!((second.resize(0), pieces()), (0, 1));
    }
}
