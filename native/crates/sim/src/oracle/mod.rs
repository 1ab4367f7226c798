//! The oracle, which maintains the committed state in runs without metadata services. It is
//! linearizable and never fails, but peers reach it over faulty links. It uses the production code
//! for PG changes, leases and eviction decisions.

mod peers;
mod volumes;

use std::collections::BTreeMap;

use shoal_engine::head::ReportReason;
use shoal_engine::insync::{Evidence, Probe, Report, Verdict, decide_removal};
use shoal_engine::lease::Granter;
use shoal_engine::member::{JoinFailure, ResyncNeeded};
use shoal_types::{DiskId, HeadEpoch, PgEpoch, PgId, VolumeId, mutant};

use crate::atlas::Atlas;
use crate::context::{Context, Event, ToCluster, ToPeer, VolumeRecord, id_of};
use volumes::resend_volume_changes;

pub use peers::{OraclePeers, renew, send_all_views};
pub use volumes::{create_volume, delete_volume, fault_delete, fault_removal, fault_resize};

const REPORT_AGE_MS: u64 = 2_000;

pub struct Oracle {
    granter: Granter,
    /// The boot ID of each peer's lease session.
    sessions: BTreeMap<u64, u64>,
    reports: Vec<Report>,
    /// The earliest time at which a disk may join again, after it was full, failed or stalled.
    join_not_before_us: BTreeMap<DiskId, u64>,
    /// The earliest time at which a failed resync is restarted again, once the faults have ended.
    restart_not_before_us: BTreeMap<(DiskId, PgId), u64>,
    granted_at_us: BTreeMap<VolumeId, u64>,
}

impl Oracle {
    pub fn new(lease_ms: u64) -> Self {
        Self {
            granter: Granter::new(0, lease_ms),
            sessions: BTreeMap::new(),
            reports: Vec::new(),
            join_not_before_us: BTreeMap::new(),
            restart_not_before_us: BTreeMap::new(),
            granted_at_us: BTreeMap::new(),
        }
    }

    /// Records a peer's session. A new boot ID releases the lease of the previous process.
    fn session(&mut self, peer: u64, boot_id: u64) {
        if self.sessions.insert(peer, boot_id).is_some_and(|before| before != boot_id) {
            self.granter.release(id_of(peer));
        }
    }

    fn is_live(&self, peer: u64, now_ms: u64) -> bool {
        self.sessions.contains_key(&peer) && !self.granter.is_expired(id_of(peer), now_ms)
    }

    pub fn receive(&mut self, peer: u64, message: ToCluster, atlas: &mut Atlas, cx: &mut Context) {
        if !cx.net.carries(peer, cx.net.voters) {
            return;
        }
        match message {
            ToCluster::Renew { sent_ms, boot_id } => {
                self.on_renew(peer, sent_ms, boot_id, cx);
            }
            ToCluster::DiskOut { disk, for_us } => {
                let until = cx.now_us + for_us;
                let wait = self.join_not_before_us.entry(disk).or_default();
                *wait = until.max(*wait);
                remove_disk(disk, atlas, cx);
            }
            ToCluster::Report { disk, reason, head } => {
                self.on_report(peer, disk, reason, head, atlas, cx)
            }
            ToCluster::Refresh { head, pg, refresh_id } => {
                if let Some(record) = cx.committed.records.get(&pg) {
                    let view = record.view();
                    send_to_peer(peer, ToPeer::RefreshedView { head, view, refresh_id }, cx);
                }
            }
            ToCluster::JoinDone { disk, boot_id, pg, join_at, source } => {
                let record = cx.committed.records.get_mut(&pg).expect("a known PG");
                let current = cx.disks[&disk].boot_id == boot_id;
                if current && record.mark_in_sync(disk, join_at, source).is_ok() {
                    cx.counts.joins += 1;
                    publish_view(pg, atlas, cx);
                }
            }
            ToCluster::JoinFailed { disk, boot_id, pg, join_at, reason } => {
                if cx.disks[&disk].boot_id == boot_id {
                    self.on_join_failed(disk, pg, join_at, &reason, atlas, cx);
                }
            }
            ToCluster::ResyncNeeded { disk, replica } => evict_unverified(disk, replica, atlas, cx),
            ToCluster::Damaged { disk, pg } => rebuild_damaged(disk, pg, atlas, cx),
            ToCluster::LayerPurged { disk, layer } => {
                on_layer_purged(disk, cx.plan.volume_of(layer), cx)
            }
            ToCluster::Released { volume, head_epoch } => {
                let Some(record) = cx.committed.volumes.get_mut(&volume) else { return };
                if record.head_epoch == head_epoch {
                    record.owner = None;
                }
            }
        }
    }

