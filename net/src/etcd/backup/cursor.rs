//! Walks one tree of a bbolt file, a record at a time.
//!
//! Invariants:
//! - Every offset and size read from the file is checked against its page or the end of the file.
//! - A walk visits no page twice, so a cycle of pages ends in an error.
//! - A cursor holds no value that is larger than a page, so that hundreds can be open at once.

use std::collections::BTreeMap;
use std::ops::Range;

use super::page::{
    BUCKET_SIZE_BYTES, ELEMENT_IS_BUCKET, ELEMENT_SIZE_BYTES, HEADER_SIZE_BYTES, Header, Kind,
    u32_at, u64_at,
};
use super::reader::{BackupError, Reader, Source};

/// The first page after the meta pages.
const PAGE_FIRST: u64 = 2;
/// A page with more overflow than this is corrupt: no request is that large.
const OVERFLOW_SIZE_BYTES_MAX: u64 = 1 << 30;

/// A position among the records of a bucket.
#[derive(Debug)]
pub struct Cursor<'a, S> {
    reader: &'a Reader<S>,
    /// The bucket whose order is checked. `None` in the tree of buckets.
    bucket: Option<String>,
    /// The pages to visit, the next one last.
    stack: Vec<u64>,
    /// A bit for each page that was reached. The meta page's count of pages is no bound: it may be far
    /// larger than the file.
    seen: BTreeMap<u64, u128>,
    page: Page,
    /// The page's records that follow.
    slots: Range<u16>,
    /// `None` before the first record.
    key: Option<Vec<u8>>,
    /// Where the value is in the page.
    value: Range<usize>,
    is_bucket: bool,
}

/// A page, whose overflow pages stay in the file until they are needed.
#[derive(Debug, Default)]
struct Page {
    number: u64,
    offset_bytes: u64,
    start: Vec<u8>,
    size_bytes: usize,
}

impl<'a, S: Source> Cursor<'a, S> {
    /// A cursor over the file's buckets.
    pub(super) fn of_buckets(reader: &'a Reader<S>) -> Cursor<'a, S> {
        let (bucket, seen, page, slots, key, value, is_bucket) = Default::default();
        let stack = vec![reader.meta.root];
        Cursor { reader, bucket, stack, seen, page, slots, key, value, is_bucket }
    }

    /// A cursor over the bucket that this one is at.
    pub(super) fn enter(&self, name: &str) -> Result<Cursor<'a, S>, BackupError<S::Error>> {
        let mut inner = Cursor { bucket: Some(name.to_owned()), ..Cursor::of_buckets(self.reader) };
        let mut buffer = Vec::new();
        let value = self.value(&mut buffer)?;
        inner.stack.clear();
        match u64_at(value, 0).ok_or(self.corrupt())? {
            // A small bucket is stored inline in its value.
            0 => {
                let start = value.get(BUCKET_SIZE_BYTES..).ok_or(self.corrupt())?.to_vec();
                inner.slots = 0..Header::decode(&start).ok_or(self.corrupt())?.count;
                inner.page = Page { size_bytes: start.len(), start, ..self.page };
            }
            root => inner.stack.push(root),
        }
        Ok(inner)
    }

    /// Moves to the next record, and returns whether there is one.
    ///
    /// # Errors
    /// The file is corrupt or cannot be read.
    pub fn advance(&mut self) -> Result<bool, BackupError<S::Error>> {
        loop {
            if let Some(slot) = self.slots.next() {
                return self.read_record(slot).map(|()| true);
            }
            let Some(number) = self.stack.pop() else { return Ok(false) };
            self.mark(number);
            let header = self.read_page(number)?;
            if header.flags == Kind::Leaf as u16 {
                self.slots = 0..header.count;
            } else if header.flags == Kind::Branch as u16 {
                for slot in (0..header.count).rev() {
                    let child = u64_at(self.bytes(element(slot), &mut Vec::new())?, 8);
                    let child = child.filter(|child| self.mark(*child)).ok_or(self.corrupt())?;
                    self.stack.push(child);
                }
            } else {
                return Err(self.corrupt());
            }
        }
    }

    /// The record's key.
    pub fn key(&self) -> &[u8] {
        self.key.as_deref().unwrap_or_default()
    }

