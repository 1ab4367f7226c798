//! A cluster that lost its voters goes on from a survivor; whoever comes back late follows it.

use shoal_types::{DiskId, PeerId, PolicyId};

use super::api::Output;
use super::message::ServiceMessage;
use super::world::World;
use crate::hex::Hex;
use crate::log_store::DirLog;
use crate::raft::refound;
use crate::state::{Applied, ClusterState, Command, ConfChange, fixture};

fn lost_two_of_three(seed: u64) -> World {
    let mut world = World::new(seed, 4);
    world.add_voter(2);
    world.add_voter(3);
    world.run_ms(6_000);
    world.stop(1);
    world.stop(2);
    world.run_ms(3_000);
    world
}

/// What the runtime does: stop, found the next incarnation, start.
fn recover(world: &mut World, survivor: u64) -> ClusterState {
    let (state, term) = world.services[&survivor].legacy().expect("it knows something");
    world.services.remove(&survivor);
    let (peer, now_ms) = (PeerId(survivor), world.now().wall_ms);
    let recovered = state.recover_from(peer, fixture::key(77), now_ms);
    let dir = world.dirs[&survivor].clone();
    let mut log = DirLog::open(dir, recovered.cluster_id(), survivor);
    refound(&mut log, &recovered, term).unwrap();
    world.start(survivor);
    recovered
}

fn everywhere(world: &World) -> bool {
    world.services.values().all(|s| s.state().is_some_and(|s| s.incarnation() == 2))
}

#[test]
fn numbers_jump_and_nothing_is_given_out_twice() {
    let world = lost_two_of_three(1);
    let before = world.state(3).clone();
    let after = before.clone().recover_from(PeerId(3), fixture::key(77), 0);
    assert_eq!(after.incarnation(), before.incarnation() + 1);
    assert_eq!(after.voters().voters, [PeerId(3)].into());
    assert!(after.index() > before.index() + 1_000_000);
    assert!(after.map_epoch().0 > before.map_epoch().0 + 1_000_000);
    let (old, new) = (before.counters(), after.counters());
    assert!(new.peer > old.peer && new.volume > old.volume && new.layer > old.layer);
    for (policy, table) in after.tables() {
        for record in table.records() {
            let was = before.table(*policy).unwrap().get(record.pg.index).unwrap();
            assert!(record.epoch.0 > was.epoch.0 + 1_000 && record.joining.is_none());
            assert_eq!(record.in_sync, was.in_sync);
        }
    }
    let again = ClusterState::decode(&after.encode()).unwrap();
    assert_eq!(again.encode(), after.encode());
    assert!(after.events().back().unwrap().code == "cluster_recovered");
}

#[test]
fn a_voter_that_survives_takes_the_cluster_on() {
    let mut world = lost_two_of_three(2);
    recover(&mut world, 3);
    world.run_until("the follower follows", everywhere);
    let added = world.ok(4, Command::AddPeer { peer: fixture::new_peer(9) });
    assert!(matches!(added, Applied::Peer { peer } if peer.0 > 1_000_000));
    world.compare();
}

#[test]
fn a_peer_that_never_voted_can_take_it_on_too() {
    let mut world = lost_two_of_three(3);
    world.stop(3);
    recover(&mut world, 4);
    world.start(3);
    world.run_until("the old voter follows", everywhere);
    world.ok(3, Command::AddPeer { peer: fixture::new_peer(9) });
    world.compare();
}

/// It would decide again what was decided already, and its follower be told nothing.
#[test]
fn the_only_voter_with_an_older_log_waits_for_a_person() {
    let mut world = World::new(11, 2);
    world.stop(1);
    let older = world.dirs[&1].copy();
    world.start(1);
    for n in 0..20 {
        let (name, policy) = (format!("new{n}"), PolicyId(1));
        world.ok(2, Command::CreateVolume { name, size_bytes: 1 << 30, block_size: 512, policy });
    }
    world.stop(1);
    world.dirs.insert(1, older);
    world.start(1);
    let end = world.services[&2].legacy().unwrap().0;
    assert!(world.services[&1].is_outlived_by((1, end.index()), true), "as its disks would say");
    world.run_until("it gives way", |w| w.services[&1].lost_log());
    world.run_ms(30_000);
    assert_eq!(world.leader(), None);
    assert!(world.services.values().all(|s| s.lease_until_ms() <= world.now_ms));
    recover(&mut world, 2);
    world.run_until("the older one follows", everywhere);
    assert_eq!(world.state(1).volumes().len(), 21, "nothing was lost");
    world.ok(1, Command::AddPeer { peer: fixture::new_peer(50) });
    world.compare();
}

