//! Applies an op to the in-memory state and appends its records to the batch being formed.
//!
//! Version conflicts are resolved here, so log records are unconditional and replay makes no
//! decisions. The commit queue is the only caller.

use bytes::Bytes;
use shoal_types::split::PgSplit;
use shoal_types::{BLOCK_BYTES, LayerId, PgEpoch, PgId, Raise, StoreError, VolumeId};

use crate::index::{Key, NotCached, Stamp};
use crate::ondisk::data_record::{DataRecord, Run, RunBody};
use crate::state::BlockAt;
use crate::state::dirty::{Content, DirtyBlock};
use crate::state::splits::SplitRow;
use crate::state::tables::LayerRow;
use crate::store::Store;
use crate::write::change::{Assign, Change, PendingBody, PendingRun, Room, WriteRaise};
use crate::write::commit::Draft;

/// The destination of a run's blocks, with IDs resolved to local numbers.
#[derive(Clone, Copy)]
struct Target {
    lsn: u64,
    volume: VolumeId,
    layer: LayerId,
    /// The address of the layer's block 0.
    origin: BlockAt,
}

impl Store {
    pub(crate) fn apply(
        &mut self,
        lsn: u64,
        change: Change,
        draft: &mut Draft,
    ) -> Result<(), StoreError> {
        match change {
            Change::Assign(assign) => return self.apply_assign(lsn, assign, draft),
            Change::Raise(raise) => self.apply_raise(&raise, draft),
            Change::OpenLayer { volume, layer } => {
                return self.apply_open_layer(volume, layer, draft);
            }
            Change::DeleteLayer { layer } => self.apply_delete_layer(lsn, layer, draft),
            Change::ForgetLayer { layer } => self.apply_forget_layer(lsn, layer, draft),
            Change::DropPg { pg } => self.apply_drop_pg(lsn, pg, draft),
            Change::SplitPg(split) => self.apply_split(split, draft),
        }
        Ok(())
    }

    fn apply_assign(
        &mut self,
        lsn: u64,
        assign: Assign,
        draft: &mut Draft,
    ) -> Result<(), StoreError> {
        let tables = &self.state.tables;
        let number = tables.layer_number(assign.layer);
        let row = number.and_then(|number| tables.layer(number));
        let tree =
            row.filter(|row| !row.deleted && row.volume == assign.volume).map(|row| row.tree);
        let Some((layer, tree)) = number.zip(tree) else {
            assign.runs.iter().for_each(|run| self.release_run(run, 0..run.blocks()));
            return Err(StoreError::NoLayer);
        };
        let pg = self.pg_number(assign.pg, draft);
        let origin = BlockAt { pg, space: self.state.tables.space_of(pg), tree, layer, block: 0 };
        if let Some(cell) = assign.expected_cell
            && !self.is_in_cell(origin.with(assign.runs[0].block), cell)
        {
            return Ok(());
        }
        let target = Target { lsn, volume: assign.volume, layer: assign.layer, origin };
        let is_copy = matches!(assign.room, Room::Resync | Room::Merge | Room::Flatten);
        for run in assign.runs {
            if is_copy && assign.expected_cell.is_none() {
                self.state.backlog.on_copied((assign.volume, pg), run.stamp.version);
            }
            match run.body {
                PendingBody::Clear { .. } => self.apply_clear(target, &run, assign.forced, draft),
                _ => self.apply_run(target, run, assign.forced, draft),
            }
        }
        if let Some(raise) = assign.raise {
            self.apply_write_raise(target, assign.pg, raise, draft);
        }
        Ok(())
    }

