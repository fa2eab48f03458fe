//! The simulated data directory of one member: a WAL for each core that has needed one, and for each
//! Raft group a B+tree page file and the staging file that receives a snapshot.
//!
//! The `wal_files` module models a WAL's directory, and the `sectors` module the contents of files.

use std::collections::BTreeMap;

use engine::page::checkpoint::PageWrite;
use engine::page::heap::HeapPages;
use engine::page::map::{PAGE_SIZE_BYTES, PageNumber};
use engine::page::meta::{Meta, choose_meta};
use engine::snapshot::manifest::Manifest;
use engine::wal::record::Install;
use engine::wal::recovered::{Recovered, RecoveredGroup};
use engine::wal::recovery::recover;
use shard::settle::{CachedFile, LastStop, settle};

use super::group::Group;
use super::sectors::{SectorFile, Survival, Unreadable};
use super::wal_files::WalFiles;
use crate::random::Random;

/// A member's files, which outlive its processes.
#[derive(Clone, Debug)]
pub struct DiskImage {
    /// The WALs, by the number of their core. There is at least one.
    pub wals: Vec<WalFiles>,
    /// The files of each group. The default group always has some.
    pub stores: BTreeMap<Group, StoreFiles>,
    /// What the lock file records.
    pub last_stop: LastStop,
}

impl Default for DiskImage {
    fn default() -> DiskImage {
        let stores = BTreeMap::from([(Group::Default, StoreFiles::default())]);
        DiskImage { wals: vec![WalFiles::default()], stores, last_stop: LastStop::Unknown }
    }
}

impl DiskImage {
    /// Gives an empty WAL to each of the first `cores` cores that has none.
    pub fn add_wals(&mut self, cores: usize) {
        self.wals.resize_with(self.wals.len().max(cores), WalFiles::default);
    }

    /// The files of a group that has some.
    pub fn store_mut(&mut self, group: Group) -> &mut StoreFiles {
        self.stores.get_mut(&group).expect("the group has files")
    }

    /// The meta page of a group's newest valid checkpoint, if there is one.
    pub fn newest_meta(&self, group: Group) -> Option<Meta> {
        self.stores.get(&group)?.newest_meta()
    }

    /// A random one of the groups that have files.
    pub fn pick_group(&self, random: &mut Random) -> Group {
        let at = if self.stores.len() == 1 { 0 } else { random.slot(self.stores.len()) };
        *self.stores.keys().nth(at).expect("it was counted")
    }

    /// The contents of the WALs that can be read.
    pub fn recover_wals(&self) -> Vec<Recovered> {
        self.wals.iter().filter_map(|wal| recover(wal).ok()).collect()
    }

    /// Settles all files, as a starting process does before it reads any of them.
    pub fn settle(&mut self) {
        let stop = std::mem::take(&mut self.last_stop);
        self.wals.iter_mut().for_each(WalFiles::sync_names);
        for segment in self.wals.iter_mut().flat_map(WalFiles::files_mut) {
            let Ok(_) = settle(segment, LastStop::Unknown);
        }
        for file in self.stores.values_mut().flat_map(StoreFiles::files_mut) {
            let Ok(_) = settle(file, stop);
        }
    }

    /// Drops the failed writes from the WALs' cache, as a program does that has read them.
    pub fn drop_cached_wals(&mut self) {
        self.wals.iter_mut().flat_map(WalFiles::files_mut).for_each(CachedFile::drop_cache);
    }

    /// Cuts the power. `survival` decides which unsynced sectors remain.
    pub fn lose_power(&mut self, survival: Survival, random: &mut Random) {
        self.wals.iter_mut().for_each(|wal| wal.lose_power(survival, random));
        self.stores.values_mut().for_each(|store| store.lose_power(survival, random));
    }
}

/// The log of each group in `wals`. Of a group that was being moved, the newest complete copy
/// counts. An incomplete one has a vote for no possible member.
pub fn logs_of(wals: Vec<Recovered>) -> BTreeMap<Group, RecoveredGroup> {
    let mut logs: Vec<_> = wals.into_iter().flat_map(|wal| wal.groups).collect();
    logs.retain(|(_, log)| log.state.hard_state.vote != u64::MAX);
    logs.sort_by_key(|(_, log)| log.run);
    let mut newest = BTreeMap::new();
    newest.extend(logs.into_iter().map(|(id, log)| (Group::of(id), log)));
    newest
}

/// The page file and the staging file of one group.
#[derive(Clone, Debug, Default)]
pub struct StoreFiles {
    pages: SectorFile,
    staging: Option<SectorFile>,
}

impl StoreFiles {
    /// The page file.
    pub fn pages_mut(&mut self) -> &mut SectorFile {
        &mut self.pages
    }

    /// Writes pages through the page cache.
    pub fn write_pages(&mut self, first: u64, bytes: &[u8]) {
        self.pages.write(first * PAGE_SIZE_BYTES as u64, bytes);
    }

    /// The page file as a process maps it.
    pub fn map_pages(&self) -> HeapPages {
        let mut pages = HeapPages::new();
        self.map_pages_to(&mut pages);
        for page in self.pages.unreadable_blocks() {
            pages.make_unreadable(PageNumber(page));
        }
        pages
    }

