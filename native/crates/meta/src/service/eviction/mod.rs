//! Evicts failed disks from in-sync sets (`docs/internals/protocol.md`, rule 18).
//!
//! The leader collects failure reports, probes the reported disks itself, and passes the evidence
//! to `shoal_engine::insync::decide_removal`. Before any replica is dropped, it verifies that the
//! remaining ones are serving. If links have failed instead of disks, it excludes peers from
//! replication (`exclusions`).

mod cut_off;
mod departures;
mod exclusions;
mod guard;
mod link_map;
mod reports;
mod session_expiry;
mod sides;
mod slow_disks;
mod store_checks;
mod zones;

use std::collections::{BTreeMap, BTreeSet};

use shoal_engine::insync::{
    Evidence, ISOLATION_TIMEOUT_MS, Probe, RemovalReason as EngineReason, Verdict, decide_removal,
    isolated_reporter,
};
use shoal_types::{DiskId, PeerId, PgEpoch, PgId, PolicyId, mutant};

pub use self::guard::Decision;
pub use self::zones::is_in_lost_zone;
#[cfg(test)]
pub use self::zones::sever_zones;

use self::cut_off::CutOffRecorder;
use self::departures::Departures;
use self::exclusions::Exclusions;
use self::guard::{Guard, losses_of_slow, losses_with};
use self::reports::{FailureReports, Owner};
use self::session_expiry::{ExpiredPeers, mark_unresponsive_disk};
use self::slow_disks::SlowDisks;
use self::store_checks::{Loss, StoreChecks};
use crate::service::leader::Leader;
use crate::service::{LinkReport, Output, ReportKind, ServiceMessage};
use shoal_local::{Sources, alternative_sources};
use shoal_state::hex::ProposalId;
use shoal_state::{Attachment, ClusterState, Command, Proposal, RemovalReason, Target, Via};

/// How long a peer's probes may time out, or its lease be expired, before the leader treats it as
/// failed instead of merely slow.
const STALL_MS_MAX: u64 = 5_000;
/// The number of Raft ticks without an answer after which the leader counts a voter as silent. A
/// healthy voter answers two heartbeats in that time.
const VOTER_SILENCE_TICKS: u64 = 8;

/// A proposal that waits for the results of probes.
#[derive(Debug)]
struct DeferredProposal {
    from: PeerId,
    proposal: Proposal,
    since_ms: u64,
}

/// The leader's state for deciding evictions.
#[derive(Debug, Default)]
pub struct Eviction {
    reports: FailureReports,
    store_checks: StoreChecks,
    slow_disks: SlowDisks,
    /// Proposals that wait for the results of probes.
    deferred: BTreeMap<ProposalId, DeferredProposal>,
    expired_peers: ExpiredPeers,
    cut_offs: CutOffRecorder,
    exclusions: Exclusions,
}

impl Eviction {
    /// Discards the failure reports of the previous term, when this peer gains or loses the
    /// leadership.
    pub fn on_role_change(&mut self) {
        self.reports = FailureReports::default();
        self.cut_offs = CutOffRecorder::default();
        self.exclusions = Exclusions::default();
        self.store_checks.departures = Departures::default();
    }

    /// Records a proposal that the leader has appended to its log.
    pub fn on_appended(&mut self, state: &ClusterState, proposal: &Proposal) {
        self.store_checks.departures.add(state, proposal);
    }

    /// Forgets the reports about a failed disk if `id` is the proposal that has evicted it.
    pub fn on_applied(&mut self, id: ProposalId) {
        self.reports.close(id);
        self.store_checks.departures.remove(id);
        self.exclusions.on_finished(id);
    }

    /// Lets the leader decide on a reported disk again, if `id` was the proposal to evict it and
    /// was not appended to the log.
    pub fn on_not_proposed(&mut self, id: ProposalId) {
        self.reports.reopen(id);
        self.exclusions.on_finished(id);
    }

