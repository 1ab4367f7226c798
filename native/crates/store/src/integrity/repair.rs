//! Repairs a corrupt block with data from another replica (docs/internals/protocol.md, "Bad
//! blocks").
//!
//! The recorded checksum is stored apart from the data, so any bytes that match it are correct,
//! whatever their source. The block keeps its version and stamp.
//!
//! A newer write always wins. A repair enters the queue only when no op on the block is pending,
//! and applies only if the block is still in the corrupt cell. The second check alone would not
//! suffice, because a fold may write newer data into that same cell.

use bytes::Bytes;
use shoal_types::checksum::block_crc;
use shoal_types::{BLOCK_BYTES, LayerId, PgId, RepairSource, StoreError, StoreReply};

use crate::index::{Place, Stamp};
use crate::read::ReadMode;
use crate::state::crc_table::UNKNOWN;
use crate::state::dirty::Content;
use crate::state::{BlockAt, Newest};
use crate::store::Store;
use crate::write::change::{Assign, Change, PendingBody, PendingRun, placeholder_crc};

/// A block's data from another replica.
pub(crate) struct Replacement {
    pub data: Bytes,
    pub crc: u32,
    pub source: RepairSource,
}

/// A block that a repair's read found to be corrupt.
pub(crate) struct CorruptBlock {
    pub pg: PgId,
    pub layer: LayerId,
    pub block: u64,
    pub stamp: Stamp,
    /// Its cell, or the first one of its packed piece.
    pub cell: u64,
    /// The recorded checksum; `None` if its page is corrupt.
    pub crc: Option<u32>,
    /// The content of the cell; `None` if the read failed.
    pub stored: Option<Bytes>,
}

impl CorruptBlock {
    /// Returns whether the block was stored as lost without a checksum, and `source` has decoded it
    /// from a row that is at least as new.
    fn is_replaced_by(&self, source: RepairSource) -> bool {
        let RepairSource::Decoded(watermark) = source else { return false };
        self.crc == Some(placeholder_crc(self.layer, self.block)) && self.stamp.version <= watermark
    }
}

impl Store {
    /// Returns the numbers of distinct cells with I/O errors and with corrupt blocks since the
    /// start.
    pub fn read_failures(&self) -> (u64, u64) {
        (self.counters.read_errors, self.counters.bad_blocks)
    }

    pub(crate) fn submit_repair(
        &mut self,
        token: u64,
        (pg, layer, block): (PgId, LayerId, u64),
        bytes: Replacement,
    ) {
        if bytes.data.len() != BLOCK_BYTES {
            return self.done(token, Err(StoreError::Unsupported));
        }
        if block_crc(layer, block, &bytes.data) != bytes.crc {
            return self.done(token, Err(StoreError::BadBlock { block }));
        }
        self.reads.repairs.insert(token, bytes);
        self.submit_read(token, (pg, layer, block, 1), ReadMode::Repair);
    }

    /// Completes a repair whose block is readable, because it was rewritten or repaired in the
    /// meantime.
    pub(crate) fn skip_repair(&mut self, token: u64) {
        self.reads.repairs.remove(&token);
        self.done(token, Ok(StoreReply::Done));
    }

    pub(crate) fn repair_corrupt_block(&mut self, token: u64, bad: CorruptBlock) {
        let bytes = self.reads.repairs.remove(&token).expect("kept until its read ends");
        let Replacement { data, crc, source } = bytes;
        let block = bad.block;
        match bad.crc.filter(|recorded| *recorded != UNKNOWN) {
            Some(recorded) if recorded == crc => self.rewrite(token, bad, data, crc),
            Some(_) if bad.is_replaced_by(source) => self.rewrite(token, bad, data, crc),
            Some(_) => self.done(token, Err(StoreError::BadBlock { block })),
            // Only the checksum was lost, and two identical replicas confirm each other. The source
            // must be in sync: a stale one may match what this cell held before a lost write.
            None if source != RepairSource::Unconfirmed && bad.stored.as_ref() == Some(&data) => {
                self.state.crcs.set(bad.cell, crc);
                self.counters.repaired_blocks += 1;
                self.done(token, Ok(StoreReply::Done));
            }
            None => self.done(token, Err(StoreError::BadBlock { block })),
        }
    }

    /// Writes the data through the log like any write. The next fold overwrites the corrupt cell.
    fn rewrite(&mut self, token: u64, bad: CorruptBlock, data: Bytes, crc: u32) {
        let number = self.state.tables.live_layer(bad.layer);
        let Some(row) = number.and_then(|n| self.state.tables.layer(n)) else {
            return self.done(token, Err(StoreError::NoLayer));
        };
        let body = PendingBody::Data { data, crcs: vec![crc] };
        let run = PendingRun { block: bad.block, stamp: bad.stamp, is_lost: false, body };
        let copied = Assign::copied(row.volume, bad.pg, bad.layer, vec![run]);
        let assign = Assign { expected_cell: Some(bad.cell), ..copied };
        self.counters.repaired_blocks += 1;
        self.enqueue(token, Change::Assign(assign));
    }

    /// Returns whether the block's newest content is in `cell`, or in the piece that starts there.
    pub(crate) fn is_in_cell(&self, at: BlockAt, cell: u64) -> bool {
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
}
