//! The values that the front ends (NBD, ublk and the load generator) return to their I/O thread.

use shoal_engine::head::ClientOp;

use super::message::MovedClient;
use super::{HeadKey, OpKind};

/// Work that a front end asks its thread to do.
pub enum FrontAction {
    /// Submits an operation to a head. `op_id` identifies it in the completion.
    Submit { head: HeadKey, op_id: u64, op: ClientOp },
    /// Moves an NBD client to the I/O thread with this index.
    Move { thread: usize, client: Box<MovedClient> },
}

/// The kind and byte range of a completed operation, for metrics.
pub struct Completed {
    pub kind: OpKind,
    pub offset: u64,
    pub length: u64,
}
