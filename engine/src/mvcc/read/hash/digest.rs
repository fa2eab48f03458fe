//! The CRC-32C of a byte string, in a form that can be joined with those of its neighbours.
//!
//! A CRC is a remainder of polynomials over GF(2), so `crc(a ++ b) = crc(a) * x^(8 * len(b)) +
//! crc(b)`. As in the CRC itself, a number's highest bit is the coefficient of x^0.
//! `crc32c::crc32c_combine` builds matrices in each call, which is too slow for one call per version.

/// What a byte string contributes to the CRC of any string that contains it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Digest {
    crc: u32,
    /// The length modulo [`PERIOD`].
    length: u32,
}

impl Digest {
    pub(super) const EMPTY: Digest = Digest { crc: 0, length: 0 };

    #[inline]
    pub(super) fn of(bytes: &[u8]) -> Digest {
        if bytes.is_empty() {
            Digest::EMPTY
        } else {
            Digest::with_crc(crc32c::crc32c(bytes), bytes.len())
        }
    }

    /// The digest of a string whose CRC is known.
    #[inline]
    pub(super) fn with_crc(crc: u32, length: usize) -> Digest {
        Digest { crc, length: (length % PERIOD as usize) as u32 }
    }

    /// The digest of this string followed by `next`.
    #[inline]
    pub(super) fn then(self, next: Digest) -> Digest {
        let (mut crc, mut rest) = (self.crc, next.length as usize);
        for shifts in &SHIFTS {
            if crc == 0 || rest == 0 {
                break;
            }
            (crc, rest) = (multiply(crc, shifts[rest % RADIX]), rest / RADIX);
        }
        let length = self.length + next.length;
        Digest { crc: crc ^ next.crc, length: length.checked_sub(PERIOD).unwrap_or(length) }
    }

    pub(super) fn crc(self) -> u32 {
        self.crc
    }

    pub(super) fn to_bytes(self) -> [u8; 8] {
        (u64::from(self.length) << 32 | u64::from(self.crc)).to_le_bytes()
    }

    pub(super) fn from_bytes(bytes: &[u8]) -> Digest {
        let word = u64::from_le_bytes(bytes.try_into().expect("a digest has eight bytes"));
        Digest { crc: word as u32, length: (word >> 32) as u32 }
    }
}

/// Castagnoli's polynomial, without its term x^32.
const POLYNOMIAL: u32 = 0x82f6_3b78;
const ONE: u32 = 1 << 31;
/// This power of x is 1, because the polynomial is x + 1 times a primitive one of degree 31.
const PERIOD: u32 = (1 << 31) - 1;
/// Lengths are split into digits of this base. Most versions need only one.
const RADIX: usize = 1 << 11;

/// The product modulo the polynomial.
#[inline]
const fn multiply(a: u32, b: u32) -> u32 {
    // Integer products of every fourth bit sum at most eight terms per bit, so their carries stay in
    // the three bits between, which are masked out.
    const M: u64 = 0x1111_1111_1111_1111;
    let (a, b) = (a as u64, b as u64);
    let [a0, a1, a2, a3] = [a & M, a & M << 1, a & M << 2, a & M << 3];
    let [b0, b1, b2, b3] = [b & M, b & M << 1, b & M << 2, b & M << 3];
    let product = ((a0 * b0) ^ (a1 * b3) ^ (a2 * b2) ^ (a3 * b1)) & M
        | ((a0 * b1) ^ (a1 * b0) ^ (a2 * b3) ^ (a3 * b2)) & M << 1
        | ((a0 * b2) ^ (a1 * b1) ^ (a2 * b0) ^ (a3 * b3)) & M << 2
        | ((a0 * b3) ^ (a1 * b2) ^ (a2 * b1) ^ (a3 * b0)) & M << 3;
    // Bit 62 is x^0, so the terms from x^32 on are in the 31 lowest bits.
    let excess = ((product << 1) as u32).to_le_bytes();
    (product >> 31) as u32
        ^ REMAINDERS[0][excess[0] as usize]
        ^ REMAINDERS[1][excess[1] as usize]
        ^ REMAINDERS[2][excess[2] as usize]
        ^ REMAINDERS[3][excess[3] as usize]
}

/// For each byte of a polynomial, its product with x^32.
static REMAINDERS: [[u32; 256]; 4] = {
    let (mut table, mut index) = ([[0; 256]; 4], 0);
    while index < 4 * 256 {
        let (place, byte) = (index / 256, index % 256);
        let (mut product, mut bits) = ((byte as u32) << (8 * place), 0);
        while bits < 32 {
            (product, bits) = ((product >> 1) ^ ((product & 1) * POLYNOMIAL), bits + 1);
        }
        table[place][byte] = product;
        index += 1;
    }
    table
};

/// For each digit of a length, its factor of x^(8 * length).
static SHIFTS: [[u32; RADIX]; 3] = {
    let (mut table, mut place, mut unit) = ([[ONE; RADIX]; 3], 0, ONE >> 8);
    while place < 3 {
        let mut digit = 1;
        while digit < RADIX {
            table[place][digit] = multiply(table[place][digit - 1], unit);
            digit += 1;
        }
        (unit, place) = (multiply(table[place][RADIX - 1], unit), place + 1);
    }
    table
};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn joined_digests_give_the_crc_of_the_joined_strings() {
        let bytes = b"a period of 17 B.".repeat(1 << 20);
        for length in (0..600).chain([2_047, 2_048, 70_001, 1 << 22, (1 << 24) + 259]) {
            let (first, second) = bytes[..length + length % 23].split_at(length % 23);
            let joined = Digest::of(first).then(Digest::of(second));
            assert_eq!(joined.crc(), crc32c::crc32c_append(crc32c::crc32c(first), second));
            assert_eq!(joined, Digest::of(&[first, second].concat()));
        }
    }

    #[test]
    fn a_digest_can_stand_for_terabytes() {
        let mut digest = Digest::of(b"abc");
        for doublings in 0..42 {
            let expected = crc32c::crc32c_combine(digest.crc(), digest.crc(), 3 << doublings);
            digest = digest.then(digest);
            assert_eq!(digest.crc(), expected);
        }
    }
}
