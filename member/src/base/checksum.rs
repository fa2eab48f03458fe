//! The SHA-256 checksum that etcd appends to a backup. It covers the whole database file.
//! On a CPU without SHA instructions, AWS-LC is over twice as fast as portable code.
//!
//! Source: etcd's server/etcdserver/api/v3rpc/maintenance.go.

use std::fmt;

use aws_lc_rs::digest::{Context, SHA256};
use net::etcd::backup::CHECKSUM_SIZE_BYTES;

/// An incremental checksum computation.
#[derive(Clone)]
pub struct Checksum(Context);

impl Default for Checksum {
    fn default() -> Checksum {
        Checksum(Context::new(&SHA256))
    }
}

impl fmt::Debug for Checksum {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Checksum")
    }
}

impl Checksum {
    /// Adds the next bytes of the file.
    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// Returns the checksum of all bytes added.
    pub fn finish(self) -> [u8; CHECKSUM_SIZE_BYTES] {
        self.0.finish().as_ref().try_into().expect("SHA-256 has 32 bytes")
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
