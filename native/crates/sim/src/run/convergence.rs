//! The end of a run: whether the healed cluster has converged, its scrubs, and the final checks.

use shoal_engine::insync::PgRecord;
use shoal_engine::member::{JoinPhase, MemberEvent};
use shoal_types::{DiskId, StoreError, VolumeId};

use super::Simulation;
use super::inspection::{check_members_agree, check_nothing_leaks, read_stored, stored_blocks};
use crate::checks::{Snapshots, check_states_agree, find_stray_block, restores_erased_chunk};
use crate::cluster::SimCluster;
use crate::context::{Context, DiskState, HeadProcess};
use crate::control_plane::ControlPlane;
use crate::store::image::BlockKey;

/// Interval between scrubs while corrupt blocks remain.
const SCRUB_EVERY_US: u64 = 200_000;

#[derive(Default)]
pub struct Convergence {
    scrub_at_us: u64,
}

impl Convergence {
    /// Returns whether all requests are answered, all members are in sync, and every volume has
    /// been read once more. It is called after each event, and also issues the final reads and
    /// scrubs.
    pub fn poll_converged(
        &mut self,
        control: &ControlPlane,
        cluster: &mut SimCluster,
        cx: &mut Context,
    ) -> bool {
        cluster.clients.stop();
        if !cx.committed.deleted.all_forgotten() || cx.peers.iter().any(|peer| !peer.alive) {
            return false;
        }
        if !cluster.clients.is_idle() || !is_in_sync(control, cx) || !has_heads(cx) {
            return false;
        }
        if !is_recovered(cx)
            || has_exclusions(cx)
            || !cluster.checks.snapshots.are_snapshots_settled(cx)
            || !cluster.checks.ledger.are_fences_complete(cx)
        {
            return false;
        }
        let volumes: Vec<VolumeId> = cx.committed.volumes.keys().copied().collect();
        let mut converged = true;
        for volume in volumes {
            converged &= cluster.poll_final_read(volume, cx);
        }
        converged && self.is_scrubbed(cluster, cx) && find_deleted_volume_metadata(cx).is_none()
    }

    fn is_scrubbed(&mut self, cluster: &mut SimCluster, cx: &mut Context) -> bool {
        if self.scrub_at_us > cx.now_us {
            return false;
        }
        self.scrub_at_us = cx.now_us + SCRUB_EVERY_US;
        scrub(cluster, cx)
    }
}

impl Simulation {
    pub fn describe_divergence(&self, cx: &Context) -> String {
        let out = |r: &&PgRecord| r.in_sync.len() < r.members.len();
        let records: Vec<_> = cx.committed.records.values().filter(out).collect();
        let status: Vec<_> = cx.heads.values().map(|h| (h.volume, h.head.status())).collect();
        let progress: Vec<_> =
            cx.disks.values().filter_map(|d| d.member.as_ref()).map(|m| m.progress()).collect();
        let members = cx.newest(|state| {
            let peers: Vec<_> = state.peers().values().map(|peer| peer.state).collect();
            let disks: Vec<_> = state.disks().values().map(|disk| disk.state).collect();
            format!("peers {peers:?}, disks {disks:?}, {:?}", state.maintenance())
        });
        format!(
            "oldest request {}, out of sync {records:?}, heads {status:?}, resyncs {progress:?}, \
             {members:?}, \
             metadata of deleted volumes {:?}{}{}",
            self.cluster.clients.oldest(),
            find_deleted_volume_metadata(cx),
            self.cluster.describe_services(cx),
            self.cluster.checks.snapshots.describe_snapshots(cx)
        )
    }

    pub fn check_end(&mut self, cx: &mut Context) {
        self.cluster.checks.check_snapshots_after_losses(cx);
        self.check_histories(cx);
        if cx.failure().is_some() {
            return;
        }
        if !self.cluster.checks.audits.has_erased_chunk || restores_erased_chunk(&cx.plan) {
            check_members_agree(cx);
        }
        check_states_agree(cx);
        if cx.failure().is_none() {
            check_nothing_leaks(cx);
        }
    }

    /// Checks every history. Requests that are still in flight count as having an unknown outcome.
    fn check_histories(&mut self, cx: &mut Context) {
        let SimCluster { clients, checks, .. } = &mut self.cluster;
        clients.write_off_requests(checks, cx);
        checks.add_snapshots_to_histories(cx);
        checks.limit_fenced_writes(cx);
        checks.histories.check_linearizable(&checks.guarantees, cx);
    }
}

