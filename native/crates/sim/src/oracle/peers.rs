//! What the peers do in runs with the oracle: they renew their leases, open their stores, and pass
//! the oracle's messages to their heads and members.

use std::collections::BTreeSet;

use shoal_engine::head::{Chain, HeadConfig, HeadEvent, HeadTiming, ReadMode};
use shoal_engine::lease::Holder;
use shoal_engine::member::{Member, MemberConfig, MemberEvent, Recovered, VolumeChains};
use shoal_types::{ChainEpoch, DiskId, HeadEpoch, LineageId, PgView, PolicyId, VolumeId, mutant};

use super::publish_view;
use super::volumes::newest_volume;
use crate::atlas::Atlas;
use crate::checks::Checks;
use crate::cluster::{Launch, SimCluster};
use crate::context::{Context, Event, PerPeer, ToCluster, ToPeer};
use crate::store::OpenError;
use crate::supervisor::note_lost_store;

pub struct OraclePeers {
    leases: PerPeer<Holder>,
    /// The disks whose stores were formatted to replace lost ones.
    replaced: BTreeSet<DiskId>,
}

impl OraclePeers {
    pub fn new(peers: u64) -> Self {
        Self { leases: PerPeer::new(peers, |_| Holder::new()), replaced: BTreeSet::new() }
    }

    pub fn receive(
        &mut self,
        peer: u64,
        boot_id: u64,
        message: ToPeer,
        cluster: &mut SimCluster,
        cx: &mut Context,
    ) {
        if let Some(wait) = cx.remaining_pause_us(peer) {
            return cx.defer(wait, Event::ToPeer { peer, boot_id, message });
        }
        let p = &cx.peers[peer];
        if !p.alive || p.boot_id != boot_id || !cx.net.carries(cx.net.voters, peer) {
            return;
        }
        match message {
            ToPeer::Leased { sent_ms, heads } => {
                // A lease that is renewed after it expired must not cover a head that was granted
                // to another peer meanwhile.
                revoke_older_heads(peer, &heads, cluster, cx);
                mutant!(LeaseFromReply => let sent_ms = cx.local_us(peer) / 1000);
                self.leases[peer].record_grant(sent_ms, cx.plan.lease_ms);
                let valid_until_us = self.leases[peer].valid_until_ms() * 1000;
                cluster.send_to_heads(peer, HeadEvent::Lease { valid_until_us }, cx);
            }
            ToPeer::View(view) => {
                send_view_to_members(peer, &view, cluster, cx);
                cluster.send_to_heads(peer, HeadEvent::View(view), cx);
            }
            ToPeer::RefreshedView { head, view, refresh_id } => {
                send_view_to_members(peer, &view, cluster, cx);
                cluster.send_to_heads(peer, HeadEvent::View(view.clone()), cx);
                cluster.head_event(head, HeadEvent::ViewRefreshed { view, refresh_id }, cx);
            }
            ToPeer::Granted { volume, head_epoch, views, used } => {
                self.start_head(peer, volume, head_epoch, views, used, cluster, cx);
            }
            ToPeer::Resized { volume, used } => resize_heads(peer, volume, used, cluster, cx),
            ToPeer::Deleted { volumes, forgotten } => {
                on_volumes_deleted(peer, &volumes, &forgotten, cluster, cx);
            }
            ToPeer::Revoked { head } => {
                if let Some((volume, head_epoch)) = revoke_head(head, cluster, cx) {
                    cluster.send_to_cluster(peer, ToCluster::Released { volume, head_epoch }, cx);
                }
            }
        }
    }

    fn start_member(&mut self, id: DiskId, cluster: &mut SimCluster, cx: &mut Context) {
        let Some(recovered) = self.open_store(id, &mut cluster.checks, cx) else { return };
        cluster.reset_disk(id, cx);
        let verify_replicas = cx.plan.verify_replicas;
        let admit_all_pgs = !self.replaced.contains(&id);
        let disk = cx.disk(id);
        let config =
            MemberConfig { disk: id, admit_all_pgs, verify_replicas, copy_window_bytes: 4096 };
        let mut member = Member::new(config, recovered);
        member.set_free_blocks(disk.store.free_blocks());
        disk.member = Some(member);
        cx.counts.recoveries += u64::from(cx.now_us > 0);
        send_volume_list(id, cluster, cx);
        for view in cx.committed.views_of(id) {
            cluster.member_event(id, MemberEvent::View(view.clone()), cx);
            // The admission after a promotion is not durable, so the supervisor repeats it (rule 30).
            let pg = view.pg;
            let epoch = view.epoch;
            let record = &cx.committed.records[&view.pg];
            let is_valid = record.is_in_sync(id) && record.has_valid_data(id);
            if is_valid && !admit_all_pgs && cx.beyond_redundancy.contains_key(&pg) {
                cluster.member_event(id, MemberEvent::Admit { pg, epoch }, cx);
            }
        }
    }