    /// The record's value, which may be read into `buffer`.
    ///
    /// # Errors
    /// The file is corrupt or cannot be read.
    pub fn value<'b>(&'b self, buffer: &'b mut Vec<u8>) -> Result<&'b [u8], BackupError<S::Error>> {
        self.bytes(self.value.clone(), buffer)
    }

    pub(super) fn is_bucket(&self) -> bool {
        self.is_bucket
    }

    /// Returns whether the page is reached for the first time.
    fn mark(&mut self, number: u64) -> bool {
        let (word, bit) = (self.seen.entry(number / 128).or_default(), 1 << (number % 128));
        std::mem::replace(word, *word | bit) & bit == 0
    }

    fn read_record(&mut self, slot: u16) -> Result<(), BackupError<S::Error>> {
        let (mut buffer, previous) = (Vec::new(), self.key.take());
        let fields = self.bytes(element(slot), &mut buffer)?;
        let [flags, offset, key_size, value_size] =
            [0, 4, 8, 12].map(|at| u32_at(fields, at).expect("an element has four fields"));
        let key_at = element(slot).start + offset as usize;
        let value_at = key_at + key_size as usize;
        let key = self.bytes(key_at..value_at, &mut buffer)?;
        if let Some(bucket) = self.bucket.as_ref().filter(|_| Some(key) <= previous.as_deref()) {
            return Err(BackupError::KeyOrder(bucket.clone()));
        }
        let mut kept = previous.unwrap_or_default();
        key.clone_into(&mut kept);
        (self.key, self.value) = (Some(kept), value_at..value_at + value_size as usize);
        self.is_bucket = flags & ELEMENT_IS_BUCKET != 0;
        Ok(())
    }

    fn read_page(&mut self, number: u64) -> Result<Header, BackupError<S::Error>> {
        let Reader { source, meta } = self.reader;
        let page_size = u64::from(meta.page_size_bytes);
        let corrupt = || BackupError::CorruptPage(number);
        if number < PAGE_FIRST || meta.pages <= number {
            return Err(corrupt());
        }
        let offset_bytes = number.checked_mul(page_size).ok_or_else(corrupt)?;
        let mut start = std::mem::take(&mut self.page.start);
        start.resize(page_size as usize, 0);
        source.read_exact_at(offset_bytes, &mut start).map_err(BackupError::Source)?;
        let header = Header::decode(&start).ok_or_else(corrupt)?;
        let more = u64::from(header.overflow);
        if header.number != number
            || meta.pages - number <= more
            || OVERFLOW_SIZE_BYTES_MAX < more * page_size
        {
            return Err(corrupt());
        }
        let size_bytes = (1 + more) * page_size;
        if 0 < more {
            // Nothing is allocated for pages that the file does not have.
            let last = offset_bytes.checked_add(size_bytes - 1).ok_or_else(corrupt)?;
            source.read_exact_at(last, &mut [0]).map_err(BackupError::Source)?;
        }
        self.page = Page { number, offset_bytes, start, size_bytes: size_bytes as usize };
        Ok(header)
    }

    /// Some bytes of the page, which may be read into `buffer`.
    fn bytes<'b>(
        &'b self,
        range: Range<usize>,
        buffer: &'b mut Vec<u8>,
    ) -> Result<&'b [u8], BackupError<S::Error>> {
        if let Some(bytes) = self.page.start.get(range.clone()) {
            return Ok(bytes);
        }
        if self.page.size_bytes < range.end {
            return Err(self.corrupt());
        }
        buffer.resize(range.len(), 0);
        let offset_bytes = self.page.offset_bytes + range.start as u64;
        self.reader.source.read_exact_at(offset_bytes, buffer).map_err(BackupError::Source)?;
        Ok(buffer)
    }

    fn corrupt(&self) -> BackupError<S::Error> {
        BackupError::CorruptPage(self.page.number)
    }
}

/// Where a page describes one of its records or children.
fn element(slot: u16) -> Range<usize> {
    let start = HEADER_SIZE_BYTES + usize::from(slot) * ELEMENT_SIZE_BYTES;
    start..start + ELEMENT_SIZE_BYTES
}
