//! The table of a connection's requests that have been accepted and have no reply yet. It assigns
//! their tags and sums the memory that they pin.

use crate::request::Tag;

/// What a connection must remember to reply to a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InFlight {
    pub cookie: u64,
    pub command: u16,
    pub flags: u16,
    pub offset: u64,
    pub length: u32,
    /// The bytes of a read, or the contexts of a block status query, that have already been sent.
    pub covered: u64,
    /// Whether an error chunk was sent, which fails the request regardless of later chunks.
    pub failed: bool,
    /// The bytes that the request counts against the connection's limit.
    pub cost: u64,
}

/// Requests by tag. A tag combines a slot index with that slot's generation, so a stale tag is
/// detected.
#[derive(Default)]
pub struct InFlightTable {
    slots: Vec<(u32, Option<InFlight>)>,
    free: Vec<u32>,
    cost: u64,
}

impl InFlightTable {
    pub fn len(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn cost(&self) -> u64 {
        self.cost
    }

    pub fn insert(&mut self, pending: InFlight) -> Tag {
        self.cost += pending.cost;
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push((0, None));
            self.slots.len() as u32 - 1
        });
        let (generation, entry) = &mut self.slots[slot as usize];
        *generation = generation.wrapping_add(1);
        *entry = Some(pending);
        Tag(u64::from(*generation) << 32 | u64::from(slot))
    }

    /// Returns the request with `tag`. Panics if it has been removed, since a second reply is a
    /// bug.
    pub fn get_mut(&mut self, tag: Tag) -> &mut InFlight {
        let (generation, entry) = &mut self.slots[tag.0 as u32 as usize];
        assert!(u64::from(*generation) == tag.0 >> 32, "{tag:?} is not in flight");
        entry.as_mut().unwrap_or_else(|| panic!("{tag:?} is not in flight"))
    }

    /// Subtracts `cost` bytes from the total, after the caller has subtracted them from one
    /// request.
    pub fn refund(&mut self, cost: u64) {
        self.cost -= cost;
    }

    pub fn remove(&mut self, tag: Tag) -> InFlight {
        let pending = *self.get_mut(tag);
        let slot = tag.0 as u32;
        self.slots[slot as usize].1 = None;
        self.free.push(slot);
        self.cost -= pending.cost;
        pending
    }
}
