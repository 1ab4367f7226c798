//! Promotions, judged by the leader: an older copy goes on only where the newest are gone.

use shoal_types::{DiskId, PeerId, PgId, PolicyId};

use super::world::World;
use super::*;
use crate::state::{
    Command, MemberState, Outcome, PgMembers, Proposal, Rejection, RemovalReason, TableDelta,
    Target, fixture,
};

/// Sessions that an earlier leader may have granted are over.
const SETTLED_MS: u64 = 5_000;
const GROUP: PgId = PgId { policy: PolicyId(1), index: 0 };

/// Disk 3 of this peer alone is in sync; disks 1 and 2 are stale.
fn stale_but_one(world: &mut World) -> PeerId {
    world.run_ms(SETTLED_MS);
    for disk in [1, 2] {
        let target = Target::Disk(DiskId(disk));
        let reason = RemovalReason::Ordered;
        world.ok(1, Command::PgRemove { target, reason, only: None });
    }
    world.state(1).disks()[&DiskId(3)].peer
}

fn promote(world: &mut World, on: u64) -> Outcome {
    let expected = world.state(1).pg(GROUP).unwrap().epoch;
    let id = world.propose(on, Command::PgPromote { pg: GROUP, disk: DiskId(1), expected });
    world.answer(id).expect("a leader").1
}

fn set_standing(world: &mut World, disk: Option<u64>, peer: u64, state: MemberState) {
    let state = Some(state);
    let command = match disk {
        Some(disk) => Command::SetDisk {
            disk: DiskId(disk),
            state,
            weight: None,
            size_bytes: None,
            reserve_bytes: None,
            path: None,
            peer: None,
        },
        None => Command::UpdatePeer {
            peer: PeerId(peer),
            name: None,
            addresses: None,
            domains: None,
            state,
            maintenance_until_ms: None,
        },
    };
    world.ok(1, command);
}

#[test]
fn no_older_copy_goes_on_while_a_member_in_sync_may_be_served() {
    let mut world = World::new(1, 3);
    let owner = stale_but_one(&mut world);
    let served = Err(Rejection::Served { pg: GROUP, disk: DiskId(3), peer: owner });
    assert_eq!(promote(&mut world, 1), served);
    for state in [MemberState::Draining, MemberState::Out, MemberState::Down] {
        set_standing(&mut world, None, owner.0, state);
        assert_eq!(promote(&mut world, 2), served, "its peer is {state:?}, and there");
    }
    set_standing(&mut world, None, owner.0, MemberState::In);
    for state in [MemberState::Draining, MemberState::Out] {
        set_standing(&mut world, Some(3), 0, state);
        assert_eq!(promote(&mut world, 2), served, "the disk is {state:?}, and can be read");
    }
    assert!(world.state(1).pg(GROUP).unwrap().is_in_sync(DiskId(3)));
}

#[test]
fn an_older_copy_goes_on_once_the_disk_or_its_peer_is_gone() {
    for way in ["down", "given up", "stopped", "out and stopped"] {
        let mut world = World::new(1, 3);
        let owner = stale_but_one(&mut world);
        match way {
            "down" => set_standing(&mut world, Some(3), 0, MemberState::Down),
            "given up" => {
                set_standing(&mut world, Some(3), 0, MemberState::Down);
                world.ok(1, Command::GiveUpDisks { disks: vec![DiskId(3)] });
            }
            _ => {
                if way != "stopped" {
                    set_standing(&mut world, Some(3), 0, MemberState::Out);
                }
                world.stop(owner.0);
                assert!(promote(&mut world, 1).is_err(), "its lease may run");
                world.run_ms(SETTLED_MS);
            }
        }
        assert!(promote(&mut world, 1).is_ok(), "{way}");
        assert_eq!(world.state(1).pg(GROUP).unwrap().in_sync, [DiskId(1)], "{way}");
    }
}

#[test]
fn a_promotion_that_was_decided_is_answered_so_again() {
    let mut world = World::new(1, 3);
    stale_but_one(&mut world);
    set_standing(&mut world, Some(3), 0, MemberState::Down);
    let expected = world.state(1).pg(GROUP).unwrap().epoch;
    let command = Command::PgPromote { pg: GROUP, disk: DiskId(1), expected };
    let id = world.propose(1, command.clone());
    world.answer(id).expect("a leader").1.unwrap();
    // The answer is lost: whoever asked asks again, and the promoted member is served.
    let proposal = Proposal { id, time_ms: 0, command };
    let now = world.now();
    let bytes = ServiceMessage::Propose { proposal }.encode();
    let service = world.services.get_mut(&1).unwrap();
    service.receive(PeerId(2), &bytes, now).unwrap();
    let is_refusal = |output: &Output| match output {
        Output::Send { bytes, .. } => {
            matches!(ServiceMessage::decode(bytes), Ok(ServiceMessage::NotProposed { .. }))
        }
        _ => false,
    };
    assert!(!service.take_outputs().iter().any(is_refusal));
}

