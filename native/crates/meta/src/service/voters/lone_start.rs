//! Keeps a voter that starts as the holder of a closed generation from continuing on its log alone
//! (`docs/internals/tie-breaker.md`, rule T11). That log may be an image from an earlier time at which this
//! peer ran alone, and the other server may have taken part in the cluster since.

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
            |state: &&ClusterState| is_holder(state, own) && !state.inventory().is_open;
        let Some(state) = cx.replica.logged_state().filter(is_doubtful) else {
            return Self::default();
        };
        let can_know_more = |peer: &&Peer| {
            peer.id != own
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

    /// Records that `peer` has applied the log up to the index `applied`.
    pub fn on_poll<S: LogStore>(&mut self, cx: &Context<S>, peer: PeerId, applied: u64) {
        if cx.replica.logged_state().is_some_and(|state| applied <= state.index()) {
            self.awaited.remove(&peer);
        }
    }

    /// Ends the wait if a leader has continued the log beyond the time at which this peer was alone.
    pub fn on_state(&mut self, logged: &ClusterState, own: PeerId) {
        if !is_holder(logged, own) {
            self.confirm();
        }
    }
}

fn is_holder(state: &ClusterState, own: PeerId) -> bool {
    state.tie_break().is_some_and(|tie_break| tie_break.generation.holder == Some(own))
}
