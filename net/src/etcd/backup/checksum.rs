//! The SHA-256 checksum that etcd appends to a backup. It covers the whole database file.
//!
//! Source: etcd's server/etcdserver/api/v3rpc/maintenance.go.

use sha2::{Digest, Sha256};

/// Size of the checksum.
pub const CHECKSUM_SIZE_BYTES: usize = 32;

/// An incremental checksum computation.
#[derive(Clone, Debug, Default)]
pub struct Checksum(Sha256);

impl Checksum {
    /// Adds the next bytes of the file.
    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// Returns the checksum of all bytes added.
    pub fn finish(self) -> [u8; CHECKSUM_SIZE_BYTES] {
        self.0.finalize().into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The test vector of FIPS 180-4 for "abc".
    #[test]
    fn it_is_sha_256() {
        let mut checksum = Checksum::default();
        checksum.update(b"a");
        checksum.update(b"bc");
        let sum = checksum.finish();
        assert_eq!(sum[..4], [0xba, 0x78, 0x16, 0xbf]);
        assert_eq!(sum[28..], [0xf2, 0x00, 0x15, 0xad]);
    }
}
