//! The committed cluster state that the checkers read, and the oracle that maintains it in runs
//! without metadata services. The oracle is linearizable and never fails, but peers reach it over
//! faulty links. It uses the production code for PG changes, leases and eviction decisions.

use std::collections::BTreeMap;

use shoal_engine::head::ReportReason;
use shoal_engine::insync::{Evidence, PgRecord, Probe, Report, Verdict, decide_removal};
use shoal_engine::lease::Granter;
use shoal_engine::member::{JoinFailure, ResyncNeeded};
use shoal_types::{
    DiskId, HeadEpoch, LayerId, LineageId, PeerId, PgId, PgView, PolicyId, VolumeId, mutant,
};

use super::SimCluster;
use super::event::{Event, ToCluster, ToPeer};
use super::volumes::Deleted;
use crate::plan::Plan;

pub struct CommittedState {
    pub records: BTreeMap<PgId, PgRecord>,
    pub volumes: BTreeMap<VolumeId, VolumeRecord>,
    pub granter: Granter,
    /// The boot ID of each peer's lease session.
    sessions: BTreeMap<u64, u64>,
    reports: Vec<Report>,
    /// The earliest time at which a disk may join again, after it was full, failed or stalled.
    join_not_before_us: BTreeMap<DiskId, u64>,
    /// The earliest time at which a failed resync is restarted again, once the faults have ended.
    restart_not_before_us: BTreeMap<(DiskId, PgId), u64>,
    /// The log position of each disk when its store last started.
    pub positions: BTreeMap<DiskId, u64>,
    pub deleted: Deleted,
    /// In runs with snapshots, the layers of every volume whose data is still needed. That includes
    /// deleted volumes with clones.
    pub layers: BTreeMap<VolumeId, Vec<LayerId>>,
    /// In runs with snapshots, the policy and the lineage that each volume had last.
    pub placements: BTreeMap<VolumeId, (PolicyId, LineageId)>,
    /// The highest number of PGs that each policy has had, in runs with metadata services.
    pub pg_counts: BTreeMap<PolicyId, u32>,
}

#[derive(Debug)]
pub struct VolumeRecord {
    pub head_epoch: HeadEpoch,
    /// The owning peer and its boot ID.
    pub owner: Option<(u64, u64)>,
    granted_at_us: u64,
    /// Number of blocks that clients use.
    pub used: u64,
}

impl VolumeRecord {
    pub fn new(used: u64) -> Self {
        Self { head_epoch: HeadEpoch::ZERO, owner: None, granted_at_us: 0, used }
    }
}

const REPORT_AGE_MS: u64 = 2_000;

impl CommittedState {
    pub fn new(plan: &Plan) -> Self {
        let record = |index: u32| {
            let member = |i: usize| {
                let at = u64::from(index) + i as u64;
                plan.disk_of(at % plan.peers, at / plan.peers)
            };
            let members: Vec<DiskId> = (0..plan.replicas).map(member).collect();
            let pg = PgId::new(1, index);
            (pg, PgRecord::new(pg, &members).with_layout(plan.layout))
        };
        let volume = |v| (VolumeId(v), VolumeRecord::new(plan.blocks));
        // With metadata services the state starts empty, and is filled as commands commit.
        let (pg_count, volumes) =
            if plan.scenario.services { (0, 0) } else { (plan.pg_count, plan.volumes) };
        Self {
            records: (0..pg_count).map(record).collect(),
            volumes: (1..=volumes).map(volume).collect(),
            granter: Granter::new(0, plan.lease_ms),
            sessions: BTreeMap::new(),
            restart_not_before_us: BTreeMap::new(),
            reports: Vec::new(),
            join_not_before_us: BTreeMap::new(),
            positions: BTreeMap::new(),
            deleted: Deleted::default(),
            layers: BTreeMap::new(),
            placements: BTreeMap::new(),
            pg_counts: BTreeMap::new(),
        }
    }

    pub fn views(&self) -> Vec<PgView> {
        self.records.values().map(PgRecord::view).collect()
    }

    pub fn views_of(&self, disk: DiskId) -> Vec<PgView> {
        let of = |r: &&PgRecord| r.member(disk).is_some();
        self.records.values().filter(of).map(PgRecord::view).collect()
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
}

fn id_of(peer: u64) -> PeerId {
    PeerId(peer + 1)
}

impl SimCluster {
    fn now_ms(&self) -> u64 {
        self.now_us / 1000
    }

