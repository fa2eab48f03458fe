//! Sums up the keys that a revocation deletes as a bounded number of ranges. If there are too many for a
//! list of events, only the watchers of those ranges must read history.
//!
//! Neighbours with the longest common prefix are joined first, so the gaps between distant keys remain.
//!
//! Invariant: every key lies in one of the ranges.

use api::{KeyRange, prefix_end};

const RANGES_MAX: usize = 1_024;
/// A longer key is cut to this size, and its range then covers all keys with that prefix.
const KEY_BYTES_MAX: usize = 256;

#[derive(Clone, Debug, Default)]
pub(crate) struct KeyCover {
    /// The first and the last key of each range.
    spans: Vec<(Vec<u8>, Vec<u8>)>,
    /// A key joins the last range if it has a common prefix of this many bytes with that range's last
    /// key. It is `None`, and no keys are joined, until there are more than `RANGES_MAX` ranges.
    joining_bytes: Option<usize>,
}

impl KeyCover {
    /// The ranges are narrowest if the keys come in order.
    pub(crate) fn add(&mut self, key: &[u8]) {
        let key = &key[..key.len().min(KEY_BYTES_MAX)];
        self.push(key, key);
        if RANGES_MAX < self.spans.len() {
            let pairs = self.spans.windows(2);
            let mut shared: Vec<_> =
                pairs.map(|pair| shared_bytes(&pair[0].1, &pair[1].0)).collect();
            self.joining_bytes = Some(*shared.select_nth_unstable(RANGES_MAX / 2).1);
            for (first, last) in std::mem::take(&mut self.spans) {
                self.push(&first, &last);
            }
        }
    }

    fn push(&mut self, first: &[u8], last: &[u8]) {
        match (self.spans.last_mut(), self.joining_bytes) {
            (Some(span), Some(joining_bytes)) if joining_bytes <= shared_bytes(&span.1, first) => {
                if first < &span.0[..] {
                    first.clone_into(&mut span.0);
                }
                if &span.1[..] < last {
                    last.clone_into(&mut span.1);
                }
            }
            _ => self.spans.push((first.to_vec(), last.to_vec())),
        }
    }

    pub(crate) fn take_ranges(&mut self) -> Vec<KeyRange> {
        let end_of = |last: Vec<u8>| match last.len() {
            KEY_BYTES_MAX => prefix_end(&last),
            _ => [&last[..], &[0]].concat(),
        };
        self.spans.drain(..).map(|(first, last)| (first, end_of(last))).collect()
    }
}

fn shared_bytes(one: &[u8], other: &[u8]) -> usize {
    one.iter().zip(other).take_while(|(one, other)| one == other).count()
}

#[cfg(test)]
mod tests {
    use api::random::Random;
    use api::range_contains;

    use super::*;

    fn ranges_of(keys: &[Vec<u8>]) -> impl Fn(&[u8]) -> bool + use<> {
        let mut cover = KeyCover::default();
        keys.iter().for_each(|key| cover.add(key));
        let ranges = cover.take_ranges();
        assert!(ranges.len() <= RANGES_MAX);
        move |key| ranges.iter().any(|(first, end)| range_contains(first, end, key))
    }

    #[test]
    fn the_gaps_between_prefixes_remain() {
        let under =
            |folder: usize| (0..100).map(move |it| format!("{folder:03}/{it:03}").into_bytes());
        let keys: Vec<_> = (0..200).step_by(2).flat_map(under).collect();
        let is_covered = ranges_of(&keys);
        assert!(keys.iter().all(|key| is_covered(key)));
        assert!(!(1..200).step_by(2).flat_map(under).any(|key| is_covered(&key)));
    }

    #[test]
    fn long_keys_in_any_order_are_covered() {
        let mut random = Random::new(1);
        let mut key = || {
            let size_bytes = [1, 5, KEY_BYTES_MAX, 2 * KEY_BYTES_MAX][random.below(4) as usize];
            (0..size_bytes).map(|_| [0, b'a', 0xff][random.below(3) as usize]).collect()
        };
        let keys: Vec<Vec<u8>> = (0..5_000).map(|_| key()).collect();
        let is_covered = ranges_of(&keys);
        assert!(keys.iter().all(|key| is_covered(key)));
    }
}
