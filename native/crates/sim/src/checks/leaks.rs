//! Resource checks. Work in flight must be bounded throughout the run, and an idle cluster must
//! hold no requests, resyncs or space that it does not need.

use shoal_engine::member::JoinPhase;
use shoal_types::{DiskId, LayerId, PgId};

use crate::context::Context;
use crate::store::image::BlockKey;

/// Maximum sub-requests of a head per client request in flight.
const SUB_REQUESTS_PER_OP: u32 = 40;
/// Maximum sub-requests of a head per PG, for the blocks that it rolls forward at once.
const SUB_REQUESTS_PER_PG: u32 = 32;
/// Maximum sub-requests of a head for a merge or a flatten.
const SUB_REQUESTS_PER_SWEEP: u32 = 200;

/// Checks that the work in flight at the heads is bounded. This must hold under any faults.
pub fn check_bounds(cx: &Context) {
    let pg_count = cx.committed.pg_counts.values().copied().fold(cx.plan.pg_count, u32::max);
    let lanes = cx.lanes.values().filter_map(|process| Some(process.lane.as_ref()?.status()));
    for status in cx.heads.values().map(|head| head.head.status()).chain(lanes) {
        let max = SUB_REQUESTS_PER_OP * status.ops_in_flight
            + SUB_REQUESTS_PER_PG * pg_count
            + cx.plan.snapshots.map_or(0, |_| SUB_REQUESTS_PER_SWEEP);
        if status.sub_requests_in_flight > max {
            return cx.fail(format!("a head has too many sub-requests: {status:?}"));
        }
    }
}

/// Checks that the heads of the idle cluster have no requests and no lanes.
pub fn check_idle_heads(cx: &Context) {
    if let Some(lane) = cx.lanes.values().next() {
        return cx.fail(format!("a lane of head {} has not ended", lane.head));
    }
    for head in cx.heads.values() {
        let status = head.head.status();
        // On a full disk, a flatten may retry forever.
        let may_sweep = cx.plan.snapshots.is_some() && cx.may_lack_space;
        if status.ops_in_flight > 0 || (status.sub_requests_in_flight > 0 && !may_sweep) {
            return cx.fail(format!("an idle head has requests in flight: {status:?}"));
        }
    }
}

/// Checks that a disk of the idle cluster has no resyncs, and no data or metadata of deleted volumes.
/// `leaked_space` describes the cells or log space that its store holds without needing them.
pub fn check_idle_disk(id: DiskId, leaked_space: Option<String>, cx: &Context) {
    if let Some(reason) = find_disk_leak(id, cx).or(leaked_space) {
        cx.fail(format!("idle disk {id}: {reason}"));
    }
}

/// Finds a block that the disk holds for a PG of which it is no longer a member.
pub fn find_stray_block(id: DiskId, cx: &Context) -> Option<BlockKey> {
    let records = &cx.committed.records;
    if cx.is_disk_removed(id) {
        return None;
    }
    let is_left = |pg: &PgId| records.get(pg).is_none_or(|record| record.member(id).is_none());
    let image = cx.disks[&id].store.durable()?;
    image.blocks.keys().find(|(pg, ..)| is_left(pg)).copied()
}

fn find_disk_leak(id: DiskId, cx: &Context) -> Option<String> {
    // A conversion that waits for space keeps its old layer.
    let old = cx.newest(|state| {
        state.volumes().values().filter_map(|volume| volume.conversion?.old_layer()).collect()
    });
    let mut live: Vec<LayerId> = old.unwrap_or_default();
    live.extend(cx.live_layers().into_iter().map(|(_, layer)| layer));
    let may_lack_space = cx.may_lack_space;
    let all_gone = cx.committed.deleted.all_forgotten();
    if let Some(left) = find_stray_block(id, cx) {
        return Some(format!("holds {left:?} of a PG that it left"));
    }
    let disk = &cx.disks[&id];
    let member = disk.member.as_ref()?;
    // A full disk may retry its resync forever.
    let running = member.progress().into_iter().find(|p| p.phase != JoinPhase::Done);
    if !may_lack_space && let Some(progress) = running {
        return Some(format!("still resyncs: {progress:?}"));
    }
    if let Some(image) = disk.store.durable() {
        let stray = image.blocks.keys().find(|(_, layer, _)| !live.contains(layer));
        if all_gone && let Some(stray) = stray {
            return Some(format!("holds {stray:?}, which was deleted"));
        }
    }
    if !all_gone {
        return None;
    }
    let known = disk.store.volumes();
    let stray = known.into_iter().find(|volume| !cx.is_stored(*volume));
    stray.map(|volume| format!("has metadata of {volume}, which was deleted"))
}