    /// Writes tombstones over existing blocks. Absent blocks get an `Absent` record, which leaves
    /// no index entry but still makes the volume's newest version durable.
    fn apply_clear(&mut self, target: Target, run: &PendingRun, forced: bool, draft: &mut Draft) {
        let mut block = run.block;
        let end = run.block + run.blocks();
        let place = |block| target.origin.with(block);
        while block < end {
            let is_absent = self.state.is_absent(place(block));
            let differs = |at: &u64| self.state.is_absent(place(*at)) != is_absent;
            let until = (block + 1..end).find(differs).unwrap_or(end);
            let blocks = (until - block) as u32;
            let body = if is_absent {
                PendingBody::Absent { blocks }
            } else {
                PendingBody::Zero { blocks }
            };
            let part = PendingRun { block, stamp: run.stamp, is_lost: false, body };
            self.apply_run(target, part, forced, draft);
            block = until;
        }
    }

    /// Writes one record for each range of consecutive blocks that accept the new content.
    fn apply_run(&mut self, target: Target, run: PendingRun, forced: bool, draft: &mut Draft) {
        let blocks = run.blocks();
        // The usual write is the newest of its volume in this PG, and needs no lookup.
        let row = self.state.tables.watermark_row(target.volume, target.origin.pg);
        let accepts_all = forced || run.stamp.version > row.newest.max(row.watermark);
        let mut from = 0;
        while from < blocks {
            let accepts = |at: u64| accepts_all || self.accepts(target, run.block + at, run.stamp);
            let first = accepts(from);
            let until = (from + 1..blocks).find(|at| accepts(*at) != first).unwrap_or(blocks);
            if first {
                self.apply_range(target, &run, from..until, draft);
            } else {
                self.release_run(&run, from..until);
            }
            from = until;
        }
    }

    /// Returns whether a block accepts a write with `stamp` (docs/internals/protocol.md, rule 5).
    ///
    /// It accepts a greater version, or an equal version under a newer PG epoch. It ignores
    /// anything at or below the watermark, which is already complete on all members. An identical
    /// stamp is accepted only if the block is stored as lost.
    fn accepts(&self, target: Target, block: u64, stamp: Stamp) -> bool {
        let row = self.state.tables.watermark_row(target.volume, target.origin.pg);
        if stamp.version <= row.watermark {
            return false;
        }
        let at = target.origin.with(block);
        let is_lost = !self.lost_blocks.is_empty() && self.lost_blocks.contains(&at);
        self.state.is_older(at, stamp) || is_lost && self.state.exact_stamp(at) == Some(stamp)
    }

    fn apply_range(
        &mut self,
        target: Target,
        run: &PendingRun,
        part: std::ops::Range<u64>,
        draft: &mut Draft,
    ) {
        let range = part.start as usize..part.end as usize;
        let body = match &run.body {
            PendingBody::Data { data, crcs } => {
                draft.data.push(data.slice(range.start * BLOCK_BYTES..range.end * BLOCK_BYTES));
                draft.data_cells += range.len() as u64;
                RunBody::Inline { crcs: crcs[range].to_vec() }
            }
            PendingBody::Direct { cell, crcs } => {
                let cell = cell + part.start;
                self.state.space.pin(target.lsn, cell, part.end - part.start);
                RunBody::Direct { cell, crcs: crcs[range].to_vec() }
            }
            PendingBody::Zero { .. } => RunBody::Zero,
            PendingBody::Pass { .. } => RunBody::Pass,
            PendingBody::Absent { .. } => RunBody::Absent,
            PendingBody::Clear { .. } => unreachable!("`apply_clear` resolves a clear"),
        };
        draft.push(&DataRecord::Run(Run {
            layer: target.layer,
            pg: target.origin.pg,
            block: run.block + part.start,
            count: (part.end - part.start) as u16,
            stamp: run.stamp,
            body,
        }));
        let mut cells = Ok(0);
        for i in part.clone() {
            let at = target.origin.with(run.block + i);
            if i == part.start || at.bit() == 0 {
                cells = self.state.cell_mask(at.key());
            }
            self.put_block(target, run, i, cells.map(|mask| mask >> at.bit() & 1 == 1));
        }
    }

