//! Prefetches into the CPU cache the pages that the next few puts will read.
//!
//! Prefetching needs the B+tree path to each key. To save a search, it reuses the paths that
//! *preflights* have left in [`HintCache`]. A preflight is a check for corrupt pages that may run
//! before a put is proposed; this module does not perform it.
//!
//! Invariants:
//! - Prefetching changes no page, and no result of applying an entry depends on it.
//! - Nothing is prefetched unless all pages are in memory.

use std::cell::RefCell;

use crate::limits::CHAIN_JUMP_DEPTH_MIN;
use crate::mvcc::trees::Trees;
use crate::mvcc::version::{POSITION_SIZE_BYTES, Version};
use crate::page::map::{PageError, checksum};
use crate::tree::prefetch::{locate_by_hint, prefetch_paths};
use crate::tree::{Location, PREFETCH_KEYS_MAX, PathHint};

/// Path hints for the keys of the next puts, in the order in which they will be applied.
#[derive(Debug, Default)]
pub(crate) struct HintQueue {
    hints: [PathHint; PREFETCH_KEYS_MAX],
    /// The number of hints in the queue.
    count: usize,
    /// The number of hints taken.
    taken: usize,
}

impl HintQueue {
    /// Takes the hint for the next change, if its entry was prefetched.
    #[inline]
    pub(crate) fn take(&mut self) -> Option<PathHint> {
        let hint = self.peek().copied();
        self.taken += 1;
        hint
    }

    #[inline]
    fn peek(&self) -> Option<&PathHint> {
        self.hints[..self.count].get(self.taken)
    }

    /// Drops all hints. A stale one may lead to a page that is not in memory.
    pub(crate) fn clear(&mut self) {
        (self.count, self.taken) = (0, 0);
    }
}

/// A direct-mapped cache of the paths that preflights found, which saves a second search when their
/// puts are applied. It allocates nothing until the first preflight.
#[derive(Debug, Default)]
pub(crate) struct HintCache(RefCell<Vec<CachedHint>>);

/// A path hint, tagged with part of its key's hash.
#[derive(Clone, Copy, Debug, Default)]
struct CachedHint {
    tag: u32,
    hint: PathHint,
}

impl HintCache {
    /// Caches the path to a key, replacing whatever was in its slot.
    pub(crate) fn insert(&self, key: &[u8], hint: PathHint) {
        let mut slots = self.0.borrow_mut();
        if slots.is_empty() {
            slots.resize(CACHE_SLOTS, CachedHint::default());
        }
        let (slot, tag) = slot_and_tag(key);
        slots[slot] = CachedHint { tag, hint };
    }

    /// Takes the cached path to a key, if any. It may be stale or belong to another key.
    fn take(&mut self, key: &[u8]) -> PathHint {
        let slots = self.0.get_mut();
        if slots.is_empty() {
            return PathHint::default();
        }
        let (slot, tag) = slot_and_tag(key);
        // A hint is used once, because applying its put makes it stale.
        if slots[slot].tag == tag {
            std::mem::take(&mut slots[slot].hint)
        } else {
            PathHint::default()
        }
    }
}

/// The cache slot of a key, and the tag that distinguishes it from other keys in that slot.
fn slot_and_tag(key: &[u8]) -> (usize, u32) {
    let hash = checksum(key).0;
    (hash as usize % CACHE_SLOTS, (hash >> 32) as u32)
}

/// Whether prefetching pays off: the keys are too many for the CPU cache, and all pages are in
/// memory.
#[inline]
pub(crate) fn is_worthwhile(trees: &Trees) -> bool {
    ENTRIES_MIN <= trees.keys.entries && trees.store.pager().is_complete()
}

/// Prefetches what puts of up to [`PREFETCH_KEYS_MAX`] keys will read: their newest versions,
/// and the events that their new jumps are computed from.
pub(crate) fn prefetch_puts(trees: &mut Trees, keys: &[&[u8]]) {
    trees.hint_queue.clear();
    if !is_worthwhile(trees) {
        return;
    }
    for (hint, key) in trees.hint_queue.hints.iter_mut().zip(keys) {
        *hint = trees.hint_cache.take(key);
    }
    let newest = prefetch_paths(&trees.keys, &trees.store, keys, &mut trees.hint_queue.hints);
    trees.hint_queue.count = keys.len();
    let mut events = [[0; POSITION_SIZE_BYTES]; PREFETCH_KEYS_MAX];
    let mut count = 0;
    // Only long chains without anchors read history often, so other versions are not decoded.
    for value in newest.into_iter().flatten().filter(|value| Version::has_next_jump(value)) {
        let chain = Version::decode(value).chain;
        let far = chain.equal_spans().filter(|_| CHAIN_JUMP_DEPTH_MIN <= chain.depth + 1);
        if let Some(far) = far.filter(|far| trees.first_event_revision() <= far.at.main) {
            events[count] = far.at.to_key();
            count += 1;
        }
    }
    if count == 0 {
        return;
    }
    let events: [&[u8]; PREFETCH_KEYS_MAX] = std::array::from_fn(|slot| &events[slot][..]);
    let mut hints = Default::default();
    prefetch_paths(&trees.history, &trees.store, &events[..count], &mut hints);
}

