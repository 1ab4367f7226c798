//! The operator's commands to the oracle: takeovers, evictions, and the creation, resizing and
//! deletion of volumes under I/O.

use shoal_engine::head::HeadEvent;
use shoal_types::VolumeId;

use super::{Oracle, publish_view, send_to_peer};
use crate::atlas::Atlas;
use crate::cluster::SimCluster;
use crate::context::{Context, Event, GROWS_BY_MAX, HeadProcess, ToPeer, USED_MAX, VolumeRecord};

impl Oracle {
    pub fn fault_takeover(&mut self, cluster: &mut SimCluster, cx: &mut Context) -> bool {
        let at = cx.rng.below(cx.committed.volumes.len().max(1) as u64) as usize;
        let Some(volume) = cx.committed.volumes.keys().nth(at).copied() else { return false };
        if cx.plan.confirmed_reads {
            let peer = cx.random_peer();
            self.grant_head(volume, peer, cx);
            return true;
        }
        let of = |(id, h): (&u64, &HeadProcess)| (h.volume == volume).then_some(*id);
        let heads: Vec<u64> = cx.heads.iter().filter_map(of).collect();
        let Some(head) = cx.rng.pick(&heads).copied() else { return false };
        let local = cx.peers[cx.heads[&head].peer].clock.local_us(cx.now_us);
        let deadline_us = local + cx.rng.below(500_000);
        cluster.head_event(head, HeadEvent::Close { deadline_us }, cx);
        true
    }

    /// Requests several takeovers of one volume at once. With lease reads, only the
    /// current owner may take it again.
    pub fn fault_concurrent_takeover(&mut self, cx: &mut Context) -> bool {
        let Some(volume) = cx.random_volume() else { return false };
        let owner = cx.committed.volumes[&volume].owner.map(|(peer, _)| peer);
        for _ in 0..cx.rng.range(2, 5) {
            let peer = match (cx.plan.confirmed_reads, owner) {
                (true, _) => cx.random_peer(),
                (false, Some(peer)) => peer,
                (false, None) => return false,
            };
            self.grant_head(volume, peer, cx);
        }
        true
    }
}

pub fn fault_removal(atlas: &mut Atlas, cx: &mut Context) -> bool {
    let pgs = cx.pgs();
    let pg = cx.rng.pick(&pgs).copied().expect("there is a PG");
    let in_sync = cx.committed.records[&pg].in_sync.clone();
    let disk = cx.rng.pick(&in_sync).copied().expect("never empty");
    let record = cx.committed.records.get_mut(&pg).expect("listed");
    let removed = record.remove(disk, None).is_ok();
    if removed {
        cx.counts.removals += 1;
        publish_view(pg, atlas, cx);
    }
    removed
}

pub fn fault_resize(cx: &mut Context) -> bool {
    let Some(volume) = cx.random_volume() else { return false };
    let by = cx.rng.range(1, GROWS_BY_MAX + 1);
    let record = cx.committed.volumes.get_mut(&volume).expect("listed");
    if record.used + by > USED_MAX {
        return false;
    }
    record.used += by;
    let used = record.used;
    for peer in 0..cx.plan.peers {
        send_to_peer(peer, ToPeer::Resized { volume, used }, cx);
    }
    true
}

/// Deletes a random volume. Its heads learn of it from a later message or from a refusal.
pub fn fault_delete(cx: &mut Context) -> bool {
    let Some(volume) = cx.random_volume() else { return false };
    delete_volume(volume, cx);
    let wait = cx.rng.range(10_000, 2_000_000);
    cx.schedule(wait, Event::Create);
    true
}

pub fn delete_volume(volume: VolumeId, cx: &mut Context) {
    cx.committed.volumes.remove(&volume);
    cx.committed.deleted.begin(volume);
    resend_volume_changes(cx);
}

pub fn create_volume(cx: &mut Context) {
    let volume = VolumeId(newest_volume(cx).0 + 1);
    cx.committed.volumes.insert(volume, VolumeRecord::new(cx.plan.blocks));
    cx.start_clients(volume);
}

pub fn newest_volume(cx: &Context) -> VolumeId {
    let deleted = cx.committed.deleted.heads().map(|(volume, _)| volume);
    cx.committed.volumes.keys().copied().chain(deleted).max().unwrap_or_default()
}

/// Resends resizes and deletions, which some peers may have missed.
pub fn resend_volume_changes(cx: &mut Context) {
    if cx.plan.scenario.weights.resize > 0 {
        let of = |(v, r): (&VolumeId, &VolumeRecord)| Some((*v, r.owner?.0, r.used));
        let owned: Vec<_> = cx.committed.volumes.iter().filter_map(of).collect();
        for (volume, peer, used) in owned {
            send_to_peer(peer, ToPeer::Resized { volume, used }, cx);
        }
    }
    let (volumes, forgotten) = cx.committed.deleted.lists();
    if volumes.is_empty() && forgotten.is_empty() {
        return;
    }
    for peer in 0..cx.plan.peers {
        if cx.rng.percent(20) {
            let volumes = volumes.clone();
            let forgotten = forgotten.clone();
            send_to_peer(peer, ToPeer::Deleted { volumes, forgotten }, cx);
        }
    }
}
