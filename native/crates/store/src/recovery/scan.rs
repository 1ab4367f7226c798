//! Scans a log along its chain of batches, for replay.
//!
//! It also searches beyond the end of the chain, to distinguish a torn last batch from corruption
//! in the middle.

use bytes::Bytes;
use shoal_types::checksum::block_crc;
use shoal_types::{BLOCK_BYTES, mutant};

use crate::error::{Damage, RecoveryError};
use crate::ondisk::batch::{
    BatchHeader, FIXED_BYTES, LogKind, LogPoint, begins_batch, parse_fixed, verify_crc,
};
use crate::ondisk::codec::{Codec, Reader, Seal};
use crate::ondisk::layout::{Region, batch_cells_max};
use crate::ondisk::superblock::Superblock;
use crate::records::data_record::{DataRecord, RunBody};
use crate::recovery::log_reader::LogReader;
use crate::recovery::torn_batch::TornBatch;
use crate::task::Disk;

/// How far to search beyond the end, in maximum-length batches. This covers corruption of a batch
/// and its neighbors.
const SEARCH_BATCHES: u64 = 4;

/// A valid batch.
pub(super) struct Batch {
    pub header: BatchHeader,
    pub header_bytes: Bytes,
    /// The data cells that follow the header.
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

/// The result of a complete scan.
#[derive(Default)]
pub(super) struct ScanResult {
    pub end: LogPoint,
    /// The furthest end of the other log that any batch recorded.
    pub other_head: u64,
    pub batches: u64,
    pub ends_in_open: bool,
    /// Set if the log continued after `end`.
    pub gap: Option<Damage>,
    /// Set if an invalid batch begins at `end`. It has a meaning only for the data log.
    pub torn: Option<TornBatch>,
}

pub(super) struct Scan<'a> {
    cells: LogReader<'a>,
    kind: LogKind,
    region: Region,
    seal: Seal,
    uuid: [u8; 16],
    start: u64,
    found: ScanResult,
}

impl<'a> Scan<'a> {
    pub fn new(disk: &'a Disk, kind: LogKind, superblock: &Superblock, at: LogPoint) -> Self {
        let layout = &superblock.layout;
        let region = if kind == LogKind::Data { layout.data_log } else { layout.meta_log };
        let uuid = superblock.identity.store_uuid;
        Self {
            cells: LogReader::new(disk, region),
            kind,
            region,
            seal: Seal::new(&uuid),
            uuid,
            start: at.lsn,
            found: ScanResult { end: at, ..ScanResult::default() },
        }
    }

    /// Passes each batch of the chain to `replay`.
    pub async fn run(
        mut self,
        mut replay: impl FnMut(&Batch) -> Result<(), RecoveryError>,
    ) -> Result<ScanResult, RecoveryError> {
        while let Some(batch) = self.next().await? {
            replay(&batch)?;
        }
        self.finish().await
    }

