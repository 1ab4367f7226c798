//! Applies an op to the in-memory state and appends its records to the batch being formed.
//!
//! Version conflicts are resolved here, so log records are unconditional and replay makes no
//! decisions.

use std::ops::Range;

use bytes::Bytes;
use shoal_types::split::PgSplit;
use shoal_types::{
    HeadEpoch, LayerId, PgEpoch, PgId, Raise, StoreError, Version, VolumeId, mutant,
};

use crate::index::{Key, Place, Stamp};
use crate::ondisk::codec::Codec;
use crate::records::data_record::{DataRecord, Run, RunBody};
use crate::records::rows::LayerRow;
use crate::records::rows::SplitRow;
use crate::state::dirty::{Content, DirtyBlock, FoldScope};
use crate::state::{BlockAt, CHUNK, Newest, State};
use crate::write::change::{
    Assign, Change, OP_RECORD_BYTES, PendingBody, PendingRun, Room, WriteRaise,
};

/// The most ops for which a new batch allocates memory in advance.
const EXPECTED_OPS_MAX: usize = 256;

/// Records and data of the batch that is being formed.
#[derive(Default)]
pub(crate) struct Draft {
    pub records: Vec<u8>,
    pub count: u32,
    pub data: Vec<Bytes>,
    pub data_cells: u64,
    /// Number of blocks that its ops cover, whether or not they change them.
    pub blocks: u64,
    /// Whether it deletes a layer or drops a PG.
    pub deletes: bool,
    /// Whether it forgets a layer.
    pub forgets: bool,
}

impl Draft {
    /// Creates a draft with room for `count` writes of one block.
    pub fn for_ops(count: usize) -> Self {
        let count = count.min(EXPECTED_OPS_MAX);
        let records = Vec::with_capacity(count * OP_RECORD_BYTES);
        Self { records, data: Vec::with_capacity(count + 1), ..Self::default() }
    }

    fn push(&mut self, record: &DataRecord) {
        record.encode(&mut self.records);
        self.count += 1;
    }
}

/// The destination of a run's blocks, with IDs resolved to local numbers.
#[derive(Clone, Copy)]
struct Target {
    volume: VolumeId,
    layer: LayerId,
    /// The address of the layer's block 0.
    origin: BlockAt,
}

/// Applies ops to the state, and records them in the batch at `lsn`.
pub(crate) struct Applier<'a> {
    pub state: &'a mut State,
    pub draft: &'a mut Draft,
    pub lsn: u64,
    pub fold: FoldScope,
}

