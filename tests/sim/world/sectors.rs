//! A file on a simulated disk, which tracks for each sector whether it is durable and readable.
//!
//! A process crash keeps everything that was written. A power cut keeps every synced sector, and
//! leaves each unsynced one entirely old or entirely new. Faults can also flip a bit, make a sector
//! unreadable, or drop a write that is then reported as synced.
//!
//! A write that has failed may stay readable until the cache is dropped or the power is cut. No sync
//! makes it durable.
//!
//! Invariants:
//! - When a sector is overwritten, its last durable contents are kept until it is synced.
//! - Sector buffers are reused, so writes and syncs do not allocate in the steady state.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;

use shard::settle::CachedFile;

use crate::random::Random;

/// The unit that a disk writes atomically.
pub const SECTOR_SIZE_BYTES: usize = 512;
/// The unit of the table that locates sectors: the size of a file-system block and of a page.
const BLOCK_SIZE_BYTES: usize = 4096;
const SECTORS_PER_BLOCK: usize = BLOCK_SIZE_BYTES / SECTOR_SIZE_BYTES;

type Sector = [u8; SECTOR_SIZE_BYTES];
const ZERO_SECTOR: Sector = [0; SECTOR_SIZE_BYTES];
/// The slot shared by all zero-filled sectors, which make up frame padding and most of a new file.
const ZEROS: u32 = 0;

/// The error for a read of a bad sector, or past the end of the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unreadable;

/// Which unsynced sectors survive a power cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Survival {
    /// No sector survives: the disk's cache was lost.
    Nothing,
    /// Every sector survives: the cache had just been flushed.
    Everything,
    /// Each sector survives independently.
    Each {
        /// The chance of survival, in thousandths.
        permille: u64,
    },
    /// The sectors before a random one survive.
    Prefix,
    /// The sectors from a random one on survive.
    Suffix,
}

/// The slots that hold the sectors of one block.
#[derive(Clone, Copy, Debug)]
struct Block {
    slots: [u32; SECTORS_PER_BLOCK],
    /// One more than the block's index in `before`; 0 if the whole block is durable.
    before: u32,
}

/// The durable versions of the unsynced sectors of one block.
#[derive(Clone, Copy, Debug)]
struct Before {
    number: u64,
    slots: [u32; SECTORS_PER_BLOCK],
    written: [bool; SECTORS_PER_BLOCK],
}

/// A simulated file.
#[derive(Clone, Debug)]
pub struct SectorFile {
    size_bytes: u64,
    /// The blocks, up to the last one ever written.
    blocks: Vec<Block>,
    /// The contents of all sectors, by slot. Slot 0 is all zeros.
    ///
    /// Every other slot is referenced exactly once: by `blocks`, `before` or `free`.
    sectors: Vec<Sector>,
    /// The unused slots of `sectors`.
    free: Vec<u32>,
    /// The blocks with unsynced sectors, in the order in which they were first written.
    before: Vec<Before>,
    unreadable: BTreeSet<u64>,
    /// The sectors of failed writes, by number. They are only in the cache, and hide those of `blocks`.
    failed: BTreeMap<u64, Sector>,
}

impl CachedFile for SectorFile {
    type Error = Infallible;

    fn sync(&mut self) -> Result<(), Infallible> {
        SectorFile::sync(self);
        Ok(())
    }

    fn drop_cache(&mut self) {
        self.failed.clear();
    }
}

impl Default for SectorFile {
    fn default() -> SectorFile {
        SectorFile {
            size_bytes: 0,
            blocks: Vec::new(),
            sectors: vec![ZERO_SECTOR],
            free: Vec::new(),
            before: Vec::new(),
            unreadable: BTreeSet::new(),
            failed: BTreeMap::new(),
        }
    }
}

impl SectorFile {
    /// A durable, zero-filled file.
    pub fn zeros(size_bytes: u64) -> SectorFile {
        SectorFile { size_bytes, ..SectorFile::default() }
    }

