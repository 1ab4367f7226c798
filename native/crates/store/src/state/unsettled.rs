//! An index of the dirty blocks above the watermark, per (volume, PG), which a takeover lists.
//!
//! Unsettled blocks that were already folded are found in the block index instead.

use std::collections::{BTreeMap, BTreeSet};

use shoal_types::{Version, VolumeId};

type Key = (VolumeId, u32);
/// (version, layer number, block).
type List = BTreeSet<(Version, u32, u64)>;

#[derive(Default)]
pub struct Unsettled {
    /// Keyed by (volume, PG number). Empty lists are removed, or the map would grow with every pair
    /// ever written.
    lists: BTreeMap<Key, List>,
}

impl Unsettled {
    pub fn insert(&mut self, volume: VolumeId, pg: u32, version: Version, layer: u32, block: u64) {
        self.lists.entry((volume, pg)).or_default().insert((version, layer, block));
    }

    pub fn remove(&mut self, volume: VolumeId, pg: u32, version: Version, layer: u32, block: u64) {
        self.shorten(volume, pg, |list| {
            list.remove(&(version, layer, block));
        });
    }

    /// Removes the blocks at or below `watermark`.
    pub fn settle(&mut self, volume: VolumeId, pg: u32, watermark: Version) {
        self.shorten(volume, pg, |list| {
            while list.first().is_some_and(|(version, ..)| *version <= watermark) {
                list.pop_first();
            }
        });
    }

    fn shorten(&mut self, volume: VolumeId, pg: u32, change: impl FnOnce(&mut List)) {
        let Some(list) = self.lists.get_mut(&(volume, pg)) else { return };
        change(list);
        if list.is_empty() {
            self.lists.remove(&(volume, pg));
        }
    }

    pub fn drop_pg(&mut self, pg: u32) {
        self.lists.retain(|(_, p), _| *p != pg);
    }

    /// Returns the number of pairs with unsettled blocks.
    #[cfg(test)]
    pub fn pairs(&self) -> usize {
        self.lists.len()
    }

    /// Returns the (layer number, block) of each unsettled block, in version order.
    pub fn of(&self, volume: VolumeId, pg: u32) -> impl Iterator<Item = (u32, u64)> + '_ {
        let list = self.lists.get(&(volume, pg));
        list.into_iter().flatten().map(|(_, layer, block)| (*layer, *block))
    }
}
