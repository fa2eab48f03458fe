//! Checks that the B+trees on a simulated member's disk are well-formed.
//!
//! The check opens the newest checkpoint (the last complete version of the trees on disk), and has
//! the storage engine verify that:
//! - every page matches the checksum that its parent holds;
//! - keys are sorted;
//! - the totals stored for each subtree, such as its number of entries, are correct;
//! - each page is used exactly once, by a tree, a long value or the freelist.
//!
//! A wrong checksum is returned as a `Violation`. A structural error makes the engine panic
//! instead. The mark of a store that was made to diverge would be one, so the check removes it from
//! its copy of the pages.
//!
//! Source: docs/design/storage.md.

use engine::engine::Engine;
use engine::page::heap::HeapPages;
use engine::page::meta::{SlotState, choose_meta};

use super::history::Violation;
use crate::faults::mark;

const CHECK: &str = "trees";

/// Checks page files, skipping one that is identical to the last valid one.
#[derive(Clone, Debug, Default)]
pub struct Trees {
    /// The page file checked last.
    image: HeapPages,
    /// Whether `image` holds a valid checkpoint.
    is_valid: bool,
}

impl Trees {
    /// Checks the newest checkpoint of a page file. `read` copies the file over the previous image
    /// and returns whether anything changed.
    ///
    /// # Errors
    /// The checkpoint does not open, or a page does not match its parent's checksum.
    pub fn on_pages(
        &mut self,
        member: u64,
        read: impl FnOnce(&mut HeapPages) -> bool,
    ) -> Result<(), Violation> {
        let has_changed = read(&mut self.image);
        if has_changed || !self.is_valid {
            self.is_valid = false;
            self.is_valid = check(member, &self.image)?;
        }
        Ok(())
    }
}

/// Checks the newest checkpoint of a page file. Returns false if the file has no checkpoint.
///
/// # Errors
/// The checkpoint does not open, or a page does not match its parent's checksum.
pub fn check(member: u64, pages: &HeapPages) -> Result<bool, Violation> {
    let violation = |what: String| Violation::new(CHECK, format!("member {member}: {what}"));
    let [zero, one] = pages.meta_slots();
    let mut meta = match choose_meta(&zero, &one) {
        Ok(Some(meta)) => meta,
        Ok(None) => return Ok(false),
        // A power cut tore the very first meta page. The WAL still holds everything.
        Err(corrupt) if corrupt.slots.contains(&SlotState::NeverWritten) => return Ok(false),
        Err(corrupt) => return Err(violation(format!("no meta page is valid: {corrupt:?}"))),
    };
    let (interval, mut pages) = (meta.interval, Box::new(pages.clone()));
    mark::erase(&mut pages, &mut meta);
    let engine = Engine::open(pages, &meta)
        .map_err(|failure| violation(format!("interval {interval} does not open: {failure:?}")))?;
    engine
        .verify()
        .map_err(|corruption| violation(format!("interval {interval}: {corruption:?}")))?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    use api::PutRequest;
    use api::wire::Request;
    use engine::page::layout::{checksum_page, header_mut};
    use engine::page::map::{Checksum, PAGE_SIZE_BYTES, PageNumber};
    use engine::page::meta::Meta;

    use super::*;
    use crate::clients::binary::SimClient;
    use crate::member::{SimMember, Storage, config};

    fn written() -> HeapPages {
        stored().pages
    }

    fn stored() -> Storage {
        let mut member = SimMember::start(config(), Storage::default(), 1).expect("a fresh start");
        member.advance(5_000_000);
        let mut client = SimClient::connect(&mut member);
        for number in 0..2_000 {
            let key = format!("key-{number:05}");
            let put = PutRequest { key: key.as_bytes(), value: &[7; 200], ..PutRequest::default() };
            client.call(&mut member, &Request::Put(put)).expect("it is stored");
        }
        member.advance(2_000_000);
        member.kill()
    }

    fn newest_meta(pages: &HeapPages) -> Meta {
        let [zero, one] = pages.meta_slots();
        choose_meta(&zero, &one).expect("it is valid").expect("there is a checkpoint")
    }

    /// A store with valid checksums, after a change to the root of its system tree.
    fn altered(alter: impl FnOnce(&mut [u8]) -> Checksum) -> Storage {
        let mut storage = stored();
        let mut meta = newest_meta(&storage.pages);
        let tree = &mut meta.trees[mark::SYSTEM_TREE];
        tree.checksum = alter(storage.pages.page_mut(tree.root));
        storage.pages.page_mut(PageNumber(meta.slot())).copy_from_slice(&meta.encode());
        storage
    }

    #[test]
    fn a_marked_store_is_checked_like_any_other() {
        let storage = altered(mark::plant);
        assert_eq!(check(1, &storage.pages), Ok(true));
        // The leases split the marked page.
        let mut member = SimMember::start(config(), storage, 2).expect("a restart");
        member.advance(5_000_000);
        let mut client = SimClient::connect(&mut member);
        for id in 1..500 {
            let grant = Request::LeaseGrant { id, ttl_s: 1_000 };
            client.call(&mut member, &grant).expect("it is granted");
        }
        (0..60).for_each(|_| member.advance(100_000));
        let pages = member.kill().pages;
        let mut meta = newest_meta(&pages);
        let marked = meta.trees[mark::SYSTEM_TREE];
        mark::erase(&mut pages.clone(), &mut meta);
        assert!(1 < marked.height && marked.checksum != meta.trees[mark::SYSTEM_TREE].checksum);
        assert_eq!(check(1, &pages), Ok(true));
        for root in [meta.trees[0].root, marked.root] {
            let mut pages = pages.clone();
            pages.page_mut(root)[100] ^= 1;
            check(1, &pages).expect_err("a root is corrupt");
        }
    }

    #[test]
    #[should_panic(expected = "header.reserved")]
    fn other_reserved_bytes_are_a_structural_error() {
        let storage = altered(|page| {
            header_mut(page).reserved[0] = 1;
            checksum_page(page)
        });
        let _ = check(1, &storage.pages);
    }

    #[test]
    fn a_page_that_fails_its_checksum_is_a_violation() {
        assert_eq!(check(1, &HeapPages::new()), Ok(false));
        let pages = written();
        assert_eq!(check(1, &pages), Ok(true));
        let count = pages.bytes().len() / PAGE_SIZE_BYTES;
        let corrupt = (2..count).filter(|page| {
            let mut pages = pages.clone();
            pages.bytes_mut()[page * PAGE_SIZE_BYTES + 100] ^= 1;
            check(1, &pages).is_err()
        });
        // The other pages are free.
        assert!(10 < corrupt.count());
    }

    #[test]
    fn a_changed_image_is_checked_again() {
        let pages = written();
        let copy = |image: &mut HeapPages| {
            let has_changed = image.bytes() != pages.bytes();
            image.clone_from(&pages);
            has_changed
        };
        let mut trees = Trees::default();
        trees.on_pages(1, copy).expect("it is as it was written");
        assert!(trees.is_valid);
        trees.on_pages(2, copy).expect("the same bytes");
        let count = pages.bytes().len() / PAGE_SIZE_BYTES;
        let is_detected = |page: usize| {
            let breaks = |image: &mut HeapPages| {
                image.bytes_mut()[page * PAGE_SIZE_BYTES + 100] ^= 1;
                true
            };
            trees.clone().on_pages(2, breaks).is_err()
        };
        assert!(10 < (2..count).filter(|page| is_detected(*page)).count());
    }
}
