//! The head of a volume, which orders the volume's I/O and keeps its replicas identical.
//!
//! The caller creates a [`Head`], passes every event to [`Head::handle`], and executes the
//! resulting commands in order. It delivers a `Tick` at [`Head::next_deadline_us`]. A head serves a
//! single grant: after `Fenced` or `Released`, the next grant needs a new head.
//!
//! - A client request (`op`) is divided into sub-requests (`split`, `sub_request`). Each one holds
//!   a range lock on its blocks until it completes.
//! - A sub-request runs through `read_path` or `write_path`. `confirm` covers reads without a
//!   lease, `extents` skips unwritten ranges, and `space` handles full members.
//! - A PG (`pg`) receives a view (`views`), is taken over (`collect`, `roll_forward`), and then
//!   becomes active.
//! - `links` tracks each disk and its outstanding requests, and `timers` handles timeouts.

mod api;
mod closing;
mod collect;
mod confirm;
mod dispatch;
mod extents;
mod flush;
mod links;
mod merge;
mod op;
mod pg;
mod piece;
mod read_path;
mod refusal;
mod roll;
mod settle;
mod space;
mod split;
mod status;
mod timers;
mod undo;
mod views;
mod write_path;

use std::collections::{BTreeMap, VecDeque};

use shoal_types::{DiskId, HeadEpoch};

pub use api::{
    ClientError, ClientOp, ClientReply, HeadCommand, HeadConfig, HeadEvent, HeadPhase, HeadStatus,
    HeadTiming, OpTrace, ReadMode, ReportReason, Segment,
};

use crate::common::{Key, RangeLocks, Slab};
use confirm::Confirm;
use extents::Extents;
use flush::FlushOrder;
use links::{Disk, Sent};
use op::Op;
use pg::PgTable;
use piece::Piece;
use split::Zeros;

/// The state machine that orders and replicates the I/O of one volume.
///
/// The simulator's state search compares heads by their `Debug` output, and omits the fields
/// `trace: OpTrace` and `times: Times` by name.
#[derive(Clone, Debug)]
pub struct Head {
    config: HeadConfig,
    phase: HeadPhase,
    head_epoch: HeadEpoch,
    reads: ReadMode,
    now_us: u64,
    lease_until_us: u64,
    next_seq: u64,
    /// Whether `HeadCommand::Active` has been emitted.
    announced: bool,
    close_deadline_us: u64,
    pgs: PgTable,
    disks: BTreeMap<DiskId, Disk>,
    /// Whether any disk has no space for the volume's layer.
    layers_without_room: bool,
    ops: Slab<Op>,
    pieces: Slab<Piece>,
    sent: Slab<Sent>,
    locks: RangeLocks,
    extents: Extents,
    flushes: FlushOrder,
    confirm: Confirm,
    /// The sub-requests that hold their locks and can start.
    ready: VecDeque<Key>,
    zeros: Zeros,
    /// The writes to resend, ordered by time, as (due time, sub-request, target index).
    retries: VecDeque<(u64, Key, u8)>,
    /// The sub-requests that have no replica to read from. Every tick retries them.
    starved: Vec<Key>,
    /// The PGs whose watermark has not been sent yet.
    to_settle: Vec<pg::Slot>,
    /// A scratch buffer for `RangeLocks::release`.
    freed: Vec<Key>,
    alarm: timers::Alarm,
    out: Vec<HeadCommand>,
}

impl Head {
    /// Creates a head in the phase [`HeadPhase::Waiting`].
    ///
    /// # Panics
    /// If `pg_count` is not a power of two, or if `blocks_per_extent` or `min_in_sync` is 0.
    pub fn new(config: HeadConfig) -> Self {
        assert!(config.pg_count.is_power_of_two(), "pg_count must be a power of two");
        assert!(
            config.blocks_per_extent > 0 && config.min_in_sync > 0,
            "blocks_per_extent and min_in_sync must not be 0"
        );
        let mut head = Self {
            config,
            phase: HeadPhase::Waiting,
            head_epoch: HeadEpoch::ZERO,
            reads: ReadMode::Confirmed,
            now_us: 0,
            lease_until_us: 0,
            next_seq: 1,
            announced: false,
            close_deadline_us: u64::MAX,
            pgs: PgTable::default(),
            disks: BTreeMap::new(),
            layers_without_room: false,
            ops: Slab::default(),
            pieces: Slab::default(),
            sent: Slab::default(),
            locks: RangeLocks::default(),
            extents: Extents::default(),
            flushes: FlushOrder::default(),
            confirm: Confirm::default(),
            ready: VecDeque::new(),
            zeros: Zeros::default(),
            retries: VecDeque::new(),
            starved: Vec::new(),
            to_settle: Vec::new(),
            freed: Vec::new(),
            alarm: timers::Alarm::default(),
            out: Vec::new(),
        };
        head.add_pgs();
        head
    }

    /// Processes one event at time `now_us`, and appends the resulting commands to `commands`. A
    /// time earlier than that of a previous call is treated as that previous time.
    ///
    /// # Panics
    /// On a second grant, a grant of epoch zero, a `min_in_sync` of 0, or a view that has no
    /// in-sync member or more than eight targets. Also if the head exhausts its 48-bit sequence
    /// numbers.
    pub fn handle(&mut self, now_us: u64, event: HeadEvent, commands: &mut Vec<HeadCommand>) {
        self.now_us = self.now_us.max(now_us);
        if self.is_over() {
            self.refuse_after_the_end(event);
        } else {
            self.dispatch(event);
            self.pump();
        }
        self.set_alarm();
        commands.append(&mut self.out);
    }

    fn is_over(&self) -> bool {
        matches!(self.phase, HeadPhase::Released | HeadPhase::Fenced)
    }

    fn is_granted(&self) -> bool {
        self.head_epoch != HeadEpoch::ZERO
    }
}
