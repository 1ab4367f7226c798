//! `log.take` and `log.offer`, through which the control process carries the committed log between
//! the meta service and gossip (docs/decisions/0017-the-log-spreads-by-gossip.md).

use base64ct::{Base64, Encoding};
use shoal_control::{ControlError, ErrorCode, Responder, params, reply};
use shoal_meta::log_delta::DeltaVerdict;

use crate::supervisor::Context;
use crate::supervisor::errors::meta_error;
use crate::threads::meta::MetaMessage;

/// Returns the deltas that are due, signed with this peer's key.
pub fn take(context: &Context) -> Result<reply::LogDeltas, ControlError> {
    let due = context.meta.shared().take_deltas();
    if due.is_empty() {
        return Ok(reply::LogDeltas { deltas: Vec::new() });
    }
    let key = context.files.identity();
    let key = key.map_err(|error| ControlError::new(ErrorCode::Io, error.to_string()))?;
    let sealed = due.iter().map(|delta| delta.seal(|message| key.sign(message)));
    Ok(reply::LogDeltas { deltas: sealed.map(|bytes| Base64::encode_string(&bytes)).collect() })
}

/// Passes a delta to the meta thread, which verifies it.
pub fn offer(context: &Context, offered: &params::OfferDeltaParams, to: Responder<DeltaVerdict>) {
    let Ok(bytes) = Base64::decode_vec(&offered.delta) else {
        return to.answer(Err(ControlError::bad_request("the delta is not in base64")));
    };
    let done = Box::new(move |result: Result<_, _>| to.answer(result.map_err(|e| meta_error(&e))));
    context.meta.send(MetaMessage::OfferDelta { bytes, done });
}