    /// Returns whether any disk is reported as failed.
    pub fn has_reports(&self) -> bool {
        !self.reports.is_empty()
    }

    #[cfg(test)]
    pub fn is_reported(&self, disk: DiskId) -> bool {
        self.reports.contains(disk)
    }

    /// Returns whether a decision is pending, which requires frequent ticks.
    pub fn is_busy(&self, is_leader: bool) -> bool {
        self.has_reports() || is_leader && !self.slow_disks.is_empty() || !self.deferred.is_empty()
    }

    /// Records that `reporter` cannot use `disk`. That it is slow is accepted only from its owner, because
    /// other peers cannot distinguish a slow disk from a slow network.
    pub fn record_report(
        &mut self,
        state: Option<&ClusterState>,
        (reporter, disk, kind): (PeerId, DiskId, ReportKind),
        now_ms: u64,
    ) {
        let owner = state.and_then(|state| state.disks().get(&disk)).map(|record| record.peer);
        if kind != ReportKind::StoreSlow {
            self.reports.add(reporter, disk, kind, now_ms);
        } else if owner == Some(reporter) {
            self.slow_disks.record(disk, now_ms);
        }
    }

    /// Records the faulty links of `reporter`.
    pub fn record_links(&mut self, reporter: PeerId, report: LinkReport, now_ms: u64) {
        self.exclusions.record_links(reporter, report, now_ms);
    }

    /// Records the result of a probe, and returns whether to evaluate now. Many stores may be probed at
    /// once, and each evaluation scans all PGs, so it waits for the last result or the next tick.
    pub fn record_probe(&mut self, disk: DiskId, probe: Probe, now_ms: u64) -> bool {
        self.reports.record_probe(disk, probe, now_ms);
        self.store_checks.record(disk, probe);
        self.reports.contains(disk) || !self.store_checks.is_waiting(now_ms)
    }

    /// Records that the store on `disk` is still verifying its replicas. The result of its probe follows.
    pub fn record_unverified(&mut self, disk: DiskId) {
        self.store_checks.record_unverified(disk);
    }

    /// Drops the reports from before `before_ms`.
    pub fn expire_reports(&mut self, before_ms: u64) {
        self.reports.expire(before_ms);
    }

    /// Decides on every reported disk for which no eviction is in flight.
    pub fn evaluate_reports(&mut self, leader: &mut Leader<'_>) {
        for disk in self.reports.undecided() {
            self.evaluate_disk(leader, disk);
        }
    }

    /// Evicts the slow disks and the excluded peers, and records which peers are cut off from a disk.
    pub fn tick(&mut self, leader: &mut Leader<'_>) {
        self.exclusions.tick(leader, &self.reports, &mut self.store_checks);
        self.slow_disks.evict(leader, &mut self.store_checks);
        self.cut_offs.record(leader, &self.reports);
    }

    /// Checks that a proposal of `from` removes no replica on which a PG depends, and narrows it if
    /// necessary. A peer that is not the leader passes no `leader`, and lets every proposal
    /// proceed, to be redirected.
    pub fn guard(
        &mut self,
        leader: Option<&mut Leader<'_>>,
        from: PeerId,
        proposal: &mut Proposal,
    ) -> Decision {
        let deferred = self.deferred.remove(&proposal.id);
        let Some(leader) = leader else { return Decision::Proceed };
        let since_ms = deferred.map_or(leader.now.boot_ms, |held| held.since_ms);
        let mut guard = Guard { leader, checks: &mut self.store_checks, since_ms };
        let decision = guard.examine(from, &mut proposal.command);
        match decision {
            Decision::Proceed => self.fence_expired_attachment(leader, &mut proposal.command),
            Decision::Defer => {
                let deferred = DeferredProposal { from, proposal: proposal.clone(), since_ms };
                self.deferred.insert(proposal.id, deferred);
            }
            Decision::Reply(_) => {}
        }
        decision
    }

