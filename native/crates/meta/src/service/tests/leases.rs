//! Tests of session leases and head takeover. Two peers must never serve reads of one volume at the
//! same time.

use shoal_engine::head::ReadMode as Reads;
use shoal_local::head_reads;
use shoal_state::fixture::seeds;
use shoal_state::hex::Hex;
use shoal_state::{Applied, Command, ReadMode, Rejection, Via};
use shoal_types::{HeadEpoch, PeerId, PolicyId};

use super::cluster::{Service, TestCluster, V};
use crate::service::{ServiceMessage, SessionState};

#[test]
fn a_head_moves_only_after_the_lease_expires() {
    let mut cluster = TestCluster::new(1, 3);
    cluster.run_ms(2_000);
    let generation = cluster.attach(2, None);
    assert_eq!(cluster.take(2, generation), Ok(Applied::Head { head_epoch: HeadEpoch(1) }));
    assert!(cluster.services[&2].lease_until_ms() > cluster.now_ms);
    cluster.isolated = vec![2];
    let next = cluster.attach(3, Some(generation));
    let begun = cluster.now_ms;
    let mut refused = 0;
    loop {
        match cluster.take(3, next) {
            Err(Rejection::HeadHeld { peer, .. }) => refused += u32::from(peer == PeerId(2)),
            other => break assert_eq!(other, Ok(Applied::Head { head_epoch: HeadEpoch(2) })),
        }
        cluster.run_ms(200);
    }
    assert!(
        refused > 5 && cluster.now_ms - begun < 6_000,
        "{refused} in {}",
        cluster.now_ms - begun
    );
    assert!(cluster.services[&2].lease_until_ms() <= cluster.now_ms);
    cluster.isolated.clear();
    cluster.run_until("renewed", |c| c.services[&2].lease_until_ms() > c.now_ms);
    assert_eq!(
        cluster.state(2).volumes()[&V].head.epoch,
        HeadEpoch(2),
        "the holder sees the takeover first"
    );
}

/// A head keeps the read mode that it was taken with, whether or not its peer saw the policy change
/// before it was cut off.
#[test]
fn a_lease_head_is_waited_for_although_its_policy_changed() {
    let mut cluster = TestCluster::new(1, 3);
    cluster.run_ms(6_000);
    let generation = cluster.attach(2, None);
    cluster.take(2, generation).unwrap();
    let policy = PolicyId(1);
    let reads = Some(ReadMode::Confirmed);
    cluster.ok(1, Command::SetPolicy { policy, name: None, min_in_sync: None, reads });
    cluster.run_ms(500);
    cluster.isolated = vec![2];
    let next = cluster.attach(3, Some(generation));
    assert!(matches!(cluster.take(3, next), Err(Rejection::HeadHeld { .. })));
    cluster.run_ms(4_600);
    assert_eq!(cluster.take(3, next), Ok(Applied::Head { head_epoch: HeadEpoch(2) }));
    // The new head confirms its reads, so a takeover does not wait, whatever the policy is now.
    cluster.isolated.clear();
    cluster.run_ms(1_000);
    let reads = Some(ReadMode::Lease);
    cluster.ok(1, Command::SetPolicy { policy, name: None, min_in_sync: None, reads });
    let last = cluster.attach(2, Some(next));
    assert_eq!(head_reads(cluster.state(3), V, HeadEpoch(2)), Reads::Confirmed);
    assert_eq!(cluster.take(2, last), Ok(Applied::Head { head_epoch: HeadEpoch(3) }));
    assert_eq!(head_reads(cluster.state(2), V, HeadEpoch(3)), Reads::Lease);
}

