//! Replays both logs on top of the state loaded from the root, then rebuilds the free map from the
//! cells that are referenced.

use bytes::Bytes;
use shoal_types::{BLOCK_BYTES, mutant};

use crate::error::{Damage, RecoveryError};
use crate::index::Place;
use crate::ondisk::batch::LogPoint;
use crate::ondisk::codec::Reader;
use crate::ondisk::data_record::{DataRecord, Run, RunBody};
use crate::ondisk::meta_record::MetaRecord;
use crate::recovery::load::damaged;
use crate::recovery::scan::Batch;
use crate::state::dirty::{Content, DirtyBlock, DirtyKey};
use crate::state::tables::LayerRow;
use crate::state::{BlockAt, State};
use crate::stats::RecoveryStats;

pub(super) struct Replay {
    state: State,
    /// The position from which the data log has to be replayed.
    pub data_tail: LogPoint,
}

impl Replay {
    pub fn new(state: State, data_tail: LogPoint) -> Self {
        Self { state, data_tail }
    }

    pub fn meta_batch(&mut self, batch: &Batch) -> Result<(), RecoveryError> {
        let malformed = || damaged(Damage::Record { lsn: batch.header.at.lsn });
        let mut r = Reader::new(batch.records());
        for _ in 0..batch.header.records {
            let record = MetaRecord::decode(&mut r).ok_or_else(malformed)?;
            self.check_cells(&record)?;
            self.meta_record(record);
        }
        if r.is_empty() { Ok(()) } else { Err(malformed()) }
    }

    /// Replays one batch of the data log. `Scan` has already verified its inline blocks.
    pub fn data_batch(&mut self, batch: &Batch) -> Result<(), RecoveryError> {
        let lsn = batch.header.at.lsn;
        let malformed = || damaged(Damage::Record { lsn });
        let mut r = Reader::new(batch.records());
        let mut data = batch.data.clone();
        for _ in 0..batch.header.records {
            match DataRecord::decode(&mut r).ok_or_else(malformed)? {
                DataRecord::Run(run) => self.run(lsn, &run, &mut data)?,
                other => self.table_record(other),
            }
        }
        Ok(())
    }

    /// Claims every cell that a page, an index entry or a log record references, and checks that
    /// none has two owners.
    pub fn finish(mut self, stats: &mut RecoveryStats) -> Result<State, RecoveryError> {
        self.claim_pages()?;
        self.claim_index()?;
        self.claim_dirty()?;
        let state = &mut self.state;
        state.space.quarantine_orphans();
        stats.dirty_blocks = state.dirty.blocks();

        Ok(self.state)
    }

    fn meta_record(&mut self, record: MetaRecord) {
        match record {
            MetaRecord::Set { pg, entry, crcs } => {
                self.state.index.set(pg, &entry);
                crcs.iter().for_each(|(cell, crc)| self.state.crcs.set(*cell, *crc));
            }
            MetaRecord::Delete { pg, key } => self.state.index.remove(pg, key),
            MetaRecord::Tail(point) => self.data_tail = point,
            MetaRecord::Table(item) => self.state.tables.apply(item),
        }
    }

    fn check_cells(&self, record: &MetaRecord) -> Result<(), RecoveryError> {
        let MetaRecord::Set { entry, crcs, .. } = record else { return Ok(()) };
        let mut cells = entry.cells().chain(crcs.iter().map(|c| c.0));
        match cells.find(|cell| !self.state.space.contains(*cell)) {
            Some(cell) => Err(damaged(Damage::CellRange { cell })),
            None => Ok(()),
        }
    }

    fn table_record(&mut self, record: DataRecord) {
        let tables = &mut self.state.tables;
        match record {
            DataRecord::Volume { volume, epoch } => {
                tables.raise_head(volume, epoch);
            }
            DataRecord::Pg { local, pg, epoch } => tables.set_pg(local, pg, epoch),
            DataRecord::Watermark { volume, pg, watermark } => {
                if tables.has_pg(pg) {
                    tables.raise_watermark(volume, pg, watermark);
                }
            }
            DataRecord::Newest { volume, pg, newest } => {
                if tables.has_pg(pg) {
                    tables.raise_newest(volume, pg, newest);
                }
            }
            DataRecord::NewLayer { local, layer, volume } => {
                tables.set_layer(local, LayerRow { layer, volume, deleted: false, forget: false });
            }
            DataRecord::DeleteLayer { local } => tables.delete_layer(local, false),
            DataRecord::ForgetLayer { local } => tables.delete_layer(local, true),
            DataRecord::Open { .. } | DataRecord::Run(_) => {}
        }
    }

