//! Draws the commands for volumes: their life cycle, attachments, snapshots, options and scrubs.

use shoal_engine::head::{CutPhase, SweepTask};
use shoal_state::*;
use shoal_types::VolumeId;

use super::Draw;

#[rustfmt::skip] // One line per command, so that the match reads as a table.
fn create(draw: &mut Draw<'_>) -> Command {
    Command::CreateVolume { name: draw.name("v", 4), size_bytes: draw.size(), block_size: 512, policy: draw.policy(), labels: [].into(), shared: draw.percent(20), key: draw.optional_key() }
}

#[rustfmt::skip]
pub fn life_cycle(draw: &mut Draw<'_>) -> Command {
    let Some(other) = draw.volume_where(|one| one.recycled.is_some() || one.awaits_purge()) else { return create(draw) };
    let volume = draw.volume();
    let name = draw.name("v", 4);
    let disks = draw.some(85, draw.state.disks().keys().copied());
    let expected = draw.state.volumes()[&volume].size_bytes;
    match draw.below(20) {
        0 => Command::ResizeVolume { volume, size_bytes: expected + (1 << 20), expected },
        1 => Command::RenameVolume { volume, name },
        2 => Command::DeleteVolume { volume },
        3 => Command::RecycleVolume { volume },
        4 => Command::RecycleKeepingSnapshots { volume },
        5 => Command::RestoreVolume { volume: other.id, name, labels: [].into() },
        7 => Command::PurgeVolume { volume: other.id, expected: other.recycled.as_ref().map_or(0, |bin| bin.deleted_ms) },
        6 | 8 => Command::ExpireVolume { volume: other.id },
        9 => Command::SetProtected { volume, protected: draw.percent(30) },
        16 => Command::ShrinkVolume { volume, size_bytes: 1 << 20, generation: draw.state.volumes()[&volume].generation },
        10..=12 => Command::PurgeDone { volume: other.id, disks },
        13..=15 => Command::LayerPurged { volume: other.id, layer: other.tree.dropped.first().map_or(other.tree.top, |layer| layer.id), disks },
        _ => create(draw),
    }
}

pub fn endpoint(draw: &mut Draw<'_>) -> Endpoint {
    if draw.percent(70) {
        return Endpoint::NbdUnix { path: draw.name("/run/socket", 2) };
    }
    let access = super::sites::host_access(draw);
    Endpoint::NbdTls { address: "10.0.0.1:10809".into(), access, error: None }
}

#[rustfmt::skip]
pub fn attachments(draw: &mut Draw<'_>) -> Command {
    let Some(record) = draw.volume_where(|one| !one.is_idle() || one.reader.is_some()) else { return create(draw) };
    let volume = record.id;
    let head_epoch = record.head.epoch;
    let any_peer = draw.peer();
    let held = draw.any(&record.attachments).map(|one| (one.peer, one.generation));
    let (peer, generation) = held.or(record.job.map(|peer| (peer, record.generation))).unwrap_or((record.reader.unwrap_or(any_peer), 0));
    let owner = record.head.owner.map_or((peer, draw.hex(2)), |owner| (owner.peer, owner.process));
    let options = AttachOptions { handover_from: draw.maybe(20, peer), ..AttachOptions::default() };
    let fenced = draw.any(&record.fenced).map_or((peer, generation), |one| (one.peer, one.generation));
    let claim = NameClaim { kind: NameKind::Nbd, name: draw.name("v", 4), owner: volume.0 };
    match draw.below(22) {
        0 => Command::Attach { volume: draw.volume(), peer, via: Via::Ublk, read_only: draw.percent(20), queues: 1, takeover: None, options },
        1 | 2 => Command::Attach { volume, peer: draw.one_of([peer, any_peer]), via: Via::Nbd, read_only: false, queues: 1, takeover: draw.maybe(50, generation), options },
        3..=6 => Command::Detach { volume, peer, generation },
        7 => Command::Detach { volume, peer: fenced.0, generation: fenced.1 },
        8 => Command::CreateExport { volume: draw.volume(), peer, endpoint: endpoint(draw), owner: ExportOwner::Operator },
        9 | 10 => Command::DeleteExport { export: draw.any(draw.state.exports().keys().copied()).unwrap_or(0) },
        11 => Command::ReleaseHead { volume, peer: owner.0, process: owner.1, head_epoch },
        12 => Command::SetShared { volume, shared: draw.flag() },
        13 => Command::SetForwarder { volume, generation, expected: record.forwarder_epoch(generation), is_running: draw.flag() },
        14 | 15 => Command::FenceAttachment { volume, generation, reason: FenceReason::Ordered, head_epoch: draw.maybe(20, head_epoch) },
        16 => Command::ConfirmFences { volume, head_epoch, generations: record.fencing.iter().map(|one| one.generation).collect() },
        17 => Command::HoldName { claim },
        18 => Command::ReuseName { claim },
        _ => Command::TakeHead { volume, peer, process: draw.hex(2), generation, expected: head_epoch, basis: draw.one_of([TakeBasis::Free, TakeBasis::Own, TakeBasis::LeaseOver, TakeBasis::Confirmed]) },
    }
}

