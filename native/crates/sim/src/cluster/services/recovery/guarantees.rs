//! What is promised of a group after a recovery. A survivor may count a copy as in sync that had been put out since:
//!
//! - What disks say of their copies shows it. SO NOTHING ACKNOWLEDGED IS LOST, and nothing old read, if one of those
//!   that really were in sync is heard, also where the survivor does not count it, and stays until each volume has a new
//!   head.
//! - Otherwise an older copy may be gone on from, as people are told.

use std::collections::{BTreeMap, BTreeSet};

use shoal_engine::insync::{PgRecord, RECOVERY_JUMP};
use shoal_types::{DiskId, HeadEpoch, PgId, VolumeId};

use crate::check::value::SECTORS;
use crate::cluster::SimCluster;

#[derive(Debug, Default)]
pub struct Doubts {
    /// Of the newest state that anybody had, less one.
    recoveries: u32,
    /// Disks are still to say what they hold: until then nobody has left for good.
    is_hearing: bool,
    /// Groups in which copies are still to be compared.
    open: BTreeMap<PgId, Doubt>,
    /// Every group that was among these.
    known: BTreeSet<PgId>,
    /// Of these an older copy may be gone on from.
    given_up: BTreeSet<PgId>,
}

#[derive(Debug)]
struct Doubt {
    /// They have all that was acknowledged.
    whole: BTreeSet<DiskId>,
    /// Volumes that have had no head since.
    waiting: BTreeSet<VolumeId>,
}

impl Doubts {
    pub fn note_record(&mut self, record: &PgRecord) {
        let pg = record.pg;
        if let Some(doubt) = self.open.get_mut(&pg).filter(|_| !self.is_hearing) {
            doubt.whole.retain(|disk| record.is_in_sync(*disk));
            if doubt.whole.is_empty() {
                self.give_up(pg);
            }
        }
    }

    /// The cluster has chosen from whom each group goes on.
    pub fn end_hearing<'a>(&mut self, records: impl Iterator<Item = &'a PgRecord>) {
        if std::mem::take(&mut self.is_hearing) {
            records.for_each(|record| self.note_record(record));
        }
    }

    fn give_up(&mut self, pg: PgId) {
        self.open.remove(&pg);
        self.given_up.insert(pg);
    }

    /// The group as it was, and as the survivor knows it.
    fn compare(&mut self, newest: &PgRecord, known: &PgRecord, volumes: &BTreeSet<VolumeId>) {
        let pg = known.pg;
        let in_sync = newest.in_sync.iter().copied();
        let whole: BTreeSet<DiskId> = in_sync.filter(|disk| newest.has_valid_data(*disk)).collect();
        let are_whole = known.in_sync.iter().all(|disk| whole.contains(disk));
        let before = self.open.get_mut(&pg);
        if before.is_none() && are_whole {
            return;
        }
        // If nobody has chosen since the recovery before, those who had everything then have it still.
        if let Some(doubt) = before.filter(|_| !self.is_hearing) {
            doubt.whole.retain(|disk| whole.contains(disk));
        }
        self.known.insert(pg);
        let waiting = volumes.clone();
        let doubt = self.open.entry(pg).or_insert(Doubt { whole, waiting });
        doubt.waiting.clone_from(volumes);
        if doubt.whole.is_empty() {
            self.give_up(pg);
        }
    }

    fn note_head(&mut self, volume: VolumeId, head_epoch: HeadEpoch) {
        if self.is_old(head_epoch) {
            return;
        }
        self.open.values_mut().for_each(|doubt| doubt.waiting.retain(|other| *other != volume));
        self.open.retain(|_, doubt| !doubt.waiting.is_empty());
    }

    /// From before the last recovery.
    fn is_old(&self, head_epoch: HeadEpoch) -> bool {
        head_epoch.0 / RECOVERY_JUMP < self.recoveries
    }
}

impl SimCluster {
    pub fn doubt(&mut self, known: &[PgRecord], recoveries: u32) {
        let volumes: BTreeSet<VolumeId> = self.cluster.volumes.keys().copied().collect();
        let records = &self.cluster.records;
        let services = self.record.services_mut().expect("one of them was recovered");
        let doubts = &mut services.doubts;
        doubts.recoveries = recoveries;
        known.iter().for_each(|record| doubts.compare(&records[&record.pg], record, &volumes));
        doubts.is_hearing = true;
        let text = format!("in doubt: {:?}, given up: {:?}", doubts.open, doubts.given_up);
        self.note(|| text);
    }

    /// Who is in sync may have an older copy, or nobody decides who is: then no disk is lost.
    pub fn is_in_doubt(&self) -> bool {
        self.record.services().is_some_and(|services| {
            !services.doubts.open.is_empty() || services.recovery.is_under_way()
        })
    }

    /// All members in sync were compared for it.
    pub fn end_doubts_of(&mut self, volume: VolumeId, head_epoch: HeadEpoch) {
        if let Some(services) = self.record.services_mut() {
            services.doubts.note_head(volume, head_epoch);
        }
    }

    /// Any copy of this sector may have been gone on from.
    pub fn is_given_up(&self, volume: VolumeId, sector: u64) -> bool {
        let pg = self.pg_of(volume, sector / SECTORS);
        self.record.services().is_some_and(|services| services.doubts.given_up.contains(&pg))
    }

    /// A head from before the last recovery, in a group that may have other members in sync since.
    pub fn is_of_another_history(&self, volume: VolumeId, sector: u64, head: HeadEpoch) -> bool {
        let Some(services) = self.record.services() else { return false };
        let pg = self.pg_of(volume, sector / SECTORS);
        services.doubts.is_old(head) && services.doubts.known.contains(&pg)
    }
}
