//! Simulated clients. Each issues one request at a time to any head of its volume, including
//! deposed ones. This module checks each reply and records the histories for the linearizability
//! check.

use std::collections::{BTreeMap, BTreeSet};

use shoal_engine::head::{ClientError, ClientOp, ClientReply, HeadEvent, Segment};
use shoal_types::{BLOCK_BYTES, HeadEpoch, VolumeId};

use super::SimCluster;
use super::event::Event;
use crate::check::value::{SECTOR_BYTES, SECTORS, fill, value_of};
use crate::check::{Action, Register};

/// A volume between two rollbacks: its ID, and the number of earlier rollbacks.
pub type Timeline = (VolumeId, usize);

pub struct Clients {
    in_flight: BTreeMap<u64, PendingOp>,
    /// The requests that were in flight when the histories were checked, and whose outcome counted as
    /// unknown. Their heads may still answer them during the liveness check.
    written_off: BTreeSet<u64>,
    next_op: u64,
    next_value: u64,
    /// A logical clock that gives each start and end of a request a distinct time.
    clock: u64,
    /// The history of each sampled sector, by timeline and sector number.
    pub histories: BTreeMap<(Timeline, u64), Register>,
    /// For each rollback of a volume, the newest head epoch before it.
    rollbacks: BTreeMap<VolumeId, Vec<HeadEpoch>>,
    /// The logical time at which each value was submitted.
    write_starts: BTreeMap<u64, u64>,
    /// Clients issue no more requests, because the final checks are about to run.
    pub stopped: bool,
    /// For each volume whose final read was issued, whether it has succeeded.
    pub final_reads: BTreeMap<VolumeId, bool>,
    /// The newest head of each volume that became active, and the logical time at which it did.
    served: BTreeMap<VolumeId, (HeadEpoch, u64)>,
}

#[derive(Clone, Debug)]
struct PendingOp {
    volume: VolumeId,
    /// `None` for the final read of a volume.
    client: Option<u64>,
    head: u64,
    head_epoch: HeadEpoch,
    start: u64,
    kind: OpKind,
    /// The first sector; `count` is in sectors too.
    from: u64,
    count: u64,
    /// The client has stopped waiting for the reply.
    abandoned: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OpKind {
    Read,
    /// Queries the allocated ranges. Each hole in the reply is checked like a read of zeros.
    Allocation,
    Write(u64),
    Flush,
}

impl OpKind {
    fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Allocation => "allocation",
            Self::Write(0) => "zero",
            Self::Write(_) => "write",
            Self::Flush => "flush",
        }
    }
}

/// Maximum number of abandoned requests. At the limit, clients keep waiting.
const ABANDONED_MAX: usize = 12;

impl Clients {
    pub fn new() -> Self {
        Self {
            in_flight: BTreeMap::new(),
            written_off: BTreeSet::new(),
            next_op: 1,
            next_value: 1,
            clock: 1,
            histories: BTreeMap::new(),
            rollbacks: BTreeMap::new(),
            write_starts: BTreeMap::new(),
            stopped: false,
            final_reads: BTreeMap::new(),
            served: BTreeMap::new(),
        }
    }

    pub fn tick(&mut self) -> u64 {
        self.clock += 1;
        self.clock
    }

    /// Returns the current timeline of the volume.
    pub fn timeline(&self, volume: VolumeId) -> Timeline {
        (volume, self.rollbacks.get(&volume).map_or(0, Vec::len))
    }

    /// Ends the volume's timeline. The heads up to `head_epoch` remain in the old one.
    pub fn roll_back(&mut self, volume: VolumeId, head_epoch: HeadEpoch) {
        self.rollbacks.entry(volume).or_default().push(head_epoch);
        self.final_reads.remove(&volume);
    }

    /// Sets the initial value of each sector in the volume's current timeline.
    pub fn start_from(&mut self, volume: VolumeId, content: &BTreeMap<u64, u64>) {
        let timeline = self.timeline(volume);
        let registers = content
            .iter()
            .map(|(sector, value)| ((timeline, *sector), Register::starting_with(*value)));
        self.histories.extend(registers);
    }