/// A disk that was in use meanwhile keeps what was decided since the start.
#[test]
fn a_disk_that_comes_back_does_not_put_the_only_voter_out() {
    let mut world = World::new(12, 2);
    world.stop(1);
    world.start(1);
    let end = world.services[&1].legacy().unwrap().0.index();
    let outlives = |w: &World, index, before| w.services[&1].is_outlived_by((1, index), before);
    assert!(!outlives(&world, end, true) && outlives(&world, end + 1, true));
    world.ok(2, Command::AddPeer { peer: fixture::new_peer(9) });
    let now = world.state(1).index();
    assert!(now > end + 1 && outlives(&world, end + 1, true), "whatever was decided since");
    assert!(!outlives(&world, now, false) && outlives(&world, now + 1, false));
}

#[test]
fn lost_voters_that_come_back_as_a_majority_give_way() {
    for seed in 4..10 {
        let mut world = lost_two_of_three(seed);
        world.manages_voters = true;
        recover(&mut world, 3);
        world.run_until("the follower follows", everywhere);
        world.start(1);
        world.start(2);
        world.run_until("they follow", everywhere);
        world.run_until("three vote again", |w| {
            w.services[&3].state().is_some_and(|s| s.voters().voters.len() == 3)
        });
        world.ok(1, Command::AddPeer { peer: fixture::new_peer(9) });
        world.compare();
    }
}

/// They were voters of what is over: until the survivor's snapshot is here, they have no say.
#[test]
fn lost_voters_that_learn_anew_do_not_elect_each_other() {
    for seed in 20..26 {
        let mut world = lost_two_of_three(seed);
        recover(&mut world, 3);
        world.start(1);
        world.start(2);
        world.run_until("they follow", everywhere);
        world.run_until("it leads", |w| w.leader() == Some(3));
        for peer in [1, 2].map(PeerId) {
            let now = world.now();
            let survivor = world.services.get_mut(&3).unwrap();
            survivor.change_voters(ConfChange::AddLearner { peer }, now).unwrap().unwrap();
            world.collect(3);
            run_without_consensus_of(&mut world, 3, 2_000);
        }
        assert!([1, 2].iter().all(|peer| world.services[peer].node().is_some()), "they learn");
        world.stop(3);
        world.run_ms(20_000);
        assert!(world.services.values().all(|s| !s.is_leading()), "seed {seed}");
        world.start(3);
        for peer in [1, 2].map(PeerId) {
            world.run_until("it has it all", |w| {
                w.services[&3].node().is_some_and(|node| node.has_caught_up(peer))
            });
            let (now, survivor) = (world.now(), world.services.get_mut(&3).unwrap());
            survivor.change_voters(ConfChange::AddVoter { peer }, now).unwrap().unwrap();
            world.collect(3);
            world.run_ms(500);
        }
        world.ok(1, Command::AddPeer { peer: fixture::new_peer(9) });
        world.compare();
    }
}

/// What it decides is followed all the same.
fn run_without_consensus_of(world: &mut World, peer: u64, ms: u64) {
    let until_ms = world.now_ms + ms;
    while world.now_ms < until_ms {
        let is_kept = |bytes: &[u8]| {
            !matches!(ServiceMessage::decode(bytes), Ok(ServiceMessage::Raft { .. }))
        };
        world.network.retain(|(_, from, _, bytes)| *from != peer || is_kept(bytes));
        world.step();
    }
}

/// A connection was greeted on before the recovery, and both its ends have followed it since.
#[test]
fn two_that_went_on_since_they_greeted_do_not_tell_each_other_without_end() {
    let mut world = lost_two_of_three(7);
    recover(&mut world, 3);
    world.run_until("the follower follows", everywhere);
    let (now, mut asked) = (world.now(), 0);
    let (mut from, mut to) = (3, 4);
    let mut said = vec![ServiceMessage::LostLog {}.encode()];
    while let Some(bytes) = said.pop() {
        asked += 1;
        assert!(asked < 10, "without end");
        let service = world.services.get_mut(&to).unwrap();
        service.receive_behind(PeerId(from), &bytes, now).unwrap();
        said.extend(service.take_outputs().into_iter().filter_map(|output| match output {
            Output::Send { to, bytes } if to == PeerId(from) => Some(bytes),
            _ => None,
        }));
        (from, to) = (to, from);
    }
}

#[test]
fn a_lost_voter_that_can_lead_alone_gives_way() {
    let mut world = World::new(11, 2);
    world.run_ms(3_000);
    world.stop(1);
    recover(&mut world, 2);
    world.start(1);
    world.run_until("it follows", everywhere);
    world.ok(1, Command::AddPeer { peer: fixture::new_peer(9) });
    world.compare();
}

#[test]
fn lost_voters_give_way_to_a_survivor_that_none_of_them_knows_as_a_voter() {
    for seed in 12..16 {
        let mut world = lost_two_of_three(seed);
        world.stop(3);
        recover(&mut world, 4);
        (1..=3).for_each(|voter| world.start(voter));
        world.run_until("they follow", everywhere);
        world.ok(1, Command::AddPeer { peer: fixture::new_peer(9) });
        world.compare();
    }
}

