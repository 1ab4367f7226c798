//! Tests of the choice of voters and of the order of membership changes.

use std::collections::{BTreeMap, BTreeSet};

use shoal_engine::mutants::{self, Mutant};
use shoal_state::fixture::seeds;
use shoal_state::fixture::{Cluster, new_disk, new_peer};
use shoal_state::{
    Command, ConfChange, Domains, MemberState, NewPeer, RemovalReason, Target, Voters,
};
use shoal_types::rng::SeededRng;
use shoal_types::{DiskId, PeerId};

use super::*;

/// A cluster with peers in the given zones ("" for none), and their liveness.
struct Scenario {
    cluster: Cluster,
    liveness: BTreeMap<u64, Liveness>,
}

impl Scenario {
    fn new(zones: &[&str]) -> Self {
        let mut scenario = Self { cluster: Cluster::empty(), liveness: BTreeMap::new() };
        scenario.place(1, zones[0]);
        for (i, zone) in zones.iter().enumerate().skip(1) {
            scenario.join(i as u64 + 1, zone);
        }
        scenario
    }

    fn join(&mut self, n: u64, zone: &str) {
        self.cluster.ok(Command::AddPeer { peer: new_peer(n) });
        self.place(n, zone);
    }

    fn place(&mut self, n: u64, zone: &str) {
        let domains = Domains { rack: String::new(), zone: zone.to_owned() };
        self.update(n, Some(domains), None);
    }

    fn set_state(&mut self, n: u64, state: MemberState) {
        self.update(n, None, Some(state));
    }

    fn update(&mut self, n: u64, domains: Option<Domains>, state: Option<MemberState>) {
        let peer = PeerId(n);
        let name = None;
        let addresses = None;
        let maintenance_until_ms = None;
        let command =
            Command::UpdatePeer { peer, name, addresses, domains, state, maintenance_until_ms };
        self.cluster.ok(command);
    }

    fn liveness_of(&self, peer: PeerId) -> Liveness {
        self.liveness.get(&peer.0).copied().unwrap_or(Liveness::Present)
    }

    fn wanted(&self, leader: u64) -> Vec<u64> {
        let wanted =
            wanted_voters(&self.cluster.state, PeerId(leader), |peer| self.liveness_of(peer));
        wanted.into_iter().map(|peer| peer.0).collect()
    }

    fn step(&self, leader: u64) -> Option<Step> {
        let state = &self.cluster.state;
        let wanted = wanted_voters(state, PeerId(leader), |peer| self.liveness_of(peer));
        let reliability = |peer| Reliability::of(state, peer, self.liveness_of(peer));
        next_step(state.voters(), &wanted, PeerId(leader), |_| true, reliability)
    }

    /// Applies steps until none remains. Returns the changes and the final leader.
    fn settle(&mut self, mut leader: u64) -> (Vec<ConfChange>, u64) {
        let mut changes = Vec::new();
        for _ in 0..40 {
            match self.step(leader) {
                None => return (changes, leader),
                Some(Step::HandOver { to }) => leader = to.0,
                Some(Step::Change(change)) => {
                    assert_ne!(change, ConfChange::Remove { peer: PeerId(leader) });
                    let index = self.cluster.state.index() + 1;
                    assert!(self.cluster.state.apply_conf_change(index, change), "{change:?}");
                    changes.push(change);
                }
            }
        }
        panic!("the voters do not converge");
    }

    fn voters(&self) -> Vec<u64> {
        self.cluster.state.voters().voters.iter().map(|peer| peer.0).collect()
    }
}

#[test]
fn one_three_and_five_as_peers_join() {
    let mut scenario = Scenario::new(&[""]);
    let mut sizes = vec![];
    for n in 2..=8 {
        scenario.settle(1);
        sizes.push(scenario.voters().len());
        scenario.join(n, "");
    }
    assert_eq!(sizes, [1, 1, 3, 3, 5, 5, 5]);
}

#[test]
fn all_new_voters_become_learners_before_the_first_promotion() {
    let mut scenario = Scenario::new(&["", "", ""]);
    let kinds: Vec<u8> = scenario
        .settle(1)
        .0
        .into_iter()
        .map(|change| match change {
            ConfChange::AddLearner { .. } => 1,
            ConfChange::AddVoter { .. } => 2,
            ConfChange::Remove { .. } => 3,
        })
        .collect();
    assert_eq!(kinds, [1, 1, 2, 2]);
}