/// Peer 1 leads with 20 s leases and then stops. The others are configured with 4 s.
#[test]
fn a_new_leader_waits_out_its_predecessors_longer_leases() {
    let mut cluster = TestCluster::new(1, 4);
    cluster.settings.lease_ms.insert(1, 20_000);
    cluster.stop(1);
    cluster.start(1);
    cluster.run_ms(3_000);
    cluster.add_voter(2);
    cluster.add_voter(3);
    cluster.run_until("long leases", |c| c.services[&4].lease_until_ms() > c.now_ms + 15_000);
    let generation = cluster.attach(4, None);
    cluster.take(4, generation).unwrap();
    cluster.isolated = vec![4];
    let held_until_ms = cluster.services[&4].lease_until_ms();
    cluster.stop(1);
    cluster.run_until("another leads", |c| c.leader().is_some());
    let leader = cluster.leader().unwrap();
    let next = cluster.attach(leader, Some(generation));
    while cluster.take(leader, next).is_err() {
        cluster.run_ms(500);
    }
    assert!((held_until_ms..held_until_ms + 12_000).contains(&cluster.now_ms));
    // Once the longer leases have expired, the bound is lowered for the next leader.
    cluster.run_until("the shorter bound is recorded", |c| {
        c.state(leader).longest_lease_ms() == 4_000
    });
    assert_eq!(cluster.leader(), Some(leader));
}

#[test]
fn renewals_that_can_wait_share_a_round() {
    let mut cluster = TestCluster::new(1, 20);
    cluster.run_ms(6_000);
    let before = cluster.services[&1].reads.rounds_begun();
    let end_ms = cluster.now_ms + 12_000;
    while cluster.now_ms < end_ms {
        cluster.step();
        assert!(cluster.services.values().all(|s| s.lease_until_ms() > cluster.now_ms));
    }
    let rounds = cluster.services[&1].reads.rounds_begun() - before;
    // Each of the 20 peers renews seven or eight times, all at the same moments.
    assert!((7..=9).contains(&rounds), "{rounds} rounds");
}

#[test]
fn a_new_process_is_granted_its_lease_at_once() {
    let mut cluster = TestCluster::new(1, 3);
    cluster.run_ms(6_000);
    cluster.stop(2);
    cluster.run_ms(500);
    cluster.start(2);
    cluster.run_ms(250);
    assert!(cluster.services[&2].lease_until_ms() > cluster.now_ms);
}

/// Most peers of a large cluster do not vote. Any peer that receives a misdirected renewal
/// redirects it to the leader.
#[test]
fn a_peer_that_was_cut_off_finds_the_leader_at_once() {
    let mut cluster = TestCluster::new(1, 30);
    cluster.add_voter(2);
    cluster.add_voter(3);
    cluster.run_ms(6_000);
    let holds = |c: &TestCluster, id: u64| c.services[&id].lease_until_ms() > c.now_ms;
    for cut_off_ms in (8_000..14_000).step_by(1_500) {
        cluster.isolated = (4..=30).collect();
        cluster.run_ms(cut_off_ms);
        assert!((4..=30).all(|id| !holds(&cluster, id)));
        cluster.isolated.clear();
        cluster.run_ms(2_000);
        let without: Vec<u64> = (1..=30).filter(|id| !holds(&cluster, *id)).collect();
        assert!(without.is_empty(), "{without:?} after {cut_off_ms} ms");
    }
}

#[test]
fn a_released_session_is_not_waited_for() {
    let mut cluster = TestCluster::new(1, 3);
    cluster.run_ms(6_000);
    let generation = cluster.attach(2, None);
    cluster.take(2, generation).unwrap();
    let now = cluster.now();
    cluster.services.get_mut(&2).unwrap().end_session(now).unwrap();
    cluster.collect(2);
    cluster.run_ms(200);
    assert_eq!(cluster.services[&2].lease_until_ms(), 0);
    let next = cluster.attach(3, Some(generation));
    assert!(cluster.take(3, next).is_ok());
}

#[test]
fn a_restarted_single_voter_waits_out_what_it_may_have_granted() {
    let mut cluster = TestCluster::new(1, 3);
    cluster.run_ms(6_000);
    let generation = cluster.attach(2, None);
    cluster.take(2, generation).unwrap();
    cluster.stop(1);
    cluster.start(1);
    cluster.vouch(1);
    cluster.isolated = vec![2];
    cluster.run_until("leads again", |c| c.leader() == Some(1));
    let next = cluster.attach(3, Some(generation));
    assert!(matches!(cluster.take(3, next), Err(Rejection::HeadHeld { .. })));
    cluster.run_ms(4_600);
    assert!(cluster.take(3, next).is_ok());
    // The owning peer retakes its head immediately, even from a new leader.
    cluster.stop(1);
    cluster.start(1);
    cluster.vouch(1);
    cluster.run_until("leads again", |c| c.leader() == Some(1));
    assert_eq!(cluster.take(3, next), Ok(Applied::Head { head_epoch: HeadEpoch(3) }));
}

