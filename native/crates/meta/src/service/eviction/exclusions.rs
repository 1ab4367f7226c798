//! Excludes running peers from replication because of their links (`docs/internals/paths.md`): one side
//! of a partition that no relay bridges, a zone that is silent, or a peer whose every path is bad.
//!
//! The exclusions are in the cluster state, so a new leader upholds them. An excluded peer is evicted
//! from the PGs that can spare it, and its reports about the others prove nothing. It is readmitted
//! when its links have been good for a while. Every eviction is safe (rule 18), so only liveness
//! depends on this module.

use std::collections::{BTreeMap, BTreeSet};

use shoal_engine::insync::PgRecord;
use shoal_state::hex::ProposalId;
use shoal_state::{Command, Exclusion, ExclusionCause, RemovalReason, Target};
use shoal_types::{DiskId, MapEpoch, PeerId, mutant};

use super::link_map::LinkMap;
use super::reports::FailureReports;
use super::sides::{Severed, choose_losers, may_exclude};
use super::store_checks::{Loss, StoreChecks};
use super::zones::{is_in_lost_zone, is_zone_link_at_fault, sever_zones};
use crate::ranking::{Merit, needed_by_policy};
use crate::service::leader::Leader;
use crate::service::link_report::REPEAT_MS;
use crate::service::{LinkReport, ServiceMessage};

/// How long the links of an excluded peer must be good before it is readmitted.
const READMIT_AFTER_MS: u64 = 10_000;
/// How long an impaired link must stay down to count as having failed again. A link that is still
/// down in the next report has lost more than a packet.
const RELAPSE_MS: u64 = REPEAT_MS * 5 / 6;
/// The interval between two searches for replicas to evict, unless the map changes.
const EVICT_INTERVAL_MS: u64 = 2_000;
/// The longest time for which evictions wait for the leader to choose the side again.
const REVISION_WAIT_MS: u64 = 10_000;

/// The leader's state for excluding peers with faulty network links from replication, and for
/// readmitting them. It lasts for one term.
#[derive(Debug, Default)]
pub struct Exclusions {
    links: LinkMap,
    /// The peers that seem to have a faulty network port, because their links to several others are
    /// impaired. Each has the peers at the other ends of those links.
    bad_ports: BTreeMap<PeerId, BTreeSet<PeerId>>,
    /// When the links of each excluded peer were last faulty, or were first checked.
    faulty_ms: BTreeMap<PeerId, u64>,
    /// The change of the exclusions that has not been applied yet.
    proposal: Option<ProposalId>,
    ask_at_ms: u64,
    /// When the eviction that waits for probes began.
    evicting_since_ms: Option<u64>,
    /// The time and the map of the last search for replicas to evict.
    searched: Option<(u64, MapEpoch)>,
    /// When evictions began to wait for a new choice of the side.
    waiting_since_ms: Option<u64>,
}

impl Exclusions {
    pub fn record_links(&mut self, from: PeerId, report: LinkReport, now_ms: u64) {
        self.links.record(from, report, now_ms);
    }

    /// Records that proposal `id` was applied or dropped.
    pub fn on_finished(&mut self, id: ProposalId) {
        if self.proposal.take_if(|own| *own == id).is_some() {
            self.searched = None;
        }
    }

    /// Returns whether the network explains why `reporter` gets no replies from a disk of `owner`, so
    /// that its report is no evidence against the disk.
    pub fn explains(&self, leader: &Leader<'_>, reporter: PeerId, owner: PeerId) -> bool {
        mutant!(ReportsAcrossSplitCount => return false);
        let is_suspect = |peer| is_excluded(leader, peer) || self.bad_ports.contains_key(&peer);
        let is_in_contact = !leader.is_expired(owner)
            && (owner == leader.config.peer
                || !leader.sessions.is_overdue(owner, leader.now.boot_ms));
        is_in_contact
            && (self.links.is_down(reporter, owner) || (is_suspect(reporter) && !is_suspect(owner)))
    }

    /// Returns whether the heads of `reporter` will wait for a disk of `owner` until a network link
    /// is repaired. That is certain once the leader has excluded the reporter's side of a
    /// partition, and is otherwise assumed if the reports have persisted.
    pub fn is_cut_off(
        &self,
        leader: &Leader<'_>,
        reporter: PeerId,
        owner: PeerId,
        is_lasting: bool,
    ) -> bool {
        self.links.is_settled(reporter, owner) && (is_lasting || is_excluded(leader, reporter))
    }