#[test]
fn a_learner_that_does_not_catch_up_is_waited_for() {
    let scenario = Scenario::new(&["", "", ""]);
    let mut voters = scenario.cluster.state.voters().clone();
    voters.learners = [PeerId(2), PeerId(3)].into();
    let wanted: BTreeSet<PeerId> = [PeerId(1), PeerId(2), PeerId(3)].into();
    let step =
        next_step(&voters, &wanted, PeerId(1), |peer| peer == PeerId(2), |_| Reliability::Up);
    assert_eq!(step, None);
}

/// Two of three voters are to be removed. If the one that is merely down went first, the leader
/// would be left with one that never responds.
#[test]
fn a_voter_without_its_log_is_removed_before_one_that_is_down() {
    let voters = Voters { voters: [1, 2, 3].map(PeerId).into(), learners: BTreeSet::new() };
    let wanted: BTreeSet<PeerId> = [PeerId(3)].into();
    let reliability = |peer: PeerId| match peer.0 {
        1 => Reliability::Down,
        2 => Reliability::Never,
        _ => Reliability::Up,
    };
    let step = next_step(&voters, &wanted, PeerId(3), |_| true, reliability);
    assert_eq!(step, Some(Step::Change(ConfChange::Remove { peer: PeerId(2) })));
}

#[test]
fn voters_move_to_improve_their_spread_over_zones() {
    let mut scenario = Scenario::new(&["a", "a", "a", "b", "c"]);
    scenario.liveness = [(4, Liveness::Absent), (5, Liveness::Absent)].into();
    scenario.settle(1);
    assert_eq!(scenario.voters(), [1, 2, 3], "an absent peer is not made a voter");
    scenario.liveness.clear();
    scenario.set_state(2, MemberState::Out);
    scenario.settle(1);
    assert_eq!(scenario.voters(), [1, 4, 5], "one of each zone");
}

#[test]
fn a_gone_voter_is_replaced_if_a_replacement_exists() {
    let mut scenario = Scenario::new(&["", "", "", ""]);
    scenario.settle(1);
    assert_eq!(scenario.voters(), [1, 2, 3]);
    scenario.liveness = [(3, Liveness::Absent)].into();
    assert_eq!(scenario.wanted(1), [1, 2, 3], "a short absence changes nothing");
    scenario.liveness = [(3, Liveness::Gone)].into();
    let (changes, _) = scenario.settle(1);
    assert_eq!(scenario.voters(), [1, 2, 4]);
    let expected = [
        ConfChange::AddLearner { peer: PeerId(4) },
        ConfChange::Remove { peer: PeerId(3) },
        ConfChange::AddVoter { peer: PeerId(4) },
    ];
    assert_eq!(changes, expected, "the quorum never depends on the new voter");
    scenario.liveness = [(3, Liveness::Gone), (4, Liveness::Gone)].into();
    assert_eq!(scenario.wanted(1), [1, 2, 4], "no replacement remains");
}

#[test]
fn three_voters_remain_if_a_gone_one_is_replaced_during_a_drain() {
    let mut scenario = Scenario::new(&["", "", "", ""]);
    scenario.settle(1);
    scenario.set_state(2, MemberState::Draining);
    scenario.set_liveness(&[3], Liveness::Gone);
    assert_eq!(scenario.settled_voters(1), [1, 2, 4]);
}

#[test]
fn two_peers_have_one_voter_and_a_witness_makes_three() {
    let mut scenario = Scenario::new(&["", ""]);
    assert_eq!(scenario.wanted(1), [1]);
    scenario.cluster.ok(Command::AddPeer { peer: NewPeer { witness: true, ..new_peer(3) } });
    scenario.settle(1);
    assert_eq!(scenario.voters(), [1, 2, 3]);
}

