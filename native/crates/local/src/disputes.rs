//! Translates between the disputed blocks of the cluster state, which are blocks of a volume, and the
//! chunks that members withhold (`docs/internals/protocol.md`, rule 63).

use std::collections::{BTreeMap, BTreeSet};

use shoal_engine::head::SweepTask;
use shoal_engine::member::{AUDIT_BLOCKS, DisputedChunk};
use shoal_state::{BlockRange, ClusterState, Command, Damage, Volume};
use shoal_types::{DiskId, LayerId, PgId, VolumeId, placement_hash};

/// Returns the disputed chunks of the PGs of which `disk` is a member.
pub fn disputes_on(state: &ClusterState, disk: DiskId) -> Vec<DisputedChunk> {
    let mut masks: BTreeMap<(PgId, LayerId, u64), u32> = BTreeMap::new();
    for damage in state.integrity().damage.values().filter(|one| !one.disputed.is_empty()) {
        for (layer, policy) in state.volumes()[&damage.volume].layers_in_use() {
            let policy = &state.policies()[&policy];
            for block in damage.disputed_in(layer) {
                let extent = block / u64::from(policy.blocks_per_extent);
                let index = placement_hash::pg_index(damage.volume, extent, policy.pg_count);
                let pg = PgId { policy: policy.id, index };
                if state.pg(pg).is_some_and(|record| record.member(disk).is_some()) {
                    let address = policy.layout().map_or(block, |layout| layout.row_of(block));
                    let offset = address % u64::from(AUDIT_BLOCKS);
                    *masks.entry((pg, layer, address - offset)).or_default() |= 1 << offset;
                }
            }
        }
    }
    let chunk = |((pg, layer, block), mask)| DisputedChunk { pg, layer, block, mask };
    masks.into_iter().map(chunk).collect()
}

/// Returns the command that records a member's report. There is none if the layer has been deleted, or
/// below the level that has this record.
pub fn dispute_report(
    state: &ClusterState,
    chunk: DisputedChunk,
    is_open: bool,
) -> Option<Command> {
    let DisputedChunk { pg, layer, block: first, mask } = chunk;
    let mut volumes = state.volumes().values().filter(|volume| volume.has_data());
    let volume = volumes.find(|volume| volume.layers_in_use().any(|(id, _)| id == layer))?.id;
    let layout = state.policies().get(&pg.policy)?.layout();
    let mut blocks = BTreeSet::new();
    for address in
        (0..AUDIT_BLOCKS).filter(|at| mask >> at & 1 == 1).map(|at| first + u64::from(at))
    {
        match layout {
            Some(layout) => blocks.extend(layout.blocks_of(address..address + 1)),
            None => _ = blocks.insert(address),
        }
    }
    let ranges = BlockRange::coalesce(blocks);
    let command = Command::MarkDisputed { volume, layer, ranges, is_disputed: is_open };
    (command.level() <= state.level()).then_some(command)
}

/// Returns the layers that have been deleted with disputed blocks, each with the command that clears those.
pub fn obsolete_disputes(state: &ClusterState) -> Vec<(LayerId, Command)> {
    let of_volume = |damage: &Damage| {
        let volume = damage.volume;
        let mut layers: BTreeSet<LayerId> = damage.disputed.iter().map(|one| one.layer).collect();
        for (in_use, _) in state.volumes()[&volume].layers_in_use() {
            layers.remove(&in_use);
        }
        let clear = |layer| {
            let ranges = BlockRange::coalesce(damage.disputed_in(layer));
            (layer, Command::MarkDisputed { volume, layer, ranges, is_disputed: false })
        };
        layers.into_iter().map(clear).collect::<Vec<_>>()
    };
    state.integrity().damage.values().flat_map(of_volume).collect()
}

/// Returns whether any layer of the volume has disputed blocks.
pub(crate) fn has_disputes(state: &ClusterState, volume: VolumeId) -> bool {
    state.integrity().damage.get(&volume).is_some_and(|damage| !damage.disputed.is_empty())
}

/// Returns the sweep that the volume's head has to run. A merge that would wait for a disputed block
/// comes after the other merges, because one of those may overwrite that block (rule S19).
pub(crate) fn next_sweep(state: &ClusterState, volume: &Volume) -> Option<SweepTask> {
    let first = state.permitted_sweep(volume)?;
    let (SweepTask::Merge { .. }, Some(damage)) = (first, state.integrity().damage.get(&volume.id))
    else {
        return Some(first);
    };
    let mut tree = volume.tree.clone();
    while let Some((upper, lower)) = tree.next_merge() {
        if damage.disputed_in(upper).next().is_none() {
            return Some(SweepTask::Merge { upper, lower });
        }
        // A layer without a base cannot be merged down, so the search passes on to the next merge.
        tree.layers.iter_mut().find(|layer| layer.id == upper)?.base = None;
    }
    Some(first)
}
