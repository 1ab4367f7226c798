//! Scrubs of this peer's disks, and the corrupt and lost blocks that scrubs and reads find. The
//! stores do the reading and repairing. [`Integrity`] schedules that work and records the results
//! in the cluster state, with events for the operator.

mod disputes;
mod lost_blocks;
mod reports;
mod scrubs;

use std::collections::{BTreeSet, HashSet};
use std::rc::Rc;

use shoal_control::reply::StoreStatus;
use shoal_control::{ControlError, Empty, Responder, params, reply};
use shoal_engine::member::{AuditOutcome, DisputedChunk};
use shoal_meta::hex::ProposalId;
use shoal_meta::local;
use shoal_meta::state::{self, Applied, BACKGROUND_SCRUB, Command, Severity};
use shoal_store::BadBlock;
use shoal_types::{DiskId, LayerId, PgId};

use disputes::Disputes;
use lost_blocks::LostBlocks;
use reports::Reports;
use scrubs::Scrubs;

use super::Context;
use super::context::ProposalResult;
use super::disks::{StoreObserver, Stores};
use super::errors::{applied, unexpected_outcome};
use crate::threads::store::ScrubResult;

/// The limit on remembered corrupt blocks. At the limit all are forgotten and reported again.
const CORRUPT_BLOCKS_MAX: usize = 4_096;

/// The results of the proposals that [`Integrity`] makes.
pub enum IntegrityEvent {
    /// The proposal of a queued report has completed.
    Reported { id: ProposalId, succeeded: bool },
    /// The proposal that requests a volume scrub has completed.
    ScrubRequested { responder: Responder<reply::StartedScrub>, result: ProposalResult },
    /// The proposal to drain a failing disk has completed.
    DrainProposed { disk: DiskId, succeeded: bool },
}

/// The scrubs of this peer and their findings.
pub struct Integrity {
    context: Rc<Context>,
    scrubs: Scrubs,
    lost: LostBlocks,
    disputes: Disputes,
    reports: Reports,
    corrupt: CorruptBlocks,
    /// The failing disks whose drain has to be proposed again.
    undrained: BTreeSet<DiskId>,
    /// The disks on which a repair may have succeeded. Those with a finding get another check,
    /// because only a check of the whole disk can show that no corrupt block is left.
    to_recheck: BTreeSet<DiskId>,
}

impl StoreObserver for Integrity {
    fn on_store_opened(&mut self, disk: DiskId) {
        self.scrubs.on_store_opened(disk);
        self.lost.on_store_opened(disk);
        self.disputes.on_store_opened(disk);
    }

    /// Ends the disk's checks without a result. A caller that waits for one requests another check.
    fn on_store_fenced(&mut self, disk: DiskId) {
        self.scrubs.cancel_checks(disk);
    }

    fn on_store_ready(&mut self, stores: &Stores) {
        self.reconcile(stores);
    }
}

impl Integrity {
    pub fn new(context: Rc<Context>) -> Self {
        Self {
            scrubs: Scrubs::new(context.clone()),
            lost: LostBlocks::new(context.clone()),
            disputes: Disputes::new(context.clone()),
            reports: Reports::new(context.clone()),
            corrupt: CorruptBlocks::default(),
            undrained: BTreeSet::new(),
            to_recheck: BTreeSet::new(),
            context,
        }
    }

    pub fn handle(&mut self, event: IntegrityEvent, stores: &Stores) {
        match event {
            IntegrityEvent::Reported { id, succeeded } => self.reports.on_result(id, succeeded),
            IntegrityEvent::ScrubRequested { responder, result } => {
                self.reconcile(stores);
                responder.answer(applied(result).and_then(|applied| match applied {
                    Applied::Scrub { scrub } => Ok(reply::StartedScrub { scrub }),
                    other => Err(unexpected_outcome(&other)),
                }));
            }
            IntegrityEvent::DrainProposed { disk, succeeded } => {
                if !succeeded {
                    self.undrained.insert(disk);
                }
            }
        }
    }

