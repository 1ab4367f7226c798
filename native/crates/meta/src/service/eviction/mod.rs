//! Evicts failed disks from in-sync sets (`docs/internals/protocol.md`, rule 18).
//!
//! The leader collects failure reports, probes the reported disks itself, and passes the evidence
//! to `shoal_engine::insync::decide_removal`. Before any replica is dropped, it verifies that the
//! remaining ones are serving.

mod cut_off;
mod guard;
mod reports;
mod session_expiry;
mod slow_disks;
mod store_checks;

use std::collections::BTreeMap;

use shoal_engine::insync::{
    Evidence, Probe, RemovalReason as EngineReason, Verdict, decide_removal, isolated_reporter,
};
use shoal_types::{DiskId, PeerId, PgEpoch, PgId, PolicyId};

use self::guard::{DeferredProposal, losses_with};
use self::reports::FailureReports;
use self::slow_disks::SlowDisks;
use self::store_checks::StoreChecks;
use crate::hex::ProposalId;
use crate::local::{Sources, alternative_sources};
use crate::log_store::LogStore;
use crate::raft::Fatal;
use crate::service::{MetaService, Now, Output, ReportKind, ServiceMessage};
use crate::state::{ClusterState, Command, Proposal, RemovalReason, Target};

/// The leader's state for deciding evictions.
#[derive(Debug, Default)]
pub struct Eviction {
    reports: FailureReports,
    store_checks: StoreChecks,
    slow_disks: SlowDisks,
    /// Proposals that wait for the results of probes.
    deferred: BTreeMap<ProposalId, DeferredProposal>,
    /// When the leader last proposed to mark each peer down.
    marked_down_ms: BTreeMap<PeerId, u64>,
    /// When the event log is next compared with the peers that are cut off.
    next_cut_off_check_ms: u64,
}

impl Eviction {
    /// Discards the reports of the previous term.
    pub fn on_role_change(&mut self) {
        self.reports = FailureReports::default();
        self.next_cut_off_check_ms = 0;
    }

    /// Closes the case that proposal `id` resolves, if any.
    pub fn on_applied(&mut self, id: ProposalId) {
        self.reports.close(id);
    }

    /// Reopens the case that proposal `id` was meant to resolve, if any.
    pub fn on_not_proposed(&mut self, id: ProposalId) {
        self.reports.reopen(id);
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
}

impl<S: LogStore> MetaService<S> {
    /// Reports to the leader that this peer's heads cannot use `disk`. Repeat the report while the
    /// condition lasts.
    pub fn report(&mut self, disk: DiskId, kind: ReportKind, now: Now) -> Result<(), Fatal> {
        self.set_time(now);
        match self.leader() {
            Some(leader) if leader == self.config.peer => self.on_report(leader, disk, kind)?,
            Some(leader) => self.send(leader, ServiceMessage::Report { disk, kind }),
            None => {}
        }
        self.settle()
    }

    /// Delivers the result of an [`Output::Probe`].
    pub fn record_probe(&mut self, disk: DiskId, probe: Probe, now: Now) -> Result<(), Fatal> {
        self.set_time(now);
        let Eviction { reports, store_checks, .. } = &mut self.eviction;
        reports.record_probe(disk, probe, now.boot_ms);
        store_checks.record(disk, probe);
        // Many stores may be probed at once, and each evaluation scans all PGs. So evaluate only
        // after the last result, or at the next tick.
        if reports.contains(disk) || !store_checks.is_waiting(now.boot_ms) {
            self.drive_evictions()?;
            self.drive_deferred()?;
        }
        self.settle()
    }

    pub(super) fn on_report(
        &mut self,
        reporter: PeerId,
        disk: DiskId,
        kind: ReportKind,
    ) -> Result<(), Fatal> {
        if kind == ReportKind::StoreSlow {
            self.on_slow_report(reporter, disk);
            return Ok(());
        }
        self.eviction.reports.add(reporter, disk, kind, self.now.boot_ms);
        self.drive_evictions()
    }

    pub(super) fn drive_evictions(&mut self) -> Result<(), Fatal> {
        let before = self.now.boot_ms.saturating_sub(self.config.report_age_ms);
        self.eviction.reports.expire(before);
        if !self.is_leader() {
            return Ok(());
        }
        let disks = self.eviction.reports.undecided();
        disks.into_iter().try_for_each(|disk| self.evaluate_disk(disk))
    }

    fn evaluate_disk(&mut self, disk: DiskId) -> Result<(), Fatal> {
        let state = self.state().expect("a leader has a state");
        let Some(owner) = state.disks().get(&disk).map(|d| d.peer) else {
            self.eviction.reports.remove(disk);
            return Ok(());
        };
        // A disk that is missing after a restore is never evicted automatically.
        if !takes_part(state, disk) || state.restored().missing.contains(&disk) {
            self.eviction.reports.remove(disk);
            return Ok(());
        }
        if self.eviction.reports.case(disk).has_report(ReportKind::StoreUnfit) {
            return self.evaluate_unfit_store(disk);
        }
        match self.verdict(disk, owner) {
            Verdict::Remove(reason) if self.is_too_early(reason) => Ok(()),
            Verdict::Remove(reason) => {
                let reason = RemovalReason::from(reason);
                let whole_peer = reason == RemovalReason::SessionLapsed;
                if reason == RemovalReason::LeaderProbe {
                    self.sessions.mark_gone(owner);
                }
                let target = if whole_peer { Target::Peer(owner) } else { Target::Disk(disk) };
                // Wait if probes are outstanding or no other replica is serving.
                let since_ms = self.eviction.reports.case(disk).since_ms();
                let Some(only) = self.evictable_pgs(target, since_ms) else { return Ok(()) };
                if whole_peer {
                    // Otherwise a resync would start immediately, and writes would wait for the
                    // dead peer again.
                    self.mark_expired_peers()?;
                }
                self.propose_eviction(disk, Command::PgRemove { target, reason, only })
            }
            Verdict::Wait => {
                self.request_probe(disk, owner);
                Ok(())
            }
            Verdict::BlameReporter(reporter) => {
                self.blame(disk, reporter);
                Ok(())
            }
            // Treat the disk like one that its owner reports as slow.
            Verdict::RemoveIfRedundant => {
                if !self.sessions.is_settling(self.now.boot_ms) {
                    let reported_ms = self.eviction.reports.case(disk).last_report_ms();
                    self.eviction.slow_disks.record(disk, reported_ms);
                }
                Ok(())
            }
        }
    }

