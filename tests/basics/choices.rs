//! A seeded random generator with helpers for ranges, probabilities and choices. They are inlined, so that
//! the simulator gets optimised copies.

/// A sequence of pseudo-random numbers.
#[derive(Clone, Debug)]
pub struct Random(api::random::Random);

impl Random {
    /// The sequence of a seed.
    #[inline]
    pub fn new(seed: u64) -> Random {
        Random(api::random::Random::new(seed))
    }

    /// The next 64 bits.
    #[inline]
    pub fn bits(&mut self) -> u64 {
        self.0.bits()
    }

    /// Splits off an independent generator, which later draws from this one do not affect.
    #[inline]
    pub fn fork(&mut self) -> Random {
        Random::new(self.bits())
    }

    /// A number in `from..to`.
    #[inline]
    pub fn between(&mut self, from: u64, to: u64) -> u64 {
        assert!(from < to);
        from + self.0.below(to - from)
    }

    /// An index in `0..to`.
    #[inline]
    pub fn slot(&mut self, to: usize) -> usize {
        self.between(0, to as u64) as usize
    }

    /// True with a probability of `permille` in a thousand.
    #[inline]
    pub fn chance(&mut self, permille: u64) -> bool {
        self.0.below(1_000) < permille
    }

    /// A random element of `among`.
    #[inline]
    pub fn pick<'a, T>(&mut self, among: &'a [T]) -> &'a T {
        &among[self.slot(among.len())]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_gives_its_sequence_and_stays_in_bounds() {
        let (mut a, mut b, mut c) = (Random::new(7), Random::new(7), Random::new(8));
        assert_eq!(a.bits(), b.bits());
        assert_ne!(a.bits(), c.bits());
        for _ in 0..1_000 {
            assert!((5..9).contains(&a.between(5, 9)));
        }
        assert!(!a.chance(0) && a.chance(1_000));
    }
}
