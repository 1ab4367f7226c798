//! Compares what the members store: with a write when it is acknowledged, and with one another at
//! the end of a run. In an erasure-coded PG, any k in-sync members must give the same row.

use std::ops::Range;

use shoal_types::erasure::Area;
use shoal_types::{BlockState, DiskId, HeadEpoch, Layout, StoreError, VolumeId};

use super::keys::held_value;
use super::{Checks, PendingOp};
use crate::Exemption;
use crate::context::Context;
use crate::history::value::SECTORS;
use crate::store::image::BlockKey;

/// What each in-sync member has returned for one block, or for its shard of one row.
pub type Replicas = Vec<(DiskId, Result<BlockState, StoreError>)>;

impl Checks {
    /// Checks that a write within one row is durable on all in-sync members when it is
    /// acknowledged. The rows of a longer write may have been overwritten by then.
    fn check_acknowledged_row(
        &self,
        layout: Layout,
        (volume, head_epoch): (VolumeId, HeadEpoch),
        sectors: Range<u64>,
        value: u64,
        cx: &Context,
    ) {
        let rows = layout.rows_of(sectors.start / SECTORS..sectors.end.div_ceil(SECTORS));
        let pg = cx.pg_of(volume, sectors.start / SECTORS);
        let layer = cx.plan.layer_of(volume);
        if rows.end - rows.start > 1
            || self.guarantees.predates_risky_recovery(volume, sectors.start, head_epoch, cx)
        {
            return;
        }
        let record = &cx.committed.records[&pg];
        let mut held = Vec::new();
        for disk in record.in_sync.iter().copied().filter(|disk| record.has_valid_data(*disk)) {
            if self.atlas.is_replaced(disk, cx) {
                continue;
            }
            let Some(image) = cx.disks[&disk].store.durable() else { continue };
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
        let Some(shards) = check_consistent(layout, key, &held, cx) else { return };
        for sector in sectors {
            let shard = layout.shard_of(sector / SECTORS);
            let own = shards[usize::from(shard)]
                .filter(|state| !matches!(state, BlockState::Lost { .. }));
            let found = own
                .cloned()
                .or_else(|| layout.decode(&shards, shard))
                .map(|state| self.stored_value((volume, layer), &state, sector));
            if found.is_some_and(|found| found != Some(value)) {
                return cx.fail(format!("volume {volume} sector {sector} was acknowledged as {value}, but its row holds {found:?}"));
            }
        }
    }

    /// Checks that an acknowledged write is durable on every in-sync member, unless a later head
    /// has rewritten the block.
    pub fn check_acknowledged(&self, write: &PendingOp, value: u64, cx: &Context) {
        let PendingOp { head, volume, from, count, .. } = *write;
        let Some(head_epoch) = cx.heads.get(&head).map(|h| h.head_epoch) else { return };
        // With snapshots, a write may be in any layer. The histories check it instead.
        if cx.committed.deleted.has(volume) || cx.plan.snapshots.is_some() {
            return;
        }
        if let Some(layout) = cx.plan.layout {
            let sectors = from..from + count;
            return self.check_acknowledged_row(layout, (volume, head_epoch), sectors, value, cx);
        }
        for sector in from..from + count {
            if self.guarantees.predates_risky_recovery(volume, sector, head_epoch, cx) {
                continue;
            }
            let block = sector / SECTORS;
            let pg = cx.pg_of(volume, block);
            // A request to several PGs may have been waiting for another one.
            if self.guarantees.losses.is_promoted_since(pg, write.start) {
                continue;
            }
            // Skip members that are marked as having lost writes. They stay in the in-sync set only
            // until another member serves.
            let record = &cx.committed.records[&pg];
            let is_valid = |disk: &&DiskId| record.has_valid_data(**disk);
            let holders: Vec<DiskId> = record.in_sync.iter().filter(is_valid).copied().collect();
            if holders.len() < cx.plan.min_in_sync as usize {
                // A member was evicted after the last acknowledgement. The others are still
                // checked.
                cx.note(|| format!("{pg} is below its minimum now"));
            }
            for disk in holders {
                let layer = cx.plan.layer_of(volume);
                if self.atlas.is_replaced(disk, cx) {
                    continue;
                }
                let Some(image) = cx.disks[&disk].store.durable() else { continue };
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
                    return cx.fail(format!(
                        "volume {volume} sector {sector} was acknowledged as {value} by \
                         {head_epoch:?}, but {disk} holds {held:?}"
                    ));
                }
            }
        }
    }
}

