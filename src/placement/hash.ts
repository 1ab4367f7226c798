// Deterministic hashing for the planner's pseudo-random choices. It uses only 32-bit
// multiplication, xor and shifts, so the results are identical on every platform.

/** The MurmurHash3 finalizer (public domain). Returns an unsigned 32-bit integer. */
export function mix32(value: number): number {
  let hash = value | 0
  hash = Math.imul(hash ^ (hash >>> 16), 0x85ebca6b)
  hash = Math.imul(hash ^ (hash >>> 13), 0xc2b2ae35)
  return (hash ^ (hash >>> 16)) >>> 0
}

/** Hashes the UTF-16 code units of `text` with FNV-1a, followed by `mix32`. */
export function hashText(text: string): number {
  let hash = 0x811c9dc5
  for (let i = 0; i < text.length; i++) {
    hash = Math.imul(hash ^ text.charCodeAt(i), 0x01000193)
  }
  return mix32(hash)
}

/** Maps a 32-bit hash to an integer in [0, count). The product must stay below 2^53 to be exact. */
export function below(hash: number, count: number): number {
  return Math.floor((hash * count) / 4294967296)
}

/**
 * Returns a pseudo-random permutation of the indexes below `pgs`, a power of two. Odd multipliers
 * and xor-shifts are bijections on k bits, so no sort is needed.
 */
export function hashOrder(pgs: number, seed: number): Uint32Array {
  const bits = 31 - Math.clz32(pgs)
  const mask = pgs - 1
  const shift = (bits >>> 1) + 1
  const order = new Uint32Array(pgs)
  for (let i = 0; i < pgs; i++) {
    let at = (i ^ seed) & mask
    at = Math.imul(at, 0x9e3779b1) & mask
    at ^= at >>> shift
    at = Math.imul(at, 0x85ebca6b) & mask
    at ^= at >>> shift
    order[i] = at
  }
  return order
}
