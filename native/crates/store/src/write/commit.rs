//! Group commit. Ops wait in one queue, all ready ops at its front form a batch, and one batch is
//! in flight at a time.
//!
//! A batch changes the in-memory state when it is formed, but its effects are not visible until it
//! is durable: its ops stay incomplete, reads of its blocks wait, and a fold stops before it. A
//! failed write fences the store, so the in-memory state never needs a rollback.

use std::collections::VecDeque;

use bytes::Bytes;
use shoal_types::{HeadEpoch, PgEpoch, PgId, StoreError, StoreReply, VolumeId, mutant};

use shoal_types::fast_hash::FastMap;

use crate::index::Pins;
use crate::io::IoKind;
use crate::ondisk::batch::{BatchDraft, LogKind, LogPoint};
use crate::store::{IoUse, Store};
use crate::write::admission::Admission;
use crate::write::change::{Change, OP_RECORD_BYTES, Room};
use crate::write::space_reservation::releases_cells;

/// The most ops for which a new batch allocates memory in advance.
const EXPECTED_OPS_MAX: usize = 256;

/// An op that is not durable yet.
pub(crate) struct PendingOp {
    pub number: u64,
    pub token: u64,
    pub change: Change,
    /// Whether its cells are reserved. It cannot enter a batch before that.
    pub admitted: bool,
    /// Set if the op found no space: the LSN that the log tail must reach before it is rejected.
    pub waits_for: Option<u64>,
    /// Cells reserved for folding it.
    pub need: u64,
    /// Bytes that it adds to the tables in the root.
    pub rows: u64,
    /// Whether it may release cells that later ops would overwrite (see `space_reservation`).
    pub releases_cells: bool,
    /// Whether it commits a pending shard whose cells it may be able to take over.
    pub may_move: bool,
    /// Number of its ranges of direct data that are not durable yet.
    pub direct_left: u32,
    /// Whether it was admitted without knowing what its blocks hold (see `paging`).
    pub skips_pages: bool,
    pub pins: Pins,
}

/// The batch in flight.
struct InFlight {
    next: LogPoint,
    writes_left: u32,
    last_op: u64,
    /// Results that are withheld until the batch is durable.
    ops: Vec<DoneOp>,
}

struct DoneOp {
    token: u64,
    result: Result<StoreReply, StoreError>,
}

#[derive(Default)]
pub(crate) struct Commits {
    queue: VecDeque<PendingOp>,
    /// Number of admitted ops at the front of the queue.
    admitted: usize,
    in_flight: Option<InFlight>,
    /// What each op of the batch in flight modifies, so that overlapping reads can wait.
    in_flight_changes: Vec<(u64, Touched)>,
    next_op: u64,
    /// Cells reserved for queued ops.
    pub(crate) queued_need: u64,
    /// Bytes of table rows that admitted ops in the queue add.
    pub(crate) queued_rows: u64,
    /// Number of admitted ops in the queue that may release cells.
    queued_releasers: u64,
    heads: FastMap<VolumeId, HeadEpoch>,
    pgs: FastMap<PgId, PgEpoch>,
}

/// What an op modifies, retained after its data has moved to the dirty map.
pub(crate) enum Touched {
    Blocks { layer: shoal_types::LayerId, blocks: std::ops::Range<u64> },
    Layer(shoal_types::LayerId),
    Pg(PgId),
    Nothing,
}

impl Touched {
    /// Appends what the op `number` modifies to `list`, as one element or more.
    fn record(number: u64, change: &Change, list: &mut Vec<(u64, Self)>) {
        let touched = match change {
            Change::Assign(assign) if !assign.runs.is_empty() => {
                let ranges = assign.runs.iter().map(|run| run.block..run.block + run.blocks());
                return list.extend(
                    ranges.map(|blocks| (number, Self::Blocks { layer: assign.layer, blocks })),
                );
            }
            Change::OpenLayer { layer, .. }
            | Change::DeleteLayer { layer }
            | Change::ForgetLayer { layer } => Self::Layer(*layer),
            Change::DropPg { pg } => Self::Pg(*pg),
            Change::SplitPg(split) => {
                return list.extend([split.pg, split.upper()].map(|pg| (number, Self::Pg(pg))));
            }
            Change::Assign(_) | Change::Raise(_) => Self::Nothing,
        };
        list.push((number, touched));
    }