#[test]
fn a_leader_that_is_marked_out_transfers_leadership_first() {
    let mut scenario = Scenario::new(&["", "", "", ""]);
    scenario.settle(1);
    scenario.set_state(1, MemberState::Out);
    let (_, leader) = scenario.settle(1);
    assert_ne!(leader, 1);
    assert_eq!(scenario.voters(), [2, 3, 4]);
    let mut scenario = Scenario::new(&["", "", ""]);
    scenario.settle(1);
    scenario.set_state(1, MemberState::Out);
    let (_, leader) = scenario.settle(1);
    assert_eq!(scenario.voters(), [leader]);
}

/// The operator switches off a peer after removing it.
#[test]
fn a_voter_that_is_marked_out_is_removed_first() {
    let voters = || {
        let mut scenario = Scenario::new(&["", "", ""]);
        scenario.settle(1);
        scenario
    };
    let mut scenario = voters();
    scenario.set_state(3, MemberState::Out);
    assert_eq!(scenario.settle(1).0, [3, 2].map(|n| ConfChange::Remove { peer: PeerId(n) }));
    let mut scenario = voters();
    scenario.set_state(1, MemberState::Out);
    assert_eq!(scenario.step(1), Some(Step::HandOver { to: PeerId(2) }), "before any removal");
    assert_eq!(scenario.settle(1).0, [1, 3].map(|n| ConfChange::Remove { peer: PeerId(n) }));
    let mut scenario = voters();
    scenario.set_state(1, MemberState::Out);
    scenario.liveness = [(2, Liveness::Absent)].into();
    assert_eq!(scenario.step(1), Some(Step::HandOver { to: PeerId(3) }), "to a voter that is up");
}

#[test]
fn a_draining_voter_stays_until_it_is_replaced() {
    let mut scenario = Scenario::new(&["", "", ""]);
    scenario.settle(1);
    scenario.set_state(3, MemberState::Draining);
    assert_eq!(scenario.wanted(1), [1, 2, 3], "else one peer would decide alone");
    scenario.join(4, "");
    let (changes, _) = scenario.settle(1);
    assert_eq!(scenario.voters(), [1, 2, 4]);
    assert_eq!(changes.last(), Some(&ConfChange::Remove { peer: PeerId(3) }));
    scenario.set_state(2, MemberState::Draining);
    assert_eq!(scenario.wanted(1), [1, 2, 4], "a draining peer is no replacement");
    scenario.set_state(2, MemberState::Out);
    assert_eq!(scenario.wanted(1), [1]);
}

#[test]
fn a_drain_does_not_add_voters() {
    let mut scenario = Scenario::new(&["", "", "", ""]);
    scenario.settle(1);
    scenario.set_state(3, MemberState::Draining);
    scenario.join(5, "");
    assert_eq!(scenario.wanted(1), [1, 2, 4]);
    scenario.join(6, "");
    assert_eq!(scenario.wanted(1), [1, 2, 4, 5, 6]);
}

#[test]
fn a_voter_that_lost_its_log_is_excluded_permanently() {
    let mut scenario = Scenario::new(&["", "", "", ""]);
    scenario.settle(1);
    scenario.cluster.ok(Command::NeverVote { peer: PeerId(2) });
    scenario.settle(1);
    assert_eq!(scenario.voters(), [1, 3, 4]);
    let index = scenario.cluster.state.index() + 1;
    let again = ConfChange::AddLearner { peer: PeerId(2) };
    assert!(
        !scenario.cluster.state.apply_conf_change(index, again),
        "the state machine rejects it too"
    );
}

#[test]
fn random_changes_always_converge() {
    for seed in seeds(200) {
        let mut random = SeededRng::new(seed);
        let zones = ["", "a", "b", "c"];
        let count = 1 + random.below(8) as usize;
        let zones: Vec<&str> = (0..count).map(|_| *random.pick(&zones).unwrap()).collect();
        let mut scenario = Scenario::new(&zones);
        let mut leader = 1;
        for _ in 0..12 {
            let peer = 1 + random.below(count as u64);
            match random.below(4) {
                0 => drop(scenario.liveness.insert(peer, Liveness::Absent)),
                1 if peer != leader => drop(scenario.liveness.insert(peer, Liveness::Gone)),
                2 => drop(scenario.liveness.remove(&peer)),
                _ => scenario
                    .set_state(peer, *random.pick(&[MemberState::In, MemberState::Out]).unwrap()),
            }
            scenario.liveness.remove(&leader);
            (_, leader) = scenario.settle(leader);
            let voters = scenario.voters();
            assert!(!voters.is_empty() && voters.len() <= VOTERS_WANTED_MAX);
            assert!(scenario.cluster.state.voters().learners.is_empty());
            assert_eq!(scenario.settle(leader).0, [], "the result is stable");
            leader = if voters.contains(&leader) { leader } else { voters[0] };
            scenario.liveness.remove(&leader);
        }
    }
}

