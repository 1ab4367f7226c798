//! The fault "whole peer rolled back": all disks of a peer return to a snapshot from their current
//! run, as when a virtual machine is reverted. No log position reveals that, so only the comparison
//! with other replicas can (docs/internals/protocol.md, rule 34).

use std::collections::{BTreeMap, BTreeSet};

use shoal_engine::insync::PgRecord;
use shoal_engine::member::ResyncNeeded;
use shoal_types::{DiskId, PgEpoch, PgId, Version, VolumeId};

use crate::cluster::SimCluster;
use crate::cluster::event::Event;
use crate::store::Snapshot;
use crate::store::image::Image;

/// The newest version of each volume in one replica.
type Versions = BTreeMap<VolumeId, Version>;

/// The state of the fault. It affects one peer at a time.
#[derive(Default)]
pub struct PeerRollback {
    snapshot: Option<PeerSnapshot>,
    /// The replicas that were rolled back and that the record still counts, each with the PG's epoch
    /// at the time.
    stale: BTreeMap<(DiskId, PgId), PgEpoch>,
    /// The disks that have ever been rolled back.
    affected: BTreeSet<DiskId>,
    /// The replicas that have accepted a write since their member started.
    written: BTreeSet<(DiskId, PgId)>,
}

struct PeerSnapshot {
    peer: u64,
    /// Each disk with the boot ID of its member and its content.
    disks: Vec<(DiskId, u64, Snapshot)>,
    /// The peer was stopped, and restarts from this snapshot.
    is_due: bool,
}

impl PeerRollback {
    /// Returns whether the record counts a replica on `disk` that was rolled back.
    pub fn is_stale(&self, disk: DiskId) -> bool {
        self.stale.keys().any(|(stale, _)| *stale == disk)
    }

    pub fn record_write(&mut self, disk: DiskId, pg: PgId) {
        self.written.insert((disk, pg));
    }

    /// Gives the half of a split what is known about its parent.
    pub fn inherit(&mut self, parent: PgId, half: PgId) {
        let written = self.written.iter().filter(|(_, pg)| *pg == parent);
        let written: Vec<_> = written.map(|(disk, _)| (*disk, half)).collect();
        self.written.extend(written);
        let stale = self.stale.iter().filter(|((_, pg), _)| *pg == parent);
        let stale: Vec<_> = stale.map(|((disk, _), epoch)| ((*disk, half), *epoch)).collect();
        self.stale.extend(stale);
    }
}

impl SimCluster {
    /// Takes a snapshot of a random peer, or stops the peer of the last snapshot to restore it.
    /// Sometimes all other peers restart at the same time.
    pub fn fault_peer_rollback(&mut self) -> bool {
        if !self.rollback.stale.is_empty()
            || self.rollback.snapshot.as_ref().is_some_and(|s| s.is_due)
        {
            return false;
        }
        let is_same_run =
            |(id, boot_id, _): &(DiskId, u64, Snapshot)| self.disks[id].boot_id == *boot_id;
        let snapshot = self.rollback.snapshot.take().filter(|s| s.disks.iter().all(is_same_run));
        let Some(snapshot) = snapshot else {
            self.take_peer_snapshot();
            return false;
        };
        let all = self.rng.percent(25);
        for peer in 0..self.plan.peers {
            if (all || peer == snapshot.peer) && self.peers[peer as usize].alive {
                self.crash_peer(peer);
                let down = self.rng.range(1_000, 300_000);
                self.schedule(down, Event::Restart { peer });
            }
        }
        self.rollback.snapshot = Some(PeerSnapshot { is_due: true, ..snapshot });
        true
    }

    /// Prefers a peer that is being resynced, because its snapshot is the hardest to repair.
    fn take_peer_snapshot(&mut self) {
        let joiner = self.committed.records.values().find_map(|record| record.joining);
        let peer = joiner.map(|j| self.plan.peer_of(j.disk)).unwrap_or_else(|| self.random_peer());
        let disks = self.plan.disks_of(peer);
        if disks.iter().all(|id| self.disks[id].member.is_some() && !self.disks[id].failed) {
            let copy = |id: DiskId| (id, self.disks[&id].boot_id, self.disks[&id].store.snapshot());
            let disks = disks.into_iter().map(copy).collect();
            self.rollback.snapshot = Some(PeerSnapshot { peer, disks, is_due: false });
        }
    }

