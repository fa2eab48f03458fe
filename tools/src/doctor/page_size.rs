//! Checks the size of the kernel's pages, in which it caches the smaller pages of a store.
//!
//! Source: docs/design/memory.md.

use engine::page::map::PAGE_SIZE_BYTES;

use super::finding::{Check, Finding};
use super::units::size;

pub(super) fn judge(system_page_bytes: usize, budget_bytes: u64) -> Finding {
    let found = format!("system pages of {}", size(system_page_bytes as u64));
    let ratio = system_page_bytes / PAGE_SIZE_BYTES;
    let effect = format!(
        "The memory budget counts a store's pages at 4 KiB, but the kernel caches whole system \
         pages. A store that is partly resident can take up to {ratio} times what is counted."
    );
    let remedy = format!(
        "Boot a kernel with 4 KiB pages, or keep the stores small enough to fit in the budget \
         of {}.",
        size(budget_bytes)
    );
    let finding = match ratio {
        ..=1 => Check::PageSize.pass(found),
        _ => Check::PageSize.warning(found, effect, remedy),
    };
    finding.value("page_bytes", system_page_bytes)
}

#[cfg(test)]
mod tests {
    use super::super::finding::Status::*;
    use super::*;

    #[test]
    fn large_system_pages_are_explained() {
        judge(4 << 10, 1 << 30).assert(Pass, "4 KiB");
        judge(64 << 10, 1 << 30).assert(Warning, "up to 16 times");
    }
}
