//! From the voters there are to those there should be, one change at a time.

use std::collections::BTreeSet;

use shoal_engine::mutants::{Mutant, is_enabled};
use shoal_types::PeerId;

use super::Attendance;
use crate::state::{ClusterState, ConfChange, MemberState, Voters};

/// Whether a voter answers, the least useful first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Answers {
    /// It lost its log, or was taken out and is away: never again.
    Never,
    /// It is away, and may come back.
    NotNow,
    /// It was taken out: people may switch it off at any moment.
    ForNow,
    Now,
}

impl Answers {
    pub fn of(state: &ClusterState, peer: PeerId, seen: Attendance) -> Self {
        let forgets = state.maintenance().never_vote.contains(&peer);
        let is_out = state.peers().get(&peer).is_some_and(|peer| peer.state == MemberState::Out);
        match (seen, is_out) {
            _ if forgets && !is_enabled(Mutant::HealthyVoterRemovedFirst) => Self::Never,
            (Attendance::Present, true) => Self::ForNow,
            (Attendance::Present, false) => Self::Now,
            (Attendance::Absent | Attendance::Gone, true) => Self::Never,
            (Attendance::Absent | Attendance::Gone, false) => Self::NotNow,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Change(ConfChange),
    /// The leader itself is to go: somebody else leads first, and then removes it.
    HandOver {
        to: PeerId,
    },
}

/// NEW VOTERS COME BEFORE OLD ONES GO, and all new ones learn before the first of them votes: with
/// one voter more than half must answer of a larger number, and a learner has nothing to answer.
pub fn next_step(
    voters: &Voters,
    wanted: &BTreeSet<PeerId>,
    leader: PeerId,
    has_caught_up: impl Fn(PeerId) -> bool,
    answers: impl Fn(PeerId) -> Answers,
) -> Option<Step> {
    let change = |change| Some(Step::Change(change));
    let mut superfluous = voters.learners.iter().filter(|peer| !wanted.contains(peer));
    if let Some(peer) = superfluous.next() {
        return change(ConfChange::Remove { peer: *peer });
    }
    let missing: Vec<PeerId> = wanted.difference(&voters.voters).copied().collect();
    if let Some(peer) = missing.iter().find(|peer| !voters.learners.contains(peer)) {
        return change(ConfChange::AddLearner { peer: *peer });
    }
    if let Some(peer) = missing.first() {
        let all = missing.iter().all(|peer| has_caught_up(*peer));
        return all.then_some(Step::Change(ConfChange::AddVoter { peer: *peer }));
    }
    let mut extra: Vec<PeerId> = voters.voters.difference(wanted).copied().collect();
    // WHO NEVER ANSWERS GOES FIRST, then who does not now, then who was taken out: were another one removed
    // before it, those that are left might have no majority any more, whoever comes back.
    // A LEADER THAT WAS TAKEN OUT HANDS OVER BEFORE THAT: the next one changes no voters for a while, and
    // until then the others must be able to decide without it.
    let leaves = |peer| peer == leader && answers(peer) == Answers::ForNow;
    extra.sort_by_key(|peer| (!leaves(*peer), answers(*peer), *peer == leader, *peer));
    match extra.first() {
        Some(peer) if *peer != leader => change(ConfChange::Remove { peer: *peer }),
        Some(_) => {
            let mut others = wanted.iter().chain(&voters.voters).filter(|peer| **peer != leader);
            let to = others.find(|peer| answers(**peer) == Answers::Now);
            to.map(|to| Step::HandOver { to: *to })
        }
        None => None,
    }
}
