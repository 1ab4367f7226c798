//! Keeps a peer from following a recovery that has missed a part of its state
//! (`docs/internals/protocol.md`, rule 38).
//!
//! Such a peer stays in its old incarnation, where it neither votes nor serves, so its state and its
//! disks stay as they are. The operator either recovers again from it, or finishes the recovery.

use shoal_state::{ClusterState, Command, NewerState};
use shoal_types::PeerId;

use crate::follow::FollowReply;
use crate::log_store::LogStore;
use crate::raft::Fatal;
use crate::service::proposals::Pending;
use crate::service::{MetaService, Output, ServiceMessage};

impl<S: LogStore> MetaService<S> {
    /// Returns the incarnation that this peer does not follow, because its own state is newer than the
    /// one from which that incarnation was recovered.
    pub fn declined_incarnation(&self) -> Option<u32> {
        let own = self.state()?.incarnation();
        Some(self.recovery.declined).filter(|declined| *declined > own)
    }

    /// Returns whether `reply` must be discarded, and reports the reason to its sender.
    pub(in crate::service) fn declines_recovery(
        &mut self,
        from: PeerId,
        reply: &FollowReply,
    ) -> bool {
        let (FollowReply::Snapshot { state }, Some(own)) = (reply, self.state()) else {
            return false;
        };
        // The follower reports a snapshot that cannot be decoded.
        let Ok(recovered) = ClusterState::decode(state) else { return false };
        if own.cluster_id() != recovered.cluster_id()
            || own.incarnation() >= recovered.incarnation()
        {
            return false;
        }
        let newer = self
            .recovery_base()
            .and_then(|(own, _)| own.newer_than(&recovered, self.cx.config.peer));
        let Some(newer) = newer else { return false };
        if self.recovery.declined < recovered.incarnation() {
            self.recovery.declined = recovered.incarnation();
            self.step_down(recovered.incarnation());
            self.cx.outbox.push(Output::SteppedDown);
        }
        self.cx.leader_hint = Some(from);
        if recovered.review().is_some_and(|review| !review.newer.contains(&newer)) {
            self.cx.send(from, ServiceMessage::NewerState { newer });
        }
        true
    }

    /// Proposes the report of a peer that cannot propose anything itself. That peer repeats it.
    pub(in crate::service) fn on_newer_state(
        &mut self,
        from: PeerId,
        newer: NewerState,
    ) -> Result<(), Fatal> {
        if newer.peer != from || self.state().and_then(ClusterState::review).is_none() {
            return Ok(());
        }
        let id = self.cx.outbox.fresh_id();
        self.add_pending(id, Pending::Command(Command::ReportNewerState { newer }))
    }
}
