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
//! instead.
//!
//! Source: docs/design/storage.md.

use engine::engine::Engine;
use engine::page::heap::HeapPages;
use engine::page::meta::{SlotState, choose_meta};

use super::history::Violation;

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
    let meta = match choose_meta(&zero, &one) {
        Ok(Some(meta)) => meta,
        Ok(None) => return Ok(false),
        // A power cut tore the very first meta page. The WAL still holds everything.
        Err(corrupt) if corrupt.slots.contains(&SlotState::NeverWritten) => return Ok(false),
        Err(corrupt) => return Err(violation(format!("no meta page is valid: {corrupt:?}"))),
    };
    let interval = meta.interval;
    let engine = Engine::open(Box::new(pages.clone()), &meta)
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
    use engine::page::map::PAGE_SIZE_BYTES;

    use super::*;
    use crate::clients::binary::SimClient;
    use crate::member::{SimMember, Storage, config};

    fn written() -> HeapPages {
        let mut member = SimMember::start(config(), Storage::default(), 1).expect("a fresh start");
        member.advance(5_000_000);
        let mut client = SimClient::connect(&mut member);
        for number in 0..2_000 {
            let key = format!("key-{number:05}");
            let put = PutRequest { key: key.as_bytes(), value: &[7; 200], ..PutRequest::default() };
            client.call(&mut member, &Request::Put(put)).expect("it is stored");
        }
        member.advance(2_000_000);
        member.kill().pages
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
