//! The event-loop building blocks of the I/O, store and meta threads. Each thread owns one
//! [`Reactor`], which wraps its io_uring, and one [`Mailbox`], through which other threads reach
//! it.

mod activity;
mod idle_poll;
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

/// `IORING_RECVSEND_POLL_FIRST`. A receive that directly follows another usually finds no data, so
/// the kernel should poll without first attempting it.
pub const POLL_FIRST: u16 = 1;
