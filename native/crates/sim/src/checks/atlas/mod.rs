//! The fault atlas, which keeps disk faults within what the system tolerates: every PG retains one
//! healthy in-sync replica, or k shards. It vetoes faults that would break this, and reverts
//! earlier faults when a view change does.

mod rollback;

use std::collections::BTreeSet;

use shoal_engine::insync::PgRecord;
use shoal_types::{DiskId, LayerId, PgId, VolumeId};

use crate::context::{Context, DiskState};
use crate::history::value::SECTORS;
use crate::store::image::BlockKey;
use rollback::PeerRollback;

/// Time after corruption was reverted during which reads may still fail.
pub const EIO_GRACE_US: u64 = 10_000_000;

#[derive(Default)]
pub struct Atlas {
    /// Until this time a read may fail with EIO, because corruption was recently reverted.
    eio_allowed_until_us: u64,
    /// A block whose last good replica is on a disk that was taken down.
    last_replica_block: Option<BlockKey>,
    /// The members of erasure-coded PGs whose corruption was reverted, because their shards were
    /// needed.
    reverted_shards: BTreeSet<(DiskId, PgId)>,
    rollback: PeerRollback,
}

impl Atlas {
    /// Names the block whose last good replica is down, or ends that fault.
    pub fn set_last_replica_block(&mut self, block: Option<BlockKey>, now_us: u64) {
        if std::mem::replace(&mut self.last_replica_block, block).is_some() {
            self.eio_allowed_until_us = now_us + EIO_GRACE_US;
        }
    }

    /// Gives the half of a split what is known about its parent.
    pub fn inherit(&mut self, parent: PgId, half: PgId) {
        self.rollback.inherit(parent, half);
        let reverted = self.reverted_shards.iter().filter(|(_, pg)| *pg == parent);
        let reverted: Vec<_> = reverted.map(|(disk, _)| (*disk, half)).collect();
        self.reverted_shards.extend(reverted);
    }

    /// Returns whether the healthy in-sync members other than `disk` can serve the PG.
    pub fn is_safe_without(&self, record: &PgRecord, disk: DiskId, cx: &Context) -> bool {
        record.count_in_sync(|other| other != disk && self.is_healthy(other, cx)) >= record.needed()
    }

    /// Returns whether the disk may corrupt data: each of its PGs has another healthy in-sync
    /// member.
    pub fn may_damage(&self, disk: DiskId, cx: &Context) -> bool {
        let other = |record| self.is_safe_without(record, disk, cx);
        cx.committed.records.values().all(|r| r.member(disk).is_none() || other(r))
    }

    fn is_healthy(&self, disk: DiskId, cx: &Context) -> bool {
        let state = &cx.disks[&disk];
        let is_lost = self.is_replaced(disk, cx) || state.unfit_proposed;
        !state.store.is_damaged() && !state.store.has_lost_blocks() && !is_lost
    }

    /// Reverts injected corruption if the PG has no healthy in-sync member left.
    pub fn keep_a_good_replica(&mut self, pg: PgId, cx: &mut Context) {
        if cx.is_checking_liveness {
            return;
        }
        self.review_rollback(cx);
        let record = &cx.committed.records[&pg];
        let (in_sync, needed) = (record.in_sync.clone(), record.needed());
        if self.last_replica_block.is_some()
            || record.count_in_sync(|disk| self.is_healthy(disk, cx)) >= needed
        {
            return;
        }
        // A disk only dies while another healthy replica is in sync. Evicting that replica in
        // favour of the dead one is a bug.
        if record.count_in_sync(|disk| !cx.disks[&disk].is_dead) < needed {
            return cx.fail(format!("{pg} depends on dead in-sync members: {in_sync:?}"));
        }
        let exchanged = |d: &DiskState| d.is_content_replaced() || d.unfit_proposed;
        let mut candidates: Vec<DiskId> =
            in_sync.into_iter().filter(|d| !exchanged(&cx.disks[d])).collect();
        if let Some(complete) = candidates.iter().position(|d| !cx.disks[d].store.has_lost_blocks())
            && needed == 1
        {
            candidates = vec![candidates[complete]];
        }
        for disk in candidates {
            cx.note(|| format!("reverting the faults of {disk}, which {pg} needs"));
            self.eio_allowed_until_us = cx.now_us + EIO_GRACE_US;
            if needed > 1 {
                self.reverted_shards.insert((disk, pg));
            }
            cx.disk(disk).store.undo_damage();
        }
    }

    /// Ends the run if corruption was reverted after the member had loaded the corrupt shard as a
    /// pending one. It has then committed the shard as lost, while only k members were in sync.
    pub fn end_if_reverted_too_late(&self, cx: &mut Context) {
        let has_lost = |disk: DiskId| cx.disks[&disk].store.has_lost_blocks();
        let is_too_late = |(disk, pg): &(DiskId, PgId)| {
            let record = &cx.committed.records[pg];
            has_lost(*disk) && record.count_in_sync(|one| !has_lost(one)) < record.needed()
        };
        if self.reverted_shards.iter().any(is_too_late) {
            cx.end_early(0);
        }
    }

    /// Returns whether a client may receive EIO for this block. That is the case if corruption was
    /// reverted so recently that a reply may still report it, or if only an out-of-sync member has
    /// the data. Otherwise some in-sync member always has a good replica.
    pub fn may_return_eio(&self, volume: VolumeId, block: u64, cx: &Context) -> bool {
        let is_lost = |(volume, layer): (VolumeId, LayerId)| {
            let pg = cx.pg_of(volume, block);
            let (key, record) = ((pg, layer, cx.address_of(pg, block)), &cx.committed.records[&pg]);
            let holders = record.count_in_sync(|disk| !cx.disks[&disk].store.is_block_lost(&key));
            self.last_replica_block == Some(key) || holders < record.needed()
        };

        self.eio_allowed_until_us > cx.now_us
            || cx.is_in_lost_range(volume, block)
            || match cx.plan.snapshots {
                None => is_lost((volume, cx.plan.layer_of(volume))),
                // A clone also reads the layers of other volumes.
                Some(_) => cx.live_layers().into_iter().any(is_lost),
            }
    }

    /// Returns whether the sectors overlap the affected block, which clients must not write. A
    /// write that reached only the good replica would destroy the last good data.
    pub fn is_write_protected(
        &self,
        volume: VolumeId,
        from: u64,
        count: u64,
        cx: &Context,
    ) -> bool {
        self.last_replica_block.is_some_and(|(_, layer, block)| {
            cx.plan.volume_of(layer) == volume
                && from < (block + 1) * SECTORS
                && block * SECTORS < from + count
        })
    }

    /// Returns whether a fault has replaced what the disk's member wrote. Opening it detects that.
    pub fn is_replaced(&self, disk: DiskId, cx: &Context) -> bool {
        cx.disks[&disk].is_content_replaced() || self.rollback.is_stale(disk)
    }
}

/// Ends the run if a PG depends on a replica that has lost an index page, because the other
/// members left before it could be rebuilt. It cannot be the source of a resync (rule 42).
pub fn end_if_damaged_replica_is_needed(cx: &mut Context) {
    let is_needed = |record: &PgRecord| {
        let is_intact = |disk| !cx.disks[&disk].store.damaged_pgs().contains(&record.pg);
        !record.in_sync.iter().all(|disk| is_intact(*disk))
            && record.count_in_sync(is_intact) < record.needed()
    };
    if cx.committed.records.values().any(is_needed) {
        cx.end_early(0);
    }
}
