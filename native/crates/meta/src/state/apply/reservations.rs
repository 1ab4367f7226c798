//! Applies the commands for thick volumes (`docs/internals/thick-volumes.md`). A command that makes a
//! thick volume need more space is rejected until a confirmed plan covers that need.

use shoal_types::{VolumeId, mutant};

use crate::state::{
    Applied, ClusterState, Conversion, Fault, Kind, Outcome, Rejection, ReservationPlan, SpaceNeed,
    Volume,
};

/// How long a plan lasts.
const PLAN_MS: u64 = 60_000;

impl ClusterState {
    /// Returns the volume's plan, unless it has lapsed.
    pub fn plan_of(&self, volume: &Volume) -> Option<ReservationPlan> {
        volume.plan.filter(|plan| self.time_ms < plan.until_ms)
    }

    pub(in crate::state) fn set_thick(&mut self, id: VolumeId, is_thick: bool) -> Outcome {
        let volume = self.changeable(id)?;
        if is_thick && !volume.is_thick {
            // The plan covers one need, and the volume is about to have another.
            if volume.conversion.is_some_and(Conversion::awaits_switch) {
                return Err(Rejection::Invalid { what: Kind::Volume, fault: Fault::Converting });
            }
            self.check_planned(volume, volume.need())?;
        }
        let volume = self.volume_mut(id);
        volume.is_thick = is_thick;
        volume.plan = None;
        Ok(Applied::Done)
    }

    pub(in crate::state) fn plan_reservation(
        &mut self,
        id: VolumeId,
        need: Option<SpaceNeed>,
        is_confirmed: bool,
    ) -> Outcome {
        let volume = self.writable(id)?;
        if let Some(need) = need {
            self.policy(need.policy)?;
            super::volumes::check_size(need.size_bytes)?;
            // Another command has replaced the plan that the stores have confirmed.
            if is_confirmed && self.plan_of(volume).map(|plan| plan.need) != Some(need) {
                return Err(Rejection::Unreserved { volume: id, need });
            }
        }
        let until_ms = self.time_ms + PLAN_MS;
        self.volume_mut(id).plan =
            need.map(|need| ReservationPlan { need, is_confirmed, until_ms });
        Ok(Applied::Done)
    }

    /// Checks that a thick volume has the space that it needs after `change` (rule T3).
    pub(super) fn check_space(
        &self,
        id: VolumeId,
        change: impl FnOnce(SpaceNeed) -> SpaceNeed,
    ) -> Result<(), Rejection> {
        let volume = &self.volumes[&id];
        let need = change(volume.need());
        if volume.is_thick && need != volume.need() {
            self.check_planned(volume, need)
        } else {
            Ok(())
        }
    }

    /// Like `check_space`, for a change that gives the volume an empty top layer.
    pub(super) fn check_space_for_top(&self, id: VolumeId) -> Result<(), Rejection> {
        mutant!(SnapshotWithoutReservation => return Ok(()));
        self.check_space(id, |need| SpaceNeed { replaces_top: true, ..need })
    }

    pub(super) fn check_planned(&self, volume: &Volume, need: SpaceNeed) -> Result<(), Rejection> {
        match self.plan_of(volume) {
            Some(plan) if plan.is_confirmed && plan.need == need => Ok(()),
            _ => Err(Rejection::Unreserved { volume: volume.id, need }),
        }
    }
}
