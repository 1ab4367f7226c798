//! How much index data needs that came block by block, in any order.

use shoal_types::{LayerId, PgEpoch, PgId, StoreOp, Version, VolumeId};

use super::disk::Image;
use super::map::start;
use super::rig::{DISK_BYTES, formatted, identity};
use super::rng::Rng;
use super::workload::data;
use crate::index::entry::{Entry, HEAD_BYTES, PIECE_BYTES};
use crate::layout::Layout;
use crate::superblock::Superblock;

const CHUNKS: u64 = 20;

/// Each one in a cell of its own somewhere would need 32 pieces, and the index of a disk more memory than there is.
#[test]
fn a_chunk_that_is_written_in_any_order_lies_in_one_piece() {
    let entries = written_in_any_order(formatted(DISK_BYTES));
    assert_eq!(entries.concat().len(), CHUNKS as usize * (HEAD_BYTES + PIECE_BYTES));
}

/// The program that made it would call any other piece damage, and make the store anew.
#[test]
fn a_store_of_an_older_format_gets_plain_pieces_alone() {
    let layout = Layout::choose(DISK_BYTES).expect("large enough");
    let old = Superblock { has_spaced_pieces: false, ..Superblock::new(identity(), layout) };
    let mut image = formatted(DISK_BYTES);
    image.write(0, &old.encode());
    image.write(layout.last_superblock_offset(), &old.encode());
    let entries = written_in_any_order(image);
    assert_eq!(entries.len(), CHUNKS as usize);
    let mut pieces = entries.iter().flat_map(|entry| entry[HEAD_BYTES..].chunks(PIECE_BYTES));
    assert!(pieces.all(|piece| piece.last() == Some(&0)));
}

/// The encoded entries that come of it.
fn written_in_any_order(image: Image) -> Vec<Vec<u8>> {
    let mut rng = Rng::new(1);
    let mut rig = start(image, &mut rng);
    let (volume, layer, pg) = (VolumeId(1), LayerId(10), PgId::new(1, 0));
    rig.submit(StoreOp::OpenLayer { volume, layer });
    let mut blocks: Vec<u64> = (0..CHUNKS * 32).collect();
    for seq in 1..=CHUNKS * 32 {
        let block = blocks.swap_remove(rng.below(blocks.len() as u64) as usize);
        let (version, stamp, watermark) = (Version::new(1, seq), PgEpoch(1), None);
        let body = data(layer, block, &[block]);
        let op = StoreOp::Write { volume, pg, layer, block, version, stamp, watermark, body };
        rig.submit(op);
        if seq.is_multiple_of(16) {
            let watermarks = vec![(volume, pg, version)];
            rig.submit(StoreOp::Raise(shoal_types::Raise { watermarks, ..Default::default() }));
            rig.settle(&mut rng);
            rig.store.fold();
            rig.settle(&mut rng);
        }
    }
    let encoded = |entry: Entry| {
        let mut bytes = Vec::new();
        entry.encode(&mut bytes);
        bytes
    };
    rig.store.state.index.all().flat_map(|(_, found)| found.page.entries()).map(encoded).collect()
}
