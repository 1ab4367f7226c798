//! Random inputs for this crate's tests, drawn from the shared seeded generator.

pub use shoal_types::rng::SeededRng;

/// Generators of field values and of corrupt messages.
pub trait Fuzz {
    /// Returns a small, a large or a boundary value.
    fn wide(&mut self) -> u64;

    /// Returns `count` random bytes.
    fn bytes(&mut self, count: usize) -> Vec<u8>;

    /// Applies one to three mutations. Unlike `SeededRng::corrupt`, these include deleting a
    /// byte and setting a whole 32-bit field to its maximum.
    fn mutate(&mut self, bytes: &mut Vec<u8>);
}

impl Fuzz for SeededRng {
    fn wide(&mut self) -> u64 {
        match self.below(4) {
            0 => self.below(4),
            1 => u64::MAX - self.below(3),
            _ => self.next_u64() >> self.below(64),
        }
    }

    fn bytes(&mut self, count: usize) -> Vec<u8> {
        let mut bytes = vec![0; count];
        self.fill(&mut bytes);
        bytes
    }
    fn mutate(&mut self, bytes: &mut Vec<u8>) {
        for _ in 0..=self.below(3) {
            if bytes.is_empty() {
                bytes.push(self.next_u64() as u8);
                continue;
            }
            let at = self.below(bytes.len() as u64) as usize;
            match self.below(6) {
                0 => bytes[at] ^= 1 << self.below(8),
                1 => bytes[at] = self.next_u64() as u8,
                2 => bytes.truncate(at),
                3 => bytes.insert(at, self.next_u64() as u8),
                4 => bytes[at..].iter_mut().take(4).for_each(|byte| *byte = 0xff),
                _ => {
                    bytes.remove(at);
                }
            }
        }
    }
}
