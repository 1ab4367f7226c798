//! Tests the records of scrubs and lost blocks, and the work that peers derive from them.

use std::collections::BTreeSet;

use shoal_local as local;
use shoal_state::fixture::{self, Cluster};
use shoal_state::limits::*;
use shoal_state::*;
use shoal_types::rng::SeededRng;
use shoal_types::{DiskId, PeerId, VolumeId};

const VOLUME: VolumeId = VolumeId(1);

fn lose(cluster: &mut Cluster, volume: VolumeId, blocks: impl IntoIterator<Item = u64>) {
    let ranges = BlockRange::coalesce(blocks);
    cluster.ok(Command::RecordLostBlocks { volume, ranges, unlisted_blocks: 0 });
}

fn clear(cluster: &mut Cluster, blocks: impl IntoIterator<Item = u64>) {
    cluster.ok(Command::ClearLostBlocks { volume: VOLUME, ranges: BlockRange::coalesce(blocks) });
}

fn lost(state: &ClusterState) -> Vec<u64> {
    let ranges = state.integrity().damage.get(&VOLUME).into_iter().flat_map(|one| &one.ranges);
    ranges.flat_map(|range| range.first..range.end()).collect()
}

fn request(cluster: &mut Cluster, volume: VolumeId) -> u64 {
    match cluster.ok(Command::RequestScrub { volume }) {
        Applied::Scrub { scrub } => scrub,
        other => panic!("{other:?}"),
    }
}

fn report(cluster: &mut Cluster, scrub: u64, disks: impl IntoIterator<Item = u64>) {
    for disk in disks.into_iter().map(DiskId) {
        cluster.ok(Command::RecordScrubResult { scrub, disk, result: ScrubResult::default() });
    }
}

fn pending(cluster: &Cluster, disk: u64) -> Vec<u64> {
    local::pending_scrubs(&cluster.state, DiskId(disk)).into_iter().map(|(id, _)| id).collect()
}

#[test]
fn adjacent_blocks_form_one_range() {
    let ranges = BlockRange::coalesce([1, 2, 3, 7, 9, 10]);
    let pairs: Vec<_> = ranges.iter().map(|range| (range.first, range.count)).collect();
    assert_eq!(pairs, [(1, 3), (7, 1), (9, 2)]);
}

#[test]
fn ranges_behave_like_a_set_of_blocks() {
    let mut cluster = Cluster::new(3);
    let mut model = BTreeSet::new();
    let mut rng = SeededRng::new(1);
    for _ in 0..500 {
        let first = rng.below(60);
        let blocks: BTreeSet<u64> = (first..first + 20).filter(|_| rng.below(3) > 0).collect();
        match rng.below(8) {
            0 => drop(request(&mut cluster, VOLUME)),
            1..4 => {
                lose(&mut cluster, VOLUME, blocks.clone());
                model.extend(blocks);
            }
            _ => {
                clear(&mut cluster, blocks.clone());
                model = &model - &blocks;
            }
        }
        assert_eq!(lost(&cluster.state), Vec::from_iter(model.iter().copied()));
    }
    clear(&mut cluster, 0..100);
    assert!(cluster.state.integrity().damage.is_empty());
}

#[test]
fn a_later_scrub_of_the_same_blocks_supersedes_a_result() {
    let mut cluster = Cluster::new(3);
    let record = |cluster: &mut Cluster, scrub, disk, postponed| {
        let result = ScrubResult { postponed, ..ScrubResult::default() };
        cluster.ok(Command::RecordScrubResult { scrub, disk: DiskId(disk), result });
        let results = cluster.state.integrity().scrubs.iter().flat_map(|scrub| &scrub.results);
        let left = results.filter(|one| !one.is_superseded);
        left.map(|one| one.result.postponed).sum::<u64>()
    };
    let first = request(&mut cluster, VOLUME);
    let second = request(&mut cluster, VOLUME);
    assert_eq!(record(&mut cluster, first, 1, 5), 5);
    assert_eq!(record(&mut cluster, first, 2, 7), 12);
    assert_eq!(record(&mut cluster, second, 1, 0), 7);
    assert_eq!(record(&mut cluster, BACKGROUND_SCRUB, 3, 0), 7, "it read another disk");
    assert_eq!(record(&mut cluster, BACKGROUND_SCRUB, 2, 1), 7, "it left a corrupt block");
    assert_eq!(record(&mut cluster, DISK_CHECK_ID_MIN, 2, 0), 0);
}