/// Returns the report that the volume's head would send next.
pub fn next_report(draw: &mut Draw<'_>, volume: &Volume) -> Command {
    let group = volume.tree.pending().map(|one| &draw.state.snapshot_groups()[&one.group]);
    let report = match (group, volume.next_sweep()) {
        (Some(group), _) if draw.percent(5) => LayerReport::Missed { group: group.id },
        (Some(group), _) if group.phase(volume.id) == Some(CutPhase::Release) => {
            LayerReport::Held { group: group.id }
        }
        (Some(group), _) => LayerReport::Cut { group: group.id },
        _ if draw.percent(10) => {
            LayerReport::Progress { progress: SweepProgress { percent: 5, stall: None } }
        }
        (None, Some(SweepTask::Merge { upper, lower })) => LayerReport::Merged { upper, lower },
        (None, Some(SweepTask::Flatten { root })) => LayerReport::Flattened { root },
        (None, Some(SweepTask::Unflatten { root: top } | SweepTask::WriteBack { top })) => {
            LayerReport::Reversed { top }
        }
        (None, None) => LayerReport::Drained { epoch: volume.tree.epoch },
    };
    Command::ReportLayers { volume: volume.id, head_epoch: volume.head.epoch, report }
}

fn new_snapshot(draw: &mut Draw<'_>, volume: VolumeId) -> NewSnapshot {
    NewSnapshot { volume, name: draw.name("s", 5), identity: draw.hex(4), labels: [].into() }
}

#[rustfmt::skip]
pub fn snapshots(draw: &mut Draw<'_>) -> Command {
    let has_work = |one: &Volume| one.tree.pending().is_some() || one.next_sweep().is_some() || one.conversion.is_some();
    let Some(busy) = draw.volume_where(has_work) else { return create(draw) };
    let ((volume, snapshot), volumes, policy) = (draw.snapshot(), [draw.volume(), draw.volume()], draw.policy());
    let count = 1 + usize::from(draw.percent(30));
    match draw.below(28) {
        24..=27 => branches(draw),
        0..=3 => Command::BeginSnapshots { snapshots: volumes[..count].iter().map(|id| new_snapshot(draw, *id)).collect(), keep_ms: draw.maybe(30, 500), lock_ms: draw.maybe(10, 500), schedule_ms: draw.maybe(20, 1_000) },
        4 => Command::AbortSnapshots { group: busy.tree.pending().map_or(snapshot, |one| one.group) },
        5..=7 => Command::DeleteSnapshots { snapshots: vec![(volume, snapshot)] },
        8 | 9 => Command::RollbackVolume { volume, snapshot },
        10 | 11 => Command::CloneSnapshot { volume, snapshot, names: (0..count).map(|_| draw.name("v", 6)).collect(), policy: draw.maybe(30, policy), labels: [].into(), options: CloneOptions { size_bytes: None, shared: draw.percent(10), flatten: draw.percent(30), delete_snapshot: draw.percent(30), key: draw.optional_key() } },
        12 => Command::FlattenVolume { volume: draw.volume_where(|one| one.parent.is_some()).map_or(volume, |one| one.id) },
        13 => Command::OpenSnapshot { volume, snapshot, peer: draw.peer() },
        14 => Command::PauseTask { task: draw.one_of([PausableTask::Merge { volume: busy.id }, PausableTask::Copy { volume: busy.id }]), is_paused: draw.percent(30) },
        15 => Command::CancelTask { task: CancellableTask::Flatten { volume: busy.id } },
        16 => Command::SetLabels { volume, snapshot: draw.maybe(50, snapshot), changes: [("k".into(), draw.maybe(50, "v".into()))].into() },
        17 if busy.conversion.is_some() => Command::CancelTask { task: CancellableTask::Conversion { volume: busy.id } },
        _ => next_report(draw, busy),
    }
}