/// A policy of two copies, on these disks.
fn pair(world: &mut World, policy: u32, disks: [u64; 2]) {
    let new = fixture::new_policy(&format!("pair{}", disks[1]), 2, 4);
    world.ok(1, Command::CreatePolicy { policy: new });
    let expected_map_epoch = world.state(1).map_epoch();
    let members = disks.map(DiskId).to_vec();
    let row = |index| PgMembers { index, members: members.clone(), leaving: vec![] };
    let (policy, changes) = (PolicyId(policy), TableDelta((0..4).map(row).collect()));
    world.ok(1, Command::SetPgTable { policy, expected_map_epoch, algorithm_version: 1, changes });
}

/// A head's take-over goes on finding that disk 1 lost writes.
fn complain(world: &mut World) {
    for _ in 0..20 {
        let now = world.now();
        world.services.get_mut(&2).unwrap().report(DiskId(1), ReportKind::StoreUnfit, now).unwrap();
        world.collect(2);
        world.run_ms(500);
    }
}

fn left(world: &World, policy: u32) -> Vec<DiskId> {
    world.state(1).pg(PgId { policy: PolicyId(policy), index: 0 }).unwrap().in_sync.clone()
}

/// Disk 1 lost writes in one group. In another one its only fellow died, and nobody has reported that yet.
#[test]
fn a_copy_that_may_be_the_last_is_kept_when_its_disk_lost_writes_elsewhere() {
    let mut world = World::new(1, 3);
    pair(&mut world, 2, [1, 3]);
    world.run_ms(SETTLED_MS);
    world.stop(3);
    world.run_ms(60_000);
    complain(&mut world);
    assert!(!left(&world, 1).contains(&DiskId(1)), "disk 2 is there");
    assert_eq!(left(&world, 2), [DiskId(1), DiskId(3)]);
    let pg = PgId { policy: PolicyId(2), index: 0 };
    let expected = world.state(1).pg(pg).unwrap().epoch;
    let id = world.propose(1, Command::PgPromote { pg, disk: DiskId(1), expected });
    world.answer(id).expect("a leader").1.expect("a copy that people can go on from");
    assert_eq!(left(&world, 2), [DiskId(1)]);
}

/// Its fellow was only restarted, and has everything.
#[test]
fn a_group_is_not_left_to_the_disk_that_lost_writes() {
    let mut world = World::new(1, 3);
    pair(&mut world, 2, [1, 3]);
    world.run_ms(SETTLED_MS);
    world.stop(3);
    world.run_ms(10_000);
    complain(&mut world);
    world.start(3);
    set_standing(&mut world, None, 3, MemberState::In);
    complain(&mut world);
    assert_eq!(left(&world, 2), [DiskId(3)]);
}

#[test]
fn a_complaint_leaves_no_other_group_to_the_dead() {
    let mut world = World::new(1, 4);
    pair(&mut world, 2, [1, 3]);
    pair(&mut world, 3, [3, 4]);
    world.run_ms(SETTLED_MS);
    world.stop(3);
    world.stop(4);
    world.run_ms(10_000);
    complain(&mut world);
    assert_eq!(left(&world, 3), [DiskId(3), DiskId(4)], "either may be the one that returns");
}

/// In the other group only the dead one is in sync.
#[test]
fn a_group_that_nobody_can_serve_keeps_no_liar_in_the_others() {
    let mut world = World::new(1, 3);
    pair(&mut world, 2, [1, 3]);
    world.run_ms(SETTLED_MS);
    let pgs = world.state(1).table(PolicyId(2)).unwrap().records().map(|r| (r.pg, r.epoch));
    let only = Some(pgs.collect());
    let (target, reason) = (Target::Disk(DiskId(1)), RemovalReason::Ordered);
    world.ok(1, Command::PgRemove { target, reason, only });
    world.stop(3);
    world.run_ms(10_000);
    complain(&mut world);
    assert!(!left(&world, 1).contains(&DiskId(1)), "disk 2 has everything, and a take-over waits");
}

#[test]
fn who_stops_in_order_leaves_no_group_to_one_whose_session_is_over() {
    let mut world = World::new(1, 3);
    pair(&mut world, 2, [2, 3]);
    world.run_ms(SETTLED_MS);
    world.stop(3);
    world.run_ms(10_000);
    world.ok(2, Command::LeavePeer { peer: PeerId(2), process: crate::hex::Hex([1; 16]) });
    assert!(left(&world, 2).contains(&DiskId(2)), "only a dead peer counts");
}

fn leave(world: &mut World, peer: u64) {
    world.ok(1, Command::LeavePeer { peer: PeerId(peer), process: crate::hex::Hex([1; 16]) });
}

/// The state does not say so yet: of a peer that drains it never does.
#[test]
fn who_stops_in_order_leaves_no_group_to_one_that_died_just_now() {
    for drains in [false, true] {
        let mut world = World::new(1, 3);
        pair(&mut world, 2, [2, 3]);
        world.run_ms(SETTLED_MS);
        if drains {
            set_standing(&mut world, None, 3, MemberState::Draining);
        }
        world.stop(3);
        leave(&mut world, 2);
        assert!(left(&world, 2).contains(&DiskId(2)), "only a dead peer counts");
    }
}

