//! The content of the blocks that a workload writes. Each sector names its workload, its offset and the
//! write that it belongs to, so a lost, misdirected or torn write is recognized without any other record.

use shoal_types::BLOCK_BYTES;
use shoal_types::rng::SeededRng;

const SECTOR_BYTES: usize = 512;
/// The tag, the offset and the sequence number, each a little-endian `u64`.
const HEADER_BYTES: usize = 24;

/// What a range holds: the sequence number of a write, 0 for zeros, or `None` for anything else.
pub type Found = Option<u64>;

/// Writes and recognizes the blocks of one workload.
pub struct Stamper {
    tag: u64,
    /// Random bytes, so that no layer can compress a block.
    filler: Vec<u8>,
}

impl Stamper {
    pub fn new(tag: u64) -> Self {
        let mut rng = SeededRng::new(tag);
        Self { tag, filler: (0..BLOCK_BYTES).map(|_| rng.below(256) as u8).collect() }
    }

    /// Fills `bytes`, which are whole blocks, as the write `sequence` to the byte `offset`.
    pub fn fill(&self, bytes: &mut [u8], offset: u64, sequence: u64) {
        for block in bytes.as_chunks_mut::<BLOCK_BYTES>().0 {
            block.copy_from_slice(&self.filler);
        }
        for (index, sector) in bytes.as_chunks_mut::<SECTOR_BYTES>().0.iter_mut().enumerate() {
            sector[..8].copy_from_slice(&self.tag.to_le_bytes());
            sector[8..16].copy_from_slice(&(offset + (index * SECTOR_BYTES) as u64).to_le_bytes());
            sector[16..HEADER_BYTES].copy_from_slice(&sequence.to_le_bytes());
        }
    }

    /// Identifies `bytes`, which were read at `offset`. `scratch` has their length, and is overwritten.
    pub fn identify(&self, bytes: &[u8], offset: u64, scratch: &mut [u8]) -> Found {
        let sequence = u64::from_le_bytes(*bytes[16..].first_chunk()?);
        if sequence == 0 {
            scratch.fill(0);
        } else {
            self.fill(scratch, offset, sequence);
        }
        (bytes == scratch).then_some(sequence)
    }
}
