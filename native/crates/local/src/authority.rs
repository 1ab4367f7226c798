//! Decides what one peer does about the keys of the cluster's authority
//! (`docs/decisions/0101-the-authority-rotates-in-two-steps.md`). The caller stores the keys, and
//! knows them here by their public halves.

use shoal_state::hex::PublicKey;
use shoal_state::{ClusterState, MemberState};
use shoal_types::PeerId;

/// What the cluster state requires of one peer. That state must not be older than any on which the
/// peer has acted before, because a key that it does not name is deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AuthorityDuty {
    /// The key of the authority.
    pub current: PublicKey,
    /// The key of its successor, during a rotation.
    pub next: Option<PublicKey>,
    /// Whether the peer may receive both keys.
    pub is_entitled: bool,
    is_listed_as_holder: bool,
    has_rotated: bool,
}

/// What a peer's directory holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredAuthority {
    /// The key in the file of the authority.
    pub current: Option<PublicKey>,
    /// The key in the file of its successor.
    pub next: Option<PublicKey>,
    /// The key that has signed the peer's membership record.
    pub signer: PublicKey,
}

/// What a peer has to do next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuthorityStep {
    /// Replaces the stored key with its stored successor.
    Promote,
    /// Deletes a successor whose rotation was cancelled or superseded.
    DeleteNext,
    /// Deletes a key that a rotation has replaced.
    DeleteCurrent,
    /// Signs the peer's membership record with the current key.
    Sign,
    /// Proposes whether the peer stores the next key.
    Report {
        /// The next key.
        key: PublicKey,
        /// Whether it is stored.
        is_held: bool,
    },
    /// Requests the keys from the other voters.
    Fetch,
}

impl AuthorityDuty {
    /// Returns the duty of `peer`. A voter that is being removed is entitled to no key.
    pub fn of(state: &ClusterState, peer: PeerId) -> Self {
        let authority = state.access().authority();
        let next = authority.next.as_ref();
        let stays = state.peers().get(&peer).is_some_and(|one| one.state != MemberState::Out);
        Self {
            current: state.authority_key(),
            next: next.map(|next| next.key),
            is_entitled: stays && state.voters().voters.contains(&peer),
            is_listed_as_holder: next.is_some_and(|next| next.holders.contains(&peer)),
            has_rotated: authority.rotated_ms.is_some(),
        }
    }

    /// Returns the next step, or `None` if `stored` agrees with the cluster state.
    pub fn step(&self, stored: &StoredAuthority) -> Option<AuthorityStep> {
        if stored.next == Some(self.current) {
            return Some(AuthorityStep::Promote);
        }
        if stored.next.is_some() && stored.next != self.next {
            return Some(AuthorityStep::DeleteNext);
        }
        let has_current = stored.current == Some(self.current);
        if stored.current.is_some() && !has_current && self.has_rotated {
            return Some(AuthorityStep::DeleteCurrent);
        }
        if has_current && stored.signer != self.current {
            return Some(AuthorityStep::Sign);
        }
        let is_held = stored.next.is_some();
        if let Some(key) = self.next
            && is_held != self.is_listed_as_holder
        {
            return Some(AuthorityStep::Report { key, is_held });
        }
        let has_all = has_current && stored.next == self.next;
        (self.is_entitled && !has_all).then_some(AuthorityStep::Fetch)
    }
}