/// Heads move back and forth under loss, delay, crashes and isolation. `check_leases` runs after
/// every step, and all states must be identical in the end.
#[test]
fn chaos_never_lets_two_heads_serve_reads() {
    let mut moved = 0;
    let seeds = seeds(12);
    let few = seeds.end - seeds.start < 12;
    for seed in seeds {
        let mut cluster = TestCluster::new(seed, 4);
        cluster.add_voter(2);
        cluster.add_voter(3);
        cluster.loss = cluster.random.below(15);
        cluster.delay_ms = cluster.random.below(300);
        for _ in 0..1_200 {
            chaos_step(&mut cluster);
            cluster.step();
        }
        cluster.loss = 0;
        cluster.delay_ms = 0;
        cluster.isolated.clear();
        for id in 1..=4 {
            if !cluster.services.contains_key(&id) {
                cluster.start(id);
            }
        }
        cluster.run_ms(8_000);
        cluster.compare();
        moved += cluster.state(1).volumes()[&V].head.epoch.0;
    }
    assert!(moved > 100 || few, "heads must move: {moved}");
}

fn chaos_step(cluster: &mut TestCluster) {
    let peer = 1 + cluster.random.below(4);
    let now = cluster.now();
    match cluster.random.below(100) {
        0 if cluster.services.len() > 3 && cluster.services.contains_key(&peer) => {
            cluster.stop(peer)
        }
        1..=5 if !cluster.services.contains_key(&peer) => cluster.start(peer),
        6 => cluster.isolated = vec![peer],
        7..=9 => cluster.isolated.clear(),
        10..=30 => {
            let id = cluster.fresh_id();
            let Some(service) = cluster.services.get_mut(&peer) else { return };
            let Some(volume) = service.state().and_then(|s| s.volumes().get(&V)) else { return };
            let expected = volume.head.epoch;
            let generation = volume.generation;
            let mine = volume.attachments.iter().any(|a| a.peer.0 == peer);
            if mine {
                service.take_head(id, V, generation, expected, now).unwrap();
            } else {
                let peer = PeerId(peer);
                let via = Via::Ublk;
                let read_only = false;
                let queues = 1;
                let takeover = Some(generation);
                let attach = Command::Attach {
                    volume: V,
                    peer,
                    via,
                    read_only,
                    queues,
                    takeover,
                    options: Default::default(),
                };
                service.propose(id, attach, now).unwrap();
            }
            cluster.collect(peer);
        }
        _ => {}
    }
}

/// The new leader has seen neither process, and the older one's `EndSession` arrives late.
#[test]
fn a_late_release_by_an_older_process_does_not_end_its_successors_lease() {
    let mut cluster = TestCluster::new(9, 2);
    let older = Hex([cluster.starts; 16]);
    cluster.stop(2);
    cluster.start(2);
    let generation = cluster.attach(2, None);
    cluster.take(2, generation).unwrap();
    cluster.stop(1);
    cluster.start(1);
    cluster.vouch(1);
    cluster.isolated = vec![2];
    cluster.run_until("it leads", |c| c.services[&1].is_leader());
    let now = cluster.now();
    let leader = cluster.services.get_mut(&1).unwrap();
    let seen = |leader: &Service| leader.sessions(now.boot_ms)[&PeerId(2)].0;
    let runs = |leader: &Service| seen(leader) != SessionState::Lapsed;
    assert_eq!(seen(leader), SessionState::Unconfirmed, "the peer has not renewed yet");
    let late = ServiceMessage::EndSession { process: older }.encode();
    leader.receive(PeerId(2), &late, now).unwrap();
    assert!(runs(leader));
    let process = leader.state().unwrap().volumes()[&V].head.owner.unwrap().process;
    let own = ServiceMessage::EndSession { process }.encode();
    leader.receive(PeerId(2), &own, now).unwrap();
    assert!(!runs(leader));
}
