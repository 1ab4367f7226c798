//! Guards the proposals of other peers that would remove replicas from PGs (rule 18). The leader
//! defers such a proposal until it has probed the remaining replicas, and narrows it to the PGs in
//! which enough of them responded.

use std::collections::BTreeSet;

use shoal_local::is_owned_elsewhere;
use shoal_state::{
    Applied, ClusterState, Command, Fault, Kind, MemberState, Outcome, PgMembers, PgOutcome,
    PgRefused, PgResult, Rejection, RemovalReason, Target, Via,
};
use shoal_types::{DiskId, PeerId, PgEpoch, PgId, PolicyId, mutant};

use super::store_checks::{Loss, StoreChecks};
use crate::ranking::needed_by_policy;
use crate::service::leader::{Leader, is_one_of_several_replicas};

/// How long the leader waits for reports of failures. Within this time a live peer reports its
/// failed disks, and a dead peer's session expires.
const REPORT_GRACE_MS: u64 = 5_000;

/// What the leader does with a proposal that could remove needed replicas, after it has checked the
/// remaining ones.
pub enum Decision {
    /// Propose the eviction, which may have been narrowed to fewer PGs.
    Proceed,
    /// Wait for the results of probes, or for an eviction.
    Defer,
    /// The checks have left nothing of the command to propose, so the leader replies with this
    /// outcome.
    Reply(Outcome),
}

/// Checks that one proposed command does not evict or drop replicas on which a PG still depends,
/// and narrows the command if it would.
pub struct Guard<'a, 'b> {
    pub leader: &'a mut Leader<'b>,
    pub checks: &'a mut StoreChecks,
    /// When the leader first received the command. Only later probes count.
    pub since_ms: u64,
}

impl Guard<'_, '_> {
    pub fn examine(&mut self, from: PeerId, command: &mut Command) -> Decision {
        match command {
            Command::Batch { commands, .. } => {
                let mut decisions = commands.attachments_mut().map(|one| self.examine(from, one));
                decisions.find(|one| !matches!(one, Decision::Proceed)).unwrap_or(Decision::Proceed)
            }
            Command::LeavePeer { peer, is_idle: false, .. } => self.guard_leaving(*peer),
            Command::AdoptDisk { disk, peer, .. } => self.guard_adoption(*disk, *peer),
            // The former owner of an adopted disk knows only a copy of its store, or none (rule 48).
            Command::AnnounceStore { disk, .. } | Command::MarkStoreUnfit { disk }
                if is_owned_elsewhere(self.leader.state, *disk, from) =>
            {
                mutant!(FormerOwnerTrusted => return Decision::Proceed);
                self.refuse_as_owned(*disk)
            }
            Command::PgRemove { target, reason, only } => {
                self.guard_removal(*target, *reason, only)
            }
            Command::PgPromote { pg, disk, expected } => {
                self.prepare_promotion(*pg, *disk, expected);
                Decision::Proceed
            }
            Command::SetPgTable { policy, changes, .. } => {
                self.guard_table(*policy, &mut changes.0)
            }
            Command::Attach { peer, .. } | Command::CreateExport { peer, .. }
                if self.is_marked_out(*peer) =>
            {
                Decision::Reply(Err(Rejection::Invalid { what: Kind::Peer, fault: Fault::State }))
            }
            Command::Attach { volume, peer, takeover: None, .. } => {
                let rival =
                    self.leader.state.volumes().get(volume).and_then(|one| one.rival_of(*peer));
                let must_wait = rival.is_some_and(|held| {
                    held.via == Via::Export && self.leader.awaits_read_lease(held.peer)
                });
                if must_wait { Decision::Defer } else { Decision::Proceed }
            }
            _ => Decision::Proceed,
        }
    }

    /// Decides on the departure of a peer that is shutting down. First evicts the peer's disks from
    /// the PGs that have enough other replicas. In the remaining PGs, writes must wait for the peer
    /// anyway, and a cluster that shuts down entirely keeps `min_in_sync` members in sync.
    fn guard_leaving(&mut self, peer: PeerId) -> Decision {
        let target = Target::Peer(peer);
        let state = self.leader.state;
        let losses = losses_with(state, target, needed_by_policy(state));
        let Some(only) = self.checks.safe_pgs(self.leader, losses, self.since_ms) else {
            return Decision::Defer;
        };
        if !only.is_empty() {
            let reason = RemovalReason::Leaves;
            let only = Some(only);
            self.leader.outbox.propose(Command::PgRemove { target, reason, only });
        }
        Decision::Proceed
    }

