//! The operator's steps for a disk that stays closed, because it was absent from a recovery and has a
//! newer state (rule 39).

use shoal_engine::insync::PgRecord;
use shoal_meta::state::{ClusterState, Command, NewerDisk};
use shoal_types::{DiskId, VolumeId};

use crate::Exemption;
use crate::cluster::SimCluster;
use crate::context::{Context, Event, UNUSED};
use crate::operator::Operator;

/// Wipes each closed disk that no PG needs, or deletes the volumes that keep it closed.
pub fn treat_closed_disks(operator: &mut Operator, cluster: &mut SimCluster, cx: &mut Context) {
    let closed = cx.disks.iter().filter_map(|(id, disk)| Some((*id, disk.closed_as.clone()?)));
    for (disk, reason) in closed.collect::<Vec<_>>() {
        if !cx.rng.percent(if cx.healing { 20 } else { 2 }) || cx.disks[&disk].swapped {
            continue;
        }
        let may_wipe = cx.newest(|state| is_unneeded(state, disk)) == Some(true);
        match reason {
            NewerDisk::Changed(volumes) if !may_wipe || cx.rng.percent(30) => {
                cx.exempt(Exemption::VolumesGivenUp);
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

/// Returns whether the cluster has selected its replicas, and every PG does without the disk. An
/// erasure-coded PG whose members have all reported only waits to learn that no other disk has its shards.
fn is_unneeded(state: &ClusterState, disk: DiskId) -> bool {
    let inventory = state.inventory();
    let waits_for_member = |record: &PgRecord| {
        let is_unreported = |disk| inventory.unreported.contains(&disk);
        inventory.waiting.contains(&record.pg)
            && (record.layout.is_none() || record.members.iter().any(|one| is_unreported(one.disk)))
    };
    let mut records = state.tables().values().flat_map(|table| table.records());
    !inventory.is_open && records.all(|one| !one.is_in_sync(disk) && !waits_for_member(one))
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
