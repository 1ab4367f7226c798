//! The event loop of one seed, the model of the cluster state, and the faults.

use std::collections::BTreeMap;

use bytes::Bytes;
use shoal_engine::client::{ClientOp, ClientReply, Segment};
use shoal_engine::shared::{ForwarderId, Notice, Roster, SharedEvent, UnitVersion};
use shoal_scsi::UnitRecord;
use shoal_types::{HeadEpoch, PeerId};

use crate::checker::{BLOCKS, Checker, Violation};
use crate::initiator::{Initiator, Reply};
use crate::network::{Channel, FAULTS_END_US, Network, SECOND, Scenario};
use crate::peer::{BLOCK_BYTES, Caller, Input, LEASE_US, Outside, Peer, block_of, value_of};

pub const PEERS: usize = 3;
const INITIATORS: usize = 4;
/// By this time, the last fault has ended and every initiator has recovered.
const RECOVERED_US: u64 = FAULTS_END_US + 35 * SECOND;

#[derive(Clone, Debug)]
pub struct State {
    pub version: u64,
    pub roster: Roster,
    pub record: Bytes,
}

#[derive(Debug)]
pub enum Event {
    Peer(usize, Input),
    /// A message or a timer for an initiator and one of its sessions.
    Initiator(usize, u64, Reply),
    Wake(usize),
    /// The request of a head reaches the disk.
    Disk {
        peer: usize,
        epoch: HeadEpoch,
        op_id: u64,
        op: ClientOp,
    },
    Leader(Notice),
    HeadFails,
    Fault,
    /// The volume grows by a block.
    Resize,
    /// The isolated peer must have closed its sessions by now.
    WithdrawalDue,
    OutageEnds,
}

struct World {
    net: Network,
    checker: Checker,
    links: BTreeMap<u64, Caller>,
    state: State,
    peers: Vec<Peer>,
    initiators: Vec<Initiator>,
    /// The messages that the isolated peer receives when its outage ends.
    held: Vec<Event>,
}

/// Runs one seed up to its first violation.
pub fn run(seed: u64) -> Result<(), Violation> {
    let forwarder = |n| (ForwarderId { generation: n, epoch: 1 }, PeerId(n));
    let roster = Roster {
        size_bytes: (BLOCKS * BLOCK_BYTES) as u64,
        head_epoch: HeadEpoch(1),
        owner: Some(PeerId(0)),
        forwarders: (0..PEERS as u64).map(forwarder).collect(),
        unit: UnitVersion::default(),
        repeats_writes: true,
        ..Roster::default()
    };
    let mut world = World {
        net: Network::new(seed),
        checker: Checker::new(),
        links: BTreeMap::new(),
        state: State { version: 1, roster, record: Bytes::new() },
        peers: Vec::new(),
        initiators: (0..INITIATORS).map(Initiator::new).collect(),
        held: Vec::new(),
    };
    world.peers = (0..PEERS).map(|index| world.start_peer(index)).collect();
    (0..INITIATORS).for_each(|index| world.net.within(SECOND, Event::Wake(index)));
    world.net.after(SECOND, Event::Fault);
    if world.net.scenario == Scenario::Growing {
        (1..20).for_each(|_| world.net.within(FAULTS_END_US, Event::Resize));
    }
    while world.initiators.iter().any(|one| one.last_completion_us < FAULTS_END_US + 10 * SECOND) {
        let event = world.net.next_event();
        world.handle(event);
        world.checker.forbid(Violation::Stalled, world.net.now_us > RECOVERED_US);
        world.checker.violation.map_or(Ok(()), Err)?;
    }
    Ok(())
}

impl World {
    fn start_peer(&mut self, index: usize) -> Peer {
        let Self { net, checker, links, state, .. } = self;
        Peer::start(index, state, &mut Outside { net, checker, links })
    }

    fn handle(&mut self, event: Event) {
        let Self { net, checker, links, .. } = self;
        match event {
            Event::Peer(index, Input::State(_) | Input::Shared(..))
                if checker.isolated == Some(index) =>
            {
                self.held.push(event);
            }
            Event::Peer(index, input) => {
                let peer = &mut self.peers[index];
                peer.backlog.push_back(input);
                while net.now_us >= peer.paused_until_us
                    && let Some(input) = peer.backlog.pop_front()
                {
                    peer.handle(input, &mut Outside { net, checker, links });
                }
            }
            Event::Initiator(index, session, reply) => {
                self.initiators[index].on_reply(session, reply, net, checker);
            }
            Event::Wake(index) => self.initiators[index].wake(net, checker),
            Event::Disk { peer, epoch, op_id, op } => self.access_disk(peer, epoch, op_id, op),
            Event::Leader(notice) => self.on_notice(notice),
            Event::HeadFails => {
                self.move_head();
                self.publish();
            }
            Event::Fault if net.scenario == Scenario::Outages => self.begin_outage(),
            Event::Fault => self.inject_fault(),
            Event::Resize => {
                self.state.roster.size_bytes += BLOCK_BYTES as u64;
                self.publish();
            }
            Event::WithdrawalDue => {
                let peer = &self.peers[checker.isolated.expect("the outage lasts")];
                checker.forbid(Violation::DeadPathKept, !peer.sessions.is_empty());
            }
            Event::OutageEnds => self.end_outage(),
        }
    }

