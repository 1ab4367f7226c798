//! `secret.seal` and `secret.open`, with which the control process keeps the password hashes of SMB
//! users in the cluster state. They use the same boxes as the CHAP secrets of hosts.

use shoal_control::{ControlError, Request, params, reply};
use shoal_meta::hex::Hex;
use shoal_wire::identity::sealed_box;

use crate::os::random;
use crate::supervisor::Context;

/// Answers one of the two requests.
pub fn serve(context: &Context, request: Request) {
    match request {
        Request::SealSecret(params, to) => to.answer(seal(&params)),
        Request::OpenSecrets(params, to) => to.answer(Ok(open(context, &params))),
        _ => unreachable!("the dispatcher passes only the requests for secrets"),
    }
}

fn seal(request: &params::SealSecretParams) -> Result<String, ControlError> {
    sealed_box::seal(&request.sealing_key.0, request.secret.as_bytes(), &random::bytes())
        .ok_or_else(|| ControlError::bad_request("the sealing key is invalid"))
}

fn open(context: &Context, request: &params::OpenSecretsParams) -> reply::OpenedSecrets {
    let key = &context.opening_key;
    let open = |sealed: &String| String::from_utf8(key.open(sealed)?).ok();
    reply::OpenedSecrets {
        sealing_key: Hex(key.sealing_key()),
        secrets: request.sealed.iter().map(open).collect(),
    }
}