impl Applier<'_> {
    pub fn apply(&mut self, change: Change) -> Result<(), StoreError> {
        self.draft.blocks += change.blocks();
        match change {
            Change::Assign(assign) => return self.apply_assign(assign),
            Change::Raise(raise) => self.apply_raise(&raise),
            Change::OpenLayer { volume, layer } => return self.apply_open_layer(volume, layer),
            Change::DeleteLayer { layer } => self.apply_delete_layer(layer),
            Change::ForgetLayer { layer } => self.apply_forget_layer(layer),
            Change::DropPg { pg } => self.apply_drop_pg(pg),
            Change::SplitPg(split) => self.apply_split(split),
        }
        Ok(())
    }

    fn apply_assign(&mut self, assign: Assign) -> Result<(), StoreError> {
        let tables = &self.state.tables;
        let number = tables.layer_number(assign.layer);
        let row = number.and_then(|number| tables.layer(number));
        let tree =
            row.filter(|row| !row.deleted && row.volume == assign.volume).map(|row| row.tree);
        let Some((layer, tree)) = number.zip(tree) else {
            assign.runs.iter().for_each(|run| self.release_run(run, 0..run.blocks()));
            return Err(StoreError::NoLayer);
        };
        let pg = self.pg_number(assign.pg);
        let origin = BlockAt { pg, space: self.state.tables.space_of(pg), tree, layer, block: 0 };
        if let Some(cell) = assign.expected_cell
            && !self.is_in_cell(origin.with(assign.runs[0].block), cell)
        {
            return Ok(());
        }
        let target = Target { volume: assign.volume, layer: assign.layer, origin };
        let is_copy = matches!(assign.room, Room::Resync | Room::Merge | Room::Flatten);
        for run in assign.runs {
            if is_copy && assign.expected_cell.is_none() {
                self.state.backlog.on_copied((assign.volume, pg), run.stamp.version);
            }
            match run.body {
                PendingBody::Clear { .. } => self.apply_clear(target, &run, assign.forced),
                _ => self.apply_run(target, run, assign.forced),
            }
        }
        if let Some(raise) = assign.raise {
            self.apply_write_raise(target, assign.pg, raise);
        }
        Ok(())
    }

    /// Returns whether the block's newest content is in `cell`, or in the piece that starts there.
    fn is_in_cell(&self, at: BlockAt, cell: u64) -> bool {
        match self.state.newest(at) {
            Newest::Dirty(block) => {
                matches!(block.content, Content::Direct { cell: now, .. } if now == cell)
            }
            Newest::Indexed(found) => match found.place {
                Place::Packed { piece, .. } => piece.cells().start == cell,
                place => place == Place::Cell(cell),
            },
            Newest::Nothing => false,
            Newest::NotCached => unreachable!("a repair loads its page"),
        }
    }

    /// Writes tombstones over existing blocks. Absent blocks need no record and leave nothing to fold,
    /// but the volume's newest version is still made durable.
    fn apply_clear(&mut self, target: Target, run: &PendingRun, forced: bool) {
        for present in self.state.present_ranges(target.origin, run.range()) {
            let body = PendingBody::Zero { blocks: (present.end - present.start) as u32 };
            let part = PendingRun { block: present.start, stamp: run.stamp, is_lost: false, body };
            self.apply_run(target, part, forced);
        }
        let row = self.state.tables.watermark_row(target.volume, target.origin.pg);
        mutant!(ClearForgetsVersion => return);
        if forced || run.stamp.version > row.watermark {
            self.raise_newest(target.volume, target.origin.pg, run.stamp.version);
        }
    }

    /// Writes one record for each range of consecutive blocks that accept the new content.
    fn apply_run(&mut self, target: Target, run: PendingRun, forced: bool) {
        let blocks = run.blocks();
        // The usual write is the newest of its volume in this PG, and needs no lookup.
        let row = self.state.tables.watermark_row(target.volume, target.origin.pg);
        if blocks > 0 && (forced || run.stamp.version > row.newest.max(row.watermark)) {
            return self.apply_range(target, run);
        }
        let mut from = 0;
        while from < blocks {
            let accepts = |at: u64| self.accepts(target, run.block + at, run.stamp);
            let first = accepts(from);
            let until = (from + 1..blocks).find(|at| accepts(*at) != first).unwrap_or(blocks);
            if first {
                self.apply_range(target, run.part(from..until));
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
        let is_lost = !self.state.lost_blocks.is_empty() && self.state.lost_blocks.contains(&at);
        self.state.is_older(at, stamp) || is_lost && self.state.exact_stamp(at) == Some(stamp)
    }

    /// Logs a run, and makes it the newest state of its blocks.
    fn apply_range(&mut self, target: Target, run: PendingRun) {
        let PendingRun { block, stamp, is_lost, .. } = run;
        let end = run.range().end;
        let count = run.blocks();
        let (body, inline) = match run.body {
            PendingBody::Data { data, crcs } => (RunBody::Inline { crcs }, data),
            PendingBody::Renamed { data, crcs } => (RunBody::Renamed { crcs }, data),
            PendingBody::Direct { cell, crcs } => {
                self.state.space.pin(self.lsn, cell, count);
                (RunBody::Direct { cell, crcs }, Bytes::new())
            }
            PendingBody::Zero { .. } => (RunBody::Zero, Bytes::new()),
            PendingBody::Pass { .. } => (RunBody::Pass, Bytes::new()),
            PendingBody::Absent { .. } => (RunBody::Absent, Bytes::new()),
            PendingBody::Clear { .. } => unreachable!("`apply_clear` resolves a clear"),
        };
        let layer = target.layer;
        let pg = target.origin.pg;
        let record = Run { layer, pg, block, count: count as u16, stamp, body };
        self.state.tables.raise_newest(target.volume, pg, stamp.version);
        let mut first = block;
        while first < end {
            let until = end.min((first / CHUNK + 1) * CHUNK);
            self.put_dirty(target.origin.with(first), (until - first) as usize, &record, &inline);
            first = until;
        }
        let places = (block..end).map(|block| target.origin.with(block));
        if is_lost {
            self.state.lost_blocks.extend(places);
        } else if !self.state.lost_blocks.is_empty() {
            places.for_each(|at| _ = self.state.lost_blocks.remove(&at));
        }
        if matches!(record.body, RunBody::Inline { .. }) {
            self.draft.data_cells += count;
            self.draft.data.push(inline);
        }
        self.draft.push(&DataRecord::Run(record));
    }

    /// Makes a record the newest state of `count` blocks from `first` on, which lie in one chunk.
    /// `inline` is the record's data, if that is in the log.
    fn put_dirty(&mut self, first: BlockAt, count: usize, record: &Run, inline: &Bytes) {
        let key = first.key();
        let bits = first.bit()..first.bit() + count;
        let lsn = self.lsn;
        let stamp = record.stamp;
        let fold = self.fold;
        let skipped = (first.block - record.block) as usize;
        let cells = self.state.cell_mask(key);
        let mut superseded = Vec::new();
        self.state.dirty.update(key, bits, |bit, old| {
            let index = skipped + bit - first.bit();
            let content = Content::of_run(record, index, |bytes| inline.slice(bytes));
            let has_cell = cells.is_ok_and(|mask| mask >> bit & 1 == 1);
            let is_inline = matches!(content, Content::Inline { .. });
            let reserves = is_inline && needs_cell(old, has_cell, key, fold);
            let frees = if is_inline { reserves && cells.is_err() } else { has_cell };
            // The cell of a superseded direct write is free, unless the running fold is moving it to
            // the index.
            if let Some(old) = old
                && let Content::Direct { cell, .. } = old.content
                && !fold.owns(key, old.lsn)
            {
                superseded.push(cell);
            }
            DirtyBlock { lsn, stamp, content, reserves, frees }
        });
        self.state.space.release_all(superseded.into_iter());
    }

    fn release_run(&mut self, run: &PendingRun, part: Range<u64>) {
        if let PendingBody::Direct { cell, .. } = run.body {
            self.state.space.release_all(cell + part.start..cell + part.end);
        }
    }

    fn apply_write_raise(&mut self, target: Target, pg: PgId, raise: WriteRaise) {
        self.raise_head(target.volume, raise.head_epoch);
        self.raise_pg(target.origin.pg, pg, raise.pg_epoch);
        if let Some(watermark) = raise.watermark {
            self.raise_watermark(target.volume, target.origin.pg, watermark);
        }
    }

    fn apply_raise(&mut self, raise: &Raise) {
        raise.volumes.iter().for_each(|(volume, epoch)| self.raise_head(*volume, *epoch));
        for (pg, epoch) in &raise.pgs {
            let local = self.pg_number(*pg);
            self.raise_pg(local, *pg, *epoch);
        }
        for (volume, pg, watermark) in &raise.watermarks {
            let pg = self.pg_number(*pg);
            self.raise_watermark(*volume, pg, *watermark);
        }
        for &(volume, pg, newest) in &raise.newest {
            let pg = self.pg_number(pg);
            self.raise_newest(volume, pg, newest);
        }
    }

    fn raise_newest(&mut self, volume: VolumeId, pg: u32, newest: Version) {
        if self.state.tables.raise_newest(volume, pg, newest) {
            self.draft.push(&DataRecord::Newest { volume, pg, newest });
        }
    }

    fn raise_head(&mut self, volume: VolumeId, epoch: HeadEpoch) {
        if self.state.tables.raise_head(volume, epoch) {
            self.draft.push(&DataRecord::Volume { volume, epoch });
        }
    }

    fn raise_watermark(&mut self, volume: VolumeId, pg: u32, watermark: Version) {
        if self.state.tables.raise_watermark(volume, pg, watermark) {
            self.draft.push(&DataRecord::Watermark { volume, pg, watermark });
        }
    }

    fn raise_pg(&mut self, local: u32, pg: PgId, epoch: PgEpoch) {
        if epoch > self.state.tables.pg_epoch(pg) {
            self.state.tables.set_pg(local, pg, epoch);
            self.draft.push(&DataRecord::Pg { local, pg, epoch });
        }
    }

    /// Returns the PG's local number, assigning one on first use.
    fn pg_number(&mut self, pg: PgId) -> u32 {
        let tables = &mut self.state.tables;
        tables.pg_number(pg).unwrap_or_else(|| {
            let local = tables.next_pg();
            tables.set_pg(local, pg, PgEpoch::ZERO);
            self.draft.push(&DataRecord::Pg { local, pg, epoch: PgEpoch::ZERO });
            local
        })
    }

    fn apply_open_layer(&mut self, volume: VolumeId, layer: LayerId) -> Result<(), StoreError> {
        let tables = &mut self.state.tables;
        if let Some(row) = tables.remembered_layer(layer) {
            let is_same = !row.deleted && row.volume == volume;
            return if is_same { Ok(()) } else { Err(StoreError::NoLayer) };
        }
        let local = tables.next_layer();
        let tree = tables.tree_of(volume).unwrap_or(local);
        tables.set_layer(local, LayerRow::live(layer, volume, tree));
        self.draft.push(&DataRecord::NewLayer { local, tree, layer, volume });
        Ok(())
    }

    fn apply_delete_layer(&mut self, layer: LayerId) {
        // The layer is unknown, or the deletion is repeated.
        let Some(local) = self.state.tables.live_layer(layer) else { return };
        self.state.tables.delete_layer(local, false);
        self.draft.push(&DataRecord::DeleteLayer { local });
        self.draft.deletes = true;
    }

    fn apply_forget_layer(&mut self, layer: LayerId) {
        // The store never had the layer, or has already purged it.
        let Some(local) = self.state.tables.layer_number(layer) else { return };
        if self.state.tables.live_layer(layer).is_some() {
            self.draft.push(&DataRecord::DeleteLayer { local });
        }
        self.state.tables.delete_layer(local, true);
        self.draft.push(&DataRecord::ForgetLayer { local });
        self.draft.forgets = true;
    }

    fn apply_split(&mut self, split: PgSplit) {
        let tables = &mut self.state.tables;
        let epoch = tables.pg_epoch(split.pg);
        // The member may have been admitted to the PG without having stored anything.
        if epoch == PgEpoch::ZERO {
            return;
        }
        let parent = tables.pg_number(split.pg).expect("a PG with an epoch has a number");
        let row = SplitRow { parent, lower: tables.next_pg(), split, epoch: epoch.split() };
        tables.split_pg(row);
        self.draft.push(&DataRecord::Split(row));
    }

    /// Drops a PG by giving it a new local number. The data under the old number is unreachable
    /// immediately and is purged later.
    fn apply_drop_pg(&mut self, pg: PgId) {
        // A full join drops a PG even if the store has never had it.
        let Some(old) = self.state.tables.pg_number(pg) else { return };
        if !self.state.has_pg_data(old) {
            return;
        }
        let tables = &mut self.state.tables;
        let epoch = tables.pg_epoch(pg);
        let local = tables.next_pg();
        tables.set_pg(local, pg, epoch);
        self.draft.push(&DataRecord::Pg { local, pg, epoch });
        self.draft.deletes = true;
    }
}

/// Returns whether folding a block that is written now may need a new cell. `old` is its present state if
/// it is dirty, and `has_cell` is whether the index is known to have a cell for it.
fn needs_cell(old: Option<&DirtyBlock>, has_cell: bool, key: Key, fold: FoldScope) -> bool {
    // A fold does not affect blocks that are not dirty.
    let Some(old) = old else { return !has_cell };
    if fold.owns(key, old.lsn) {
        // After the running fold, the block has a cell exactly if the old content is data.
        return !old.content.is_data();
    }
    let planned = fold.has_planned(key);
    match old.content {
        Content::Inline { .. } => old.reserves && (planned || !has_cell),
        // If the chunk is already planned, it is unknown here whether the block keeps its cell.
        _ => planned || !has_cell,
    }
}