    /// Like `zeros`, but reuses the memory of a deleted file.
    pub fn renewed(mut self, size_bytes: u64) -> SectorFile {
        self.size_bytes = size_bytes;
        self.blocks.clear();
        self.sectors.truncate(1);
        self.free.clear();
        self.before.clear();
        self.unreadable.clear();
        self.failed.clear();
        assert!(self.sectors == [ZERO_SECTOR], "the zero sector is never written");
        self
    }

    /// The file's length.
    pub fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    /// Writes whole sectors without syncing them. The file grows as needed.
    pub fn write(&mut self, offset_bytes: u64, bytes: &[u8]) {
        assert!(offset_bytes.is_multiple_of(SECTOR_SIZE_BYTES as u64));
        assert!(bytes.len().is_multiple_of(SECTOR_SIZE_BYTES));
        let mut rest = bytes;
        let mut at = offset_bytes;
        while !rest.is_empty() {
            let start = (at % BLOCK_SIZE_BYTES as u64) as usize;
            let (piece, behind) = rest.split_at(rest.len().min(BLOCK_SIZE_BYTES - start));
            self.write_block(at / BLOCK_SIZE_BYTES as u64, start, piece);
            at += piece.len() as u64;
            rest = behind;
        }
        if !self.unreadable.is_empty() || !self.failed.is_empty() {
            let sectors = offset_bytes / SECTOR_SIZE_BYTES as u64..at / SECTOR_SIZE_BYTES as u64;
            self.unreadable.retain(|number| !sectors.contains(number));
            self.failed.retain(|number, _| !sectors.contains(number));
        }
        self.size_bytes = self.size_bytes.max(offset_bytes + bytes.len() as u64);
    }

    /// Leaves whole sectors in the cache, as a write that has failed does.
    pub fn cache_failed_write(&mut self, offset_bytes: u64, bytes: &[u8]) {
        let numbers = offset_bytes / SECTOR_SIZE_BYTES as u64..;
        self.failed.extend(numbers.zip(bytes.as_chunks().0.iter().copied()));
    }

    /// Fails a sync: only the unsynced sectors that survive reach the disk, but all stay readable.
    pub fn fail_sync(&mut self, survival: Survival, random: &mut Random) {
        let mut failed = self.failed.clone();
        for Before { number, written, .. } in &self.before {
            let sectors = (number * SECTORS_PER_BLOCK as u64..).zip(written).filter(|it| *it.1);
            failed.extend(sectors.map(|(it, _)| (it, *self.sector(it * SECTOR_SIZE_BYTES as u64))));
        }
        self.lose_power(survival, random);
        self.failed = failed;
    }

    /// Writes sectors of one block.
    fn write_block(&mut self, number: u64, start: usize, piece: &[u8]) {
        let place = self.block_of(number);
        if self.blocks[place].before == 0 {
            let none = [false; SECTORS_PER_BLOCK];
            self.before.push(Before { number, slots: [ZEROS; SECTORS_PER_BLOCK], written: none });
            self.blocks[place].before = self.before.len() as u32;
        }
        let kept = self.blocks[place].before as usize - 1;
        for (slot, bytes) in piece.chunks_exact(SECTOR_SIZE_BYTES).enumerate() {
            let sector = start / SECTOR_SIZE_BYTES + slot;
            let old = self.blocks[place].slots[sector];
            let before = &mut self.before[kept];
            if std::mem::replace(&mut before.written[sector], true) {
                self.release(old);
            } else {
                before.slots[sector] = old;
            }
            self.blocks[place].slots[sector] = self.keep(bytes);
        }
    }

    /// The index of a block in `blocks`, which grows to include it.
    fn block_of(&mut self, number: u64) -> usize {
        let place = number as usize;
        if self.blocks.len() <= place {
            let zeros = Block { slots: [ZEROS; SECTORS_PER_BLOCK], before: 0 };
            self.blocks.resize(place + 1, zeros);
        }
        place
    }

