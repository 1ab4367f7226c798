//! The store's tables: volumes with their head epochs, PGs, layers and watermarks. PGs and layers
//! have 32-bit local numbers, which the index and the logs use instead of IDs.
//!
//! All values only increase, so tables that are newer than the log's tail are harmless: replay
//! repeats what they already hold.

use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Unbounded};

use shoal_types::{HeadEpoch, LayerId, PgEpoch, PgId, Version, VolumeId};

use crate::index::{ChunkKey, Key, KeyRange};
use crate::ordered_map::OrderedMap;
use crate::records::meta_record::TableItem;
use crate::records::root::LAYER_BLOCKS_BYTES;
use crate::records::rows::{LayerRow, SplitRow};
use crate::state::BlockAt;
use crate::state::splits::SplitTree;
use shoal_types::fast_hash::FastSet;

/// Encoded size of each kind of row, in bytes.
const VOLUME_BYTES: u64 = 13;
pub const PG_BYTES: u64 = 17;
const LAYER_BYTES: u64 = 26 + LAYER_BLOCKS_BYTES;
const LOST_BYTES: u64 = 29;
const WATERMARK_BYTES: u64 = 33;
const NEXT_BYTES: u64 = 9;

/// The state of a layer in a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LayerState {
    /// The layer can be read and written.
    Live,
    /// The layer was deleted. It stays recorded until it is forgotten, so that late writes are
    /// rejected.
    Deleted,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PgRow {
    pub pg: PgId,
    pub epoch: PgEpoch,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct WatermarkRow {
    pub watermark: Version,
    /// The newest version ever stored.
    pub newest: Version,
}

/// Identifies a row. A row depends only on rows of the kinds before its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum RowKey {
    Next,
    Volume(VolumeId),
    Split(u32),
    Pg(u32),
    Layer(u32),
    Watermark(VolumeId, u32),
    Lost(u32, ChunkKey, ChunkKey),
}

impl RowKey {
    fn kind(self) -> u8 {
        match self {
            Self::Next => 0,
            Self::Volume(_) => 1,
            Self::Split(_) => 2,
            Self::Pg(_) => 3,
            Self::Layer(_) => 4,
            Self::Watermark(..) => 5,
            Self::Lost(..) => 6,
        }
    }
}

#[derive(Default)]
pub struct Tables {
    volumes: OrderedMap<VolumeId, HeadEpoch>,
    layers: OrderedMap<u32, LayerRow>,
    layer_numbers: OrderedMap<LayerId, u32>,
    layers_by_volume: BTreeSet<(VolumeId, u32)>,
    /// The ranges of the index that were lost, as (PG number, first key, last key).
    lost: BTreeSet<(u32, ChunkKey, ChunkKey)>,
    pgs: OrderedMap<u32, PgRow>,
    pg_numbers: OrderedMap<PgId, u32>,
    splits: SplitTree,
    /// The watermark of each volume in each PG. After a PG is split, each half uses its ancestor's
    /// row until it raises a value.
    watermarks: OrderedMap<(VolumeId, u32), WatermarkRow>,
    next_layer: u32,
    next_pg: u32,
    /// The rows whose latest value is not in the metadata log yet.
    changed: FastSet<RowKey>,
    gone: Vec<TableItem>,
}

impl Tables {
    pub fn head_epoch(&self, volume: VolumeId) -> HeadEpoch {
        self.volumes.get(&volume).copied().unwrap_or_default()
    }

    pub fn pg_epoch(&self, pg: PgId) -> PgEpoch {
        self.pg_number(pg).map_or(PgEpoch::ZERO, |n| self.pgs[&n].epoch)
    }

    pub fn pg_number(&self, pg: PgId) -> Option<u32> {
        self.pg_numbers.get(&pg).copied()
    }

    /// Returns the PG with this local number, unless a drop or a split has given it a new one.
    pub fn live_pg(&self, local: u32) -> Option<PgRow> {
        let row = self.pgs.get(&local)?;
        (self.pg_numbers.get(&row.pg) == Some(&local)).then_some(*row)
    }

    /// Returns the number under which the index and the dirty map keep a PG's chunks.
    pub fn space_of(&self, pg: u32) -> u32 {
        self.splits.space_of(pg)
    }

