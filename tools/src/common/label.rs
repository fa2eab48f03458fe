//! The *label* of a backup file, which says what store and what shard it comes from.
//!
//! The label lies in the unused end of the file's first page, and the checksum covers it. No reader of etcd's format
//! looks there, and etcd erases it with its first write. The command that writes the file adds it, so it does not
//! depend on the release of the member that sends the backup.
//!
//! Source: docs/format/backup.md.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use member::base::checksum::Checksum;
use net::etcd::backup::CHECKSUM_SIZE_BYTES;

use super::part_file::PartFile;

const OFFSET_BYTES: usize = 512;
const MAGIC: &[u8; 16] = b"corestone-label1";
const SIZE_BYTES: usize = MAGIC.len() + 12;

/// Where a backup file comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Label {
    pub shard: u16,
    /// The number of shards of its keyspace.
    pub shards: u16,
    /// The store's first history ID, which no restored store shares. 0 if it is not known.
    pub store: u64,
}

impl Label {
    pub(crate) fn of_shard(shard: u16, shards: u16) -> Label {
        Label { shard, shards, store: 0 }
    }

    /// The label of a regular file, if it can be read and has one.
    pub(crate) fn read(path: &Path) -> Option<Label> {
        let mut bytes = [0; SIZE_BYTES];
        File::open(path).ok()?.read_exact_at(&mut bytes, OFFSET_BYTES as u64).ok()?;
        let (shard, rest) = bytes.strip_prefix(MAGIC)?.split_first_chunk()?;
        let (shards, store) = rest.split_first_chunk()?;
        let (shard, shards) = (u16::from_le_bytes(*shard), u16::from_le_bytes(*shards));
        Some(Label { shard, shards, store: u64::from_le_bytes(*store.first_chunk()?) })
    }

    /// What a restore of the file at `path` alone must say.
    pub(crate) fn warning(self, path: &Path) -> Option<String> {
        let (Label { shard, shards, .. }, path) = (self, path.display());
        (1 < shards).then(|| format!("{path} holds only shard {shard} of a keyspace with {shards}"))
    }

    /// Whether it says nothing, and is therefore left out. A backup of etcd keeps its bytes.
    fn is_blank(self) -> bool {
        self == Label::of_shard(0, 1)
    }

    /// Puts the label into the start of a file, which must include the first page.
    pub(crate) fn write_into(self, start: &mut [u8]) {
        if !self.is_blank() {
            let (shard, shards) = (self.shard.to_le_bytes(), self.shards.to_le_bytes());
            let bytes = [&MAGIC[..], &shard, &shards, &self.store.to_le_bytes()].concat();
            start[OFFSET_BYTES..][..SIZE_BYTES].copy_from_slice(&bytes);
        }
    }
}

/// A [`PartFile`] that takes a whole backup with its checksum. It verifies that, and writes the backup with a label
/// and a new checksum.
#[derive(Debug)]
pub(crate) struct LabelledFile {
    file: PartFile,
    /// `None` once it is written.
    label: Option<Label>,
    received: Checksum,
    written: Checksum,
    /// What is not written yet. The last bytes may be the checksum.
    tail: Vec<u8>,
}

impl LabelledFile {
    pub(crate) fn create(destination: &Path, label: Label) -> io::Result<LabelledFile> {
        Ok(LabelledFile::over(PartFile::create(destination)?, label))
    }

    /// Fills an empty `file`.
    pub(crate) fn over(file: PartFile, label: Label) -> LabelledFile {
        let (received, written) = Default::default();
        LabelledFile { file, label: Some(label), received, written, tail: Vec::new() }
    }

    pub(crate) fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.tail.extend_from_slice(bytes);
        let size_bytes = self.tail.len().saturating_sub(CHECKSUM_SIZE_BYTES);
        if self.label.is_some() && size_bytes < OFFSET_BYTES + SIZE_BYTES {
            return Ok(());
        }
        let covered = &mut self.tail[..size_bytes];
        self.received.update(covered);
        self.label.take().into_iter().for_each(|label| label.write_into(covered));
        self.written.update(covered);
        self.file.write_all(covered)?;
        self.tail.drain(..size_bytes);
        Ok(())
    }

    /// Whether the bytes so far end with the checksum of all that are before it.
    pub(crate) fn is_intact(&self) -> bool {
        self.label.is_none() && self.tail == self.received.clone().finish()
    }

    /// Completes the file, and leaves it under its temporary name.
    pub(crate) fn finish(mut self) -> io::Result<PartFile> {
        if !self.is_intact() {
            return Err(io::Error::other("the backup fails its checksum"));
        }
        self.file.write_all(&self.written.finish())?;
        Ok(self.file)
    }

    /// Completes the file, and makes it durable under its final name.
    pub(crate) fn commit(self) -> io::Result<()> {
        self.finish()?.commit()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_checksum(bytes: &[u8]) -> Vec<u8> {
        let mut checksum = Checksum::default();
        checksum.update(bytes);
        [bytes, &checksum.finish()].concat()
    }

    #[test]
    fn pieces_of_any_size_give_the_same_file_and_a_wrong_checksum_gives_none() {
        let folder = tempfile::tempdir().unwrap();
        let (path, mut pages) = (folder.path().join("file"), vec![0; 4_096]);
        let (whole, label) = (with_checksum(&pages), Label { shard: 2, shards: 256, store: 77 });
        let save = |label, bytes: &[u8], piece_size_bytes| {
            let mut file = LabelledFile::create(&path, label).unwrap();
            bytes.chunks(piece_size_bytes).for_each(|piece| file.write_all(piece).unwrap());
            file.commit().ok().map(|()| (std::fs::read(&path).unwrap(), Label::read(&path)))
        };
        label.write_into(&mut pages);
        for size_bytes in [1, 31, 530, 5_000] {
            assert_eq!(save(label, &whole, size_bytes), Some((with_checksum(&pages), Some(label))));
        }
        assert_eq!(save(Label::of_shard(0, 1), &whole, 100), Some((whole.clone(), None)));
        for corrupt in [&whole[1..], &with_checksum(b""), b""] {
            assert_eq!(save(label, corrupt, 100), None);
        }
    }
}
