//! The parts of the write path. An op is validated (`change`), waits in the commit `queue`, gets its
//! index pages (`paging`) and its space (`admission`, `capacity`, `space_reservation`), and is applied
//! to memory and a log batch (`apply`). See docs/internals/store.md, "Write path".

pub mod admission;
pub mod apply;
pub mod capacity;
pub mod change;
pub mod direct;
mod paging;
pub mod queue;
pub mod shard_move;
mod space_reservation;