    /// Returns the number of the PG that owns a chunk.
    pub fn owner_of(&self, key: Key) -> u32 {
        let layer = self.splits.get(key.pg).and_then(|_| self.layer(key.chunk.layer));
        layer.map_or(key.pg, |row| self.splits.owner_of(key.pg, row.volume, key.first_block()))
    }

    /// Iterates over the live PGs among the one with this number and its descendants.
    pub fn live_descendants(&self, pg: u32) -> impl Iterator<Item = (u32, PgId)> + '_ {
        self.splits.leaves(pg).into_iter().filter_map(|leaf| Some((leaf, self.live_pg(leaf)?.pg)))
    }

    pub fn layer_number(&self, layer: LayerId) -> Option<u32> {
        self.layer_numbers.get(&layer).copied()
    }

    pub fn layer(&self, local: u32) -> Option<&LayerRow> {
        self.layers.get(&local)
    }

    /// Returns the row of a layer that is live, or deleted but not forgotten.
    pub fn remembered_layer(&self, layer: LayerId) -> Option<&LayerRow> {
        self.layer(self.layer_number(layer)?).filter(|row| !row.forget)
    }

    pub fn live_layer(&self, layer: LayerId) -> Option<u32> {
        self.layer_number(layer).filter(|n| !self.layers[n].deleted)
    }

    /// Returns the address of a block, or `None` unless the layer is live and the store has the PG.
    pub fn locate(&self, pg: PgId, layer: LayerId, block: u64) -> Option<BlockAt> {
        let layer = self.layer_number(layer)?;
        let tree = self.layer(layer).filter(|row| !row.deleted)?.tree;
        let pg = self.pg_number(pg)?;
        Some(BlockAt { pg, space: self.space_of(pg), tree, layer, block })
    }

    /// Returns the numbers and rows of a volume's layers, including deleted ones, oldest first.
    pub fn layers_of(&self, volume: VolumeId) -> impl DoubleEndedIterator<Item = (u32, &LayerRow)> {
        let numbers = self.layers_by_volume.range((volume, 0)..=(volume, u32::MAX));
        numbers.map(|(_, number)| (*number, &self.layers[number]))
    }

    /// Returns the tree of a volume's live layers, if it has any layer. After a crash, the row of
    /// a forgotten layer may return with an older tree.
    pub fn tree_of(&self, volume: VolumeId) -> Option<u32> {
        self.layers_of(volume).next_back().map(|(_, row)| row.tree)
    }

    /// Returns whether no live layer of the volume was opened before this one.
    pub fn is_bottom_layer(&self, volume: VolumeId, local: u32) -> bool {
        self.layers_of(volume)
            .find(|(_, row)| !row.deleted)
            .is_some_and(|(first, _)| first == local)
    }

    /// Returns the first layer with an ID of at least `first`, which may be deleted.
    pub fn layer_from(&self, first: LayerId) -> Option<(u32, &LayerRow)> {
        self.layer_numbers.range(first..).next().map(|(_, number)| (*number, &self.layers[number]))
    }

    /// Records that the entries in a range are unknown, until the PG is dropped.
    pub fn add_lost(&mut self, keys: KeyRange) {
        self.lost.insert((keys.pg, keys.first, keys.last));
        self.changed.insert(RowKey::Lost(keys.pg, keys.first, keys.last));
    }

    pub fn lost(&self) -> impl ExactSizeIterator<Item = KeyRange> + '_ {
        self.lost.iter().map(|&(pg, first, last)| KeyRange { pg, first, last })
    }

    /// Iterates over the layers that may have entries in a range.
    pub fn layers_within(&self, keys: KeyRange) -> impl Iterator<Item = &LayerRow> {
        let rows = self.layers.iter().map(|(_, row)| row);
        rows.filter(move |row| {
            !row.purged && (keys.first.tree..=keys.last.tree).contains(&row.tree)
        })
    }

    /// Removes the lost ranges whose layers are all purged. A last replica is then intact again.
    pub fn remove_purged_losses(&mut self) {
        let is_purged = |keys: &KeyRange| self.layers_within(*keys).next().is_none();
        for keys in self.lost().filter(is_purged).collect::<Vec<_>>() {
            self.lost.remove(&(keys.pg, keys.first, keys.last));
        }
    }

    /// Returns whether any of the keys lies in a lost range.
    pub fn is_lost(&self, keys: KeyRange) -> bool {
        self.has_lost() && self.lost().any(|lost| lost.overlaps(keys))
    }

    pub fn has_lost(&self) -> bool {
        !self.lost.is_empty()
    }

    pub fn watermark_row(&self, volume: VolumeId, pg: u32) -> WatermarkRow {
        self.find_watermark(volume, pg).unwrap_or_default()
    }

    fn find_watermark(&self, volume: VolumeId, pg: u32) -> Option<WatermarkRow> {
        match self.watermarks.get(&(volume, pg)) {
            Some(row) => Some(*row),
            None => self.find_watermark(volume, self.splits.parent_of(pg)?),
        }
    }

    /// Returns the PG's own row, which begins with the inherited values.
    fn own_watermark(&mut self, volume: VolumeId, pg: u32) -> &mut WatermarkRow {
        let inherited = self.splits.parent_of(pg).map(|_| self.watermark_row(volume, pg));
        self.watermarks.get_or_insert((volume, pg), inherited.unwrap_or_default())
    }

    pub fn watermarks(&self) -> impl Iterator<Item = (VolumeId, u32, WatermarkRow)> + '_ {
        self.watermarks.iter().map(|((volume, pg), row)| (*volume, *pg, *row))
    }

    /// Returns whether a volume has a version above its watermark in any live PG.
    pub fn has_unsettled_versions(&self, volume: VolumeId) -> bool {
        let mut rows = self.watermarks.range((volume, 0)..=(volume, u32::MAX));
        rows.any(|((_, pg), row)| row.newest > row.watermark && self.live_pg(*pg).is_some())
    }

    /// Returns whether the number belongs to a live PG, or to a dropped one that is not purged yet.
    pub fn has_pg(&self, local: u32) -> bool {
        self.pgs.contains_key(&local)
    }

    pub fn volumes(&self) -> impl Iterator<Item = (VolumeId, HeadEpoch)> + '_ {
        self.volumes.iter().map(|(v, e)| (*v, *e))
    }

    pub fn pgs(&self) -> impl Iterator<Item = (PgId, PgEpoch)> + '_ {
        self.pg_numbers.iter().map(|(pg, n)| (*pg, self.pgs[n].epoch))
    }

    pub fn layers(&self) -> impl Iterator<Item = (u32, &LayerRow)> + '_ {
        self.layer_numbers.iter().map(|(_, n)| (*n, &self.layers[n]))
    }

    pub fn next_layer(&self) -> u32 {
        self.next_layer
    }

    pub fn next_pg(&self) -> u32 {
        self.next_pg
    }

    /// Raises a volume's head epoch. Returns whether the row changed.
    pub fn raise_head(&mut self, volume: VolumeId, epoch: HeadEpoch) -> bool {
        let raised = self.volumes.get(&volume).is_none_or(|old| epoch > *old);
        if raised {
            self.volumes.insert(volume, epoch);
            self.changed.insert(RowKey::Volume(volume));
        }
        raised
    }

    /// Registers the PG under `local`, or raises its epoch. A new number abandons the data under
    /// the old one but keeps the epoch.
    pub fn set_pg(&mut self, local: u32, pg: PgId, epoch: PgEpoch) {
        let before = self.pg_numbers.get(&pg).copied();
        if before.is_some_and(|b| b > local) {
            // This replays a number that was dropped later.
            self.pgs.get_or_insert(local, PgRow { pg, epoch });
            return;
        }
        let epoch = epoch.max(self.pg_epoch(pg));
        self.pg_numbers.insert(pg, local);
        self.pgs.insert(local, PgRow { pg, epoch });
        self.next_pg = self.next_pg.max(local + 1);
        self.changed.extend([RowKey::Pg(local), RowKey::Next]);
    }

    /// Retires a PG's number, and gives new ones to its halves. A replay restores the rows of halves
    /// that were purged since, because it has restored their blocks from before the split too.
    pub fn split_pg(&mut self, row: SplitRow) {
        self.add_split(row);
        row.halves().into_iter().for_each(|(local, pg)| self.set_pg(local, pg, row.epoch));
    }

    /// Adds the row of a split, and its halves unless they have newer numbers. The split is thereby
    /// atomic, although the rows of the halves are logged separately.
    fn add_split(&mut self, row: SplitRow) {
        self.splits.insert(row);
        self.pgs.get_or_insert(row.parent, PgRow { pg: row.split.pg, epoch: PgEpoch::ZERO });
        self.changed.insert(RowKey::Split(row.parent));
        for (local, pg) in row.halves() {
            if self.pg_number(pg).is_none_or(|newest| newest < local) {
                self.set_pg(local, pg, row.epoch);
            }
        }
    }

    pub fn set_layer(&mut self, local: u32, row: LayerRow) {
        let old = self.layers.insert(local, row);
        let row = self.layers.get_mut(&local).expect("just inserted");
        // Replaying an older record must not undo a deletion.
        row.deleted |= old.is_some_and(|o| o.deleted);
        row.forget |= old.is_some_and(|o| o.forget);
        row.purged |= old.is_some_and(|o| o.purged);
        self.layers_by_volume.insert((row.volume, local));
        // A forgotten layer that is opened again has two numbers until the older one is purged.
        let number = self.layer_numbers.get_or_insert(row.layer, local);
        *number = local.max(*number);
        self.next_layer = self.next_layer.max(local + 1);
        self.changed.extend([RowKey::Layer(local), RowKey::Next]);
    }

    pub fn delete_layer(&mut self, local: u32, forget: bool) {
        if let Some(row) = self.layers.get_mut(&local) {
            row.deleted = true;
            row.forget |= forget;
            self.changed.insert(RowKey::Layer(local));
        }
    }

    /// Records that a deleted layer has no entries left, so that no later purge searches for them.
    pub fn mark_purged(&mut self, local: u32) {
        if let Some(row) = self.layers.get_mut(&local).filter(|row| !row.purged) {
            row.purged = true;
            self.changed.insert(RowKey::Layer(local));
        }
    }

    /// Raises a watermark. Returns whether it increased.
    pub fn raise_watermark(&mut self, volume: VolumeId, pg: u32, watermark: Version) -> bool {
        let row = self.own_watermark(volume, pg);
        let raised = watermark > row.watermark;
        if raised {
            row.watermark = watermark;
            self.changed.insert(RowKey::Watermark(volume, pg));
        }
        raised
    }

    /// Raises the newest version. Returns whether it increased.
    pub fn raise_newest(&mut self, volume: VolumeId, pg: u32, version: Version) -> bool {
        let row = self.own_watermark(volume, pg);
        let raised = version > row.newest;
        if raised {
            row.newest = version;
            self.changed.insert(RowKey::Watermark(volume, pg));
        }
        raised
    }

    /// Removes the rows of a purged PG number, and those of its ancestors that have no half left.
    pub fn remove_purged_pg(&mut self, local: u32) {
        let parent = self.splits.parent_of(local);
        self.remove_pg(local);
        if let Some(parent) = parent.filter(|parent| self.is_dead(*parent)) {
            self.remove_purged_pg(parent);
        }
    }

    fn remove_pg(&mut self, local: u32) {
        self.splits.remove(local);
        if let Some(row) = self.pgs.remove(&local)
            && self.pg_numbers.get(&row.pg) == Some(&local)
        {
            self.pg_numbers.remove(&row.pg);
        }
        self.gone.push(TableItem::PgGone { local });
        self.watermarks.retain(|(_, pg)| *pg != local);
        self.lost.retain(|(pg, ..)| *pg != local);
        self.changed.remove(&RowKey::Pg(local));
        self.changed.retain(|k| !matches!(k, RowKey::Watermark(_, pg) if *pg == local));
    }

    fn remove_layer(&mut self, local: u32) {
        if let Some(row) = self.layers.remove(&local) {
            self.layers_by_volume.remove(&(row.volume, local));
            if self.layer_numbers.get(&row.layer) == Some(&local) {
                self.layer_numbers.remove(&row.layer);
            }
        }
        self.gone.push(TableItem::LayerGone { local });
        self.changed.remove(&RowKey::Layer(local));
    }

    /// Removes layers, and the volumes that have no others. The volumes are logged first, so that
    /// after a crash in between, the remaining layer triggers the removal again.
    pub fn remove_layers(&mut self, layers: &BTreeSet<u32>) {
        self.volumes_of(layers).into_iter().for_each(|volume| self.remove_volume(volume));
        layers.iter().for_each(|layer| self.remove_layer(*layer));
    }

    /// Removes the watermarks of volumes that have only these purged layers. The layer rows and
    /// head epochs stay until they are forgotten, so that late messages are rejected.
    pub fn remove_watermarks(&mut self, layers: &BTreeSet<u32>) {
        for volume in self.volumes_of(layers) {
            if self.remove_watermarks_of(volume) {
                self.gone.push(TableItem::WatermarksGone { volume });
            }
        }
    }

    /// Returns the volumes whose layers are all in `layers`.
    fn volumes_of(&self, layers: &BTreeSet<u32>) -> BTreeSet<VolumeId> {
        let mut volumes: BTreeSet<_> =
            layers.iter().map(|local| self.layers[local].volume).collect();
        volumes.retain(|volume| self.layers_of(*volume).all(|(local, _)| layers.contains(&local)));
        volumes
    }

    fn remove_volume(&mut self, volume: VolumeId) {
        self.volumes.remove(&volume);
        self.changed.remove(&RowKey::Volume(volume));
        self.remove_watermarks_of(volume);
        self.gone.push(TableItem::VolumeGone { volume });
    }

    /// Removes all watermarks of a volume, and returns whether it had any.
    fn remove_watermarks_of(&mut self, volume: VolumeId) -> bool {
        let of_volume = (volume, 0)..=(volume, u32::MAX);
        let pgs: Vec<u32> = self.watermarks.range(of_volume).map(|((_, pg), _)| *pg).collect();
        for pg in &pgs {
            self.watermarks.remove(&(volume, *pg));
            self.changed.remove(&RowKey::Watermark(volume, *pg));
        }
        !pgs.is_empty()
    }

    /// Returns the numbers of dropped PGs that are not purged yet.
    pub fn dead_pgs(&self) -> Vec<u32> {
        self.pgs.keys().copied().filter(|local| self.is_dead(*local)).collect()
    }

    /// Returns whether a number belongs neither to a live PG nor to a split that still has a half.
    pub fn is_dead(&self, local: u32) -> bool {
        match self.splits.get(local) {
            Some(row) => !row.halves().iter().any(|(half, _)| self.has_pg(*half)),
            None => self.live_pg(local).is_none(),
        }
    }

    pub fn deleted_layers(&self) -> impl Iterator<Item = (u32, &LayerRow)> + '_ {
        self.layers.iter().filter(|(_, l)| l.deleted).map(|(n, l)| (*n, l))
    }

    /// Returns the rows that changed since the last call, for the metadata log.
    pub fn take_changed(&mut self) -> Vec<TableItem> {
        let mut keys: Vec<RowKey> = self.changed.drain().collect();
        keys.sort_unstable();
        let mut items = std::mem::take(&mut self.gone);
        items.extend(keys.into_iter().filter_map(|key| self.item(key)));
        items
    }

    /// Marks all rows as unchanged, because the root or the logs already hold them.
    pub fn clear_changes(&mut self) {
        self.changed.clear();
        self.gone.clear();
    }

    /// Iterates over the rows that follow `after` in a root, apart from the lost ranges.
    ///
    /// A row comes before those that it depends on. Ops may therefore add rows while a checkpoint
    /// lists them, and the root still has no watermark without its PG.
    pub fn rows_after(
        &self,
        after: Option<RowKey>,
    ) -> impl Iterator<Item = (RowKey, TableItem)> + '_ {
        let mut watermark = Unbounded;
        let mut layer = Unbounded;
        let mut pg = Unbounded;
        let mut split = Unbounded;
        let mut volume = Unbounded;
        match after {
            Some(RowKey::Watermark(of, local)) => watermark = Excluded((of, local)),
            Some(RowKey::Layer(local)) => layer = Excluded(local),
            Some(RowKey::Pg(local)) => pg = Excluded(local),
            Some(RowKey::Split(parent)) => split = Excluded(parent),
            Some(RowKey::Volume(of)) => volume = Excluded(of),
            Some(RowKey::Next | RowKey::Lost(..)) | None => {}
        }
        let is_ahead = move |key: &RowKey| after.is_none_or(|after| key.kind() <= after.kind());
        let watermarks = self.watermarks.range((watermark, Unbounded));
        let watermarks = watermarks.map(|((volume, pg), _)| RowKey::Watermark(*volume, *pg));
        let layers = self.layers.range((layer, Unbounded)).map(|(local, _)| RowKey::Layer(*local));
        let pgs = self.pgs.range((pg, Unbounded)).map(|(local, _)| RowKey::Pg(*local));
        let splits = self.splits.parents_from(split).map(RowKey::Split);
        let volumes = self.volumes.range((volume, Unbounded)).map(|(of, _)| RowKey::Volume(*of));
        let keys = (watermarks.take_while(is_ahead).chain(layers.take_while(is_ahead)))
            .chain(pgs.take_while(is_ahead).chain(splits.take_while(is_ahead)))
            .chain(volumes.take_while(is_ahead))
            .chain((after != Some(RowKey::Next)).then_some(RowKey::Next));
        keys.map(|key| (key, self.item(key).expect("the row exists")))
    }

    /// Applies a row from the root or the metadata log.
    pub fn apply(&mut self, item: TableItem) {
        match item {
            TableItem::Volume { volume, epoch } => {
                self.raise_head(volume, epoch);
            }
            TableItem::Pg { local, pg, epoch } => self.set_pg(local, pg, epoch),
            TableItem::Split(row) => self.add_split(row),
            TableItem::PgGone { local } => self.remove_pg(local),
            TableItem::Layer { local, row } => self.set_layer(local, row),
            TableItem::Lost(keys) => self.add_lost(keys),
            TableItem::LayerGone { local } => self.remove_layer(local),
            TableItem::VolumeGone { volume } => self.remove_volume(volume),
            TableItem::WatermarksGone { volume } => {
                self.remove_watermarks_of(volume);
            }
            TableItem::Watermark { volume, pg, watermark, newest } => {
                self.raise_watermark(volume, pg, watermark);
                self.raise_newest(volume, pg, newest);
            }
            TableItem::Next { layer, pg } => {
                self.next_layer = self.next_layer.max(layer);
                self.next_pg = self.next_pg.max(pg);
            }
        }
    }

    /// Returns an upper bound of the size of all rows in the root, in bytes.
    pub fn bytes(&self) -> u64 {
        let volumes = self.volumes.len() as u64 * VOLUME_BYTES;
        let pgs = self.pgs.len() as u64 * PG_BYTES + self.splits.len() as u64 * SplitRow::BYTES;
        let layers = self.layers.len() as u64 * LAYER_BYTES;
        let watermarks = self.watermarks.len() as u64 * WATERMARK_BYTES;
        volumes + pgs + layers + watermarks + self.lost.len() as u64 * LOST_BYTES + NEXT_BYTES
    }

    /// Returns the bytes that opening a layer adds to the root.
    pub fn layer_growth(&self, volume: VolumeId, layer: LayerId) -> u64 {
        match self.remembered_layer(layer) {
            Some(_) => 0,
            None => LAYER_BYTES + self.volume_growth(volume),
        }
    }

    /// Returns the bytes that a volume's first watermark in a PG adds to the root.
    pub fn pair_growth(&self, volume: VolumeId, pg: PgId) -> u64 {
        // A store that holds blocks of the volume in a PG must accept its discards and commits, so
        // replacing an inherited row counts as no growth.
        let marked = |local| self.find_watermark(volume, local).is_some();
        match self.pg_number(pg) {
            Some(local) if marked(local) => 0,
            _ => WATERMARK_BYTES + self.pg_growth(pg) + self.volume_growth(volume),
        }
    }

    pub fn pg_growth(&self, pg: PgId) -> u64 {
        if self.pg_numbers.contains_key(&pg) { 0 } else { PG_BYTES }
    }

    pub fn volume_growth(&self, volume: VolumeId) -> u64 {
        if self.volumes.contains_key(&volume) { 0 } else { VOLUME_BYTES }
    }

    fn item(&self, key: RowKey) -> Option<TableItem> {
        Some(match key {
            RowKey::Volume(volume) => {
                TableItem::Volume { volume, epoch: *self.volumes.get(&volume)? }
            }
            RowKey::Pg(local) => {
                let row = self.pgs.get(&local)?;
                TableItem::Pg { local, pg: row.pg, epoch: row.epoch }
            }
            RowKey::Split(parent) => TableItem::Split(*self.splits.get(parent)?),
            RowKey::Layer(local) => TableItem::Layer { local, row: *self.layers.get(&local)? },
            RowKey::Lost(pg, first, last) => {
                self.lost.get(&(pg, first, last))?;
                TableItem::Lost(KeyRange { pg, first, last })
            }
            RowKey::Watermark(volume, pg) => {
                let row = self.watermarks.get(&(volume, pg))?;
                TableItem::Watermark { volume, pg, watermark: row.watermark, newest: row.newest }
            }
            RowKey::Next => TableItem::Next { layer: self.next_layer, pg: self.next_pg },
        })
    }
}