    /// Sends the stores the lost and the disputed blocks and the requested scrubs from the cluster state.
    pub fn reconcile(&mut self, stores: &Stores) {
        self.lost.reconcile(stores);
        self.disputes.reconcile(stores, &mut self.reports);
        self.scrubs.follow_controls(stores);
        self.scrubs.start_requested(stores);
    }

    /// Retries drains, starts checks and background scrubs, and reports blocks that are readable again.
    pub fn tick(&mut self, stores: &Stores) {
        for disk in std::mem::take(&mut self.undrained) {
            self.drain(disk);
        }
        for disk in std::mem::take(&mut self.to_recheck) {
            let is_checking = self.scrubs.running_checks(disk).next().is_some();
            if is_checking || self.reports.pending_results(disk).next().is_some() {
                // That result may describe the blocks as they were before their repair.
                self.to_recheck.insert(disk);
            } else if self.has_finding(disk) {
                // It fails if the store has closed meanwhile, which leaves the finding in place.
                _ = self.check_disk(disk, stores);
            }
        }
        self.scrubs.start_scheduled(stores);
        self.lost.report_readable(&mut self.reports);
    }

    /// Proposes the reports that the cluster has not recorded yet.
    pub fn flush_reports(&mut self) {
        self.reports.flush();
    }

    /// Handles `disk.check`, which verifies everything on one disk of this peer.
    ///
    /// # Errors
    /// `not_found` if the disk has no open store here.
    pub fn check_disk(
        &mut self,
        disk: DiskId,
        stores: &Stores,
    ) -> Result<reply::StartedScrub, ControlError> {
        if stores.get(disk).is_none_or(|entry| entry.sender().is_none()) {
            let message = format!("disk {} has no open store on this peer", disk.0);
            return Err(ControlError::not_found(message));
        }
        Ok(reply::StartedScrub { scrub: self.scrubs.start_check(disk, stores) })
    }

    /// Handles the request `disk.pace_scrubs`, which sets the interval and the pace of background
    /// scrubs.
    pub fn pace_scrubs(&mut self, pace: params::ScrubPace, to: Responder<Empty>, stores: &Stores) {
        self.scrubs.set_pace(pace, stores);
        to.answer(Ok(Empty {}));
    }

    /// Returns the milliseconds since this process last finished a scrub of the whole disk.
    pub fn scrubbed_ago_ms(&self, disk: DiskId) -> Option<u64> {
        self.scrubs.scrubbed_ago_ms(disk)
    }

    /// Handles `volume.scrub`. The cluster assigns the ID of the scrub.
    pub fn scrub_volume(&self, name: &str, responder: Responder<reply::StartedScrub>) {
        let volume = match self.context.find_volume(name) {
            Ok(volume) => volume,
            Err(error) => return responder.answer(Err(error)),
        };
        let done = move |result| IntegrityEvent::ScrubRequested { responder, result };
        self.context.propose(Command::RequestScrub { volume }, done);
    }

    /// Returns the IDs of the disk's checks whose results the cluster has not recorded yet.
    pub fn pending_checks(&self, disk: DiskId) -> Vec<u64> {
        let unrecorded = self.reports.pending_results(disk).filter(|id| scrubs::is_check(*id));
        self.scrubs.running_checks(disk).chain(unrecorded).collect()
    }

    /// Persists the progress of a scrub of the whole disk. `None` means that it has finished.
    pub fn on_scrub_position(&mut self, disk: DiskId, position: Option<(u32, u64)>) {
        self.scrubs.save_position(disk, position);
    }

