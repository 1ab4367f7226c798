//! What others want decided, and would take copies from groups: only where the rest was just seen to serve.

use std::collections::BTreeSet;

use shoal_types::{DiskId, PeerId, PgEpoch, PgId, PolicyId};

use super::message::ProposeRefused;
use super::meta_service::MetaService;
use super::store_checks::Loss;
use crate::log_store::LogStore;
use crate::raft::Fatal;
use crate::state::{
    Applied, ClusterState, Command, Fault, Kind, MemberState, Outcome, PgMembers, PgOutcome,
    PgRefused, PgResult, Proposal, Rejection, RemovalReason, Target,
};

/// Within so long a peer that is there says which of its disks are gone, and one that is not is known to be away.
const WORD_MS: u64 = 5_000;

/// A proposal that waits for stores to answer.
#[derive(Debug)]
pub struct Held {
    from: PeerId,
    proposal: Proposal,
    since_ms: u64,
}

/// What becomes of a command.
enum Guarded {
    /// As it is now.
    Go,
    /// Stores are being asked.
    Held,
    /// Nothing is left of it.
    Answer(Outcome),
}

impl<S: LogStore> MetaService<S> {
    /// As the leader. `None`: it is held, or was answered.
    pub(super) fn guard(
        &mut self,
        from: PeerId,
        mut proposal: Proposal,
    ) -> Result<Option<Proposal>, Fatal> {
        let id = proposal.id;
        let since_ms = self.held.remove(&id).map_or(self.now.boot_ms, |held| held.since_ms);
        let guarded = match &mut proposal.command {
            _ if !self.is_leader() => Guarded::Go,
            Command::LeavePeer { peer, .. } => self.guard_leaving(*peer, since_ms)?,
            removal @ Command::PgRemove { .. } => self.guard_removal(removal, since_ms),
            Command::SetPgTable { policy, changes, .. } => {
                self.guard_table(*policy, &mut changes.0, since_ms)
            }
            Command::Attach { peer, .. } | Command::CreateExport { peer, .. }
                if self.is_taken_out(*peer) =>
            {
                let fault = Fault::State;
                Guarded::Answer(Err(Rejection::Invalid { what: Kind::Peer, fault }))
            }
            _ => Guarded::Go,
        };
        match guarded {
            Guarded::Go => Ok(Some(proposal)),
            Guarded::Held => {
                self.held.insert(id, Held { from, proposal, since_ms });
                Ok(None)
            }
            Guarded::Answer(outcome) => {
                let why = ProposeRefused::Rejected { outcome };
                self.refuse(from, id, why).map(|()| None)
            }
        }
    }

    /// An answer came, or is late.
    pub(super) fn drive_held(&mut self) -> Result<(), Fatal> {
        let held = self.held.values().map(|held| (held.from, held.proposal.clone()));
        let held: Vec<(PeerId, Proposal)> = held.collect();
        held.into_iter().try_for_each(|(from, proposal)| self.on_propose(from, proposal))
    }

    /// FIRST ITS DISKS LEAVE the groups that have enough copies without them. In others writes wait for its return
    /// either way, and a cluster that stops as a whole keeps `min_in_sync` holders.
    fn guard_leaving(&mut self, peer: PeerId, since_ms: u64) -> Result<Guarded, Fatal> {
        let target = Target::Peer(peer);
        let losses = self.losses(|state| losses_with(state, target, needed_by_policy(state)));
        let Some(only) = self.bearable(losses, since_ms) else { return Ok(Guarded::Held) };
        if !only.is_empty() {
            let (reason, only) = (RemovalReason::Leaves, Some(only));
            self.propose_own(Command::PgRemove { target, reason, only })?;
        }
        Ok(Guarded::Go)
    }

    fn guard_removal(&mut self, removal: &mut Command, since_ms: u64) -> Guarded {
        let Command::PgRemove { target, only, .. } = removal else { unreachable!("so it is") };
        let target = *target;
        let mut losses = self.losses(|state| losses_with(state, target, |_| 1));
        let all = || losses.iter().map(|loss| (loss.pg, loss.epoch)).collect();
        let mut rows: Vec<(PgId, PgEpoch)> = only.clone().unwrap_or_else(all);
        let asked: BTreeSet<PgId> = rows.iter().map(|(pg, _)| *pg).collect();
        losses.retain(|loss| asked.contains(&loss.pg));
        let Some(mut lost) = self.unbearable(losses, since_ms) else { return Guarded::Held };
        // WHAT A PERSON TOOK OUT is not waited for: a closed store may wait for just that. But one that is closed may as
        // well have died just now, and this be the only copy: whose it is has time to say so.
        let closed = self.state().map(|state| left_to_closed(state, target, &lost));
        if let Some(closed) = closed.filter(|closed| !closed.is_empty()) {
            if self.now.boot_ms < since_ms + WORD_MS {
                return Guarded::Held;
            }
            lost.retain(|pg| !closed.contains(pg));
        }
        if lost.is_empty() {
            return Guarded::Go;
        }
        rows.retain(|(pg, _)| !lost.contains(pg));
        if !rows.is_empty() {
            *only = Some(rows);
            return Guarded::Go;
        }
        let refused = |pg| {
            let outcome = PgOutcome::Refused { reason: PgRefused::LastInSync };
            PgResult { pg, outcome }
        };
        let results = lost.into_iter().map(refused).collect();
        Guarded::Answer(Ok(Applied::Pgs { results }))
    }

