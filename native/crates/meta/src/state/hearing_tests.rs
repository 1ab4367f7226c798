use shoal_types::pg::HeldReplica;
use shoal_types::{DiskId, PeerId, PgEpoch, PgId, VolumeId};

use super::super::fixture::{self, Cluster, POLICY};
use super::super::*;
use crate::hex::Hex;
use crate::local::views_to_tell;

/// Where the log of a store that is made anew begins, at least.
const FAR: u64 = 1 << 46;

/// Three disks, each with a copy of all eight groups, known by peer 1.
fn recovered() -> Cluster {
    let mut before = Cluster::new(3);
    for disk in 1..=3 {
        let (disk, store) = (DiskId(disk), Hex::from_u128(disk.into()));
        before.ok(Command::AnnounceStore { disk, store, session: 100 });
    }
    before.ok(fixture::attach(VolumeId(1), 1, None));
    let mut after = Cluster::empty();
    let state = before.state.recovered(PeerId(1), fixture::key(77), 0);
    // Without the answers kept for retries, for proposals are numbered from 1 again.
    after.state = ClusterState::decode(&state.encode_for_disk()).unwrap();
    after
}

fn group(index: u32) -> PgId {
    PgId { policy: POLICY, index }
}

/// Every group up to the epoch `until`, with something of that epoch.
fn tells(disk: u64, position: u64, until: u32) -> Command {
    let copy = |index| {
        let (until, newest) = (PgEpoch(until), PgEpoch(until));
        HeldReplica { pg: group(index), until, newest, is_partial: false }
    };
    let copies = if until > 0 { (0..8).map(copy).collect() } else { vec![] };
    let (disk, store) = (DiskId(disk), Hex::from_u128(disk.into()));
    Command::HearDisk { disk, store, position, lost_writes: false, copies }
}

fn in_sync(cluster: &Cluster) -> Vec<u64> {
    let record = cluster.state.pg(group(0)).unwrap();
    let mut disks: Vec<u64> = record.in_sync.iter().map(|disk| disk.0).collect();
    disks.sort_unstable();
    disks
}

#[test]
fn nothing_is_served_or_moved_before_the_disks_were_heard() {
    let mut cluster = recovered();
    let waits = |rejection, disks| assert_eq!(rejection, Rejection::Hearing { disks });
    let (volume, expected) = (VolumeId(1), cluster.state.volumes()[&VolumeId(1)].head.epoch);
    let generation = cluster.state.volumes()[&volume].generation;
    let (peer, process, basis) = (PeerId(1), Hex([1; 16]), TakeBasis::Free);
    let take = Command::TakeHead { volume, peer, process, generation, expected, basis };
    waits(cluster.refused(take.clone()), 3);
    waits(cluster.refused(Command::PgJoin { items: vec![] }), 3);
    let (disk, store) = (DiskId(1), Hex::from_u128(1));
    waits(cluster.refused(Command::AnnounceStore { disk, store, session: 101 }), 1);
    cluster.ok(tells(1, 101, 5));
    cluster.ok(Command::AnnounceStore { disk, store, session: 102 });
    waits(cluster.refused(take.clone()), 2);
    cluster.ok(tells(2, 101, 4));
    cluster.ok(tells(3, 101, 5));
    assert_eq!(in_sync(&cluster), [1, 2, 3]);
    assert_eq!(views_to_tell(&cluster.state, None), None, "stores would take themselves for whole");
    cluster.ok(Command::EndHearing {});
    assert_eq!(views_to_tell(&cluster.state, None).unwrap().len(), 8);
    assert_eq!(in_sync(&cluster), [1, 3], "2 lacks what was written at epoch 5");
    cluster.ok(take);
    assert_eq!(*cluster.state.hearing(), Hearing::default(), "nothing of it is kept");
    cluster.refused(Command::EndHearing {});
}

#[test]
fn an_emptied_disk_and_one_that_lost_writes_count_for_nothing() {
    let mut cluster = recovered();
    cluster.ok(tells(1, 101 + FAR, 0));
    cluster.ok(tells(2, 99, 6));
    cluster.ok(tells(3, 101, 5));
    cluster.ok(Command::EndHearing {});
    assert_eq!(in_sync(&cluster), [3]);
    let record = cluster.state.pg(group(0)).unwrap();
    assert!(!record.has_valid_data(DiskId(1)) && !record.has_valid_data(DiskId(2)));
    // Made anew, and filled since.
    let mut cluster = recovered();
    cluster.ok(tells(1, 101 + FAR, 7));
    cluster.ok(tells(2, 101, 0));
    cluster.ok(Command::EndHearing {});
    assert_eq!(in_sync(&cluster), [1]);
}

/// Its peer has been away; meanwhile nobody served what only it has.
#[test]
fn who_comes_late_says_what_it_has_before_it_serves() {
    let mut cluster = recovered();
    cluster.ok(tells(1, 101 + FAR, 0));
    cluster.ok(tells(2, 101 + FAR, 0));
    cluster.ok(Command::EndHearing {});
    assert_eq!(in_sync(&cluster), [3]);
    let event = cluster.state.events().back().unwrap();
    assert_eq!((event.code.as_str(), event.severity), ("copies_missing", Severity::Error));
    let again = ClusterState::decode(&cluster.state.encode()).unwrap();
    assert_eq!(again.encode(), cluster.state.encode());
    cluster.ok(tells(3, 101, 5));
    assert_eq!((in_sync(&cluster), cluster.state.hearing()), (vec![3], &Hearing::default()));

    let mut cluster = recovered();
    cluster.ok(tells(1, 101, 5));
    cluster.ok(Command::EndHearing {});
    assert_eq!(in_sync(&cluster), [1]);
    cluster.ok(tells(2, 101, 6));
    assert_eq!(in_sync(&cluster), [1], "too late: others may have read and written since");
}
