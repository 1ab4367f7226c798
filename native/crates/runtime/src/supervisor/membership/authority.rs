//! Distributes the cluster's authority key, which signs membership records. Only voters hold it, so
//! that any voter can admit a peer (docs/decisions/0004-voters-share-the-authority.md). A voter
//! that lacks the key requests it from the others.

use shoal_meta::hex::Hex;
use shoal_meta::state::ClusterState;
use shoal_types::PeerId;
use shoal_wire::identity::SecretKey;
use tracing::{error, warn};

use super::credentials;
use crate::os::clock;
use crate::supervisor::Context;
use crate::threads::meta::MetaMessage;

/// The interval between two requests for the key.
const REQUEST_INTERVAL_MS: u64 = 2_000;

/// Whether this peer holds the key. The key itself stays in its file.
#[derive(Default)]
pub(super) struct AuthorityKey {
    is_present: bool,
    next_request_ms: u64,
}

impl AuthorityKey {
    pub fn fetch(&mut self, context: &Context) {
        let now_ms = clock::now_ms();
        if self.is_present || self.next_request_ms > now_ms {
            return;
        }
        self.next_request_ms = now_ms + REQUEST_INTERVAL_MS;
        let Some(me) = context.peer_id() else { return };
        if context.meta.read(|state| state.voters().voters.contains(&me)) != Some(true) {
            return;
        }
        match context.files.authority() {
            Ok(Some(key)) if is_current(context, &key) => self.on_present(context, &key),
            Ok(_) => context.meta.send(MetaMessage::RequestKey),
            Err(error) => error!(%error, "failed to read the authority key"),
        }
    }

    pub fn receive(&mut self, context: &Context, seed: &Hex<32>) {
        let key = SecretKey::from_seed(&seed.0);
        if !is_current(context, &key) {
            return warn!("ignoring a key from a voter: it is not the cluster's authority key");
        }
        match context.files.replace_authority(&key) {
            Ok(()) => self.on_present(context, &key),
            Err(error) => error!(%error, "failed to store the authority key"),
        }
    }

    /// A recovery may have replaced the key. This peer's record is then signed again.
    fn on_present(&mut self, context: &Context, key: &SecretKey) {
        self.is_present = true;
        let Some(state) = context.meta.read(Clone::clone) else { return };
        let file = context.files.cluster().ok().flatten();
        if file.is_some_and(|file| file.authority_key != state.authority_key())
            && let Err(error) = credentials::renew(context, &state, key)
        {
            error!(%error, "failed to sign this peer's membership record");
        }
    }
}

/// Sends the key to a voter, provided that it is the one that the cluster uses.
pub(super) fn share(context: &Context, to: PeerId) {
    let Ok(Some(key)) = context.files.authority() else { return };
    if is_current(context, &key) {
        context.meta.send(MetaMessage::SendKey { to, seed: Hex(*key.seed()) });
    }
}

fn is_current(context: &Context, key: &SecretKey) -> bool {
    let expected = context.meta.read(ClusterState::authority_key);
    expected.is_some_and(|expected| expected.0 == key.public().0)
}
