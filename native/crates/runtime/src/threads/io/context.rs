//! The part of an I/O thread that its event loop lends to the front ends and to the volumes.

use crate::ring::{BusyPoll, Reactor, Tag};

/// The ring and the clock of one I/O thread.
pub struct IoContext {
    /// The start of the current event-loop iteration.
    pub now_us: u64,
    pub reactor: Reactor<Tag>,
    pub busy_poll: BusyPoll,
}
