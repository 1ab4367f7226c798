//! What a driver can ask a store without submitting an op.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

use shoal_types::{
    BlockState, HeadEpoch, LayerId, LayerSet, PgEpoch, PgId, Presence, Version, VolumeId,
};

use super::Store;
use crate::index::{Key, KeyRange};
use crate::ondisk::layout::CELL_BYTES;
use crate::params::{Budget, Identity};
use crate::read::ReadPlan;
use crate::state::tables::{LayerState, WatermarkRow};
use crate::state_backup::MapOrder;
use crate::stats::Stats;
use crate::write::capacity::{root_bytes_max, soft_reserve};
use crate::write::change::check_range;

impl Store {
    /// Returns whether the store is fenced: it rejects every op and writes nothing more.
    pub fn is_fenced(&self) -> bool {
        self.cx.out.is_fenced()
    }

    /// Returns the current budget.
    pub fn budget(&self) -> Budget {
        self.cx.budget
    }

    /// Returns the highest head epoch submitted for the volume. It is durable once its op has
    /// completed.
    pub fn head_epoch(&self, volume: VolumeId) -> HeadEpoch {
        self.cx.state.tables.head_epoch(volume).max(self.queue.head_epoch(volume))
    }

    /// Returns the highest epoch submitted for the PG. It is durable once its op has completed.
    pub fn pg_epoch(&self, pg: PgId) -> PgEpoch {
        self.cx.state.tables.pg_epoch(pg).max(self.queue.pg_epoch(pg))
    }

    /// Returns the watermark of the volume in the PG; `Version::ZERO` if it has none.
    pub fn watermark(&self, volume: VolumeId, pg: PgId) -> Version {
        let pg = self.cx.state.tables.pg_number(pg);
        pg.map_or(Version::ZERO, |pg| self.cx.state.tables.watermark_row(volume, pg).watermark)
    }

    /// Returns the newest version of the volume that was stored in the PG since the PG was last
    /// dropped.
    pub fn newest_version(&self, volume: VolumeId, pg: PgId) -> Version {
        let pg = self.cx.state.tables.pg_number(pg);
        pg.map_or(Version::ZERO, |pg| self.cx.state.tables.watermark_row(volume, pg).newest)
    }

    /// Lists how far each volume's writes have progressed in each PG, as (volume, PG, watermark, newest
    /// version). All writes up to the watermark are complete. A PG that was split off reports the
    /// values of its parent until it has its own.
    pub fn watermarks(&self) -> Vec<(VolumeId, PgId, Version, Version)> {
        let tables = &self.cx.state.tables;
        let mut pairs = BTreeMap::new();
        for (volume, owner, _) in tables.watermarks() {
            pairs.extend(tables.live_descendants(owner).map(|(local, pg)| ((volume, local), pg)));
        }
        let describe = |((volume, local), pg)| {
            let WatermarkRow { watermark, newest } = tables.watermark_row(volume, local);
            (volume, pg, watermark, newest)
        };
        pairs.into_iter().map(describe).collect()
    }

    /// Returns every volume with its head epoch.
    pub fn volumes(&self) -> Vec<(VolumeId, HeadEpoch)> {
        self.cx.state.tables.volumes().collect()
    }

    /// Returns every PG with its epoch.
    pub fn pgs(&self) -> Vec<(PgId, PgEpoch)> {
        self.cx.state.tables.pgs().collect()
    }

    /// Returns an upper bound of the stamps of the PG's blocks, which may come from a removed
    /// block or from the other half of a split; `PgEpoch::ZERO` if there are none.
    pub fn newest_stamp(&self, pg: PgId) -> PgEpoch {
        let Some(pg) = self.cx.state.tables.pg_number(pg) else { return PgEpoch::ZERO };
        let pg = self.cx.state.tables.space_of(pg);
        let dirty =
            self.cx.state.dirty.range(KeyRange::of_pg(pg)).flat_map(|(_, chunk)| chunk.iter());
        dirty
            .map(|(_, block)| block.stamp.epoch)
            .fold(self.cx.state.index.epoch_max(pg), PgEpoch::max)
    }

    /// Returns every layer that has not been forgotten, with its volume and state.
    pub fn layers(&self) -> Vec<(LayerId, VolumeId, LayerState)> {
        let rows = self.cx.state.tables.layers();
        let state = |deleted| if deleted { LayerState::Deleted } else { LayerState::Live };
        rows.map(|(_, row)| (row.layer, row.volume, state(row.deleted))).collect()
    }

    /// Returns the number of data blocks in a layer. Dirty ones count if their index page is cached.
    pub fn layer_usage(&self, layer: LayerId) -> u64 {
        self.layer_usages(&[layer])[0].1
    }