    /// Stores one sector and returns its slot.
    fn keep(&mut self, bytes: &[u8]) -> u32 {
        if *bytes == ZERO_SECTOR {
            return ZEROS;
        }
        if let Some(slot) = self.free.pop() {
            assert!(slot != ZEROS, "the zero sector is never freed");
            self.sectors[slot as usize].copy_from_slice(bytes);
            return slot;
        }
        let sectors = bytes.as_chunks().0;
        assert!(sectors.len() == 1, "a slot is of one sector");
        self.sectors.extend_from_slice(sectors);
        self.sectors.len() as u32 - 1
    }

    fn release(&mut self, slot: u32) {
        if slot != ZEROS {
            self.free.push(slot);
        }
    }

    /// Makes everything written durable.
    pub fn sync(&mut self) {
        while let Some(before) = self.before.pop() {
            self.blocks[before.number as usize].before = 0;
            before.slots.iter().for_each(|slot| self.release(*slot));
        }
    }

    /// The number of unsynced sectors.
    pub fn unsynced(&self) -> usize {
        let written = self.before.iter().flat_map(|before| before.written);
        written.filter(|is_written| *is_written).count()
    }

    /// Cuts the power. Whatever survives is durable afterwards.
    pub fn lose_power(&mut self, survival: Survival, random: &mut Random) {
        self.failed.clear();
        let edge = random.slot(self.unsynced().max(1));
        let mut slot = 0;
        self.before.sort_by_key(|before| before.number);
        for before in std::mem::take(&mut self.before) {
            let place = before.number as usize;
            self.blocks[place].before = 0;
            for sector in (0..SECTORS_PER_BLOCK).filter(|sector| before.written[*sector]) {
                let survives = match survival {
                    Survival::Nothing => false,
                    Survival::Everything => true,
                    Survival::Each { permille } => random.chance(permille),
                    Survival::Prefix => slot < edge,
                    Survival::Suffix => edge <= slot,
                };
                slot += 1;
                let old = before.slots[sector];
                if survives {
                    self.release(old);
                } else {
                    let new = std::mem::replace(&mut self.blocks[place].slots[sector], old);
                    self.release(new);
                }
            }
        }
    }

    /// Reads a range of bytes.
    ///
    /// # Errors
    /// The range is past the end of the file, or includes an unreadable sector.
    pub fn read(&self, offset_bytes: u64, bytes: &mut [u8]) -> Result<(), Unreadable> {
        let end = offset_bytes.checked_add(bytes.len() as u64).ok_or(Unreadable)?;
        if self.size_bytes < end {
            return Err(Unreadable);
        }
        let sectors =
            offset_bytes / SECTOR_SIZE_BYTES as u64..end.div_ceil(SECTOR_SIZE_BYTES as u64);
        if self.unreadable.range(sectors).next().is_some() {
            return Err(Unreadable);
        }
        let mut at = offset_bytes;
        let mut rest = bytes;
        while !rest.is_empty() {
            let within = at as usize % SECTOR_SIZE_BYTES;
            let size = rest.len().min(SECTOR_SIZE_BYTES - within);
            let (piece, behind) = rest.split_at_mut(size);
            let failed = self.failed.get(&(at / SECTOR_SIZE_BYTES as u64));
            piece.copy_from_slice(&failed.unwrap_or(self.sector(at))[within..within + size]);
            at += size as u64;
            rest = behind;
        }
        Ok(())
    }

    /// The sector that a byte is in, without any failed write to it.
    fn sector(&self, offset_bytes: u64) -> &Sector {
        let number = offset_bytes as usize / SECTOR_SIZE_BYTES;
        let block = self.blocks.get(number / SECTORS_PER_BLOCK);
        let slot = block.map_or(ZEROS, |block| block.slots[number % SECTORS_PER_BLOCK]);
        &self.sectors[slot as usize]
    }

    /// The file up to its last block that was written, with zeros for unreadable sectors.
    pub fn written_bytes(&self) -> Vec<u8> {
        let sectors = (0..self.blocks.len() as u64).flat_map(|number| self.sectors_of(number));
        sectors.copied().collect::<Vec<_>>().into_flattened()
    }

    /// Whether a block equals `bytes`. Unreadable sectors count as zeros.
    pub fn is_block(&self, number: u64, bytes: &[u8; BLOCK_SIZE_BYTES]) -> bool {
        bytes.as_chunks().0.iter().zip(self.sectors_of(number)).all(|(one, other)| one == other)
    }

