//! Maps an extent to its PG by hashing, without a directory (docs/ARCHITECTURE.md, step 3 of a
//! write).
//!
//! The hash uses only 32-bit multiplication, XOR and shifts, so that TypeScript (`Math.imul`)
//! computes the same bits. Both implementations are tested against
//! `test/golden/placement-hash.json`.

use crate::VolumeId;

/// Returns the index of the PG that holds `extent` of `volume`.
///
/// `pg_count` must be a power of two. Doubling it splits each PG in two and moves no extent to any
/// other PG.
pub fn pg_index(volume: VolumeId, extent: u64, pg_count: u32) -> u32 {
    debug_assert!(pg_count.is_power_of_two());
    extent_hash(volume, extent) & (pg_count - 1)
}

/// Returns the 32-bit MurmurHash3 (Austin Appleby, public domain) of `volume` and `extent`, taken
/// as four 32-bit words, low word first.
pub fn extent_hash(volume: VolumeId, extent: u64) -> u32 {
    let words = [volume.0 as u32, (volume.0 >> 32) as u32, extent as u32, (extent >> 32) as u32];
    let mut hash = 0u32;
    for word in words {
        let mixed = word.wrapping_mul(0xcc9e_2d51).rotate_left(15).wrapping_mul(0x1b87_3593);
        hash = (hash ^ mixed).rotate_left(13).wrapping_mul(5).wrapping_add(0xe654_6b64);
    }
    finalize(hash ^ 16)
}

fn finalize(mut hash: u32) -> u32 {
    hash = (hash ^ (hash >> 16)).wrapping_mul(0x85eb_ca6b);
    hash = (hash ^ (hash >> 13)).wrapping_mul(0xc2b2_ae35);
    hash ^ (hash >> 16)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn doubling_splits_each_pg_in_two() {
        for extent in 0..1000 {
            let coarse = pg_index(VolumeId(7), extent, 64);
            assert_eq!(pg_index(VolumeId(7), extent, 128) % 64, coarse);
        }
    }

    #[test]
    fn extents_spread_evenly() {
        let mut count = [0u32; 64];
        for extent in 0..64_000 {
            count[pg_index(VolumeId(3), extent, 64) as usize] += 1;
        }
        assert!(count.iter().all(|c| (800..1200).contains(c)), "{count:?}");
    }
}
