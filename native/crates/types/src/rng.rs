//! The seeded pseudo-random generator of the simulator, the tests and the load generators.
//!
//! Equal seeds give equal sequences on every platform. It is not suitable for keys or identifiers.

use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng, SeedableRng};

/// A deterministic generator: SplitMix64 (Steele, Lea and Flood, 2014).
///
/// Regression tests name simulator seeds, so the sequence that a seed produces must not change.
#[derive(Clone, Debug)]
pub struct SeededRng(SplitMix64);

impl SeededRng {
    /// Creates the generator for `seed`. Any value is valid, including 0.
    pub fn new(seed: u64) -> Self {
        let mut rng = Self(SplitMix64::seed_from_u64(seed ^ 0x5EED_5EED_0000_0001));
        rng.next_u64();
        rng
    }

    /// Returns 64 uniformly distributed bits.
    pub fn next_u64(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// Returns a number in `0..end`.
    ///
    /// # Panics
    /// If `end` is 0.
    pub fn below(&mut self, end: u64) -> u64 {
        self.next_u64() % end
    }

    /// Returns a number in `start..end`.
    ///
    /// # Panics
    /// If the range is empty.
    pub fn range(&mut self, start: u64, end: u64) -> u64 {
        start + self.below(end - start)
    }

    /// Returns `true` with a probability of 1 in `n`.
    ///
    /// # Panics
    /// If `n` is 0.
    pub fn one_in(&mut self, n: u64) -> bool {
        self.below(n) == 0
    }

    /// Returns `true` with a probability of `chance` in 100.
    pub fn percent(&mut self, chance: u64) -> bool {
        self.below(100) < chance
    }

    /// Returns `true` with a probability of `chance` in 1,000.
    pub fn permille(&mut self, chance: u64) -> bool {
        self.below(1000) < chance
    }

    /// Returns a random element, or `None` without advancing the generator if `items` is empty.
    pub fn pick<'a, T>(&mut self, items: &'a [T]) -> Option<&'a T> {
        if items.is_empty() { None } else { Some(&items[self.below(items.len() as u64) as usize]) }
    }

    /// Overwrites `bytes` with random bytes.
    pub fn fill(&mut self, bytes: &mut [u8]) {
        self.0.fill_bytes(bytes);
    }

    /// Corrupts `bytes` for a parser test, with one to four truncations, insertions, bit flips,
    /// boundary values or duplicated tails.
    pub fn corrupt(&mut self, bytes: &mut Vec<u8>) {
        const BOUNDARY_VALUES: [u8; 5] = [0, 1, 0x7f, 0x80, 0xff];
        for _ in 0..=self.below(4) {
            let at = self.below(bytes.len() as u64 + 1) as usize;
            match self.below(5) {
                0 => bytes.truncate(at),
                1 => bytes.insert(at, self.next_u64() as u8),
                2 if at < bytes.len() => bytes[at] ^= 1 << self.below(8),
                3 if at < bytes.len() => bytes[at] = BOUNDARY_VALUES[self.below(5) as usize],
                _ => bytes.extend_from_within(at..),
            }
        }
    }
}