/// Checks one row of the idle cluster. Above the bottom layer, it must be whole or absent (rule E2).
pub fn check_row(layout: Layout, volume: VolumeId, key: BlockKey, read: Replicas, cx: &Context) {
    let (pg, layer, row) = key;
    let is_bottom = cx.is_bottom(volume, layer);
    let mut held = Vec::new();
    for (disk, shard) in read {
        match shard {
            Ok(state) => held.push((disk, state)),
            // The final scrub does not repair a pending shard, which the member also has in memory.
            Err(StoreError::BadBlock { block }) if block == Area::Pending.address(row) => {
                return cx.exempt(Exemption::CorruptPendingShard);
            }
            Err(error) => {
                return cx.fail(format!("{disk} cannot read {layer} row {row}: {error:?}"));
            }
        }
    }
    let absent =
        held.iter().filter(|(_, state)| matches!(state, BlockState::Absent | BlockState::Pass));
    if !is_bottom && (1..held.len()).contains(&absent.count()) {
        return cx.fail(format!("{pg}: {layer} has only some shards of row {row}"));
    }
    check_consistent(layout, key, &held, cx);
}

/// Returns the shards of a row in their order, or fails the run if they do not belong together.
fn check_consistent<'a>(
    layout: Layout,
    (pg, layer, row): BlockKey,
    held: &'a [(DiskId, BlockState)],
    cx: &Context,
) -> Option<Vec<Option<&'a BlockState>>> {
    let record = &cx.committed.records[&pg];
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
        cx.fail(format!(
            "{pg}: the shards of {layer} row {row} do not belong together: {values:?}"
        ));
    }
    is_consistent.then_some(shards)
}

/// Checks that the replicas of one block of the idle cluster are equal.
pub fn check_block(volume: VolumeId, (pg, layer, block): BlockKey, read: Replicas, cx: &Context) {
    let is_bottom = cx.is_bottom(volume, layer);
    let mut first = None;
    for (disk, state) in read {
        let content = match state {
            Ok(BlockState::Data { data, .. }) => Some(data.into()),
            Ok(BlockState::Zero) if !is_bottom => Some(bytes::Bytes::new()),
            Ok(BlockState::Zero | BlockState::Absent | BlockState::Pass) => None,
            Ok(state @ BlockState::Lost { .. }) => {
                return cx.fail(format!("{disk} returns {state:?} to a reader"));
            }
            Err(error) => {
                return cx.fail(format!("{disk} cannot read {layer} block {block}: {error:?}"));
            }
        };
        let (other, seen) = first.get_or_insert_with(|| (disk, content.clone()));
        if *seen != content {
            let reason = format!("{pg}: {disk} and {other} differ at {layer} block {block}");
            return cx.fail(reason);
        }
    }
}

/// Checks that peers at the same log index have byte-identical states.
pub fn check_states_agree(cx: &Context) {
    let mut seen: Vec<(u64, Vec<u8>)> = Vec::new();
    let states = (0..cx.plan.peers).filter_map(|peer| cx.nodes.get(peer)?.state());
    for (at, bytes) in states.map(|state| (state.index(), state.encode())).collect::<Vec<_>>() {
        match seen.iter().find(|(index, _)| *index == at) {
            Some((index, other)) if *other != bytes => {
                let reason = format!("two peers hold different states at index {index}");
                return cx.fail(reason);
            }
            Some(_) => {}
            None => seen.push((at, bytes)),
        }
    }
}

/// Returns a member's shard as it is once its pending write has been committed.
pub fn current_shard(
    row: u64,
    mut read: impl FnMut(u64) -> Result<BlockState, StoreError>,
) -> Result<BlockState, StoreError> {
    match read(Area::Pending.address(row))? {
        _ if read(Area::PendingPass.address(row))? == BlockState::Zero => Ok(BlockState::Pass),
        BlockState::Absent | BlockState::Pass => read(row),
        pending => Ok(pending),
    }
}
