//! Walks a log by its chain, and looks past its end.

use bytes::Bytes;
use shoal_types::BLOCK_BYTES;
use shoal_types::checksum::block_crc;

use crate::batch::{BatchHeader, FIXED_BYTES, LogKind, LogPoint, crc_ok, parse_fixed};
use crate::codec::{Reader, Seal};
use crate::data_record::{DataRecord, RunBody};
use crate::error::{Damage, RecoveryError};
use crate::layout::{Region, batch_cells_max};
use crate::mutants::planted;
use crate::recovery::cells::LogCells;
use crate::superblock::Superblock;
use crate::task::Disk;

/// How far to look past the end, in longest batches: damage to one batch, and to its neighbours.
const LOOK_PAST_BATCHES: u64 = 4;

/// A valid batch.
pub(super) struct Batch {
    pub header: BatchHeader,
    pub header_bytes: Bytes,
    /// The cells behind the header.
    pub data: Bytes,
}

impl Batch {
    pub fn records(&self) -> &[u8] {
        let end = FIXED_BYTES + self.header.record_bytes as usize;
        &self.header_bytes[FIXED_BYTES..end]
    }

    fn is_open(&self) -> bool {
        let first = DataRecord::decode(&mut Reader::new(self.records()));
        self.header.records == 1 && matches!(first, Some(DataRecord::Open { .. }))
    }
}

/// How a log ended.
pub(super) struct Ended {
    pub end: LogPoint,
    /// Farthest end of the other log that any batch here has seen.
    pub other_head: u64,
    pub batches: u64,
    pub ends_in_open: bool,
}

pub(super) struct Scan<'a> {
    cells: LogCells<'a>,
    kind: LogKind,
    region: Region,
    seal: Seal,
    uuid: [u8; 16],
    start: u64,
    at: LogPoint,
    other_head: u64,
    batches: u64,
    ends_in_open: bool,
}

impl<'a> Scan<'a> {
    pub fn new(
        disk: &'a Disk,
        kind: LogKind,
        region: Region,
        superblock: &Superblock,
        at: LogPoint,
    ) -> Self {
        let uuid = superblock.identity.store_uuid;
        Self {
            cells: LogCells::new(disk, region),
            kind,
            region,
            seal: Seal::new(&uuid),
            uuid,
            start: at.lsn,
            at,
            other_head: 0,
            batches: 0,
            ends_in_open: false,
        }
    }

    /// The next batch of the chain; `None` where it ends. A cell that cannot be read is one whose checksum is
    /// wrong: if the log went on behind it, `finish` sees that.
    pub async fn next(&mut self) -> Result<Option<Batch>, RecoveryError> {
        let limit = self.start + self.region.cells;
        if self.at.lsn >= limit {
            return Ok(None);
        }
        let Some(first) = self.cells.get(self.at.lsn, 1).await? else { return Ok(None) };
        let Some(header) = parse_fixed(&first, &self.uuid) else { return Ok(None) };
        let chained = header.at.chain == self.at.chain || planted!(NoChain);
        let room = limit - self.at.lsn;
        let most = batch_cells_max(self.region.cells).min(room);
        let fits = header.kind == self.kind
            && header.at.lsn == self.at.lsn
            && chained
            && u64::from(header.cells) <= most;
        if !fits {
            return Ok(None);
        }
        let header_cells = u64::from(header.header_cells);
        let header_bytes = self.cells.get(self.at.lsn, header_cells).await?;
        let Some(header_bytes) = header_bytes else { return Ok(None) };
        let Some(crc) = crc_ok(&header_bytes, self.seal) else { return Ok(None) };
        let mut batch = Batch { header, header_bytes, data: Bytes::new() };
        // The first record of a run passes over cells that it does not write.
        let is_open = self.kind == LogKind::Data && batch.is_open();
        if !is_open {
            let whole = self.cells.get(self.at.lsn, u64::from(batch.header.cells)).await?;
            let Some(whole) = whole else { return Ok(None) };
            batch.data = whole.slice(batch.header_bytes.len()..);
        }
        if self.kind == LogKind::Data && !planted!(NoDataCrc) && !self.data_is_whole(&batch)? {
            return Ok(None);
        }
        self.other_head = self.other_head.max(batch.header.other_head);
        self.batches += 1;
        self.ends_in_open = is_open;
        self.at = batch.header.next(crc);
        Ok(Some(batch))
    }

    /// LOOKS PAST THE END: one batch at most is in flight, so a valid one behind the end proves
    /// that what lies between was durable once.
    pub async fn finish(mut self) -> Result<Ended, RecoveryError> {
        let end = self.at.lsn;
        let look = LOOK_PAST_BATCHES * batch_cells_max(self.region.cells);
        let limit = (end + look).min(self.start + self.region.cells);
        for lsn in end + 1..limit {
            let Some(cell) = self.cells.get(lsn, 1).await? else { continue };
            let Some(header) = parse_fixed(&cell, &self.uuid) else { continue };
            let cells = u64::from(header.header_cells);
            if header.kind != self.kind || header.at.lsn != lsn || lsn + cells > limit {
                continue;
            }
            let Some(header) = self.cells.get(lsn, cells).await? else { continue };
            if crc_ok(&header, self.seal).is_some() {
                return Err(RecoveryError::Damaged { what: self.middle(end, lsn) });
            }
        }
        Ok(Ended {
            end: self.at,
            other_head: self.other_head,
            batches: self.batches,
            ends_in_open: self.ends_in_open,
        })
    }

    fn middle(&self, end: u64, found: u64) -> Damage {
        match self.kind {
            LogKind::Data => Damage::DataLogMiddle { end, found },
            LogKind::Meta => Damage::MetaLogMiddle { end, found },
        }
    }

    /// Every inline block's checksum fits. A header that is whole but says nonsense is an error.
    fn data_is_whole(&self, batch: &Batch) -> Result<bool, RecoveryError> {
        let nonsense =
            || RecoveryError::Damaged { what: Damage::Record { lsn: batch.header.at.lsn } };
        let mut r = Reader::new(batch.records());
        let mut blocks = batch.data.chunks_exact(BLOCK_BYTES);
        let mut whole = true;
        for _ in 0..batch.header.records {
            let record = DataRecord::decode(&mut r).ok_or_else(nonsense)?;
            let DataRecord::Run(run) = record else { continue };
            let RunBody::Inline { crcs } = run.body else { continue };
            for (crc, block) in crcs.iter().zip(run.block..) {
                let bytes = blocks.next().ok_or_else(nonsense)?;
                whole &= block_crc(run.layer, block, bytes) == *crc;
            }
        }
        if !r.is_empty() || blocks.next().is_some() {
            return Err(nonsense());
        }
        Ok(whole)
    }
}
