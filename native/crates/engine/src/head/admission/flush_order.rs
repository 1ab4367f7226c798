//! Orders flushes behind earlier writes.
//!
//! Every completed write is already durable, so a flush sends nothing to the members.

use std::collections::VecDeque;

use shoal_types::invariant;

use crate::common::Key;

/// The writes that arrived between two flushes. The later flush completes once they and all earlier
/// ones have.
#[derive(Clone, Debug, Default)]
struct Generation {
    /// The number of these writes that are still in flight.
    open: u32,
    /// The flushes that arrived at the end of this generation.
    flushes: Vec<Key>,
}

/// Makes a flush wait for the writes that arrived before it, and for nothing else.
#[derive(Clone, Debug, Default)]
pub(in crate::head) struct FlushOrder {
    generations: VecDeque<Generation>,
    /// The number of the oldest generation in the queue.
    first: u64,
}

impl FlushOrder {
    /// Registers a write, and returns the generation to pass to `write_done`.
    pub(in crate::head) fn write_arrived(&mut self) -> u64 {
        if self.generations.is_empty() {
            self.generations.push_back(Generation::default());
        }
        let last = self.generations.len() - 1;
        self.generations[last].open += 1;
        self.first + last as u64
    }

    /// Registers the end of a write, and appends the flushes that this completes to `done`.
    pub(in crate::head) fn write_done(&mut self, generation: u64, done: &mut Vec<Key>) {
        self.generations[(generation - self.first) as usize].open -= 1;
        while self.generations.front().is_some_and(|g| g.open == 0) {
            let ended = self.generations.pop_front().expect("checked above");
            self.first += 1;
            done.extend(ended.flushes);
        }
    }

    /// Registers a flush. Returns `true` if it has nothing to wait for.
    pub(in crate::head) fn flush_arrived(&mut self, op: Key) -> bool {
        invariant!(
            self.generations.front().is_none_or(|oldest| oldest.open > 0),
            "a flush waits only while a write is in flight"
        );
        let Some(last) = self.generations.back_mut() else { return true };
        last.flushes.push(op);
        self.generations.push_back(Generation::default());
        false
    }

    pub(in crate::head) fn clear(&mut self) {
        *self = Self { generations: VecDeque::new(), first: self.first };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flush_waits_for_earlier_writes_only() {
        let mut order = FlushOrder::default();
        let mut done = Vec::new();
        assert!(order.flush_arrived(Key(9)));
        let a = order.write_arrived();
        let b = order.write_arrived();
        assert!(!order.flush_arrived(Key(1)));
        let c = order.write_arrived();
        assert!(!order.flush_arrived(Key(2)));
        assert!(!order.flush_arrived(Key(3)));
        order.write_done(c, &mut done);
        order.write_done(b, &mut done);
        assert!(done.is_empty());
        order.write_done(a, &mut done);
        assert_eq!(done, [Key(1), Key(2), Key(3)]);
        assert!(order.flush_arrived(Key(4)));
    }
}
