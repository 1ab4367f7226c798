//! Tests of rule 60 for a peer that returns only after the restored voters have passed its log index.

use shoal_engine::mutants::Mutant;
use shoal_state::hex::Hex;
use shoal_state::{ClusterState, Command, MemberState, Proposal, Severity, TimelineTail, fixture};
use shoal_types::PeerId;

use super::cluster::TestCluster;
use super::pair::without_and_with;

const VOTER: u64 = 3;
const FOLLOWER: u64 = 4;

fn event(code: &str) -> Command {
    let (message, subject) = ("a change".into(), "cluster".into());
    Command::RecordEvent { severity: Severity::Info, code: code.into(), message, subject }
}

fn commit(cluster: &mut TestCluster, code: &str, count: usize) {
    (0..count).for_each(|_| drop(cluster.ok(1, event(code))));
}

fn stop_all(cluster: &mut TestCluster) {
    cluster.known.insert(FOLLOWER, cluster.state(FOLLOWER).clone());
    (1..=4).for_each(|id| cluster.stop(id));
    cluster.network.clear();
}

/// Returns a cluster in which all peers but the stopped `absent` have been restored, and have lost 20 events.
/// With `reuses_term`, their next leader has the term of those events.
fn restored_without(absent: u64, reuses_term: bool) -> TestCluster {
    let mut cluster = TestCluster::new(23, 4);
    cluster.settings.compact_entries = Some(128);
    cluster.add_voter(2);
    cluster.add_voter(3);
    cluster.run_ms(6_000);
    let others = Vec::from_iter((1..=4).filter(|id| *id != absent));
    let images = Vec::from_iter(others.iter().map(|id| (*id, cluster.dirs[id].copy())));
    if reuses_term {
        stop_all(&mut cluster);
        (1..=4).for_each(|id| cluster.start(id));
    }
    commit(&mut cluster, "lost", 20);
    cluster.compare();
    stop_all(&mut cluster);
    cluster.dirs.extend(images);
    cluster.known.retain(|id, _| *id == absent);
    others.into_iter().for_each(|id| cluster.start(id));
    cluster
}

fn keeps_its_history(cluster: &TestCluster, peer: u64) -> bool {
    let has = |code: &str| cluster.state(peer).events().iter().any(|one| one.code == code);
    cluster.services[&peer].rolled_back_leader().is_some() && has("lost") && !has("instead")
}

/// 40 entries pass the index of the absent peer, and 300 also compact the log.
#[test]
fn a_peer_that_returns_late_does_not_follow_restored_voters() {
    let cases =
        [(VOTER, false, 300), (VOTER, true, 300), (FOLLOWER, false, 40), (FOLLOWER, true, 300)];
    for case @ (peer, reuses_term, entries) in cases {
        let run = || {
            let mut cluster = restored_without(peer, reuses_term);
            commit(&mut cluster, "instead", entries);
            // The second round shows that a restart does not make the peer follow.
            (0..2).all(|_| {
                cluster.stop(peer);
                cluster.start(peer);
                cluster.run_ms(10_000);
                keeps_its_history(&cluster, peer) && cluster.services[&peer].lease_until_ms() == 0
            })
        };
        assert_eq!(without_and_with(Mutant::TimelinesNotCompared, run), [true, false], "{case:?}");
    }
}

#[test]
fn gossip_does_not_deliver_the_entries_of_restored_voters() {
    let run = || {
        let mut cluster = restored_without(FOLLOWER, false);
        commit(&mut cluster, "instead", 1);
        let leader = cluster.leader().unwrap();
        cluster.services.get_mut(&leader).unwrap().take_delta().unwrap();
        commit(&mut cluster, "instead", 40);
        let delta = cluster.services.get_mut(&leader).unwrap().take_delta().unwrap();
        cluster.start(FOLLOWER);
        let now = cluster.now();
        let follower = cluster.services.get_mut(&FOLLOWER).unwrap();
        follower.offer_delta(&delta.seal(|_| [0; 64]), |_, _, _| true, now).unwrap();
        keeps_its_history(&cluster, FOLLOWER)
    };
    assert_eq!(without_and_with(Mutant::TimelinesNotCompared, run), [true, false]);
}

fn apply(state: &mut ClusterState, command: Command) {
    let index = state.index() + 1;
    let proposal = Proposal { id: Hex::from_u128(index.into()), time_ms: 0, command };
    state.apply(index, &proposal).unwrap();
}

fn contradicts(sender: &ClusterState, recipient: &ClusterState) -> bool {
    TimelineTail::of(sender, 0).contradicts(recipient)
}

/// A leader that is resumed with its memory begins no term.
#[test]
fn the_absence_of_a_voter_distinguishes_two_histories_of_one_term() {
    let mut lost = ClusterState::genesis(fixture::genesis()).unwrap();
    lost.apply_empty(2);
    apply(&mut lost, event("common"));
    let mut resumed = lost.clone();
    (0..5).for_each(|_| apply(&mut lost, event("lost")));
    let down = Command::UpdatePeer {
        peer: PeerId(1),
        name: None,
        addresses: None,
        domains: None,
        state: Some(MemberState::Down),
        maintenance_until_ms: None,
    };
    apply(&mut resumed, down);
    assert!(contradicts(&resumed, &lost) && contradicts(&lost, &resumed));
}

#[test]
fn states_of_one_history_never_contradict_each_other() {
    let mut states = vec![ClusterState::genesis(fixture::genesis()).unwrap()];
    // More terms than a timeline keeps, of which some have no proposal.
    for step in 0..600 {
        let mut state = states[step].clone();
        if step % 5 < 3 {
            state.apply_empty(state.index() + 1);
        } else {
            apply(&mut state, event("common"));
        }
        states.push(state);
    }
    let mut recovered = states[300].clone().recover_from(PeerId(1), fixture::key(9), 0);
    recovered.apply_empty(recovered.index() + 1);
    states.push(recovered);
    for one in &states {
        assert!(states.iter().all(|other| !contradicts(one, other)), "at {}", one.index());
    }
}