    fn overlaps(&self, pg: PgId, layer: shoal_types::LayerId, block: u64, blocks: u64) -> bool {
        match self {
            Self::Blocks { layer: l, blocks: range } => {
                *l == layer && range.start < block + blocks && block < range.end
            }
            Self::Layer(l) => *l == layer,
            Self::Pg(p) => *p == pg,
            Self::Nothing => false,
        }
    }
}

/// Records and data of the batch that is being formed.
#[derive(Default)]
pub(crate) struct Draft {
    pub records: Vec<u8>,
    pub count: u32,
    pub data: Vec<Bytes>,
    pub data_cells: u64,
    /// Number of blocks that its ops cover, whether or not they change them.
    pub blocks: u64,
}

impl Draft {
    /// Creates a draft with room for `count` writes of one block.
    fn for_ops(count: usize) -> Self {
        let records = Vec::with_capacity(count * OP_RECORD_BYTES);
        let data = Vec::with_capacity(count + 1);
        Self { records, data, ..Self::default() }
    }

    pub fn push(&mut self, record: &crate::ondisk::data_record::DataRecord) {
        record.encode(&mut self.records);
        self.count += 1;
    }
}

impl Commits {
    pub fn is_empty(&self) -> bool {
        self.queue.is_empty() && self.in_flight.is_none()
    }

    pub fn is_in_flight(&self) -> bool {
        self.in_flight.is_some()
    }

    /// Records that one range of the direct data of op `number` is durable.
    pub fn on_direct_range(&mut self, number: u64) {
        let at = self.queue.binary_search_by_key(&number, |op| op.number);
        let op = &mut self.queue[at.expect("an op stays queued until its data is written")];
        op.direct_left = op.direct_left.checked_sub(1).expect("each range was counted");
    }

    pub fn queued(&self) -> usize {
        self.queue.len()
    }

    pub fn queued_releasers(&self) -> u64 {
        self.queued_releasers
    }

    /// Returns whether the first op is waiting for a fold or purge to free cells.
    pub fn waits_for_space(&self) -> bool {
        self.queue.front().is_some_and(|op| !op.admitted && op.pins.is_ready())
    }

    pub fn head_epoch(&self, volume: VolumeId) -> HeadEpoch {
        self.heads.get(&volume).copied().unwrap_or_default()
    }

    pub fn pg_epoch(&self, pg: PgId) -> PgEpoch {
        self.pgs.get(&pg).copied().unwrap_or_default()
    }

    /// Returns the number of the last op that touches these blocks and is not durable yet.
    pub fn last_touching(
        &self,
        pg: PgId,
        layer: shoal_types::LayerId,
        block: u64,
        blocks: u64,
    ) -> Option<u64> {
        let queued = self.queue.iter().rev();
        let queued = queued.filter(|op| op.change.touches(pg, layer, block, blocks));
        let in_flight = self.in_flight_changes.iter().rev();
        let in_flight = in_flight.filter(|(_, t)| t.overlaps(pg, layer, block, blocks));
        queued.map(|op| op.number).chain(in_flight.map(|(n, _)| *n)).next()
    }

    /// Returns the number of the last op that is not durable yet.
    pub fn last(&self) -> Option<u64> {
        let in_flight = self.in_flight.as_ref().map(|f| f.last_op);
        self.queue.back().map(|op| op.number).or(in_flight)
    }

    /// Returns the number of the last op of the batch in flight.
    pub fn last_in_flight(&self) -> Option<u64> {
        self.in_flight.as_ref().map(|batch| batch.last_op)
    }

    /// Returns the number that the next op will get.
    pub fn next_op(&self) -> u64 {
        self.next_op
    }

    /// Returns the number of the first op that is not durable yet.
    pub fn first(&self) -> u64 {
        let in_flight = self.in_flight_changes.first().map(|(n, _)| *n);
        in_flight.or(self.queue.front().map(|op| op.number)).unwrap_or(self.next_op)
    }