    /// Returns the proposals that wait for probes, each with its proposer.
    pub fn deferred(&self) -> Vec<(PeerId, Proposal)> {
        self.deferred.values().map(|held| (held.from, held.proposal.clone())).collect()
    }

    /// Turns an `Attach` into a takeover if the current holder's lease has expired, or the holder is cut
    /// off from a disk that the volume needs. The state machine still compares the generation.
    fn fence_expired_attachment(&self, leader: &Leader<'_>, command: &mut Command) {
        if let Command::Batch { commands, .. } = command {
            return commands
                .attachments_mut()
                .for_each(|one| self.fence_expired_attachment(leader, one));
        }
        let Command::Attach { volume, peer, takeover: takeover @ None, .. } = command else {
            return;
        };
        let Some(volume) = leader.state.volumes().get(volume) else { return };
        let is_needed = |disk| policies_on(leader.state, disk).any(|one| one == volume.policy);
        let is_lost = |&Attachment { peer: holder, via, .. }: &Attachment| {
            // A block device outlives its data process, and its users wait for the restart.
            leader.is_expired(holder)
                || (via == Via::Export && leader.may_depose(holder))
                || self.reports.cut_off().any(|(from, disk)| from == holder && is_needed(disk))
        };
        *takeover = volume.rival_of(*peer).filter(is_lost).map(|a| a.generation);
    }

    fn evaluate_disk(&mut self, leader: &mut Leader<'_>, disk: DiskId) {
        let state = leader.state;
        // A disk that is missing after a restore is never evicted automatically.
        if !takes_part(state, disk) || state.restored().missing.contains(&disk) {
            return self.reports.remove(disk);
        }
        if self.reports.case(disk).has_report(ReportKind::StoreUnfit) {
            return self.evaluate_unfit_store(leader, disk);
        }
        let owner = state.disks()[&disk].peer;
        match self.verdict(leader, disk, owner) {
            Verdict::Remove(reason) if is_too_early(leader, reason) => {}
            Verdict::Remove(EngineReason::LeaderProbe) if is_isolated(leader) => {
                self.reports.remove(disk);
            }
            Verdict::Remove(reason) => self.evict(leader, (disk, owner), reason.into()),
            Verdict::Wait => self.probe(leader, disk, owner),
            Verdict::BlameReporter(reporter) => self.blame(leader, disk, reporter),
            // Treat the disk like one that its owner reports as slow.
            Verdict::RemoveIfRedundant => {
                if !leader.is_settling() {
                    self.slow_disks.record(disk, self.reports.case(disk).last_report_ms());
                }
            }
        }
    }

    fn probe(&mut self, leader: &mut Leader<'_>, disk: DiskId, owner: PeerId) {
        if self.reports.case_mut(disk).try_probe(leader.now.boot_ms, leader.config.retry_ms) {
            leader.outbox.push(Output::Probe { disk, peer: owner });
        }
    }

    fn evict(
        &mut self,
        leader: &mut Leader<'_>,
        (disk, owner): (DiskId, PeerId),
        reason: RemovalReason,
    ) {
        let whole_peer = reason == RemovalReason::SessionLapsed;
        let target = if whole_peer { Target::Peer(owner) } else { Target::Disk(disk) };
        let case = self.reports.case(disk);
        // Once a side is chosen, a machine that may only be slow stays in the PGs whose writes need it.
        let may_be_slow = reason != RemovalReason::StoreOut
            && !leader.state.faults().exclusions.is_empty()
            && !case.is_refused_or_failing_for(STALL_MS_MAX)
            && !leader.sessions.is_expired(owner, leader.now.boot_ms.saturating_sub(STALL_MS_MAX));
        mutant!(NeededReplicaEvictedEarly => let may_be_slow = false);
        let losses = if may_be_slow {
            losses_of_slow(leader.state, target)
        } else {
            losses_with(leader.state, target, |_| 1)
        };
        let evictable = self.evictable_pgs(leader, losses, case.since_ms());
        if may_be_slow && evictable.is_none() {
            return self.probe(leader, disk, owner);
        }
        if reason == RemovalReason::LeaderProbe {
            leader.sessions.mark_gone(owner);
        }
        // Wait if probes are outstanding or no other replica is serving.
        let Some(only) = evictable else { return };
        if whole_peer {
            // Otherwise a resync would start immediately, and writes would wait for the dead peer again.
            self.expired_peers.mark_down(leader);
        }
        let id = leader.outbox.propose(Command::PgRemove { target, reason, only });
        self.reports.case_mut(disk).set_proposal(id);
    }

