//! The fault atlas, which keeps disk faults within what the system tolerates: every PG retains one
//! healthy in-sync replica, or k shards. It vetoes faults that would break this, and reverts earlier faults when
//! a view change does. This module also checks acknowledged writes and opens stores after a
//! restart.

use shoal_engine::insync::PgRecord;
use shoal_engine::member::Recovered;
use shoal_meta::local::chain_of;
use shoal_types::placement_hash::pg_index;
use shoal_types::{BlockState, DiskId, LayerId, PgId, PolicyId, VolumeId, mutant};

use crate::check::value::{SECTOR_BYTES, SECTORS, value_of};
use crate::cluster::SimCluster;
use crate::cluster::members::DiskState;
use crate::store::OpenError;

impl SimCluster {
    pub fn pg_of(&self, volume: VolumeId, block: u64) -> PgId {
        let extent = block / u64::from(self.plan.blocks_per_extent);
        let policy =
            self.committed.placements.get(&volume).map_or(PolicyId(1), |(policy, _)| *policy);
        PgId { policy, index: pg_index(volume, extent, self.pg_count(policy)) }
    }

    /// Returns whether the cluster records the block as lost, in the volume or in an ancestor (rule 41).
    pub fn is_in_lost_range(&self, volume: VolumeId, block: u64) -> bool {
        let chain = self.newest(|state| chain_of(state, state.volumes().get(&volume)?));
        let Some(chain) = chain.flatten() else { return false };
        let pg_count = chain.placement.map_or(u32::MAX, |(placement, _)| placement.pg_count);
        block < chain.lost.end_in(self.pg_of(volume, block).index % pg_count)
            || chain.ancestors.iter().any(|ancestor| {
                let placement = &ancestor.placement;
                let extent = block / u64::from(placement.blocks_per_extent);
                block < ancestor.lost.end_in(pg_index(placement.volume, extent, placement.pg_count))
            })
    }

    /// Returns the address under which the members of `pg` store a block: its own number, or its row.
    pub fn address_of(&self, pg: PgId, block: u64) -> u64 {
        self.committed.records[&pg].layout.map_or(block, |layout| layout.row_of(block))
    }

    /// Returns whether the healthy in-sync members other than `disk` can serve the PG.
    pub fn is_safe_without(&self, record: &PgRecord, disk: DiskId) -> bool {
        record.count_in_sync(|other| other != disk && self.is_healthy(other)) >= record.needed()
    }

    /// Checks that an acknowledged write is durable on every in-sync member, unless a later head
    /// has rewritten the block. `from` and `count` are in sectors.
    pub fn check_acknowledged(
        &mut self,
        head: u64,
        volume: VolumeId,
        from: u64,
        count: u64,
        value: u64,
    ) {
        let Some(head_epoch) = self.heads.get(&head).map(|h| h.head_epoch) else { return };
        // With snapshots, a write may be in any layer. The histories check it instead.
        if self.committed.deleted.has(volume) || self.plan.snapshots.is_some() {
            return;
        }
        if let Some(layout) = self.plan.layout {
            let sectors = from..from + count;
            return self.check_acknowledged_row(layout, (volume, head_epoch), sectors, value);
        }
        for sector in from..from + count {
            if self.predates_risky_recovery(volume, sector, head_epoch) {
                continue;
            }
            let block = sector / SECTORS;
            let pg = self.pg_of(volume, block);
            // Skip members that are marked as having lost writes. They stay in the in-sync set only
            // until another member serves.
            let record = &self.committed.records[&pg];
            let is_valid = |disk: &&DiskId| record.has_valid_data(**disk);
            let holders: Vec<DiskId> = record.in_sync.iter().filter(is_valid).copied().collect();
            if holders.len() < self.plan.min_in_sync as usize {
                // A member was evicted after the last acknowledgement. The others are still
                // checked.
                self.note(|| format!("{pg} is below its minimum now"));
            }
            for disk in holders {
                let layer = self.plan.layer_of(volume);
                let state = &self.disks[&disk];
                // A fault replaced the disk's content after it acknowledged. Opening it detects
                // that.
                let is_replaced = state.is_content_replaced() || self.rollback.is_stale(disk);
                if is_replaced {
                    continue;
                }
                let Some(image) = state.store.durable() else { continue };
                let entry = image.find((pg, layer, block));
                let held = entry.map(|e| {
                    (e.version.head_epoch, self.stored_value((volume, layer), &e.state, sector))
                });
                // A later write may already have overwritten one block of a multi-block request.
                let single = from / SECTORS == (from + count - 1) / SECTORS;
                let later = |held: u64| !single && (held > value || held == 0);
                let is_held = match held {
                    Some((epoch, _)) if epoch > head_epoch => true,
                    Some((_, Some(held))) => held == value || later(held),
                    Some((_, None)) => false,
                    // Zeros need no entry, as when they are copied from a source that holds
                    // nothing.
                    None => value == 0,
                };
                if !is_held {
                    return self.fail(format!(
                        "volume {volume} sector {sector} was acknowledged as {value} by \
                         {head_epoch:?}, but {disk} holds {held:?}"
                    ));
                }
            }
        }
    }