    pub fn drain_tokens(&mut self) -> Vec<u64> {
        let in_flight = self.in_flight.take().into_iter().flat_map(|f| f.ops);
        let in_flight = in_flight.map(|op| op.token);
        in_flight.chain(self.queue.drain(..).map(|op| op.token)).collect()
    }

    /// Returns the LSN after the last batch that was formed, whether durable or in flight.
    pub fn formed_end(&self, head: LogPoint) -> u64 {
        self.in_flight.as_ref().map_or(head.lsn, |f| f.next.lsn)
    }

    /// Asserts that the ops which have left the queue returned all that was counted for them.
    fn assert_nothing_reserved(&self) {
        assert_eq!(self.admitted, 0, "an empty queue has no admitted op");
        assert_eq!(self.queued_need, 0, "an empty queue reserves no cell");
        assert_eq!(self.queued_rows, 0, "an empty queue reserves no table row");
        assert_eq!(self.queued_releasers, 0, "an empty queue releases no cell");
    }

    fn record_epochs(&mut self, change: &Change) {
        let mut head = |volume, epoch: HeadEpoch| {
            let seen = self.heads.entry(volume).or_default();
            *seen = epoch.max(*seen);
        };
        let mut pg = |pg, epoch: PgEpoch| {
            let seen = self.pgs.entry(pg).or_default();
            *seen = epoch.max(*seen);
        };
        match change {
            Change::Assign(a) => {
                if let Some(raise) = a.raise {
                    head(a.volume, raise.head_epoch);
                    pg(a.pg, raise.pg_epoch);
                }
            }
            Change::Raise(r) => {
                r.volumes.iter().for_each(|(v, e)| head(*v, *e));
                r.pgs.iter().for_each(|(p, e)| pg(*p, *e));
            }
            _ => {}
        }
    }
}

impl Store {
    pub(crate) fn enqueue(&mut self, token: u64, change: Change) {
        if !matches!(&change, Change::Assign(assign) if assign.room == Room::Resync) {
            // This op cannot become durable before the writes that are held.
            self.issue_direct(true);
        }
        let max_bytes = self.data_log.batch_cells_max() / 2 * 4096;
        if change.record_bytes() as u64 > max_bytes {
            return self.done(token, Err(StoreError::Unsupported));
        }
        let commits = &mut self.commits;
        commits.record_epochs(&change);
        let number = commits.next_op;
        commits.next_op += 1;
        let mut op = PendingOp {
            number,
            token,
            change,
            admitted: false,
            waits_for: None,
            need: 0,
            rows: 0,
            releases_cells: false,
            may_move: false,
            direct_left: 0,
            skips_pages: false,
            pins: Pins::default(),
        };
        self.record_activity();
        self.packer.has_clients = true;
        let is_next = self.commits.admitted == self.commits.queue.len();
        if !is_next {
            // Its pages can be read while it waits for the ops before it.
            self.choose_pages(&mut op);
        }
        self.commits.queue.push_back(op);
        if is_next {
            self.admit_queued();
        }
    }

    /// Admits queued ops and forms the next batch. Returns whether it made progress.
    pub(crate) fn pump_queue(&mut self) -> bool {
        let refused = self.admit_queued();
        if self.commits.in_flight.is_some() {
            return refused;
        }
        let formed = self.form_batch();
        if self.commits.queue.is_empty() {
            self.commits.assert_nothing_reserved();
            self.commits.heads.clear();
            self.commits.pgs.clear();
        }
        refused || formed
    }

    pub(crate) fn on_commit_io(&mut self) {
        let in_flight = self.commits.in_flight.as_mut().expect("a batch is in flight");
        in_flight.writes_left -= 1;
        if in_flight.writes_left > 0 {
            return;
        }
        let in_flight = self.commits.in_flight.take().expect("a batch is in flight");
        self.pace_fold(in_flight.next.lsn - self.data_log.head.lsn);
        self.data_log.advance_head(in_flight.next);
        self.commits.in_flight_changes.clear();
        for op in in_flight.ops {
            self.done(op.token, op.result);
        }
        self.start_waiting_reads();
    }

