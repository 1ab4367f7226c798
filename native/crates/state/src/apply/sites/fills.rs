//! The steps of a restore whose volume serves clients meanwhile (`docs/internals/backups.md`, rules P1 to
//! P8). Such a restore has no export. It writes through the volume's head, wherever that runs.

use shoal_types::{VolumeId, mutant};

use crate::apply::claims::Action;
use crate::apply::handlers::{LayerHandler, SiteHandler};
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
        let job = &mut self.sites.restores[at];
        fill.is_on_demand = is_on_demand;
        if !is_on_demand {
            fill.incarnation = incarnation;
            // From now on, the requests for these ranges wait for the attempt that tries them again.
            if !std::mem::take(&mut fill.damaged).is_empty() {
                fill.writer = None;
                job.position = (0, 0);
            }
        }
        job.source.skips_damage = skips_damage;
        job.status = JobStatus::default();
        self.layer_handler().update_job(id);
        Ok(Applied::Done)
    }

    /// Lets a restore continue on demand, and rules out that it is ever undone (rule P5).
    pub(super) fn keep_fill(&mut self, at: usize) -> Outcome {
        let job = &self.sites.restores[at];
        let (id, skips_damage) = (job.volume, job.source.skips_damage);
        check(Kind::Restore, Fault::State, self.volumes[&id].fill.is_some())?;
        self.volumes.volume_mut(id).keep_fill();
        self.serve(at, true, skips_damage)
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
            fill.restart(volume.size_bytes, self.journal.incarnation());
            job.missing.clear();
        }
        fill.writer = Some(writer);
        fill.damaged.clear();
        fill.withhold_if_in_doubt(self.journal.incarnation());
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
        let volume = self.volumes.volume_mut(id);
        // A recovery must not return to a record that allows an undo, once a client has written.
        volume.keep_fill();
        volume.fill = None;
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

impl LayerHandler<'_> {
    /// Fences all attempts, after a recovery of the cluster (rule P6). A restore without clients starts
    /// again, because its writes may be lost, and one with clients waits for the operator.
    pub(crate) fn interrupt_fills(&mut self) {
        let incarnation = self.journal.incarnation();
        for at in 0..self.sites.restores.len() {
            let id = self.sites.restores[at].volume;
            let volume = &self.volumes[&id];
            let Some(mut fill) = volume.fill.clone() else { continue };
            if !fill.is_used {
                fill.restart(volume.size_bytes, incarnation);
                self.sites.restores[at].position = (0, 0);
                self.sites.restores[at].missing.clear();
            }
            fill.writer = None;
            mutant!(AttemptOutlivesRecovery => fill.writer = volume.fill.as_ref().and_then(|old| old.writer));
            fill.withhold_if_in_doubt(incarnation);
            self.volumes.volume_mut(id).fill = Some(fill);
            self.update_job(id);
        }
    }
}