#[test]
fn what_the_survivors_log_holds_beyond_the_commit_is_kept() {
    let mut world = World::new(5, 3);
    world.add_voter(2);
    world.add_voter(3);
    world.run_ms(2_000);
    let leader = world.leader().unwrap();
    world.isolated = (1..=3).filter(|peer| *peer != leader).collect();
    world.propose(leader, Command::AddPeer { peer: fixture::new_peer(9) });
    let applied = world.state(leader).index();
    let (state, _) = world.services[&leader].legacy().unwrap();
    assert!(state.index() > applied);
    assert!(state.peers().values().any(|peer| peer.name == "p9"));
}

/// Each was told that all others are gone for good.
#[test]
fn of_two_recoveries_apart_the_later_one_leads_until_a_person_decides() {
    for chosen in [3, 4] {
        let mut world = lost_two_of_three(6);
        world.isolated = vec![3];
        recover(&mut world, 4);
        world.run_until("it leads", |w| w.services[&4].is_leader());
        world.stop(4);
        world.isolated.clear();
        recover(&mut world, 3);
        world.run_until("it leads", |w| w.services[&3].is_leader());
        world.start(4);
        world.run_until("they met", |w| w.services.values().all(|s| s.rival().is_some()));
        world.run_ms(20_000);
        let leads = |w: &World, peer: u64| w.services[&peer].is_leading();
        assert!(leads(&world, 3) && !leads(&world, 4));
        assert!(world.services[&4].lease_until_ms() <= world.now_ms);
        assert_ne!(world.state(3).branch(), world.state(4).branch(), "nothing is thrown away");
        let recovered = recover(&mut world, chosen);
        world.run_until("they follow", |w| {
            w.services.values().all(|s| s.state().unwrap().branch() == recovered.branch())
        });
        assert!(world.services.values().all(|service| service.rival().is_none()));
        world.ok(7 - chosen, Command::AddPeer { peer: fixture::new_peer(9) });
        world.compare();
    }
}

/// A leader was cut off with proposals that nobody else has. Meanwhile the others decided something; it hears
/// of that by following the one of them that is left, and is where the cluster is recovered.
#[test]
fn what_was_decided_counts_more_than_a_longer_log() {
    let mut world = World::new(5, 5);
    (2..=5).for_each(|peer| world.add_voter(peer));
    world.run_ms(6_000);
    let old = world.leader().unwrap();
    world.isolated = vec![old];
    for n in 0..12 {
        world.propose(old, Command::AddPeer { peer: fixture::new_peer(100 + n) });
    }
    world.run_until("another one leads", |w| {
        w.services.iter().any(|(id, s)| *id != old && s.is_leader())
    });
    let asks = (1..=5).find(|peer| *peer != old).unwrap();
    let (name, policy) = ("decided".to_owned(), PolicyId(1));
    world.ok(asks, Command::CreateVolume { name, size_bytes: 1 << 30, block_size: 512, policy });
    world.run_ms(1_000);
    let left = (1..=5).rfind(|peer| *peer != old).unwrap();
    assert!(world.state(left).volume_by_name("decided").is_some());
    (1..=5).filter(|peer| ![old, left].contains(peer)).for_each(|peer| world.stop(peer));
    world.isolated.clear();
    world.run_until("it follows", |w| w.state(old).volume_by_name("decided").is_some());
    let (legacy, _) = world.services[&old].legacy().unwrap();
    assert!(legacy.volume_by_name("decided").is_some(), "what it showed is forgotten");
}

/// Its store had been announced, and is heard now.
fn tell(world: &mut World, peer: u64) {
    let (disk, store) = (DiskId(peer), Hex::from_u128(peer.into()));
    let (position, lost_writes, copies) = (1, false, vec![]);
    world.ok(
        peer,
        Command::ReportReplicas {
            disk,
            store,
            log_position: position,
            lost_writes,
            replicas: copies,
        },
    );
}

#[test]
fn a_recovered_cluster_waits_for_the_disks_that_are_there_and_not_for_the_dead() {
    let hears = |w: &World| w.state(3).inventory().is_open;
    for lost in [false, true] {
        let mut world = lost_two_of_three(8);
        recover(&mut world, 3);
        world.run_until("the follower follows", everywhere);
        let begun_ms = world.now_ms;
        if !lost {
            world.start(1);
            world.start(2);
            world.run_until("they follow", everywhere);
        }
        let all = if lost { vec![3, 4] } else { vec![1, 2, 3] };
        all.iter().for_each(|peer| tell(&mut world, *peer));
        world.run_ms(200);
        assert!(hears(&world), "somebody may come still");
        if !lost {
            tell(&mut world, 4);
        }
        world.run_until("it goes on", |w| !hears(w));
        let waited_ms = world.now_ms - begun_ms;
        assert!(if lost { (10_000..30_000).contains(&waited_ms) } else { waited_ms < 8_000 });
        let in_sync = world.state(3).tables()[&PolicyId(1)].get(0).unwrap().in_sync.len();
        assert_eq!(in_sync, if lost { 1 } else { 3 });
    }
}
