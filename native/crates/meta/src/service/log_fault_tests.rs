//! A consensus log that fails costs its peer the vote, and nothing else.

use shoal_types::PeerId;

use super::world::{Service, World};
use super::*;
use crate::hex::Hex;
use crate::log_store::{DirLog, FsDir, LogStore};
use crate::raft::Fatal;
use crate::state::{Command, ConfChange, fixture};

fn three_voters(seed: u64) -> World {
    let mut world = World::new(seed, 3);
    world.add_voter(2);
    world.add_voter(3);
    world.run_ms(6_000);
    world
}

fn add(world: &mut World, on: u64, n: u64) {
    world.ok(on, Command::AddPeer { peer: fixture::new_peer(n) });
}

#[test]
fn a_voter_that_cannot_write_its_log_follows_and_votes_again_when_it_can() {
    for leads in [false, true] {
        let mut world = three_voters(1);
        let leader = world.leader().unwrap();
        let victim = if leads { leader } else { leader % 3 + 1 };
        world.dirs[&victim].fail_after(0);
        add(&mut world, victim, 9);
        world.compare();
        let service = &world.services[&victim];
        assert!(service.node().is_none() && service.log_fault().is_some() && !service.lost_log());
        world.run_until("an event", |w| {
            w.state(1).events().iter().any(|event| event.code == "consensus_log")
        });
        world.run_ms(30_000);
        assert_eq!(world.log_failures, [victim], "told once");
        world.dirs[&victim].fail_after(u64::MAX);
        world.run_until("it votes", |w| w.services[&victim].node().is_some());
        assert!(world.services[&victim].log_fault().is_none());
        let other = victim % 3 + 1;
        world.stop(other);
        add(&mut world, victim, 10);
    }
}

/// One that never had a log rests between its tries like any other, and tells once.
#[test]
fn a_learner_that_cannot_make_its_log_tells_once() {
    let mut world = World::new(4, 2);
    world.dirs[&2].fail_after(0);
    world.run_until("a leader", |w| w.leader().is_some());
    let (learns, now) = (ConfChange::AddLearner { peer: PeerId(2) }, world.now());
    world.services.get_mut(&1).unwrap().change_voters(learns, now).unwrap().unwrap();
    world.run_ms(8_000);
    assert_eq!(world.log_failures, [2]);
}

#[test]
fn voters_that_all_cannot_write_decide_again_once_they_can() {
    let mut world = three_voters(2);
    (1..=3).for_each(|peer| world.dirs[&peer].fail_after(0));
    let id = world.propose(2, Command::AddPeer { peer: fixture::new_peer(9) });
    assert_eq!(world.answer(id), Err(Unavailable::NoLeader));
    let without = world.services.values().filter(|service| service.node().is_none());
    assert!(without.count() >= 2, "one that hears nobody has nothing to write");
    (1..=3).for_each(|peer| world.dirs[&peer].fail_after(u64::MAX));
    world.run_until("a leader", |w| w.leader().is_some());
    add(&mut world, 1, 10);
    world.compare();
}

/// The founder's snapshot names itself as the only voter for long: what it keeps beside its log knows better.
#[test]
fn a_damaged_log_is_as_good_as_lost_and_is_kept() {
    for (file, victim) in [("log", 1), ("state", 1), ("log", 2), ("state", 3)] {
        let mut world = three_voters(3);
        if victim == 1 {
            world.known.insert(victim, world.state(victim).clone());
            add(&mut world, victim, 8);
        }
        world.stop(victim);
        world.dirs[&victim].flip(file, 8 * 60);
        world.start(victim);
        world.run_until("noticed", |w| w.services[&victim].lost_log());
        world.run_until("known", |w| !w.state(victim).maintenance().never_vote.is_empty());
        add(&mut world, victim, 9);
        world.compare();
        assert!(world.dirs[&victim].len("log.damaged") > 0);
        assert_eq!(world.dirs[&victim].len("log"), 0);
    }
}

/// Its leader goes on as if it had the whole log, so that nothing would ever reach it.
#[test]
fn an_older_copy_of_a_log_is_as_good_as_lost() {
    let mut world = three_voters(6);
    let leader = world.leader().unwrap();
    let victim = leader % 3 + 1;
    world.stop(victim);
    let older = world.dirs[&victim].copy();
    world.start(victim);
    (10..14).for_each(|n| add(&mut world, victim, n));
    world.stop(victim);
    world.dirs.insert(victim, older);
    world.start(victim);
    world.run_until("a lease", |w| w.services[&victim].lease_until_ms() > w.now_ms);
    assert_eq!(world.leader(), Some(leader), "no election was needed");
    world
        .run_until("known", |w| w.state(victim).maintenance().never_vote.contains(&PeerId(victim)));
    assert!(world.services[&victim].lost_log());
    add(&mut world, victim, 15);
    world.compare();
}

/// Its directory takes no new names for a while: the copy loads well when it does, and must not vote.
#[test]
fn an_older_copy_that_cannot_be_put_aside_never_votes() {
    let mut world = three_voters(6);
    let victim = world.leader().unwrap() % 3 + 1;
    world.stop(victim);
    let older = world.dirs[&victim].copy();
    world.start(victim);
    (10..14).for_each(|n| add(&mut world, victim, n));
    world.stop(victim);
    world.dirs.insert(victim, older);
    world.start(victim);
    world.dirs[&victim].fail_after(0);
    world.run_until("noticed", |w| w.services[&victim].log_fault().is_some());
    world.dirs[&victim].fail_after(u64::MAX);
    world.run_until("put aside", |w| {
        assert!(w.services[&victim].node().is_none(), "it votes by what it forgot");
        w.services[&victim].lost_log()
    });
    assert!(world.dirs[&victim].len("log.damaged") > 0);
}

/// A disk that gives errors where the log is: here a directory is in its place.
#[test]
fn a_voter_whose_log_cannot_be_read_starts_without_a_vote() {
    let world = three_voters(5);
    let path = std::env::temp_dir().join(format!("shoal-unreadable-{}", std::process::id()));
    std::fs::create_dir_all(path.join("log")).unwrap();
    let dir = FsDir::open(&path).unwrap();
    let mut log = DirLog::open(dir, fixture::genesis().cluster_id, 1);
    let has_log = log.exists();
    let config = ServiceConfig::new(shoal_types::PeerId(1), Hex([99; 16]), 3);
    let state = Some(world.state(1).clone());
    let init = ServiceInit { log, has_log, state, contacts: vec![] };
    let service = MetaService::open(config, init, world.now()).unwrap();
    assert!(service.node().is_none() && service.log_fault().is_some() && !service.lost_log());
    std::fs::remove_dir_all(&path).unwrap();
}

#[test]
fn the_only_voter_does_not_begin_without_its_log() {
    let world = World::new(4, 2);
    let dir = world.dirs[&1].clone();
    dir.flip("log", 8 * 60);
    let mut log = DirLog::open(dir.clone(), fixture::genesis().cluster_id, 1);
    assert!(log.load().is_err());
    let config = ServiceConfig::new(shoal_types::PeerId(1), Hex([99; 16]), 3);
    let init = ServiceInit { log, has_log: true, state: None, contacts: vec![] };
    let opened = Service::open(config, init, world.now());
    assert!(matches!(opened.map(drop), Err(Fatal::Alone(_))));
    assert!(dir.len("log") > 0, "it is left where it is");
}
