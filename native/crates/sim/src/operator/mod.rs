//! The simulated operator, who attaches, takes over, detaches, resizes, deletes and creates
//! volumes. The operator reads the newest state of any peer, and its commands may race with others.

mod admission;
mod commands;
mod fills;
mod forced_takeover;
mod keys;
mod options;
mod recovery;
mod restricted;
mod shared;
mod snapshots;
mod splits;
mod thick;

use std::collections::BTreeSet;

use shoal_meta::local;
use shoal_meta::state::{
    Attachment, ClusterState, Command, Fenced, MemberState, Via, Volume, VolumeCopy,
};
use shoal_types::{PeerId, PolicyId, VolumeId};

use crate::cluster::SimCluster;
use crate::context::{Context, Event, GROWS_BY_MAX, UNUSED, USED_MAX, id_of, number_of};
use options::deletion_of;

pub use admission::{Admissions, is_attached_to};
pub use commands::{eviction, key, new_disk, new_peer, wanted_voters};
pub use fills::{FillOperator, backup_target};
pub use forced_takeover::pursue_forced_takeover;
pub use keys::operate_keys;
pub use recovery::Recovery;
pub use restricted::client_admission;
pub use shared::{fault_shared, keep_shared};
pub use snapshots::SnapshotOperator;
pub use splits::{fault_split, repeat_lost_splits};
pub use thick::ThickOperator;

#[derive(Default)]
pub struct Operator {
    /// Volumes that the operator intends to delete.
    to_delete: BTreeSet<VolumeId>,
    /// Those among them that must not return from the recycle bin.
    given_up: BTreeSet<VolumeId>,
    /// Number of names generated so far.
    names: u64,
}

/// The state of a volume as the operator sees it.
pub struct VolumeStatus {
    /// The oldest attachment.
    pub attachment: Option<Attachment>,
    pub fenced: Vec<Fenced>,
    size_bytes: u64,
}

impl Operator {
    pub fn delete(&mut self, volume: VolumeId) {
        self.to_delete.insert(volume);
    }

    pub fn is_deleting(&self, volume: VolumeId) -> bool {
        self.to_delete.contains(&volume)
    }

    pub fn fault_schedule_deletion(&mut self, cx: &mut Context) -> bool {
        let wait = cx.rng.range(10_000, 2_000_000);
        cx.schedule(wait, Event::Create);
        let Some(volume) = cx.random_volume() else { return false };
        self.to_delete.insert(volume)
    }

    /// Creates a volume with a new name.
    pub fn propose_volume(&mut self, cluster: &mut SimCluster, cx: &mut Context) {
        let peer = cx.random_peer();
        self.propose_named("v", peer, cluster, cx);
    }

    /// Creates a volume that is never attached, so that a recovery can lose it without leaking
    /// blocks.
    fn propose_unused_volume(&mut self, by: u64, cluster: &mut SimCluster, cx: &mut Context) {
        self.propose_named(UNUSED, by, cluster, cx);
    }

    fn propose_named(
        &mut self,
        prefix: &str,
        peer: u64,
        cluster: &mut SimCluster,
        cx: &mut Context,
    ) {
        let name = self.fresh_name(prefix);
        let size_bytes = cx.plan.blocks_spanned(cx.plan.blocks) * 4096;
        let block_size = 512;
        let policy = PolicyId(1);
        let labels = [].into();
        let shared = false;
        let key = cluster.checks.keys.new_volume_key(80, cx);
        let command = if cx.plan.has_fills && !cx.healing && prefix != UNUSED {
            let copy = VolumeCopy { name, size_bytes, block_size, policy, key };
            fills::start_restore(copy, self.names, cx)
        } else {
            Command::CreateVolume { name, size_bytes, block_size, policy, labels, shared, key }
        };
        cluster.propose(peer, command, cx);
    }

    fn fresh_name(&mut self, prefix: &str) -> String {
        self.names += 1;
        format!("{prefix}{}", self.names)
    }
}

pub fn observe_volume(volume: VolumeId, cx: &Context) -> Option<VolumeStatus> {
    let of = |v: &Volume| VolumeStatus {
        attachment: v.attachments.first().copied(),
        fenced: v.fenced.clone(),
        size_bytes: v.size_bytes,
    };
    cx.newest(|state| state.volumes().get(&volume).map(of)).flatten()
}

/// Keeps a volume attached and served, and detaches its fenced devices.
pub fn keep_attached(
    volume: VolumeId,
    status: &VolumeStatus,
    cluster: &mut SimCluster,
    cx: &mut Context,
) {
    for fenced in &status.fenced {
        // The operator takes the old device down where the volume is attached again.
        let stays = cx.plan.scenario.keep_fenced_devices
            && status.attachment.is_none_or(|held| held.peer != fenced.peer);
        if !(cx.healing && stays) && (cx.healing || cx.rng.percent(5)) {
            detach(volume, fenced.peer, fenced.generation, cluster, cx);
        }
    }
    match status.attachment {
        None if cx.healing || cx.rng.percent(30) => {
            let peer = cx.random_peer();
            attach(volume, peer, None, cluster, cx);
        }
        // The head of this attachment, or still that of an earlier one, is fenced.
        Some(held)
            if cluster.is_fenced_at(number_of(held.peer), volume)
                && (cx.healing || cx.rng.percent(5)) =>
        {
            detach(volume, held.peer, held.generation, cluster, cx);
        }
        Some(held) if cluster.is_fenced_at(number_of(held.peer), volume) => {}
        // This is refused while the owner's lease is valid. Otherwise it fences the attachment.
        Some(_) if !cx.is_calm() && cx.rng.percent(1) => {
            let peer = cx.random_peer();
            attach(volume, peer, None, cluster, cx);
        }
        _ => {}
    }
}