    /// Copies a block into `bytes`, with zeros for unreadable sectors.
    pub fn copy_block(&self, number: u64, bytes: &mut [u8; BLOCK_SIZE_BYTES]) {
        for (to, from) in bytes.as_chunks_mut().0.iter_mut().zip(self.sectors_of(number)) {
            *to = *from;
        }
    }

    /// The sectors of a block, zeros for those that are unreadable.
    fn sectors_of(&self, number: u64) -> impl Iterator<Item = &Sector> {
        let block = self.blocks.get(number as usize);
        let slots = block.map_or([ZEROS; SECTORS_PER_BLOCK], |block| block.slots);
        let is_lost =
            |sector: u64| !self.unreadable.is_empty() && self.unreadable.contains(&sector);
        let numbers = number * SECTORS_PER_BLOCK as u64..;
        numbers.zip(slots).map(move |(sector, slot)| {
            let slot = if is_lost(sector) { ZEROS } else { slot };
            self.failed.get(&sector).unwrap_or(&self.sectors[slot as usize])
        })
    }

    /// A latent error: the sector cannot be read until it is written again.
    pub fn break_sector(&mut self, number: u64) {
        assert!(number * (SECTOR_SIZE_BYTES as u64) < self.size_bytes);
        self.unreadable.insert(number);
    }

    /// A latent error in a whole file-system block, the unit in which the page cache reads.
    pub fn break_block(&mut self, number: u64) {
        let first = number * SECTORS_PER_BLOCK as u64;
        (first..first + SECTORS_PER_BLOCK as u64).for_each(|sector| self.break_sector(sector));
    }

    /// The blocks that have an unreadable sector, in ascending order.
    pub fn unreadable_blocks(&self) -> Vec<u64> {
        let mut blocks: Vec<u64> =
            self.unreadable.iter().map(|sector| sector / SECTORS_PER_BLOCK as u64).collect();
        blocks.dedup();
        blocks
    }

    /// Flips one bit, durably.
    pub fn flip_bit(&mut self, offset_bytes: u64, bit: u32) {
        assert!(offset_bytes < self.size_bytes);
        let place = self.block_of(offset_bytes / BLOCK_SIZE_BYTES as u64);
        let mut bytes = *self.sector(offset_bytes);
        bytes[offset_bytes as usize % SECTOR_SIZE_BYTES] ^= 1 << (bit % 8);
        let sector = offset_bytes as usize / SECTOR_SIZE_BYTES % SECTORS_PER_BLOCK;
        let new = self.keep(&bytes);
        let old = std::mem::replace(&mut self.blocks[place].slots[sector], new);
        self.release(old);
    }