    /// Overwrites `pages` with the page file, and returns whether that changed them. Unreadable
    /// sectors become zeros.
    pub fn map_pages_to(&self, pages: &mut HeapPages) -> bool {
        // A short write may have left part of a page at the end.
        let count = self.pages.size_bytes() as usize / PAGE_SIZE_BYTES;
        let mut has_changed = pages.bytes().len() != count * PAGE_SIZE_BYTES;
        pages.set_length(count);
        for page in 0..count {
            if !self.pages.is_block(page as u64, &pages.bytes().as_chunks().0[page]) {
                self.pages.copy_block(page as u64, pages.page_mut(PageNumber(page as u64)));
                has_changed = true;
            }
        }
        has_changed
    }

    /// The two meta pages as a start reads them; `None` is one that cannot be read.
    pub fn meta_slots(&self) -> [Option<Vec<u8>>; 2] {
        [0, 1].map(|slot| {
            let mut page = vec![0; PAGE_SIZE_BYTES];
            let read = self.pages.read(slot * PAGE_SIZE_BYTES as u64, &mut page);
            read.is_ok().then_some(page)
        })
    }

    /// The meta page of the newest valid checkpoint, if there is one.
    pub fn newest_meta(&self) -> Option<Meta> {
        let [first, second] =
            self.meta_slots().map(|page| page.unwrap_or_else(|| vec![0; PAGE_SIZE_BYTES]));
        choose_meta(&first, &second).ok().flatten()
    }

    /// The staging file, created on first use.
    pub fn staging_mut(&mut self) -> &mut SectorFile {
        self.staging.get_or_insert_with(SectorFile::default)
    }

    /// Whether there is a staging file.
    pub fn has_staging(&self) -> bool {
        self.staging.is_some()
    }

    /// Deletes the staging file.
    pub fn discard_staging(&mut self) {
        self.staging = None;
    }

    /// The staging file, if there is one.
    pub fn maybe_staging_mut(&mut self) -> Option<&mut SectorFile> {
        self.staging.as_mut()
    }

    /// Copies runs of pages from the staging file into the page file, without syncing.
    ///
    /// # Errors
    /// A run is unreadable. The runs before it were copied.
    pub fn install(&mut self, runs: &[(u64, u64)]) -> Result<Vec<PageWrite>, Unreadable> {
        let staging = self.staging.as_ref().expect("what is installed was received");
        let mut writes = Vec::new();
        for (first, count) in runs {
            let mut bytes = vec![0; *count as usize * PAGE_SIZE_BYTES];
            staging.read(first * PAGE_SIZE_BYTES as u64, &mut bytes)?;
            self.pages.write(first * PAGE_SIZE_BYTES as u64, &bytes);
            writes.push(PageWrite { first: PageNumber(*first), bytes: bytes.into() });
        }
        Ok(writes)
    }

    /// Does what the server does before it opens a store: repeats the snapshot install that a crash
    /// interrupted, and deletes any other staging file.
    pub fn finish_install(&mut self, install: Option<Install>) {
        let Some(staging) = &self.staging else { return };
        let Some(install) = install else { return self.discard_staging() };
        let mut read = |first: u64, bytes: &mut [u8]| {
            staging.read(first * PAGE_SIZE_BYTES as u64, bytes).is_ok()
        };
        let Some(manifest) = Manifest::decode(install, &mut read) else { return };
        if self.install(&manifest.runs).is_err() {
            // The shard will find at start-up that the snapshot is lost.
            return;
        }
        let offset = manifest.meta().slot() * PAGE_SIZE_BYTES as u64;
        self.pages.write(offset, &manifest.meta_page);
        self.pages.sync();
        self.discard_staging();
    }

    fn files_mut(&mut self) -> impl Iterator<Item = &mut SectorFile> {
        std::iter::once(&mut self.pages).chain(&mut self.staging)
    }

    fn lose_power(&mut self, survival: Survival, random: &mut Random) {
        self.files_mut().for_each(|file| file.lose_power(survival, random));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_follows_the_page_file_and_reports_changes() {
        let mut disk = StoreFiles::default();
        let mut image = HeapPages::new();
        assert!(!disk.map_pages_to(&mut image), "both are empty");
        disk.write_pages(0, &[1; 3 * PAGE_SIZE_BYTES]);
        for (what, is_other) in [("longer", true), ("the same", false)] {
            assert_eq!(disk.map_pages_to(&mut image), is_other, "{what}");
            assert!(image.bytes() == [1; 3 * PAGE_SIZE_BYTES], "{what}");
        }
        disk.pages_mut().flip_bit(PAGE_SIZE_BYTES as u64 + 5, 0);
        assert!(disk.map_pages_to(&mut image) && !disk.map_pages_to(&mut image));
        assert_eq!(image.bytes()[PAGE_SIZE_BYTES + 5], 0);
        disk.pages_mut().break_block(2);
        assert!(disk.map_pages_to(&mut image), "what cannot be read is zeros");
        assert!(image.bytes()[2 * PAGE_SIZE_BYTES..].iter().all(|byte| *byte == 0));
        *disk.pages_mut() = SectorFile::default();
        assert!(disk.map_pages_to(&mut image) && image.bytes().is_empty(), "shorter");
    }

    #[test]
    fn pages_are_installed_from_the_staging_file() {
        let mut disk = StoreFiles::default();
        disk.write_pages(0, &[1; 3 * PAGE_SIZE_BYTES]);
        disk.staging_mut().write(PAGE_SIZE_BYTES as u64, &[2; PAGE_SIZE_BYTES]);
        let writes = disk.install(&[(1, 1)]).expect("it can be read");
        assert_eq!(writes.len(), 1);
        let bytes = disk.map_pages().bytes().to_vec();
        let page = |number: usize| bytes[number * PAGE_SIZE_BYTES];
        assert_eq!((page(0), page(1), page(2)), (1, 2, 1));
    }
}