    fn put_block(
        &mut self,
        target: Target,
        run: &PendingRun,
        i: u64,
        has_cell: Result<bool, NotCached>,
    ) {
        let at = target.origin.with(run.block + i);
        let content = run.content(i as usize);
        let is_inline = matches!(content, Content::Inline { .. });
        let reserves = is_inline && self.reserves(at, has_cell == Ok(true));
        let frees = if is_inline { reserves && has_cell.is_err() } else { has_cell == Ok(true) };
        let block = DirtyBlock { lsn: target.lsn, stamp: run.stamp, content, reserves, frees };
        if run.is_lost {
            self.lost_blocks.insert(at);
        } else if !self.lost_blocks.is_empty() {
            self.lost_blocks.remove(&at);
        }
        if let Some(old) = self.state.put_dirty(target.volume, at, block) {
            self.release_replaced(at.key(), &old);
        }
    }

    /// Releases the cell of a superseded direct write, unless the running fold has already planned
    /// to move it to the index.
    fn release_replaced(&mut self, key: Key, old: &DirtyBlock) {
        if let Content::Direct { cell, .. } = old.content
            && !self.fold_owns(key, old.lsn)
        {
            self.state.space.release(cell);
        }
    }

    fn release_run(&mut self, run: &PendingRun, part: std::ops::Range<u64>) {
        if let PendingBody::Direct { cell, .. } = run.body {
            part.for_each(|i| self.state.space.release(cell + i));
        }
    }

    fn apply_write_raise(
        &mut self,
        target: Target,
        pg: PgId,
        raise: WriteRaise,
        draft: &mut Draft,
    ) {
        if self.state.tables.raise_head(target.volume, raise.head_epoch) {
            draft.push(&DataRecord::Volume { volume: target.volume, epoch: raise.head_epoch });
        }
        self.raise_pg(target.origin.pg, pg, raise.pg_epoch, draft);
        if let Some(watermark) = raise.watermark {
            self.raise_watermark(target.volume, target.origin.pg, watermark, draft);
        }
    }

    fn apply_raise(&mut self, raise: &Raise, draft: &mut Draft) {
        for (volume, epoch) in &raise.volumes {
            if self.state.tables.raise_head(*volume, *epoch) {
                draft.push(&DataRecord::Volume { volume: *volume, epoch: *epoch });
            }
        }
        for (pg, epoch) in &raise.pgs {
            let local = self.pg_number(*pg, draft);
            self.raise_pg(local, *pg, *epoch, draft);
        }
        for (volume, pg, watermark) in &raise.watermarks {
            let pg = self.pg_number(*pg, draft);
            self.raise_watermark(*volume, pg, *watermark, draft);
        }
        for (volume, pg, newest) in &raise.newest {
            let volume = *volume;
            let pg = self.pg_number(*pg, draft);
            let newest = *newest;
            if self.state.tables.raise_newest(volume, pg, newest) {
                draft.push(&DataRecord::Newest { volume, pg, newest });
            }
        }
    }

    fn raise_watermark(
        &mut self,
        volume: VolumeId,
        pg: u32,
        watermark: shoal_types::Version,
        draft: &mut Draft,
    ) {
        if self.state.tables.raise_watermark(volume, pg, watermark) {
            draft.push(&DataRecord::Watermark { volume, pg, watermark });
        }
    }

    fn raise_pg(&mut self, local: u32, pg: PgId, epoch: PgEpoch, draft: &mut Draft) {
        if epoch > self.state.tables.pg_epoch(pg) {
            self.state.tables.set_pg(local, pg, epoch);
            draft.push(&DataRecord::Pg { local, pg, epoch });
        }
    }

    /// Returns the PG's local number, assigning one on first use.
    fn pg_number(&mut self, pg: PgId, draft: &mut Draft) -> u32 {
        let tables = &mut self.state.tables;
        tables.pg_number(pg).unwrap_or_else(|| {
            let local = tables.next_pg();
            tables.set_pg(local, pg, PgEpoch::ZERO);
            draft.push(&DataRecord::Pg { local, pg, epoch: PgEpoch::ZERO });
            local
        })
    }