/// Finds a disk that still has metadata of a deleted volume, as one that just restarted may.
fn find_deleted_volume_metadata(cx: &Context) -> Option<(DiskId, VolumeId)> {
    let stray = |(id, disk): (&DiskId, &DiskState)| {
        disk.member.as_ref()?;
        let known = disk.store.volumes().into_iter();
        let deleted = known.filter(|volume| !cx.is_stored(*volume));
        deleted.map(|volume| (*id, volume)).next()
    };
    cx.disks.iter().find_map(stray)
}

fn is_in_sync(control: &ControlPlane, cx: &Context) -> bool {
    // A full disk may never finish its resync.
    let may_lack_space = cx.may_lack_space;
    let is_full = |r: &PgRecord| r.in_sync.len() == r.members.len() && r.is_served_by(|_| true);
    // A store that failed late is about to be reopened.
    let is_open = |disk: &DiskId| cx.disks[disk].member.is_some();
    let mut in_sync = cx.committed.records.values().flat_map(|record| &record.in_sync);
    let is_full = may_lack_space || cx.committed.records.values().all(is_full);
    is_full && in_sync.all(is_open) && control.is_placed(cx)
}

/// Returns whether all members are in sync and no resync is running. Takeovers and deletions
/// that were requested before the healing and committed after it must have finished too.
pub fn is_quiescent(snapshots: &Snapshots, control: &ControlPlane, cx: &Context) -> bool {
    let resyncs = |disk: &DiskState| {
        let member = disk.member.as_ref();
        member.is_some_and(|m| m.progress().iter().any(|p| p.phase != JoinPhase::Done))
    };
    // A full disk may retry its resync forever.
    let is_settled = is_in_sync(control, cx) && !cx.disks.values().any(resyncs);
    let suspects = |disk: &DiskState| disk.member.as_ref().is_some_and(|one| one.has_suspicions());
    let is_served = !cx.has_services() || has_heads(cx);
    let is_tidy = cx.disks.keys().all(|disk| find_stray_block(*disk, cx).is_none())
        && snapshots.are_snapshots_settled(cx)
        && !cx.disks.values().any(suspects)
        && cx.committed.deleted.all_forgotten()
        && find_deleted_volume_metadata(cx).is_none();
    // On a full disk, a merge may continue at any time, and its writes must reach all replicas.
    let is_sweeping = cx.plan.snapshots.is_some()
        && cx.may_lack_space
        && cx.heads.values().any(|head| head.head.status().sub_requests_in_flight > 0);
    is_served && is_tidy && cx.lanes.is_empty() && !is_sweeping && (cx.may_lack_space || is_settled)
}

fn has_exclusions(cx: &Context) -> bool {
    cx.newest(|state| !state.faults().exclusions.is_empty()) == Some(true)
}

fn has_heads(cx: &Context) -> bool {
    cx.committed.volumes.iter().all(|(volume, record)| {
        let serves = |h: &HeadProcess| {
            h.volume == *volume && h.head_epoch == record.head_epoch && h.active && !h.is_job
        };
        cx.heads.values().any(serves)
    })
}

/// Reads every block on every in-sync member and starts repairs. Returns `true` if all reads
/// succeed.
pub fn scrub(cluster: &mut SimCluster, cx: &mut Context) -> bool {
    let mut clean = true;
    for disk in cx.disks.keys().copied().collect::<Vec<_>>() {
        for (volume, layer) in cx.live_layers() {
            for block in stored_blocks(volume, cx) {
                let pg = cx.pg_of(volume, block);
                clean &= scrub_block(disk, (pg, layer, cx.address_of(pg, block)), cluster, cx);
            }
        }
    }
    clean
}

fn scrub_block(
    disk: DiskId,
    (pg, layer, block): BlockKey,
    cluster: &mut SimCluster,
    cx: &mut Context,
) -> bool {
    if !cx.committed.records[&pg].is_in_sync(disk) || cx.disks[&disk].member.is_none() {
        return true;
    }
    let read = read_stored(disk, (pg, layer, block), cx);
    let Err(StoreError::BadBlock { .. }) = read else { return read.is_ok() };

    cluster.member_event(disk, MemberEvent::Repair { pg, layer, block }, cx);
    false
}

/// Returns whether all peers have adopted the last recovery and all disks serve again.
fn is_recovered(cx: &Context) -> bool {
    let is_open = cx.disks.values().all(|disk| disk.member.is_some());
    !cx.plan.scenario.recovers || is_open && cx.has_one_incarnation()
}
