//! The event queue of a run, ordered by virtual time. Ties are broken by the time at which
//! an event was originally due, and then by insertion order, so the order is deterministic.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::event::Event;

/// Events stay in the slots of `events`; the heap holds only their keys and slot numbers.
#[derive(Default)]
pub struct Queue {
    heap: BinaryHeap<Reverse<(u64, Rank, u64, u32)>>,
    events: Vec<Option<Event>>,
    free: Vec<u32>,
    order: u64,
    /// The rank of the event that was popped last.
    rank: Rank,
}

impl Queue {
    pub fn push(&mut self, at_us: u64, event: Event) {
        self.order += 1;
        self.put(at_us, (at_us, self.order), event);
    }

    /// Inserts an event with the rank of the one that was popped last. Events that wait for the end
    /// of the same pause therefore keep their order.
    pub fn defer(&mut self, at_us: u64, event: Event) {
        self.order += 1;
        self.put(at_us, self.rank, event);
    }

    fn put(&mut self, at_us: u64, rank: Rank, event: Event) {
        let slot = match self.free.pop() {
            Some(slot) => {
                self.events[slot as usize] = Some(event);
                slot
            }
            None => {
                self.events.push(Some(event));
                self.events.len() as u32 - 1
            }
        };
        self.heap.push(Reverse((at_us, rank, self.order, slot)));
    }

    pub fn pop(&mut self) -> Option<(u64, Event)> {
        let Reverse((at_us, rank, _, slot)) = self.heap.pop()?;
        self.rank = rank;
        self.free.push(slot);
        let event = self.events[slot as usize].take().expect("each slot is in the heap once");
        Some((at_us, event))
    }

    pub fn len(&self) -> usize {
        self.heap.len()
    }
}

/// The time at which an event was originally due, and its insertion number.
type Rank = (u64, u64);