    /// A copy that leaves the table is deleted by its own store.
    fn guard_table(
        &mut self,
        policy: PolicyId,
        rows: &mut Vec<PgMembers>,
        since_ms: u64,
    ) -> Guarded {
        let losses = self.losses(|state| {
            let loss = |row: &PgMembers| {
                let record = state.pg(PgId { policy, index: row.index })?;
                let stays = |disk| row.members.contains(&disk) || row.leaving.contains(&disk);
                let loses = record.in_sync.iter().any(|disk| !stays(*disk));
                loses.then(|| Loss::of(state, record, |disk| !stays(disk), 1))
            };
            rows.iter().filter_map(loss).collect()
        });
        let Some(lost) = self.unbearable(losses, since_ms) else { return Guarded::Held };
        rows.retain(|row| !lost.contains(&PgId { policy, index: row.index }));
        match lost.first().filter(|_| rows.is_empty()) {
            Some(pg) => {
                let fault = Fault::LosesInSync;
                Guarded::Answer(Err(Rejection::Placement { pg: *pg, fault }))
            }
            None => Guarded::Go,
        }
    }

    /// IT IS FORGOTTEN ONCE NOTHING RESTS ON IT: with a volume that it took meanwhile it never would be.
    fn is_taken_out(&self, peer: PeerId) -> bool {
        let record = self.state().and_then(|state| state.peers().get(&peer));
        record.is_some_and(|peer| peer.state == MemberState::Out)
    }

    pub(super) fn losses(&self, of: impl Fn(&ClusterState) -> Vec<Loss>) -> Vec<Loss> {
        self.state().map(of).unwrap_or_default()
    }
}

/// What is lost with a disk, or with all those of a peer; `needed`: copies that have to serve then.
pub(super) fn losses_with(
    state: &ClusterState,
    target: Target,
    needed: impl Fn(PolicyId) -> usize,
) -> Vec<Loss> {
    let is_meant = |disk: DiskId| match target {
        Target::Disk(meant) => disk == meant,
        Target::Peer(meant) => state.disks().get(&disk).is_some_and(|disk| disk.peer == meant),
    };
    let records = state.tables().values().flat_map(|table| table.records());
    let loss = |record: &shoal_engine::insync::PgRecord| {
        let mut leaving = record.in_sync.iter().filter(|disk| is_meant(**disk)).peekable();
        let joins = record.joining.is_some_and(|joining| is_meant(joining.disk));
        if !joins && leaving.peek().is_none() {
            return None;
        }
        Some(match leaving.any(|disk| record.has_valid_data(*disk)) {
            true => Loss::of(state, record, is_meant, needed(record.pg.policy)),
            false => Loss::of_nothing(record),
        })
    };
    records.filter_map(loss).collect()
}

/// As many as writes need.
pub(super) fn needed_by_policy(state: &ClusterState) -> impl Fn(PolicyId) -> usize + '_ {
    |policy| state.policies().get(&policy).map_or(1, |one| usize::from(one.min_in_sync).max(1))
}

/// Of these groups those that lose a disk which a person took out, and keep a copy that counts as whole on a peer that
/// is there, whatever its store does.
fn left_to_closed(state: &ClusterState, target: Target, lost: &BTreeSet<PgId>) -> BTreeSet<PgId> {
    let Target::Disk(leaves) = target else { return BTreeSet::new() };
    if !is_taken_out(state, leaves) {
        return BTreeSet::new();
    }
    let is_up = |disk: &DiskId| {
        let peer = state.disks().get(disk).and_then(|disk| state.peers().get(&disk.peer));
        peer.is_some_and(|peer| peer.state != MemberState::Down)
    };
    let keeps = |pg: &&PgId| {
        let record = state.pg(**pg);
        let may_wait = |disk: &DiskId| *disk != leaves && is_up(disk);
        record
            .is_some_and(|r| r.in_sync.iter().any(|disk| may_wait(disk) && r.has_valid_data(*disk)))
    };
    lost.iter().filter(keeps).copied().collect()
}

fn is_taken_out(state: &ClusterState, id: DiskId) -> bool {
    let is_out = state.disks().get(&id).is_some_and(|disk| disk.state == MemberState::Out);
    is_out && !state.maintenance().given_up.contains(&id)
}