    /// Opens a store under the oracle, and reformats it if it is damaged or rolled back
    /// (docs/internals/protocol.md, "Damaged stores"). Returns `None` if it holds another disk's
    /// store.
    fn open_store(
        &mut self,
        id: DiskId,
        checks: &mut Checks,
        cx: &mut Context,
    ) -> Option<Recovered> {
        let known = cx.committed.positions.get(&id).copied().unwrap_or(0);
        let found = cx.disk(id).store.open(id);
        let store = &cx.disks[&id].store;
        let is_rolled_back = store.position() < known;
        mutant!(RollbackUnnoticed => let is_rolled_back = false);
        let reason = match found {
            Ok(_) if is_rolled_back => "it was rolled back".to_owned(),
            Ok(recovered) => {
                if store.may_have_lost_writes() {
                    checks.atlas.note_shortened_log(id, cx);
                }
                return Some(store_opened(id, recovered, cx));
            }
            Err(OpenError::OtherDisk { found }) => return cx.reject_foreign_store(id, found),
            Err(OpenError::Damaged(reason)) => reason,
        };
        cx.disk(id).store.close();
        note_lost_store(id, checks, cx);
        cx.note(|| format!("{id} is replaced: {reason}"));
        Some(self.replace_store(id, known, &mut checks.atlas, cx))
    }

    /// Reformats a store with a log beyond the `known` position, and marks it before it serves
    /// (rule 30).
    fn replace_store(
        &mut self,
        id: DiskId,
        known: u64,
        atlas: &mut Atlas,
        cx: &mut Context,
    ) -> Recovered {
        cx.committed.deleted.on_reformatted(id);
        let disk = cx.disk(id);
        disk.is_lost = false;
        disk.old_image = None;
        disk.is_discarded = false;
        disk.store.format(id, known);
        self.mark_for_rebuild(id, atlas, cx);
        let recovered = cx.disk(id).store.open(id).expect("it was just formatted");
        store_opened(id, recovered, cx)
    }

    fn mark_for_rebuild(&mut self, id: DiskId, atlas: &mut Atlas, cx: &mut Context) {
        mutant!(H18WipeUnnoticed => return);
        self.replaced.insert(id);
        for pg in cx.pgs() {
            let record = cx.committed.records.get_mut(&pg).expect("listed");
            if record.mark_full(id).is_ok() {
                publish_view(pg, atlas, cx);
            }
        }
    }

    fn start_head(
        &self,
        peer: u64,
        volume: VolumeId,
        head_epoch: HeadEpoch,
        views: Vec<PgView>,
        used: u64,
        cluster: &mut SimCluster,
        cx: &mut Context,
    ) {
        let plan = &cx.plan;
        let reads = if plan.confirmed_reads { ReadMode::Confirmed } else { ReadMode::Lease };
        let config = HeadConfig {
            volume,
            lineage: LineageId(volume.0),
            chain: Chain::flat(plan.layer_of(volume)),
            size_bytes: plan.blocks_spanned(used) * 4096,
            policy: PolicyId(1),
            pg_count: plan.pg_count,
            blocks_per_extent: plan.blocks_per_extent,
            layout: plan.layout,
            min_in_sync: plan.min_in_sync,
            local_disks: plan.disks_of(peer),
            batches_installs: plan.batches_installs,
            takes_shortcuts: plan.takes_shortcuts,
            timing: HeadTiming {
                report_after_us: 400_000,
                read_retry_us: 150_000,
                loaded_us: u64::MAX,
                ..HeadTiming::default()
            },
        };
        let valid_until_us = self.leases[peer].valid_until_ms() * 1000;
        let generation = 0;
        let is_job = false;
        let launch =
            Launch { peer, generation, is_job, head_epoch, reads, views, used, valid_until_us };
        cluster.launch_head(config, launch, Vec::new(), cx);
        // A sequencer ends a head before it starts the next (rule 11). Here they overlap to test the
        // members, but no member can refuse a read from a cache under the peer's lease.
        if cx.plan.has_caches && reads == ReadMode::Lease {
            let own = cx.heads.values().filter(|head| head.peer == peer && head.volume == volume);
            let newest = own.map(|head| head.head_epoch).fold(head_epoch, HeadEpoch::max);
            revoke_older_heads(peer, &[(volume, newest)], cluster, cx);
        }
    }

    /// Starts the members of a new process, which has no lease.
    pub fn start(&mut self, peer: u64, cluster: &mut SimCluster, cx: &mut Context) {
        self.leases[peer] = Holder::new();
        cx.plan.disks_of(peer).into_iter().for_each(|disk| self.start_member(disk, cluster, cx));
    }
}