#[test]
fn who_stops_in_order_leaves_no_group_to_one_that_lost_writes() {
    let mut world = World::new(1, 3);
    pair(&mut world, 2, [2, 3]);
    world.run_ms(SETTLED_MS);
    set_standing(&mut world, None, 3, MemberState::Down);
    world.ok(1, Command::MarkStoreUnfit { disk: DiskId(2) });
    set_standing(&mut world, None, 3, MemberState::In);
    leave(&mut world, 3);
    assert!(left(&world, 2).contains(&DiskId(3)));
}

/// Planned for what was there a moment ago.
#[test]
fn no_copy_leaves_a_table_or_a_set_for_one_that_died_just_now() {
    let mut world = World::new(1, 3);
    pair(&mut world, 2, [2, 3]);
    world.run_ms(SETTLED_MS);
    let (target, reason) = (Target::Disk(DiskId(2)), RemovalReason::Ordered);
    let expected_map_epoch = world.state(1).map_epoch();
    let row = PgMembers { index: 0, members: vec![DiskId(3)], leaving: vec![] };
    let (policy, algorithm_version) = (PolicyId(2), 1);
    let changes = TableDelta(vec![row]);
    world.stop(3);
    let table = Command::SetPgTable { policy, expected_map_epoch, algorithm_version, changes };
    let id = world.propose(1, table);
    assert!(world.answer(id).expect("a leader").1.is_err());
    world.ok(1, Command::PgRemove { target, reason, only: None });
    assert_eq!(left(&world, 2), [DiskId(2), DiskId(3)]);
    assert!(!left(&world, 1).contains(&DiskId(2)), "disk 1 serves");
}

/// The other store may be closed because it waits for just this one; or it died, and nobody has heard of it yet.
#[test]
fn what_a_person_took_out_leaves_a_closed_store_only_after_its_peer_had_time_to_say_that_it_is_gone()
 {
    for is_dead in [false, true] {
        let mut world = World::new(1, 3);
        pair(&mut world, 2, [2, 3]);
        world.run_ms(SETTLED_MS);
        set_standing(&mut world, Some(2), 0, MemberState::Out);
        world.closed.insert(DiskId(3));
        let pg = PgId { policy: PolicyId(2), index: 0 };
        let (target, reason) = (Target::Disk(DiskId(2)), RemovalReason::Ordered);
        let only = Some(vec![(pg, world.state(1).pg(pg).unwrap().epoch)]);
        world.propose(1, Command::PgRemove { target, reason, only });
        world.run_ms(1_000);
        assert_eq!(left(&world, 2), [DiskId(2), DiskId(3)], "it is asked first");
        if is_dead {
            world.ok(1, Command::MarkStoreUnfit { disk: DiskId(3) });
        }
        world.run_ms(10_000);
        assert_eq!(left(&world, 2).contains(&DiskId(2)), is_dead);
    }
}

#[test]
fn who_stops_in_order_leaves_no_group_to_a_leader_that_just_died() {
    let mut world = World::new(1, 4);
    pair(&mut world, 2, [1, 4]);
    [2, 3].into_iter().for_each(|peer| world.add_voter(peer));
    world.run_ms(SETTLED_MS);
    world.stop(1);
    world.run_until("another leader", |w| w.leader().is_some());
    let on = world.leader().unwrap();
    world.propose(on, Command::LeavePeer { peer: PeerId(4), process: crate::hex::Hex([1; 16]) });
    world.run_ms(10_000);
    let pg = PgId { policy: PolicyId(2), index: 0 };
    assert!(world.state(on).pg(pg).unwrap().in_sync.contains(&DiskId(4)), "only the dead counts");
}

#[test]
fn a_copy_is_kept_whose_only_fellow_died_while_its_peer_drained() {
    let mut world = World::new(1, 3);
    pair(&mut world, 2, [1, 3]);
    world.run_ms(SETTLED_MS);
    set_standing(&mut world, None, 3, MemberState::Draining);
    world.stop(3);
    world.run_ms(60_000);
    complain(&mut world);
    assert!(left(&world, 2).contains(&DiskId(1)), "it may be the best that is left");
}

#[test]
fn a_disk_that_died_while_it_drained_itself_holds_up_no_take_over() {
    let mut world = World::new(1, 3);
    pair(&mut world, 2, [1, 3]);
    world.run_ms(SETTLED_MS);
    set_standing(&mut world, Some(3), 0, MemberState::Draining);
    set_standing(&mut world, None, 3, MemberState::Draining);
    world.stop(3);
    world.run_ms(60_000);
    complain(&mut world);
    assert!(!left(&world, 1).contains(&DiskId(1)), "disk 2 has everything");
    assert!(left(&world, 2).contains(&DiskId(1)), "it may be the best that is left");
}
