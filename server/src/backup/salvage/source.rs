//! Opens a stopped member's files and finds the checkpoints in them. A checkpoint is the store as
//! written to disk at one log index.
//!
//! This is the input side of `snapshot salvage`, the command that makes a backup from files that
//! may be corrupt.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use engine::page::map::PAGE_SIZE_BYTES;
use engine::page::meta::Meta;
use engine::snapshot::manifest::Manifest;
use engine::wal::record::Install;
use rustix::fs::{FlockOperation, flock};

use super::report::Report;
use super::{SalvageArguments, SnapshotError};
use crate::data_directory::{IDENTITY_NAME, LOCK_NAME, read_identity};
use crate::inspect::{KeyspacePaths, PageReader, Slot};
use crate::wal_base;

/// One keyspace of a stopped member.
#[derive(Debug)]
pub(super) struct Source {
    pub paths: KeyspacePaths,
    /// Prevents the member from starting during the salvage.
    _lock: Option<File>,
}

/// The valid checkpoints of a page file.
#[derive(Debug)]
pub(super) struct Checkpoints {
    /// `None` if there is no page file.
    reader: Option<PageReader>,
    metas: Vec<Meta>,
}

impl Source {
    /// Opens the keyspace. Refuses a running member, and a WAL directory that belongs to another
    /// member.
    pub(super) fn open(arguments: &SalvageArguments) -> Result<Source, SnapshotError> {
        let (data, wal) = (&arguments.data_dir, arguments.wal_dir.as_deref());
        let paths = KeyspacePaths::open(data, wal, &arguments.keyspace)
            .map_err(|error| SnapshotError::Usage(error.to_string()))?;
        let lock = share_lock(data)?;
        // A corrupt identity file must not prevent the salvage.
        if let (Some(wal), Ok(Some(identity))) = (wal, read_identity(&data.join(IDENTITY_NAME)))
            && std::fs::read(wal.join(wal_base::OWNER_NAME)).is_ok()
            && !wal_base::is_owned_by(wal, identity.birth_id)
        {
            let (wal, data) = (wal.display(), data.display());
            let reason =
                format!("the WAL in {wal} belongs to another member, not the one in {data}");
            return Err(SnapshotError::Usage(reason));
        }
        Ok(Source { paths, _lock: lock })
    }

    /// Reads the meta pages. `install` identifies a snapshot from the leader that the member had
    /// not finished copying into its page file; it counts as a further checkpoint.
    pub(super) fn checkpoints(
        &self,
        install: Option<Install>,
        report: &mut Report,
    ) -> Result<Checkpoints, SnapshotError> {
        let path = self.paths.page_file();
        let reader = PageReader::open(path);
        let mut reader = reader.map_err(|error| SnapshotError::Usage(error.to_string()))?;
        let mut metas = Vec::new();
        for (number, slot) in reader.iter().flat_map(PageReader::slots).enumerate() {
            match slot {
                Slot::Valid(meta) => metas.push(*meta),
                Slot::Corrupt => report.note(format!("meta page {number} is corrupt")),
                Slot::Unreadable => report.note(format!("meta page {number} cannot be read")),
                Slot::NeverWritten => {}
            }
        }
        if let Some(reader) = &mut reader
            && let Some((staging, meta)) =
                install.and_then(|install| open_staging_file(path, install))
        {
            reader.add_staging_file(staging);
            metas.push(meta);
        }
        metas.sort_by_key(|meta| std::cmp::Reverse((meta.applied_index, meta.interval)));
        Ok(Checkpoints { reader, metas })
    }
}

impl Checkpoints {
    pub(super) fn newest_first(&self) -> impl Iterator<Item = (&PageReader, &Meta)> {
        self.reader.iter().flat_map(|reader| self.metas.iter().map(move |meta| (reader, meta)))
    }
}

/// Takes the data directory's lock in shared mode, without writing. If there is no lock file, no
/// member is running.
fn share_lock(data: &Path) -> Result<Option<File>, SnapshotError> {
    let path = data.join(LOCK_NAME);
    let failed = |error: io::Error| SnapshotError::File(path.clone(), error.to_string());
    let lock = match File::open(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened.map_err(failed)?,
    };
    match flock(&lock, FlockOperation::NonBlockingLockShared) {
        Ok(()) => Ok(Some(lock)),
        Err(rustix::io::Errno::WOULDBLOCK) => Err(SnapshotError::Usage(format!(
            "a member is running in {}; stop it first, or use `corestone ctl snapshot save`",
            data.display()
        ))),
        Err(error) => Err(failed(error.into())),
    }
}

/// Opens the staging file of `page_file` and reads its checkpoint, if it is the one that `install`
/// identifies.
fn open_staging_file(page_file: &Path, install: Install) -> Option<(File, Meta)> {
    let mut path = page_file.as_os_str().to_owned();
    path.push(".side");
    let staging = File::open(path).ok()?;
    let mut read = |first: u64, bytes: &mut [u8]| {
        let offset = first.checked_mul(PAGE_SIZE_BYTES as u64);
        offset.is_some_and(|offset| staging.read_exact_at(bytes, offset).is_ok())
    };
    let meta = Manifest::decode(install, &mut read)?.meta();
    Some((staging, meta))
}

#[cfg(test)]
mod tests {
    use api::{Command, ProposalId, PutRequest, VersionLayout};
    use engine::engine::Engine;
    use engine::mvcc::budget::WorkBudget;
    use engine::page::heap::HeapPages;
    use engine::wal::record::EntryId;

    use super::*;
    use crate::inspect::CopiedPages;

    #[test]
    fn a_snapshot_that_was_being_installed_is_read_from_both_files() {
        let mut leader = Engine::create(HeapPages::new(), 1);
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
        create(IDENTITY_NAME);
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

        let arguments = SalvageArguments {
            data_dir: data.path().to_path_buf(),
            file: "unused".into(),
            wal_dir: None,
            keyspace: "default".to_owned(),
        };
        let source = Source::open(&arguments).unwrap();
        let read = |install| source.checkpoints(install, &mut Report::default()).unwrap();
        assert_eq!(read(None).newest_first().count(), 0, "the WAL has to name the snapshot");
        let checkpoints = read(Some(directory.install()));
        let (reader, meta) = checkpoints.newest_first().next().unwrap();
        let engine = Engine::open(CopiedPages::new(reader, meta), meta).unwrap();
        assert_eq!(engine.get(b"k", 0).unwrap().unwrap().unwrap().value, put.value);
    }
}