    /// Decides on the move of a disk to another peer. It first evicts the disk from the PGs that
    /// others serve. Its former owner may still run a copy of the store, to which heads with an old
    /// map write (rule 48).
    ///
    /// The log may hold entries that the leader has not applied yet. One that marks the disk down would
    /// let an unguarded adoption succeed, and one that changes a PG would make the eviction stale.
    fn guard_adoption(&mut self, disk: DiskId, peer: PeerId) -> Decision {
        mutant!(AdoptedDiskKept => return Decision::Proceed);
        let target = Target::Disk(disk);
        let state = self.leader.state;
        // The state machine then refuses the command, or has applied it before.
        if !is_owned_elsewhere(state, disk, peer) {
            return Decision::Proceed;
        }
        if let Err(rejection) = state.check_inventory_closed() {
            return Decision::Reply(Err(rejection));
        }
        if state.is_disk_available(disk) {
            return self.refuse_as_owned(disk);
        }
        let losses = losses_with(state, target, |_| 1);
        let Some(only) = self.checks.safe_pgs(self.leader, losses, self.since_ms) else {
            return Decision::Defer;
        };
        let mut records = only.iter().filter_map(|(pg, _)| state.pg(*pg));
        let must_wait = records.any(|one| one.is_in_sync(disk) && one.has_valid_data(disk));
        if !only.is_empty() {
            let reason = RemovalReason::Unverified;
            let only = Some(only);
            self.leader.outbox.propose(Command::PgRemove { target, reason, only });
        }
        if must_wait { Decision::Defer } else { Decision::Proceed }
    }

    /// Evicts an in-sync replica from which the operator continues a PG without its other in-sync members
    /// (rule 57), and adjusts the `expected` epoch of the promotion. The replica may be outdated, so it is
    /// promoted like a stale one, and the others are rebuilt if they return.
    fn prepare_promotion(&mut self, pg: PgId, disk: DiskId, expected: &mut PgEpoch) {
        // The state machine refuses the promotion in an unknown PG.
        let Some(record) = self.leader.state.pg(pg) else { return };
        if record.epoch == *expected && is_one_of_several_replicas(record, disk) {
            let target = Target::Disk(disk);
            let only = Some(vec![(pg, *expected)]);
            let reason = RemovalReason::Ordered;
            self.leader.outbox.propose(Command::PgRemove { target, reason, only });
            *expected = expected.next();
        }
    }

    fn refuse_as_owned(&self, disk: DiskId) -> Decision {
        let what = Kind::Disk;
        let by = Kind::Peer;
        let by_id = self.leader.state.disks()[&disk].peer.0;
        Decision::Reply(Err(Rejection::InUse { what, id: disk.0, by, by_id }))
    }

    fn guard_removal(
        &mut self,
        target: Target,
        reason: RemovalReason,
        only: &mut Option<Vec<(PgId, PgEpoch)>>,
    ) -> Decision {
        let mut losses = losses_with(self.leader.state, target, |_| 1);
        let all = || losses.iter().map(|loss| (loss.pg, loss.epoch)).collect();
        let mut rows: Vec<(PgId, PgEpoch)> = only.clone().unwrap_or_else(all);
        let asked: BTreeSet<PgId> = rows.iter().map(|(pg, _)| *pg).collect();
        losses.retain(|loss| asked.contains(&loss.pg));
        if reason == RemovalReason::Unverified {
            losses.iter_mut().for_each(|loss| loss.after_comparison(self.leader.state));
        }
        let Some(mut lost) = self.unsafe_pgs(losses) else { return Decision::Defer };
        // A disk that the operator marked out may leave even if the remaining store is closed,
        // because that store may be waiting for this very eviction. But the closed store may also
        // have just failed, which would leave this the only replica, so its peer first gets time to
        // report that.
        let mut closed = pgs_with_closed_store(self.leader.state, target, &lost);
        // A store that is open but unverified waits for the operator's consent instead (rule 57).
        closed.retain(|pg| {
            let mut in_sync = self.leader.state.pg(*pg).into_iter().flat_map(|one| &one.in_sync);
            !in_sync.any(|disk| Target::Disk(*disk) != target && self.checks.is_unverified(*disk))
        });
        if !closed.is_empty() {
            if self.leader.now.boot_ms < self.since_ms + REPORT_GRACE_MS {
                return Decision::Defer;
            }
            lost.retain(|pg| !closed.contains(pg));
        }
        if lost.is_empty() {
            return Decision::Proceed;
        }
        rows.retain(|(pg, _)| !lost.contains(pg));
        if !rows.is_empty() {
            *only = Some(rows);
            return Decision::Proceed;
        }
        let refused = |pg| {
            let outcome = PgOutcome::Refused { reason: PgRefused::LastInSync };
            PgResult { pg, outcome }
        };
        let results = lost.into_iter().map(refused).collect();
        Decision::Reply(Ok(Applied::Pgs { results }))
    }