#[rustfmt::skip]
fn branches(draw: &mut Draw<'_>) -> Command {
    let (volume, snapshot) = draw.snapshot();
    let Some(clone) = draw.volume_where(|one| one.parent.is_some()) else { return create(draw) };
    let of_source = clone.parent.map_or(&clone.tree, |parent| &draw.state.volumes()[&parent.volume].tree);
    let parent = draw.any(&of_source.snapshots).map_or(snapshot, |one| one.id);
    match draw.below(9) {
        0..=2 => Command::ResetClones { clones: vec![(clone.id, parent)] },
        3 | 4 => Command::SetCloneExpiry { volume: clone.id, keep_ms: draw.maybe(80, 20) },
        5 => Command::ExpireVolume { volume: clone.id },
        6 => Command::RenameSnapshot { volume, snapshot, name: draw.name("s", 5) },
        7 => Command::SetSnapshotExpiry { volume, snapshot, keep_ms: draw.maybe(50, 500) },
        _ => Command::LockSnapshot { volume, snapshot, lock_ms: 100 },
    }
}

#[rustfmt::skip]
pub fn options(draw: &mut Draw<'_>) -> Command {
    let Some(planned) = draw.volume_where(|one| one.plan.is_some()) else { return create(draw) };
    let volume = draw.volume();
    let policy = draw.policy();
    let need = draw.state.volumes()[&volume].need();
    let needs = [need, SpaceNeed { replaces_top: true, ..need }, SpaceNeed { policy, replaces_top: true, ..need }];
    match draw.below(16) {
        0..=2 => Command::ConvertVolume { volume, policy },
        3 | 4 => Command::RekeyVolume { volume, key: draw.key() },
        5 => Command::SetSchedules { volume, schedules: vec![Schedule { every_ms: 1_000, keep: vec![(2_000, 3)], lock_ms: draw.maybe(30, 50) }] },
        6 => Command::SetVolumeLimits { volume, limits: IoLimits { iops_max: draw.maybe(50, 9), bandwidth_max: None } },
        7 if draw.flag() => Command::SetVolumeCache { volume, is_cached: draw.flag() },
        7 => Command::SetVolumeCompression { volume, is_compressed: draw.flag() },
        8 => Command::PackVolume { volume },
        9 => Command::SetVolumeWeight { volume, weight: draw.maybe(50, 7) },
        10 | 11 => Command::SetThick { volume: planned.id, is_thick: draw.percent(70) },
        12 | 13 => Command::PlanReservation { volume, need: Some(draw.one_of(needs)), is_confirmed: false },
        _ => Command::PlanReservation { volume: planned.id, need: planned.plan.map(|plan| plan.need), is_confirmed: true },
    }
}

#[rustfmt::skip]
pub fn integrity(draw: &mut Draw<'_>) -> Command {
    let volume = draw.volume();
    let disk = draw.disk();
    let ranges = BlockRange::coalesce(draw.some(30, 0..12));
    let scrub = draw.any(&draw.state.integrity().scrubs).map_or(BACKGROUND_SCRUB, |one| one.id);
    let result = ScrubResult { blocks: 9, bad: 1, repaired: 1, lost: draw.below(2), postponed: draw.below(2), metadata: 0 };
    match draw.below(10) {
        9 => Command::MarkDisputed { volume, layer: shoal_types::LayerId(draw.below(4)), ranges, is_disputed: draw.percent(60) },
        0 | 1 => Command::RequestScrub { volume },
        2 => Command::RecordLostBlocks { volume, ranges, unlisted_blocks: draw.below(2) },
        3 => Command::ClearLostBlocks { volume, ranges },
        4 => Command::PauseTask { task: draw.one_of([PausableTask::Rebuild {}, PausableTask::Scrub { disk }]), is_paused: draw.flag() },
        5 => Command::CancelTask { task: CancellableTask::Scrub { disk, scrub } },
        _ => Command::RecordScrubResult { scrub, disk, result },
    }
}
