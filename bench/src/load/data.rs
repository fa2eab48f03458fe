//! Generates the benchmarks' keys and values.
//!
//! Invariants:
//! - The key and the value of a call depend only on the call's index, so every server, every run
//!   and any number of threads get the same data.
//! - Values are incompressible, and generating one copies nothing.

use std::ops::RangeInclusive;
use std::sync::Arc;

use api::random::Random;
use bytes::Bytes;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use rand_distr::{Distribution as _, Zipf};

/// How calls choose their keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Distribution {
    /// Every key is equally likely.
    Uniform,
    /// A few keys get most calls (exponent 0.99). They are scattered over the keys.
    Zipf,
    /// Each key once per pass, in ascending order.
    Ascending,
    /// Each key once per pass, in pseudo-random order.
    Shuffled,
}

/// A set of keys, and values for them. A key is the prefix and the key's number in hexadecimal.
#[derive(Clone)]
pub struct DataSet {
    prefix: String,
    keys: u64,
    key_size_bytes: usize,
    value_sizes_bytes: RangeInclusive<usize>,
    distribution: Distribution,
    zipf: Zipf<f64>,
    /// If set, calls use only the keys with these numbers, in turn.
    subset: Option<Arc<[u64]>>,
    /// Determines the random keys.
    key_seed: u64,
    /// Every value is a slice of these random bytes.
    noise: Bytes,
    /// The index of the call that `next_put` or `next_key` generates next.
    taken: u64,
}

impl DataSet {
    /// Creates `keys` keys that start with `prefix`, with the given key and value sizes. The key
    /// size is raised if the prefix and a key's number do not fit in it.
    pub fn new(
        prefix: &str,
        keys: u64,
        [key_size_bytes, value_size_bytes]: [usize; 2],
        distribution: Distribution,
    ) -> DataSet {
        DataSet {
            prefix: prefix.to_owned(),
            keys,
            key_size_bytes: key_size_bytes.max(prefix.len() + digits_of(keys.saturating_sub(1))),
            value_sizes_bytes: value_size_bytes..=value_size_bytes,
            distribution,
            zipf: Zipf::new(keys.max(1) as f64, ZIPF_EXPONENT).expect("both are in range"),
            subset: None,
            key_seed: KEY_SEED,
            noise: noise_for(value_size_bytes),
            taken: 0,
        }
    }

    /// Returns a data set whose value sizes are spread evenly over `sizes_bytes`.
    #[must_use]
    pub fn with_value_sizes(self, sizes_bytes: RangeInclusive<usize>) -> DataSet {
        DataSet { noise: noise_for(*sizes_bytes.end()), value_sizes_bytes: sizes_bytes, ..self }
    }

    /// Returns a copy that starts from the beginning and uses `distribution`.
    #[must_use]
    pub fn ordered(&self, distribution: Distribution) -> DataSet {
        DataSet { distribution, taken: 0, ..self.clone() }
    }

    /// Returns a copy that chooses other random keys for each `sequence`, so that a load does not
    /// find the keys of an earlier one in a cache.
    #[must_use]
    pub fn reseeded(&self, sequence: u16) -> DataSet {
        DataSet { key_seed: KEY_SEED ^ (u64::from(sequence) << 48), ..self.clone() }
    }

    /// Returns a copy whose calls skip the keys that `keep` refuses, and the number of keys that
    /// remain. It is `None` if no key does.
    pub fn only(&self, keep: impl Fn(&[u8]) -> bool) -> Option<(DataSet, u64)> {
        let mut key = Vec::new();
        let is_kept = |slot: &u64| {
            self.write_key(*slot, &mut key);
            keep(&key)
        };
        let slots: Arc<[u64]> = (0..self.keys).map(|it| self.slot(it)).filter(is_kept).collect();
        let count = slots.len() as u64;
        (0 < count).then(|| (DataSet { subset: Some(slots), ..self.clone() }, count))
    }

    /// The prefix of every key.
    pub fn prefix(&self) -> &str {
        &self.prefix
    }

    /// The number of keys.
    pub fn keys(&self) -> u64 {
        self.keys
    }

    /// The size of each key.
    pub fn key_size_bytes(&self) -> usize {
        self.key_size_bytes
    }

    /// The smallest and the largest size of a value.
    pub fn value_sizes_bytes(&self) -> RangeInclusive<usize> {
        self.value_sizes_bytes.clone()
    }

    /// The total size of all keys and values; for a range of value sizes, its expected value.
    pub fn live_size_bytes(&self) -> u64 {
        let value = self.value_sizes_bytes.start().midpoint(*self.value_sizes_bytes.end());
        self.keys.saturating_mul(self.key_size_bytes.saturating_add(value) as u64)
    }

    /// Writes the next key into `key` and returns a value for it.
    pub fn next_put(&mut self, key: &mut Vec<u8>) -> Bytes {
        let value = self.shared_value(self.taken);
        self.next_key(key);
        value
    }