    /// Chooses the PGs from which a disk can be evicted safely. Returns the `only` argument of the
    /// eviction, which limits it to those PGs, or `None` if no PG can spare the disk yet.
    ///
    /// A PG in which no other replica is serving is skipped. An eviction gains nothing there, and
    /// the remaining member may be the one that never returns.
    fn evictable_pgs(
        &mut self,
        leader: &mut Leader<'_>,
        losses: Vec<Loss>,
        since_ms: u64,
    ) -> Option<Option<Vec<(PgId, PgEpoch)>>> {
        let count = losses.len();
        let safe = self.store_checks.safe_pgs(leader, losses, since_ms)?;
        match safe.len() {
            0 => None,
            all if all == count => Some(None),
            _ => Some(Some(safe)),
        }
    }

    /// Handles a store that lost writes, which invalidates its replicas in all PGs.
    /// `MarkStoreUnfit` evicts it wherever the state shows another available replica, so the state
    /// must be accurate first: each such store must have answered a probe since the first report,
    /// or be marked down.
    fn evaluate_unfit_store(&mut self, leader: &mut Leader<'_>, disk: DiskId) {
        let state = leader.state;
        let since_ms = self.reports.case(disk).since_ms();
        let sources = alternative_sources(state, disk);
        let sources = sources.iter().flat_map(Sources::disks);
        let sources = sources.filter(|one| state.is_disk_available(*one)).collect();
        match self.store_checks.unresponsive_among(leader, &sources, since_ms) {
            // Probes are outstanding.
            None => {}
            Some(unresponsive) if unresponsive.is_empty() => {
                let id = leader.outbox.propose(Command::MarkStoreUnfit { disk });
                self.reports.case_mut(disk).set_proposal(id);
            }
            Some(unresponsive) => {
                self.expired_peers.mark_down(leader);
                unresponsive.into_iter().for_each(|one| mark_unresponsive_disk(leader, one));
            }
        }
    }

    /// Weighs the evidence about `disk`, and records which reporters are cut off from it.
    fn verdict(&mut self, leader: &Leader<'_>, disk: DiskId, owner: PeerId) -> Verdict {
        let state = leader.state;
        let now_ms = leader.now.boot_ms;
        let case = self.reports.case(disk);
        let report_age_ms_max = leader.config.report_age_ms;
        let reports = case.to_reports(disk);
        let alive = |peer: &PeerId| !leader.is_expired(*peer) && *peer != owner;
        let is_overdue = owner != leader.config.peer && leader.sessions.is_overdue(owner, now_ms);
        let is_gone = is_overdue && leader.sessions.is_gone(owner);
        mutant!(GonePeerProvedPerDisk => let is_gone = false);
        let known = Owner { is_dead: leader.may_depose(owner), is_gone };
        let evidence = Evidence {
            disk,
            owner,
            session_lapsed: leader.is_expired(owner),
            is_overdue,
            store_failed: case.has_report(ReportKind::StoreOut),
            reports: &reports,
            report_age_ms_max,
            reported_for_ms: case.last_report_ms().saturating_sub(case.since_ms()),
            probe: case.conclusive_probe(now_ms, report_age_ms_max, known),
            prober: Some(leader.config.peer),
            possible_reporters: leader.trusted_peers().filter(alive).count(),
            serves_others: users_of(state, disk).any(|peer| !case.has_reporter(peer)),
            now_ms,
        };
        let mut cut_off: BTreeSet<PeerId> = isolated_reporter(&evidence).into_iter().collect();
        let mut counted = reports.clone();
        if matches!(evidence.probe, Probe::Unknown | Probe::Reached) {
            let is_lasting = evidence.reported_for_ms >= ISOLATION_TIMEOUT_MS;
            let exclusions = &self.exclusions;
            counted.retain(|report| !exclusions.explains(leader, report.reporter, owner));
            let reporters = reports.iter().map(|report| report.reporter);
            cut_off.extend(
                reporters.filter(|peer| exclusions.is_cut_off(leader, *peer, owner, is_lasting)),
            );
        }
        // Without a conclusive probe, the previous assessment stands.
        if evidence.probe != Probe::Unknown {
            self.reports.case_mut(disk).set_cut_off(cut_off);
        }
        decide_removal(&Evidence { reports: &counted, ..evidence })
    }

