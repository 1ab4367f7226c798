//! Tests of Raft log failures, which must cost a peer its vote and nothing else.

use shoal_engine::mutants::Mutant;
use shoal_state::hex::Hex;
use shoal_state::{Command, ConfChange, fixture};
use shoal_types::PeerId;

use super::cluster::{Service, TestCluster};
use super::pair::without_and_with;
use crate::log_store::{DirLog, FsDir, LogStore};
use crate::raft::Fatal;
use crate::service::*;

fn three_voters(seed: u64) -> TestCluster {
    let mut cluster = TestCluster::new(seed, 3);
    cluster.add_voter(2);
    cluster.add_voter(3);
    cluster.run_ms(6_000);
    cluster
}

fn add(cluster: &mut TestCluster, on: u64, n: u64) {
    cluster.ok(on, Command::AddPeer { peer: fixture::new_peer(n) });
}

#[test]
fn a_voter_that_cannot_write_its_log_follows_and_votes_again_when_it_can() {
    for leads in [false, true] {
        let mut cluster = three_voters(1);
        let leader = cluster.leader().unwrap();
        let victim = if leads { leader } else { leader % 3 + 1 };
        cluster.dirs[&victim].fail_after(0);
        add(&mut cluster, victim, 9);
        cluster.compare();
        let service = &cluster.services[&victim];
        assert!(service.node().is_none() && service.log_fault().is_some() && !service.lost_log());
        cluster.run_until("an event", |c| {
            c.state(1).events().iter().any(|event| event.code == "consensus_log")
        });
        cluster.run_ms(30_000);
        assert_eq!(cluster.log_failures, [victim], "reported once");
        cluster.dirs[&victim].fail_after(u64::MAX);
        cluster.run_until("it votes", |c| c.services[&victim].node().is_some());
        assert!(cluster.services[&victim].log_fault().is_none());
        let other = victim % 3 + 1;
        cluster.stop(other);
        add(&mut cluster, victim, 10);
    }
}

/// A peer that never had a log backs off between attempts like any other.
#[test]
fn a_learner_that_cannot_create_its_log_reports_once() {
    let mut cluster = TestCluster::new(4, 2);
    cluster.dirs[&2].fail_after(0);
    cluster.run_until("a leader", |c| c.leader().is_some());
    let learns = ConfChange::AddLearner { peer: PeerId(2) };
    let now = cluster.now();
    cluster.services.get_mut(&1).unwrap().change_voters(learns, now).unwrap().unwrap();
    cluster.run_ms(8_000);
    assert_eq!(cluster.log_failures, [2]);
}

#[test]
fn voters_regain_a_quorum_when_their_logs_are_writable_again() {
    let mut cluster = three_voters(2);
    (1..=3).for_each(|peer| cluster.dirs[&peer].fail_after(0));
    let id = cluster.propose(2, Command::AddPeer { peer: fixture::new_peer(9) });
    assert_eq!(cluster.answer(id), Err(Unavailable::NoLeader));
    let without = cluster.services.values().filter(|service| service.node().is_none());
    assert!(without.count() >= 2, "a peer that receives nothing has nothing to write");
    (1..=3).for_each(|peer| cluster.dirs[&peer].fail_after(u64::MAX));
    cluster.run_until("a leader", |c| c.leader().is_some());
    add(&mut cluster, 1, 10);
    cluster.compare();
}

/// The founder's snapshot lists it as the only voter for a long time, so its cached state must show
/// that others vote.
#[test]
fn a_damaged_log_counts_as_lost_and_is_quarantined() {
    for (file, victim) in [("log", 1), ("state", 1), ("log", 2), ("state", 3)] {
        let mut cluster = three_voters(3);
        if victim == 1 {
            cluster.known.insert(victim, cluster.state(victim).clone());
            add(&mut cluster, victim, 8);
        }
        cluster.stop(victim);
        cluster.dirs[&victim].flip(file, 8 * 60);
        cluster.start(victim);
        cluster.run_until("noticed", |c| c.services[&victim].lost_log());
        cluster.run_until("known", |c| !c.state(victim).maintenance().never_vote.is_empty());
        add(&mut cluster, victim, 9);
        cluster.compare();
        assert!(cluster.dirs[&victim].len("log.damaged") > 0);
        assert_eq!(cluster.dirs[&victim].len("log"), 0);
    }
}

/// The leader assumes that the peer has the whole log, so the missing entries would never be sent.
#[test]
fn a_rolled_back_log_counts_as_lost() {
    let mut cluster = three_voters(6);
    let leader = cluster.leader().unwrap();
    let victim = leader % 3 + 1;
    cluster.stop(victim);
    let older = cluster.dirs[&victim].copy();
    cluster.start(victim);
    (10..14).for_each(|n| add(&mut cluster, victim, n));
    cluster.stop(victim);
    cluster.dirs.insert(victim, older);
    cluster.start(victim);
    cluster.run_until("a lease", |c| c.services[&victim].lease_until_ms() > c.now_ms);
    assert_eq!(cluster.leader(), Some(leader), "no election was needed");
    cluster
        .run_until("known", |c| c.state(victim).maintenance().never_vote.contains(&PeerId(victim)));
    assert!(cluster.services[&victim].lost_log());
    add(&mut cluster, victim, 15);
    cluster.compare();
}