    /// Writes the next key into `key`.
    pub fn next_key(&mut self, key: &mut Vec<u8>) {
        self.write_key(self.slot(self.taken), key);
        self.taken += 1;
    }

    /// Writes key number `slot` in key order into `key`.
    pub fn write_key(&self, slot: u64, key: &mut Vec<u8>) {
        self.write_key_in("", slot, key);
    }

    /// Like `write_key`, with `directory` after the prefix. The key is longer than the key size if
    /// it does not fit otherwise.
    pub(super) fn write_key_in(&self, directory: &str, slot: u64, key: &mut Vec<u8>) {
        key.clear();
        key.extend_from_slice(self.prefix.as_bytes());
        key.extend_from_slice(directory.as_bytes());
        let digits = digits_of(slot.max(self.keys.saturating_sub(1)));
        key.resize(self.key_size_bytes.max(key.len() + digits), b'0');
        for (place, byte) in key.iter_mut().rev().take(digits).enumerate() {
            *byte = b"0123456789abcdef"[(slot >> (4 * place)) as usize & 15];
        }
    }

    /// The prefix followed by `name`.
    pub(super) fn path(&self, name: &str) -> Vec<u8> {
        [self.prefix.as_bytes(), name.as_bytes()].concat()
    }

    /// The number of the key that call `index` uses.
    pub(super) fn slot(&self, index: u64) -> u64 {
        if let Some(slots) = &self.subset {
            return slots[index as usize % slots.len()];
        }
        match self.distribution {
            Distribution::Uniform => Random::new(index ^ self.key_seed).below(self.keys),
            Distribution::Zipf => {
                let rank = self.zipf.sample(&mut SmallRng::seed_from_u64(index ^ self.key_seed));
                shuffled((rank as u64).clamp(1, self.keys) - 1, self.keys)
            }
            Distribution::Ascending => index % self.keys,
            Distribution::Shuffled => shuffled(index % self.keys, self.keys),
        }
    }

    /// The value that call `index` writes.
    pub(super) fn value(&self, index: u64) -> &[u8] {
        let (least, most) = (*self.value_sizes_bytes.start(), *self.value_sizes_bytes.end());
        let extra = Random::new(index ^ SIZE_SEED).below((most - least) as u64 + 1);
        self.value_of_size(index, least + extra as usize)
    }

    /// Like `value`, for a request that owns its bytes.
    pub(super) fn shared_value(&self, index: u64) -> Bytes {
        self.noise.slice_ref(self.value(index))
    }

    /// A value for call `index` that has the given size instead of the data set's.
    pub(super) fn value_of_size(&self, index: u64, size_bytes: usize) -> &[u8] {
        let begin = Random::new(index ^ VALUE_SEED).below(NOISE_SPAN_BYTES as u64) as usize;
        &self.noise[begin..begin + size_bytes]
    }

    /// Returns what is wrong with the data set, if anything.
    pub(super) fn defect(&self) -> Option<String> {
        if self.keys == 0 {
            Some("the number of keys must be at least 1".to_owned())
        } else if self.prefix.is_empty() {
            Some("the key prefix must not be empty".to_owned())
        } else if KEY_SIZE_BYTES_MAX < self.key_size_bytes {
            Some(format!("the key size must be at most {KEY_SIZE_BYTES_MAX} bytes"))
        } else if self.value_sizes_bytes.is_empty() {
            Some("the smallest value size must not exceed the largest".to_owned())
        } else if VALUE_SIZE_BYTES_MAX < *self.value_sizes_bytes.end() {
            Some(format!("the value size must be at most {VALUE_SIZE_BYTES_MAX} bytes"))
        } else {
            None
        }
    }
}

impl std::fmt::Debug for DataSet {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter
            .debug_struct("DataSet")
            .field("prefix", &self.prefix)
            .field("keys", &self.keys)
            .field("key_size_bytes", &self.key_size_bytes)
            .field("value_sizes_bytes", &self.value_sizes_bytes)
            .field("distribution", &self.distribution)
            .finish_non_exhaustive()
    }
}

/// The number of hexadecimal digits in `number`.
fn digits_of(number: u64) -> usize {
    16 - number.max(1).leading_zeros() as usize / 4
}

/// Random bytes that hold a value of `size_bytes` at any offset below `NOISE_SPAN_BYTES`.
fn noise_for(size_bytes: usize) -> Bytes {
    let size_bytes = NOISE_SPAN_BYTES + size_bytes.clamp(4096, VALUE_SIZE_BYTES_MAX);
    let mut random = Random::new(VALUE_SEED);
    let mut noise = Vec::with_capacity(size_bytes + 8);
    while noise.len() < size_bytes {
        noise.extend_from_slice(&random.bits().to_le_bytes());
    }
    noise.into()
}