    pub fn on_scrub_done(&mut self, disk: DiskId, result: &ScrubResult) {
        let ScrubResult { request, figures, repaired, postponed, lost, unlisted } = result;
        let bad = figures.bad_blocks;
        let lost_blocks = lost.len() as u64 + unlisted.values().sum::<u64>();
        let severity = match () {
            () if !lost.is_empty() => Severity::Error,
            () if bad + repaired + postponed + figures.bad_metadata > 0 => Severity::Warn,
            () => Severity::Info,
        };
        let found = state::ScrubResult {
            blocks: figures.blocks_checked,
            bad,
            repaired: *repaired,
            lost: lost_blocks,
            postponed: *postponed,
            metadata: figures.bad_metadata,
        };
        if request.layers.is_none() {
            self.scrubs.on_disk_scrubbed(disk);
        }
        if request.layers.is_none() && *postponed > 0 {
            self.scrubs.schedule_repeat(disk);
        }
        // A clean result counts too, because a write or a resync replaces a corrupt block without a report.
        let may_be_repaired = *repaired > 0 || *postponed == 0;
        if request.layers.is_some() && may_be_repaired && self.is_unrepaired(disk) {
            self.to_recheck.insert(disk);
        }
        self.lost.report_lost(disk, lost, &mut self.reports);
        self.lost.report_unlisted(disk, unlisted, &mut self.reports);
        // A background scrub that found nothing is reported only to supersede an earlier finding.
        if request.id != BACKGROUND_SCRUB || severity != Severity::Info || self.has_finding(disk) {
            let message = describe_result(request.id, disk, &found);
            self.reports.add_event(severity, "scrub_done", message, format!("disk {}", disk.0));
            self.reports.add_result(request.id, disk, found);
        }
        self.scrubs.on_done(request.id);
        self.reports.flush();
        self.context.broadcast_store_state(disk, StoreStatus::Open);
    }

    /// Reports that a scrub found a difference between the replicas on `disk` and `other`.
    pub fn on_replicas_differ(&mut self, disk: DiskId, other: DiskId, outcome: AuditOutcome) {
        let outdated = |disk: DiskId| {
            let message = format!(
                "a scrub found that {disk} has lost acknowledged writes; the affected replica stops serving and is resynced"
            );
            (Severity::Warn, "replica_outdated", message, disk)
        };
        let (severity, code, message, subject) = match outcome {
            AuditOutcome::Repaired => outdated(disk),
            AuditOutcome::Rebuilding => outdated(other),
            AuditOutcome::Unresolved => {
                let message = format!(
                    "{disk} and {other} hold different data, and nothing shows which of them has lost writes; reads of those blocks fail"
                );
                (Severity::Error, "replicas_differ", message, disk)
            }
        };
        self.reports.add_event(severity, code, message, format!("disk {}", subject.0));
        self.reports.flush();
    }

    /// Handles a store's report that a dispute has begun or ended.
    pub fn on_dispute(&mut self, chunk: DisputedChunk, is_open: bool) {
        self.disputes.report(chunk, is_open, &mut self.reports);
    }

    /// Handles a store's report on the repairs that client reads or its own retries have started.
    pub fn on_repairs(&mut self, disk: DiskId, repaired: u64, postponed: u64, lost: &[BadBlock]) {
        self.lost.report_lost(disk, lost, &mut self.reports);
        let is_queued = self.reports.pending_results(disk).any(|id| id == BACKGROUND_SCRUB);
        if postponed > 0 && !is_queued && !self.is_unrepaired(disk) {
            // Record the blocks as a scrub would, and let one retry them and clear the record.
            let found = state::ScrubResult { bad: postponed, postponed, ..Default::default() };
            self.reports.add_result(BACKGROUND_SCRUB, disk, found);
            self.scrubs.schedule_repeat(disk);
        }
        if repaired > 0 {
            self.to_recheck.insert(disk);
        }
        self.reports.flush();
        if repaired + postponed > 0 {
            let message = format!(
                "{disk} had corrupt blocks: {repaired} repaired from another replica, {postponed} \
                 to be retried"
            );
            self.context.record_disk_event(disk, Severity::Warn, "blocks_repaired", message);
        }
    }

    /// Returns whether the newest result for the whole disk has corrupt blocks left.
    fn is_unrepaired(&self, disk: DiskId) -> bool {
        let newest = self.context.meta.read(|state| {
            state.integrity().disk_checks.iter().rfind(|check| check.disk == disk).copied()
        });
        newest.flatten().is_some_and(|check| check.result.postponed > 0)
    }