    pub fn deliver_to_oracle(&mut self, peer: u64, message: ToCluster) {
        if !self.net.carries(peer, self.net.voters) {
            return;
        }
        match message {
            ToCluster::Renew { sent_ms, boot_id } => {
                self.on_renew(peer, sent_ms, boot_id);
            }
            ToCluster::DiskOut { disk, for_us } => {
                let until = self.now_us + for_us;
                let wait = self.committed.join_not_before_us.entry(disk).or_default();
                *wait = until.max(*wait);
                self.remove_disk(disk);
            }
            ToCluster::Report { disk, reason, head } => self.on_report(peer, disk, reason, head),
            ToCluster::Refresh { head, pg, refresh_id } => {
                if let Some(record) = self.committed.records.get(&pg) {
                    let view = record.view();
                    self.send_to_peer(peer, ToPeer::RefreshedView { head, view, refresh_id });
                }
            }
            ToCluster::JoinDone { disk, boot_id, pg, join_at, source } => {
                let record = self.committed.records.get_mut(&pg).expect("a known PG");
                let current = self.disks[&disk].boot_id == boot_id;
                if current && record.mark_in_sync(disk, join_at, source).is_ok() {
                    self.counts.joins += 1;
                    self.publish_view(pg);
                }
            }
            ToCluster::JoinFailed { disk, boot_id, pg, join_at, reason } => {
                if self.disks[&disk].boot_id == boot_id {
                    self.on_join_failed(disk, pg, join_at, &reason);
                }
            }
            ToCluster::ResyncNeeded { disk, replica } => self.evict_unverified(disk, replica),
            ToCluster::Damaged { disk, pg } => self.rebuild_damaged(disk, pg),
            ToCluster::LayerPurged { disk, layer } => {
                self.on_layer_purged(disk, self.plan.volume_of(layer))
            }
            ToCluster::Released { volume, head_epoch } => {
                let Some(record) = self.committed.volumes.get_mut(&volume) else { return };
                if record.head_epoch == head_epoch {
                    record.owner = None;
                }
            }
        }
    }

    fn on_renew(&mut self, peer: u64, sent_ms: u64, boot_id: u64) {
        let now_ms = self.now_ms();
        if self.committed.sessions.get(&peer).is_some_and(|known| *known > boot_id) {
            return;
        }
        self.committed.session(peer, boot_id);
        self.committed.granter.grant(id_of(peer), now_ms);
        let of = |(volume, record): (&VolumeId, &VolumeRecord)| (*volume, record.head_epoch);
        let mut heads: Vec<_> = self.committed.volumes.iter().map(of).collect();
        heads.extend(self.committed.deleted.heads());
        self.send_to_peer(peer, ToPeer::Leased { sent_ms, heads });
    }

    fn on_join_failed(
        &mut self,
        disk: DiskId,
        pg: PgId,
        join_at: shoal_types::PgEpoch,
        reason: &JoinFailure,
    ) {
        let record = self.committed.records.get_mut(&pg).expect("a known PG");
        if record.joining.is_none_or(|j| j.disk != disk || j.join_at != join_at) {
            return;
        }
        let epoch = record.epoch;
        if reason.is_persistent() {
            record.cancel_join(disk, Some(epoch)).expect("the disk is joining");
            self.committed.join_not_before_us.insert(disk, self.now_us + 2_000_000);
        } else {
            // A supervisor backs off. Without that, the new views could keep the members from ever
            // completing their comparisons (rule 34). The peer repeats its report.
            let due_us = self.committed.restart_not_before_us.entry((disk, pg)).or_default();
            if self.now_us < *due_us {
                return;
            }
            if self.healing {
                *due_us = self.now_us + 1_000_000;
            }
            record.join(disk, epoch).expect("the disk is joining");
        }
        self.publish_view(pg);
    }