    /// Returns the logical time at which the write of `value` was submitted; 0 for zeros.
    pub fn write_start(&self, value: u64) -> u64 {
        self.write_starts.get(&value).copied().unwrap_or(0)
    }

    fn timeline_of(&self, pending: &PendingOp) -> Timeline {
        let epochs = self.rollbacks.get(&pending.volume).into_iter().flatten();
        (pending.volume, epochs.filter(|epoch| **epoch < pending.head_epoch).count())
    }

    /// Returns whether the volume was rolled back after the request's head was granted. The head's
    /// device was then detached by force, and its results have no meaning.
    fn is_rolled_back(&self, pending: &PendingOp) -> bool {
        self.timeline_of(pending) != self.timeline(pending.volume)
    }

    /// Records that every in-sync member has installed this head epoch, which fences all older
    /// heads.
    pub fn served(&mut self, volume: VolumeId, head_epoch: HeadEpoch) {
        let now = self.tick();
        let newest = self.served.entry(volume).or_insert((head_epoch, now));
        if newest.0 < head_epoch {
            *newest = (head_epoch, now);
        }
    }

    /// Returns whether a newer head was active before the request started. Such a write must never
    /// take effect.
    fn is_fenced(&self, pending: &PendingOp) -> bool {
        let newest = self.served.get(&pending.volume);
        newest.is_some_and(|(epoch, since)| *epoch > pending.head_epoch && *since < pending.start)
    }

    pub fn is_idle(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// Returns whether no request in flight can change this block.
    pub fn has_no_pending_write(&self, volume: VolumeId, block: u64) -> bool {
        let writes = |d: &PendingOp| matches!(d.kind, OpKind::Write(_)) && d.volume == volume;
        let overlaps =
            |d: &PendingOp| d.from < (block + 1) * SECTORS && block * SECTORS < d.from + d.count;
        !self.in_flight.values().any(|d| writes(d) && overlaps(d))
    }

    pub fn oldest(&self) -> String {
        format!("{:?}", self.in_flight.values().next())
    }

    fn refuse(&mut self, pending: &PendingOp, value: u64) {
        for sector in (pending.from..pending.from + pending.count).filter(|s| is_sampled(*s)) {
            let register = self.histories.entry((self.timeline_of(pending), sector)).or_default();
            register.refuse(pending.start, value, pending.head_epoch);
        }
    }

    fn add(&mut self, pending: &PendingOp, end: Option<u64>, action: impl Fn(u64) -> Action) {
        for sector in (pending.from..pending.from + pending.count).filter(|s| is_sampled(*s)) {
            let register = self.histories.entry((self.timeline_of(pending), sector)).or_default();
            register.add(pending.start, end, action(sector));
        }
    }
}

/// Histories are kept for the first, a middle and the last sector of each block.
pub fn is_sampled(sector: u64) -> bool {
    matches!(sector % SECTORS, 0 | 3 | 7)
}

/// Returns the value of each sector of a read, or `None` if the reply is not valid data.
pub fn sector_values(segments: &[Segment]) -> Option<Vec<u64>> {
    let mut values = Vec::new();
    for segment in segments {
        match segment {
            Segment::Data(data) => {
                for sector in data.chunks(SECTOR_BYTES) {
                    values.push(value_of(sector)?);
                }
            }
            Segment::Zeros(len) => values.resize(values.len() + len / SECTOR_BYTES, 0),
            Segment::Allocated(_) | Segment::Unchanged(_) => return None,
        }
    }
    Some(values)
}

impl SimCluster {
    pub fn issue_request(&mut self, volume: VolumeId, client: u64) {
        if self.clients.stopped || !self.committed.volumes.contains_key(&volume) {
            return;
        }
        let heads = self.targets_of(volume);
        // Clients usually pick the newest head, and sometimes one that may already be deposed.
        let newest = self.plan.shared.is_none() && self.rng.percent(70);
        let chosen = if newest { heads.last().copied() } else { self.rng.pick(&heads).copied() };
        let is_running = |id: &u64| {
            self.describe_target(*id)
                .is_some_and(|(peer, _)| self.remaining_pause_us(peer).is_none())
        };
        let Some(head) = chosen.filter(is_running) else {
            return self.schedule(20_000, Event::Client { volume, client });
        };
        let used = self.committed.volumes[&volume].used;
        let (kind, from, count) = if self.only_reads_at(head) {
            (OpKind::Read, self.rng.below(used) * self.plan.stride * SECTORS, SECTORS)
        } else {
            self.choose_op(used)
        };
        let kind = if self.is_write_protected(volume, from, count) { OpKind::Read } else { kind };
        self.submit(volume, Some(client), head, kind, from, count);
    }

