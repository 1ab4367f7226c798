//! The state of the search: one volume on one PG with three members, and the steps that can follow.
//! It runs the production `Head`, `Member` and `PgRecord`. Packets arrive in any order, and store
//! operations are durable immediately.

use shoal_engine::head::{
    ClientOp, Head, HeadCommand, HeadConfig, HeadEvent, HeadTiming, ReadMode,
};
use shoal_engine::insync::PgRecord;
use shoal_engine::member::{Member, MemberConfig, MemberEvent, MemberOutput, ReplyTo};
use shoal_types::rng::SeededRng;
use shoal_types::{
    DiskId, HeadEpoch, LayerId, LineageId, PgEpoch, PgId, PolicyId, Reply, Request, Version,
    VolumeId,
};

use super::shared::Shared;
use crate::history::value::{SECTORS, fill};
use crate::history::{Action as Effect, Register};
use crate::store::model::ModelStore;

pub const PG: PgId = PgId::new(1, 0);
pub const VOLUME: VolumeId = VolumeId(1);
pub const LAYER: LayerId = LayerId(10);
const BLOCK: u64 = 4096;
/// Capacity of a store in blocks, which a search never exhausts.
const CAPACITY_BLOCKS: usize = 100;

/// The number of requests and faults of each kind that may still occur.
#[derive(Clone, Debug, Default, Hash)]
pub struct Budget {
    /// Client writes of one block.
    pub writes: u32,
    /// Client reads of one block.
    pub reads: u32,
    /// Evictions of a member from the in-sync set.
    pub removals: u32,
    /// Joins, including restarts of a failed join.
    pub joins: u32,
    /// Takeovers by a new head.
    pub takeovers: u32,
    /// Crashes of a member, each followed by an immediate restart.
    pub member_crashes: u32,
    /// Crashes of a head.
    pub head_crashes: u32,
    /// Broken connections between a head and a member.
    pub breaks: u32,
    /// Timer expirations at a head.
    pub ticks: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Requester {
    Head(u64),
    Member(DiskId),
}

#[derive(Clone, Debug)]
pub enum Packet {
    Request { disk: DiskId, requester: Requester, id: u64, request: Request },
    Reply { disk: DiskId, requester: Requester, id: u64, reply: Reply },
    JoinDone { disk: DiskId, join_at: PgEpoch, source: DiskId },
    JoinFailed { disk: DiskId, join_at: PgEpoch },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Deliver(usize),
    SendViewToHead(usize),
    SendViewToMember(usize),
    Write { head: usize, block: u64 },
    Read { head: usize, block: u64 },
    Remove(DiskId),
    Join(DiskId),
    Takeover,
    CrashMember(usize),
    CrashHead(usize),
    Break { head: usize, disk: DiskId },
    Tick(usize),
}

#[derive(Clone, Debug)]
pub struct HeadSlot {
    pub id: u64,
    pub head: Head,
    pub epoch: HeadEpoch,
    pub(super) view_epoch: PgEpoch,
    now_us: u64,
    pub active: bool,
}

#[derive(Clone, Debug)]
pub struct MemberSlot {
    pub disk: DiskId,
    pub member: Member,
    pub store: ModelStore,
    fit: bool,
    view_epoch: PgEpoch,
    pub(super) replies: Vec<(u64, Requester, u64)>,
    next_reply: u64,
}

#[derive(Clone, Debug)]
pub(super) struct PendingOp {
    pub(super) op: u64,
    pub(super) head: u64,
    pub(super) block: u64,
    pub(super) start: u64,
    /// The value of a write; `None` for a read.
    pub(super) value: Option<u64>,
}

#[derive(Clone, Debug)]
pub struct SearchState {
    pub record: PgRecord,
    pub epoch: HeadEpoch,
    pub lease: bool,
    pub heads: Vec<Shared<HeadSlot>>,
    pub members: Vec<Shared<MemberSlot>>,
    pub net: Vec<Shared<Packet>>,
    pub budget: Budget,
    pub(super) blocks: u64,
    pub(super) pending: Vec<PendingOp>,
    pub histories: Vec<Register>,
    pub(super) acked: Vec<(u64, Version)>,
    next: u64,
    clock: u64,
    pub violation: Option<String>,
}

impl SearchState {
    pub fn new(
        record: PgRecord,
        stores: Vec<ModelStore>,
        blocks: u64,
        lease: bool,
        budget: Budget,
    ) -> Self {
        let member = |(i, store): (usize, ModelStore)| {
            let disk = record.members[i].disk;
            MemberSlot::open(disk, store, !record.members[i].full).into()
        };
        let members = stores.into_iter().enumerate().map(member).collect();
        let histories = vec![Register::default(); blocks as usize];
        Self {
            record,
            epoch: HeadEpoch(1),
            lease,
            heads: Vec::new(),
            members,
            net: Vec::new(),
            budget,
            blocks,
            pending: Vec::new(),
            histories,
            acked: Vec::new(),
            next: 1_000,
            clock: 1,
            violation: None,
        }
    }

