//! Thick volumes (`docs/internals/thick-volumes.md`). The operator turns the option on and off, a model
//! of the control plane reserves before it repeats a rejected command, and each peer derives its stores'
//! reservations with the production planner.
//!
//! The checker requires a reservation for every write of a thick volume. That a store honours one on a
//! full disk is tested with the store, in `space/reservations.rs`.

use std::collections::{BTreeMap, BTreeSet};

use shoal_meta::hex::ProposalId;
use shoal_meta::local::ReservationPlanner;
use shoal_meta::state::{ClusterState, Command, Outcome, Rejection, SpaceNeed};
use shoal_types::{DiskId, PgId, Reservation, StoreOp, VolumeId, WriteOrigin, mutant};

use super::sim_peer::Continuation;
use crate::cluster::SimCluster;

/// How long the stores may take to confirm a plan.
const CONFIRM_US: u64 = 10_000_000;

#[derive(Default)]
pub struct ThickVolumes {
    planner: ReservationPlanner,
    reserved: BTreeMap<DiskId, Reserved>,
    /// The unanswered proposals that can be rejected for lack of a plan.
    proposed: BTreeMap<ProposalId, Command>,
    waiting: BTreeMap<VolumeId, Waiting>,
    /// For each volume and each disk that was down at the confirmation of its plan, the plan's log index.
    unasked: BTreeMap<(VolumeId, DiskId), u64>,
}

/// A rejected command that is repeated once its plan is confirmed.
struct Waiting {
    /// Absent for a rollback, which the operator repeats in its own time.
    command: Option<Command>,
    need: SpaceNeed,
    step: Step,
    deadline_us: u64,
}

#[derive(Clone, Copy)]
enum Step {
    Rejected,
    Proposed,
    /// The state at this log index has the plan.
    Planned {
        index: u64,
    },
    Confirming,
}

/// The reservations of one store, and the log index and the PGs from which they were derived.
struct Reserved {
    rows: Vec<Reservation>,
    index: u64,
    pgs: BTreeSet<PgId>,
    in_bin: BTreeSet<VolumeId>,
    /// The run of the store that has received them.
    boot_id: u64,
}

impl SimCluster {
    fn thick(&mut self) -> &mut ThickVolumes {
        &mut self.services().thick
    }

    /// Runs in each reconciliation pass.
    pub(super) fn operate_thick_volumes(&mut self) {
        if !self.plan.has_thick_volumes || !self.services().is_set_up {
            return;
        }
        if !self.healing
            && self.rng.percent(3)
            && let Some(volume) = self.random_volume()
        {
            let (peer, is_thick) = (self.random_peer(), self.rng.percent(85));
            self.propose(peer, Command::SetThick { volume, is_thick }, Continuation::Nothing);
        }
        for (volume, waiting) in std::mem::take(&mut self.thick().waiting) {
            if !self.healing && self.now_us < waiting.deadline_us {
                self.advance_plan(volume, waiting);
            }
        }
    }

    /// Takes the next step of rule T3: plan, confirm, or repeat the command.
    fn advance_plan(&mut self, volume: VolumeId, mut waiting: Waiting) {
        let found = self.newest(|state| {
            let plan = state.plan_of(state.volumes().get(&volume)?)?;
            (plan.need == waiting.need).then_some((plan, state.index()))
        });
        let (peer, need) = (self.random_peer(), Some(waiting.need));
        let plan = |is_confirmed| Command::PlanReservation { volume, need, is_confirmed };
        let (command, step) = match (waiting.step, found.flatten()) {
            (_, Some((found, _))) if found.is_confirmed => {
                *self.counts.faults.entry("reserved command").or_default() += 1;
                (waiting.command.take(), None)
            }
            (Step::Rejected, _) => (Some(plan(false)), Some(Step::Proposed)),
            (Step::Proposed, Some((_, index))) => (None, Some(Step::Planned { index })),
            // Another command has replaced the plan.
            (Step::Planned { .. }, None) => (None, None),
            (Step::Planned { index }, _) if self.have_stores_reserved(index) => {
                let down = self.disks.iter().filter(|(_, disk)| disk.member.is_none());
                let down: Vec<_> = down.map(|(disk, _)| ((volume, *disk), index)).collect();
                self.thick().unasked.extend(down);
                (Some(plan(true)), Some(Step::Confirming))
            }
            (step, _) => (None, Some(step)),
        };
        if let Some(step) = step {
            self.thick().waiting.insert(volume, Waiting { step, ..waiting });
        }
        if let Some(command) = command {
            self.propose(peer, command, Continuation::Nothing);
        }
    }