    /// Reverts the unsynced sectors in a range, as if the disk had dropped the write.
    pub fn lose_write(&mut self, offset_bytes: u64, size_bytes: usize) {
        let first = offset_bytes as usize / SECTOR_SIZE_BYTES;
        for number in first..first + size_bytes / SECTOR_SIZE_BYTES {
            let (place, sector) = (number / SECTORS_PER_BLOCK, number % SECTORS_PER_BLOCK);
            let Some(block) = self.blocks.get_mut(place).filter(|block| block.before != 0) else {
                continue;
            };
            let before = &mut self.before[block.before as usize - 1];
            if std::mem::take(&mut before.written[sector]) {
                let old = std::mem::replace(&mut before.slots[sector], ZEROS);
                let new = std::mem::replace(&mut block.slots[sector], old);
                self.release(new);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written() -> SectorFile {
        let mut file = SectorFile::zeros(8192);
        file.write(0, &[1; 2048]);
        file.sync();
        file.write(1024, &[2; 4096]);
        file
    }

    fn at(file: &SectorFile, offset_bytes: u64) -> u8 {
        let mut byte = [0];
        file.read(offset_bytes, &mut byte).expect("readable");
        byte[0]
    }

    #[test]
    fn writes_are_readable_and_synced_writes_survive() {
        let mut file = written();
        assert_eq!((at(&file, 0), at(&file, 1024), at(&file, 5119), at(&file, 5120)), (1, 2, 2, 0));
        assert_eq!(file.unsynced(), 8);
        file.lose_power(Survival::Nothing, &mut Random::new(1));
        assert_eq!((at(&file, 0), at(&file, 1024), at(&file, 2048)), (1, 1, 0));
        assert_eq!(file.unsynced(), 0);
        let mut file = written();
        file.sync();
        file.lose_power(Survival::Nothing, &mut Random::new(1));
        assert_eq!(at(&file, 1024), 2);
        let mut file = written();
        file.lose_power(Survival::Everything, &mut Random::new(1));
        assert_eq!(at(&file, 1024), 2);
    }

    #[test]
    fn a_failed_write_is_readable_until_the_cache_is_dropped_or_the_power_is_cut() {
        let cut_power =
            |it: &mut SectorFile| it.lose_power(Survival::Everything, &mut Random::new(1));
        for forget in [SectorFile::drop_cache, cut_power] {
            let mut file = written();
            file.fail_sync(Survival::Nothing, &mut Random::new(1));
            file.cache_failed_write(0, &[3; 1024]);
            file.write(512, &[4; 512]);
            file.sync();
            assert_eq!((at(&file, 0), at(&file, 512), at(&file, 1024)), (3, 4, 2));
            forget(&mut file);
            assert_eq!((at(&file, 0), at(&file, 512), at(&file, 1024)), (1, 4, 1));
        }
    }

    #[test]
    fn a_power_cut_never_tears_a_sector() {
        for seed in 0..50 {
            let mut random = Random::new(seed);
            for survival in [Survival::Each { permille: 500 }, Survival::Prefix, Survival::Suffix] {
                let mut file = written();
                file.lose_power(survival, &mut random);
                for number in 0..2 {
                    let mut block = [9; BLOCK_SIZE_BYTES];
                    file.copy_block(number, &mut block);
                    for sector in block.chunks(SECTOR_SIZE_BYTES) {
                        assert!(sector.iter().all(|byte| *byte == sector[0]), "torn in a sector");
                    }
                }
            }
        }
    }

    #[test]
    fn sectors_of_an_old_version_are_used_again() {
        let mut file = SectorFile::zeros(1 << 20);
        for round in 1..=100 {
            file.write(8192, &[round; 4096]);
            file.write(8192 + 512, &[round + 100; 512]);
            file.sync();
        }
        assert_eq!((at(&file, 8192), at(&file, 8192 + 512), at(&file, 12_288)), (100, 200, 0));
        // Eight current sectors, eight old versions kept for a power cut, and the zero sector.
        assert_eq!(file.sectors.len(), 17);
        file.write(8192, &[0; 4096]);
        file.sync();
        assert_eq!(file.free.len(), 16);
        assert_eq!(at(&file, 8192), 0);
        file.write(0, &[1; 1024]);
        file.break_sector(9);
        let mut file = file.renewed(8192);
        assert!((0..2).all(|number| file.is_block(number, &[0; BLOCK_SIZE_BYTES])));
        assert_eq!((at(&file, 9 * 512), file.unsynced()), (0, 0));
        file.write(512, &[2; 512]);
        assert_eq!((at(&file, 511), at(&file, 512), at(&file, 1024)), (0, 2, 0));
    }

    #[test]
    fn bad_sectors_are_unreadable_until_written() {
        let mut file = written();
        file.break_sector(2);
        assert_eq!(file.read(1000, &mut [0; 100]), Err(Unreadable));
        assert_eq!(at(&file, 1023), 1);
        file.write(1024, &[3; 512]);
        assert_eq!(at(&file, 1024), 3);
        assert_eq!(file.read(8000, &mut [0; 512]), Err(Unreadable), "outside");
    }

    #[test]
    fn bits_flip_and_writes_get_lost() {
        let mut file = written();
        file.flip_bit(5, 1);
        assert_eq!(at(&file, 5), 3);
        file.lose_write(1024, 512);
        file.sync();
        assert_eq!((at(&file, 1024), at(&file, 1536)), (1, 2));
    }
}
