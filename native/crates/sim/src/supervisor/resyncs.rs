//! Passes the reports of a peer's heads and members to its [`Resyncs`].

use shoal_engine::head::ReportReason;
use shoal_engine::member::JoinFailure;
use shoal_meta::local::{Resync, ResyncAction, ResyncInput, Resyncs};
use shoal_meta::state::InSyncItem;
use shoal_types::StoreError;

use super::{Continuation, Step};
use crate::context::{Context, ToCluster};

/// The first backoff after a cancelled join, as in `src/services/cluster/health/resync-backoff.ts`.
const JOIN_BACKOFF_US: u64 = 5_000_000;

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
    cx: &mut Context,
) -> Option<Step> {
    match resyncs.handle(cx.nodes.get(peer)?.state()?, cx.now_of(peer).boot_ms, input)? {
        ResyncAction::Propose(command, request) => {
            Some(Step::Propose(command, Continuation::Resync(request)))
        }
        // No disk has been full, so a takeover that cannot read a write has cancelled the join. It
        // needs the backoff of production to finish.
        ResyncAction::Cancelled(_, JoinFailure::Store(StoreError::NoSpace))
            if !cx.may_lack_space && cx.last_full_us.is_none() =>
        {
            cx.joins_held_until_us = cx.now_us + JOIN_BACKOFF_US;
            None
        }
        // The model of the control plane has no other backoff that would depend on these.
        ResyncAction::Cancelled(..) | ResyncAction::Rejected(..) => None,
    }
}
