//! A peer's graceful shutdown and its return, in the same steps as the supervisor. This module also
//! drains disks, and drops the data of PGs that a disk has left.

use shoal_meta::local::{self, Input, VolumeInput};
use shoal_meta::state::{Command, MemberState};

use crate::cluster::SimCluster;
use crate::cluster::event::Event;
use crate::cluster::services::sim_peer::Continuation;
use crate::cluster::services::{ServiceEvent, id_of};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// The heads are being released.
    Heads,
    /// `LeavePeer` was proposed.
    Proposed,
    /// The peer waits so that the change can reach the other peers.
    Linger,
    /// Leadership is being transferred to another voter.
    HandOver,
}

#[derive(Clone, Copy, Debug)]
pub struct Closing {
    pub stage: Stage,
    pub until_us: u64,
}

const STEP_US: u64 = 20_000;
const HEADS_US: u64 = 2_000_000;
const PROPOSE_US: u64 = 1_500_000;
const LINGER_US: u64 = 250_000;
const HAND_OVER_US: u64 = 500_000;
/// Time for which a returning peer waits until all of its disks are open.
const OPEN_US: u64 = 5_000_000;
/// Time for which a store keeps the data of a PG after leaving it.
const RETENTION_MS: u64 = 1_000;

impl SimCluster {
    pub fn fault_graceful_shutdown(&mut self) -> bool {
        let peer = self.random_peer();
        let is_available =
            self.peers[peer as usize].alive && self.remaining_pause_us(peer).is_none();
        if !is_available || self.process(peer).closing.is_some() {
            return false;
        }
        self.close_stage(peer, Stage::Heads, HEADS_US);
        self.excuse_endpoints(peer);
        self.sequence(peer, Input::BeginShutdown);
        for volume in self.process(peer).heads.entries().keys().copied().collect::<Vec<_>>() {
            self.sequence(
                peer,
                Input::Volume(volume, VolumeInput::Close { drain_us: HEADS_US / 2 }),
            );
        }
        self.schedule_service_event(peer, 0, ServiceEvent::Shutdown);
        true
    }

    fn close_stage(&mut self, peer: u64, stage: Stage, for_us: u64) {
        let until_us = self.now_us + for_us;
        self.process(peer).closing = Some(Closing { stage, until_us });
    }

    pub fn advance_shutdown(&mut self, peer: u64) {
        let Some(Closing { stage, until_us }) = self.process(peer).closing else { return };
        let is_over = until_us <= self.now_us;
        let is_drained = self.process(peer).heads.entries().is_empty();
        match stage {
            Stage::Heads if is_over || is_drained => {
                self.close_stage(peer, Stage::Proposed, PROPOSE_US);
                let process = self.process(peer).nonce;
                let command = Command::LeavePeer { peer: id_of(peer), process };
                self.propose(peer, command, Continuation::Left);
            }
            Stage::Proposed | Stage::Linger if is_over => {
                self.close_stage(peer, Stage::HandOver, HAND_OVER_US);
                self.drive(peer, |service, now| service.hand_over_leadership(now).map(drop));
            }
            Stage::HandOver if is_over || !self.is_leading(peer) => return self.end_process(peer),
            _ => {}
        }
        self.schedule_service_event(peer, STEP_US, ServiceEvent::Shutdown);
    }

    pub fn on_left(&mut self, peer: u64) {
        if self.process(peer).closing.is_some_and(|closing| closing.stage == Stage::Proposed) {
            self.close_stage(peer, Stage::Linger, LINGER_US);
        }
    }

    fn is_leading(&mut self, peer: u64) -> bool {
        self.process(peer)
            .service
            .as_ref()
            .is_some_and(crate::cluster::services::sim_peer::Service::is_leading)
    }

    /// Ends the process. The lease is released only after the heads have stopped serving reads.
    fn end_process(&mut self, peer: u64) {
        for head in self.heads_on(peer) {
            self.drop_head(head);
        }
        self.drive(peer, |service, now| service.end_session(now));
        self.crash_peer(peer);
        let long = !self.healing && self.rng.percent(40);
        let down = self.rng.range(1_000, if long { 10_000_000 } else { 1_000_000 });
        self.schedule(down, Event::Restart { peer });
    }

    /// Proposes the return of a peer whose previous process left gracefully, once its disks serve.
    pub fn sync_return(&mut self, peer: u64) {
        let now_us = self.now_us;
        let process = self.process(peer);
        let (nonce, waits) = (process.nonce, process.started_us + OPEN_US > now_us);
        if process.is_returning || process.closing.is_some() {
            return;
        }
        let opens = |disk| self.disks[&disk].member.is_none() && !self.disks[&disk].failed;
        let is_opening = self.plan.disks_of(peer).into_iter().any(opens);
        let left = self.read(peer, |state| local::has_left(state, id_of(peer), nonce));
        if left == Some(true) && !(waits && is_opening) {
            self.process(peer).is_returning = true;
            self.propose(peer, Command::ReturnPeer { peer: id_of(peer) }, Continuation::Returned);
        }
    }

    pub fn drop_left_pgs(&mut self, peer: u64) {
        if self.read(peer, |state| state.review().is_some()) == Some(true) {
            return;
        }
        let now_ms = self.now_of(peer).boot_ms;
        for disk in self.plan.disks_of(peer) {
            for (pg, epoch) in self.disk(disk).view_tracker.take_left(now_ms, RETENTION_MS) {
                self.note(|| format!("{disk} drops its data of {pg}"));
                let event = shoal_engine::member::MemberEvent::RemovedFromPg { pg, epoch };
                self.member_event(disk, event);
            }
        }
    }

    /// Starts to drain a random disk, or puts it back in service if it is draining.
    pub fn fault_drain(&mut self) -> bool {
        let disk = self.random_disk();
        let of =
            |state: &shoal_meta::state::ClusterState| state.disks().get(&disk).map(|d| d.state);
        let to = match self.newest(of).flatten() {
            Some(MemberState::In) if !self.is_known_down(disk) => MemberState::Draining,
            Some(MemberState::Draining) => MemberState::In,
            _ => return false,
        };
        let peer = self.random_peer();
        self.propose(peer, local::set_disk_state(disk, to), Continuation::Nothing);
        true
    }

    /// Puts all draining disks back in service.
    pub fn end_drains(&mut self) {
        let drained = |state: &shoal_meta::state::ClusterState| {
            let disks = state.disks().values().filter(|disk| disk.state == MemberState::Draining);
            disks.map(|disk| disk.id).collect::<Vec<_>>()
        };
        for disk in self.newest(drained).unwrap_or_default() {
            let peer = self.random_peer();
            self.propose(peer, local::set_disk_state(disk, MemberState::In), Continuation::Nothing);
        }
    }
}
