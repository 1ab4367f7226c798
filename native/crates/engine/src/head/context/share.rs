//! The part of a divided volume that one head serves (`docs/internals/lanes.md`, rule L1).

/// The assignment of a volume's PGs to its lanes, and the lane that one head is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Share {
    /// The head's own lane; `None` for the front, which has no PG.
    pub(crate) lane: Option<u8>,
    /// The number of lanes, which is at most `pg_count`.
    pub(crate) lanes: u8,
    /// The number of PGs at the time of the division. Both halves of a later split have the lane of
    /// their parent.
    pub(crate) pg_count: u32,
}

impl Share {
    /// Returns the lane of the PG with this index.
    pub(crate) fn lane_of(self, pg_index: u32) -> u8 {
        ((pg_index & (self.pg_count - 1)) % u32::from(self.lanes)) as u8
    }

    pub(crate) fn has(self, pg_index: u32) -> bool {
        self.lane == Some(self.lane_of(pg_index))
    }
}
