//! Serves the requests with which a peer continues without the others (docs/internals/tie-breaker.md).

use shoal_control::{ControlError, Empty, ErrorCode, Responder, params};
use shoal_meta::service::{Claim, NotAlone};

use crate::supervisor::Context;
use crate::supervisor::errors::meta_error;
use crate::threads::meta::MetaMessage;

/// Handles the request `cluster.claimed`, which reports the winner that the tie-breaker has named.
pub(super) fn record(context: &Context, request: params::ClaimedParams) -> Empty {
    let params::ClaimedParams { generation, breaker, winner } = request;
    let claim = Box::new(Claim { generation, breaker });
    context.meta.send(MetaMessage::Claimed { claim, winner });
    Empty {}
}

/// Handles the request `cluster.continue_alone`, by which the operator makes this peer the only one
/// of two voters. That includes vouching for its stores.
pub(super) fn continue_alone(context: &Context, responder: Responder<Empty>) {
    let stores = context.open_stores.clone();
    let done = Box::new(move |result| {
        responder.answer(match result {
            Ok(Ok(())) => {
                stores.vouch();
                Ok(Empty {})
            }
            Ok(Err(refusal)) => Err(ControlError::new(ErrorCode::Conflict, describe(refusal))),
            Err(error) => Err(meta_error(&error)),
        });
    });
    context.meta.send(MetaMessage::ContinueAlone { done });
}

/// Handles the request `peer.vouch`, by which the operator declares that this peer is no old image.
pub(super) fn vouch(context: &Context, responder: Responder<Empty>) {
    let stores = context.open_stores.clone();
    let done = Box::new(move |result| {
        responder.answer(match result {
            Ok(true) => {
                stores.vouch();
                Ok(Empty {})
            }
            Ok(false) => Err(ControlError::new(
                ErrorCode::Conflict,
                "its consensus log is missing, or older than the state on its disks or on other peers",
            )),
            Err(error) => Err(meta_error(&error)),
        });
    });
    context.meta.send(MetaMessage::Vouch { done });
}

fn describe(refusal: NotAlone) -> &'static str {
    match refusal {
        NotAlone::NoTieBreaker => "the cluster has no tie-breaker",
        NotAlone::HasLeader => "the cluster has a leader",
        NotAlone::StorageDecides => "the tie-breaker decides which voter continues",
        NotAlone::NotEligible => "this peer is not one of two voters that both have every change",
    }
}
