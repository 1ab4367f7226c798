//! The messages between a [`DivisibleHead`](super::DivisibleHead) and its [`Lane`]s.
//!
//! The caller carries them without reading them. Each direction of each lane must deliver its messages in
//! order, and may delay them for any time.

use std::ops::Range;

use bytes::Bytes;
use shoal_types::{HeadEpoch, PgView};

use super::lane::Lane;
use crate::client::{ClientOp, OpResult};
use crate::head::{ChainReport, Head, HeadEvent, OpTrace};

/// The most lanes into which a volume can be divided.
pub const LANES_MAX: u8 = 16;

/// The number of bits of a `refresh_id` that a head counts in. A lane puts its ID above them.
const REFRESH_BITS: u32 = 32;

/// Identifies a lane among all those that a head has ever had.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LaneId {
    /// The number of the division, from 1.
    pub(super) division: u32,
    pub(super) index: u8,
}

impl LaneId {
    /// Marks the ID of a lane's request for a view, so that only this lane takes the response as its own.
    pub(super) fn mark(self, refresh_id: u64) -> u64 {
        // The division wraps, but the highest bit keeps the mark from being 0.
        let mark = 1 << 31 | self.division << 8 | u32::from(self.index);
        u64::from(mark) << REFRESH_BITS | refresh_id
    }

    /// Returns the ID that this lane has marked, or `None` if another head made the request.
    pub(super) fn unmark(self, marked: u64) -> Option<u64> {
        let refresh_id = marked & ((1 << REFRESH_BITS) - 1);
        (self.mark(refresh_id) == marked).then_some(refresh_id)
    }

    pub(super) fn is_marked(refresh_id: u64) -> bool {
        refresh_id >> REFRESH_BITS != 0
    }
}

/// A message for the place at which a lane runs.
#[derive(Debug)]
pub enum LaneOrder {
    /// Runs this lane, as a requester of its own. All later orders with its index are for it.
    Start(Box<Lane>),
    /// Passes this to [`Lane::obey`].
    Instruct(Instruction),
}

/// An input of a running lane.
#[derive(Clone, Debug)]
pub struct Instruction(pub(super) Directive);

impl Instruction {
    /// Returns the PG views that the instruction carries.
    pub fn views(&self) -> &[PgView] {
        match &self.0 {
            Directive::Event(event) => event.views(),
            _ => &[],
        }
    }
}

#[derive(Clone, Debug)]
pub(super) enum Directive {
    /// A part of a client's request.
    Request(Part),
    /// An event of the supervisor.
    Event(HeadEvent),
    /// Switch to the new layer of the snapshot that the chain orders (rule L5).
    Switch,
    /// Start no step of a sweep, and send [`Note::Idle`] whenever nothing is in flight.
    Pause,
    Resume,
    /// Send the watermarks and end, because the head has been released.
    Release,
    /// End without sending anything.
    Stop,
}

/// The part of a client's request that one lane serves.
#[derive(Clone, Debug)]
pub(super) struct Part {
    pub(super) id: u64,
    pub(super) op: ClientOp,
    /// When the router received the request. The lane's clock may have been read before that, and the
    /// lease must hold at a later time (rule 28).
    pub(super) arrived_us: u64,
    /// Whether a read continues a sequential scan (rule C8).
    pub(super) is_scan: bool,
}

/// A client's read or write, without its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Transfer {
    /// The start of the range, in bytes.
    pub offset: u64,
    /// The length of the range, in bytes.
    pub len: u32,
    /// Whether the data goes to the volume.
    pub is_write: bool,
}

impl Transfer {
    /// Returns the transfer of a read or a write, and `None` for any other request.
    pub fn of(op: &ClientOp) -> Option<Self> {
        match *op {
            ClientOp::Read { offset, len } => Some(Self { offset, len, is_write: false }),
            ClientOp::Write { offset, ref data } => {
                Some(Self { offset, len: data.len().try_into().ok()?, is_write: true })
            }
            _ => None,
        }
    }

    /// Returns the request. `data` is that of a write, and `None` for a read.
    ///
    /// # Panics
    /// If `data` does not fit the transfer.
    pub fn into_op(self, data: Option<Bytes>) -> ClientOp {
        let Self { offset, len, is_write } = self;
        let expected = is_write.then_some(len as usize);
        assert_eq!(data.as_ref().map(Bytes::len), expected, "only a write has data, and all of it");
        data.map_or(ClientOp::Read { offset, len }, |data| ClientOp::Write { offset, data })
    }

    pub(super) fn range(self) -> Range<u64> {
        self.offset..self.offset.saturating_add(self.len.into())
    }
}

/// A request that [`DivisibleHead::route_bare`](super::DivisibleHead::route_bare) has routed. The lane's
/// thread supplies the data of a write, or passes the request to [`Lane::refuse`].
#[derive(Debug)]
pub struct BareRequest {
    pub(super) id: u64,
    pub(super) transfer: Transfer,
    pub(super) arrived_us: u64,
    pub(super) is_scan: bool,
}

impl BareRequest {
    /// Returns the ID under which [`LaneReport::result_mut`] has the result. It is unique in the lane.
    pub fn id(&self) -> u64 {
        self.id
    }

    /// Returns what the client has requested.
    pub fn transfer(&self) -> Transfer {
        self.transfer
    }

    /// Returns the instruction for [`Lane::obey`]. `data` is as for [`Transfer::into_op`].
    pub fn into_instruction(self, data: Option<Bytes>) -> Instruction {
        let Self { id, transfer, arrived_us, is_scan } = self;
        Instruction(Directive::Request(Part {
            id,
            op: transfer.into_op(data),
            arrived_us,
            is_scan,
        }))
    }
}

/// A message from a lane for [`DivisibleHead::on_report`](super::DivisibleHead::on_report).
#[derive(Debug)]
pub struct LaneReport {
    pub(super) from: LaneId,
    pub(super) note: Note,
}

impl LaneReport {
    /// Returns the ID and the result of a request, if the report completes one.
    pub fn result_mut(&mut self) -> Option<(u64, &mut OpResult)> {
        match &mut self.note {
            Note::Completed { id, result, .. } => Some((*id, result)),
            _ => None,
        }
    }
}

/// The content of a report. `seen` counts the coordinator's broadcasts that the lane had
/// received. A statement is void if the coordinator has sent more.
#[derive(Debug)]
pub(super) enum Note {
    Completed {
        id: u64,
        result: OpResult,
        trace: OpTrace,
    },
    Chain(ChainReport),
    Pgs(PgCounts),
    ReadyToCut {
        seen: u64,
    },
    /// The lane is paused and has nothing in flight. `head` is a copy of its state.
    Idle {
        seen: u64,
        head: Box<Head>,
    },
    Fenced {
        installed: HeadEpoch,
    },
}

/// The state of a lane's PGs, for [`HeadStatus`](crate::head::HeadStatus).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PgCounts {
    pub(super) all: u32,
    pub(super) active: u32,
    pub(super) below_min: u32,
}

impl PgCounts {
    pub(super) fn of(head: &Head) -> Self {
        let status = head.status();
        Self { all: status.pgs, active: status.pgs_active, below_min: status.pgs_below_min }
    }
}