    /// Removes from a proposed change of a policy's PG table the rows that would drop a needed
    /// in-sync member. A store deletes its replica after it has left the table.
    fn guard_table(&mut self, policy: PolicyId, rows: &mut Vec<PgMembers>) -> Decision {
        let state = self.leader.state;
        let loss = |row: &PgMembers| {
            let record = state.pg(PgId { policy, index: row.index })?;
            // A member that gets another position loses its shards too.
            let changed = record.layout.and_then(|_| row.applied_to(record));
            let is_listed = |disk| row.members.contains(&disk) || row.leaving.contains(&disk);
            let stays =
                |disk| changed.as_ref().map_or(is_listed(disk), |changed| changed.is_in_sync(disk));
            let loses = record.in_sync.iter().any(|disk| !stays(*disk));
            loses.then(|| Loss::of(state, record, |disk| !stays(disk), 1))
        };
        let losses = rows.iter().filter_map(loss).collect();
        let Some(lost) = self.unsafe_pgs(losses) else { return Decision::Defer };
        rows.retain(|row| !lost.contains(&PgId { policy, index: row.index }));
        match lost.first() {
            Some(pg) if rows.is_empty() => {
                let fault = Fault::LosesInSync;
                Decision::Reply(Err(Rejection::Placement { pg: *pg, fault }))
            }
            _ => Decision::Proceed,
        }
    }

    /// Returns whether the peer is marked out. Such a peer is removed once nothing depends on it,
    /// which a new attachment would prevent.
    fn is_marked_out(&self, peer: PeerId) -> bool {
        let record = self.leader.state.peers().get(&peer);
        record.is_some_and(|peer| peer.state == MemberState::Out)
    }

    /// Returns the PGs in which too few other replicas have responded, or `None` while probes are
    /// outstanding.
    fn unsafe_pgs(&mut self, losses: Vec<Loss>) -> Option<BTreeSet<PgId>> {
        let mut lost: BTreeSet<PgId> = losses.iter().map(|loss| loss.pg).collect();
        for (pg, _) in self.checks.safe_pgs(self.leader, losses, self.since_ms)? {
            lost.remove(&pg);
        }
        Some(lost)
    }
}

/// Returns the PGs that evicting `target` affects. `needed` gives the number of replicas that must
/// remain, per policy.
pub(super) fn losses_with(
    state: &ClusterState,
    target: Target,
    needed: impl Fn(PolicyId) -> usize,
) -> Vec<Loss> {
    losses_among(state, target, needed, |_| true)
}

/// Returns the PGs that evicting a `target` which is only slow would affect. A slow replica is
/// better than too few. Those of excluded peers cannot take its place, or a slow machine would
/// reverse the choice of a side.
pub(super) fn losses_of_slow(state: &ClusterState, target: Target) -> Vec<Loss> {
    mutant!(ExcludedReplicasCount => return losses_with(state, target, needed_by_policy(state)));
    let is_kept = |disk| state.faults().exclusion_of(state.disks()[&disk].peer).is_none();
    losses_among(state, target, needed_by_policy(state), is_kept)
}

fn losses_among(
    state: &ClusterState,
    target: Target,
    needed: impl Fn(PolicyId) -> usize,
    counts: impl Fn(DiskId) -> bool,
) -> Vec<Loss> {
    let is_target = |disk: DiskId| match target {
        Target::Disk(id) => disk == id,
        Target::Peer(id) => state.disks().get(&disk).is_some_and(|disk| disk.peer == id),
    };
    let records = state.tables().values().flat_map(|table| table.records());
    let loss = |record: &shoal_engine::insync::PgRecord| {
        let mut leaving = record.in_sync.iter().filter(|disk| is_target(**disk)).peekable();
        let joins = record.joining.is_some_and(|joining| is_target(joining.disk));
        if !joins && leaving.peek().is_none() {
            return None;
        }
        Some(if leaving.any(|disk| record.has_valid_data(*disk)) {
            Loss::of(
                state,
                record,
                |disk| is_target(disk) || !counts(disk),
                needed(record.pg.policy),
            )
        } else {
            Loss::harmless(record)
        })
    };
    records.filter_map(loss).collect()
}

/// Returns those of the `lost` PGs in which `target` is a disk that the operator marked out, and
/// another valid in-sync replica is on a peer that is up, whether or not its store is serving.
fn pgs_with_closed_store(
    state: &ClusterState,
    target: Target,
    lost: &BTreeSet<PgId>,
) -> BTreeSet<PgId> {
    let Target::Disk(leaves) = target else { return BTreeSet::new() };
    if !is_marked_out(state, leaves) {
        return BTreeSet::new();
    }
    let is_up = |disk: &DiskId| {
        let peer = state.disks().get(disk).and_then(|disk| state.peers().get(&disk.peer));
        peer.is_some_and(|peer| peer.state != MemberState::Down)
    };
    let keeps = |pg: &&PgId| {
        let record = state.pg(**pg);
        let may_wait = |disk: &DiskId| *disk != leaves && is_up(disk);
        record.is_some_and(|record| record.is_served_by(|disk| may_wait(&disk)))
    };
    lost.iter().filter(keeps).copied().collect()
}

fn is_marked_out(state: &ClusterState, id: DiskId) -> bool {
    let is_out = state.disks().get(&id).is_some_and(|disk| disk.state == MemberState::Out);
    is_out && !state.maintenance().given_up.contains(&id)
}