    /// Excludes or readmits peers according to the state of their links. If no exclusion changes,
    /// it evicts the replicas of the excluded peers.
    pub fn tick(
        &mut self,
        leader: &mut Leader<'_>,
        reports: &FailureReports,
        checks: &mut StoreChecks,
    ) {
        self.links.expire(leader.now.boot_ms);
        let current = &leader.state.faults().exclusions;
        self.faulty_ms.retain(|peer, _| is_excluded(leader, *peer));
        if self.links.is_empty() && current.is_empty() {
            return self.bad_ports.clear();
        }
        let peers = leader.trusted_peers();
        let present: BTreeSet<PeerId> = peers.filter(|peer| !leader.is_expired(*peer)).collect();
        self.bad_ports = self.links.bad_ports(&present);
        self.bad_ports
            .retain(|peer, others| !is_zone_link_at_fault(leader.state, &present, *peer, others));
        // Two peers cannot tell whose port is bad, but the tie-break has chosen one of them.
        if leads_alone(leader) {
            let own = leader.config.peer;
            for peer in self.links.impaired_from(own) {
                self.bad_ports.entry(peer).or_default().insert(own);
            }
        }
        self.ask_for_reports(leader, &present);
        if self.proposal.is_some() {
            return;
        }
        let kept = present.iter().copied().filter(|peer| !is_excluded(leader, *peer)).collect();
        let mut exclusions = current.clone();
        exclusions.retain(|one| !self.may_readmit(one.peer, &kept, leader.now.boot_ms));
        if exclusions.len() == current.len() {
            exclusions.extend(self.find_new(leader, &kept, reports));
        }
        if exclusions.len() == current.len() {
            if current.is_empty() || !self.is_search_due(leader) {
                return;
            }
            match self.revise(leader, &present, reports) {
                Some(revised) => exclusions = revised,
                None => return self.evict(leader, &present, checks),
            }
        }
        self.waiting_since_ms = None;
        self.proposal = Some(leader.outbox.propose(Command::SetExclusions { exclusions }));
    }

    fn is_search_due(&self, leader: &Leader<'_>) -> bool {
        self.searched.is_none_or(|(at_ms, epoch)| {
            epoch != leader.state.map_epoch() || leader.now.boot_ms >= at_ms + EVICT_INTERVAL_MS
        })
    }

    /// Reconsiders which side of a network partition to keep, and returns a whole new list of
    /// exclusions if another side has more current data. The side that was kept can lose its
    /// replicas before those of the other are evicted, and both would then block.
    fn revise(
        &self,
        leader: &Leader<'_>,
        present: &BTreeSet<PeerId>,
        reports: &FailureReports,
    ) -> Option<Vec<Exclusion>> {
        mutant!(ChoiceNeverRevised => return None);
        let kept_by = |exclusions: &[Exclusion]| -> BTreeSet<PeerId> {
            present - &exclusions.iter().map(|one| one.peer).collect()
        };
        let current = &leader.state.faults().exclusions;
        let mut revised = current.clone();
        revised
            .retain(|one| one.cause != ExclusionCause::Partition || !present.contains(&one.peer));
        revised.extend(self.choose_side(leader, &kept_by(&revised), reports)?);
        let before = kept_by(current);
        let after = kept_by(&revised);
        // The choice overlooks the links of a peer whose own reports have a gap.
        let is_severed =
            |peer: &PeerId| after.iter().any(|other| self.links.is_down(*peer, *other));
        let readmits_severed = after.difference(&before).any(is_severed);
        mutant!(RevisionReadmitsSevered => let readmits_severed = false);
        if readmits_severed {
            return None;
        }
        let data = |kept: BTreeSet<_>| Merit::of(leader.state, |peer| kept.contains(&peer)).data;
        (data(after) > data(before)).then_some(revised)
    }

    /// Asks each peer that others cannot reach to send the leader a report of its links. An answer
    /// shows that the peer is running, and only a link has failed.
    fn ask_for_reports(&mut self, leader: &mut Leader<'_>, present: &BTreeSet<PeerId>) {
        if leader.now.boot_ms < self.ask_at_ms {
            return;
        }
        self.ask_at_ms = leader.now.boot_ms + REPEAT_MS;
        let mut asked: BTreeSet<PeerId> = self.links.down().map(|(_, to)| to).collect();
        // A bad port needs a second observer, whose link may be idle.
        if self.links.relapses().any(|(_, to, _)| !self.bad_ports.contains_key(&to)) {
            asked.extend(&leader.state.voters().voters);
        }
        let own = leader.config.peer;
        for peer in asked.intersection(present).filter(|peer| **peer != own) {
            leader.send(*peer, ServiceMessage::LinksWanted {});
        }
    }

