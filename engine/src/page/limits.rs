//! Size limits of pages, the page store and the trees. Compile-time assertions check the relations
//! between them.
//!
//! Invariants:
//! - These constants determine page contents. Changing one changes the page format and needs a new
//!   cluster version.

use super::layout::{BRANCH_CELL_FIXED_BYTES, PAGE_CONTENT_BYTES, RUN_REF_BYTES, SLOT_BYTES};
use super::map::PAGE_SIZE_BYTES;

/// Version of the page format written by this program.
pub const PAGE_FORMAT_VERSION: u32 = 1;

/// Trees of a group: keys, history, system, values, garbage.
pub const TREES: usize = 5;

/// The most range tombstones in a meta page. At this limit, a large deletion goes leaf by leaf.
pub const RANGE_TOMBSTONES_MAX: usize = 32;

/// Levels of a tree, leaves included.
pub const TREE_HEIGHT_MAX: usize = 24;

/// Ranges are cut only out of trees lower than this. A cut leaves sparse pages, so it may add a
/// level even to a small tree. The levels above are reserved for inserts, which leave pages at
/// least half full.
pub const CUT_HEIGHT_MAX: usize = 16;

/// Longest key of any tree.
pub const KEY_SIZE_BYTES_MAX: usize = 2 << 20;

/// A key up to this length is always stored inline.
pub const KEY_INLINE_BYTES_MAX: usize = 512;

/// The longest new keys that a store keeps inline. A longer one is a *long key*, which is stored as an inline
/// prefix and an overflow run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InlineKeys {
    /// The limit for the key of an entry.
    pub entry_bytes_max: usize,
    /// The limit for a separator.
    pub separator_bytes_max: usize,
}

impl InlineKeys {
    /// The limits before cluster version 10.
    pub const NARROW: InlineKeys = InlineKeys {
        entry_bytes_max: KEY_INLINE_BYTES_MAX,
        separator_bytes_max: KEY_INLINE_BYTES_MAX,
    };

    /// The limits from that version on. Two longer keys would not share a leaf, so a run costs them no more.
    /// The limit for separators lets a branch hold at least five children.
    pub const WIDE: InlineKeys = InlineKeys { entry_bytes_max: 2_000, separator_bytes_max: 960 };
}

/// The length of a long key's inline prefix.
pub const LONG_KEY_PREFIX_BYTES: usize = 64;

/// The longest value of a key. An overflow run holds it together with its owner's header.
pub const VALUE_SIZE_BYTES_MAX: usize = 16 << 20;

/// The longest shared key prefix that a page records. The two bytes of a key's head follow it and
/// must be inline even for a long key.
pub const PREFIX_BYTES_MAX: usize = LONG_KEY_PREFIX_BYTES - 2;

/// The longest value in a tree entry. The caller stores a longer one in an overflow run.
pub const VALUE_INLINE_BYTES_MAX: usize = 1_960;

/// The longest value that a leaf may hold. Only an event that contains a key of over 512 bytes exceeds
/// [`VALUE_INLINE_BYTES_MAX`].
pub const EVENT_BYTES_MAX: usize = 3_448;

/// Longest overflow run: the longest value with up to a page of its owner's own header.
pub const RUN_SIZE_BYTES_MAX: usize = VALUE_SIZE_BYTES_MAX + PAGE_SIZE_BYTES;

/// Pages of the longest overflow run.
pub const RUN_PAGES_MAX: u32 = (RUN_SIZE_BYTES_MAX / PAGE_SIZE_BYTES) as u32;

/// The size limit of the caller's state in a meta page.
pub const META_STATE_BYTES_MAX: usize = 944;

/// The shortest free run for which a hole is punched in the file: 64 KiB.
pub const PUNCH_PAGES_MIN: u32 = 16;

/// The number of pages that one bitmap page of the freelist covers.
pub const BITMAP_PAGES: u64 = (PAGE_CONTENT_BYTES * 8) as u64;

/// Bitmap pages below one index page of the freelist.
pub const INDEX_BITMAPS: usize = PAGE_CONTENT_BYTES / 16;

/// Index pages of the freelist that a meta page can name.
pub const META_INDEXES_MAX: usize = 64;

/// Most pages of a page file: about 2 TB.
pub const PAGES_MAX: u64 = BITMAP_PAGES * INDEX_BITMAPS as u64 * META_INDEXES_MAX as u64;

/// Bytes of content below which a page tries to merge with a neighbour.
pub const MERGE_BELOW_BYTES: usize = PAGE_CONTENT_BYTES * 2 / 5;

/// A neighbour with this much free space takes over cells before a full page splits.
pub const SPREAD_FREE_BYTES_MIN: usize = PAGE_CONTENT_BYTES / 5;

const _: () = {
    assert!(KEY_SIZE_BYTES_MAX <= RUN_SIZE_BYTES_MAX);
    assert!(VALUE_SIZE_BYTES_MAX + PAGE_SIZE_BYTES <= RUN_SIZE_BYTES_MAX);
    assert!(RUN_SIZE_BYTES_MAX.is_multiple_of(PAGE_SIZE_BYTES));
    assert!(LONG_KEY_PREFIX_BYTES + RUN_REF_BYTES <= KEY_INLINE_BYTES_MAX);
    // Two entries with short keys, or any single entry, fit a leaf.
    assert!(2 * (VALUE_INLINE_BYTES_MAX + 32) <= PAGE_CONTENT_BYTES);
    assert!(VALUE_INLINE_BYTES_MAX + InlineKeys::WIDE.entry_bytes_max + 16 <= PAGE_CONTENT_BYTES);
    assert!(EVENT_BYTES_MAX + KEY_INLINE_BYTES_MAX + 16 <= PAGE_CONTENT_BYTES);
    // A branch holds at least five children whatever its separators are. The first has none.
    let child_bytes = BRANCH_CELL_FIXED_BYTES + SLOT_BYTES;
    assert!(5 * child_bytes + 4 * InlineKeys::WIDE.separator_bytes_max <= PAGE_CONTENT_BYTES);
    assert!(PREFIX_BYTES_MAX <= u8::MAX as usize);
    // A key's size leaves two bits of its word in a branch cell for flags.
    assert!(InlineKeys::WIDE.entry_bytes_max < 1 << 14);
    // A page number fits 48 bits.
    assert!(PAGES_MAX < 1 << 48);
    // A run never spans more than two bitmap pages.
    assert!((RUN_PAGES_MAX as u64) < BITMAP_PAGES);
    assert!(MERGE_BELOW_BYTES < PAGE_CONTENT_BYTES / 2);
    assert!(CUT_HEIGHT_MAX + 8 <= TREE_HEIGHT_MAX);
    // Offsets inside a page are 16 bits wide.
    assert!(PAGE_SIZE_BYTES <= u16::MAX as usize);
};
