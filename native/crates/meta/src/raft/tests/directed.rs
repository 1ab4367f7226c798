//! Directed tests of elections, membership changes, snapshots and reads.

use shoal_state::hex::Hex;
use shoal_state::{Applied, Command, ConfChange, Severity, fixture};
use shoal_types::PeerId;

use super::cluster::{Faults, TestCluster};
use crate::log_store::{HardState, LogEntry, LogStore, MemDir, Payload, ProposalBytes};
use crate::mutants::{self, Mutant};
use crate::raft::*;

fn event() -> Command {
    let code = "test".into();
    let message = "m".into();
    let subject = "s".into();
    Command::RecordEvent { severity: Severity::Info, code, message, subject }
}

fn three() -> TestCluster {
    let mut cluster = TestCluster::new(1, 4);
    cluster.add_voter(2);
    cluster.add_voter(3);
    cluster
}

#[test]
fn one_voter_commits_alone_and_survives_a_restart() {
    let mut cluster = TestCluster::new(1, 1);
    for _ in 0..100 {
        cluster.propose_on(1, event()).unwrap();
    }
    cluster.run(3);
    let before = cluster.state(1).encode();
    let index = cluster.state(1).index();
    cluster.crash(1);
    cluster.start(1);
    cluster.run_until("replayed", |c| c.state(1).index() > index);
    assert_eq!(cluster.history.len(), 100);
    assert_eq!(cluster.state(1).events().len(), 100);
    assert_ne!(cluster.state(1).encode(), before, "the index moved with the new term");
}

#[test]
fn one_becomes_three_and_the_log_is_compacted() {
    let mut cluster = three();
    for _ in 0..200 {
        let leader = cluster.leader().unwrap();
        cluster.propose_on(leader, event()).unwrap();
        cluster.tick();
    }
    cluster.heal_and_compare();
    assert!(cluster.dirs[&1].len("log") < 40_000, "{}", cluster.dirs[&1].len("log"));
}

/// The log holds the removal of the other voter. Unless its commit is durable too, the remaining
/// voter would request a vote that never comes.
#[test]
fn the_last_of_two_voters_leads_alone_after_a_restart() {
    let mut cluster = TestCluster::new(1, 2);
    cluster.add_voter(2);
    let last = cluster.leader().unwrap();
    let removed = 3 - last;
    assert!(cluster.change(ConfChange::Remove { peer: PeerId(removed) }));
    let is_removed = |c: &TestCluster| !c.state(last).voters().contains(PeerId(removed));
    cluster.run_until("removed", is_removed);
    cluster.nodes.remove(&removed);
    cluster.crash(last);
    cluster.start(last);
    cluster.run_until("the sole voter leads", |c| c.leader() == Some(last));
}

#[test]
fn an_isolated_leader_steps_down_and_another_is_elected() {
    let mut cluster = three();
    cluster.run(5);
    let old = cluster.leader().unwrap();
    cluster.isolated = vec![old];
    let lost = cluster.propose_on(old, event()).unwrap();
    cluster.run_until("steps down", |c| !c.node(old).is_leader());
    cluster.run_until("another", |c| c.leader().is_some_and(|l| l != old));
    let new = cluster.leader().unwrap();
    cluster.run_until("settled", |c| c.node(new).is_established_leader());
    let kept = cluster.propose_on(new, event()).unwrap();
    cluster.heal_and_compare();
    let has = |id| cluster.history.values().any(|(proposal, _)| *proposal == id);
    assert!(has(kept) && !has(lost));
}

/// The first copy of a message replaces and commits the old leader's last entry, and the second one is
/// checked before that is written.
#[test]
fn a_busy_former_leader_does_not_take_its_successor_for_restored() {
    let rollbacks_seen = |mutant| {
        mutants::enable(mutant);
        let mut cluster = three();
        cluster.run(5);
        let old = cluster.leader().unwrap();
        cluster.isolated = vec![old];
        cluster.propose_on(old, event()).unwrap();
        cluster.run_until("another", |c| c.leader().is_some_and(|l| l != old));
        cluster.run(20);
        cluster.batches = true;
        cluster.faults = Faults { duplicate: 100, ..Faults::default() };
        cluster.isolated.clear();
        cluster.run(20);
        mutants::enable(None);
        assert_eq!(cluster.state(old).index(), cluster.state(cluster.leader().unwrap()).index());
        cluster.rollbacks_seen
    };
    assert_eq!(rollbacks_seen(None), 0);
    assert_ne!(rollbacks_seen(Some(Mutant::UnwrittenEntriesIgnored)), 0);
}

