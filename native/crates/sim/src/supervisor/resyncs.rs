//! Passes the reports of a peer's heads and members to its [`Resyncs`].

use shoal_engine::head::ReportReason;
use shoal_meta::local::{Resync, ResyncAction, ResyncInput, Resyncs};
use shoal_meta::state::InSyncItem;

use super::{Continuation, Step};
use crate::context::{Context, ToCluster};

pub fn resync_input(message: ToCluster) -> ResyncInput {
    match message {
        ToCluster::Report { disk, reason: ReportReason::Full { pg }, .. } => {
            ResyncInput::Full(disk, pg)
        }
        ToCluster::Report { disk, reason: ReportReason::Behind { pg }, .. } => {
            ResyncInput::Behind(disk, pg)
        }
        ToCluster::JoinDone { disk, pg, join_at, source, .. } => {
            ResyncInput::Done(InSyncItem { pg, disk, join_at, source })
        }
        ToCluster::JoinFailed { disk, pg, join_at, reason, .. } => {
            ResyncInput::Failed(Resync { disk, pg, join_at }, reason)
        }
        ToCluster::ResyncNeeded { disk, replica } => ResyncInput::Unverified(disk, vec![replica]),
        ToCluster::Damaged { disk, pg } => ResyncInput::Damaged(disk, vec![pg]),
        _ => unreachable!("{message:?} does not concern a resync"),
    }
}

pub fn resync_step(
    resyncs: &mut Resyncs,
    peer: u64,
    input: ResyncInput,
    cx: &Context,
) -> Option<Step> {
    match resyncs.handle(cx.nodes.get(peer)?.state()?, cx.now_of(peer).boot_ms, input)? {
        ResyncAction::Propose(command, request) => {
            Some(Step::Propose(command, Continuation::Resync(request)))
        }
        // The model of the control plane has no backoff that would depend on these.
        ResyncAction::Cancelled(..) | ResyncAction::Rejected(..) => None,
    }
}
