//! Counts the bytes of a backup as they arrive, and can verify the checksum at its end. The backup
//! itself is never held.

use net::etcd::backup::CHECKSUM_SIZE_BYTES;
use sha2::{Digest, Sha256};

use crate::client::error::CallError;

/// A backup that is being received.
pub(super) struct Download {
    size_bytes: i64,
    /// Covers all bytes before `tail`. `None` if the backup is not verified.
    checksum: Option<Sha256>,
    /// The last bytes, which are the checksum if no more follow.
    tail: Vec<u8>,
}

impl Download {
    pub fn new(is_verified: bool) -> Download {
        Download { size_bytes: 0, checksum: is_verified.then(Sha256::new), tail: Vec::new() }
    }

    pub fn add(&mut self, bytes: &[u8]) {
        self.size_bytes += bytes.len() as i64;
        let Some(checksum) = &mut self.checksum else { return };
        self.tail.extend_from_slice(bytes);
        let hashed = self.tail.len().saturating_sub(CHECKSUM_SIZE_BYTES);
        checksum.update(&self.tail[..hashed]);
        self.tail.drain(..hashed);
    }

    /// Returns the size of the whole backup.
    pub fn finish(self) -> Result<i64, CallError> {
        match self.checksum.is_none_or(|checksum| self.tail == checksum.finalize()[..]) {
            true => Ok(self.size_bytes),
            false => Err(CallError::Malformed("the backup does not match its checksum")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_intact_backup_passes_however_it_is_split() {
        let intact = [&[7; 100][..], &Sha256::digest([7; 100])].concat();
        let altered = [&[8], &intact[1..]].concat();
        for piece_size in [1, 31, 32, 33, 100, 132] {
            let receive = |backup: &[u8], is_verified| {
                let mut download = Download::new(is_verified);
                backup.chunks(piece_size).for_each(|piece| download.add(piece));
                download.finish().ok()
            };
            assert_eq!([receive(&intact, true), receive(&altered, false)], [Some(132); 2]);
            for bad in [&altered, &intact[..131], &[]] {
                assert_eq!(receive(bad, true), None);
            }
        }
    }
}