    fn on_renew(&mut self, peer: u64, sent_ms: u64, boot_id: u64, cx: &mut Context) {
        let now_ms = cx.now_us / 1000;
        if self.sessions.get(&peer).is_some_and(|known| *known > boot_id) {
            return;
        }
        self.session(peer, boot_id);
        self.granter.grant(id_of(peer), now_ms);
        let of = |(volume, record): (&VolumeId, &VolumeRecord)| (*volume, record.head_epoch);
        let mut heads: Vec<_> = cx.committed.volumes.iter().map(of).collect();
        heads.extend(cx.committed.deleted.heads());
        send_to_peer(peer, ToPeer::Leased { sent_ms, heads }, cx);
    }

    fn on_join_failed(
        &mut self,
        disk: DiskId,
        pg: PgId,
        join_at: PgEpoch,
        reason: &JoinFailure,
        atlas: &mut Atlas,
        cx: &mut Context,
    ) {
        let record = cx.committed.records.get_mut(&pg).expect("a known PG");
        if record.joining.is_none_or(|j| j.disk != disk || j.join_at != join_at) {
            return;
        }
        let epoch = record.epoch;
        if reason.is_persistent() {
            record.cancel_join(disk, Some(epoch)).expect("the disk is joining");
            self.join_not_before_us.insert(disk, cx.now_us + 2_000_000);
        } else {
            // A supervisor backs off. Without that, the new views could keep the members from ever
            // completing their comparisons (rule 34). The peer repeats its report.
            let due_us = self.restart_not_before_us.entry((disk, pg)).or_default();
            if cx.now_us < *due_us {
                return;
            }
            if cx.healing {
                *due_us = cx.now_us + 1_000_000;
            }
            record.join(disk, epoch).expect("the disk is joining");
        }
        publish_view(pg, atlas, cx);
    }

    fn on_report(
        &mut self,
        peer: u64,
        disk: DiskId,
        reason: ReportReason,
        head: u64,
        atlas: &mut Atlas,
        cx: &mut Context,
    ) {
        let now_ms = cx.now_us / 1000;
        let owner = cx.plan.peer_of(disk);
        match reason {
            ReportReason::Full { pg } => return self.cancel_join_of(disk, pg, atlas, cx),
            ReportReason::Disconnected | ReportReason::Slow | ReportReason::Overdue => {
                let is_connected = reason != ReportReason::Disconnected;
                let reporter = id_of(peer);
                let report = Report { reporter, disk, reported_ms: now_ms, is_connected };
                self.reports.retain(|r| r.reported_ms + REPORT_AGE_MS > now_ms);
                self.reports.push(report);
            }
            _ => {}
        }
        let reached =
            cx.net.is_connected(owner, cx.net.voters) && cx.remaining_pause_us(owner).is_none();
        let alive = cx.peers[owner].alive;
        let of_disk = self.reports.iter().filter(|report| report.disk == disk);
        let first_ms = of_disk.map(|report| report.reported_ms).min();
        let evidence = Evidence {
            disk,
            owner: id_of(owner),
            session_lapsed: !self.is_live(owner, now_ms),
            is_overdue: false,
            store_failed: matches!(
                reason,
                ReportReason::StoreFenced | ReportReason::StoreUnfit | ReportReason::Unreadable
            ),
            reports: &self.reports,
            report_age_ms_max: REPORT_AGE_MS,
            reported_for_ms: now_ms - first_ms.unwrap_or(now_ms),
            probe: if reached && alive { Probe::Reached } else { Probe::Failed },
            prober: None,
            serves_others: true,
            possible_reporters: cx.plan.peers as usize - 1,
            now_ms,
        };
        match decide_removal(&evidence) {
            Verdict::Remove(_) | Verdict::RemoveIfRedundant => remove_disk(disk, atlas, cx),
            Verdict::Wait => {}
            Verdict::BlameReporter(_) => {
                // The blamed peer sometimes loses the head that made the report.
                if cx.rng.percent(20) {
                    send_to_peer(peer, ToPeer::Revoked { head }, cx);
                }
            }
        }
    }

