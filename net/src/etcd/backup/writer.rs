//! Writes a bbolt file sequentially from sorted keys, without seeking.
//!
//! The meta pages come first in the file, but they refer to the root page, which comes last. The
//! caller therefore runs the writer twice. The first pass discards its output and only computes a
//! [`Plan`]: the root page's number and the file's size. The second pass writes the file.
//!
//! Trees are built bottom-up. A page is written as soon as it is full, so only one partial page per
//! level is in memory.
//!
//! Invariants:
//! - Pages are written in the order of their numbers.
//! - The keys of a bucket ascend.
//! - A branch page has at least two children, because etcd crashes when it merges a child that has
//!   no sibling.
//! - The second pass produces the same plan as the first.

use std::collections::BTreeMap;

use super::page::{
    BUCKET_SIZE_BYTES, ELEMENT_IS_BUCKET, ELEMENT_SIZE_BYTES, HEADER_SIZE_BYTES, Header, Kind,
    Meta, PAGE_SIZE_BYTES,
};

/// The root page and size of the file, as measured by the first pass.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    root: u64,
    pages: u64,
}

impl Plan {
    /// Size of the file.
    pub fn size_bytes(&self) -> u64 {
        self.pages * PAGE_SIZE_BYTES as u64
    }
}

/// A file that is being written.
#[derive(Debug)]
pub struct Writer {
    plan: Plan,
    next_page: u64,
    /// The leaf that is being filled.
    leaf: Elements,
    /// The children that have no parent yet: one row per level, leaves first.
    rows: Vec<Elements>,
    /// Finished buckets with their values.
    buckets: BTreeMap<Vec<u8>, Vec<u8>>,
}

/// The elements of a page that has not been written yet.
#[derive(Debug, Default)]
struct Elements {
    /// Per element, the key size and either the child's page number or the flags and value size.
    heads: Vec<(u32, u64)>,
    /// Keys, each with its value.
    bytes: Vec<u8>,
    /// The size of the values that were only measured, and are not in `bytes`.
    measured_bytes: usize,
}

impl Elements {
    fn size_bytes(&self) -> usize {
        HEADER_SIZE_BYTES
            + self.heads.len() * ELEMENT_SIZE_BYTES
            + self.bytes.len()
            + self.measured_bytes
    }

    fn has_space_for(&self, size_bytes: usize) -> bool {
        self.size_bytes() + ELEMENT_SIZE_BYTES + size_bytes <= PAGE_SIZE_BYTES
    }

    fn push_child(&mut self, key: &[u8], page: u64) {
        self.heads.push((key.len() as u32, page));
        self.bytes.extend_from_slice(key);
    }

    fn push_value(&mut self, flags: u32, key: &[u8], value: &[u8]) {
        let size = u32::try_from(value.len()).expect("values are bounded by the request limit");
        self.heads.push((key.len() as u32, u64::from(flags) << 32 | u64::from(size)));
        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(value);
    }

    /// Removes and returns the last child.
    fn pop_child(&mut self) -> (Vec<u8>, u64) {
        let (key_size, page) = self.heads.pop().expect("the list is not empty");
        let key = self.bytes.split_off(self.bytes.len() - key_size as usize);
        (key, page)
    }

    fn first_key(&self) -> &[u8] {
        &self.bytes[..self.heads.first().map_or(0, |(key_size, _)| *key_size as usize)]
    }
}

impl Writer {
    /// Starts a file in `out`. The first pass has no plan, and its output is not a valid file.
    pub fn new(plan: Option<Plan>, out: &mut Vec<u8>) -> Writer {
        let plan = plan.unwrap_or_default();
        for number in 0..2 {
            let meta = Meta {
                page_size_bytes: PAGE_SIZE_BYTES as u32,
                root: plan.root,
                freelist: FREELIST_PAGE,
                pages: plan.pages,
                transaction: number,
            };
            let begin = out.len();
            let header = Header { number, flags: Kind::Meta as u16, count: 0, overflow: 0 };
            out.extend_from_slice(&header.encode());
            out.extend_from_slice(&meta.encode());
            out.resize(begin + PAGE_SIZE_BYTES, 0);
        }
        let mut writer = Writer {
            plan,
            next_page: FREELIST_PAGE,
            leaf: Elements::default(),
            rows: Vec::new(),
            buckets: BTreeMap::new(),
        };
        // Every page is in use.
        writer.write_page(Kind::Freelist, &Elements::default(), out);
        writer
    }

    /// Adds an entry to the current bucket. Keys must ascend.
    pub fn put(&mut self, key: &[u8], value: &[u8], out: &mut Vec<u8>) {
        self.make_space(key, value.len(), out);
        self.leaf.push_value(0, key, value);
    }

    /// Like [`Writer::put`] in the first pass, which needs only the size of the value.
    pub fn measure(&mut self, key: &[u8], value_size_bytes: usize, out: &mut Vec<u8>) {
        assert!(self.plan == Plan::default());
        self.make_space(key, value_size_bytes, out);
        self.leaf.push_value(0, key, &[]);
        self.leaf.measured_bytes += value_size_bytes;
    }

