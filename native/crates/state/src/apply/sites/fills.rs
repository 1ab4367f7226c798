//! The steps of a restore whose volume serves clients meanwhile (`docs/internals/backups.md`, rules P1 to
//! P6). Such a restore has no export. It writes through the volume's head, wherever that runs.

use shoal_types::{VolumeId, mutant};

use crate::apply::claims::Action;
use crate::apply::handlers::SiteHandler;
use crate::limits::MISSING_RANGES_MAX;
use crate::records::fill::FILL_RANGES_MAX;
use crate::validate::{Checked, check};
use crate::{Applied, Fault, Fill, FillWriter, JobStatus, Kind, Outcome, Rejection, RestoreStep};

const WRONG_STATE: Rejection = Rejection::Invalid { what: Kind::Restore, fault: Fault::State };

impl SiteHandler<'_> {
    /// Lets the volume of the restore at index `at` serve clients, or changes how that restore continues.
    pub(super) fn serve(&mut self, at: usize, is_on_demand: bool, skips_damage: bool) -> Outcome {
        let job = &self.sites.restores[at];
        let id = job.volume;
        let volume = &self.volumes[&id];
        let incarnation = self.journal.incarnation();
        if volume.fill.is_none() {
            let is_untouched = job.position == (0, 0) && volume.attachments.is_empty();
            let is_for_clients = job.source.digest.is_none()
                && job.in_place.as_ref().is_none_or(|plan| plan.result.is_none());
            check(Kind::Restore, Fault::State, is_untouched && is_for_clients)?;
        }
        let volume = self.volumes.volume_mut(id);
        let size_bytes = volume.size_bytes;
        let fill = volume.fill.get_or_insert_with(|| Fill::new(size_bytes, incarnation));
        fill.is_on_demand = is_on_demand;
        if !is_on_demand {
            fill.incarnation = incarnation;
        }
        let job = &mut self.sites.restores[at];
        job.source.skips_damage = skips_damage;
        job.status = JobStatus::default();
        self.layer_handler().update_job(id);
        Ok(Applied::Done)
    }

    /// Begins an attempt, which fences the earlier ones (rule P2).
    pub(super) fn claim_fill(&mut self, at: usize, writer: FillWriter, restarts: bool) -> Outcome {
        let job = &self.sites.restores[at];
        let id = job.volume;
        let volume = &self.volumes[&id];
        let mut fill = volume.fill.clone().ok_or(WRONG_STATE)?;
        self.peers.peer(writer.peer)?.check_trusted()?;
        if let Some(plan) = &job.in_place {
            self.check_sealed(id, &plan.saved)?;
        }
        // The position has passed the parts that were damaged, and this attempt tries them again.
        let job = &mut self.sites.restores[at];
        if restarts || !fill.damaged.is_empty() {
            job.position = (0, 0);
        }
        if restarts && !fill.is_used {
            fill.missing = vec![(0, volume.size_bytes)];
            fill.incarnation = self.journal.incarnation();
            job.missing.clear();
        }
        fill.writer = Some(writer);
        fill.damaged.clear();
        let is_in_doubt = fill.is_in_doubt(self.journal.incarnation());
        mutant!(FillContinuesAfterRecovery => let is_in_doubt = false);
        if is_in_doubt {
            fill = fill.advanced(&[], &fill.missing);
        }
        self.volumes.volume_mut(id).fill = Some(fill);
        self.layer_handler().update_job(id);
        Ok(Applied::Done)
    }

    /// Records what the newest attempt has made durable, and hands the complete ranges to the clients.
    pub(super) fn advance_fill(&mut self, at: usize, step: &RestoreStep) -> Outcome {
        let RestoreStep::Fill { transfer, position, skipped, present, damaged } = step else {
            unreachable!("dispatched by variant");
        };
        let id = self.sites.restores[at].volume;
        let fill = self.volumes[&id].fill.as_ref().ok_or(WRONG_STATE)?;
        let is_newest = fill.writer.is_some_and(|writer| writer.transfer == *transfer);
        check(Kind::Restore, Fault::State, is_newest)?;
        let next = fill.advanced(present, damaged);
        let fits = next.missing.len().max(next.damaged.len()) <= FILL_RANGES_MAX;
        check(Kind::Restore, Fault::Count, fits && skipped.len() <= MISSING_RANGES_MAX)?;
        if next != *fill {
            self.volumes.volume_mut(id).fill = Some(next);
        }
        let job = &mut self.sites.restores[at];
        job.position = *position;
        job.missing.clone_from(skipped);
        self.layer_handler().update_job(id);
        Ok(Applied::Done)
    }

    /// Ends a restore whose volume lacks nothing. The volume is an ordinary one from then on.
    pub(super) fn finish_fill(&mut self, at: usize) -> Outcome {
        let id = self.sites.restores[at].volume;
        let is_whole = self.volumes[&id].fill.as_ref().is_some_and(|fill| fill.missing.is_empty());
        check(Kind::Restore, Fault::State, is_whole)?;
        self.volumes.volume_mut(id).fill = None;
        self.finish_restore(at);
        self.layer_handler().update_job(id);
        Ok(Applied::Done)
    }

    /// Returns whether the undo of a restore would take its volume from a client (rule P5).
    pub(super) fn has_clients(&self, at: usize) -> bool {
        mutant!(UsedRestoreUndone => return false);
        let job = &self.sites.restores[at];
        let Some(fill) = &self.volumes[&job.volume].fill else { return false };
        let action = if job.in_place.is_some() { Action::RollBack } else { Action::UndoRestore };
        fill.is_used || self.claims().check_claims(job.volume, action).is_err()
    }

    /// Checks that the restore writes through an export of its own, as one that serves no clients does.
    pub(super) fn check_not_serving(&self, id: VolumeId) -> Checked {
        check(Kind::Restore, Fault::State, self.volumes[&id].fill.is_none())
    }
}
