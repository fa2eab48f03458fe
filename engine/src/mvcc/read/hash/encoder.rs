//! Digests one version as etcd stores it: its revision, and then its key-value in protobuf.

use super::digest::Digest;
use crate::limits::SCAN_UNIT_SIZE_BYTES;
use crate::mvcc::budget::WorkBudget;
use crate::mvcc::trees::Trees;
use crate::mvcc::version::{Position, Version};
use crate::page::map::PageError;

/// A buffer for all of a version but its value.
#[derive(Default)]
pub(super) struct Encoder(Vec<u8>);

impl Encoder {
    pub(super) fn put(
        &mut self,
        trees: &Trees,
        key: &[u8],
        version: &Version<'_>,
        budget: &mut WorkBudget,
    ) -> Result<Digest, PageError> {
        let content = version.content.expect("a digested put is live");
        let (crc, size_bytes, mut buffer) =
            (content.value.crc(), content.value.size_bytes(), Vec::new());
        let value = if crc.is_none() { trees.value(content.value, &mut buffer)? } else { &[] };
        budget.spend(1 + ((key.len() + value.len()) / SCAN_UNIT_SIZE_BYTES) as u32);
        self.begin(version.at);
        self.key(key);
        self.field(CREATE_REVISION, content.create as u64);
        self.field(MOD_REVISION, version.at.main as u64);
        self.field(VERSION, content.version as u64);
        self.field(VALUE, size_bytes as u64);
        let value_offset = self.0.len();
        self.field(LEASE, content.lease as u64);
        let (before, after) = self.0.split_at(value_offset);
        let Some(crc) = crc else { return Ok(Digest::of(&[before, value, after])) };
        Ok(Digest::of(&[before]).then(Digest::with_crc(crc, size_bytes)).then(Digest::of(&[after])))
    }

    pub(super) fn deletion(&mut self, key: &[u8], at: Position, budget: &mut WorkBudget) -> Digest {
        budget.spend(1 + (key.len() / SCAN_UNIT_SIZE_BYTES) as u32);
        self.begin(at);
        self.0.push(b't');
        self.key(key);
        Digest::of(&[&self.0])
    }

    fn begin(&mut self, at: Position) {
        self.0.clear();
        self.0.extend_from_slice(&at.main.to_be_bytes());
        self.0.push(b'_');
        self.0.extend_from_slice(&i64::from(at.sub).to_be_bytes());
    }

    fn key(&mut self, key: &[u8]) {
        self.field(KEY, key.len() as u64);
        self.0.extend_from_slice(key);
    }

    /// A tag with its number or length. Protobuf leaves it out when that is zero.
    #[inline]
    fn field(&mut self, tag: u8, mut number: u64) {
        if number != 0 {
            self.0.push(tag);
            while 0x80 <= number {
                self.0.push(number as u8 | 0x80);
                number >>= 7;
            }
            self.0.push(number as u8);
        }
    }
}

// The tags of `mvccpb.KeyValue`.
const KEY: u8 = 1 << 3 | 2;
const CREATE_REVISION: u8 = 2 << 3;
const MOD_REVISION: u8 = 3 << 3;
const VERSION: u8 = 4 << 3;
const VALUE: u8 = 5 << 3 | 2;
const LEASE: u8 = 6 << 3;