    fn run(&mut self, lsn: u64, run: &Run, data: &mut Bytes) -> Result<(), RecoveryError> {
        let count = u64::from(run.count);
        if let RunBody::Direct { cell, .. } = run.body {
            let last = cell + count - 1;
            if !self.state.space.contains(cell) || !self.state.space.contains(last) {
                return Err(damaged(Damage::CellRange { cell }));
            }
            self.state.space.pin(lsn, cell, count);
        }
        let inline = match &run.body {
            RunBody::Inline { .. } => data.split_to(run.count as usize * BLOCK_BYTES),
            _ => Bytes::new(),
        };
        // If newer tables have dropped the layer or PG, the record only pins its cells.
        if !self.state.tables.has_pg(run.pg) {
            return Ok(());
        }
        let Some(layer) = self.state.tables.layer_number(run.layer) else { return Ok(()) };
        let volume = self.state.tables.layer(layer).expect("numbered layers have rows").volume;
        for i in 0..count {
            let at = BlockAt { pg: run.pg, layer, block: run.block + i };
            let content = content(run, &inline, i as usize);
            let block =
                DirtyBlock { lsn, stamp: run.stamp, content, reserves: false, frees: false };
            self.state.put_dirty(volume, at, block);
        }
        Ok(())
    }

    fn claim(&mut self, cell: u64) -> Result<(), RecoveryError> {
        if !self.state.space.contains(cell) {
            return Err(damaged(Damage::CellRange { cell }));
        }
        if !self.state.space.claim(cell) {
            return Err(damaged(Damage::CellShared { cell }));
        }
        Ok(())
    }

    fn claim_pages(&mut self) -> Result<(), RecoveryError> {
        let index = self.state.index.all().filter_map(|(_, page)| page.stored);
        let crcs = self.state.crcs.pages().map(|(_, stored)| stored);
        let mut cells: Vec<u64> = index.chain(crcs).map(|(cell, _)| cell).collect();
        cells.extend(&self.state.index.retired);
        cells.into_iter().try_for_each(|cell| self.claim(cell))
    }

    fn claim_index(&mut self) -> Result<(), RecoveryError> {
        for pg in self.state.index.pgs().collect::<Vec<_>>() {
            let pages = self.state.index.pages_of(pg);
            let cells: Vec<(u32, u64)> = pages
                .flat_map(|p| p.entries())
                .flat_map(|e| e.cells().map(|c| (e.key.layer, c)).collect::<Vec<_>>())
                .collect();
            for (layer, cell) in cells {
                self.claim(cell)?;
                *self.state.layer_blocks.entry(layer).or_default() += 1;
            }
        }
        Ok(())
    }

    /// Claims the cells of direct writes. A block whose cell the index already owns was folded
    /// before the crash and is clean.
    fn claim_dirty(&mut self) -> Result<(), RecoveryError> {
        let chunks = self.state.dirty.chunks();
        let blocks: Vec<(DirtyKey, usize, Content)> = chunks
            .flat_map(|(key, chunk)| {
                chunk.iter().map(move |(bit, b)| (key, bit, b.content.clone()))
            })
            .collect();
        for (key, bit, content) in blocks {
            let block = u64::from(key.chunk.chunk) * crate::state::CHUNK + bit as u64;
            let found = self.state.index.find(key.pg, key.chunk.layer, block);
            let place = found.map_or(Place::Absent, |f| f.place);
            let is_folded =
                matches!(content, Content::Direct { cell, .. } if place == Place::Cell(cell));
            mutant!(ReplayOwned => let is_folded = false);
            match content {
                Content::Direct { .. } if is_folded => drop(self.state.dirty.remove(key, bit)),
                Content::Direct { cell, .. } => self.claim(cell)?,
                Content::Inline { .. } => {
                    let reserves = !matches!(place, Place::Cell(_));
                    self.state.dirty.set_reserves(key, bit, reserves);
                }
                Content::Zero | Content::Pass | Content::Absent => {}
            }
        }
        Ok(())
    }
}

fn content(run: &Run, inline: &Bytes, i: usize) -> Content {
    match &run.body {
        RunBody::Inline { crcs } => {
            // A slice would keep the whole read-ahead window alive, but the memory budget counts
            // only the block.
            let bytes = &inline[i * BLOCK_BYTES..(i + 1) * BLOCK_BYTES];
            Content::Inline { data: Bytes::copy_from_slice(bytes), crc: crcs[i] }
        }
        RunBody::Direct { cell, crcs } => Content::Direct { cell: cell + i as u64, crc: crcs[i] },
        RunBody::Zero => Content::Zero,
        RunBody::Pass => Content::Pass,
        RunBody::Absent => Content::Absent,
    }
}