    /// Returns [`Store::layer_usage`] for each layer, with one pass over the dirty blocks.
    pub fn layer_usages(&self, layers: &[LayerId]) -> Vec<(LayerId, u64)> {
        let state = &self.cx.state;
        let stored = |number| (number, state.blocks_of(number));
        let mut counts: BTreeMap<u32, u64> =
            layers.iter().filter_map(|layer| state.tables.live_layer(*layer)).map(stored).collect();
        if !counts.is_empty() {
            for (key, chunk) in state.dirty.from(Key::MIN) {
                let Some(count) = counts.get_mut(&key.chunk.layer) else { continue };
                let Ok(entry) = state.index.get(key) else { continue };
                let held = entry.map_or(0, |entry| entry.encoded().data_mask());
                *count = chunk.iter().fold(*count, |sum, (bit, block)| {
                    let had = held >> bit & 1 == 1;
                    let has = block.content.is_data();
                    (sum + u64::from(has && !had)).saturating_sub(u64::from(had && !has))
                });
            }
        }
        let count = |layer| state.tables.live_layer(layer).map_or(0, |number| counts[&number]);
        layers.iter().map(|layer| (*layer, count(*layer))).collect()
    }

    /// Returns the number of a layer's data blocks minus the number of cells that they occupy.
    pub fn layer_savings(&self, layer: LayerId) -> i64 {
        let number = self.cx.state.tables.live_layer(layer);
        number.and_then(|number| self.cx.state.layer_savings.get(&number)).copied().unwrap_or(0)
    }

    /// Returns the PGs of which an index page was lost. Their replicas must be dropped and rebuilt.
    pub fn damaged_pgs(&self) -> Vec<PgId> {
        let tables = &self.cx.state.tables;
        let damaged = tables.lost().flat_map(|keys| tables.live_descendants(keys.pg));
        let mut pgs: Vec<PgId> = damaged.map(|(_, pg)| pg).collect();
        pgs.sort_unstable();
        pgs.dedup();
        pgs
    }

    /// Returns whether an index page has been lost. If not, no PG is damaged.
    pub fn has_lost_pages(&self) -> bool {
        self.cx.state.tables.has_lost()
    }

    /// Returns the volumes whose entries a lost index page may have held.
    pub fn damaged_volumes(&self) -> BTreeSet<VolumeId> {
        let tables = &self.cx.state.tables;
        tables.lost().flat_map(|keys| tables.layers_within(keys)).map(|row| row.volume).collect()
    }

    /// Returns the numbers of distinct cells with I/O errors and with corrupt blocks since the
    /// start.
    pub fn read_failures(&self) -> (u64, u64) {
        (self.cx.counters.read_errors, self.cx.counters.bad_blocks)
    }

    /// Returns the number of new blocks that clients may still write.
    ///
    /// This is the free space above the soft reserve, plus what the next fold and checkpoint will
    /// release. A write that arrives before that space is released waits for it, so a disk that is
    /// overwritten faster than it folds does not appear full.
    ///
    /// The space that thick volumes have reserved does not count.
    pub fn free_blocks_soft(&self) -> u64 {
        self.admission.capacity().free_blocks_soft(&self.cx)
    }

    /// Returns an upper bound of [`Self::free_blocks_soft`] on an empty store.
    pub fn capacity_blocks(&self) -> u64 {
        self.cx.layout.cells.cells - soft_reserve(&self.cx.layout)
    }

    /// Returns whether a pass of the pack job over the volume is running or due.
    pub fn is_packing(&self, volume: VolumeId) -> bool {
        self.background.is_packing(volume) || self.cx.state.backlog.is_due(volume)
    }

    /// Returns whether a compressed volume that owns one of the layers has writes that
    /// [`Self::pack_now`] would skip, because their watermark has not arrived yet.
    pub fn has_unsettled_writes(&self, layers: &[LayerId]) -> bool {
        let state = &self.cx.state;
        let rows = layers.iter().filter_map(|layer| state.tables.remembered_layer(*layer));
        let mut volumes: BTreeSet<VolumeId> = rows.map(|row| row.volume).collect();
        volumes.retain(|volume| state.backlog.includes(*volume));
        volumes.into_iter().any(|volume| state.tables.has_unsettled_versions(volume))
    }

    /// Returns the age of the newest cluster state that is durable on this disk.
    pub fn saved_map(&self) -> Option<MapOrder> {
        self.backup.newest().map(|(_, order)| order)
    }

    /// Returns the age of a newer state than [`Self::saved_map`] on which the store may have acted. The
    /// disk holds only its header, because it was too large, or is torn or corrupt.
    pub fn unsaved_map(&self) -> Option<MapOrder> {
        self.backup.unsaved()
    }