    /// Returns whether the disk's content may be destroyed: each PG in which it is in sync has
    /// another healthy in-sync member, and no cluster recovery is unresolved.
    pub fn may_lose(&self, disk: DiskId) -> bool {
        let other = |record| self.is_safe_without(record, disk);
        self.committed.records.values().all(|r| !r.is_in_sync(disk) || other(r))
            && !self.is_recovery_unresolved()
    }

    /// Returns whether the disk may corrupt data: each of its PGs has another healthy in-sync
    /// member.
    pub fn may_damage(&self, disk: DiskId) -> bool {
        let other = |record| self.is_safe_without(record, disk);
        self.committed.records.values().all(|r| r.member(disk).is_none() || other(r))
    }

    pub fn is_healthy(&self, disk: DiskId) -> bool {
        let state = &self.disks[&disk];
        let is_lost =
            state.is_content_replaced() || state.unfit_proposed || self.rollback.is_stale(disk);
        !state.store.is_damaged() && !state.store.has_lost_blocks() && !is_lost
    }

    /// Reverts injected corruption if the PG has no healthy in-sync member left.
    pub fn keep_a_good_replica(&mut self, pg: PgId) {
        if self.is_checking_liveness() {
            return;
        }
        self.review_rollback();
        let record = &self.committed.records[&pg];
        let (in_sync, needed) = (record.in_sync.clone(), record.needed());
        if self.last_replica_block.is_some()
            || record.count_in_sync(|disk| self.is_healthy(disk)) >= needed
        {
            return;
        }
        // A disk only dies while another healthy replica is in sync. Evicting that replica in
        // favour of the dead one is a bug.
        if record.count_in_sync(|disk| !self.disks[&disk].is_dead) < needed {
            return self.fail(format!("{pg} depends on dead in-sync members: {in_sync:?}"));
        }
        let exchanged = |d: &DiskState| d.is_content_replaced() || d.unfit_proposed;
        let mut candidates: Vec<DiskId> =
            in_sync.into_iter().filter(|d| !exchanged(&self.disks[d])).collect();
        if let Some(complete) =
            candidates.iter().position(|d| !self.disks[d].store.has_lost_blocks())
            && needed == 1
        {
            candidates = vec![candidates[complete]];
        }
        for disk in candidates {
            self.note(|| format!("reverting the faults of {disk}, which {pg} needs"));
            self.eio_allowed_until_us = self.now_us + EIO_GRACE_US;
            if needed > 1 {
                self.reverted_shards.insert((disk, pg));
            }
            self.disk(disk).store.undo_damage();
        }
    }

    /// Ends the run if corruption was reverted after the member had loaded the corrupt shard as a
    /// pending one. It has then committed the shard as lost, while only k members were in sync.
    pub fn end_if_reverted_too_late(&mut self) {
        let has_lost = |disk: DiskId| self.disks[&disk].store.has_lost_blocks();
        let is_too_late = |(disk, pg): &(DiskId, PgId)| {
            let record = &self.committed.records[pg];
            has_lost(*disk) && record.count_in_sync(|one| !has_lost(one)) < record.needed()
        };
        if self.reverted_shards.iter().any(is_too_late) {
            self.early_end_us = self.early_end_us.min(self.now_us);
        }
    }

    /// Ends the run if a PG depends on a replica that has lost an index page, because the other
    /// members left before it could be rebuilt. It cannot be the source of a resync (rule 42).
    pub fn end_if_damaged_replica_is_needed(&mut self) {
        let is_needed = |record: &PgRecord| {
            let is_intact = |disk| !self.disks[&disk].store.damaged_pgs().contains(&record.pg);
            !record.in_sync.iter().all(|disk| is_intact(*disk))
                && record.count_in_sync(is_intact) < record.needed()
        };
        if self.committed.records.values().any(is_needed) {
            self.early_end_us = self.early_end_us.min(self.now_us);
        }
    }

