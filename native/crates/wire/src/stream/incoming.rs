//! The fixed-size receive buffer of a TLS stream. It holds the ciphertext that has not been
//! decrypted yet.

/// The minimum size: two TLS records of the maximum size, so that a whole record always fits.
const BYTES_MIN: usize = 40 << 10;

pub struct Incoming {
    memory: Box<[u8]>,
    start: usize,
    /// The end of the bytes that have been passed to rustls.
    seen: usize,
    end: usize,
}

impl Incoming {
    pub fn new(bytes: usize) -> Self {
        Self { memory: vec![0; bytes.max(BYTES_MIN)].into(), start: 0, seen: 0, end: 0 }
    }

    /// Returns the free space after the received bytes. When that is short, the remainder (less
    /// than one record) first moves to the front.
    ///
    /// No other method may move bytes, because a receive into this space may be in flight.
    pub fn space(&mut self) -> &mut [u8] {
        if self.start == self.end {
            self.start = 0;
            self.seen = 0;
            self.end = 0;
        } else if self.memory.len() - self.end < self.memory.len() / 2 {
            self.memory.copy_within(self.start..self.end, 0);
            self.end -= self.start;
            self.seen -= self.start;
            self.start = 0;
        }
        &mut self.memory[self.end..]
    }

    pub fn received(&mut self, count: usize) {
        assert!(count <= self.memory.len() - self.end, "received more bytes than the buffer holds");
        self.end += count;
    }

    /// Returns all unconsumed bytes, and marks them as seen.
    pub fn filled_mut(&mut self) -> &mut [u8] {
        self.seen = self.end;
        &mut self.memory[self.start..self.end]
    }

    /// Returns only the unconsumed bytes that `filled_mut` has already returned.
    pub fn seen_mut(&mut self) -> &mut [u8] {
        &mut self.memory[self.start..self.seen]
    }

    pub fn discard(&mut self, count: usize) {
        self.start += count;
        assert!(self.start <= self.seen, "discarded bytes that rustls has not seen");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::SeededRng;

    #[test]
    fn compaction_preserves_order_and_the_seen_range() {
        let mut rng = SeededRng::new(1);
        let mut incoming = Incoming::new(0);
        let mut sent = 0u64;
        let mut used = 0u64;
        let byte = |position: u64| (position * 31 % 251) as u8;
        for _ in 0..5000 {
            let space = incoming.space();
            assert!(space.len() >= BYTES_MIN / 2 - 1, "room for the rest of a record");
            let count = rng.below(space.len() as u64 + 1) as usize;
            (0..count).for_each(|i| space[i] = byte(sent + i as u64));
            incoming.received(count);
            sent += count as u64;
            assert!(incoming.seen_mut().len() as u64 <= sent - used - count as u64);

            let filled = incoming.filled_mut();
            assert_eq!(filled.len() as u64, sent - used);
            assert!((0u64..).zip(filled.iter()).all(|(i, found)| *found == byte(used + i)));
            let keep = rng.below(500).min(sent - used);
            let discard = sent - used - keep;
            incoming.discard(discard as usize);
            used += discard;
            let before = incoming.seen_mut().to_vec();
            assert_eq!(before.len() as u64, keep);
            let _moves = incoming.space();
            assert_eq!(incoming.seen_mut(), before);
        }
    }
}
