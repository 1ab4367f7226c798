//! Applies the commands for join tokens, which are single-use and short-lived.

use shoal_types::PeerId;

use crate::hex::TokenHash;
use crate::state::limits::TOKENS_MAX;
use crate::state::{
    Applied, ClusterState, Fault, Kind, MemberState, NewPeer, Outcome, Peer, Rejection, Token,
};

impl ClusterState {
    pub(in crate::state) fn create_token(
        &mut self,
        hash: TokenHash,
        expires_ms: u64,
        witness: bool,
    ) -> Outcome {
        if expires_ms <= self.time_ms {
            return Err(Rejection::TokenExpired { expires_ms });
        }
        if self.tokens.contains_key(&hash) {
            return Err(Rejection::Exists { what: Kind::Token, id: 0 });
        }
        let now_ms = self.time_ms;
        if self.tokens.values().filter(|t| t.expires_ms > now_ms).count() >= TOKENS_MAX {
            return Err(Rejection::Limit { what: Kind::Token, max: TOKENS_MAX as u64 });
        }
        self.tokens.retain(|_, token| token.expires_ms > now_ms);
        self.tokens.insert(hash, Token { hash, expires_ms, used_by: None, witness });
        Ok(Applied::Done)
    }

    /// Returns whether any unused token is still valid at cluster time `now_ms`.
    pub fn has_open_token(&self, now_ms: u64) -> bool {
        self.tokens.values().any(|token| token.used_by.is_none() && token.expires_ms > now_ms)
    }

    /// Checks whether the token admits `peer`. Returns the peer's ID if the token has already
    /// admitted this same peer, and `None` if the token is unused.
    ///
    /// # Errors
    /// [`Rejection::NotFound`], [`Rejection::TokenUsed`] or [`Rejection::TokenExpired`];
    /// [`Rejection::Invalid`] if the token is for a witness and `peer` is not one.
    pub fn check_token(
        &self,
        hash: TokenHash,
        peer: &NewPeer,
    ) -> Result<Option<PeerId>, Rejection> {
        let missing = Rejection::NotFound { what: Kind::Token, id: 0 };
        let token = self.tokens.get(&hash).ok_or(missing)?;
        if let Some(by) = token.used_by {
            return match self.admitted_before(peer) {
                Some(id) if id == by => Ok(Some(id)),
                _ => Err(Rejection::TokenUsed { peer: by }),
            };
        }
        if token.expires_ms <= self.time_ms {
            return Err(Rejection::TokenExpired { expires_ms: token.expires_ms });
        }
        if token.witness && !peer.witness {
            return Err(Rejection::Invalid { what: Kind::Token, fault: Fault::State });
        }
        Ok(None)
    }

    /// If two peers race for one token, the first in log order is admitted.
    pub(in crate::state) fn use_token(&mut self, hash: TokenHash, peer: &NewPeer) -> Outcome {
        if let Some(peer) = self.check_token(hash, peer)? {
            return Ok(Applied::Peer { peer });
        }
        let id = match self.admitted_before(peer) {
            Some(id) => id,
            None => match self.add_peer(peer)? {
                Applied::Peer { peer } => peer,
                other => unreachable!("add_peer gives a peer, not {other:?}"),
            },
        };
        self.tokens.get_mut(&hash).expect("found above").used_by = Some(id);
        Ok(Applied::Peer { peer: id })
    }

    /// Finds an earlier admission of the same peer, which crashed before it learned its ID. The ID
    /// is reused only if that peer has never voted and has no disks, because it would have
    /// forgotten both.
    fn admitted_before(&self, wanted: &NewPeer) -> Option<PeerId> {
        let same = |peer: &&Peer| {
            peer.public_key == wanted.public_key
                && peer.name == wanted.name
                && peer.addresses == wanted.addresses
                && peer.domains == wanted.domains
                && (peer.witness, peer.client) == (wanted.witness, wanted.client)
                && peer.state != MemberState::Out
        };
        let id = self.peers.values().find(same)?.id;
        let has_begun = self.maintenance.voted.contains(&id) || self.disks_of(id).next().is_some();
        (!has_begun).then_some(id)
    }

    pub(in crate::state) fn revoke_token(&mut self, hash: TokenHash) -> Outcome {
        match self.tokens.remove(&hash) {
            Some(_) => Ok(Applied::Done),
            None => Err(Rejection::NotFound { what: Kind::Token, id: 0 }),
        }
    }
}