    /// Returns whether a client may receive EIO for this block. That is the case if corruption was
    /// reverted so recently that a reply may still report it, or if only an out-of-sync member has
    /// the data. Otherwise some in-sync member always has a good replica.
    pub fn may_return_eio(&self, volume: VolumeId, block: u64) -> bool {
        let is_lost = |(volume, layer): (VolumeId, LayerId)| {
            let pg = self.pg_of(volume, block);
            let (key, record) =
                ((pg, layer, self.address_of(pg, block)), &self.committed.records[&pg]);
            let holders = record.count_in_sync(|disk| !self.disks[&disk].store.is_block_lost(&key));
            self.last_replica_block == Some(key) || holders < record.needed()
        };

        self.eio_allowed_until_us > self.now_us
            || self.is_in_lost_range(volume, block)
            || match self.plan.snapshots {
                None => is_lost((volume, self.plan.layer_of(volume))),
                // A clone also reads the layers of other volumes.
                Some(_) => self.live_layers().into_iter().any(is_lost),
            }
    }

    /// Opens a store under the oracle, and reformats it if it is damaged or rolled back
    /// (docs/internals/protocol.md, "Damaged stores"). Returns `None` if it holds another disk's
    /// store.
    pub fn open_store(&mut self, id: DiskId) -> Option<Recovered> {
        let known = self.committed.positions.get(&id).copied().unwrap_or(0);
        let found = self.disk(id).store.open(id);
        let store = &self.disks[&id].store;
        let is_rolled_back = store.position() < known;
        mutant!(RollbackUnnoticed => let is_rolled_back = false);
        let reason = match found {
            Ok(_) if store.may_have_lost_writes() => None,
            Ok(_) if is_rolled_back => Some("it was rolled back".to_owned()),
            Ok(recovered) => return Some(self.store_opened(id, recovered)),
            Err(OpenError::OtherDisk { found }) => return self.reject_foreign_store(id, found),
            Err(OpenError::Damaged(reason)) => Some(reason),
        };
        self.disk(id).store.close();
        let reason = match reason {
            Some(reason) if self.may_lose(id) => reason,
            _ => return self.revert_faults(id),
        };
        self.note(|| format!("{id} is replaced: {reason}"));
        Some(self.replace_store(id, known))
    }

    fn reject_foreign_store(&mut self, id: DiskId, found: DiskId) -> Option<Recovered> {
        self.note(|| format!("{id} holds the store of {found}"));
        None
    }

    /// Reverts all faults of a disk whose replicas are needed, and reopens its store.
    pub fn revert_faults(&mut self, id: DiskId) -> Option<Recovered> {
        self.note(|| format!("reverting the faults of {id}, whose replicas are needed"));
        let disk = self.disk(id);
        // The open that found the damage is reverted too.
        disk.store.close();
        if let Some(original) = disk.original.take() {
            disk.store.restore(original);
        }
        disk.store.undo_damage();
        match disk.store.open(id) {
            Ok(recovered) => Some(self.store_opened(id, recovered)),
            // The disk was also swapped, and the damage had hidden its identity.
            Err(OpenError::OtherDisk { found }) => self.reject_foreign_store(id, found),
            Err(error) => {
                self.fail(format!("{id} fails to open without any fault: {error:?}"));
                None
            }
        }
    }

    /// Reformats a store with a log beyond the `known` position, and marks it before it serves
    /// (rule 30).
    fn replace_store(&mut self, id: DiskId, known: u64) -> Recovered {
        self.committed.deleted.on_reformatted(id);
        let disk = self.disk(id);
        disk.original = None;
        disk.old_image = None;
        disk.store.format(id, known);
        self.mark_for_rebuild(id);
        let recovered = self.disk(id).store.open(id).expect("it was just formatted");
        self.store_opened(id, recovered)
    }

    fn mark_for_rebuild(&mut self, id: DiskId) {
        mutant!(H18WipeUnnoticed => return);
        self.disk(id).replaced = true;
        for pg in self.pgs() {
            let record = self.committed.records.get_mut(&pg).expect("listed");
            if record.mark_full(id).is_ok() {
                self.publish_view(pg);
            }
        }
    }

    fn store_opened(&mut self, id: DiskId, recovered: Recovered) -> Recovered {
        self.disk(id).original = None;
        // With metadata services, the store begins only after the cluster has accepted its
        // position.
        if !self.has_services() {
            let store = &mut self.disk(id).store;
            store.begin();
            let position = store.position();
            self.committed.positions.insert(id, position);
        }
        recovered
    }
}

/// Time after corruption was reverted during which reads may still fail.
pub const EIO_GRACE_US: u64 = 10_000_000;

/// Returns the value of one sector of a block, or `None` if it is lost or corrupt.
pub fn held_value(state: &BlockState, sector: u64) -> Option<u64> {
    match state {
        BlockState::Lost { .. } => None,
        BlockState::Absent | BlockState::Zero | BlockState::Pass => Some(0),
        BlockState::Data { data, .. } => {
            let at = (sector % SECTORS) as usize * SECTOR_BYTES;
            value_of(&data[at..at + SECTOR_BYTES])
        }
    }
}