    /// Records a write that was acknowledged before the search started.
    pub fn add_acknowledged_write(&mut self, block: u64, value: u64, version: Version) {
        let start = self.tick();
        let end = self.tick();
        self.histories[block as usize].add(start, Some(end), Effect::Write(value));
        self.acked.push((block, version));
    }

    /// Records an earlier write that was never acknowledged, but that some member may hold.
    pub fn add_unacknowledged_write(&mut self, block: u64, value: u64) {
        let start = self.tick();
        self.histories[block as usize].add(start, None, Effect::Write(value));
    }

    pub(super) fn tick(&mut self) -> u64 {
        self.clock += 1;
        self.clock
    }

    /// Returns every step that is possible in this state.
    pub fn steps(&self) -> Vec<Step> {
        let mut steps: Vec<Step> = (0..self.net.len()).map(Step::Deliver).collect();
        let b = &self.budget;
        for (i, slot) in self.heads.iter().enumerate() {
            if slot.view_epoch < self.record.epoch {
                steps.push(Step::SendViewToHead(i));
            }
            for block in 0..self.blocks {
                if b.writes > 0 {
                    steps.push(Step::Write { head: i, block });
                }
                if b.reads > 0 {
                    steps.push(Step::Read { head: i, block });
                }
            }
            if b.head_crashes > 0 {
                steps.push(Step::CrashHead(i));
            }
            if b.breaks > 0 {
                steps.extend(self.members.iter().map(|m| Step::Break { head: i, disk: m.disk }));
            }
            if b.ticks > 0 && slot.head.next_deadline_us().is_some() {
                steps.push(Step::Tick(i));
            }
        }
        for (i, slot) in self.members.iter().enumerate() {
            if slot.view_epoch < self.record.epoch {
                steps.push(Step::SendViewToMember(i));
            }
            if b.member_crashes > 0 {
                steps.push(Step::CrashMember(i));
            }
            let in_sync = self.record.is_in_sync(slot.disk);
            if b.removals > 0 && in_sync && self.record.in_sync.len() > 1 {
                steps.push(Step::Remove(slot.disk));
            }
            if b.joins > 0 && !in_sync && self.record.joining.is_none() {
                steps.push(Step::Join(slot.disk));
            }
        }
        if b.takeovers > 0 {
            steps.push(Step::Takeover);
        }
        steps
    }

    pub fn apply(&mut self, step: Step) {
        match step {
            Step::Deliver(i) => {
                let packet = self.net.remove(i);
                self.deliver(packet.into_inner());
            }
            Step::SendViewToHead(i) => {
                self.heads[i].view_epoch = self.record.epoch;
                self.head_event(self.heads[i].id, HeadEvent::View(self.record.view()));
            }
            Step::SendViewToMember(i) => self.send_view_to_member(i),
            Step::Write { head, block } => self.client(head, block, true),
            Step::Read { head, block } => self.client(head, block, false),
            Step::Remove(disk) => {
                self.budget.removals -= 1;
                self.record.remove(disk, None).expect("another member is in sync");
            }
            Step::Join(disk) => {
                self.budget.joins -= 1;
                self.record.join(disk, self.record.epoch).expect("the PG has no joiner");
            }
            Step::Takeover => {
                self.budget.takeovers -= 1;
                self.take_over();
            }
            Step::CrashMember(i) => self.crash_member(i),
            Step::CrashHead(i) => {
                self.budget.head_crashes -= 1;
                self.drop_head(self.heads[i].id);
            }
            Step::Break { head, disk } => {
                self.budget.breaks -= 1;
                let id = self.heads[head].id;
                self.reconnect(id, disk);
            }
            Step::Tick(i) => {
                self.budget.ticks -= 1;
                let slot = &mut self.heads[i];
                slot.now_us = slot.head.next_deadline_us().unwrap_or(0).max(slot.now_us);
                self.head_event(self.heads[i].id, HeadEvent::Tick);
            }
        }
        self.check_idle_members_agree();
    }