    /// Finishes the current bucket, which may be empty, under `name`.
    pub fn end_bucket(&mut self, name: &str, out: &mut Vec<u8>) {
        let value = if self.leaf.heads.is_empty() && self.rows.is_empty() {
            // An empty bucket is stored inline in its value.
            let header = Header { number: 0, flags: Kind::Leaf as u16, count: 0, overflow: 0 };
            [[0; BUCKET_SIZE_BYTES], header.encode()].concat()
        } else {
            let root = self.end_tree(out);
            [root.to_le_bytes(), [0; 8]].concat()
        };
        let known = self.buckets.insert(name.as_bytes().to_vec(), value);
        assert!(known.is_none(), "a bucket is written once");
    }

    /// Finishes the file.
    pub fn finish(mut self, out: &mut Vec<u8>) -> Plan {
        assert!(self.leaf.heads.is_empty() && self.rows.is_empty(), "the last bucket is ended");
        for (name, value) in std::mem::take(&mut self.buckets) {
            self.leaf.push_value(ELEMENT_IS_BUCKET, &name, &value);
        }
        assert!(self.leaf.size_bytes() <= PAGE_SIZE_BYTES, "all bucket names fit in one page");
        let root = self.end_tree(out);
        let plan = Plan { root, pages: self.next_page };
        assert!(self.plan == Plan::default() || self.plan == plan, "both passes are equal");
        plan
    }

    fn make_space(&mut self, key: &[u8], value_size_bytes: usize, out: &mut Vec<u8>) {
        assert!(!key.is_empty());
        if !self.leaf.heads.is_empty() && !self.leaf.has_space_for(key.len() + value_size_bytes) {
            self.end_leaf(out);
        }
    }

    fn end_leaf(&mut self, out: &mut Vec<u8>) {
        let mut leaf = std::mem::take(&mut self.leaf);
        let page = self.write_page(Kind::Leaf, &leaf, out);
        self.add_child(0, leaf.first_key(), page, out);
        // The next leaf reuses the buffers, unless a long value has made them large.
        leaf.heads.clear();
        leaf.bytes.clear();
        leaf.bytes.shrink_to(2 * PAGE_SIZE_BYTES);
        self.leaf = Elements { measured_bytes: 0, ..leaf };
    }

    /// Adds a child to the row at `level`, first writing the row as a branch page if it is full.
    /// The full row's last child moves to the new row, so that no branch ends up with a single
    /// child.
    fn add_child(&mut self, level: usize, key: &[u8], page: u64, out: &mut Vec<u8>) {
        if self.rows.len() <= level {
            self.rows.push(Elements::default());
        }
        let row = &mut self.rows[level];
        if CHILDREN_MIN < row.heads.len() && !row.has_space_for(key.len()) {
            let (first_key, first_page) = row.pop_child();
            self.end_row(level, out);
            self.rows[level].push_child(&first_key, first_page);
        }
        self.rows[level].push_child(key, page);
    }

    fn end_row(&mut self, level: usize, out: &mut Vec<u8>) {
        let row = std::mem::take(&mut self.rows[level]);
        let page = self.write_page(Kind::Branch, &row, out);
        self.add_child(level + 1, row.first_key(), page, out);
    }

    /// Writes the remaining pages of a tree and returns its root.
    fn end_tree(&mut self, out: &mut Vec<u8>) -> u64 {
        self.end_leaf(out);
        let mut level = 0;
        while level + 1 < self.rows.len() || 1 < self.rows[level].heads.len() {
            self.end_row(level, out);
            level += 1;
        }
        let top = std::mem::take(&mut self.rows).pop().expect("a leaf was written");
        top.heads[0].1
    }

    fn write_page(&mut self, kind: Kind, elements: &Elements, out: &mut Vec<u8>) -> u64 {
        assert!(kind != Kind::Branch || CHILDREN_MIN <= elements.heads.len());
        let pages = elements.size_bytes().div_ceil(PAGE_SIZE_BYTES);
        let number = self.next_page;
        self.next_page += pages as u64;
        if 0 < elements.measured_bytes {
            return number;
        }
        let header = Header {
            number,
            flags: kind as u16,
            count: u16::try_from(elements.heads.len())
                .expect("a page holds fewer than 65,536 elements"),
            overflow: (pages - 1) as u32,
        };
        let begin = out.len();
        out.extend_from_slice(&header.encode());
        let mut position = elements.heads.len() * ELEMENT_SIZE_BYTES;
        for (key_size, rest) in &elements.heads {
            let offset = (position as u32).to_le_bytes();
            let key_size_bytes = key_size.to_le_bytes();
            position += *key_size as usize;
            if kind == Kind::Branch {
                out.extend_from_slice(&offset);
                out.extend_from_slice(&key_size_bytes);
                out.extend_from_slice(&rest.to_le_bytes());
            } else {
                let (flags, value_size) = ((rest >> 32) as u32, *rest as u32);
                out.extend_from_slice(&flags.to_le_bytes());
                out.extend_from_slice(&offset);
                out.extend_from_slice(&key_size_bytes);
                out.extend_from_slice(&value_size.to_le_bytes());
                position += value_size as usize;
            }
            // Offsets are relative to the element itself.
            position -= ELEMENT_SIZE_BYTES;
        }
        out.extend_from_slice(&elements.bytes);
        assert!(out.len() - begin == elements.size_bytes());
        out.resize(begin + pages * PAGE_SIZE_BYTES, 0);
        number
    }
}

const FREELIST_PAGE: u64 = 2;
/// Minimum number of children of a branch.
const CHILDREN_MIN: usize = 2;