/// Takes the next step towards deleting a volume, which must be detached first.
pub fn advance_deletion(
    volume: VolumeId,
    status: &VolumeStatus,
    cluster: &mut SimCluster,
    cx: &mut Context,
) {
    cluster.checks.fills.note_deletion(volume);
    match status.attachment {
        Some(held) => detach(volume, held.peer, held.generation, cluster, cx),
        // Wait for its heads, or their writes would go to a layer that the cluster has
        // forgotten.
        None if cx.heads.values().any(|head| head.volume == volume && !head.is_job) => {}
        None => cluster.propose_anywhere(deletion_of(volume, cx), cx),
    }
}

/// Attaches a volume to `peer` through any peer. `takeover` is the generation to replace by
/// force.
pub fn attach(
    volume: VolumeId,
    peer: u64,
    takeover: Option<u64>,
    cluster: &mut SimCluster,
    cx: &mut Context,
) {
    // The links of a witness are not meant for replication.
    let peer = if cx.plan.is_witness(peer) { cx.rng.below(peer) } else { peer };
    let via = if cx.rng.percent(70) { Via::Ublk } else { Via::Export };
    let read_only = false;
    let queues = 1;
    let options = Default::default();
    let command =
        Command::Attach { volume, peer: id_of(peer), via, read_only, queues, takeover, options };
    let by = if cx.rng.percent(80) { peer } else { cx.random_peer() };
    cluster.propose(by, command, cx);
}

fn detach(
    volume: VolumeId,
    peer: PeerId,
    generation: u64,
    cluster: &mut SimCluster,
    cx: &mut Context,
) {
    let by = if cx.rng.percent(60) { number_of(peer) } else { cx.random_peer() };
    cluster.propose(by, Command::Detach { volume, peer, generation }, cx);
}

/// Forces a takeover by `peers` peers at once. With one peer, it sometimes detaches instead.
pub fn fault_attachment(peers: u64, cluster: &mut SimCluster, cx: &mut Context) -> bool {
    let Some(volume) = cx.random_volume() else { return false };
    let Some(held) = observe_volume(volume, cx).and_then(|status| status.attachment) else {
        return false;
    };
    if peers == 1 && cx.rng.percent(25) {
        detach(volume, held.peer, held.generation, cluster, cx);
        return true;
    }
    for _ in 0..peers {
        let peer = cx.random_peer();
        attach(volume, peer, Some(held.generation), cluster, cx);
    }
    true
}

pub fn random_growth(cx: &mut Context) -> Option<Command> {
    let by_blocks = cx.rng.range(1, GROWS_BY_MAX + 1);
    let volume = cx.random_volume()?;
    let expected = observe_volume(volume, cx)?.size_bytes;
    let used = cx.used_blocks(expected) + by_blocks;
    let size_bytes = cx.plan.blocks_spanned(used) * 4096;
    (used <= USED_MAX).then_some(Command::ResizeVolume { volume, size_bytes, expected })
}

/// Evicts a random in-sync member from one PG, on the operator's request.
pub fn fault_operator_eviction(cluster: &mut SimCluster, cx: &mut Context) -> bool {
    let pgs = cx.pgs();
    let Some(pg) = cx.rng.pick(&pgs).copied() else { return false };
    let record = &cx.committed.records[&pg];
    let in_sync = record.in_sync.clone();
    let epoch = record.epoch;
    let Some(disk) = cx.rng.pick(&in_sync).copied() else { return false };
    cluster.propose_anywhere(eviction(disk, pg, epoch), cx);
    in_sync.len() > 1
}

/// Starts to drain a random disk, or puts it back in service if it is draining.
pub fn random_drain(cx: &mut Context) -> Option<Command> {
    let disk = cx.random_disk();
    let of = |state: &ClusterState| state.disks().get(&disk).map(|d| d.state);
    let to = match cx.newest(of).flatten() {
        Some(MemberState::In) if !cx.is_known_down(disk) => MemberState::Draining,
        Some(MemberState::Draining) => MemberState::In,
        _ => return None,
    };
    Some(local::set_disk_state(disk, to))
}

/// Puts all draining disks back in service.
pub fn end_drains(cx: &Context) -> Vec<Command> {
    let commands = |state: &ClusterState| {
        let disks = state.disks().values().filter(|disk| disk.state == MemberState::Draining);
        disks.map(|disk| local::set_disk_state(disk.id, MemberState::In)).collect()
    };
    cx.newest(commands).unwrap_or_default()
}