#[test]
fn invalid_reports_are_rejected() {
    let mut cluster = Cluster::new(3);
    for pairs in [&[(1, 0)][..], &[(5, 2), (6, 1)], &[(1 << 18, 1)], &[(u64::MAX, 2)]] {
        let ranges = pairs.iter().map(|&(first, count)| BlockRange { first, count }).collect();
        cluster.refused(Command::RecordLostBlocks { volume: VOLUME, ranges, unlisted_blocks: 1 });
    }
    cluster.refused(Command::RequestScrub { volume: VolumeId(7) });
    for (scrub, disk) in [(77, DiskId(1)), (BACKGROUND_SCRUB, DiskId(9))] {
        cluster.refused(Command::RecordScrubResult { scrub, disk, result: ScrubResult::default() });
    }
}

#[test]
fn records_outlive_the_event_log_a_snapshot_and_a_recovery() {
    let mut cluster = Cluster::new(3);
    let scrub = request(&mut cluster, VOLUME);
    lose(&mut cluster, VOLUME, [4, 5]);
    report(&mut cluster, scrub, [1]);
    let before = cluster.state.integrity().clone();
    for _ in 0..2 * EVENTS_MAX {
        let code = "other".into();
        let message = String::new();
        let subject = String::new();
        cluster.ok(Command::RecordEvent { severity: Severity::Info, code, message, subject });
    }
    let decoded = ClusterState::decode(&cluster.state.encode()).unwrap();
    assert_eq!(decoded.recover_from(PeerId(1), fixture::key(77), 2_000).integrity(), &before);
}

#[test]
fn a_complete_scrub_clears_the_losses_that_it_did_not_find_again() {
    let mut cluster = Cluster::new(3);
    let ranges = BlockRange::coalesce([4, 5, 9]);
    cluster.ok(Command::RecordLostBlocks { volume: VOLUME, ranges, unlisted_blocks: 7 });
    let found = BTreeSet::from([5]);
    assert!(local::unreported_losses(&cluster.state, VOLUME, &found).is_empty());
    let scrub = request(&mut cluster, VOLUME);
    assert_eq!(local::unreported_losses(&cluster.state, VOLUME, &found).len(), 1);
    lose(&mut cluster, VOLUME, found.clone());
    assert!(local::unreported_losses(&cluster.state, VOLUME, &found).is_empty());
    report(&mut cluster, scrub, [1, 2]);
    assert_eq!(lost(&cluster.state), [4, 5, 9]);
    report(&mut cluster, scrub, [3]);
    assert_eq!(lost(&cluster.state), [5]);
    assert_eq!(cluster.state.integrity().damage[&VOLUME].unlisted_blocks, 0);
    let readable = local::recovered_blocks(&cluster.state, VOLUME, &[4, 5, 6].into());
    assert_eq!(readable, [BlockRange { first: 5, count: 1 }]);
}

#[test]
fn an_eviction_completes_a_scrub_and_the_evicted_disk_catches_up() {
    let mut cluster = Cluster::new(3);
    let scrub = request(&mut cluster, VOLUME);
    report(&mut cluster, scrub, [1, 2]);
    assert!(!cluster.state.integrity().scrubs[0].is_complete);
    let target = Target::Disk(DiskId(3));
    let reason = RemovalReason::SessionLapsed;
    cluster.ok(Command::PgRemove { target, reason, only: None });
    assert!(cluster.state.integrity().scrubs[0].is_complete);
    cluster.ok(Command::AddDisk { disk: fixture::new_disk(1, 4) });
    assert_eq!([2, 3, 4].map(|disk| pending(&cluster, disk)), [vec![], vec![scrub], vec![]]);
}

#[test]
fn deleting_a_volume_or_a_disk_drops_its_records() {
    let mut cluster = Cluster::new(3);
    cluster.ok(Command::AddDisk { disk: fixture::new_disk(1, 4) });
    let scrub = request(&mut cluster, VOLUME);
    report(&mut cluster, scrub, [4]);
    report(&mut cluster, DISK_CHECK_ID_MIN, [4]);
    lose(&mut cluster, VOLUME, [1]);
    cluster.ok(Command::RemoveDisk { disk: DiskId(4) });
    assert!(cluster.state.integrity().scrubs[0].results.is_empty());
    cluster.ok(Command::DeleteVolume { volume: VOLUME });
    assert_eq!(cluster.state.integrity(), &Integrity::default());
}

