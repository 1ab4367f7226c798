//! What all parts of a store consult: its geometry, its budget, the clock, the in-memory state, and
//! the outbox through which they issue disk commands and complete ops.

use std::collections::VecDeque;

use bytes::Bytes;
use shoal_types::fast_hash::FastMap;
use shoal_types::{StoreError, StoreReply, invariant};

use crate::io::{DiskIo, IoId, IoKind, Output};
use crate::ondisk::codec::Seal;
use crate::ondisk::layout::{CELL_BYTES, Layout};
use crate::ondisk::packed_piece::PieceCodec;
use crate::ondisk::superblock::Superblock;
use crate::params::{Budget, Identity};
use crate::state::State;
use crate::stats::{ReadCounters, Stats};

pub(crate) struct Context {
    pub identity: Identity,
    /// The raw superblock, so that a repair preserves fields that only a newer version understands.
    pub superblock: Bytes,
    pub layout: Layout,
    /// The size of the disk when the store was opened. The layout is smaller if the store has not grown into it.
    pub found_cells: u64,
    pub seal: Seal,
    pub start_id: u64,
    pub budget: Budget,
    pub now_ms: u64,
    /// Set while the store is closing: the deadline of the last fold, in milliseconds.
    pub closing: Option<u64>,
    pub state: State,
    pub codec: PieceCodec,
    pub counters: Stats,
    pub reads: ReadCounters,
    pub out: Outbox,
}

impl Context {
    /// Returns whether the superblock permits the formats of cluster level 3.
    pub fn is_upgraded(&self) -> bool {
        Superblock::is_upgraded(&self.superblock)
    }
}

/// The purpose of a disk command, which determines the part that receives its completion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IoUse {
    /// Part of the data log batch in flight.
    DataLog,
    /// Part of the metadata log batch in flight.
    MetaLog,
    /// A direct write that starts at this cell.
    Direct(u64),
    /// A write or sync of a fold or a pack.
    Job,
    /// A write or sync of a checkpoint. A write of pages has their first cell; a write of the root,
    /// or a sync, has `None`.
    Checkpoint(Option<u64>),
    /// A checkpoint's read of `count` checksum pages of its current batch.
    CheckpointRead { first: usize, count: usize },
    /// A read of the index page in this cell.
    IndexPage(u64),
    /// The command in this slot of the metadata check.
    Check(usize),
    /// A write of a part of the saved cluster state.
    Map,
    /// A copy of a new superblock.
    Superblock,
    /// A discard of free cells.
    Discard,
    /// A wipe's read of a window.
    WipeRead,
    /// A write or the sync of a wipe.
    Wipe,
    /// One part of a read.
    Data { read: u64, part: usize },
    /// The read of one compressed piece, as a part of a larger read.
    Piece { read: u64, piece: usize },
    /// A checksum page that reads are waiting for.
    CrcPage(u64),
}

/// The outputs that the driver has not polled yet, and the disk commands in flight.
pub(crate) struct Outbox {
    outputs: VecDeque<Output>,
    in_flight: FastMap<u64, IoUse>,
    next_id: u64,
    is_fenced: bool,
}

impl Outbox {
    pub fn new(next_id: u64) -> Self {
        Self { outputs: VecDeque::new(), in_flight: FastMap::default(), next_id, is_fenced: false }
    }

    pub fn done(&mut self, token: u64, result: Result<StoreReply, StoreError>) {
        self.outputs.push_back(Output::Done { token, result });
    }

    pub fn issue(&mut self, usage: IoUse, kind: IoKind) {
        assert!(!self.is_fenced, "a fenced store does not access its disk");
        invariant!(kind.is_aligned(), "the command for {usage:?} covers whole cells");
        self.in_flight.insert(self.next_id, usage);
        self.outputs.push_back(Output::Io(DiskIo { id: IoId(self.next_id), kind }));
        self.next_id += 1;
    }

    pub fn read_cells(&mut self, usage: IoUse, first: u64, count: u64) {
        self.issue(usage, IoKind::Read { offset: first * CELL_BYTES, len: count * CELL_BYTES });
    }

    /// Returns the purpose of a command that has completed.
    pub fn complete(&mut self, id: IoId) -> IoUse {
        self.in_flight.remove(&id.0).expect("the command is in flight")
    }

    /// Asks the driver to poll again, unless an output makes it do so anyway.
    pub fn request_poll(&mut self) {
        if self.outputs.is_empty() {
            self.outputs.push_back(Output::More);
        }
    }

    pub fn pop(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    pub fn is_empty(&self) -> bool {
        self.outputs.is_empty()
    }

    pub fn is_disk_idle(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// Withdraws the commands that the driver has not polled yet, and forbids further ones.
    pub fn fence(&mut self) {
        self.is_fenced = true;
        self.outputs.retain(|output| matches!(output, Output::Done { .. }));
    }

    pub fn is_fenced(&self) -> bool {
        self.is_fenced
    }
}