/// Renews the peer's lease with the oracle, and resends its disk failures and join results.
pub fn renew(peer: u64, cluster: &mut SimCluster, cx: &mut Context) {
    let every_us = cx.plan.lease_ms * 1000 / 3;
    cx.schedule(every_us, Event::Renew { peer });
    let p = &cx.peers[peer];
    if !p.alive || cx.remaining_pause_us(peer).is_some() {
        return;
    }
    let sent_ms = p.clock.local_us(cx.now_us) / 1000;
    let boot_id = p.boot_id;
    cluster.send_to_cluster(peer, ToCluster::Renew { sent_ms, boot_id }, cx);
    for id in cx.plan.disks_of(peer) {
        if cx.disks[&id].failed {
            cluster.send_to_cluster(peer, ToCluster::DiskOut { disk: id, for_us: 0 }, cx);
        }
        for message in cluster.ports.join_messages(id) {
            cluster.send_to_cluster(peer, message, cx);
        }
    }
}

fn store_opened(id: DiskId, recovered: Recovered, cx: &mut Context) -> Recovered {
    cx.disk(id).is_lost = false;
    let store = &mut cx.disk(id).store;
    store.begin();
    let position = store.position();
    cx.committed.positions.insert(id, position);
    recovered
}

fn revoke_head(
    id: u64,
    cluster: &mut SimCluster,
    cx: &mut Context,
) -> Option<(VolumeId, HeadEpoch)> {
    let process = cx.heads.get(&id)?;
    let of = (process.volume, process.head_epoch);
    cluster.head_event(id, HeadEvent::Revoked, cx);
    Some(of)
}

fn revoke_older_heads(
    peer: u64,
    newest: &[(VolumeId, HeadEpoch)],
    cluster: &mut SimCluster,
    cx: &mut Context,
) {
    for id in cx.heads_on(peer) {
        let head = &cx.heads[&id];
        let over = newest.iter().any(|(v, he)| *v == head.volume && *he > head.head_epoch);
        if over {
            cluster.head_event(id, HeadEvent::Revoked, cx);
        }
    }
}

fn resize_heads(
    peer: u64,
    volume: VolumeId,
    used: u64,
    cluster: &mut SimCluster,
    cx: &mut Context,
) {
    let size_bytes = cx.plan.blocks_spanned(used) * 4096;
    for id in cx.heads_on(peer) {
        let head = &cx.heads[&id];
        if head.volume == volume && head.used < used {
            cluster.head_event(id, HeadEvent::Resize { size_bytes }, cx);
        }
    }
}

fn send_view_to_members(peer: u64, view: &PgView, cluster: &mut SimCluster, cx: &mut Context) {
    for disk in cx.plan.disks_of(peer) {
        if view.members.contains(&disk) || cx.plan.scenario.disks_per_peer == 1 {
            cluster.member_event(disk, MemberEvent::View(view.clone()), cx);
        }
    }
}

/// Sends all views to all members. Data kept for a view that a member missed would look like a
/// leak.
pub fn send_all_views(cluster: &mut SimCluster, cx: &mut Context) {
    for view in cx.committed.views() {
        for disk in cx.disks.keys().copied().collect::<Vec<_>>() {
            cluster.member_event(disk, MemberEvent::View(view.clone()), cx);
        }
    }
}

/// Notifies a member of the volumes that exist, in a run without metadata services.
fn send_volume_list(disk: DiskId, cluster: &mut SimCluster, cx: &mut Context) {
    let row = |volume: &VolumeId| (*volume, (ChainEpoch::ZERO, cx.plan.layer_of(*volume)));
    let volumes = cx.committed.volumes.keys().map(row).collect();
    let chains = VolumeChains { newest: newest_volume(cx), volumes };
    cluster.member_event(disk, MemberEvent::Chains(chains.into()), cx);
}

/// Revokes the peer's heads of deleted volumes, and makes its disks purge or forget the
/// volumes.
fn on_volumes_deleted(
    peer: u64,
    volumes: &[VolumeId],
    forgotten: &[VolumeId],
    cluster: &mut SimCluster,
    cx: &mut Context,
) {
    for id in cx.heads_on(peer) {
        if volumes.contains(&cx.heads[&id].volume) {
            cluster.head_event(id, HeadEvent::Revoked, cx);
        }
    }
    for disk in cx.plan.disks_of(peer) {
        send_volume_list(disk, cluster, cx);
        for volume in volumes.iter().copied() {
            let layer = cx.plan.layer_of(volume);
            cluster.member_event(disk, MemberEvent::DeleteLayer { volume, layer }, cx);
        }
        for volume in forgotten {
            let layer = cx.plan.layer_of(*volume);
            cluster.member_event(disk, MemberEvent::ForgetLayer { layer }, cx);
            cluster.member_event(disk, MemberEvent::ForgetVolume { volume: *volume }, cx);
        }
    }
}
