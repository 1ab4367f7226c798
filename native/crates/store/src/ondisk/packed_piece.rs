//! The content of a packed piece's cells: a header and one zstd frame
//! (docs/internals/formats/store.md, "Packed piece").

use bytes::{BufMut, Bytes};
use shoal_types::BLOCK_BYTES;
use zstd::bulk::{Compressor, Decompressor};

use crate::ondisk::codec::{Reader, Seal};
use crate::ondisk::layout::CELL_BYTES;

const CODEC_ZSTD: u16 = 1;
/// A core compresses about 430 MB/s at this level.
const LEVEL: i32 = 1;

/// Compresses and decompresses pieces. It allocates zstd's contexts when it first needs them.
#[derive(Default)]
pub(crate) struct PieceCodec {
    compressor: Option<Compressor<'static>>,
    decompressor: Option<Decompressor<'static>>,
}

impl PieceCodec {
    /// Returns the cells of a piece that holds `blocks`, or `None` unless they save a quarter.
    ///
    /// The result has been decompressed again and compared, because a fault in the codec would
    /// otherwise destroy every replica alike.
    pub fn pack(&mut self, blocks: &[u8], seal: Seal) -> Option<Bytes> {
        if self.compressor.is_none() {
            self.compressor = Compressor::new(LEVEL).ok();
        }
        let frame = self.compressor.as_mut()?.compress(blocks).ok()?;
        let mut piece = Vec::new();
        piece.put_u16_le(CODEC_ZSTD);
        piece.put_u16_le(frame.len().try_into().ok()?);
        piece.put_u32_le(seal.sum(&frame));
        piece.put_slice(&frame);
        piece.resize(piece.len().next_multiple_of(CELL_BYTES as usize), 0);
        if piece.len() * 4 > blocks.len() * 3 {
            return None;
        }
        let restored = self.unpack(&piece, blocks.len() / BLOCK_BYTES, seal)?;
        (restored == blocks).then(|| piece.into())
    }

    /// Returns the `count` blocks of a piece, or `None` if it is corrupt. The caller verifies them
    /// against the entry, because the cells may hold another piece that is intact.
    pub fn unpack(&mut self, piece: &[u8], count: usize, seal: Seal) -> Option<Bytes> {
        let mut r = Reader::new(piece);
        let (codec, len, crc) = (r.u16().ok()?, r.u16().ok()?, r.u32().ok()?);
        let frame = r.bytes(len.into()).ok()?;
        if codec != CODEC_ZSTD || seal.sum(frame) != crc {
            return None;
        }
        let mut blocks = Vec::with_capacity(count * BLOCK_BYTES);
        self.decompressor.get_or_insert_default().decompress_to_buffer(frame, &mut blocks).ok()?;
        (blocks.len() == count * BLOCK_BYTES).then(|| blocks.into())
    }
}