    fn have_stores_reserved(&self, index: u64) -> bool {
        let reserved = &self.meta.services().expect("the run has metadata services").thick.reserved;
        let mut running = self.disks.iter().filter(|(_, disk)| disk.member.is_some());
        running.all(|(id, _)| reserved.get(id).is_some_and(|known| known.index >= index))
    }

    /// Keeps a command that may have to be repeated.
    pub(super) fn remember_proposal(&mut self, id: ProposalId, command: &Command) {
        let may_need_space = matches!(
            command,
            Command::SetThick { .. }
                | Command::BeginSnapshots { .. }
                | Command::ResizeVolume { .. }
                | Command::ConvertVolume { .. }
                | Command::RekeyVolume { .. }
        );
        if self.plan.has_thick_volumes && may_need_space {
            self.thick().proposed.insert(id, command.clone());
        }
    }

    /// Starts a plan if a proposal was rejected for lack of one.
    pub(super) fn reserve_if_rejected(&mut self, id: ProposalId, outcome: Option<&Outcome>) {
        let command = self.thick().proposed.remove(&id);
        if let Some(Err(Rejection::Unreserved { volume, need })) = outcome {
            let deadline_us = self.now_us + CONFIRM_US;
            let waiting = Waiting { command, need: *need, step: Step::Rejected, deadline_us };
            self.thick().waiting.entry(*volume).or_insert(waiting);
        }
    }

    /// Gives a running store the reservations of its peer's state (rule T1).
    pub(super) fn send_reservations(&mut self, peer: u64, disk: DiskId) {
        if !self.plan.has_thick_volumes {
            return;
        }
        let boot_id = self.disks[&disk].boot_id;
        let services = self.services();
        let Some(state) = services.sim_peers[peer as usize].state() else { return };
        let rows = services.thick.planner.plan(state, &[disk]).remove(0);
        mutant!(ReservationAfterView => if services.thick.reserved.get(&disk).is_some_and(|old| old.rows == rows) { return });
        let in_bin = state.volumes().values().filter(|one| one.recycled.is_some());
        let in_bin = in_bin.map(|one| one.id).collect();
        let records = state.tables().values().flat_map(|table| table.records());
        let own = records.filter(|record| record.members.iter().any(|one| one.disk == disk));
        let pgs = own.map(|record| record.pg).collect();
        let reserved = Reserved { index: state.index(), rows: rows.clone(), pgs, in_bin, boot_id };
        services.thick.reserved.insert(disk, reserved);
        self.disk(disk).store.set_reservations(&rows);
    }

    /// Checks that a store has a reservation for a client's write to the top layer of a thick volume,
    /// and does not count the blocks of an older layer towards it.
    pub fn check_reserved(&mut self, disk: DiskId, op: &StoreOp) {
        let StoreOp::Write { volume, pg, layer, origin: WriteOrigin::Client, .. } = *op else {
            return;
        };
        // A recovery returns to an earlier state, in which the volume may be thick again.
        if !self.plan.has_thick_volumes || self.plan.scenario.weights.lost_voters > 0 {
            return;
        }
        let is_promised = |state: &ClusterState| {
            let found = state.volumes().get(&volume).filter(|one| one.recycled.is_none());
            found.is_some_and(|one| one.is_thick && one.is_active() && one.tree.top == layer)
        };
        if self.newest(is_promised) != Some(true) {
            return;
        }
        let boot_id = self.disks[&disk].boot_id;
        let unasked_until = self.thick().unasked.get(&(volume, disk)).copied().unwrap_or(0);
        let sent = self.thick().reserved.get(&disk).filter(|sent| sent.boot_id == boot_id);
        let Some(Reserved { index, rows, pgs, in_bin, .. }) = sent else {
            return self.fail(format!("{disk} accepts a write before its reservations"));
        };
        // A head may still write to a disk that has left the PG, and has just released its share.
        if !pgs.contains(&pg) {
            return;
        }
        // A restore is never refused for lack of space, so it does not wait for the stores either.
        if in_bin.contains(&volume) {
            return;
        }
        // Only running members confirm a plan. One that starts meanwhile reserves once its peer has it.
        if *index < unasked_until {
            return;
        }
        let row = rows.iter().find(|row| row.volume == volume);
        if row.is_some_and(|row| row.layer.is_none_or(|counted| counted >= layer)) {
            self.counts.reserved_writes += 1;
        } else {
            let reason = format!("{disk} has {row:?} at index {index}, for {layer} of {volume}");
            self.fail(format!("a write of a thick volume is not reserved: {reason}"));
        }
    }
}
