//! A peer that alone has no way to a disk.

use shoal_engine::insync::Probe;
use shoal_types::{DiskId, PeerId};

use super::ReportKind;
use super::cut_off::told_in;
use super::tests::{SETTLED_MS, in_sync, probed, report};
use super::world::{V, World};
use crate::state::fixture;

fn has_no_way(world: &mut World, peer: u64, disk: u64, seconds: u64) {
    for _ in 0..seconds {
        report(world, peer, disk, ReportKind::Unreachable);
        probed(world, disk, Probe::Reached);
        world.run_ms(700);
    }
}

fn gets_volume(world: &mut World, peer: u64) -> bool {
    let id = world.propose(peer, fixture::attach(V, peer, None));
    world.answer(id).expect("a leader").1.is_ok()
}

#[test]
fn others_keep_their_copy_and_their_volume() {
    let mut world = World::new(1, 4);
    world.run_ms(SETTLED_MS);
    world.attach(1, None);
    has_no_way(&mut world, 4, 3, 30);
    assert_eq!(in_sync(&world, 3), 4);
    assert_eq!(told_in(world.state(2)), [(PeerId(4), DiskId(3))].into());
    assert_eq!(world.state(2).events().iter().filter(|e| e.code.contains("cut_off")).count(), 1);
    assert!(!gets_volume(&mut world, 2));
}

#[test]
fn its_volume_is_free_only_while_it_is_cut_off() {
    let mut world = World::new(1, 4);
    world.run_ms(SETTLED_MS);
    world.attach(4, None);
    has_no_way(&mut world, 4, 3, 5);
    assert_eq!(in_sync(&world, 3), 0, "nobody else has a use for it");
    world.run_ms(SETTLED_MS);
    has_no_way(&mut world, 4, 2, 5);
    assert!(!gets_volume(&mut world, 1), "it may be over at once");
    has_no_way(&mut world, 4, 2, 8);
    assert_eq!(in_sync(&world, 2), 4, "too few would be left");
    assert!(!told_in(world.state(1)).is_empty());
    world.run_ms(7_000);
    assert!(told_in(world.state(1)).is_empty() && !gets_volume(&mut world, 1));
    has_no_way(&mut world, 4, 2, 12);
    assert!(gets_volume(&mut world, 1));
}
