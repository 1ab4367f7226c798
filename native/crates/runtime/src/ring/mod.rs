//! One io_uring per thread, and the ways other threads wake it.

mod mailbox;
mod reactor;
mod sends;
mod tag;

#[cfg(test)]
mod tests;

pub use mailbox::{Mailbox, Sender, mailbox};
pub use reactor::{Completion, Reactor};
pub use sends::Sends;
pub use tag::Tag;

/// `IORING_RECVSEND_POLL_FIRST`: a receive that follows another finds nothing, mostly, so the kernel
/// need not look before it waits.
pub const POLL_FIRST: u16 = 1;