    /// Admits ops in order until one has to wait. Returns whether any was rejected.
    fn admit_queued(&mut self) -> bool {
        let mut refused = false;
        let mut i = self.commits.admitted;
        while i < self.commits.queue.len() {
            let mut op = self.commits.queue.remove(i).expect("within the queue");
            match self.admit(&mut op, i == 0) {
                Admission::Admitted => {
                    op.admitted = true;
                    op.releases_cells = releases_cells(&op.change);
                    op.rows = self.state.tables.growth(&op.change);
                    self.commits.queued_rows += op.rows;
                    self.commits.queued_releasers += u64::from(op.releases_cells);
                    self.commits.queue.insert(i, op);
                    i += 1;
                    self.commits.admitted = i;
                }
                Admission::Wait => {
                    self.commits.queue.insert(i, op);
                    return refused;
                }
                Admission::Refused => {
                    self.counters.refused_no_space += 1;
                    self.done(op.token, Err(StoreError::NoSpace));
                    refused = true;
                }
            }
        }
        if refused {
            self.start_waiting_reads();
        }
        refused
    }

    /// Moves the ready ops at the front of the queue into one batch and writes it.
    fn form_batch(&mut self) -> bool {
        if self.commits.admitted == 0 {
            return false;
        }
        let lsn = self.data_log.head.lsn;
        let expected = self.commits.admitted.min(EXPECTED_OPS_MAX);
        let mut draft = Draft::for_ops(expected);
        let mut ops = Vec::with_capacity(expected);
        let mut last_op = 0;
        while let Some(mut op) = self.commits.queue.pop_front() {
            let is_ready = op.admitted
                && op.direct_left == 0
                && !self.reads.must_precede(&op)
                && self.load_pages(&mut op)
                && self.fits(&draft, &op);
            if !is_ready || (op.may_move && !self.take_pending_cells(&mut op)) {
                self.commits.queue.push_front(op);
                break;
            }
            self.commits.admitted -= 1;
            self.commits.queued_need -= op.need;
            self.commits.queued_rows -= op.rows;
            self.commits.queued_releasers -= u64::from(op.releases_cells);
            last_op = op.number;
            draft.blocks += op.change.blocks();
            Touched::record(op.number, &op.change, &mut self.commits.in_flight_changes);
            let reserved = self.state.dirty.reserved() + op.need;
            let result = self.apply(lsn, op.change, &mut draft).map(|()| StoreReply::Done);
            assert!(self.state.dirty.reserved() <= reserved, "space is decided at admission");
            ops.push(DoneOp { token: op.token, result });
        }
        if ops.is_empty() {
            return false;
        }
        mutant!(AckEarly => ops.drain(..).for_each(|op| self.done(op.token, op.result)));
        if draft.count == 0 {
            // All ops are duplicates of changes that are already durable.
            self.commits.in_flight_changes.clear();
            ops.into_iter().for_each(|op| self.done(op.token, op.result));
            self.start_waiting_reads();
            return true;
        }
        self.send_batch(draft, ops, last_op);
        true
    }

    fn send_batch(&mut self, draft: Draft, ops: Vec<DoneOp>, last_op: u64) {
        assert!(self.commits.in_flight.is_none(), "one batch is in flight at a time");
        debug_assert_eq!(
            draft.data.iter().map(|data| data.len() as u64).sum::<u64>(),
            draft.data_cells * 4096,
            "the header counts the batch's data"
        );
        let at = self.data_log.head;
        let batch = BatchDraft {
            kind: LogKind::Data,
            at,
            start_id: self.start_id,
            other_head: self.meta_log.head.lsn,
            store_uuid: &self.identity.store_uuid,
            data_cells: draft.data_cells as u32,
            record_count: draft.count,
            records: &draft.records,
        };
        let (header, next) = batch.encode(self.seal);
        self.data_log.assert_fits(next);
        self.counters.commits += 1;
        self.counters.committed_bytes += (next.lsn - at.lsn) * 4096;
        let mut bufs = draft.data;
        bufs.insert(0, header);
        let writes = self.data_log.split(at.lsn, bufs);
        let writes_left = writes.len() as u32;
        self.commits.in_flight = Some(InFlight { next, writes_left, last_op, ops });
        for (offset, bufs) in writes {
            self.issue(IoUse::Commit, IoKind::Write { offset, bufs, durable: true });
        }
    }
}
