//! Lost blocks, as the events name them. The cluster keeps its newest events alone: WHAT IS STILL LOST IS TOLD
//! AGAIN before its event goes.

use std::collections::{BTreeMap, BTreeSet};

use shoal_types::{DiskId, LayerId, PgId, VolumeId, placement_hash};

use crate::state::limits::EVENTS_MAX;
use crate::state::{ClusterState, Volume};

/// Events of these codes name blocks: `volume:ID blocks:FIRST+COUNT,...`.
pub const BLOCK_LOST: &str = "block_lost";
/// The code of the event that reports lost blocks as readable again.
pub const BLOCK_READABLE: &str = "block_readable";
/// An event with so many behind it is told again.
pub const FADES_AFTER: u64 = EVENTS_MAX as u64 * 3 / 4;
/// Blocks of one range; no loss is told with more.
const RANGE_MAX: u64 = 1 << 16;

/// Blocks of active volumes that nobody can read, and the newest event that says so of each.
pub type LostBlocks = BTreeMap<VolumeId, BTreeMap<u64, u64>>;

/// Collects the blocks that the event log shows as lost.
pub fn lost_blocks(state: &ClusterState) -> LostBlocks {
    let mut lost = LostBlocks::new();
    for event in state.events() {
        let is_lost = event.code == BLOCK_LOST;
        if !is_lost && event.code != BLOCK_READABLE {
            continue;
        }
        let Some((volume, list)) = named(&event.subject) else { continue };
        let blocks = lost.entry(volume).or_default();
        for (first, count) in list.split(',').filter_map(range) {
            if is_lost {
                let end = first.saturating_add(count.min(RANGE_MAX));
                blocks.extend((first..end).map(|block| (block, event.id)));
            } else {
                let mut behind = blocks.split_off(&first);
                blocks.append(&mut behind.split_off(&first.saturating_add(count)));
            }
        }
    }
    let is_active = |id: &VolumeId| state.volumes().get(id).is_some_and(Volume::is_active);
    lost.retain(|volume, blocks| !blocks.is_empty() && is_active(volume));
    lost
}

fn named(subject: &str) -> Option<(VolumeId, &str)> {
    let (volume, list) = subject.strip_prefix("volume:")?.split_once(" blocks:")?;
    Some((VolumeId(volume.parse().ok()?), list))
}

fn range(text: &str) -> Option<(u64, u64)> {
    let (first, count) = text.split_once('+')?;
    Some((first.parse().ok()?, count.parse().ok()?))
}

/// Those whose event is about to go.
pub fn fading(state: &ClusterState, lost: &LostBlocks) -> BTreeMap<VolumeId, BTreeSet<u64>> {
    let newest = state.counters().event;
    let old = |blocks: &BTreeMap<u64, u64>| {
        let old = blocks.iter().filter(|(_, event)| *event + FADES_AFTER <= newest);
        old.map(|(block, _)| *block).collect::<BTreeSet<u64>>()
    };
    let by_volume = lost.iter().map(|(volume, blocks)| (*volume, old(blocks)));
    by_volume.filter(|(_, blocks)| !blocks.is_empty()).collect()
}

/// Where the disk has a copy of them that counts.
pub fn lost_copies(
    state: &ClusterState,
    lost: &LostBlocks,
    disk: DiskId,
) -> BTreeSet<(PgId, LayerId, u64)> {
    let mut copies = BTreeSet::new();
    for (id, blocks) in lost {
        let Some(volume) = state.volumes().get(id) else { continue };
        let Some(policy) = state.policies().get(&volume.policy) else { continue };
        let Some(pg_count) = state.volume_pg_count(*id) else { continue };
        let extent_blocks = u64::from(policy.blocks_per_extent);
        let pg_of = |block: u64| {
            let extent = block / extent_blocks;
            let index = placement_hash::pg_index(volume.lineage, extent, pg_count);
            PgId { policy: policy.id, index }
        };
        let all = blocks.keys().map(|block| (pg_of(*block), volume.top_layer(), *block));
        copies.extend(all.filter(|(pg, ..)| counts(state, *pg, disk)));
    }
    copies
}

/// A store that was made anew, or lost writes, has nothing to say.
fn counts(state: &ClusterState, pg: PgId, disk: DiskId) -> bool {
    state.pg(pg).is_some_and(|record| {
        let is_full = record.members.iter().any(|member| member.disk == disk && member.full);
        record.is_in_sync(disk) && !is_full
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::fixture::Cluster;
    use crate::state::{Command, Severity};

    const V: VolumeId = VolumeId(1);

    fn tell(cluster: &mut Cluster, code: &str, subject: &str) {
        let (code, message, subject) = (code.to_owned(), String::new(), subject.to_owned());
        cluster.ok(Command::RecordEvent { severity: Severity::Info, code, message, subject });
    }

    fn lost_of(cluster: &Cluster) -> Vec<u64> {
        lost_blocks(&cluster.state).remove(&V).unwrap_or_default().into_keys().collect()
    }

    #[test]
    fn blocks_are_lost_until_an_event_says_that_they_can_be_read() {
        let mut cluster = Cluster::new(3);
        tell(&mut cluster, BLOCK_LOST, "volume:1 blocks:4+3,9+1");
        tell(&mut cluster, BLOCK_LOST, "volume:7 blocks:1+1");
        tell(&mut cluster, BLOCK_READABLE, "volume:1 blocks:5+1,8+100");
        assert_eq!(lost_of(&cluster), [4, 6]);
        tell(&mut cluster, BLOCK_LOST, "volume:1 blocks:5+1");
        assert_eq!(lost_of(&cluster), [4, 5, 6]);
        cluster.ok(Command::DeleteVolume { volume: V });
        assert!(lost_blocks(&cluster.state).is_empty());
    }

    #[test]
    fn what_is_lost_is_told_again_before_its_event_goes() {
        let mut cluster = Cluster::new(3);
        tell(&mut cluster, BLOCK_LOST, "volume:1 blocks:4+2");
        for _ in 0..2 * EVENTS_MAX {
            tell(&mut cluster, "other", "");
            let lost = lost_blocks(&cluster.state);
            for (volume, blocks) in fading(&cluster.state, &lost) {
                assert_eq!((volume, blocks), (V, [4, 5].into()));
                tell(&mut cluster, BLOCK_LOST, "volume:1 blocks:4+2");
            }
        }
        assert_eq!(lost_of(&cluster), [4, 5]);
        let told = cluster.state.events().iter().filter(|event| event.code == BLOCK_LOST);
        assert!(told.count() <= 2, "no more often than it has to be");
    }

    #[test]
    fn copies_are_looked_at_where_the_group_has_them_in_sync() {
        let mut cluster = Cluster::new(4);
        tell(&mut cluster, BLOCK_LOST, "volume:1 blocks:4+1,5000+1");
        let lost = lost_blocks(&cluster.state);
        let mut found = 0;
        for disk in (1..=4).map(DiskId) {
            for (pg, layer, block) in lost_copies(&cluster.state, &lost, disk) {
                assert!(cluster.state.pg(pg).unwrap().is_in_sync(disk));
                assert!(
                    layer == cluster.state.volumes()[&V].top_layer() && [4, 5000].contains(&block)
                );
                found += 1;
            }
        }
        assert_eq!(found, 2 * 3);
    }
}
