//! Reads the buckets of a bbolt backup file, which may come from etcd or from corestone and may be
//! corrupt.

use std::ops::ControlFlow;

use super::cursor::Cursor;
use super::page::{HEADER_SIZE_BYTES, Meta};

/// Random access to the bytes of a file.
pub trait Source {
    /// The error of a failed read.
    type Error;

    /// Fills `out` with the bytes at `offset_bytes`.
    ///
    /// # Errors
    /// The file is too short or cannot be read.
    fn read_exact_at(&self, offset_bytes: u64, out: &mut [u8]) -> Result<(), Self::Error>;
}

/// Why a backup file cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BackupError<E> {
    /// Reading from the source failed.
    #[error("{0}")]
    Source(E),
    /// Neither meta page is valid.
    #[error("not an etcd backup: the file has no valid meta page")]
    NoMeta,
    /// The page with this number is malformed or of the wrong kind.
    #[error("page {0} is corrupt")]
    CorruptPage(u64),
    /// The keys of this bucket are not in ascending order.
    #[error("bucket {0:?} is corrupt: its keys are out of order")]
    KeyOrder(String),
}

/// An open backup.
#[derive(Debug)]
pub struct Reader<S> {
    pub(super) source: S,
    pub(super) meta: Meta,
}

impl<S: Source> Reader<S> {
    /// Opens a file.
    ///
    /// # Errors
    /// The file is not a backup or cannot be read.
    pub fn open(source: S) -> Result<Reader<S>, BackupError<S::Error>> {
        let mut newest: Option<Meta> = None;
        // The second meta page starts at the page size, which only a meta page records, so try
        // every size.
        let offsets = PAGE_SIZES_BYTES.iter().map(|size| u64::from(*size));
        for offset in std::iter::once(0).chain(offsets) {
            let mut bytes = [0; META_END_BYTES];
            match source.read_exact_at(offset, &mut bytes) {
                Ok(()) => {}
                Err(error) if offset == 0 => return Err(BackupError::Source(error)),
                Err(_) => break,
            }
            let Some(meta) = Meta::decode(&bytes[HEADER_SIZE_BYTES..]) else { continue };
            let is_at_valid_offset = offset == 0 || offset == u64::from(meta.page_size_bytes);
            if is_at_valid_offset
                && PAGE_SIZES_BYTES.contains(&meta.page_size_bytes)
                && newest.is_none_or(|newest| newest.transaction < meta.transaction)
            {
                newest = Some(meta);
            }
        }
        let meta = newest.ok_or(BackupError::NoMeta)?;
        Ok(Reader { source, meta })
    }

    /// The file size that the meta page declares.
    pub fn size_bytes(&self) -> u64 {
        self.meta.pages.saturating_mul(u64::from(self.meta.page_size_bytes))
    }

    /// Whether [`Writer`](super::Writer) made the file and no bbolt transaction has changed it
    /// since. bbolt numbers its first transaction 2.
    pub fn is_written_in_one_pass(&self) -> bool {
        self.meta.transaction < 2
    }

    /// Returns the bucket names in ascending order.
    ///
    /// # Errors
    /// The file is corrupt or cannot be read.
    pub fn buckets(&self) -> Result<Vec<String>, BackupError<S::Error>> {
        let (mut names, mut cursor) = (Vec::new(), Cursor::of_buckets(self));
        while cursor.advance()? {
            names.extend(
                cursor.is_bucket().then(|| String::from_utf8_lossy(cursor.key()).into_owned()),
            );
        }
        Ok(names)
    }

    /// Calls `visit` with each key and value of a bucket in ascending order, until `visit` breaks.
    /// Returns whether the bucket exists.
    ///
    /// # Errors
    /// The file is corrupt or cannot be read.
    pub fn for_each(
        &self,
        bucket: &str,
        mut visit: impl FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    ) -> Result<bool, BackupError<S::Error>> {
        let Some(mut cursor) = self.cursor(bucket)? else { return Ok(false) };
        let mut buffer = Vec::new();
        while cursor.advance()? && visit(cursor.key(), cursor.value(&mut buffer)?).is_continue() {}
        Ok(true)
    }

    /// Returns a cursor before the first record of a bucket, if that exists.
    ///
    /// # Errors
    /// The file is corrupt or cannot be read.
    pub fn cursor(&self, bucket: &str) -> Result<Option<Cursor<'_, S>>, BackupError<S::Error>> {
        let mut buckets = Cursor::of_buckets(self);
        while buckets.advance()? {
            if buckets.is_bucket() && buckets.key() == bucket.as_bytes() {
                return buckets.enter(bucket).map(Some);
            }
        }
        Ok(None)
    }
}

