//! The write path. An op is validated (`change`), gets its index pages (`paging`) and its space (`admission`,
//! `space_reservation`), waits in the queue (`commit`), and is applied to memory and a log batch
//! (`apply`). See docs/internals/store.md, "Write path".

pub mod admission;
mod apply;
pub mod change;
pub mod commit;
pub mod direct;
mod paging;
mod shard_move;
mod space_reservation;
