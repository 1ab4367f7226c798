//! The part of the read path that concerns compression: reads of packed blocks, and the reads of the
//! pack job.
//!
//! A packed piece is read and decompressed as a whole. Its blocks are then verified like any others,
//! so a piece that was freed and reused during the read causes a restart.

use bytes::Bytes;
use shoal_types::checksum::block_crc;
use shoal_types::{BLOCK_BYTES, BlockState, LayerId, PgId};

use super::{Fetch, Read, ReadMode, Request};
use crate::index::{PackedPiece, Pins};
use crate::io::IoKind;
use crate::ondisk::layout::CELL_BYTES;
use crate::state::CHUNK;
use crate::store::{IoUse, Store};

impl Fetch {
    fn piece(&self) -> Option<PackedPiece> {
        if let Self::Packed { piece, .. } = self { Some(*piece) } else { None }
    }
}

impl Store {
    /// Issues one disk read for each piece that the read with this `number` needs.
    pub(super) fn fetch_pieces(&mut self, number: u64, read: &mut Read) {
        for piece in read.blocks.iter().filter_map(Fetch::piece) {
            if read.pieces.last().is_none_or(|(last, _)| *last != piece) {
                let cells = piece.cells();
                let len = (cells.end - cells.start) * CELL_BYTES;
                let usage = IoUse::Piece { read: number, piece: read.pieces.len() };
                self.issue(usage, IoKind::Read { offset: cells.start * CELL_BYTES, len });
                read.pieces.push((piece, None));
            }
        }
    }

    /// Completes the disk read of a piece; `data` is `None` if it failed.
    pub(crate) fn on_piece(&mut self, number: u64, position: usize, data: Option<Bytes>) {
        let read = self.reads.running.get_mut(&number).expect("a read outlives its commands");
        let (piece, cells) = &mut read.pieces[position];
        if data.is_none() {
            let first = read.blocks.iter().position(|fetch| fetch.piece() == Some(*piece));
            read.bad.get_or_insert(read.request.block + first.expect("a block needs it") as u64);
            self.counters.read_errors += self.reads.unreadable.count(piece.cells().start);
        }
        *cells = data;
        read.left -= 1;
        self.finish_read_if_done(number);
    }

    /// Decompresses the pieces, and stores their valid blocks in `read.blocks`. Returns the first
    /// block that is corrupt.
    pub(super) fn verify_pieces(&mut self, read: &mut Read) -> Option<u64> {
        let mut bad = None;
        for (fetched, cells) in &read.pieces {
            // `on_piece` has recorded a piece that could not be read.
            let Some(cells) = cells else { continue };
            let blocks = self.codec.unpack(cells, fetched.blocks(), self.seal);
            for (block, fetch) in (read.request.block..).zip(&mut read.blocks) {
                let Fetch::Packed { piece, crc } = *fetch else { continue };
                if piece != *fetched {
                    continue;
                }
                let from = piece.rank((block % CHUNK) as usize) * BLOCK_BYTES;
                let data = blocks.as_ref().map(|all| all.slice(from..from + BLOCK_BYTES));
                match data.filter(|data| block_crc(read.request.layer, block, data) == crc) {
                    Some(data) => *fetch = Fetch::State(BlockState::Data { data, crc }),
                    None => bad = bad.or(Some(block)),
                }
            }
        }
        bad
    }

    /// Starts the read of a unit, which ends with `on_pack_read`. It does not wait for ops, because
    /// they may be waiting for the job.
    pub(crate) fn start_pack_read(
        &mut self,
        unit: usize,
        (pg, layer, block, blocks): (PgId, LayerId, u64, u64),
    ) {
        let (token, mode) = (unit as u64, ReadMode::Pack);
        let request = Request { token, pg, layer, block, blocks, mode, restarts: 0 };
        self.start_read(request, self.commits.next_op(), Pins::default());
    }

    /// Passes the intact data blocks of a read to the pack job.
    pub(super) fn finish_pack_read(&mut self, read: Read) {
        let intact = read.blocks.into_iter().filter_map(|fetch| match fetch {
            Fetch::State(BlockState::Data { data, crc }) => Some((data, crc)),
            _ => None,
        });
        self.on_pack_read(read.request.token as usize, intact.collect());
    }
}
