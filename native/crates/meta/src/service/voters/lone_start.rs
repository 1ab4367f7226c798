//! Keeps a voter that needs no other one for a quorum from continuing on its log alone after a start
//! (`docs/internals/tie-breaker.md`, rule T11). That is the holder of a closed generation, or the only voter
//! of a cluster without a tie-breaker. Its log may be an old image, and another server may have newer data.

use std::collections::BTreeSet;

use shoal_state::{ClusterState, Peer, TieBreaker};
use shoal_tiebreak::Claim;
use shoal_types::{PeerId, mutant};

use crate::log_store::LogStore;
use crate::service::context::Context;

/// The confirmation that this process still needs before it continues alone.
#[derive(Debug, Default)]
pub struct LoneStart {
    /// The peers that have not shown yet that they know nothing newer. It is empty once the log is confirmed.
    awaited: BTreeSet<PeerId>,
}

impl LoneStart {
    /// Examines the log with which the process has started.
    pub fn of<S: LogStore>(cx: &Context<S>) -> Self {
        mutant!(LoneVoterNotConfirmed => return Self::default());
        let own = cx.config.peer;
        // With a recovery, the operator has already chosen this peer.
        let is_doubtful =
            |state: &&ClusterState| stands_alone(state, own) && !state.inventory().is_open;
        let Some(state) = cx.replica.logged_state().filter(is_doubtful) else {
            return Self::default();
        };
        // Without a tie-breaker no other peer can have led, so only one with a disk can have newer data.
        let has_disk = |peer: &Peer| state.disks().values().any(|disk| disk.peer == peer.id);
        if state.tie_break().is_none() && !cx.config.confirms_only_voter {
            return Self::default();
        }
        let can_know_more = |peer: &&Peer| {
            peer.id != own
                && (state.tie_break().is_some() || has_disk(peer))
                && !peer.is_restricted()
                && !state.restored().lost_peers.contains(&peer.id)
        };
        Self { awaited: state.peers().values().filter(can_know_more).map(|peer| peer.id).collect() }
    }

    /// Returns whether the log is still unconfirmed.
    pub fn is_waiting(&self) -> bool {
        !self.awaited.is_empty()
    }

    /// Returns whether the Raft node must not be ticked, because it would elect itself. It still answers
    /// the other voter, which may have the rest of its log.
    pub fn holds_election<S: LogStore>(&self, cx: &Context<S>) -> bool {
        let is_only = |state: &ClusterState| state.voters().is_only(cx.config.peer);
        self.is_waiting() && cx.replica.logged_state().is_some_and(is_only)
    }

    /// Returns the claim by which the tie-breaker confirms the log, or `None` if none is needed now.
    pub fn claim<S: LogStore>(&self, cx: &Context<S>) -> Option<Claim<TieBreaker>> {
        if !self.is_waiting() {
            return None;
        }
        let tie_break = cx.replica.logged_state()?.tie_break()?;
        Some(Claim { generation: tie_break.generation.number, breaker: tie_break.breaker.clone() })
    }

    /// Ends the wait, on the word of the tie-breaker or of the operator.
    pub fn confirm(&mut self) {
        self.awaited.clear();
    }

    /// Ends the wait because this peer is known not to be an image. A storage must still answer, because it
    /// also knows whether this peer was given up (rule T12).
    pub fn vouch<S: LogStore>(&mut self, cx: &Context<S>) {
        mutant!(VouchOverridesStorage => return self.confirm());
        if self.claim(cx).is_none_or(|claim| claim.breaker == TieBreaker::Operator) {
            self.confirm();
        }
    }

    /// Returns whether this peer waits, and knows a newer state than its log can reach.
    pub fn is_behind<S: LogStore>(&self, cx: &Context<S>) -> bool {
        self.is_waiting() && committed_end(cx).is_none_or(|end| end < cx.applied_index())
    }

    /// Records that `peer` has applied the log up to the index `applied`.
    pub fn on_poll<S: LogStore>(&mut self, cx: &Context<S>, peer: PeerId, applied: u64) {
        if self.is_waiting() && committed_end(cx).is_some_and(|end| applied <= end) {
            self.awaited.remove(&peer);
        }
    }

    /// Returns whether a peer that has applied the index `applied` shows that the log of this only voter was
    /// rolled back. With a tie-breaker, that peer may have led, and this one then catches up instead.
    pub fn is_refuted_by<S: LogStore>(&self, cx: &Context<S>, applied: u64) -> bool {
        self.is_waiting()
            && cx.replica.logged_state().is_some_and(|state| state.tie_break().is_none())
            && committed_end(cx).is_some_and(|end| end < applied)
    }

    /// Ends the wait if a leader has continued the log beyond the time at which this peer was alone.
    pub fn on_state(&mut self, logged: &ClusterState, own: PeerId) {
        if !stands_alone(logged, own) {
            self.confirm();
        }
    }
}

/// Returns the last index of the log that is known to be committed. An only voter has committed its whole
/// log, even if it has not saved its commit index yet.
fn committed_end<S: LogStore>(cx: &Context<S>) -> Option<u64> {
    let node = cx.replica.node.as_ref()?;
    let state = node.state()?;
    let is_only = state.voters().is_only(cx.config.peer);
    Some(state.index() + if is_only { node.unapplied().len() as u64 } else { 0 })
}

/// Returns whether the voter `own` may lead without the consent of another voter or of a tie-breaker.
fn stands_alone(state: &ClusterState, own: PeerId) -> bool {
    match state.tie_break() {
        Some(tie_break) => tie_break.generation.holder == Some(own),
        None => state.voters().is_only(own),
    }
}
