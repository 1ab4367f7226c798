//! The reservations of thick volumes (`docs/internals/thick-volumes.md`), which each peer derives
//! with the production planner.
//!
//! The checker requires a reservation for every write of a thick volume. That a store honours one
//! on a full disk is tested with the store, in `space/reservations.rs`.

use std::collections::{BTreeMap, BTreeSet};

use shoal_meta::local::ReservationPlanner;
use shoal_meta::state::ClusterState;
use shoal_types::{DiskId, PgId, Reservation, StoreOp, VolumeId, WriteOrigin, mutant};

use crate::context::Context;

#[derive(Default)]
pub struct Reservations {
    planner: ReservationPlanner,
    reserved: BTreeMap<DiskId, Reserved>,
    /// For each volume and each disk that was down at the confirmation of its plan, the plan's log
    /// index.
    unasked: BTreeMap<(VolumeId, DiskId), u64>,
    /// The number of writes that had their reservation.
    pub checked_writes: u64,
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

impl Reservations {
    /// Returns the reservations that a running store is given by its peer's state (rule T1).
    pub fn plan(&mut self, peer: u64, disk: DiskId, cx: &Context) -> Option<Vec<Reservation>> {
        if !cx.plan.has_thick_volumes {
            return None;
        }
        let boot_id = cx.disks[&disk].boot_id;
        let state = cx.nodes[peer].state()?;
        let rows = self.planner.plan(state, &[disk]).remove(0);
        mutant!(ReservationAfterView => if self.reserved.get(&disk).is_some_and(|old| old.rows == rows) { return None });
        let in_bin = state.volumes().values().filter(|one| one.recycled.is_some());
        let in_bin = in_bin.map(|one| one.id).collect();
        let records = state.tables().values().flat_map(|table| table.records());
        let own = records.filter(|record| record.members.iter().any(|one| one.disk == disk));
        let pgs = own.map(|record| record.pg).collect();
        let reserved = Reserved { index: state.index(), rows: rows.clone(), pgs, in_bin, boot_id };
        self.reserved.insert(disk, reserved);
        Some(rows)
    }

    pub fn have_stores_reserved(&self, index: u64, cx: &Context) -> bool {
        let mut running = cx.disks.iter().filter(|(_, disk)| disk.member.is_some());
        running.all(|(id, _)| self.reserved.get(id).is_some_and(|known| known.index >= index))
    }

    /// Checks that a store has a reservation for a client's write to the top layer of a thick volume,
    /// and does not count the blocks of an older layer towards it.
    pub fn check_reserved(&mut self, disk: DiskId, op: &StoreOp, cx: &Context) {
        let StoreOp::Write { volume, pg, layer, origin: WriteOrigin::Client, .. } = *op else {
            return;
        };
        // A recovery returns to an earlier state, in which the volume may be thick again.
        if !cx.plan.has_thick_volumes || cx.plan.scenario.weights.lost_voters > 0 {
            return;
        }
        let is_promised = |state: &ClusterState| {
            let found = state.volumes().get(&volume).filter(|one| one.recycled.is_none());
            found.is_some_and(|one| one.is_thick && one.is_active() && one.tree.top == layer)
        };
        if cx.newest(is_promised) != Some(true) {
            return;
        }
        let boot_id = cx.disks[&disk].boot_id;
        let unasked_until = self.unasked.get(&(volume, disk)).copied().unwrap_or(0);
        let sent = self.reserved.get(&disk).filter(|sent| sent.boot_id == boot_id);
        let Some(Reserved { index, rows, pgs, in_bin, .. }) = sent else {
            return cx.fail(format!("{disk} accepts a write before its reservations"));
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
            self.checked_writes += 1;
        } else {
            let reason = format!("{disk} has {row:?} at index {index}, for {layer} of {volume}");
            cx.fail(format!("a write of a thick volume is not reserved: {reason}"));
        }
    }

    /// Records that the plan at this log index is confirmed, without the disks that are down.
    pub fn note_confirmed(&mut self, volume: VolumeId, index: u64, cx: &Context) {
        let down = cx.disks.iter().filter(|(_, disk)| disk.member.is_none());
        self.unasked.extend(down.map(|(disk, _)| ((volume, *disk), index)));
    }
}
