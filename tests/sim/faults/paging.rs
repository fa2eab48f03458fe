//! Injects the faults that concern a simulated member's reads of its page file: the kernel drops
//! pages from its cache without notice, and reads hang.

use engine::page::map::PageNumber;

use crate::coverage::Counter;
use crate::world::World;

/// Drops a random share of a running member's pages from the page cache.
pub(crate) fn drop_pages(world: &mut World, slot: usize) {
    let Some(process) = &world.members[slot].process else { return };
    let permille = *world.random.pick(&[20, 100, 500, 1_000]);
    for map in process.groups().into_iter().filter_map(|group| process.page_map(group)) {
        for page in (0..map.page_count()).map(PageNumber) {
            if map.is_cached(page) && world.random.chance(permille) {
                map.evict_unnoticed(page);
                world.coverage.add(Counter::PageDropped);
            }
        }
    }
}

/// Makes some or all of the reads that a member starts in the near future hang until the same time.
pub(crate) fn hang_reads(world: &mut World, slot: usize) {
    let permille = *world.random.pick(&[50, 300, 1_000]);
    let most_us = *world.random.pick(&[100_000, 3 * world.plan.election_timeout_us, 8_000_000]);
    let until_us = world.now_us + world.random.between(10_000, most_us);
    world.members[slot].hung_reads = (permille, until_us);
}