    /// Returns the next batch, or `None` at the end of the chain. An unreadable cell is treated
    /// like a checksum mismatch; `finish` detects whether the log continued after it.
    async fn next(&mut self) -> Result<Option<Batch>, RecoveryError> {
        let at = self.found.end;
        let limit = self.start + self.region.cells;
        if at.lsn >= limit {
            return Ok(None);
        }
        let first = self.cells.get(at.lsn, 1).await?;
        // The batch counts as torn until it has passed all checks.
        let has_begun = |cell: &Bytes| begins_batch(cell, at, &self.uuid, self.region.cells);
        self.found.torn = first.as_ref().is_none_or(has_begun).then_some(TornBatch::Header);
        let Some(first) = first else { return Ok(None) };
        let Some(header) = parse_fixed(&first, &self.uuid) else { return Ok(None) };
        let chained = header.at.chain == at.chain;
        mutant!(NoChain => let chained = true);
        let room = limit - at.lsn;
        let max_cells = batch_cells_max(self.region.cells).min(room);
        let fits = header.kind == self.kind
            && header.at.lsn == at.lsn
            && chained
            && u64::from(header.cells) <= max_cells;
        if !fits {
            return Ok(None);
        }
        let header_cells = u64::from(header.header_cells);
        let header_bytes = self.cells.get(at.lsn, header_cells).await?;
        let Some(header_bytes) = header_bytes else { return Ok(None) };
        let Some(crc) = verify_crc(&header_bytes, self.seal) else { return Ok(None) };
        let mut batch = Batch { header, header_bytes, data: Bytes::new() };
        // An `Open` batch spans cells that it does not write.
        let is_open = self.kind == LogKind::Data && batch.is_open();
        if !is_open {
            let whole = self.cells.get(at.lsn, u64::from(batch.header.cells)).await?;
            let Some(whole) = whole else { return Ok(self.end_at_torn_data(&batch)) };
            batch.data = whole.slice(batch.header_bytes.len()..);
        }
        if self.kind == LogKind::Data && !self.verify_data(&batch)? {
            return Ok(self.end_at_torn_data(&batch));
        }
        self.found.torn = None;
        self.found.other_head = self.found.other_head.max(batch.header.other_head);
        self.found.batches += 1;
        self.found.ends_in_open = is_open;
        self.found.end = batch.header.next(crc);
        Ok(Some(batch))
    }

    /// Ends the chain at a batch whose header is intact, but whose data is not.
    fn end_at_torn_data(&mut self, batch: &Batch) -> Option<Batch> {
        self.found.torn = Some(TornBatch::of_records(batch.records()));
        None
    }

    /// Searches beyond the end of the chain. Only one batch is ever in flight, so a valid batch
    /// there proves that the gap was durable and has been corrupted.
    async fn finish(mut self) -> Result<ScanResult, RecoveryError> {
        let end = self.found.end.lsn;
        let distance = SEARCH_BATCHES * batch_cells_max(self.region.cells);
        let limit = (end + distance).min(self.start + self.region.cells);
        for lsn in end + 1..limit {
            let Some(cell) = self.cells.get(lsn, 1).await? else { continue };
            let Some(header) = parse_fixed(&cell, &self.uuid) else { continue };
            let cells = u64::from(header.header_cells);
            if header.kind != self.kind || header.at.lsn != lsn || lsn + cells > limit {
                continue;
            }
            let Some(header) = self.cells.get(lsn, cells).await? else { continue };
            if verify_crc(&header, self.seal).is_some() {
                self.found.gap = Some(self.gap(end, lsn));
                break;
            }
        }
        Ok(self.found)
    }

    fn gap(&self, end: u64, found: u64) -> Damage {
        match self.kind {
            LogKind::Data => Damage::DataLogMiddle { end, found },
            LogKind::Meta => Damage::MetaLogMiddle { end, found },
        }
    }

    /// Returns whether every inline block matches its checksum. Malformed records in a valid header
    /// are an error.
    fn verify_data(&self, batch: &Batch) -> Result<bool, RecoveryError> {
        mutant!(NoDataCrc => return Ok(true));
        let malformed =
            || RecoveryError::Damaged { what: Damage::Record { lsn: batch.header.at.lsn } };
        let mut r = Reader::new(batch.records());
        let mut blocks = batch.data.as_chunks::<BLOCK_BYTES>().0.iter();
        let mut intact = true;
        for _ in 0..batch.header.records {
            let record = DataRecord::decode(&mut r).ok_or_else(malformed)?;
            let DataRecord::Run(run) = record else { continue };
            let RunBody::Inline { crcs } = run.body else { continue };
            for (crc, block) in crcs.iter().zip(run.block..) {
                let bytes = blocks.next().ok_or_else(malformed)?;
                intact &= block_crc(run.layer, block, bytes) == *crc;
            }
        }
        if !r.is_empty() || blocks.next().is_some() {
            return Err(malformed());
        }
        Ok(intact)
    }
}
