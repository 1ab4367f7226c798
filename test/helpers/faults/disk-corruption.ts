// Injects silent corruption by flipping bits in a store's backing file, without the daemon's
// knowledge. The scrub and recovery tests use it.
import { closeSync, fstatSync, fsyncSync, openSync, readSync, writeSync } from 'node:fs'

const cellBytes = 4096
const emptyCell = Buffer.alloc(cellBytes)
/** Byte offset of the region table in a superblock (docs/internals/formats/store.md). */
const regionsAt = 116

interface Region {
  first: number
  cells: number
}

/** Reads the store's layout from the first superblock. Positions and lengths are in cells. */
export function regionsOf(file: number): { roots: Region; dataLog: Region; cells: Region } {
  const superblock = Buffer.alloc(cellBytes)
  readSync(file, superblock, 0, cellBytes, 0)
  const region = (at: number) => ({
    first: Number(superblock.readBigUInt64LE(regionsAt + at * 16)),
    cells: Number(superblock.readBigUInt64LE(regionsAt + at * 16 + 8)),
  })
  return { roots: region(0), dataLog: region(1), cells: region(3) }
}

/** Flips one bit in each of `count` non-zero cells, chosen by `seed`. Returns the cell numbers. */
export function flipBits(path: string, count: number, seed: number): number[] {
  const file = openSync(path, 'r+')
  try {
    const cells = Math.floor(fstatSync(file).size / cellBytes)
    const isUsed = (cell: Buffer) => !cell.equals(emptyCell)
    const used = cellsWhere(isUsed, file, regionsOf(file).cells.first, cells - 1)
    if (used.length < count) throw new Error(`${path} holds only ${used.length} cells`)
    const next = lcg(seed)
    const chosen = new Set<number>()
    while (chosen.size < count) chosen.add(used[next() % used.length]!)
    for (const cell of chosen)
      flip(file, cell * cellBytes + (next() % cellBytes), 1 << (next() % 8))
    fsyncSync(file)
    return [...chosen].sort((a, b) => a - b)
  } finally {
    closeSync(file)
  }
}

/**
 * Returns the byte offsets of the cells that are filled with `byte`. Client data appears there only
 * after the data log has been folded.
 */
export function cellsOf(path: string, byte: number): number[] {
  const file = openSync(path, 'r')
  try {
    const cells = Math.floor(fstatSync(file).size / cellBytes)
    const wanted = Buffer.alloc(cellBytes, byte)
    const found = cellsWhere(cell => cell.equals(wanted), file, regionsOf(file).cells.first, cells)
    return found.map(cell => cell * cellBytes)
  } finally {
    closeSync(file)
  }
}

/** Flips a bit at each of these byte offsets. */
export function flipAt(path: string, offsets: readonly number[]): void {
  const file = openSync(path, 'r+')
  try {
    for (const offset of offsets) flip(file, offset, 1)
    fsyncSync(file)
  } finally {
    closeSync(file)
  }
}

/** Corrupts every checkpoint root, so that the store cannot be opened. */
export function corruptRoots(path: string): void {
  const file = openSync(path, 'r+')
  try {
    const { first, cells } = regionsOf(file).roots
    for (let cell = first; cell < first + cells; cell++) flip(file, cell * cellBytes + 40, 1)
    fsyncSync(file)
  } finally {
    closeSync(file)
  }
}

function cellsWhere(
  isWanted: (cell: Buffer) => boolean,
  file: number,
  first: number,
  end: number,
): number[] {
  const found: number[] = []
  const buffer = Buffer.alloc(256 * cellBytes)
  for (let at = first; at < end; at += 256) {
    const bytes = readSync(file, buffer, 0, buffer.length, at * cellBytes)
    for (let i = 0; i < Math.floor(bytes / cellBytes) && at + i < end; i++) {
      const cell = buffer.subarray(i * cellBytes, (i + 1) * cellBytes)
      if (isWanted(cell)) found.push(at + i)
    }
  }
  return found
}

function flip(file: number, offset: number, bits: number): void {
  const byte = Buffer.alloc(1)
  readSync(file, byte, 0, 1, offset)
  byte[0] = byte[0]! ^ bits
  writeSync(file, byte, 0, 1, offset)
}

function lcg(seed: number): () => number {
  let state = seed >>> 0
  return () => {
    state = (Math.imul(state, 1664525) + 1013904223) >>> 0
    return state >>> 8
  }
}

/**
 * Corrupts the block in the data log that is filled with `byte`, and makes its batch the last one, as if
 * the store had stopped right after acknowledging it.
 */
export function corruptAsLastWrite(path: string, byte: number): void {
  const file = openSync(path, 'r+')
  try {
    const { first, cells } = regionsOf(file).dataLog
    const wanted = Buffer.alloc(cellBytes, byte)
    const [at] = cellsWhere(cell => cell.equals(wanted), file, first, first + cells)
    if (at === undefined) throw new Error(`the log of ${path} lacks the block`)
    flip(file, at * cellBytes, 1)
    // Only a few small batches can have followed, such as that of a watermark.
    for (let later = 1; later <= 16; later++) {
      const cell = first + ((at - first + later) % cells)
      writeSync(file, emptyCell, 0, cellBytes, cell * cellBytes)
    }
  } finally {
    closeSync(file)
  }
}

/**
 * Changes the cell at this byte offset without changing its checksum, which is what a lost write looks
 * like. The change is the generator polynomial of CRC-32/AUTOSAR, which leaves no remainder.
 */
export function changeUndetectably(path: string, offset: number): void {
  const file = openSync(path, 'r+')
  try {
    for (const [at, bits] of [0x5f, 0x6a, 0xbe, 0x91, 0x01].entries()) flip(file, offset + at, bits)
    fsyncSync(file)
  } finally {
    closeSync(file)
  }
}
