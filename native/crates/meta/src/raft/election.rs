//! Deterministic election timeouts. They replace the library's random ones, so that equal seeds
//! give equal runs.

use std::collections::BTreeSet;

use raft::StateRole;
use shoal_types::PeerId;

/// The inputs that determine one peer's election timeout.
#[derive(Clone, Copy, Debug)]
pub struct Elector<'a> {
    pub seed: u64,
    pub peer: PeerId,
    pub voters: &'a BTreeSet<PeerId>,
}

impl Elector<'_> {
    /// Returns the election timeout in ticks, in `min..2 * min`.
    ///
    /// Two peers that campaign together split the vote and force a second election, so followers
    /// are staggered by rank. Retries use a hash instead, or the same two candidates could collide
    /// every time.
    pub fn timeout_ticks(&self, term: u64, role: StateRole, min: usize) -> usize {
        match role {
            StateRole::Follower => self.staggered(term, min),
            StateRole::PreCandidate => min + self.hashed(term, 2, min),
            StateRole::Candidate => min + self.hashed(term, 3, min),
            StateRole::Leader => min + self.hashed(term, 4, min),
        }
    }

    /// Returns the ticks after which a follower campaigns if `leader` is known to be dead. The survivors
    /// keep their order, and each has two ticks in which to win.
    pub fn hurried_ticks(&self, term: u64, leader: PeerId, min: usize) -> usize {
        let own = self.staggered(term, min);
        let is_earlier =
            |&&peer: &&PeerId| peer != leader && Self { peer, ..*self }.staggered(term, min) < own;
        1 + 2 * self.voters.iter().filter(is_earlier).count()
    }

    /// Spreads the voters over the range, in an order that rotates with the term. The result is
    /// never `min`, because the other voters might then still consider the leader alive and reject
    /// the vote.
    fn staggered(&self, term: u64, min: usize) -> usize {
        let count = self.voters.len().max(1);
        let rank = (self.voters.range(..self.peer).count() + term as usize % count) % count;
        min + 1 + rank * (min - 1) / count
    }

    fn hashed(&self, term: u64, role: u64, below: usize) -> usize {
        let mixed = [self.seed, self.peer.0, term, role].into_iter().fold(0u64, mix);
        (mixed % below as u64) as usize
    }
}

fn mix(hash: u64, word: u64) -> u64 {
    let value = (hash ^ word).wrapping_add(0x9e37_79b9_7f4a_7c15);
    let value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ (value >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn voters_have_distinct_timeouts_and_each_is_first_in_some_term() {
        for count in 1..=7 {
            let voters: BTreeSet<PeerId> = (1..=count).map(|id| PeerId(id * 3)).collect();
            let mut first = BTreeSet::new();
            for term in 1..=count {
                let ticks = |peer: &PeerId| {
                    let elector = Elector { seed: peer.0, peer: *peer, voters: &voters };
                    elector.timeout_ticks(term, StateRole::Follower, 10)
                };
                let all: BTreeSet<usize> = voters.iter().map(ticks).collect();
                assert_eq!(all.len(), voters.len(), "{count} voters, term {term}");
                assert!(all.iter().all(|ticks| (11..20).contains(ticks)));
                first.insert(voters.iter().copied().min_by_key(ticks));
            }
            assert_eq!(first.len(), voters.len());
        }
    }
}
