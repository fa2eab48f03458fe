//! A bounded table of tokens that expire. It holds the simple tokens, and the signed ones that have
//! been verified.
//!
//! Invariant: a sweep or an eviction visits at most [`WINDOW_TOKENS`] tokens, from where the last one
//! has stopped.

use std::collections::BTreeMap;
use std::ops::Bound;

use api::{Charge, MemoryBudget, allocated_bytes, tree_entry_bytes};

/// Maximum number of tokens. Beyond it, or beyond their budget, tokens are evicted.
pub(super) const TOKENS_MAX: usize = 64 << 10;
/// A shard keeps this much even if the keyspace's other shards have used up the budget.
const KEPT_BYTES_MIN: usize = 64 << 10;
const WINDOW_TOKENS: usize = 256;

#[derive(Debug)]
pub(super) struct TokenTable<T> {
    by_text: BTreeMap<Box<[u8]>, Token<T>>,
    /// The next window begins after this text.
    cursor: Box<[u8]>,
    memory: MemoryBudget,
}

#[derive(Debug)]
pub(super) struct Token<T> {
    pub holder: T,
    pub expires_us: u64,
    _charge: Charge,
}

impl<T> Default for TokenTable<T> {
    fn default() -> TokenTable<T> {
        TokenTable::new(MemoryBudget::default())
    }
}

impl<T> TokenTable<T> {
    pub fn new(memory: MemoryBudget) -> TokenTable<T> {
        TokenTable { by_text: BTreeMap::new(), cursor: Box::default(), memory }
    }

    #[cfg(test)]
    pub fn len(&self) -> usize {
        self.by_text.len()
    }

    pub fn get(&self, text: &[u8]) -> Option<&Token<T>> {
        self.by_text.get(text)
    }

    pub fn get_mut(&mut self, text: &[u8]) -> Option<&mut Token<T>> {
        self.by_text.get_mut(text)
    }

    /// Adds a token whose holder takes `holder_bytes` on the heap. Returns the holders of the tokens
    /// that had to go, whose clients log in again.
    pub fn insert(
        &mut self,
        text: Box<[u8]>,
        (holder, holder_bytes): (T, usize),
        expires_us: u64,
    ) -> Vec<T> {
        let size_bytes = tree_entry_bytes::<(Box<[u8]>, Token<T>)>()
            + allocated_bytes(text.len())
            + holder_bytes;
        let (count, mut evicted) = (self.by_text.len(), Vec::new());
        let lacks_memory = KEPT_BYTES_MIN < count * size_bytes && !self.memory.fits(size_bytes);
        if 0 < count && (TOKENS_MAX <= count || lacks_memory) {
            evicted = self.remove_from_window(|window| {
                window.sort_by_key(|(_, token)| token.expires_us);
                window.truncate(window.len().div_ceil(2));
            });
        }
        let token = Token { holder, expires_us, _charge: self.memory.charge(size_bytes) };
        self.by_text.insert(text, token);
        evicted
    }

    /// Removes the next few tokens that have expired or whose holder `is_gone`, and returns their holders.
    pub fn sweep(&mut self, now_us: u64, is_gone: impl Fn(&T) -> bool) -> Vec<T> {
        self.remove_from_window(|window| {
            window.retain(|(_, token)| token.expires_us <= now_us || is_gone(&token.holder));
        })
    }

    /// Removes those of the next tokens that `choose` leaves in the window.
    fn remove_from_window(&mut self, choose: impl FnOnce(&mut Vec<(&[u8], &Token<T>)>)) -> Vec<T> {
        let cursor = &*self.cursor;
        let later = self.by_text.range::<[u8], _>((Bound::Excluded(cursor), Bound::Unbounded));
        let earlier = self.by_text.range::<[u8], _>((Bound::Unbounded, Bound::Included(cursor)));
        let tokens = later.chain(earlier).take(WINDOW_TOKENS);
        let mut window: Vec<_> = tokens.map(|(text, token)| (&**text, token)).collect();
        self.cursor = window.last().map_or_else(Box::default, |(text, _)| (*text).into());
        choose(&mut window);
        let texts: Vec<Box<[u8]>> = window.into_iter().map(|(text, _)| text.into()).collect();
        texts.iter().filter_map(|text| self.by_text.remove(text)).map(|it| it.holder).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sweeps_reach_every_token_one_window_at_a_time() {
        let mut table = TokenTable::default();
        for number in 0..10 * WINDOW_TOKENS {
            table.insert(number.to_be_bytes().into(), (number, 0), 1 + number as u64 % 2);
        }
        for _ in 0..10 {
            assert_eq!(table.sweep(1, |_| false).len(), WINDOW_TOKENS / 2);
        }
        assert_eq!(table.sweep(1, |number| *number == 1), [1]);
    }

    #[test]
    fn a_full_table_evicts_the_half_of_one_window_that_expires_first() {
        let mut table = TokenTable::default();
        for number in 0..TOKENS_MAX {
            let evicted = table.insert(number.to_be_bytes().into(), (number, 0), number as u64 % 2);
            assert!(evicted.is_empty());
        }
        let evicted = table.insert(b"new"[..].into(), (0, 0), 1);
        assert_eq!(evicted, Vec::from_iter((0..WINDOW_TOKENS).step_by(2)));
    }
}