    fn choose_op(&mut self, blocks: u64) -> (OpKind, u64, u64) {
        let stride = self.plan.stride;
        let first = self.rng.below(blocks) * stride;
        let max = if stride > 1 { 1 } else { (blocks - first).min(6) };
        let many = self.rng.percent(25);
        let count = if many { self.rng.range(1, max + 1) } else { 1 };
        self.clients.next_value += 1;
        let value = self.clients.next_value;
        let (from, sectors) = (first * SECTORS, count * SECTORS);
        match self.rng.below(100) {
            0..45 => (OpKind::Write(value), from, sectors),
            45..64 if self.plan.allocations => (OpKind::Allocation, from, sectors),
            78..82 if self.plan.few_allocations => (OpKind::Allocation, from, sectors),
            45..82 => (OpKind::Read, from, sectors),
            82..90 => (OpKind::Write(0), from, sectors),
            90..97 => {
                let skip = self.rng.below(SECTORS);
                let len = self.rng.range(1, sectors - skip + 1);
                let kind =
                    if self.rng.percent(25) { OpKind::Write(0) } else { OpKind::Write(value) };
                (kind, from + skip, len)
            }
            _ => (OpKind::Flush, 0, 0),
        }
    }

    fn submit(
        &mut self,
        volume: VolumeId,
        client: Option<u64>,
        head: u64,
        kind: OpKind,
        from: u64,
        count: u64,
    ) {
        let (offset, len) = (from * SECTOR_BYTES as u64, count * SECTOR_BYTES as u64);
        let op = match kind {
            OpKind::Read => ClientOp::Read { offset, len: len as u32 },
            OpKind::Allocation => ClientOp::Allocation { offset, len },
            OpKind::Write(0) => ClientOp::Zero { offset, len },
            OpKind::Write(value) => ClientOp::Write { offset, data: fill(value, count) },
            OpKind::Flush => ClientOp::Flush,
        };
        let (op_id, start) = (self.clients.next_op, self.clients.tick());
        self.clients.next_op += 1;
        if let (OpKind::Write(value @ 1..), Some(_)) = (kind, self.plan.snapshots) {
            self.clients.write_starts.insert(value, start);
        }
        let abandoned = false;
        // The endpoint of a shared volume outlives every head.
        let head_epoch = self.heads.get(&head).map_or(HeadEpoch(u32::MAX), |head| head.head_epoch);
        let pending =
            PendingOp { volume, client, head, head_epoch, start, kind, from, count, abandoned };
        self.note(|| format!("op {op_id}: {pending:?}"));
        self.clients.in_flight.insert(op_id, pending);
        self.counts.ops += 1;
        *self.counts.op_kinds.entry(kind.name()).or_default() += 1;
        if client.is_some() {
            let timeout_us = self.rng.range(50_000, 1_500_000);
            self.schedule(timeout_us, Event::ClientTimeout { op_id });
        }
        if self.heads.contains_key(&head) {
            self.head_event(head, HeadEvent::Request { op_id, op })
        } else {
            self.submit_shared(head, op_id, op)
        }
    }

    /// Lets the client issue its next request while this one stays in flight.
    pub fn on_client_timeout(&mut self, op_id: u64) {
        let abandoned = self.clients.in_flight.values().filter(|d| d.abandoned).count();
        let Some(pending) = self.clients.in_flight.get_mut(&op_id) else { return };
        if abandoned >= ABANDONED_MAX {
            return self.schedule(500_000, Event::ClientTimeout { op_id });
        }
        pending.abandoned = true;
        let (volume, client) =
            (pending.volume, pending.client.expect("final reads have no timeout"));
        self.schedule(1, Event::Client { volume, client });
    }

    /// Lets each request in flight be answered once after the histories have ended.
    pub fn write_off_requests(&mut self) {
        self.clients.written_off = self.clients.in_flight.keys().copied().collect();
    }