    fn deliver(&mut self, packet: Packet) {
        match packet {
            Packet::Request { disk, requester, id, request } => {
                let slot = self.slot(disk);
                let to = slot.next_reply;
                slot.next_reply += 1;
                slot.replies.push((to, requester, id));
                self.member_event(disk, MemberEvent::Request { to: ReplyTo(to), request });
            }
            Packet::Reply { disk, requester: Requester::Head(head), id, reply } => {
                self.head_event(head, HeadEvent::Reply { disk, request_id: id, reply });
            }
            Packet::Reply { disk, requester: Requester::Member(joiner), id, reply } => {
                self.member_event(joiner, MemberEvent::RemoteReply { disk, request_id: id, reply });
            }
            Packet::JoinDone { disk, join_at, source } => {
                if self.record.mark_in_sync(disk, join_at, source).is_ok() {
                    self.check_acked("a joiner became in sync");
                }
            }
            Packet::JoinFailed { disk, join_at } => {
                let current =
                    self.record.joining.is_some_and(|j| j.disk == disk && j.join_at == join_at);
                if current && self.budget.joins > 0 {
                    self.budget.joins -= 1;
                    self.record.join(disk, self.record.epoch).expect("the disk is joining");
                } else if current {
                    self.record.cancel_join(disk, None).expect("the disk is joining");
                }
            }
        }
    }

    pub fn take_over(&mut self) {
        if self.lease {
            // Rule 11: the old head's lease has expired.
            for id in self.heads.iter().map(|h| h.id).collect::<Vec<_>>() {
                self.head_event(id, HeadEvent::Lease { valid_until_us: 0 });
            }
        }
        self.epoch = self.epoch.next();
        let id = self.epoch.0.into();
        let slot = HeadSlot {
            id,
            head: Head::new(config(self.blocks)),
            epoch: self.epoch,
            view_epoch: self.record.epoch,
            now_us: 1,
            active: false,
        };
        self.heads.push(slot.into());
        if self.lease {
            self.head_event(id, HeadEvent::Lease { valid_until_us: u64::MAX });
        }
        let head_epoch = self.epoch;
        let views = vec![self.record.view()];
        let reads = if self.lease { ReadMode::Lease } else { ReadMode::Confirmed };
        self.head_event(id, HeadEvent::Granted { head_epoch, reads, views });
    }

    fn client(&mut self, head: usize, block: u64, write: bool) {
        let left = if write { &mut self.budget.writes } else { &mut self.budget.reads };
        *left -= 1;
        self.submit(head, block, write.then_some(self.next));
    }

    /// Submits a write of zeros. Only prepared starts use this.
    pub(super) fn zero(&mut self, head: usize, block: u64) {
        self.submit(head, block, Some(0));
    }

    fn submit(&mut self, head: usize, block: u64, value: Option<u64>) {
        let head = self.heads[head].id;
        let op = self.next;
        let start = self.tick();
        self.next += 1;
        self.pending.push(PendingOp { op, head, block, start, value });
        let offset = block * BLOCK;
        let request = match value {
            Some(0) => ClientOp::Zero { offset, len: BLOCK },
            Some(value) => ClientOp::Write { offset, data: fill(value, SECTORS) },
            None => ClientOp::Read { offset, len: BLOCK as u32 },
        };
        self.head_event(head, HeadEvent::Request { op_id: op, op: request });
    }

    pub fn head_event(&mut self, id: u64, event: HeadEvent) {
        let Some(slot) = self.heads.iter_mut().find(|h| h.id == id) else { return };
        let now_us = slot.now_us;
        let mut commands = Vec::new();
        slot.head.handle(now_us, event, &mut commands);
        for command in commands {
            match command {
                HeadCommand::Send { disk, request_id, request } => {
                    let requester = Requester::Head(id);
                    self.net
                        .push(Packet::Request { disk, requester, id: request_id, request }.into());
                }
                HeadCommand::Complete { op_id, result, .. } => {
                    self.on_completed(op_id, result.ok())
                }
                HeadCommand::Active { .. } => {
                    if let Some(slot) = self.heads.iter_mut().find(|h| h.id == id) {
                        slot.active = true;
                    }
                }
                HeadCommand::Fenced { .. } | HeadCommand::Released => self.drop_head(id),
                _ => {}
            }
        }
    }

    /// Removes a head. Its requests may still arrive, but their replies are dropped.
    fn drop_head(&mut self, id: u64) {
        self.heads.retain(|h| h.id != id);
        let head = Requester::Head(id);
        let is_reply =
            |p: &Packet| matches!(p, Packet::Reply { requester, .. } if *requester == head);
        self.net.retain(|p| !is_reply(p));
        for pending in self.pending.extract_if(.., |d| d.head == id).collect::<Vec<_>>() {
            self.record_unknown_outcome(&pending);
        }
    }

    pub(super) fn record_unknown_outcome(&mut self, pending: &PendingOp) {
        if let Some(value) = pending.value {
            self.histories[pending.block as usize].add(pending.start, None, Effect::Write(value));
        }
    }

    fn slot(&mut self, disk: DiskId) -> &mut Shared<MemberSlot> {
        self.members.iter_mut().find(|m| m.disk == disk).expect("the disk is a member")
    }

    fn send_view_to_member(&mut self, i: usize) {
        self.members[i].view_epoch = self.record.epoch;
        let disk = self.members[i].disk;
        let view = self.record.view();
        self.member_event(disk, MemberEvent::View(view));
    }

