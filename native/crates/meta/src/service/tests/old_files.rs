//! Tests of the start from files that begin below the oldest supported level (docs/internals/formats.md).
//! Applying an entry to a state of such a level violates an invariant, so these tests would notice it.

use shoal_state::hex::Hex;
use shoal_state::level::{OLDEST, TooOld};
use shoal_state::{ClusterState, Command, ConfChange, Proposal, fixture};
use shoal_types::PeerId;

use super::cluster::{TestCluster, V};
use crate::follow::FollowReply;
use crate::log_store::{Dir, DirLog, LogEntry, LogStore, MemDir, Payload, ProposalBytes, Snapshot};
use crate::raft::{Fatal, OutdatedFiles, check_snapshot};
use crate::service::ServiceMessage;

const TOO_OLD: TooOld = TooOld { level: OLDEST - 1 };

fn three_voters() -> TestCluster {
    let mut cluster = TestCluster::at_level(1, 4, OLDEST);
    (2..=3).for_each(|peer| cluster.add_voter(peer));
    rename(&mut cluster, "before");
    cluster
}

fn rename(cluster: &mut TestCluster, name: &str) {
    cluster.ok(1, Command::RenameVolume { volume: V, name: name.into() });
    cluster.compare();
    let mut states = cluster.services.values().map(|service| service.state().unwrap());
    assert!(states.all(|state| state.volumes()[&V].name == name));
}

fn log_of(cluster: &TestCluster, peer: u64) -> DirLog<MemDir> {
    DirLog::open(cluster.dirs[&peer].clone(), fixture::genesis().cluster_id, peer)
}

/// Stops a peer cleanly, which caches its state.
fn shut_down(cluster: &mut TestCluster, peer: u64) {
    cluster.known.insert(peer, cluster.state(peer).clone());
    cluster.stop(peer);
}

/// Makes the log of a stopped peer look as if the level had been raised after its snapshot.
fn age_snapshot(cluster: &TestCluster, peer: u64) {
    let mut log = log_of(cluster, peer);
    let found = log.load().unwrap();
    let snapshot = found.snapshot.unwrap();
    let state = ClusterState::decode(&snapshot.state).unwrap();
    let aged = Snapshot { state: state.at_level(TOO_OLD.level).encode().into(), ..snapshot };
    log.replace(&aged, found.hard_state, found.start, &found.entries).unwrap();
}

fn age_cache(cluster: &mut TestCluster, peer: u64) {
    let aged = cluster.known[&peer].clone().at_level(TOO_OLD.level);
    cluster.known.insert(peer, aged);
}

fn assert_refused(cluster: &mut TestCluster, peer: u64, expected: OutdatedFiles) {
    let mut dir = cluster.dirs[&peer].clone();
    let mut read_files = || ["log", "state"].map(|name| dir.read(name).unwrap());
    let before = read_files();
    let refused = cluster.try_start(peer).unwrap_err();
    assert!(matches!(refused, Fatal::Outdated(found) if found == expected), "{refused}");
    assert!(read_files() == before, "the files have changed");
}

#[test]
fn voters_continue_from_the_states_that_they_cached_at_their_shutdown() {
    let mut cluster = three_voters();
    for peer in 1..=3 {
        shut_down(&mut cluster, peer);
        age_snapshot(&cluster, peer);
    }
    (1..=3).for_each(|peer| cluster.start(peer));
    rename(&mut cluster, "after");
    assert!((1..=3).all(|peer| check_snapshot(&log_of(&cluster, peer).peek()).is_ok()));
}

#[test]
fn the_entries_after_the_cached_state_are_kept() {
    let mut cluster = TestCluster::at_level(1, 1, OLDEST);
    cluster.known.insert(1, cluster.state(1).clone());
    rename(&mut cluster, "after");
    cluster.stop(1);
    age_snapshot(&cluster, 1);
    cluster.start(1);
    cluster.run_until("a leader", |cluster| cluster.leader().is_some());
    assert_eq!(cluster.state(1).volumes()[&V].name, "after");
}

#[test]
fn a_peer_without_a_state_of_a_supported_level_is_refused() {
    let mut cluster = three_voters();
    [2, 4].into_iter().for_each(|peer| shut_down(&mut cluster, peer));
    age_snapshot(&cluster, 2);
    for peer in [2, 4] {
        age_cache(&mut cluster, peer);
        assert_refused(&mut cluster, peer, OutdatedFiles::State(TOO_OLD));
    }
    cluster.known.remove(&2);
    assert_refused(&mut cluster, 2, OutdatedFiles::State(TOO_OLD));
}

#[test]
fn an_old_cache_beside_a_newer_snapshot_is_ignored() {
    let mut cluster = three_voters();
    shut_down(&mut cluster, 2);
    age_cache(&mut cluster, 2);
    cluster.start(2);
    rename(&mut cluster, "after");
}

#[test]
fn a_voter_whose_log_does_not_lead_to_its_cached_state_is_refused() {
    let mut cluster = three_voters();
    cluster.stop(3);
    age_snapshot(&cluster, 3);
    rename(&mut cluster, "missed");
    cluster.known.insert(3, cluster.state(1).clone());
    assert_refused(&mut cluster, 3, OutdatedFiles::Log(TOO_OLD));

    // A deposed leader has left other entries up to the index of that state.
    let mut log = log_of(&cluster, 3);
    let found = log.load().unwrap();
    let last = found.entries.last().unwrap();
    let lost = Proposal { id: Hex([9; 16]), time_ms: 1, command: Command::ConfirmTime {} };
    let payload = Payload::Proposal { bytes: ProposalBytes(lost.encode().unwrap().into()) };
    let indexes = last.index + 1..=cluster.known[&3].index();
    let entries =
        indexes.map(|index| LogEntry { index, term: last.term, payload: payload.clone() });
    log.append(found.hard_state, &Vec::from_iter(entries)).unwrap();
    assert_refused(&mut cluster, 3, OutdatedFiles::Log(TOO_OLD));
}

#[test]
fn a_former_voter_ignores_its_old_log_and_can_vote_again() {
    let mut cluster = three_voters();
    let change = ConfChange::Remove { peer: PeerId(3) };
    let now = cluster.now();
    cluster.services.get_mut(&1).unwrap().change_voters(change, now).unwrap().unwrap();
    cluster.collect(1);
    cluster.run_until("it follows", |cluster| cluster.services[&3].node().is_none());
    rename(&mut cluster, "later");
    shut_down(&mut cluster, 3);
    age_snapshot(&cluster, 3);
    cluster.start(3);
    assert!(cluster.services[&3].node().is_none());
    rename(&mut cluster, "followed");
    cluster.add_voter(3);
    cluster.stop(2);
    rename(&mut cluster, "voted");
}

#[test]
fn a_new_peer_stops_if_its_first_state_is_too_old() {
    let mut cluster = three_voters();
    cluster.stop(4);
    cluster.isolated = vec![4];
    cluster.start(4);
    cluster.run_ms(200);
    let state = cluster.state(1).clone().at_level(TOO_OLD.level).encode().into();
    let bytes = ServiceMessage::Followed {
        reply: FollowReply::Snapshot { state },
        timeline: Default::default(),
    }
    .encode();
    let now = cluster.now();
    // The peer accepts a reply only from the voter that it has asked.
    let service = cluster.services.get_mut(&4).unwrap();
    let fatal = (1..=3).find_map(|from| service.receive(PeerId(from), &bytes, now).err());
    assert!(matches!(fatal, Some(Fatal::Outdated(OutdatedFiles::State(TOO_OLD)))));
}
