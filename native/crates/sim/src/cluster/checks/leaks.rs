//! Resource checks. Work in flight must be bounded throughout the run, and an idle cluster must
//! hold no requests, resyncs or space that it does not need.

use shoal_engine::member::JoinPhase;
use shoal_types::{DiskId, LayerId, PgId};

use crate::cluster::SimCluster;
use crate::store::image::BlockKey;

/// Maximum unanswered requests at one member, from heads and resyncs, including duplicates.
const UNANSWERED_MAX: usize = 2_000;
/// Maximum sub-requests of a head per client request in flight.
const SUB_REQUESTS_PER_OP: u32 = 40;
/// Maximum sub-requests of a head per PG, for the blocks that it rolls forward at once.
const SUB_REQUESTS_PER_PG: u32 = 32;

/// Maximum sub-requests of a head for a merge or a flatten.
const SUB_REQUESTS_PER_SWEEP: u32 = 200;

impl SimCluster {
    /// Checks that work in flight is bounded. This must hold under any faults.
    pub fn check_bounds(&mut self) {
        for (id, disk) in &self.disks {
            if disk.unanswered() > UNANSWERED_MAX {
                let reason = format!("{id} has {} unanswered requests", disk.unanswered());
                return self.fail(reason);
            }
        }
        let pg_count =
            self.committed.pg_counts.values().copied().fold(self.plan.pg_count, u32::max);
        for head in self.heads.values() {
            let status = head.head.status();
            let max = SUB_REQUESTS_PER_OP * status.ops_in_flight
                + SUB_REQUESTS_PER_PG * pg_count
                + self.plan.snapshots.map_or(0, |_| SUB_REQUESTS_PER_SWEEP);
            if status.sub_requests_in_flight > max {
                return self.fail(format!("a head has too many sub-requests: {status:?}"));
            }
        }
    }

    /// Checks that the idle cluster has no requests or resyncs, no data or metadata of deleted
    /// volumes, and no leaked cells or log space.
    pub fn check_nothing_leaks(&mut self) {
        for head in self.heads.values() {
            let status = head.head.status();
            // On a full disk, a flatten may retry forever.
            let may_sweep = self.plan.snapshots.is_some() && self.plan.can_run_full();
            if status.ops_in_flight > 0 || (status.sub_requests_in_flight > 0 && !may_sweep) {
                return self.fail(format!("an idle head has requests in flight: {status:?}"));
            }
        }
        for id in self.disks.keys().copied().collect::<Vec<_>>() {
            if let Some(reason) = self.find_disk_leak(id) {
                return self.fail(format!("idle disk {id}: {reason}"));
            }
        }
    }

    /// Finds a block that the disk holds for a PG of which it is no longer a member.
    pub fn find_stray_block(&self, id: DiskId) -> Option<BlockKey> {
        let records = &self.committed.records;
        if self.is_disk_removed(id) {
            return None;
        }
        let is_left = |pg: &PgId| records.get(pg).is_none_or(|record| record.member(id).is_none());
        let image = self.disks[&id].store.durable()?;
        image.blocks.keys().find(|(pg, ..)| is_left(pg)).copied()
    }

    fn find_disk_leak(&mut self, id: DiskId) -> Option<String> {
        // A conversion that waits for space keeps its old layer.
        let old = self.newest(|state| {
            state.volumes().values().filter_map(|volume| volume.conversion?.old_layer()).collect()
        });
        let mut live: Vec<LayerId> = old.unwrap_or_default();
        live.extend(self.live_layers().into_iter().map(|(_, layer)| layer));
        let can_run_full = self.plan.can_run_full();
        let all_gone = self.committed.deleted.all_forgotten();
        if let Some(left) = self.find_stray_block(id) {
            return Some(format!("holds {left:?} of a PG that it left"));
        }
        let disk = self.disk(id);
        let member = disk.member.as_ref()?;
        // A full disk may retry its resync forever.
        let running = member.progress().into_iter().find(|p| p.phase != JoinPhase::Done);
        if !can_run_full && let Some(progress) = running {
            return Some(format!("still resyncs: {progress:?}"));
        }
        if let Some(image) = disk.store.durable() {
            let stray = image.blocks.keys().find(|(_, layer, _)| !live.contains(layer));
            if all_gone && let Some(stray) = stray {
                return Some(format!("holds {stray:?}, which was deleted"));
            }
        }
        if let Some(reason) = disk.store.find_leak() {
            return Some(reason);
        }
        if !all_gone {
            return None;
        }
        let known = disk.store.volumes();
        let stray = known.into_iter().find(|volume| !self.is_stored(*volume));
        stray.map(|volume| format!("has metadata of {volume}, which was deleted"))
    }
}
