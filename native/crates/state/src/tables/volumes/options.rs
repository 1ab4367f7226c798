//! Applies the commands that set an option of a volume. A command that makes a thick volume need more
//! space is rejected until a confirmed plan covers that need (`docs/internals/thick-volumes.md`).

use std::collections::BTreeMap;

use shoal_types::{SnapshotId, VolumeId, mutant};

use crate::limits::VOLUME_WEIGHT_MAX;
use crate::validate::{check_limits, check_size, check_volume_labels};
use crate::{
    Applied, Conversion, Expiry, Fault, IoLimits, Journal, Kind, Outcome, Placement, Rejection,
    ReservationPlan, SpaceNeed, Volumes,
};

/// How long space stays reserved for a planned change of a thick volume.
const PLAN_MS: u64 = 60_000;

impl Volumes {
    pub(crate) fn set_labels(
        &mut self,
        id: VolumeId,
        snapshot: Option<SnapshotId>,
        changes: &BTreeMap<String, Option<String>>,
    ) -> Outcome {
        let mut labels = match snapshot {
            Some(snapshot) => self.sealed_or_kept(id, snapshot)?.labels.clone(),
            None => self.changeable(id)?.labels.clone(),
        };
        for (key, value) in changes {
            match value {
                Some(value) => labels.insert(key.clone(), value.clone()),
                None => labels.remove(key),
            };
        }
        check_volume_labels(&labels)?;
        let volume = self.volume_mut(id);
        match volume.tree.snapshots.iter_mut().find(|one| Some(one.id) == snapshot) {
            Some(snapshot) => snapshot.labels = labels,
            None => volume.labels = labels,
        }
        Ok(Applied::Done)
    }

    pub(crate) fn set_protected(&mut self, id: VolumeId, protected: bool) -> Outcome {
        self.changeable(id)?;
        self.volume_mut(id).protected = protected;
        Ok(Applied::Done)
    }

    pub(crate) fn set_volume_compression(&mut self, id: VolumeId, is_on: bool) -> Outcome {
        self.changeable(id)?;
        self.volume_mut(id).is_compressed = is_on;
        Ok(Applied::Done)
    }

    pub(crate) fn set_volume_cache(&mut self, id: VolumeId, is_on: bool) -> Outcome {
        self.changeable(id)?;
        self.volume_mut(id).is_cached = is_on;
        Ok(Applied::Done)
    }

    /// A clone that was flattened since it got an expiry can still change that.
    pub(crate) fn set_clone_expiry(
        &mut self,
        journal: &Journal,
        id: VolumeId,
        keep_ms: Option<u64>,
    ) -> Outcome {
        let volume = self.changeable(id)?;
        let is_copy = volume.parent.is_some() || volume.is_on_demand();
        if keep_ms.is_some() && !is_copy && volume.expiry.is_none() {
            return Err(Rejection::Invalid { what: Kind::Volume, fault: Fault::NoParent });
        }
        let set_ms = journal.time_ms();
        self.volume_mut(id).expiry =
            keep_ms.map(|ms| Expiry { set_ms, expires_ms: set_ms.saturating_add(ms) });
        Ok(Applied::Done)
    }

    pub(crate) fn pack_volume(&mut self, id: VolumeId) -> Outcome {
        self.changeable(id)?;
        self.volume_mut(id).pack_requests += 1;
        Ok(Applied::Done)
    }

    pub(crate) fn set_volume_limits(&mut self, id: VolumeId, limits: IoLimits) -> Outcome {
        self.changeable(id)?;
        check_limits(Kind::Volume, limits)?;
        self.volume_mut(id).limits = limits;
        Ok(Applied::Done)
    }

    pub(crate) fn set_weight(&mut self, id: VolumeId, weight: Option<u16>) -> Outcome {
        self.changeable(id)?;
        if weight.is_some_and(|weight| !(1..=VOLUME_WEIGHT_MAX).contains(&weight)) {
            return Err(Rejection::Invalid { what: Kind::Volume, fault: Fault::Count });
        }
        self.volume_mut(id).weight = weight;
        Ok(Applied::Done)
    }

    pub(crate) fn set_thick(&mut self, journal: &Journal, id: VolumeId, is_thick: bool) -> Outcome {
        let volume = self.changeable(id)?;
        if is_thick && !volume.is_thick {
            // The plan covers one need, and the volume is about to have another.
            if volume.conversion.is_some_and(Conversion::awaits_switch) {
                return Err(Rejection::Invalid { what: Kind::Volume, fault: Fault::Converting });
            }
            journal.check_planned(volume, volume.need())?;
        }
        let volume = self.volume_mut(id);
        volume.is_thick = is_thick;
        volume.plan = None;
        Ok(Applied::Done)
    }

    pub(crate) fn plan_reservation(
        &mut self,
        journal: &Journal,
        placement: &Placement,
        id: VolumeId,
        need: Option<SpaceNeed>,
        is_confirmed: bool,
    ) -> Outcome {
        let volume = self.writable(id)?;
        if let Some(need) = need {
            placement.policy(need.policy)?;
            check_size(need.size_bytes, volume.block_size, journal.level())?;
            // Another command has replaced the plan that the stores have confirmed.
            if is_confirmed && journal.plan_of(volume).map(|plan| plan.need) != Some(need) {
                return Err(Rejection::Unreserved { volume: id, need });
            }
        }
        let until_ms = journal.time_ms() + PLAN_MS;
        self.volume_mut(id).plan =
            need.map(|need| ReservationPlan { need, is_confirmed, until_ms });
        Ok(Applied::Done)
    }

    /// Checks that a thick volume has the space that it needs after `change` (rule T3).
    pub(crate) fn check_space(
        &self,
        journal: &Journal,
        id: VolumeId,
        change: impl FnOnce(SpaceNeed) -> SpaceNeed,
    ) -> Result<(), Rejection> {
        let volume = &self[&id];
        let need = change(volume.need());
        if volume.is_thick && need != volume.need() {
            journal.check_planned(volume, need)
        } else {
            Ok(())
        }
    }

    /// Checks that a thick volume has the space for a change that gives it an empty top layer.
    pub(crate) fn check_space_for_top(
        &self,
        journal: &Journal,
        id: VolumeId,
    ) -> Result<(), Rejection> {
        mutant!(SnapshotWithoutReservation => return Ok(()));
        self.check_space(journal, id, |need| SpaceNeed { replaces_top: true, ..need })
    }
}