    fn blame(&mut self, leader: &mut Leader<'_>, disk: DiskId, reporter: PeerId) {
        if !self.reports.case_mut(disk).try_blame(leader.now.boot_ms, leader.config.retry_ms) {
            return;
        }
        if reporter == leader.config.peer {
            leader.outbox.push(Output::Blamed { disk });
        } else {
            leader.send(reporter, ServiceMessage::Blamed { disk });
        }
    }
}

/// Returns whether to ignore weak evidence for an eviction, because the cluster is still starting
/// and stores may not be open yet. This does not apply after a mere change of leader, because
/// writes are then waiting for the replica that died with the old leader.
fn is_too_early(leader: &Leader<'_>, reason: EngineReason) -> bool {
    let uncertain = matches!(reason, EngineReason::IndependentReports | EngineReason::LeaderProbe);
    uncertain && leader.sessions.is_starting(leader.now.boot_ms)
}

/// Returns whether the leader has lost contact with its quorum, so that its failed probes prove nothing.
/// An eviction would wait in its log, and commit if it were elected again (rule 18).
fn is_isolated(leader: &Leader<'_>) -> bool {
    mutant!(IsolatedLeaderEvicts => return false);
    let since_ms =
        leader.now.boot_ms.saturating_sub(VOTER_SILENCE_TICKS * leader.config.raft_tick_ms);
    let is_in_contact = |voter: &&PeerId| {
        **voter == leader.config.peer || leader.sessions.last_contact_ms(**voter) >= since_ms
    };
    let voters = &leader.state.voters().voters;
    voters.iter().filter(is_in_contact).count() * 2 <= voters.len()
}

/// Returns whether the disk is in sync or joining in any PG. Otherwise no write waits for it.
fn takes_part(state: &ClusterState, disk: DiskId) -> bool {
    policies_on(state, disk).next().is_some()
}

fn policies_on(state: &ClusterState, disk: DiskId) -> impl Iterator<Item = PolicyId> {
    state.tables().iter().filter_map(move |(policy, table)| {
        let mut records = table.records();
        let counts =
            records.any(|r| r.is_in_sync(disk) || r.joining.is_some_and(|j| j.disk == disk));
        counts.then_some(*policy)
    })
}

/// Iterates over the peers that have attached a volume whose policy uses `disk`.
fn users_of(state: &ClusterState, disk: DiskId) -> impl Iterator<Item = PeerId> {
    policies_on(state, disk).flat_map(|policy| {
        let volumes = state.volumes().values().filter(move |volume| volume.policy == policy);
        // Of a shared volume's peers, only the one with the head talks to the disks.
        volumes.filter_map(|volume| {
            if volume.shared {
                volume.head.owner.map(|owner| owner.peer)
            } else {
                volume.attachments.first().map(|attachment| attachment.peer)
            }
        })
    })
}