/// The page sizes that are accepted.
const PAGE_SIZES_BYTES: [u32; 7] = [1 << 10, 1 << 11, 1 << 12, 1 << 13, 1 << 14, 1 << 15, 1 << 16];
/// Header and contents of a meta page.
const META_END_BYTES: usize = HEADER_SIZE_BYTES + 64;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::Writer;
    use super::super::page::{Header, Kind, PAGE_SIZE_BYTES};
    use super::*;

    impl Source for &[u8] {
        type Error = &'static str;

        fn read_exact_at(&self, offset_bytes: u64, out: &mut [u8]) -> Result<(), Self::Error> {
            let offset = usize::try_from(offset_bytes).map_err(|_| "far behind the end")?;
            let bytes = self.get(offset..).and_then(|rest| rest.get(..out.len()));
            out.copy_from_slice(bytes.ok_or("behind the end")?);
            Ok(())
        }
    }

    type Entries = Vec<(Vec<u8>, Vec<u8>)>;

    fn write(buckets: &[(&str, Entries)]) -> Vec<u8> {
        let mut plan = None;
        let mut out = Vec::new();
        for _ in 0..2 {
            out.clear();
            let mut writer = Writer::new(plan, &mut out);
            for (name, entries) in buckets {
                entries.iter().for_each(|(key, value)| writer.put(key, value, &mut out));
                writer.end_bucket(name, &mut out);
            }
            plan = Some(writer.finish(&mut out));
            assert_eq!(plan.unwrap().size_bytes(), out.len() as u64);
        }
        out
    }

    fn read(file: &[u8], bucket: &str) -> Result<Option<Entries>, BackupError<&'static str>> {
        let mut entries = Vec::new();
        let exists = Reader::open(file)?.for_each(bucket, |key, value| {
            entries.push((key.to_vec(), value.to_vec()));
            ControlFlow::Continue(())
        })?;
        Ok(exists.then_some(entries))
    }

    fn entries(count: u32, value_size_bytes: usize) -> Entries {
        let entry = |number: u32| (number.to_be_bytes().to_vec(), vec![7; value_size_bytes]);
        (0..count).map(entry).collect()
    }

    #[test]
    fn written_buckets_are_read_back() {
        let buckets = [
            ("empty", entries(0, 0)),
            ("one", entries(1, 3)),
            // Several levels of branches.
            ("many", entries(40_000, 20)),
            // Values longer than a page.
            ("large", entries(9, 100_000)),
        ];
        let file = write(&buckets);
        for (name, entries) in buckets {
            assert_eq!(read(&file, name), Ok(Some(entries)), "{name}");
        }
        assert_eq!(read(&file, "other"), Ok(None));
    }

    /// etcd merges a page that has become small with its sibling, and crashes if there is none.
    #[test]
    fn no_branch_has_one_child_whatever_the_number_of_leaves() {
        let long_keys = |count: u32| {
            let key = |number: u32| [vec![1; 1_500], number.to_be_bytes().to_vec()].concat();
            (0..count).map(|number| (key(number), vec![7; 1_000])).collect::<Entries>()
        };
        for leaves in (1..30).chain(195..215).chain(400..415) {
            // A value fills a leaf.
            let file = write(&[("one", entries(leaves, 3_000)), ("two", long_keys(leaves))]);
            assert_eq!(read(&file, "one").unwrap().unwrap().len(), leaves as usize);
            assert_eq!(read(&file, "two").unwrap().unwrap().len(), leaves as usize);
            for page in file.chunks_exact(PAGE_SIZE_BYTES) {
                let header = Header::decode(page);
                let is_branch = |header: &Header| header.flags == Kind::Branch as u16;
                let count = header.filter(is_branch).map(|header| header.count);
                assert!(count.is_none_or(|count| 1 < count), "{leaves} leaves");
            }
        }
    }

    #[test]
    fn one_valid_meta_page_is_enough() {
        let mut file = write(&[("one", entries(1, 3))]);
        for offset in [0, 4096] {
            file[offset + 40] ^= 1;
            let found = read(&file, "one");
            let wanted =
                if offset == 0 { Ok(Some(entries(1, 3))) } else { Err(BackupError::NoMeta) };
            assert_eq!(found, wanted);
        }
    }

    #[test]
    fn keys_out_of_order_are_refused() {
        for second in [&b"a"[..], b"b"] {
            let file = write(&[("one", vec![(b"b".to_vec(), vec![]), (second.to_vec(), vec![])])]);
            assert_eq!(read(&file, "one"), Err(BackupError::KeyOrder("one".to_owned())));
        }
    }

    #[test]
    fn a_cycle_of_pages_ends_whatever_size_the_meta_page_claims() {
        let mut file = write(&[("one", entries(2, 3_000))]);
        for slot in file.chunks_exact_mut(PAGE_SIZE_BYTES).take(2) {
            let meta =
                Meta { pages: u64::MAX, ..Meta::decode(&slot[HEADER_SIZE_BYTES..]).unwrap() };
            slot[HEADER_SIZE_BYTES..META_END_BYTES].copy_from_slice(&meta.encode());
        }
        // Pages 3 and 4 are the leaves. The first child of their branch becomes the branch itself.
        file[5 * PAGE_SIZE_BYTES + HEADER_SIZE_BYTES + 8] = 5;
        assert_eq!(read(&file, "one"), Err(BackupError::CorruptPage(5)));
    }

    proptest! {
        /// Corruption is reported or goes unnoticed. It never causes a panic or an endless loop.
        #[test]
        fn a_corrupt_file_never_panics_or_loops(at in 0_usize..60_000, byte: u8, cut in 0_usize..60_000) {
            let mut file = write(&[("many", entries(1_000, 20)), ("large", entries(2, 9_000))]);
            let at = at % file.len();
            file[at] = byte;
            for bucket in ["many", "large"] {
                let _ = read(&file, bucket);
                let _ = read(&file[..cut.min(file.len())], bucket);
            }
        }
    }
}