/// The directory rejects renames for a while. Afterwards the log loads without errors, but must not
/// be used.
#[test]
fn a_rolled_back_log_that_cannot_be_quarantined_never_votes() {
    let mut cluster = three_voters(6);
    let victim = cluster.leader().unwrap() % 3 + 1;
    cluster.stop(victim);
    let older = cluster.dirs[&victim].copy();
    cluster.start(victim);
    (10..14).for_each(|n| add(&mut cluster, victim, n));
    cluster.stop(victim);
    cluster.dirs.insert(victim, older);
    cluster.start(victim);
    cluster.dirs[&victim].fail_after(0);
    cluster.run_until("noticed", |c| c.services[&victim].log_fault().is_some());
    cluster.dirs[&victim].fail_after(u64::MAX);
    cluster.run_until("quarantined", |c| {
        assert!(c.services[&victim].node().is_none(), "the peer votes with a rolled-back log");
        c.services[&victim].lost_log()
    });
    assert!(cluster.dirs[&victim].len("log.damaged") > 0);
}

/// A directory in place of the log file simulates a disk that returns read errors.
#[test]
fn a_voter_whose_log_cannot_be_read_starts_without_a_vote() {
    let cluster = three_voters(5);
    let path = std::env::temp_dir().join(format!("shoal-unreadable-{}", std::process::id()));
    std::fs::create_dir_all(path.join("log")).unwrap();
    let dir = FsDir::open(&path).unwrap();
    let mut log = DirLog::open(dir, fixture::genesis().cluster_id, 1);
    let has_log = log.exists();
    let config = ServiceConfig::new(shoal_types::PeerId(1), Hex([99; 16]), 3);
    let state = Some(cluster.state(1).clone());
    let init = ServiceInit { log, has_log, state, contacts: vec![] };
    let service = MetaService::open(config, init, cluster.now()).unwrap();
    assert!(service.node().is_none() && service.log_fault().is_some() && !service.lost_log());
    std::fs::remove_dir_all(&path).unwrap();
}

#[test]
fn the_only_voter_does_not_start_with_a_damaged_log() {
    let cluster = TestCluster::new(4, 2);
    let dir = cluster.dirs[&1].clone();
    dir.flip("log", 8 * 60);
    let mut log = DirLog::open(dir.clone(), fixture::genesis().cluster_id, 1);
    assert!(log.load().is_err());
    let config = ServiceConfig::new(shoal_types::PeerId(1), Hex([99; 16]), 3);
    let init = ServiceInit { log, has_log: true, state: None, contacts: vec![] };
    let opened = Service::open(config, init, cluster.now());
    assert!(matches!(opened.map(drop), Err(Fatal::SoleVoterLogDamaged(_))));
    assert!(dir.len("log") > 0, "the log is left in place");
}

/// Peers 1 and 2 are restored, and commit other changes before peer 3 returns with the lost ones.
#[test]
fn a_voter_does_not_follow_a_majority_that_was_restored() {
    let event = |message: &str| Command::RecordEvent {
        severity: shoal_state::Severity::Info,
        code: "test".into(),
        message: message.into(),
        subject: "cluster".into(),
    };
    let keeps_its_history = |reuses_term: bool| {
        let mut cluster = TestCluster::new(21, 3);
        cluster.settings.compact_entries = Some(128);
        cluster.add_voter(2);
        cluster.add_voter(3);
        cluster.run_ms(6_000);
        let images = [1, 2].map(|id| (id, cluster.dirs[&id].copy()));
        if reuses_term {
            (1..=3).for_each(|id| cluster.stop(id));
            (1..=3).for_each(|id| cluster.start(id));
        }
        (0..20).for_each(|_| drop(cluster.ok(1, event("lost"))));
        cluster.compare();
        let lost_index = cluster.state(3).index();
        // No message of the lost history may still be in transit.
        cluster.isolated = vec![1, 2, 3];
        cluster.run_ms(500);
        cluster.isolated.clear();
        (1..=3).for_each(|id| cluster.stop(id));
        cluster.dirs.extend(images);
        [1, 2].into_iter().for_each(|id| cluster.start(id));
        cluster.ok(1, event("instead"));
        cluster.start(3);
        cluster.run_ms(10_000);
        let is_reported = cluster.services[&3].rolled_back_leader() == cluster.leader().map(PeerId);
        (0..300).for_each(|_| drop(cluster.ok(1, event("later"))));
        cluster.run_ms(10_000);
        is_reported && cluster.state(3).index() <= lost_index
    };
    for reuses_term in [false, true] {
        let run = || keeps_its_history(reuses_term);
        assert_eq!(without_and_with(Mutant::RolledBackLeaderFollowed, run), [true, false]);
    }
}

/// All three voters are restored, while peer 4 keeps running with the lost changes.
#[test]
fn a_peer_without_a_vote_does_not_follow_voters_that_were_restored() {
    let event = || Command::RecordEvent {
        severity: shoal_state::Severity::Info,
        code: "test".into(),
        message: "a change".into(),
        subject: "cluster".into(),
    };
    let keeps_its_history = || {
        let mut cluster = TestCluster::new(22, 4);
        cluster.add_voter(2);
        cluster.add_voter(3);
        cluster.run_ms(6_000);
        let images = [1, 2, 3].map(|id| (id, cluster.dirs[&id].copy()));
        (0..20).for_each(|_| drop(cluster.ok(1, event())));
        cluster.compare();
        let lost_index = cluster.state(4).index();
        (1..=3).for_each(|id| cluster.stop(id));
        // No message of the lost history may still be in transit.
        cluster.network.clear();
        cluster.dirs.extend(images);
        (1..=3).for_each(|id| cluster.start(id));
        cluster.run_ms(10_000);
        (0..40).for_each(|_| drop(cluster.ok(1, event())));
        cluster.run_ms(10_000);
        cluster.services[&4].rolled_back_leader().is_some()
            && cluster.state(4).index() == lost_index
    };
    assert_eq!(
        without_and_with(Mutant::RolledBackLeaderFollowed, keeps_its_history),
        [true, false]
    );
}
