//! Disks of a recovered cluster say what they hold, and each group goes on from the best copies.

use std::collections::BTreeSet;

use shoal_engine::insync::CompareOutcome;
use shoal_types::pg::HeldReplica;
use shoal_types::{DiskId, PgId};

use super::super::cluster::ClusterState;
use super::super::event::Severity;
use super::super::hearing::Told;
use super::super::outcome::{Applied, Fault, Kind, Outcome, Rejection};
use super::disks::SAME_LOG_CELLS;
use crate::hex::StoreUuid;

impl ClusterState {
    /// Idempotent. `position`: where its log ends. One that ends before what was heard of it lost writes; one that ends
    /// far behind it was made anew.
    pub(super) fn hear_disk(
        &mut self,
        id: DiskId,
        store: StoreUuid,
        position: u64,
        lost_writes: bool,
        copies: &[HeldReplica],
    ) -> Outcome {
        let disk = self.disk(id)?;
        if disk.store != store {
            return Err(Rejection::Invalid { what: Kind::Disk, fault: Fault::State });
        }
        let lost_writes = lost_writes || position < disk.store_session;
        let is_other = lost_writes || position - disk.store_session >= SAME_LOG_CELLS;
        let hearing = &mut self.past.hearing;
        if !hearing.unheard.remove(&id) {
            return Ok(Applied::Done);
        }
        let copies = if lost_writes { &[] } else { copies };
        hearing.told.insert(id, Told::new(is_other, copies));
        if !hearing.is_open {
            let waiting = hearing.waiting.clone();
            self.compare_copies(waiting);
        }
        Ok(Applied::Done)
    }

    /// Who is unheard now is not waited for any more.
    pub(super) fn end_hearing(&mut self) -> Outcome {
        if !std::mem::take(&mut self.past.hearing.is_open) {
            return Err(Rejection::Invalid { what: Kind::Cluster, fault: Fault::State });
        }
        let records = self.tables.values().flat_map(|table| table.records());
        self.compare_copies(records.map(|record| record.pg).collect());
        Ok(Applied::Done)
    }

    /// Nothing is served, moved or filled yet.
    pub fn check_heard(&self) -> Result<(), Rejection> {
        let hearing = &self.past.hearing;
        let disks = hearing.unheard.len() as u64;
        if hearing.is_open { Err(Rejection::Hearing { disks }) } else { Ok(()) }
    }

    fn compare_copies(&mut self, pgs: BTreeSet<PgId>) {
        let (hearing, mut changed, mut waiting) = (&self.past.hearing, vec![], BTreeSet::new());
        for pg in pgs {
            let table = self.tables.get_mut(&pg.policy);
            let Some(record) = table.and_then(|table| table.get_mut(pg.index)) else { continue };
            let before = record.epoch;
            if record.compare(|disk| hearing.held(disk, pg)) == CompareOutcome::Pending {
                waiting.insert(pg);
            }
            changed.extend((record.epoch != before).then_some(pg));
        }
        self.note_compared(changed.len(), waiting.len());
        self.past.hearing.wait_for(waiting);
        self.touch_pgs(changed.into_iter());
    }

    fn note_compared(&mut self, changed: usize, waiting: usize) {
        let mut note = |severity, count: usize, code: &str, what: &str| {
            if count > 0 {
                let message = format!("{count} placement groups {what}");
                self.note(severity, code, message, "cluster".into());
            }
        };
        let better = "go on from other copies than the survivor knew: the rest is out of date";
        note(Severity::Warn, changed, "copies_compared", better);
        let missing = "have no whole copy on the disks that are there: bring the others back, or \
                       see: shoal volume recover";
        note(Severity::Error, waiting, "copies_missing", missing);
    }
}