    fn cancel_join_of(&mut self, disk: DiskId, pg: PgId, atlas: &mut Atlas, cx: &mut Context) {
        self.join_not_before_us.insert(disk, cx.now_us + 2_000_000);
        let record = cx.committed.records.get_mut(&pg).expect("a known PG");
        if record.cancel_join(disk, None).is_ok() {
            publish_view(pg, atlas, cx);
        }
    }

    /// Runs one periodic reconciliation pass.
    pub fn reconcile(&mut self, atlas: &mut Atlas, cx: &mut Context) {
        for pg in cx.pgs() {
            self.start_random_join(pg, atlas, cx);
        }
        for volume in cx.committed.volumes.keys().copied().collect::<Vec<_>>() {
            self.place_head(volume, cx);
        }
        resend_volume_changes(cx);
        let views = cx.committed.views();
        for peer in 0..cx.plan.peers {
            if cx.rng.percent(cx.plan.scenario.view_resend_percent) {
                let view = cx.rng.pick(&views).cloned().expect("there is a PG");
                send_to_peer(peer, ToPeer::View(view), cx);
            }
        }
    }

    fn start_random_join(&self, pg: PgId, atlas: &mut Atlas, cx: &mut Context) {
        let now_ms = cx.now_us / 1000;
        let now_us = cx.now_us;
        let record = &cx.committed.records[&pg];
        if let Some(joining) = record.joining {
            let failed = cx.disks[&joining.disk].failed;
            if failed || !self.is_live(cx.plan.peer_of(joining.disk), now_ms) {
                let record = cx.committed.records.get_mut(&pg).expect("checked above");
                record.cancel_join(joining.disk, None).expect("the disk is joining");
                publish_view(pg, atlas, cx);
            }
            return;
        }
        let wait = &self.join_not_before_us;
        let may = |d: &DiskId| {
            !record.is_in_sync(*d)
                && self.is_live(cx.plan.peer_of(*d), now_ms)
                && cx.disks[d].member.is_some()
                && !cx.disks[d].failed
                && wait.get(d).is_none_or(|at| *at <= now_us)
        };
        let out: Vec<DiskId> = record.members.iter().map(|m| m.disk).filter(may).collect();
        let postpone = !cx.healing && cx.rng.percent(70);
        let Some(disk) = cx.rng.pick(&out).copied() else { return };
        if postpone {
            return;
        }
        let record = cx.committed.records.get_mut(&pg).expect("checked above");
        record.join(disk, record.epoch).expect("the PG has no joiner");
        publish_view(pg, atlas, cx);
    }

    /// Grants a new head if the old one is gone or its peer's lease has expired (rule 11).
    fn place_head(&mut self, volume: VolumeId, cx: &mut Context) {
        let now_ms = cx.now_us / 1000;
        let VolumeRecord { owner, head_epoch: epoch, .. } = cx.committed.volumes[&volume];
        if let Some((peer, boot_id)) = owner {
            let lapsed = !self.is_live(peer, now_ms);
            mutant!(LeaseExpiryNotAwaited => let lapsed = lapsed || suspect_peer(peer, cx));
            let restarted = self.sessions.get(&peer).is_some_and(|l| *l > boot_id);
            let is_running = cx.heads.values().any(|h| h.volume == volume && h.head_epoch == epoch);
            let lost = !is_running && cx.now_us > self.granted_at_us[&volume] + 1_500_000;
            if !lapsed && !restarted && !lost {
                return;
            }
        }
        let live: Vec<u64> = (0..cx.plan.peers).filter(|p| self.is_live(*p, now_ms)).collect();
        if let Some(peer) = cx.rng.pick(&live).copied() {
            self.grant_head(volume, peer, cx);
        }
    }