    /// A deposed head completes nothing. The head sometimes fails between a write and its answer.
    fn access_disk(&mut self, peer: usize, epoch: HeadEpoch, op_id: u64, op: ClientOp) {
        if epoch != self.state.roster.head_epoch {
            return;
        }
        let reply = match &op {
            ClientOp::Write { data, .. } => {
                self.checker.write(self.net.now_us, value_of(data));
                ClientReply::Written
            }
            _ => {
                let value = self.checker.read(op.range().start as usize / BLOCK_BYTES);
                let data = Bytes::from(block_of(value)).slice(..op.data_bytes() as usize);
                ClientReply::Read(vec![Segment::Data(data)])
            }
        };
        if op.is_write() && self.net.scenario == Scenario::Eventful && self.net.is_fault(8) {
            self.net.within(SECOND / 2, Event::HeadFails);
            return;
        }
        let completed = SharedEvent::Completed { op_id, result: Ok(reply) };
        self.net.within(2_000, Event::Peer(peer, Input::Shared(None, completed)));
    }

    fn on_notice(&mut self, notice: Notice) {
        let roster = &mut self.state.roster;
        match notice {
            Notice::Commit { head_epoch, expected, author, record }
                if (head_epoch, expected) == (roster.head_epoch, roster.unit.revision) =>
            {
                roster.unit = UnitVersion { revision: expected + 1, author: Some(author) };
                self.checker.commit(self.net.now_us, UnitRecord::decode(&record).unwrap());
                self.state.record = record;
                if self.net.is_fault(12) {
                    self.move_head();
                }
            }
            Notice::Blocking { head_epoch, generation, is_overdue: true }
                if head_epoch == roster.head_epoch =>
            {
                return self.restart(generation as usize);
            }
            _ => return,
        }
        self.publish();
    }

    fn move_head(&mut self) {
        self.state.roster.head_epoch.0 += 1;
        self.state.roster.owner = Some(PeerId(self.net.rng.below(PEERS as u64)));
    }

    fn publish(&mut self) {
        self.state.version += 1;
        for index in 0..PEERS {
            let input = Input::State(Box::new(self.state.clone()));
            self.net.send(Channel::State(index), Event::Peer(index, input));
        }
    }

    /// Kills a gateway, or fences it. What it has sent is still on its way.
    fn restart(&mut self, index: usize) {
        let old = &mut self.peers[index];
        for session in old.sessions.keys().copied().collect::<Vec<_>>() {
            old.reply(session, Reply::Closed, &mut self.net);
        }
        let backlog = std::mem::take(&mut old.backlog);
        self.state.roster.forwarders[index].0.epoch += 1;
        if self.state.roster.owner == Some(PeerId(index as u64)) {
            self.move_head();
        }
        self.publish();
        self.peers[index] = self.start_peer(index);
        // A login that the old run never saw must still be answered.
        backlog.into_iter().for_each(|input| self.handle(Event::Peer(index, input)));
    }

    /// Either all peers lose their leases while the volume serves, or one peer is cut off.
    fn begin_outage(&mut self) {
        let isolated = self.net.rng.one_in(2).then(|| self.net.rng.below(PEERS as u64) as usize);
        self.checker.isolated = isolated;
        for index in isolated.map_or(0..PEERS, |index| index..index + 1) {
            self.net.after(LEASE_US, Event::Peer(index, Input::Lease { is_valid: false }));
        }
        if isolated.is_some() {
            self.net.after(2 * LEASE_US + LEASE_US / 2, Event::WithdrawalDue);
        }
        self.net.after(4 * LEASE_US, Event::OutageEnds);
    }

    fn end_outage(&mut self) {
        self.checker.isolated = None;
        std::mem::take(&mut self.held).into_iter().for_each(|event| self.handle(event));
        (0..PEERS)
            .for_each(|index| self.handle(Event::Peer(index, Input::Lease { is_valid: true })));
        if self.net.now_us + 12 * SECOND < FAULTS_END_US {
            self.net.after(4 * SECOND, Event::Fault);
        }
    }

    fn inject_fault(&mut self) {
        let index = self.net.rng.below(PEERS as u64) as usize;
        let peer = &mut self.peers[index];
        match self.net.rng.below(8) {
            0 | 1 => {
                let pause_us = self.net.rng.below(9 * SECOND);
                peer.paused_until_us = self.net.now_us + pause_us;
                self.net.after(pause_us, Event::Peer(index, Input::Tick));
            }
            2 => self.restart(index),
            3 | 4 => self.handle(Event::HeadFails),
            _ => {
                if let Some((_, _, attempt)) = peer.outbound.take() {
                    let input =
                        Input::Shared(Some(peer.forwarder), SharedEvent::Disconnected { attempt });
                    self.net.within(SECOND, Event::Peer(index, input));
                }
            }
        }
        if self.net.now_us + 12 * SECOND < FAULTS_END_US {
            self.net.within(12 * SECOND, Event::Fault);
        }
    }
}
