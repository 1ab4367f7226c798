//! The operator's steps for a disk that stays closed, because it was absent from a recovery and has a
//! newer state (rule 39).

use std::collections::BTreeSet;

use shoal_engine::insync::PgRecord;
use shoal_meta::state::{ClusterState, Command, NewerDisk};
use shoal_types::{DiskId, VolumeId};

use crate::Exemption;
use crate::cluster::SimCluster;
use crate::context::{Context, Event, UNUSED};
use crate::operator::Operator;

/// Wipes each closed disk that no PG needs, or deletes the volumes that keep it closed.
pub fn treat_closed_disks(
    overridden: &BTreeSet<DiskId>,
    operator: &mut Operator,
    cluster: &mut SimCluster,
    cx: &mut Context,
) {
    let closed = cx.disks.iter().filter_map(|(id, disk)| Some((*id, disk.closed_as.clone()?)));
    for (disk, reason) in closed.collect::<Vec<_>>() {
        if !cx.rng.percent(if cx.healing { 20 } else { 2 }) || cx.disks[&disk].swapped {
            continue;
        }
        let may_wipe = cx.newest(|state| is_unneeded(state, disk, cx)) == Some(true);
        let is_forced = cx.newest(|state| is_needed(state, disk)) == Some(true);
        match reason {
            NewerDisk::Changed(volumes) if is_forced || (may_wipe && cx.rng.percent(30)) => {
                cx.exempt(if is_forced && overridden.contains(&disk) {
                    Exemption::VolumesGivenUpAfterOverride
                } else if is_forced {
                    Exemption::VolumesGivenUp
                } else {
                    Exemption::VolumesGivenUpByChoice
                });
                volumes.iter().for_each(|(id, name)| give_up(*id, name, operator, cluster, cx));
            }
            _ if may_wipe => {
                cx.note(|| format!("the operator wipes {disk}"));
                cx.exempt(Exemption::LateDiskWiped);
                cx.disk(disk).discard();
            }
            _ => {}
        }
    }
}

/// Returns whether the cluster has selected its replicas, and every PG does without the disk.
/// As the guide demands, the operator wipes nothing while the selected replicas of a PG are down.
fn is_unneeded(state: &ClusterState, disk: DiskId, cx: &Context) -> bool {
    let works_without_disk = |record: &PgRecord| {
        if state.inventory().waiting.contains(&record.pg) {
            !waits_for_member(state, record)
        } else {
            record.is_served_by(|other| cx.is_serving(other))
        }
    };
    let mut records = state.tables().values().flat_map(|table| table.records());
    !state.inventory().is_open
        && records.all(|one| !one.is_in_sync(disk) && works_without_disk(one))
}

/// Returns whether the cluster has selected its replicas, and some PG cannot serve without the disk.
fn is_needed(state: &ClusterState, disk: DiskId) -> bool {
    let depends = |one: &PgRecord| one.is_in_sync(disk) && !one.is_served_by(|other| other != disk);
    let mut records = state.tables().values().flat_map(|table| table.records());
    !state.inventory().is_open && records.any(|one| depends(one) || waits_for_member(state, one))
}

/// An erasure-coded PG whose members have all reported only waits to learn that no other disk has its shards.
fn waits_for_member(state: &ClusterState, record: &PgRecord) -> bool {
    let inventory = state.inventory();
    let is_unreported = |disk| inventory.unreported.contains(&disk);
    inventory.waiting.contains(&record.pg)
        && (record.layout.is_none() || record.members.iter().any(|one| is_unreported(one.disk)))
}

fn give_up(
    volume: VolumeId,
    name: &str,
    operator: &mut Operator,
    cluster: &mut SimCluster,
    cx: &mut Context,
) {
    operator.delete(volume);
    if name.starts_with(UNUSED) {
        cluster.propose_anywhere(Command::DeleteVolume { volume }, cx);
    } else if operator.given_up.insert(volume) {
        cx.schedule(0, Event::Create);
    }
}
