//! Disaster recovery, which starts a new incarnation of the cluster on this peer at the operator's
//! request. [`quorum_loss`] continues from this peer's state after a majority of the voters is
//! permanently lost. [`from_disks`] continues from the backups on the disks after the directories
//! of all peers are lost. Neither keeps state between events.

pub mod backup_selection;
pub mod from_disks;
pub mod quorum_loss;

use shoal_control::{Responder, params, reply};
use shoal_types::PeerId;

use super::disks::Disks;
use super::volumes::{HeadObserver, Heads};
use super::{Context, Followup};
use crate::threads::meta::MetaError;

/// The results of the steps of a recovery.
pub enum RecoveryEvent {
    /// Quorum loss: the read barrier that tests for a quorum has completed, and the voters were asked.
    QuorumTested {
        responder: Responder<reply::RecoveredCluster>,
        has_rival: bool,
        result: Result<(), MetaError>,
        voters: Vec<reply::VoterAnswer>,
    },
    /// From disks: the disks have been read.
    DisksRead {
        request: params::RestoreClusterParams,
        responder: Responder<reply::RestoredCluster>,
        scan: from_disks::DiskScan,
    },
    /// From disks: this peer has entered the restored cluster, and all components have reconciled.
    Entered {
        responder: Responder<reply::RestoredCluster>,
        summary: reply::RestoredCluster,
        peer: PeerId,
    },
    /// From disks: the read barrier on the restored cluster has completed.
    Started {
        responder: Responder<reply::RestoredCluster>,
        summary: reply::RestoredCluster,
        peer: PeerId,
        result: Result<(), MetaError>,
    },
}

pub fn handle(
    context: &Context,
    event: RecoveryEvent,
    heads: &mut Heads,
    devices: &mut impl HeadObserver,
    disks: &mut Disks,
) -> Followup {
    match event {
        RecoveryEvent::QuorumTested { responder, has_rival, result, voters } => {
            if let Err(error) = quorum_loss::check(context, has_rival, &result, &voters) {
                responder.answer(Err(error));
                return Followup::None;
            }
            heads.fence_all(devices);
            quorum_loss::recover(context, responder, disks);
            Followup::Exit
        }
        RecoveryEvent::DisksRead { request, responder, scan } => {
            from_disks::on_disks_read(context, &request, responder, &scan)
        }
        RecoveryEvent::Entered { responder, summary, peer } => {
            context.barrier(move |result| {
                Followup::reconcile_then(RecoveryEvent::Started {
                    responder,
                    summary,
                    peer,
                    result,
                })
            });
            Followup::None
        }
        RecoveryEvent::Started { responder, summary, peer, result } => {
            responder.answer(from_disks::reply(context, summary, peer, &result));
            Followup::None
        }
    }
}
