//! Handles the aftermath of a cluster recovery: peers that return with an earlier incarnation, and
//! branches that conflict (`docs/internals/formats/meta.md`, "Incarnations").

mod inventory;
mod survey;

use shoal_types::{PeerId, mutant};

pub use self::inventory::{InventoryWait, STORES_OPEN_LEASES};
pub use self::survey::{RecoveryBase, Survey};
use crate::log_store::{LogError, LogStore};
use crate::raft::Fatal;
use crate::service::context::{Context, Outbox};
use crate::service::leases::LeaseClient;
use crate::service::{MetaService, Now, Output, ServiceMessage};
use shoal_state::{Branch, ClusterState, TimelineTail};

/// A cluster recovery advances the log index by more than this.
const RECOVERY_JUMP_MIN: u64 = 1 << 31;

/// What this peer knows about recoveries of the cluster, beyond its own state.
#[derive(Debug, Default)]
pub struct Recovery {
    /// The highest incarnation known to exist. This peer neither votes nor serves while its state
    /// is older.
    superseded_by: u32,
    rival: Option<Rival>,
    /// A leader that lacks entries which this peer has committed (rule 60).
    rolled_back_leader: Option<PeerId>,
    /// The sequence number of the latest renewal, and the index that was applied when it was sent.
    renewal: Option<(u64, u64)>,
}

impl Recovery {
    /// Returns whether this peer has left a cluster whose history contradicts its own (rule 60).
    pub fn has_withdrawn(&self) -> bool {
        self.rolled_back_leader.is_some()
    }

    /// Leaves the cluster of `leader`. This peer's disks may hold the only copy of the lost changes, and
    /// would be overwritten if it followed.
    pub fn withdraw_from(&mut self, leader: PeerId, lease: &mut LeaseClient, outbox: &mut Outbox) {
        mutant!(RolledBackLeaderFollowed => return);
        self.rolled_back_leader = Some(leader);
        lease.release();
        outbox.push(Output::SteppedDown);
    }

    /// Records that this peer sends the renewal with this sequence number.
    pub fn on_renewal<S: LogStore>(&mut self, cx: &Context<S>, sequence: u64) {
        self.renewal = Some((sequence, cx.applied_index()));
    }

    /// Returns whether the grant for the renewal `sequence` proves that the leader has lost committed
    /// entries. A leader grants only after it has applied everything that was committed before the renewal.
    ///
    /// A Raft member compares its log instead, a restricted client is sent no index, and the only voter
    /// steps down at this peer's poll.
    pub fn is_grant_behind<S: LogStore>(
        &self,
        cx: &Context<S>,
        sequence: u64,
        applied: u64,
    ) -> bool {
        let has_several_voters = cx.state().is_some_and(|state| state.voters().voters.len() > 2);
        let is_follower = cx.replica.node.is_none() && cx.restricted(cx.config.peer).is_none();
        let known = self.renewal.filter(|(latest, _)| *latest == sequence);
        let lost = known.map_or(0, |(_, index)| index.saturating_sub(applied));
        has_several_voters && is_follower && (1..RECOVERY_JUMP_MIN).contains(&lost)
    }

    /// Declares every state before `incarnation` obsolete.
    fn supersede(&mut self, incarnation: u32) {
        self.superseded_by = self.superseded_by.max(incarnation);
    }

    pub fn is_superseded<S: LogStore>(&self, cx: &Context<S>) -> bool {
        cx.state().is_some_and(|state| state.incarnation() < self.superseded_by)
    }
}

/// Returns whether the voter `from`, whose history ends with `theirs`, has committed other entries than
/// this peer (rule 60).
pub fn has_other_history<S: LogStore>(
    cx: &Context<S>,
    from: PeerId,
    theirs: &TimelineTail,
) -> bool {
    mutant!(TimelinesNotCompared => return false);
    let Some(state) = cx.state() else { return false };
    // Such a voter steps down at this peer's poll, and the recovery that follows needs this peer.
    let is_outrun = state.voters().is_only(from) && theirs.is_behind(state);
    !is_outrun && theirs.contradicts(state)
}

/// A split brain that this peer has detected: another part of the cluster has continued
/// independently, through its own recovery or because its voter also continued alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rival {
    /// A peer of the other branch.
    pub peer: PeerId,
    /// The identity of that branch.
    pub branch: Branch,
    incarnation: u32,
    /// Whether the other branch is the later one, so that this peer has stopped.
    pub has_stepped_down: bool,
}

impl<S: LogStore> MetaService<S> {
    /// Processes a message from a peer that connected with an earlier incarnation. Such a peer may
    /// only request the state; any other message is answered with `Superseded`.
    pub fn receive_from_old_incarnation(
        &mut self,
        from: PeerId,
        bytes: &[u8],
        now: Now,
    ) -> Result<(), Fatal> {
        self.cx.set_time(now);
        if self.recovery.has_withdrawn() {
            return Ok(());
        }
        if self.restricted.contains(&self.cx, from) {
            return self.on_restricted_message(from, bytes, true);
        }
        match (ServiceMessage::decode(bytes), self.state().map(ClusterState::incarnation)) {
            (Ok(ServiceMessage::Follow { request }), Some(_)) => self.on_follow(from, request),
            // The sender has caught up since it connected. Two such peers would otherwise exchange
            // `Superseded` forever.
            (Ok(ServiceMessage::Superseded { incarnation }), Some(own)) if incarnation >= own => {
                self.on_superseded(from, incarnation);
            }
            (Ok(_), Some(incarnation)) => {
                self.cx.send(from, ServiceMessage::Superseded { incarnation });
            }
            _ => {}
        }
        self.settle()
    }

