//! Finds the checkpoints in a stopped member's page file. A checkpoint is the store as
//! written to disk at one log index.
//!
//! This is the input side of `snapshot salvage`, the command that makes a backup from files that
//! may be corrupt.

use std::path::Path;

use engine::page::meta::Meta;
use engine::wal::record::Install;
use member::files::reading::page_reader::{PageReader, Slot};

use super::SnapshotError;
use super::report::Report;

/// The valid checkpoints of a page file.
#[derive(Debug)]
pub(super) struct Checkpoints {
    /// `None` if there is no page file.
    reader: Option<PageReader>,
    metas: Vec<Meta>,
}

impl Checkpoints {
    /// Reads the meta pages. `install` identifies a snapshot from the leader that the member had
    /// not finished copying into its page file; it counts as a further checkpoint.
    pub(super) fn read(
        path: &Path,
        install: Option<Install>,
        report: &mut Report,
    ) -> Result<Checkpoints, SnapshotError> {
        let mut reader = PageReader::open(path)?;
        let mut metas = Vec::new();
        for (number, slot) in reader.iter().flat_map(PageReader::slots).enumerate() {
            match slot {
                Slot::Valid(meta) => metas.push(*meta),
                Slot::Corrupt => report.note(format!("meta page {number} is corrupt")),
                Slot::Unreadable => report.note(format!("meta page {number} cannot be read")),
                Slot::NeverWritten => {}
            }
        }
        if let (Some(reader), Some(install)) = (&mut reader, install) {
            metas.extend(reader.add_staging_file(path, install));
        }
        metas.sort_by_key(|meta| std::cmp::Reverse((meta.applied_index, meta.interval)));
        Ok(Checkpoints { reader, metas })
    }

    pub(super) fn newest_first(&self) -> impl Iterator<Item = (&PageReader, &Meta)> {
        self.reader.iter().flat_map(|reader| self.metas.iter().map(move |meta| (reader, meta)))
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::os::unix::fs::FileExt;

    use api::{Command, ProposalId, PutRequest, VersionLayout};
    use engine::engine::Engine;
    use engine::mvcc::budget::WorkBudget;
    use engine::page::heap::HeapPages;
    use engine::page::map::PAGE_SIZE_BYTES;
    use engine::snapshot::manifest::Manifest;
    use engine::wal::record::EntryId;
    use member::files::reading::page_reader::CopiedPages;

    use super::*;

    #[test]
    fn a_snapshot_that_was_being_installed_is_read_from_both_files() {
        let mut leader = Engine::create(Box::new(HeapPages::new()), 1);
        let genesis = Command::Genesis {
            page_size_bytes: PAGE_SIZE_BYTES as u32,
            value_inline_bytes_max: 1_024,
            interval_pages_max: 100,
            interval_bytes_max: 1 << 20,
            range_tombstone_keys_min: 0,
            version_layout: VersionLayout::NEWEST,
        };
        let put = PutRequest { key: b"k", value: &[7; 5_000], ..PutRequest::default() };
        for (index, command) in [(1, genesis), (2, Command::Put(put))] {
            let mut entry = Vec::new();
            engine::command::encode(&command, ProposalId::default(), &mut entry);
            leader.apply(index, 1, &entry, &mut WorkBudget::unlimited(), None).unwrap();
        }
        let plan = leader.end_interval();

        let data = tempfile::tempdir().unwrap();
        let create = |name: &str| File::create(data.path().join(name)).unwrap();
        let (pages, staging) = (create("default.pages"), create("default.pages.side"));
        let write = |file: &File, first: u64, bytes: &[u8]| {
            file.write_all_at(bytes, first * PAGE_SIZE_BYTES as u64).unwrap();
        };
        // The member already had the value's pages, so the staging file has only the others.
        let mut runs = Vec::new();
        for page in &plan.writes {
            let is_received = page.bytes.len() == PAGE_SIZE_BYTES;
            write(if is_received { &staging } else { &pages }, page.first.0, &page.bytes);
            runs.extend(is_received.then_some((page.first.0, 1)));
        }
        let last = EntryId { index: 2, term: 1 };
        let directory = Manifest { last, meta_page: plan.meta.to_vec(), runs };
        directory.encode().iter().for_each(|(first, bytes)| write(&staging, *first, bytes));

        let path = data.path().join("default.pages");
        let read = |install| Checkpoints::read(&path, install, &mut Report::default()).unwrap();
        assert_eq!(read(None).newest_first().count(), 0, "the WAL has to name the snapshot");
        let checkpoints = read(Some(directory.install()));
        let (reader, meta) = checkpoints.newest_first().next().unwrap();
        let engine = Engine::open(Box::new(CopiedPages::new(reader, meta)), meta).unwrap();
        assert_eq!(
            engine.get(b"k", 0, &mut Vec::new()).unwrap().unwrap().unwrap().value,
            put.value
        );
    }
}