    fn on_report(&mut self, peer: u64, disk: DiskId, reason: ReportReason, head: u64) {
        let now_ms = self.now_ms();
        let owner = self.plan.peer_of(disk);
        match reason {
            ReportReason::Full { pg } => return self.cancel_join_of(disk, pg),
            ReportReason::Disconnected | ReportReason::Slow | ReportReason::Overdue => {
                let is_connected = reason != ReportReason::Disconnected;
                let reporter = id_of(peer);
                let report = Report { reporter, disk, reported_ms: now_ms, is_connected };
                self.committed.reports.retain(|r| r.reported_ms + REPORT_AGE_MS > now_ms);
                self.committed.reports.push(report);
            }
            _ => {}
        }
        let reached = self.net.is_connected(owner, self.net.voters)
            && self.remaining_pause_us(owner).is_none();
        let alive = self.peers[owner as usize].alive;
        let of_disk = self.committed.reports.iter().filter(|report| report.disk == disk);
        let first_ms = of_disk.map(|report| report.reported_ms).min();
        let evidence = Evidence {
            disk,
            owner: id_of(owner),
            session_lapsed: !self.committed.is_live(owner, now_ms),
            is_overdue: false,
            store_failed: matches!(
                reason,
                ReportReason::StoreFenced | ReportReason::StoreUnfit | ReportReason::Unreadable
            ),
            reports: &self.committed.reports,
            report_age_ms_max: REPORT_AGE_MS,
            reported_for_ms: now_ms - first_ms.unwrap_or(now_ms),
            probe: if reached && alive { Probe::Reached } else { Probe::Failed },
            prober: None,
            serves_others: true,
            possible_reporters: self.plan.peers as usize - 1,
            now_ms,
        };
        match decide_removal(&evidence) {
            Verdict::Remove(_) | Verdict::RemoveIfRedundant => self.remove_disk(disk),
            Verdict::Wait => {}
            Verdict::BlameReporter(_) => {
                // The blamed peer sometimes loses the head that made the report.
                if self.rng.percent(20) {
                    self.send_to_peer(peer, ToPeer::Revoked { head });
                }
            }
        }
    }

    fn evict_unverified(&mut self, disk: DiskId, replica: ResyncNeeded) {
        let record = self.committed.records.get_mut(&replica.pg).expect("a known PG");
        if record.remove(disk, Some(replica.epoch)).is_ok() {
            self.counts.removals += 1;
            self.publish_view(replica.pg);
        }
    }

    fn rebuild_damaged(&mut self, disk: DiskId, pg: PgId) {
        let record = self.committed.records.get_mut(&pg).expect("a known PG");
        let is_available = |other| self.disks[&other].member.is_some();
        if record.has_valid_data(disk)
            && record.invalidate(disk, record.epoch, is_available).is_ok()
        {
            self.publish_view(pg);
        }
    }

    fn cancel_join_of(&mut self, disk: DiskId, pg: PgId) {
        self.committed.join_not_before_us.insert(disk, self.now_us + 2_000_000);
        let record = self.committed.records.get_mut(&pg).expect("a known PG");
        if record.cancel_join(disk, None).is_ok() {
            self.publish_view(pg);
        }
    }

    pub fn remove_disk(&mut self, disk: DiskId) {
        for pg in self.pgs() {
            let record = self.committed.records.get_mut(&pg).expect("listed");
            if record.remove(disk, None).is_ok() {
                self.counts.removals += 1;
                self.publish_view(pg);
            }
        }
    }

    pub fn pgs(&self) -> Vec<PgId> {
        self.committed.records.keys().copied().collect()
    }

    /// Publishes the new view of a PG. Some peers miss it, and learn it from a refusal or a random
    /// resend. No peer misses it during an idle period, which is too short for that.
    pub fn publish_view(&mut self, pg: PgId) {
        self.keep_a_good_replica(pg);
        let view = self.committed.records[&pg].view();
        self.note(|| format!("view {view:?}"));
        for peer in 0..self.plan.peers {
            let is_missed = self.rng.percent(100 - self.plan.scenario.view_delivery_percent);
            if !is_missed || self.idling {
                self.send_to_peer(peer, ToPeer::View(view.clone()));
            }
        }
    }