/// Maps `index` through a pseudo-random permutation of `0..count`, without a table. It applies a
/// bijection on the next power of two until the result is below `count` (cycle walking).
pub(super) fn shuffled(index: u64, count: u64) -> u64 {
    assert!(index < count);
    let bits = 64 - (count.max(2) - 1).leading_zeros();
    let mask = u64::MAX >> (64 - bits);
    let mut at = index;
    loop {
        for round in 0..3 {
            // Odd multiplication, addition and xor-shift are each bijective on `bits` bits.
            at = at.wrapping_mul(0x9e37_79b9_7f4a_7c15).wrapping_add(round) & mask;
            at ^= at >> (bits / 2 + 1);
        }
        if at < count {
            return at;
        }
    }
}

/// The range of offsets at which values begin. It exceeds the blocks that file systems compress.
const NOISE_SPAN_BYTES: usize = 1024 * 1024;
const KEY_SIZE_BYTES_MAX: usize = 1024 * 1024;
const VALUE_SIZE_BYTES_MAX: usize = 64 * 1024 * 1024;
const ZIPF_EXPONENT: f64 = 0.99;
const KEY_SEED: u64 = 0x0c0e_57e5 << 32;
const SIZE_SEED: u64 = 0x1d1f_68f6 << 32;
const VALUE_SEED: u64 = 0x2e20_7907 << 32;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shuffling_takes_each_key_once_and_out_of_order() {
        for count in [1, 2, 7, 64, 1000, 4097] {
            let mut slots: Vec<u64> = (0..count).map(|index| shuffled(index, count)).collect();
            let neighbours = slots.windows(2).filter(|pair| pair[0] + 1 == pair[1]).count();
            assert!(neighbours as u64 <= 1 + count / 10, "{count}: {neighbours}");
            slots.sort_unstable();
            assert!(slots.iter().copied().eq(0..count), "{count}");
        }
    }

    #[test]
    fn keys_have_their_size_and_sort_by_number() {
        let mut data = DataSet::new("p/", 300, [24, 256], Distribution::Ascending);
        let (mut key, mut before) = (Vec::new(), Vec::new());
        for _ in 0..300 {
            let value = data.next_put(&mut key);
            assert_eq!((key.len(), value.len()), (24, 256));
            assert!(before < key);
            before.clone_from(&key);
        }
        assert_eq!(key, b"p/000000000000000000012b");
        assert_eq!(data.live_size_bytes(), 300 * 280);
    }

    #[test]
    fn a_key_grows_if_its_number_does_not_fit() {
        let data = DataSet::new("long/prefix/", 300, [4, 0], Distribution::Uniform);
        let mut key = Vec::new();
        data.write_key(1, &mut key);
        assert_eq!((key.as_slice(), data.key_size_bytes()), (&b"long/prefix/001"[..], 15));
        data.write_key_in("d/", 0x1234, &mut key);
        assert_eq!(key, b"long/prefix/d/1234");
    }

    fn calls_by_slot(distribution: Distribution) -> Vec<u32> {
        let data = DataSet::new("p/", 1000, [16, 0], distribution);
        let mut calls = vec![0; 1000];
        for index in 0..100_000 {
            calls[data.slot(index) as usize] += 1;
        }
        calls
    }

    #[test]
    fn the_uniform_distribution_favours_no_key() {
        let calls = calls_by_slot(Distribution::Uniform);
        assert!(calls.iter().all(|calls| (55..150).contains(calls)), "{calls:?}");
    }

    #[test]
    fn another_sequence_has_other_keys() {
        let data = DataSet::new("p/", 1 << 40, [16, 0], Distribution::Uniform);
        let slots = |sequence| (0..1000).map(move |index| (sequence, index));
        let slots = (0..3).flat_map(slots).map(|(it, index)| data.reseeded(it).slot(index));
        assert_eq!(slots.collect::<std::collections::BTreeSet<_>>().len(), 3000);
    }

    #[test]
    fn zipf_has_hot_keys_that_are_not_neighbours() {
        let calls = calls_by_slot(Distribution::Zipf);
        let mut slots: Vec<usize> = (0..1000).collect();
        slots.sort_by_key(|slot| std::cmp::Reverse(calls[*slot]));
        // Of 1,000 keys, the hottest gets 12.9 % of the calls, and the second 6.5 %.
        assert!((12_400..13_400).contains(&calls[slots[0]]), "{}", calls[slots[0]]);
        assert!((6_100..6_900).contains(&calls[slots[1]]), "{}", calls[slots[1]]);
        let hot = &mut slots[..10];
        hot.sort_unstable();
        assert!(500 < hot[9] - hot[0], "{hot:?}");
    }

    #[test]
    fn values_are_repeatable_distinct_and_cover_their_range() {
        let new =
            || DataSet::new("p/", 1, [16, 0], Distribution::Uniform).with_value_sizes(100..=103);
        let (data, again) = (new(), new());
        assert!((0..100).all(|index| data.value(index) == again.value(index)));
        let values: std::collections::BTreeSet<_> = (0..100).map(|at| data.value(at)).collect();
        assert_eq!(values.len(), 100);
        let sizes: std::collections::BTreeSet<_> = values.iter().map(|value| value.len()).collect();
        assert!(sizes.into_iter().eq(100..=103));
    }
}