    /// Returns whether a growth or an upgrade has started, and has neither finished nor failed.
    pub fn is_growing(&self) -> bool {
        self.update.is_some() && !self.is_fenced()
    }

    /// Returns the size in bytes to which this store can grow.
    pub fn device_bytes_max(&self) -> u64 {
        self.cx.layout.device_bytes_max()
    }

    /// Caches the checksums of a planned read. `page` must have passed [`CellRead::verify`](crate::CellRead::verify).
    pub fn cache_checksums(&mut self, read: &crate::CellRead, page: &[u8]) {
        self.cx.cache_checksums(read, page);
    }

    /// Plans the equivalent of `StoreOp::Read`.
    ///
    /// Returns `None` if that op is needed: it would fail or wait for a write, an index page is not cached, the
    /// missing checksums are not in one page on the disk, or the blocks are neither all in memory nor all in consecutive cells.
    pub fn plan_read(&self, pg: PgId, layer: LayerId, block: u64, blocks: u32) -> Option<ReadPlan> {
        let run = (pg, layer, block, blocks);
        if self.is_fenced() { None } else { self.cx.plan_read(run, &self.queue) }
    }

    /// Plans the equivalent of `StoreOp::Resolve` and of the read that follows it. Also returns the layer
    /// that holds the blocks, which is 0 if none does.
    ///
    /// Returns `None` if the blocks do not all resolve alike, and in the cases of [`Self::plan_read`].
    pub fn plan_chain_read(
        &self,
        (volume, pg): (VolumeId, PgId),
        layers: &LayerSet,
        block: u64,
        blocks: u32,
    ) -> Option<(LayerId, ReadPlan)> {
        check_range(block, blocks.into()).ok()?;
        let (layer, presence) =
            self.cx.state.resolve_uniform((volume, pg), layers, block, blocks)?;
        let plan = if presence == Presence::Absent && !self.is_fenced() {
            ReadPlan::InMemory(vec![BlockState::Absent; blocks as usize])
        } else {
            self.plan_read(pg, layer, block, blocks)?
        };
        Some((layer, plan))
    }

    /// Returns the durable end of the data log, in cells. It increases with every start and every
    /// commit, so a lower value reveals a rolled-back disk.
    pub fn log_position(&self) -> u64 {
        self.logs.data.head().lsn
    }

    /// Returns the disk size for which the store was formatted, or to which it has grown.
    pub fn device_bytes(&self) -> u64 {
        self.cx.layout.device_cells * CELL_BYTES
    }

    /// Returns the identity recorded in the superblock.
    pub fn identity(&self) -> &Identity {
        &self.cx.identity
    }

    /// Returns the current gauges and counters.
    pub fn stats(&self) -> Stats {
        let cx = &self.cx;
        let state = &self.cx.state;
        let capacity = self.admission.capacity();
        Stats {
            cells_total: self.cx.layout.cells.cells,
            cells_free: state.space.free(),
            cells_quarantined: state.space.quarantined(),
            blocks_writable: self.free_blocks_soft(),
            cells_reserved: state.reservations.outstanding(),
            cells_overcommitted: capacity.reservation_shortfall(cx),
            cells_kept_free: soft_reserve(&cx.layout),
            blocks_stored: state.blocks_stored(),
            blocks_used: (state.blocks_stored() + state.dirty.taken())
                .saturating_sub(state.dirty.reclaimable()),
            blocks_logical: state.layer_blocks.keys().map(|layer| state.blocks_of(*layer)).sum(),
            data_log_bytes: self.logs.data.cells() * 4096,
            data_log_used: self.logs.data.used() * 4096,
            meta_log_bytes: self.logs.meta.cells() * 4096,
            meta_log_used: self.logs.meta.used() * 4096,
            log_device_bytes: self.cx.layout.log_bytes().unwrap_or(0),
            log_device_free_bytes: state.space.free_on_log() * CELL_BYTES,
            queued_ops: self.queue.queued() as u64,
            root_bytes: capacity.root_bytes(cx),
            root_bytes_max: root_bytes_max(&cx.layout),
            index_bytes: state.index.page_count() * CELL_BYTES,
            lost_ranges: state.tables.lost().len() as u64,
            tables_full: capacity.metadata_full(cx),
            fenced: self.is_fenced(),
            reads: cx.reads.reads.load(Ordering::Relaxed),
            crc_misses: cx.reads.crc_misses.load(Ordering::Relaxed),
            memory_for_all_metadata: state.memory_for_all_metadata(),
            memory: state.memory(),
            ..self.cx.counters
        }
    }
}