    /// Returns the `only` argument for evicting `target`, or `None` if it cannot be evicted from
    /// any PG yet.
    ///
    /// A PG in which no other replica is serving is skipped. An eviction gains nothing there, and
    /// the remaining member may be the one that never returns.
    fn evictable_pgs(
        &mut self,
        target: Target,
        since_ms: u64,
    ) -> Option<Option<Vec<(PgId, PgEpoch)>>> {
        let losses = self.losses(|state| losses_with(state, target, |_| 1));
        let count = losses.len();
        let safe = self.safe_pgs(losses, since_ms)?;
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
    fn evaluate_unfit_store(&mut self, disk: DiskId) -> Result<(), Fatal> {
        let since_ms = self.eviction.reports.case(disk).since_ms();
        let state = self.state().expect("a leader has a state");
        let sources = alternative_sources(state, disk);
        let sources = sources
            .iter()
            .flat_map(Sources::disks)
            .filter(|one| state.is_disk_available(*one))
            .collect();
        let Some(unresponsive) = self.unresponsive_among(&sources, since_ms) else { return Ok(()) };
        if unresponsive.is_empty() {
            return self.propose_eviction(disk, Command::MarkStoreUnfit { disk });
        }
        self.mark_expired_peers()?;
        unresponsive.into_iter().try_for_each(|one| self.mark_unresponsive_disk(one))
    }

    /// Returns whether to ignore an uncertain reason because the cluster is still starting. This
    /// does not apply after a mere change of leader, because writes are then waiting for the
    /// replica that died with the old leader.
    fn is_too_early(&self, reason: EngineReason) -> bool {
        let uncertain =
            matches!(reason, EngineReason::IndependentReports | EngineReason::LeaderProbe);
        uncertain && self.sessions.is_starting(self.now.boot_ms)
    }

    /// Weighs the evidence about `disk`, and records whether a single reporter is cut off from it.
    fn verdict(&mut self, disk: DiskId, owner: PeerId) -> Verdict {
        let (now_ms, case) = (self.now.boot_ms, self.eviction.reports.case(disk));
        let report_age_ms_max = self.config.report_age_ms;
        let reports = case.to_reports(disk);
        let alive = |peer: &&PeerId| !self.sessions.is_expired(**peer, now_ms) && **peer != owner;
        let state = self.state().expect("a leader has a state");
        let evidence = Evidence {
            disk,
            owner,
            session_lapsed: self.sessions.is_expired(owner, now_ms),
            is_overdue: owner != self.config.peer && self.sessions.is_overdue(owner, now_ms),
            store_failed: case.has_report(ReportKind::StoreOut),
            reports: &reports,
            report_age_ms_max,
            reported_for_ms: case.last_report_ms().saturating_sub(case.since_ms()),
            probe: case.conclusive_probe(now_ms, report_age_ms_max),
            prober: Some(self.config.peer),
            possible_reporters: state.peers().keys().filter(alive).count(),
            serves_others: users_of(state, disk).any(|peer| !case.has_reporter(peer)),
            now_ms,
        };
        // Without a conclusive probe, the previous assessment stands.
        if evidence.probe != Probe::Unknown {
            self.eviction.reports.case_mut(disk).set_cut_off(isolated_reporter(&evidence));
        }
        decide_removal(&evidence)
    }

    fn propose_eviction(&mut self, disk: DiskId, command: Command) -> Result<(), Fatal> {
        let id = self.proposals.fresh_id();
        self.eviction.reports.case_mut(disk).set_proposal(id);
        self.propose_as_leader(self.config.peer, Proposal { id, time_ms: 0, command })
    }

    fn request_probe(&mut self, disk: DiskId, peer: PeerId) {
        let (now_ms, retry_ms) = (self.now.boot_ms, self.config.retry_ms);
        if self.eviction.reports.case_mut(disk).try_probe(now_ms, retry_ms) {
            self.outputs.push(Output::Probe { disk, peer });
        }
    }

    fn blame(&mut self, disk: DiskId, reporter: PeerId) {
        let (now_ms, retry_ms) = (self.now.boot_ms, self.config.retry_ms);
        if !self.eviction.reports.case_mut(disk).try_blame(now_ms, retry_ms) {
            return;
        }
        if reporter == self.config.peer {
            self.outputs.push(Output::Blamed { disk });
        } else {
            self.send(reporter, ServiceMessage::Blamed { disk });
        }
    }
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