/// With pre-vote, a peer raises its term only if it could win the election.
#[test]
fn a_returning_follower_does_not_depose_the_leader() {
    let mut cluster = three();
    cluster.run(5);
    let leader = cluster.leader().unwrap();
    let term = cluster.node(leader).term();
    let follower = if leader == 2 { 3 } else { 2 };
    cluster.isolated = vec![follower];
    cluster.run(200);
    assert_eq!(cluster.node(follower).term(), term);
    cluster.heal_and_compare();
    assert_eq!((cluster.leader(), cluster.node(leader).term()), (Some(leader), term));
}

#[test]
fn reads_complete_only_after_a_quorum_confirms_the_leader() {
    let mut cluster = three();
    cluster.run(5);
    let leader = cluster.leader().unwrap();
    let follower = if leader == 2 { 3 } else { 2 };
    let read = |cluster: &mut TestCluster, id: u64, context| {
        let asked = cluster.nodes.get_mut(&id).unwrap().read_index(context).unwrap();
        cluster.pump(id);
        asked
    };
    let other = Some(PeerId(leader));
    assert_eq!(read(&mut cluster, follower, 1), Err(NotProposed::NotLeader { leader: other }));
    read(&mut cluster, leader, 2).unwrap();
    assert!(cluster.reads.is_empty(), "no quorum has confirmed yet");
    cluster.run(5);
    assert_eq!(cluster.reads, [(leader, 2)]);
    cluster.isolated = vec![leader];
    read(&mut cluster, leader, 3).unwrap();
    cluster.run(60);
    assert_eq!(cluster.reads, [(leader, 2)], "a deposed leader's read never comes back");
}

#[test]
fn leadership_is_transferred_before_the_leader_is_removed() {
    let mut cluster = three();
    cluster.run(5);
    let old = cluster.leader().unwrap();
    assert!(!cluster.change(ConfChange::Remove { peer: PeerId(old) }), "not while it leads");
    let next = if old == 1 { 2 } else { 1 };
    cluster.nodes.get_mut(&old).unwrap().transfer_leadership(PeerId(next)).unwrap();
    cluster.pump(old);
    cluster.run_until("handed over", |c| c.leader() == Some(next));
    assert!(cluster.change(ConfChange::Remove { peer: PeerId(old) }));
    cluster.run_until("removed", |c| !c.state(next).voters().contains(PeerId(old)));
    cluster.propose_on(next, event()).unwrap();
    cluster.run(20);
    assert!(!cluster.nodes[&old].is_leader());
    assert!(cluster.nodes.values().all(|node| node.incidents().0 == 0));
}

/// The entry that removes the leader was proposed by the leader before it.
#[test]
fn a_leader_removed_by_an_older_entry_steps_down() {
    let mut cluster = three();
    cluster.run(5);
    let old = cluster.leader().unwrap();
    let next = if old == 1 { 2 } else { 1 };
    assert!(cluster.change(ConfChange::Remove { peer: PeerId(next) }));
    // The entry arrives but the acknowledgements do not, so its commit is uncertain.
    cluster.run(1);
    cluster.isolated = vec![old];
    cluster.faults = Faults { delay: 3, ..Faults::default() };
    // The peer that the entry removes may become the leader that commits it.
    cluster.run_until("the removal commits", |c| {
        let others = c.nodes.iter().filter(|(id, _)| **id != old);
        let mut states = others.filter_map(|(_, node)| node.state());
        states.any(|state| !state.voters().contains(PeerId(next)))
    });
    cluster.isolated.clear();
    cluster.run(100);
    let leader = cluster.leader().unwrap();
    assert_eq!(cluster.state(leader).voters().contains(PeerId(next)), leader == next);
    cluster.propose_on(leader, event()).unwrap();
    cluster.run(30);
    assert!(cluster.history.len() > 3);
}

#[test]
fn a_joiner_far_behind_starts_from_a_snapshot() {
    let mut cluster = TestCluster::new(3, 2);
    for _ in 0..300 {
        cluster.propose_on(1, event()).unwrap();
    }
    cluster.run(3);
    cluster.faults = Faults { loss: 30, duplicate: 10, delay: 2 };
    cluster.add_voter(2);
    cluster.heal_and_compare();
    assert_eq!(cluster.state(2).counters(), cluster.state(1).counters());
}