    fn apply_open_layer(
        &mut self,
        volume: VolumeId,
        layer: LayerId,
        draft: &mut Draft,
    ) -> Result<(), StoreError> {
        let tables = &mut self.state.tables;
        if let Some(row) = tables.remembered_layer(layer) {
            let is_same = !row.deleted && row.volume == volume;
            return if is_same { Ok(()) } else { Err(StoreError::NoLayer) };
        }
        let local = tables.next_layer();
        let tree = tables.tree_of(volume).unwrap_or(local);
        tables.set_layer(local, LayerRow::live(layer, volume, tree));
        draft.push(&DataRecord::NewLayer { local, tree, layer, volume });
        Ok(())
    }

    fn apply_delete_layer(&mut self, lsn: u64, layer: LayerId, draft: &mut Draft) {
        // The layer is unknown, or the deletion is repeated.
        let Some(local) = self.state.tables.live_layer(layer) else { return };
        self.state.tables.delete_layer(local, false);
        draft.push(&DataRecord::DeleteLayer { local });
        self.background.request_purge(lsn);
    }

    fn apply_forget_layer(&mut self, lsn: u64, layer: LayerId, draft: &mut Draft) {
        // The store never had the layer, or has already purged it.
        let Some(local) = self.state.tables.layer_number(layer) else { return };
        if self.state.tables.live_layer(layer).is_some() {
            draft.push(&DataRecord::DeleteLayer { local });
        }
        self.state.tables.delete_layer(local, true);
        draft.push(&DataRecord::ForgetLayer { local });
        self.background.request_forget(lsn);
    }

    fn apply_split(&mut self, split: PgSplit, draft: &mut Draft) {
        let tables = &mut self.state.tables;
        let epoch = tables.pg_epoch(split.pg);
        // The member may have been admitted to the PG without having stored anything.
        if epoch == PgEpoch::ZERO {
            return;
        }
        let parent = tables.pg_number(split.pg).expect("a PG with an epoch has a number");
        let row = SplitRow { parent, lower: tables.next_pg(), split, epoch: epoch.split() };
        tables.split_pg(row);
        draft.push(&DataRecord::Split(row));
    }

    /// Drops a PG by giving it a new local number. The data under the old number is unreachable
    /// immediately and is purged later.
    fn apply_drop_pg(&mut self, lsn: u64, pg: PgId, draft: &mut Draft) {
        // A full join drops a PG even if the store has never had it.
        let Some(old) = self.state.tables.pg_number(pg) else { return };
        if !self.state.has_pg_data(old) {
            return;
        }
        let tables = &mut self.state.tables;
        let epoch = tables.pg_epoch(pg);
        let local = tables.next_pg();
        tables.set_pg(local, pg, epoch);
        draft.push(&DataRecord::Pg { local, pg, epoch });

        self.background.request_purge(lsn);
    }
}

impl PendingRun {
    fn content(&self, i: usize) -> Content {
        match &self.body {
            PendingBody::Data { data, crcs } => {
                Content::Inline { data: block_of(data, i), crc: crcs[i] }
            }
            PendingBody::Direct { cell, crcs } => {
                Content::Direct { cell: cell + i as u64, crc: crcs[i] }
            }
            PendingBody::Zero { .. } => Content::Zero,
            PendingBody::Pass { .. } => Content::Pass,
            PendingBody::Absent { .. } => Content::Absent,
            PendingBody::Clear { .. } => unreachable!("`apply_clear` resolves a clear"),
        }
    }
}

fn block_of(data: &Bytes, i: usize) -> Bytes {
    data.slice(i * BLOCK_BYTES..(i + 1) * BLOCK_BYTES)
}