    fn grant_head(&mut self, volume: VolumeId, peer: u64, cx: &mut Context) {
        let now_us = cx.now_us;
        if !self.sessions.contains_key(&peer) {
            return;
        }
        // The owner is the process that will receive the grant, which may be newer than the
        // session.
        let boot_id = cx.peers[peer].boot_id;
        let Some(record) = cx.committed.volumes.get_mut(&volume) else { return };
        let epoch = record.head_epoch.next();
        mutant!(SameHeadEpoch => let epoch = record.head_epoch.max(HeadEpoch::ZERO.next()));
        record.head_epoch = epoch;
        record.owner = Some((peer, boot_id));
        self.granted_at_us.insert(volume, now_us);
        let head_epoch = record.head_epoch;
        let used = record.used;
        cx.counts.takeovers += 1;
        // The views are read after the commit (rule 12).
        let views = cx.committed.views();
        send_to_peer(peer, ToPeer::Granted { volume, head_epoch, views, used }, cx);
    }
}

fn evict_unverified(disk: DiskId, replica: ResyncNeeded, atlas: &mut Atlas, cx: &mut Context) {
    let record = cx.committed.records.get_mut(&replica.pg).expect("a known PG");
    if record.remove(disk, Some(replica.epoch)).is_ok() {
        cx.counts.removals += 1;
        publish_view(replica.pg, atlas, cx);
    }
}

fn rebuild_damaged(disk: DiskId, pg: PgId, atlas: &mut Atlas, cx: &mut Context) {
    let record = cx.committed.records.get_mut(&pg).expect("a known PG");
    let is_available = |other| cx.disks[&other].member.is_some();
    if record.has_valid_data(disk) && record.invalidate(disk, record.epoch, is_available).is_ok() {
        publish_view(pg, atlas, cx);
    }
}

fn remove_disk(disk: DiskId, atlas: &mut Atlas, cx: &mut Context) {
    for pg in cx.pgs() {
        let record = cx.committed.records.get_mut(&pg).expect("listed");
        if record.remove(disk, None).is_ok() {
            cx.counts.removals += 1;
            publish_view(pg, atlas, cx);
        }
    }
}

/// Publishes the new view of a PG. Some peers miss it, and learn it from a refusal or a random
/// resend. No peer misses it during an idle period, which is too short for that.
pub fn publish_view(pg: PgId, atlas: &mut Atlas, cx: &mut Context) {
    atlas.keep_a_good_replica(pg, cx);
    let view = cx.committed.records[&pg].view();
    cx.note(|| format!("view {view:?}"));
    for peer in 0..cx.plan.peers {
        let is_missed = cx.rng.percent(100 - cx.plan.scenario.view_delivery_percent);
        if !is_missed || cx.idling {
            send_to_peer(peer, ToPeer::View(view.clone()), cx);
        }
    }
}

/// An unreliable failure detector, used only by the mutant `LeaseExpiryNotAwaited`.
fn suspect_peer(peer: u64, cx: &mut Context) -> bool {
    cx.rng.permille(20) || !cx.net.is_connected(peer, cx.net.voters)
}

fn send_to_peer(peer: u64, message: ToPeer, cx: &mut Context) {
    let delay = cx.delay() + cx.clog(cx.net.voters, peer);
    let boot_id = cx.peers[peer].boot_id;
    cx.schedule(delay, Event::ToPeer { peer, boot_id, message });
}

/// Records a disk's purge. The volume is forgotten once all disks have confirmed and no head is
/// left that could reopen its layer.
fn on_layer_purged(disk: DiskId, volume: VolumeId, cx: &mut Context) {
    let disks = cx.plan.disks() as usize;
    let purged = cx.committed.deleted.confirm_purge(volume, disk);
    let heads = cx.heads.values().any(|h| h.volume == volume);
    if purged == disks && !heads {
        cx.committed.deleted.forget(volume);
    }
}
