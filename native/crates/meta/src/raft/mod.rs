//! Raft consensus: a sans-IO wrapper around raft-rs that owns the log and the cluster state. The
//! service feeds it ticks, messages and proposals, and receives messages, applied commands and
//! confirmed reads.
//!
//! The library never parses bytes from the network. Messages use this crate's codec, and `admit`
//! drops those that a correct peer could not have sent. If the library panics regardless, it is
//! rebuilt from the durable log; the cluster state is kept outside it.

mod admit;
mod alone;
mod conf_change;
mod config;
mod election;
mod log_cache;
mod log_start;
mod message;
mod node;
mod pending_reads;
mod ready;
mod rebuild;

pub use admit::Refused;
pub use config::RaftConfig;
pub use log_start::{LogStart, OutdatedFiles};
pub(crate) use log_start::{check_snapshot, compact_to, restart_from};
pub use message::{MESSAGE_BYTES_MAX, MessageKind, RaftMessage};
pub use node::{Effects, Fatal, NotProposed, RaftNode};
pub use node::{bootstrap, bootstrap_recovered, committed_state};

#[cfg(test)]
pub(crate) mod tests;