impl Scenario {
    fn set_liveness(&mut self, peers: &[u64], liveness: Liveness) {
        self.liveness.extend(peers.iter().map(|peer| (*peer, liveness)));
    }

    fn settled_voters(&mut self, leader: u64) -> Vec<u64> {
        self.settle(leader);
        self.voters()
    }

    fn set_tie_breaker(&mut self) {
        let breaker = Some(shoal_state::TieBreaker::Operator);
        self.cluster.ok(Command::SetTieBreaker { breaker, expected: 0 });
    }
}

#[test]
fn the_voters_shrink_to_the_survivors_of_a_site_and_grow_back() {
    let mut scenario = Scenario::new(&["east", "east", "west", "west", "third"]);
    scenario.settle(1);
    scenario.set_liveness(&[3], Liveness::Gone);
    scenario.set_liveness(&[4], Liveness::Absent);
    assert_eq!(scenario.settled_voters(1), [1, 2, 3, 4, 5]);
    scenario.set_liveness(&[4], Liveness::Gone);
    mutants::enable(Some(Mutant::LostZoneKeepsVotes));
    assert_eq!(scenario.settled_voters(1), [1, 2, 3, 4, 5]);
    mutants::enable(None);
    assert_eq!(scenario.settled_voters(1), [1, 2, 5]);
    scenario.set_liveness(&[5], Liveness::Gone);
    assert_eq!(scenario.settled_voters(1), [1, 2, 5], "one voter would have no margin either");
    scenario.set_liveness(&[3, 4, 5], Liveness::Present);
    assert_eq!(scenario.settled_voters(1), [1, 2, 3, 4, 5]);
}

#[test]
fn the_successor_of_one_of_two_peers_votes_only_once_it_has_the_data() {
    // Peer 2 is dead, and peer 1 has continued alone.
    let mut scenario =
        Scenario { cluster: Cluster::new(2), liveness: [(2, Liveness::Gone)].into() };
    scenario.set_tie_breaker();
    let target = Target::Disk(DiskId(2));
    scenario.cluster.ok(Command::PgRemove { target, reason: RemovalReason::Ordered, only: None });
    scenario.join(3, "");
    assert_eq!(scenario.wanted(1), [1], "it has no disk");
    scenario.cluster.ok(Command::AddDisk { disk: new_disk(3, 3) });
    assert_eq!(scenario.wanted(1), [1], "its disk is empty");
}

#[test]
fn two_sites_with_a_tie_breaker_have_one_voter_each() {
    let mut scenario = Scenario::new(&["east", "east", "west", "west"]);
    assert_eq!(scenario.settled_voters(1), [1, 2, 3]);
    scenario.set_tie_breaker();
    scenario.set_liveness(&[3], Liveness::Absent);
    assert_eq!(scenario.settled_voters(1), [1, 2, 3], "the last two would have no quorum");
    scenario.set_liveness(&[3], Liveness::Present);
    mutants::enable(Some(Mutant::TwoSitesKeepMajority));
    assert_eq!(scenario.settled_voters(1), [1, 2, 3]);
    mutants::enable(None);
    assert_eq!(scenario.settled_voters(1), [1, 3]);
    // The west is lost, and peer 1 continues alone.
    scenario.set_liveness(&[3, 4], Liveness::Absent);
    let index = scenario.cluster.state.index() + 1;
    let peer = PeerId(3);
    assert!(scenario.cluster.state.apply_conf_change(index, ConfChange::Remove { peer }));
    assert_eq!(scenario.settled_voters(1), [1, 2]);
    scenario.set_liveness(&[4], Liveness::Present);
    assert_eq!(scenario.settled_voters(1), [1, 4]);
    scenario.set_liveness(&[3], Liveness::Present);
    scenario.join(5, "third");
    assert_eq!(scenario.settled_voters(1), [1, 2, 3, 4, 5]);
}