    fn may_readmit(&mut self, peer: PeerId, kept: &BTreeSet<PeerId>, now_ms: u64) -> bool {
        let is_faulty = self.bad_ports.contains_key(&peer)
            || kept.iter().any(|other| self.links.is_down(peer, *other));
        mutant!(ExclusionEndsByTimer => let is_faulty = false);
        let faulty_ms = self.faulty_ms.entry(peer).or_insert(now_ms);
        if is_faulty {
            *faulty_ms = now_ms;
        }
        now_ms >= *faulty_ms + READMIT_AFTER_MS
    }

    /// Returns the further peers to exclude. A link that fails once and stalls no head costs no replica.
    fn find_new(
        &self,
        leader: &Leader<'_>,
        kept: &BTreeSet<PeerId>,
        reports: &FailureReports,
    ) -> Vec<Exclusion> {
        let stalls = stalls_among(leader, kept, reports);
        // The tie-break that has just begun this term was a stall too, unless the peer had shut down.
        let has_failed = |peer: &PeerId| {
            let has_left = leader.state.maintenance().left.contains_key(peer);
            leads_alone(leader) && leader.is_settling() && !has_left
        };
        let relapses = self.links.relapses().filter(|(from, to, down_ms)| {
            kept.contains(from) && kept.contains(to) && *down_ms >= RELAPSE_MS
        });
        let mut suspects = (stalls.iter().map(|(_, owner)| *owner))
            .chain(relapses.map(|(_, to, _)| to))
            .chain(kept.iter().copied().filter(has_failed));
        let with_bad_port = suspects.find_map(|peer| self.bad_ports.get_key_value(&peer));
        if let Some((&peer, others)) = with_bad_port
            && may_exclude(leader.state, kept, &[peer].into())
        {
            return vec![Exclusion {
                peer,
                cause: ExclusionCause::BadPort,
                others: others.clone(),
            }];
        }
        let silent = self.in_silent_zones(leader, kept);
        if stalls.iter().any(|(_, owner)| silent.contains(owner))
            && may_exclude(leader.state, kept, &silent)
            && self.reaches_majority(leader)
        {
            let exclude = |peer: &PeerId| {
                let others = kept.iter().copied().filter(|other| self.links.is_down(*peer, *other));
                Exclusion {
                    peer: *peer,
                    cause: ExclusionCause::Partition,
                    others: others.collect(),
                }
            };
            return silent.iter().map(exclude).collect();
        }
        self.choose_side(leader, kept, reports).unwrap_or_default()
    }

    /// Chooses which of the `kept` peers to exclude, if a head is waiting for a link between them
    /// that stays down. Returns `None` if no choice is made now.
    fn choose_side(
        &self,
        leader: &Leader<'_>,
        kept: &BTreeSet<PeerId>,
        reports: &FailureReports,
    ) -> Option<Vec<Exclusion>> {
        let is_lasting = |&(reporter, owner): &(PeerId, PeerId)| {
            self.links.is_settled(reporter, owner) && !self.links.may_be_returning(reporter, owner)
        };
        if !stalls_among(leader, kept, reports).iter().any(is_lasting) {
            return None;
        }
        let mut severed = Severed::new();
        for (a, b) in self.links.down() {
            if kept.contains(&a) && kept.contains(&b) && self.links.severed_for_ms(a, b).is_some() {
                severed.entry(a).or_default().insert(b);
                severed.entry(b).or_default().insert(a);
            }
        }
        if leader.state.peers().get(&leader.config.peer).is_some_and(|own| own.witness) {
            sever_zones(leader.state, kept, &mut severed);
        }
        let is_usable = |peer| kept.contains(&peer);
        let losers = choose_losers(leader.state, leader.config.peer, &severed, is_usable)?;
        let exclude = |peer: &PeerId| {
            let others = severed[peer].difference(&losers).copied().collect();
            Exclusion { peer: *peer, cause: ExclusionCause::Partition, others }
        };
        Some(losers.iter().map(exclude).collect())
    }

    /// Returns the silent peers of the zones whose voters are all silent. Probes and leases would prove
    /// their failure too, but only seconds later if the zone had the previous leader.
    fn in_silent_zones(&self, leader: &Leader<'_>, kept: &BTreeSet<PeerId>) -> BTreeSet<PeerId> {
        mutant!(SilentZoneAwaited => return BTreeSet::new());
        let is_silent = |peer| peer != leader.config.peer && self.links.is_silent(peer);
        let is_lost = |peer| !kept.contains(&peer) || is_silent(peer);
        let silent = kept.iter().copied().filter(|peer| is_silent(*peer));
        silent.filter(|peer| is_in_lost_zone(leader.state, *peer, is_lost)).collect()
    }