    /// Returns whether any current scrub result for the disk, whether of the whole disk or of one
    /// volume, shows corrupt blocks that were not repaired.
    fn has_finding(&self, disk: DiskId) -> bool {
        let is_found = |state: &state::ClusterState| {
            let state::Integrity { scrubs, disk_checks, .. } = state.integrity();
            let mut all = scrubs.iter().flat_map(|scrub| &scrub.results).chain(disk_checks);
            all.any(|one| one.disk == disk && !one.is_superseded && one.result.postponed > 0)
        };
        self.context.meta.read(is_found) == Some(true)
    }

    /// Handles a store's report that a lost block was written, discarded or repaired.
    pub fn on_readable(&mut self, disk: DiskId, block: BadBlock) {
        self.lost.on_readable(disk, block);
    }

    /// Handles a head's report of a corrupt block.
    pub fn on_corrupt_block(&mut self, disk: DiskId, pg: PgId, layer: LayerId, block: u64) {
        if self.corrupt.insert(disk, pg, layer, block) {
            let message = format!("block {block} of {layer} ({pg}) is corrupt on {disk}");
            self.context.record_disk_event(disk, Severity::Warn, "bad_block", message);
        }
    }

    /// Drains a disk with too many errors while its data can still be read.
    pub fn on_disk_failing(&mut self, disk: DiskId, read_errors: u64, corrupt_blocks: u64) {
        let message = format!(
            "{disk} has too many errors ({read_errors} read errors, {corrupt_blocks} corrupt \
             blocks) and is being drained: replace it"
        );
        self.reports.add_event(
            Severity::Error,
            "disk_failing",
            message,
            format!("disk {}", disk.0),
        );
        self.reports.flush();
        self.drain(disk);
    }

    /// Asks the leader to drain a failing disk. The store reports its failure only once, so this is
    /// repeated until a leader answers.
    fn drain(&self, disk: DiskId) {
        let command = self.context.meta.read(|state| local::drain_failing_disk(state, disk));
        if let Some(Some(command)) = command {
            self.context.propose(command, move |result| IntegrityEvent::DrainProposed {
                disk,
                succeeded: result.is_ok(),
            });
        }
    }
}

fn describe_result(scrub: u64, disk: DiskId, result: &state::ScrubResult) -> String {
    let state::ScrubResult { blocks, bad, repaired, lost, postponed, metadata } = result;
    let name = match scrub {
        BACKGROUND_SCRUB => "background scrub".to_owned(),
        _ if scrubs::is_check(scrub) => format!("check {scrub}"),
        _ => format!("scrub {scrub}"),
    };
    format!(
        "{disk}, {name}: {blocks} blocks read, {bad} corrupt, {repaired} repaired, {lost} lost, \
         {postponed} to be retried; {metadata} corrupt metadata pages rewritten"
    )
}

/// The corrupt blocks that heads have reported. Each event costs a consensus round, so a block is
/// reported once however often it is read.
#[derive(Debug, Default)]
struct CorruptBlocks {
    reported: HashSet<(DiskId, PgId, LayerId, u64)>,
}

impl CorruptBlocks {
    /// Records a corrupt block. Returns `false` if the block has already been reported.
    fn insert(&mut self, disk: DiskId, pg: PgId, layer: LayerId, block: u64) -> bool {
        if self.reported.len() >= CORRUPT_BLOCKS_MAX {
            self.reported.clear();
        }
        self.reported.insert((disk, pg, layer, block))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_corrupt_block_is_reported_once_and_memory_is_bounded() {
        let mut blocks = CorruptBlocks::default();
        let mut report = |disk, block| {
            let is_new = blocks.insert(DiskId(disk), PgId::new(1, 2), LayerId(3), block);
            assert!(blocks.reported.len() <= CORRUPT_BLOCKS_MAX);
            is_new
        };
        assert!(report(1, 7) && report(2, 7), "each replica counts separately");
        assert!(!report(1, 7) && !report(2, 7));
        assert!((0..2 * CORRUPT_BLOCKS_MAX as u64).all(|block| report(3, block)));
    }
}