#[test]
fn a_voter_that_lost_its_disk_drops_messages_without_a_panic() {
    let mut cluster = three();
    cluster.run(20);
    let victim = if cluster.leader() == Some(3) { 2 } else { 3 };
    cluster.nodes.remove(&victim);
    cluster.dirs.insert(victim, MemDir::new());
    cluster.start(victim);
    cluster.run(60);
    let (panics, refused) = cluster.node(victim).incidents();
    assert_eq!(panics, 0);
    assert!(refused > 0, "heartbeats commit what its log does not hold");
    assert!(!cluster.node(victim).is_voter(), "it never votes under the old id");
    cluster.nodes.remove(&victim);
    assert!(cluster.change(ConfChange::Remove { peer: PeerId(victim) }));
    cluster.run(20);
    let leader = cluster.leader().unwrap();
    assert!(!cluster.state(leader).voters().contains(PeerId(victim)));
}

#[test]
fn an_unknown_committed_command_stops_the_peer() {
    let mut unknown = fixture_proposal();
    unknown[24..26].fill(0xff);
    let cluster = TestCluster::new(1, 1);
    let dir = cluster.dirs[&1].clone();
    let index = cluster.state(1).index() + 1;
    let term = cluster.node(1).term();
    drop(cluster);
    let mut log = crate::log_store::DirLog::open(dir.clone(), Hex([7; 16]), 1);
    log.load().unwrap();
    let payload = Payload::Proposal { bytes: ProposalBytes(unknown.into()) };
    let entry = LogEntry { index, term, payload };
    log.append(HardState { term, vote: 1, commit: index }, &[entry]).unwrap();
    let mut node = RaftNode::open(RaftConfig::new(PeerId(1), 1), log).unwrap();
    let fatal = node.ready().expect_err("stops");
    assert!(matches!(fatal, Fatal::UnknownCommand { index: at, .. } if at == index), "{fatal}");
}

fn fixture_proposal() -> Vec<u8> {
    let proposal = shoal_state::Proposal { id: Hex([1; 16]), time_ms: 0, command: event() };
    proposal.encode().unwrap()
}

#[test]
fn a_failing_disk_is_fatal() {
    let mut cluster = TestCluster::new(1, 1);
    cluster.dirs[&1].fail_after(1);
    let node = cluster.nodes.get_mut(&1).unwrap();
    let proposal = shoal_state::Proposal::decode(&fixture_proposal()).unwrap();
    node.propose(&proposal).unwrap().unwrap();
    assert!(matches!(node.ready(), Err(Fatal::Log(_))));
}

#[test]
fn a_race_for_a_token_is_decided_by_log_order() {
    let mut cluster = three();
    let leader = cluster.leader().unwrap();
    let hash = fixture::key(1);
    let expires_ms = cluster.now + 10_000;
    cluster
        .propose_on(leader, Command::CreateToken { hash, expires_ms, witness: false, grants: None })
        .unwrap();
    let race: Vec<_> = [10, 11]
        .map(|n| Command::UseToken { hash, peer: fixture::new_peer(n) })
        .into_iter()
        .map(|command| cluster.propose_on(leader, command).unwrap())
        .collect();
    cluster.run_until("both answered", |c| {
        race.iter().all(|id| c.history.values().any(|(proposal, _)| proposal == id))
    });
    let won = |id| {
        let (_, outcome) = cluster.history.values().find(|(proposal, _)| *proposal == id).unwrap();
        matches!(outcome, Ok(Applied::Peer { .. }))
    };
    assert_eq!(race.into_iter().filter(|id| won(*id)).count(), 1);
    cluster.heal_and_compare();
}

/// The library is rebuilt from the durable log. The state is outside it, so the cluster continues.
#[test]
fn the_library_is_rebuilt_after_a_panic() {
    let mut cluster = three();
    for round in 0..6 {
        cluster.run(20);
        let leader = cluster.leader().unwrap();
        cluster.propose_on(leader, event()).unwrap();
        let victim = if round % 2 == 0 { leader } else { 1 + leader % 3 };
        let before = cluster.state(victim).index();
        let node = cluster.nodes.get_mut(&victim).unwrap();
        let died = node.call(|_| panic!("simulated library panic")).unwrap();
        assert!(died.is_none());
        cluster.pump(victim);
        assert!(cluster.state(victim).index() >= before, "nothing applied is lost");
        cluster.run_until("a leader", |c| c.leader().is_some());
    }
    let rebuilt: u64 = cluster.nodes.values().map(|node| node.incidents().0).sum();
    assert_eq!(rebuilt, 6);
    cluster.heal_and_compare();
    let events = cluster.state(1).events().iter().filter(|event| event.code == "test");
    assert_eq!(events.count(), 6, "what was sent before the panic is committed after it");
}