    /// Checks the reply to a request and records it in the histories.
    pub fn on_completed(&mut self, op_id: u64, result: Result<ClientReply, ClientError>) {
        if self.clients.written_off.remove(&op_id) {
            return;
        }
        let pending = self.clients.in_flight.remove(&op_id).expect("each request ends once");
        let end = self.clients.tick();
        self.trace.mix((op_id, result.is_ok()));
        let in_outage = result.is_ok() && pending.kind != OpKind::Flush && self.is_meta_outage();
        self.counts.ops_in_meta_outage += u64::from(in_outage);
        self.note(|| format!("op {op_id} ends: {:?}", result.as_ref().map(|_| ())));
        // A head serves each PG as soon as it has taken it over, before it is active in all. The old
        // cluster may also have evicted the replicas that the recovered one has chosen.
        if result.is_ok()
            && pending.kind != OpKind::Flush
            && (self.is_fenced(&pending) || self.is_inventory_closed())
            && self.end_if_old_cluster_serves(pending.head_epoch)
        {
            return;
        }
        self.check_result(&pending, end, result);
        self.schedule_next_request(&pending);
    }

    fn check_result(
        &mut self,
        pending: &PendingOp,
        end: u64,
        result: Result<ClientReply, ClientError>,
    ) {
        let head = pending.head;
        match (pending.kind, result) {
            (OpKind::Flush, Ok(ClientReply::Flushed)) => {}
            (kind, _) if self.clients.is_rolled_back(pending) => match kind {
                OpKind::Write(value) => self.end_unknown(pending, value, false),
                _ => self.on_read_failed(pending),
            },
            (OpKind::Write(_), Ok(_)) if self.is_fenced(pending) => {
                self.fail(format!("{pending:?} was accepted after a newer head became active"));
            }
            (OpKind::Write(value), Ok(ClientReply::Written)) => {
                self.clients.add(pending, Some(end), |_| Action::Write(value));
                self.check_acknowledged(head, pending.volume, pending.from, pending.count, value);
            }
            (OpKind::Read, Ok(ClientReply::Read(segments))) => {
                self.add_read(pending, end, segments);
                if pending.client.is_none() {
                    self.clients.final_reads.insert(pending.volume, true);
                }
            }
            (OpKind::Allocation, Ok(ClientReply::Read(segments))) => {
                self.add_holes(pending, end, segments);
            }
            (OpKind::Write(_), Err(ClientError::BadBlock { offset }))
                if !self.may_return_eio(pending.volume, offset / BLOCK_BYTES as u64) =>
            {
                self.fail(format!("{pending:?} failed on a corrupt block despite a good replica"));
            }
            (OpKind::Write(_), Err(ClientError::OutOfRange))
                if self.is_beyond_known_size(head, pending) =>
            {
                self.counts.ops_failed += 1;
            }
            (OpKind::Write(value), Err(error)) => {
                self.counts.ops_failed += 1;
                self.counts.no_space += u64::from(error == ClientError::NoSpace);
                self.end_unknown(pending, value, error == ClientError::NoSpace);
            }
            (_, Err(ClientError::Fenced | ClientError::Closed)) => self.counts.ops_failed += 1,
            (_, Err(ClientError::Deleted)) if self.may_lack_its_layer(pending) => {
                self.counts.ops_failed += 1;
            }
            (OpKind::Read | OpKind::Allocation, Err(ClientError::OutOfRange))
                if self.is_beyond_known_size(head, pending) =>
            {
                self.on_read_failed(pending);
            }
            (OpKind::Read, Err(ClientError::BadBlock { offset }))
                if self.may_return_eio(pending.volume, offset / BLOCK_BYTES as u64) =>
            {
                self.on_read_failed(pending);
            }
            (kind, result) => self.fail(format!("{kind:?} was answered with {result:?}")),
        }
    }

    /// Returns whether the volume was deleted, or a newer head may have merged the layer that the
    /// request's head writes to.
    fn may_lack_its_layer(&self, pending: &PendingOp) -> bool {
        let is_deposed = self
            .committed
            .volumes
            .get(&pending.volume)
            .is_some_and(|record| record.head_epoch > pending.head_epoch);
        self.committed.deleted.has(pending.volume) || (is_deposed && self.plan.snapshots.is_some())
    }