    /// Runs one periodic reconciliation pass and checks the resource bounds.
    pub fn reconcile(&mut self) {
        self.schedule(self.plan.reconcile_interval_us, Event::Reconcile);
        self.report_damage();
        if self.has_services() {
            self.repeat_lost_splits();
            self.reconcile_services();
            return self.check_bounds();
        }
        for pg in self.pgs() {
            self.start_random_join(pg);
        }
        for volume in self.committed.volumes.keys().copied().collect::<Vec<_>>() {
            self.place_head(volume);
        }
        self.resend_volume_changes();
        self.check_bounds();
        let views = self.committed.views();
        for peer in 0..self.plan.peers {
            if self.rng.percent(self.plan.scenario.view_resend_percent) {
                let view = self.rng.pick(&views).cloned().expect("there is a PG");
                self.send_to_peer(peer, ToPeer::View(view));
            }
        }
    }

    fn start_random_join(&mut self, pg: PgId) {
        let now_ms = self.now_ms();
        let now_us = self.now_us;
        let record = &self.committed.records[&pg];
        if let Some(joining) = record.joining {
            let failed = self.disks[&joining.disk].failed;
            if failed || !self.committed.is_live(self.plan.peer_of(joining.disk), now_ms) {
                let record = self.committed.records.get_mut(&pg).expect("checked above");
                record.cancel_join(joining.disk, None).expect("the disk is joining");
                self.publish_view(pg);
            }
            return;
        }
        let wait = &self.committed.join_not_before_us;
        let may = |d: &DiskId| {
            !record.is_in_sync(*d)
                && self.committed.is_live(self.plan.peer_of(*d), now_ms)
                && self.disks[d].member.is_some()
                && !self.disks[d].failed
                && wait.get(d).is_none_or(|at| *at <= now_us)
        };
        let out: Vec<DiskId> = record.members.iter().map(|m| m.disk).filter(may).collect();
        let postpone = !self.healing && self.rng.percent(70);
        let Some(disk) = self.rng.pick(&out).copied() else { return };
        if postpone {
            return;
        }
        let record = self.committed.records.get_mut(&pg).expect("checked above");
        record.join(disk, record.epoch).expect("the PG has no joiner");
        self.publish_view(pg);
    }

    /// Grants a new head if the old one is gone or its peer's lease has expired (rule 11).
    fn place_head(&mut self, volume: VolumeId) {
        let now_ms = self.now_ms();
        let VolumeRecord { owner, head_epoch: epoch, granted_at_us, .. } =
            self.committed.volumes[&volume];
        if let Some((peer, boot_id)) = owner {
            let lapsed = !self.committed.is_live(peer, now_ms);
            mutant!(LeaseExpiryNotAwaited => let lapsed = lapsed || self.suspect_peer(peer));
            let restarted = self.committed.sessions.get(&peer).is_some_and(|l| *l > boot_id);
            let is_running =
                self.heads.values().any(|h| h.volume == volume && h.head_epoch == epoch);
            let lost = !is_running && self.now_us > granted_at_us + 1_500_000;
            if !lapsed && !restarted && !lost {
                return;
            }
        }
        let live: Vec<u64> =
            (0..self.plan.peers).filter(|p| self.committed.is_live(*p, now_ms)).collect();
        if let Some(peer) = self.rng.pick(&live).copied() {
            self.grant_head(volume, peer);
        }
    }

    /// An unreliable failure detector, used only by the mutant `LeaseExpiryNotAwaited`.
    fn suspect_peer(&mut self, peer: u64) -> bool {
        self.rng.permille(20) || !self.net.is_connected(peer, self.net.voters)
    }

    pub fn grant_head(&mut self, volume: VolumeId, peer: u64) {
        let now_us = self.now_us;
        if !self.committed.sessions.contains_key(&peer) {
            return;
        }
        // The owner is the process that will receive the grant, which may be newer than the
        // session.
        let boot_id = self.peers[peer as usize].boot_id;
        let Some(record) = self.committed.volumes.get_mut(&volume) else { return };
        let epoch = record.head_epoch.next();
        mutant!(SameHeadEpoch => let epoch = record.head_epoch.max(HeadEpoch::ZERO.next()));
        record.head_epoch = epoch;
        record.owner = Some((peer, boot_id));
        record.granted_at_us = now_us;
        let head_epoch = record.head_epoch;
        let used = record.used;
        self.counts.takeovers += 1;
        // The views are read after the commit (rule 12).
        let views = self.committed.views();
        self.send_to_peer(peer, ToPeer::Granted { volume, head_epoch, views, used });
    }
}