#[test]
fn scrub_records_are_bounded() {
    let mut cluster = Cluster::new(5);
    let ids: Vec<u64> = (0..20).map(|_| request(&mut cluster, VOLUME)).collect();
    assert_eq!(pending(&cluster, 1), ids[20 - SCRUBS_PER_VOLUME_MAX..]);
    for n in 0..SCRUBS_MAX as u64 + 10 {
        let volume = cluster.create_volume(&format!("v{n}"));
        let scrub = request(&mut cluster, volume);
        report(&mut cluster, scrub, 1..=5);
        report(&mut cluster, DISK_CHECK_ID_MIN + n, [1]);
    }
    let integrity = cluster.state.integrity();
    assert_eq!(integrity.scrubs.len(), SCRUB_RESULTS_MAX / 5);
    assert_eq!(integrity.disk_checks.len(), DISK_CHECKS_MAX);
}

#[test]
fn losses_beyond_the_limits_are_counted() {
    let mut cluster = Cluster::new(3);
    let second = cluster.create_volume("second");
    let third = cluster.create_volume("third");
    let scattered = LOST_RANGES_PER_VOLUME_MAX as u64 + 10;
    for volume in [VOLUME, second, third] {
        lose(&mut cluster, volume, (0..scattered).map(|n| 2 * n));
    }
    let sizes = |state: &ClusterState| -> Vec<(usize, u64)> {
        let records = state.integrity().damage.values();
        records.map(|damage| (damage.ranges.len(), damage.unlisted_blocks)).collect()
    };
    let full = (LOST_RANGES_PER_VOLUME_MAX, 10);
    assert_eq!(sizes(&cluster.state), [full, full, (0, scattered)]);
    let backup = cluster.state.encode_for_disk();
    assert!(backup.len() < 16 << 10, "{}", backup.len());
    let kept = sizes(&ClusterState::decode(&backup).unwrap());
    assert!(kept.len() == 3 && kept.iter().all(|(_, unlisted)| *unlisted > 10), "{kept:?}");
}

#[test]
fn in_sync_members_watch_the_lost_blocks() {
    let mut cluster = Cluster::new(4);
    lose(&mut cluster, VOLUME, [4, 5000]);
    let mut watched = 0;
    for disk in (1..=4).map(DiskId) {
        for (pg, layer, block) in local::lost_blocks_on(&cluster.state, disk) {
            assert!(cluster.state.pg(pg).unwrap().is_in_sync(disk));
            assert_eq!(layer, cluster.state.volumes()[&VOLUME].tree.top);
            assert!([4, 5000].contains(&block));
            watched += 1;
        }
    }
    assert_eq!(watched, 2 * 3);
}

#[test]
fn a_dispute_reaches_the_members_of_its_pg_and_outlasts_a_scrub() {
    let mut cluster = Cluster::new(3);
    let layer = cluster.state.volumes()[&VOLUME].tree.top;
    let mark = |cluster: &mut Cluster, layer, blocks: &[u64], is_disputed| {
        let ranges = BlockRange::coalesce(blocks.iter().copied());
        cluster.ok(Command::MarkDisputed { volume: VOLUME, layer, ranges, is_disputed });
    };
    mark(&mut cluster, layer, &[33, 34, 40], true);
    let scrub = request(&mut cluster, VOLUME);
    let disks: Vec<u64> = cluster.state.disks().keys().map(|disk| disk.0).collect();
    report(&mut cluster, scrub, disks.clone());
    let held: Vec<_> =
        disks.iter().flat_map(|disk| local::disputes_on(&cluster.state, DiskId(*disk))).collect();
    assert_eq!(held.len(), cluster.state.pg(held[0].pg).unwrap().members.len());
    assert!(held.iter().all(|chunk| (chunk.block, chunk.mask) == (32, 0b1_0000_0110)));
    mark(&mut cluster, shoal_types::LayerId(999), &[1], true);
    for (_, command) in local::obsolete_disputes(&cluster.state) {
        cluster.ok(command);
    }
    cluster.ok(local::dispute_report(&cluster.state, held[0], false).unwrap());
    assert!(cluster.state.integrity().damage.is_empty());
}
