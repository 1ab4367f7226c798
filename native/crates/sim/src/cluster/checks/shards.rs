//! Checks the shards of erasure-coded PGs (`docs/internals/erasure-coding.md`): any k in-sync members
//! must give the same row, and that row must hold every acknowledged write.

use std::ops::Range;

use shoal_types::erasure::Area;
use shoal_types::{BlockState, DiskId, HeadEpoch, Layout, StoreError, VolumeId};

use crate::check::value::SECTORS;
use crate::cluster::SimCluster;
use crate::cluster::faults::held_value;
use crate::store::image::BlockKey;

impl SimCluster {
    /// Checks that a write within one row is durable on all in-sync members when it is acknowledged. The
    /// rows of a longer write may have been overwritten by then.
    pub fn check_acknowledged_row(
        &mut self,
        layout: Layout,
        (volume, head_epoch): (VolumeId, HeadEpoch),
        sectors: Range<u64>,
        value: u64,
    ) {
        let rows = layout.rows_of(sectors.start / SECTORS..sectors.end.div_ceil(SECTORS));
        let pg = self.pg_of(volume, sectors.start / SECTORS);
        let layer = self.plan.layer_of(volume);
        if rows.end - rows.start > 1
            || self.predates_risky_recovery(volume, sectors.start, head_epoch)
        {
            return;
        }
        let record = &self.committed.records[&pg];
        let mut held = Vec::new();
        for disk in record.in_sync.iter().copied().filter(|disk| record.has_valid_data(*disk)) {
            let state = &self.disks[&disk];
            let is_replaced = state.is_content_replaced() || self.rollback.is_stale(disk);
            if is_replaced {
                continue;
            }
            let Some(image) = state.store.durable() else { continue };
            if image.heads.get(&volume) > Some(&head_epoch) {
                return;
            }
            let read = |address| {
                Ok(image
                    .find((pg, layer, address))
                    .map_or(BlockState::Absent, |entry| entry.state.clone()))
            };
            held.push((disk, current_shard(rows.start, read).expect("an image has no errors")));
        }
        let key = (pg, layer, rows.start);
        let Some(shards) = self.check_consistent(layout, key, &held) else { return };
        for sector in sectors {
            let shard = layout.shard_of(sector / SECTORS);
            let own = shards[usize::from(shard)]
                .filter(|state| !matches!(state, BlockState::Lost { .. }));
            let found = own
                .cloned()
                .or_else(|| layout.decode(&shards, shard))
                .map(|state| self.stored_value((volume, layer), &state, sector));
            if found.is_some_and(|found| found != Some(value)) {
                return self.fail(format!("volume {volume} sector {sector} was acknowledged as {value}, but its row holds {found:?}"));
            }
        }
    }

    /// Checks one row of the idle cluster. Above the bottom layer, it must be whole or absent (rule E2).
    pub fn check_row(&mut self, layout: Layout, volume: VolumeId, key: BlockKey) {
        let (pg, layer, row) = key;
        let mut held = Vec::new();
        let is_bottom = self.is_bottom(volume, layer);
        // A merge may have been interrupted by a deletion, or may retry forever on a full disk. The upper
        // layer hides its writes.
        let may_retry = self.plan.snapshots.is_some() && self.plan.can_run_full();
        let may_be_in_doubt = may_retry || !self.committed.volumes.contains_key(&volume);
        for disk in self.committed.records[&pg].in_sync.clone() {
            let mut read = |address| self.read_stored(disk, (pg, layer, address));
            let mut has_entry = |area: Area| {
                !matches!(read(area.address(row)), Ok(BlockState::Absent | BlockState::Pass))
            };
            if may_be_in_doubt && (has_entry(Area::Pending) || has_entry(Area::PendingPass)) {
                return;
            }
            match current_shard(row, read) {
                Ok(state) => held.push((disk, state)),
                // The final scrub does not repair a pending shard, which the member also has in memory.
                Err(StoreError::BadBlock { block }) if block == Area::Pending.address(row) => {
                    return;
                }
                Err(error) => {
                    return self.fail(format!("{disk} cannot read {layer} row {row}: {error:?}"));
                }
            }
        }
        let absent =
            held.iter().filter(|(_, state)| matches!(state, BlockState::Absent | BlockState::Pass));
        if !is_bottom && (1..held.len()).contains(&absent.count()) {
            return self.fail(format!("{pg}: {layer} has only some shards of row {row}"));
        }
        self.check_consistent(layout, key, &held);
    }

    /// Returns the shards of a row in their order, or fails the run if they do not belong together.
    fn check_consistent<'a>(
        &mut self,
        layout: Layout,
        (pg, layer, row): BlockKey,
        held: &'a [(DiskId, BlockState)],
    ) -> Option<Vec<Option<&'a BlockState>>> {
        let record = &self.committed.records[&pg];
        let mut shards = vec![None; layout.width().into()];
        let mut is_consistent = true;
        // A shard that is moving has two holders, and each of them must fit the others.
        for order in [held.iter().collect::<Vec<_>>(), held.iter().rev().collect()] {
            for (disk, state) in order {
                let position = record.member(*disk).expect("an in-sync disk is a member").position;
                shards[usize::from(layout.shard_at(position, row))] = Some(state);
            }
            is_consistent = is_consistent && layout.is_consistent(&shards);
            if record.count_in_sync(|_| true) == record.in_sync.len() {
                break;
            }
        }
        if !is_consistent {
            let values: Vec<_> =
                held.iter().map(|(disk, state)| (disk, held_value(state, 0))).collect();
            self.fail(format!(
                "{pg}: the shards of {layer} row {row} do not belong together: {values:?}"
            ));
        }
        is_consistent.then_some(shards)
    }
}

/// Returns a member's shard as it is once its pending write has been committed.
fn current_shard(
    row: u64,
    mut read: impl FnMut(u64) -> Result<BlockState, StoreError>,
) -> Result<BlockState, StoreError> {
    match read(Area::Pending.address(row))? {
        _ if read(Area::PendingPass.address(row))? == BlockState::Zero => Ok(BlockState::Pass),
        BlockState::Absent | BlockState::Pass => read(row),
        pending => Ok(pending),
    }
}
