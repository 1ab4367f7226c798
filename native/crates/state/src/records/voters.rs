//! The Raft membership. It changes by one peer at a time, so joint consensus is never needed.

use std::collections::BTreeSet;

use serde::Serialize;
use shoal_types::PeerId;

use crate::codec::{codec_enum, codec_struct};
use crate::limits::VOTERS_MAX;

/// The members of the Raft group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Voters {
    /// The peers that vote.
    pub voters: BTreeSet<PeerId>,
    /// The peers that receive the log but do not vote yet.
    pub learners: BTreeSet<PeerId>,
}

/// A change of the Raft membership by one peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConfChange {
    /// Adds a learner.
    AddLearner {
        /// A peer that is not a Raft member yet.
        peer: PeerId,
    },
    /// Promotes a learner, or adds a voter.
    AddVoter {
        /// A peer that is not a voter yet.
        peer: PeerId,
    },
    /// Removes a voter or learner.
    Remove {
        /// Any Raft member except the last voter.
        peer: PeerId,
    },
}

impl ConfChange {
    /// Returns the peer that the change concerns.
    pub fn peer(self) -> PeerId {
        match self {
            Self::AddLearner { peer } | Self::AddVoter { peer } | Self::Remove { peer } => peer,
        }
    }
}

impl Voters {
    /// Returns whether `peer` is the only voter.
    pub fn is_only(&self, peer: PeerId) -> bool {
        self.voters.len() == 1 && self.voters.contains(&peer)
    }

    /// Returns the other voter, if `peer` is one of exactly two.
    pub fn other_of_two(&self, peer: PeerId) -> Option<PeerId> {
        let is_one_of_two = self.voters.len() == 2 && self.voters.contains(&peer);
        self.voters.iter().copied().find(|voter| is_one_of_two && *voter != peer)
    }

    /// Returns whether `peer` is a voter or a learner.
    pub fn contains(&self, peer: PeerId) -> bool {
        self.voters.contains(&peer) || self.learners.contains(&peer)
    }

    /// Returns whether `change` has an effect, leaves at least one voter and stays within the
    /// limits. Every peer ignores a committed change that does not.
    pub fn allows(&self, change: ConfChange) -> bool {
        let peer = change.peer();
        let last = self.voters.len() == 1 && self.voters.contains(&peer);
        match change {
            ConfChange::AddLearner { .. } => {
                !self.contains(peer) && self.learners.len() < VOTERS_MAX
            }
            ConfChange::AddVoter { .. } => {
                !self.voters.contains(&peer) && self.voters.len() < VOTERS_MAX
            }
            ConfChange::Remove { .. } => self.contains(peer) && !last,
        }
    }

    /// Applies `change`.
    ///
    /// # Panics
    /// If [`Self::allows`] rejects it.
    pub fn change(&mut self, change: ConfChange) {
        assert!(self.allows(change), "checked before: {change:?} on {self:?}");
        let peer = change.peer();
        self.voters.remove(&peer);
        self.learners.remove(&peer);
        match change {
            ConfChange::AddLearner { .. } => self.learners.insert(peer),
            ConfChange::AddVoter { .. } => self.voters.insert(peer),
            ConfChange::Remove { .. } => true,
        };
    }
}

codec_struct!(Voters { voters, learners });
codec_enum!(ConfChange: u8 { 1 => AddLearner { peer }, 2 => AddVoter { peer }, 3 => Remove { peer } });
