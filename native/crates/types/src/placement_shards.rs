//! Rotates the shards of erasure-coded stripes over the members of a PG.
//!
//! Parity is written on every update but read only when a shard is missing, so rotation spreads its
//! load evenly. `src/placement/lookup/shard-rotation.ts` implements the same mapping, and both are tested against
//! `test/golden/placement-shards.json`.

/// Returns the shard that the member at `position` holds. `stripe` is the stripe's index in the
/// lineage, and `width` is the number of members.
pub fn shard_at(position: u8, stripe: u64, width: u8) -> u8 {
    debug_assert!(position < width);
    ((u64::from(position) + stripe % u64::from(width)) % u64::from(width)) as u8
}

/// Returns the position of the member that holds `shard`; the inverse of [`shard_at`].
pub fn position_of(shard: u8, stripe: u64, width: u8) -> u8 {
    debug_assert!(shard < width);
    let width = u64::from(width);
    ((u64::from(shard) + width - stripe % width) % width) as u8
}