    /// Returns whether the leader can still commit. If not, its own zone is the one that is cut off, and a
    /// successor would commit its proposal after the repair.
    fn reaches_majority(&self, leader: &Leader<'_>) -> bool {
        mutant!(ZoneExcludedWithoutMajority => return true);
        let voters = &leader.state.voters().voters;
        let reached = voters.iter().filter(|peer| !self.links.is_down(leader.config.peer, **peer));
        reached.count() * 2 > voters.len()
    }

    /// Evicts the excluded peers from the PGs in which the others have enough replicas for a write.
    fn evict(
        &mut self,
        leader: &mut Leader<'_>,
        present: &BTreeSet<PeerId>,
        checks: &mut StoreChecks,
    ) {
        let state = leader.state;
        let now_ms = leader.now.boot_ms;
        let since_ms = *self.evicting_since_ms.get_or_insert(now_ms);
        let owner_of = |disk: DiskId| state.disks()[&disk].peer;
        let leaves = |disk| state.faults().exclusion_of(owner_of(disk)).is_some();
        let needed = needed_by_policy(state);
        let mut commands = Vec::new();
        let mut is_partial = false;
        for &Exclusion { peer, cause, .. } in &state.faults().exclusions {
            let takes_part = |record: &&PgRecord| {
                let joiner = record.joining.map(|joining| joining.disk);
                record.in_sync.iter().copied().chain(joiner).any(|disk| owner_of(disk) == peer)
            };
            let records = state.tables().values().flat_map(|table| table.records());
            let loss = |record| Loss::of(state, record, leaves, needed(record.pg.policy));
            let losses: Vec<Loss> = records.filter(takes_part).map(loss).collect();
            let expected = losses.iter().filter(|loss| loss.seems_safe()).count();
            // The search is repeated when the probes have finished.
            let Some(only) = checks.safe_pgs(leader, losses, since_ms) else { return };
            let could_continue = cause == ExclusionCause::Partition && present.contains(&peer);
            is_partial |= could_continue && only.len() < expected;
            if !only.is_empty() {
                let target = Target::Peer(peer);
                let reason = RemovalReason::Excluded;
                commands.push(Command::PgRemove { target, reason, only: Some(only) });
            }
        }
        if !commands.is_empty() && !self.awaits_revision(leader, present, is_partial) {
            commands.into_iter().for_each(|command| _ = leader.outbox.propose(command));
        }
        self.evicting_since_ms = None;
        self.searched = Some((now_ms, state.map_epoch()));
    }

    /// Returns whether evictions must wait, because the leader may soon choose the other side of a
    /// partition. An eviction before that could leave each side without some of the PGs.
    ///
    /// That is so if the excluded side now has more current data than the side that was kept. It is
    /// also so if the eviction `is_partial`: a store of the kept side has failed its probe, and may be
    /// about to be marked down.
    fn awaits_revision(
        &mut self,
        leader: &Leader<'_>,
        present: &BTreeSet<PeerId>,
        is_partial: bool,
    ) -> bool {
        mutant!(BetterSideEvictedEarly => return false);
        mutant!(SideEvictedInPart => let is_partial = false);
        let data_of = |cause: Option<ExclusionCause>| {
            let cause_of = |peer| leader.state.faults().exclusion_of(peer).map(|one| one.cause);
            Merit::of(leader.state, |peer| present.contains(&peer) && cause_of(peer) == cause).data
        };
        let is_outranked = data_of(Some(ExclusionCause::Partition)) > data_of(None);
        if !is_outranked && !is_partial {
            self.waiting_since_ms = None;
            return false;
        }
        let now_ms = leader.now.boot_ms;
        now_ms < *self.waiting_since_ms.get_or_insert(now_ms) + REVISION_WAIT_MS
    }
}

/// Returns each of `peers` whose heads wait for a disk of another, with that disk's owner.
fn stalls_among(
    leader: &Leader<'_>,
    peers: &BTreeSet<PeerId>,
    reports: &FailureReports,
) -> BTreeSet<(PeerId, PeerId)> {
    let with_owner = |(reporter, disk)| Some((reporter, leader.state.disks().get(&disk)?.peer));
    let stalls = reports.stalls().filter_map(with_owner);
    stalls.filter(|(reporter, owner)| peers.contains(reporter) && peers.contains(owner)).collect()
}

/// Returns whether the leader is the only voter of a cluster with a tie-breaker.
fn leads_alone(leader: &Leader<'_>) -> bool {
    mutant!(FlappingVoterReturns => return false);
    leader.state.tie_break().is_some() && leader.state.voters().is_only(leader.config.peer)
}

fn is_excluded(leader: &Leader<'_>, peer: PeerId) -> bool {
    leader.state.faults().exclusion_of(peer).is_some()
}