    /// Restores the snapshot of a peer that is about to start, where the protocol tolerates that.
    pub fn restore_peer_snapshot(&mut self, peer: u64) {
        let due = self.rollback.snapshot.take_if(|s| s.is_due && s.peer == peer);
        for (id, _, snapshot) in due.into_iter().flat_map(|snapshot| snapshot.disks) {
            let counts = |r: &&PgRecord| r.view().targets().any(|disk| disk == id);
            let records: Vec<_> = self.committed.records.values().filter(counts).cloned().collect();
            let is_tolerated = self.may_damage(id)
                && self.is_healthy(id)
                && records.iter().all(|record| self.is_detectable(id, record, snapshot.durable()));
            if !is_tolerated {
                continue;
            }
            self.note(|| format!("{id} is restored with its peer"));
            self.rollback.stale.extend(records.iter().map(|r| ((id, r.pg), r.epoch)));
            self.rollback.affected.insert(id);
            self.counts.restored_disks += 1;
            self.committed.deleted.on_reformatted(id);
            let store = &mut self.disks.get_mut(&id).expect("every peer has its disks").store;
            store.restore(snapshot);
            store.undo_damage();
            store.crash(&mut self.rng);
        }
    }

    /// Returns whether the replica on `disk`, with the content `image`, can be told from a complete
    /// one. Every other in-sync member must have either kept running or stored newer versions.
    fn is_detectable(&self, disk: DiskId, record: &PgRecord, image: Option<&Image>) -> bool {
        let pg = record.pg;
        let has_evidence = |other: &DiskId| {
            let theirs = self.disks[other].store.durable();
            let is_newer = image.zip(theirs).is_some_and(|(own, theirs)| {
                let own = self.versions(own, pg);
                let theirs = self.versions(theirs, pg);
                own != theirs && own.iter().all(|(volume, own)| theirs.get(volume) >= Some(own))
            });
            !self.rollback.is_stale(*other)
                && (is_newer || self.rollback.written.contains(&(*other, pg)))
        };
        let mut others = record.in_sync.iter().filter(|other| **other != disk);
        self.is_safe_without(record, disk) && others.all(has_evidence)
    }

    fn versions(&self, image: &Image, pg: PgId) -> Versions {
        let pg = image.holder_of(pg, self.committed.records[&pg].epoch.splits());
        let marks = image.marks.iter().filter(|((of, volume), _)| {
            *of == pg
                && self.committed.volumes.contains_key(volume)
                && !self.committed.deleted.has(*volume)
        });
        let newest =
            marks.map(|((_, volume), (watermark, newest))| (*volume, *watermark.max(newest)));
        newest.filter(|(_, version)| *version != Version::ZERO).collect()
    }

    /// Forgets what a crashed member knew about its replicas.
    pub fn forget_writes_of(&mut self, disk: DiskId) {
        self.rollback.written.retain(|(of, _)| *of != disk);
        self.review_rollback();
    }

    /// Forgets the rolled-back replicas that the record no longer counts. If further faults have
    /// removed the evidence against one of the others, the run ends before that replica can serve.
    pub fn review_rollback(&mut self) {
        for ((disk, pg), epoch) in self.rollback.stale.clone() {
            let record = &self.committed.records[&pg];
            let is_joining = record.joining.is_some_and(|j| j.disk == disk && j.join_at <= epoch);
            if !record.is_in_sync(disk) && !is_joining {
                self.rollback.stale.remove(&(disk, pg));
            } else if !self.is_detectable(disk, record, self.disks[&disk].store.durable()) {
                self.note(|| format!("no replica of {pg} can reveal the rollback of {disk}"));
                self.early_end_us = self.early_end_us.min(self.now_us);
            }
        }
    }

    /// Checks that only a replica that was rolled back is reported to have lost writes. After a
    /// cluster recovery, a stale replica may be too.
    pub fn check_loss_report(&mut self, disk: DiskId, replica: ResyncNeeded) {
        let may_have_lost =
            self.rollback.affected.contains(&disk) || self.plan.scenario.weights.lost_voters > 0;
        // A store that is known to have lost writes stays in sync while its PG cannot do without it.
        let is_known = self
            .committed
            .records
            .get(&replica.pg)
            .is_some_and(|record| !record.has_valid_data(disk));
        if replica.has_lost_writes && !may_have_lost && !is_known {
            self.fail(format!("{disk} wrongly reports that it lost writes in {}", replica.pg));
        }
    }
}