    fn member_event(&mut self, disk: DiskId, event: MemberEvent) {
        let mut events = vec![event];
        while let Some(event) = events.pop() {
            let slot = self.slot(disk);
            let mut outputs = Vec::new();
            slot.member.set_free_blocks(CAPACITY_BLOCKS as u32);
            slot.member.handle(event, &mut outputs);
            let mut done = Vec::new();
            for output in outputs {
                self.member_output(disk, output, &mut done);
            }
            // `events` is a stack, so reverse the completions to handle the oldest first.
            events.extend(done.into_iter().rev());
        }
    }

    fn member_output(&mut self, disk: DiskId, output: MemberOutput, done: &mut Vec<MemberEvent>) {
        let slot = self.slot(disk);
        match output {
            MemberOutput::Store { token, op } => {
                slot.store.submit(token, op);
                let ended = slot.store.commit(usize::MAX, &mut SeededRng::new(0));
                done.extend(
                    ended.into_iter().map(|(token, result)| MemberEvent::Store { token, result }),
                );
            }
            MemberOutput::Reply { to, reply } => {
                let at = slot
                    .replies
                    .iter()
                    .position(|(t, ..)| *t == to.0)
                    .expect("the request is pending");
                let (_, requester, id) = slot.replies.remove(at);
                self.net.push(Packet::Reply { disk, requester, id, reply }.into());
            }
            MemberOutput::RemoteRequest { disk: source, request_id, request } => {
                let requester = Requester::Member(disk);
                self.net.push(
                    Packet::Request { disk: source, requester, id: request_id, request }.into(),
                );
            }
            MemberOutput::JoinDone { join_at, source, .. } => {
                self.net.push(Packet::JoinDone { disk, join_at, source }.into());
            }
            MemberOutput::JoinFailed { join_at, .. } => {
                self.net.push(Packet::JoinFailed { disk, join_at }.into());
            }
            _ => {}
        }
    }

    /// Crashes and restarts a member, which breaks all connections to and from it.
    fn crash_member(&mut self, i: usize) {
        self.budget.member_crashes -= 1;
        let disk = self.members[i].disk;
        let is_affected = |p: &Packet| match p {
            Packet::Request { disk: d, requester, .. }
            | Packet::Reply { disk: d, requester, .. } => {
                *d == disk || *requester == Requester::Member(disk)
            }
            Packet::JoinDone { disk: d, .. } | Packet::JoinFailed { disk: d, .. } => *d == disk,
        };
        self.net.retain(|p| !is_affected(p));
        let old = &self.members[i];
        let mut store = old.store.clone();
        let fit = old.fit;
        store.crash_after(0);
        self.members[i] = MemberSlot::open(disk, store, fit).into();
        self.send_view_to_member(i);
        for id in self.heads.iter().map(|h| h.id).collect::<Vec<_>>() {
            self.reconnect(id, disk);
        }
        for other in self.members.iter().map(|m| m.disk).filter(|d| *d != disk).collect::<Vec<_>>()
        {
            self.member_event(other, MemberEvent::Disconnected { disk });
            self.member_event(other, MemberEvent::Connected { disk });
        }
    }

    /// Breaks and restores a head's connection. Requests in flight may still arrive; replies are
    /// lost.
    fn reconnect(&mut self, id: u64, disk: DiskId) {
        let is_reply = |p: &Packet| {
            matches!(p, Packet::Reply { disk: d, requester, .. }
            if *d == disk && *requester == Requester::Head(id))
        };
        self.net.retain(|p| !is_reply(p));
        self.head_event(id, HeadEvent::Disconnected { disk });
        self.head_event(id, HeadEvent::Connected { disk });
    }
}

impl MemberSlot {
    fn open(disk: DiskId, mut store: ModelStore, fit: bool) -> Self {
        let recovered = store.open(disk).expect("the store is healthy");
        let config = MemberConfig {
            disk,
            admit_all_pgs: fit,
            verify_replicas: false,
            copy_window_bytes: 4096,
        };
        let member = Member::new(config, recovered);
        let view_epoch = PgEpoch::ZERO;
        let replies = Vec::new();
        let next_reply = 1;
        Self { disk, member, store, fit, view_epoch, replies, next_reply }
    }
}

fn config(blocks: u64) -> HeadConfig {
    HeadConfig {
        layout: None,
        volume: VOLUME,
        lineage: LineageId(1),
        chain: shoal_engine::head::Chain::flat(LAYER),
        size_bytes: blocks * BLOCK,
        policy: PolicyId(1),
        pg_count: 1,
        blocks_per_extent: 8,
        min_in_sync: 1,
        local_disks: Vec::new(),
        batches_installs: false,
        takes_shortcuts: false,
        timing: HeadTiming { loaded_us: u64::MAX, ..HeadTiming::default() },
    }
}