/// Like [`Trees::newest`], but without a search if the hint for the next change leads to `key`.
#[inline]
pub(super) fn newest_by_hint<'t>(
    trees: &'t Trees,
    key: &[u8],
) -> Result<Option<Version<'t>>, PageError> {
    let follow =
        |hint| locate_by_hint(&trees.keys, &trees.store, key, hint, &mut Location::default());
    match trees.hint_queue.peek().and_then(follow) {
        Some(bytes) => Ok(Some(Version::decode(bytes))),
        None => trees.newest(key),
    }
}

/// A tree with fewer entries stays in the CPU caches without prefetching.
const ENTRIES_MIN: u64 = 8_192;
/// The number of cached paths, which usually exceeds the number of puts in flight.
const CACHE_SLOTS: usize = 2_048;

#[cfg(test)]
mod tests {
    use api::{
        Command, Compare, CompareResult, Operand, ProposalId, PutRequest, RequestOp, TxnRequest,
        VersionLayout,
    };

    use super::*;
    use crate::command;
    use crate::engine::Engine;
    use crate::mvcc::budget::WorkBudget;
    use crate::page::heap::HeapPages;

    /// Uses chains long enough to have jumps, and a compaction in between. The pages must be the
    /// same with and without prefetching and preflights.
    #[test]
    fn prefetching_changes_no_page() {
        let mut engines = [1, 1].map(|group| Engine::create(Box::new(HeapPages::new()), group));
        let entries = entries();
        for (number, entry) in entries.iter().enumerate() {
            let [plain, prepared] = &mut engines;
            if number.is_multiple_of(7) {
                let preflights = if number.is_multiple_of(2) { 20 } else { 0 };
                for entry in entries[number..].iter().take(preflights) {
                    prepared.preflight(entry).unwrap();
                }
                let next = entries[number..].iter().map(Vec::as_slice);
                let looked_at = prepared.prefetch(next);
                assert_eq!(looked_at, PREFETCH_KEYS_MAX.min(entries.len() - number));
            }
            for engine in [plain, prepared] {
                let mut budget = WorkBudget::unlimited();
                engine.apply(number as u64 + 1, 1, entry, &mut budget, None).unwrap();
                if engine.interval_is_full() {
                    let plan = engine.end_interval();
                    engine.store_mut().heap_mut().write_plan(&plan);
                    engine.checkpoint_durable(plan.interval);
                }
            }
        }
        let [plain, prepared] = &mut engines;
        assert!(ENTRIES_MIN < plain.keys_count() && 3 < plain.store().interval());
        assert_eq!(plain.end_interval().meta, prepared.end_interval().meta);
        assert_eq!(plain.store().heap().bytes(), prepared.store().heap().bytes());
    }

    fn entries() -> Vec<Vec<u8>> {
        let mut commands = vec![Command::Genesis {
            page_size_bytes: 4096,
            value_inline_bytes_max: 640,
            interval_pages_max: 200,
            interval_bytes_max: 64 << 20,
            range_tombstone_keys_min: 0,
            version_layout: VersionLayout::CompactsReplaced,
        }];
        let filling: Vec<Vec<u8>> = (0..ENTRIES_MIN + 500).map(key_of).collect();
        let changing: Vec<Vec<u8>> = (0..4_000).map(|round| key_of(round * 31 % 97)).collect();
        let put = |key| PutRequest { key, value: &[7; 60], ..PutRequest::default() };
        commands.extend(filling.iter().map(|key| Command::Put(put(key))));
        // Every second change is a swap, and those of a key fail from its 20th version on.
        commands.extend(changing.iter().enumerate().map(|(number, key)| {
            let (result, operand) = (CompareResult::Less, Operand::Version(20));
            let compare = vec![Compare { key, result, operand, ..Compare::default() }];
            let success = vec![RequestOp::Put(put(key))];
            match number % 2 {
                0 => Command::Put(put(key)),
                _ => Command::Txn(TxnRequest { compare, success, failure: Vec::new() }),
            }
        }));
        commands.insert(commands.len() - 1_000, Command::Compact { revision: 9_000 });
        let encoded = commands.iter().map(|command| {
            let mut entry = Vec::new();
            command::encode(command, ProposalId::default(), &mut entry);
            entry
        });
        encoded.collect()
    }

    fn key_of(number: u64) -> Vec<u8> {
        format!("{:06}", number * 7_919 % 1_000_003).into_bytes()
    }
}
