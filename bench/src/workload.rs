//! Generates the benchmarks' keys and values. The sequence is deterministic, so every server and
//! every run gets the same data.

use api::random::Random;
use bytes::Bytes;

/// The order in which keys are used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum KeyOrder {
    /// Each key once per pass, in ascending order.
    Ascending,
    /// Each key once per pass, in pseudo-random order.
    Shuffled,
    /// A uniformly random key each time.
    Random,
}

/// A set of keys, and a generator of values for them.
#[derive(Clone, Debug)]
pub struct Workload {
    prefix: String,
    keys: u64,
    key_size_bytes: usize,
    order: KeyOrder,
    random: Random,
    values: Bytes,
    value_size_bytes: usize,
    taken: u64,
}

impl Workload {
    /// Creates `keys` keys that start with `prefix`, with the given key and value sizes.
    ///
    /// # Panics
    /// If the key size is too small to hold that many distinct keys.
    pub fn new(
        prefix: &str,
        keys: u64,
        [key_size_bytes, value_size_bytes]: [usize; 2],
        order: KeyOrder,
    ) -> Workload {
        let digits = key_size_bytes.saturating_sub(prefix.len());
        let digits_needed = 16 - (keys.max(2) - 1).leading_zeros() as usize / 4;
        assert!(digits_needed <= digits, "{keys} keys need {digits_needed} bytes after the prefix");
        let mut random = Random::new(0x0c0e_57e5);
        let noise = VALUE_NOISE_SIZE_BYTES.max(2 * value_size_bytes);
        let values = (0..noise).map(|_| random.bits() as u8).collect::<Vec<u8>>();
        Workload {
            prefix: prefix.to_owned(),
            keys,
            key_size_bytes,
            order,
            random,
            values: values.into(),
            value_size_bytes,
            taken: 0,
        }
    }

    /// Returns a copy that starts from the beginning and uses `order`.
    #[must_use]
    pub fn ordered(&self, order: KeyOrder) -> Workload {
        Workload { order, taken: 0, ..self.clone() }
    }

    /// The number of keys.
    pub fn keys(&self) -> u64 {
        self.keys
    }

    /// The total size of all keys and values.
    pub fn live_size_bytes(&self) -> u64 {
        self.keys * (self.key_size_bytes + self.value_size_bytes) as u64
    }

    /// Writes the next key into `key` and returns a pseudo-random value for it.
    pub fn next_put(&mut self, key: &mut Vec<u8>) -> Bytes {
        let slot = self.next_slot();
        self.write_key(slot, key);
        let offset_max = (self.values.len() - self.value_size_bytes) as u64;
        let begin = self.random.below(offset_max + 1) as usize;
        self.values.slice(begin..begin + self.value_size_bytes)
    }

    /// Writes the next key into `key`.
    pub fn next_key(&mut self, key: &mut Vec<u8>) {
        let slot = self.next_slot();
        self.write_key(slot, key);
    }

    /// Writes key number `slot` in key order into `key`.
    pub fn write_key(&self, slot: u64, key: &mut Vec<u8>) {
        key.clear();
        key.extend_from_slice(self.prefix.as_bytes());
        let digits = self.key_size_bytes - self.prefix.len();
        for place in (0..digits).rev() {
            let digit = if place < 16 { (slot >> (4 * place)) & 15 } else { 0 };
            key.push(b"0123456789abcdef"[digit as usize]);
        }
        assert_eq!(key.len(), self.key_size_bytes);
    }

    fn next_slot(&mut self) -> u64 {
        let index = self.taken % self.keys;
        self.taken += 1;
        match self.order {
            KeyOrder::Ascending => index,
            KeyOrder::Shuffled => shuffled(index, self.keys),
            KeyOrder::Random => self.random.below(self.keys),
        }
    }
}

/// Maps `index` through a pseudo-random permutation of `0..count`, without a table. It applies a
/// bijection on the next power of two until the result is below `count` (cycle walking).
fn shuffled(index: u64, count: u64) -> u64 {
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

/// Values are slices of a random buffer of this size, so generating one needs no copy.
const VALUE_NOISE_SIZE_BYTES: usize = 64 * 1024;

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
        let mut workload = Workload::new("p/", 300, [16, 256], KeyOrder::Ascending);
        let (mut key, mut before) = (Vec::new(), Vec::new());
        for _ in 0..300 {
            let value = workload.next_put(&mut key);
            assert_eq!((key.len(), value.len()), (16, 256));
            assert!(before < key);
            before.clone_from(&key);
        }
        assert_eq!(workload.live_size_bytes(), 300 * 272);
    }
}
