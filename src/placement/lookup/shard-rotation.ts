// Rotates the shards of erasure-coded stripes over the members of a PG. Parity is written on every
// change but read only when a shard is missing, so rotation spreads its load evenly.
// native/crates/types/src/placement_shards.rs implements the same mapping, and both are tested
// against test/golden/placement-shards.json.

/** Returns the shard that the member at `position` holds. `stripe` is the index in the volume. */
export function shardAt(position: number, stripe: bigint, width: number): number {
  return (position + rotation(stripe, width)) % width
}

/** Returns the position of the member that holds `shard`. This is the inverse of `shardAt`. */
export function positionOf(shard: number, stripe: bigint, width: number): number {
  return (shard + width - rotation(stripe, width)) % width
}

function rotation(stripe: bigint, width: number): number {
  return Number(stripe % BigInt(width))
}