    /// On the leader, announces its incarnation to every peer without a lease. Call it about once
    /// per second.
    ///
    /// Old voters that return may elect a leader under their obsolete membership, and would never
    /// contact a survivor that was not a voter. They must make contact first, because a newer
    /// incarnation cannot connect to an older one. A recipient with a newer incarnation replies
    /// with it, and all others ignore the announcement.
    pub fn announce_incarnation(&mut self, now: Now) {
        self.cx.set_time(now);
        if !self.is_leading() {
            return;
        }
        let Some(state) = self.state() else { return };
        let incarnation = state.incarnation();
        let is_absent = |peer: &PeerId| {
            let is_dialled = *peer != self.cx.config.peer && self.cx.restricted(*peer).is_none();
            is_dialled && !self.leadership.sessions.is_held(*peer, self.cx.now_ms())
        };
        let absent: Vec<PeerId> = state.peers().keys().copied().filter(is_absent).collect();
        let has_tie_breaker = state.tie_break().is_some();
        for peer in absent {
            if has_tie_breaker && self.cx.is_sole_voter() {
                self.cx.send(peer, ServiceMessage::OnlyVoter {});
            }
            self.cx.send(peer, ServiceMessage::Superseded { incarnation });
        }
    }

    pub(super) fn on_superseded(&mut self, from: PeerId, incarnation: u32) {
        let is_older = |state: &ClusterState| {
            state.incarnation() < incarnation && state.peers().contains_key(&from)
        };
        if !self.state().is_some_and(is_older) {
            return;
        }
        self.step_down(incarnation);
        self.cx.leader_hint = Some(from);
        self.following.restart();
    }

    /// Stops voting and gives up the lease, so that nothing is served under the old incarnation.
    fn step_down(&mut self, to_incarnation: u32) {
        self.recovery.supersede(to_incarnation);
        self.local_log.close(&mut self.cx);
        self.lease.invalidate();
    }

    /// Returns the leader that lacks changes which this peer has committed, if it has met one since its
    /// start. Most voters were then restored from snapshots, and this peer ignores the cluster (rule 60).
    pub fn rolled_back_leader(&self) -> Option<PeerId> {
        self.recovery.rolled_back_leader
    }

    /// Reports that `peer` refused a connection because it is on another `branch` of the same
    /// incarnation.
    ///
    /// The later branch continues. The earlier one stops without following the other, because the
    /// operator must decide whose writes to keep. A recovery on the chosen side does that,
    /// and both sides then follow it.
    pub fn report_rival(&mut self, peer: PeerId, branch: Branch, now: Now) -> Result<(), Fatal> {
        self.cx.set_time(now);
        let Some(state) = self.state() else { return Ok(()) };
        let own = if branch.is_continuation() {
            state.maintenance().continuations.rival_of(branch)
        } else {
            Some(state.branch()).filter(|own| *own != branch)
        };
        // This peer may have followed a recovery since it dialled.
        let Some(own) = own else { return Ok(()) };
        let incarnation = state.incarnation();
        self.recovery.rival =
            Some(Rival { peer, branch, incarnation, has_stepped_down: own < branch });
        if own < branch && !self.recovery.is_superseded(&self.cx) {
            self.step_down(incarnation + 1);
            self.cx.outbox.push(Output::SteppedDown);
        }
        self.settle()
    }

    /// Returns the branch that conflicts with this peer's, until a recovery or the removal of its peer.
    pub fn rival(&self) -> Option<Rival> {
        let incarnation = self.state()?.incarnation();
        self.recovery
            .rival
            .filter(|rival| rival.incarnation == incarnation && self.cx.is_member(rival.peer))
    }

    /// Stops leading if this peer is the only voter and a follower has applied more than it has
    /// committed. The log was then rolled back, and nothing may be committed until the operator
    /// chooses a peer to recover from.
    pub(super) fn step_down_if_rolled_back(&mut self, applied: u64) {
        let leads_alone = self.is_leader() && self.cx.is_sole_voter();
        let is_refuted = self.lone_start.is_refuted_by(&self.cx, applied);
        let outrun =
            self.state().filter(|state| is_refuted || (leads_alone && state.index() < applied));
        let Some(incarnation) = outrun.map(ClusterState::incarnation) else { return };
        self.recovery.supersede(incarnation + 1);
        self.local_log.abandon(&mut self.cx);
        self.lease.invalidate();
        self.cx.outbox.push(Output::SteppedDown);
        self.cx.outbox.push(Output::LogFailed { why: LogError::RolledBack.to_string() });
    }
}
