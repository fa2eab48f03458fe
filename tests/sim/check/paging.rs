//! Checks how a simulated member uses the page cache: no read of a page blocks its core, and its
//! resident pages return under their limit.
//!
//! The kernel may drop a page without notice. The first read of such a page cannot avoid blocking,
//! and is not a violation. Nor are the reads of a member that has found a corrupt page and not
//! repaired it: if no repair comes, it applies an entry without fetching all of its pages first.
//!
//! The limit is checked only when the member is idle at the end of a run, because fetches and
//! checkpoints exceed it for a moment.

use engine::page::map::PageNumber;

use super::history::Violation;

/// Checks the reads of one step that would have waited for the disk.
///
/// # Errors
/// There is such a read.
pub fn check_faults(member: u64, faults: &[PageNumber]) -> Result<(), Violation> {
    let Some(page) = faults.first() else { return Ok(()) };
    let what = format!(
        "member {member} read page {}, which is not in memory; --backtrace shows the reader",
        page.0
    );
    Err(Violation::new("blocking", what))
}

/// Checks the pages that an idle member keeps in the page cache.
///
/// # Errors
/// There are more than `limit`.
pub fn check_resident(member: u64, resident: &[u64], limit: u64) -> Result<(), Violation> {
    if resident.len() as u64 <= limit {
        return Ok(());
    }
    let what = format!("member {member} may keep {limit} pages in memory, but keeps {resident:?}");
    Err(Violation::new("residency", what))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_blocking_read_is_reported_with_its_page() {
        check_faults(1, &[]).expect("no read blocked");
        let violation = check_faults(1, &[PageNumber(17)]).expect_err("a read blocked");
        assert!(violation.what.contains("page 17"), "{violation}");
    }

    #[test]
    fn resident_pages_may_reach_their_limit() {
        check_resident(1, &[2, 5], 2).expect("at the limit");
        check_resident(1, &[2, 5, 6], 2).expect_err("above it");
    }
}