    /// Counts a read that failed with a permitted error. A final read is issued again.
    fn on_read_failed(&mut self, pending: &PendingOp) {
        self.counts.ops_failed += 1;
        if pending.client.is_none() {
            self.clients.final_reads.remove(&pending.volume);
        }
    }

    /// As [`Clients::is_fenced`], except where a recovery may have continued from stale replicas.
    fn is_fenced(&self, pending: &PendingOp) -> bool {
        let mut sectors = pending.from..pending.from + pending.count;
        self.clients.is_fenced(pending)
            && !sectors.any(|sector| self.may_be_stale(pending.volume, sector))
    }

    /// Returns whether the request is beyond the volume size that the head knows.
    fn is_beyond_known_size(&self, head: u64, pending: &PendingOp) -> bool {
        let used = self.describe_target(head).map_or(0, |(_, used)| used);
        pending.from + pending.count > self.plan.blocks_spanned(used) * SECTORS
    }

    /// Records a failed write. It may take effect at any later time, unless it went to a fenced
    /// head or was a single block without space. Of several blocks, some may have found space.
    fn end_unknown(&mut self, pending: &PendingOp, value: u64, no_space: bool) {
        let single = pending.from / SECTORS == (pending.from + pending.count - 1) / SECTORS;
        // An earlier head may have applied a write that was resent.
        let is_refused = no_space && single && !self.may_be_resent(value);
        if is_refused || self.is_fenced(pending) {
            return self.clients.refuse(pending, value);
        }
        self.clients.add(pending, None, |_| Action::Write(value));
    }

    fn schedule_next_request(&mut self, pending: &PendingOp) {
        if pending.abandoned {
            return;
        }
        let think = self.rng.below(self.plan.think_us) + 1;
        match pending.client {
            Some(client) => self.schedule(think, Event::Client { volume: pending.volume, client }),
            None => {
                self.clients.final_reads.entry(pending.volume).or_insert(false);
            }
        }
    }

    /// Records each hole of a block status as a read that returned zeros.
    fn add_holes(&mut self, pending: &PendingOp, end: u64, segments: Vec<Segment>) {
        let mut from = pending.from;
        for segment in segments {
            let count = (segment.len() / SECTOR_BYTES) as u64;
            if let Segment::Zeros(_) = segment {
                self.add_read(&PendingOp { from, count, ..pending.clone() }, end, vec![segment]);
            }
            from += count;
        }
        if from == pending.from || from > pending.from + pending.count {
            self.fail(format!("the status of {pending:?} ends at sector {from}"));
        }
    }

    fn add_read(&mut self, pending: &PendingOp, end: u64, segments: Vec<Segment>) {
        let Some(values) = sector_values(&segments).filter(|all| all.len() as u64 == pending.count)
        else {
            return self.fail(format!("{pending:?} returned wrong bytes"));
        };
        let value = |sector: u64| values[(sector - pending.from) as usize];
        self.clients.add(pending, Some(end), |sector| Action::Read(value(sector)));
    }

    /// Ends the requests of a head that is gone. Their outcome is unknown.
    pub fn abort_requests_of(&mut self, head: u64) {
        let of = |(id, d): (&u64, &PendingOp)| (d.head == head).then_some(*id);
        for op in self.clients.in_flight.iter().filter_map(of).collect::<Vec<_>>() {
            let pending = self.clients.in_flight.remove(&op).expect("listed");
            if let OpKind::Write(value) = pending.kind {
                self.end_unknown(&pending, value, false);
            }
            if pending.client.is_none() {
                self.clients.final_reads.remove(&pending.volume);
            }
            self.schedule_next_request(&pending);
        }
    }

    /// Issues the final read of the whole volume to its newest head.
    pub fn read_all(&mut self, volume: VolumeId) {
        if let Some(&head) = self.targets_of(volume).last() {
            self.clients.final_reads.insert(volume, false);
            let sectors = self.volume_blocks(volume) * SECTORS;
            self.submit(volume, None, head, OpKind::Read, 0, sectors);
        }
    }
}
