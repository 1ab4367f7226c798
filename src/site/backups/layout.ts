// The names and the manifests of the objects in a backup target, and what follows from them
// (docs/internals/formats/backup-target.md). These are pure functions.
import type { ObjectEntry } from './bucket.ts'

/** The place of a backup in a target. Sequence 0 is the full backup of its chain. */
export interface BackupId {
  volume: string
  chain: string
  sequence: number
  snapshot: string
}

/** The object that is written last, and makes a backup complete. Sizes are in bytes. */
export interface Manifest extends BackupId {
  format: 1
  identity: string
  /** The identity of the previous backup in the chain. */
  from: string | null
  size: number
  block_size: 512 | 4096
  taken_at: string
  cluster: string
  stored_bytes: number
  /** Present if the volume was encrypted. A restore then encrypts the new volume by default. */
  volume_encrypted?: true
}

/** An object with the changes in the bytes `start` to `end` of the volume. */
export interface Part extends ObjectEntry {
  start: number
  end: number
}

/** A range of a volume, as offset and length in bytes. */
export type Range = [offset: number, length: number]

const name = '[a-z0-9][a-z0-9._-]{0,62}'
const manifestPattern = new RegExp(
  `^manifests/(${name})/(${name})/(\\d{6})\\.(${name})\\.json(?:\\.age)?$`,
)
const partPattern = /\/([0-9a-f]{12})-([0-9a-f]{12})-(\d+)\.zst(?:\.age)?$/

const pad = (sequence: number) => String(sequence).padStart(6, '0')

/** Returns the key of a manifest, without the suffix for encryption. */
export function manifestKey({ volume, chain, sequence, snapshot }: BackupId): string {
  return `manifests/${volume}/${chain}/${pad(sequence)}.${snapshot}.json`
}

/** Returns the backups that have a manifest among `entries`, by volume, chain and sequence. */
export function backupsIn(entries: readonly ObjectEntry[]): BackupId[] {
  return entries
    .map(one => one.key)
    .sort()
    .flatMap(key => {
      const [, volume, chain, sequence, snapshot] = manifestPattern.exec(key) ?? []
      return volume
        ? [{ volume, chain: chain!, sequence: Number(sequence), snapshot: snapshot! }]
        : []
    })
}

/** Returns the manifest in `text`, or null if it is invalid or belongs to another backup. */
export function parseManifest(text: string | null, id: BackupId): Manifest | null {
  try {
    const found: Manifest = JSON.parse(text ?? '')
    const isValid =
      /^[0-9a-f]{32}$/.test(found.identity) &&
      [found.size, found.stored_bytes].every(Number.isSafeInteger) &&
      [512, 4096].includes(found.block_size) &&
      Number.isFinite(Date.parse(found.taken_at))
    return isValid && found.format === 1 && manifestKey(found) === manifestKey(id) ? found : null
  } catch {
    return null
  }
}

/** Returns the prefix of all data of a chain. */
export function chainPrefix({ volume, chain }: Pick<BackupId, 'volume' | 'chain'>): string {
  return `data/${volume}/${chain}/`
}

/** Returns the prefix of the parts of the snapshot `identity`; without one, of any at that position. */
export function partPrefix(id: Omit<BackupId, 'snapshot'>, identity?: string): string {
  return `${chainPrefix(id)}${pad(id.sequence)}.${identity ? `${identity}/` : ''}`
}

/** Returns the key of a part, without the suffix for encryption. It states the object's size. */
export function partKey(prefix: string, { start, end, bytes }: Omit<Part, 'key'>): string {
  const hex = (offset: number) => offset.toString(16).padStart(12, '0')
  return `${prefix}${hex(start)}-${hex(end)}-${bytes}.zst`
}

/** Returns the parts below `prefix` that have the size which their key states, in order. */
export function partsIn(entries: readonly ObjectEntry[], prefix: string): Part[] {
  const parts = entries
    .filter(one => one.key.startsWith(prefix))
    .flatMap(entry => {
      const [, start, end, bytes] = partPattern.exec(entry.key) ?? []
      return Number(bytes) === entry.bytes
        ? [{ ...entry, start: Number(`0x${start}`), end: Number(`0x${end}`) }]
        : []
    })
  return parts.sort((one, other) => one.start - other.start || other.end - one.end)
}

/**
 * Selects from ordered parts those that cover `size` bytes, and returns the ranges that none covers.
 * Two attempts may have left parts that overlap, each of which is correct for its range.
 */
export function cover(all: readonly Part[], size: number): { parts: Part[]; gaps: Range[] } {
  const parts: Part[] = []
  const gaps: Range[] = []
  let covered = 0
  for (const part of all) {
    if (part.end <= covered || part.end > size) continue
    if (part.start > covered) gaps.push([covered, part.start - covered])
    parts.push(part)
    covered = part.end
  }
  if (covered < size) gaps.push([covered, size - covered])
  return { parts, gaps }
}

/** Sorts and joins ranges. If more than `max` remain, the last one covers the rest. */
export function mergeRanges(ranges: readonly Range[], max = 256): Range[] {
  const merged: Range[] = []
  for (const [offset, length] of ranges.toSorted((one, other) => one[0] - other[0])) {
    const last = merged.at(-1)
    if (last && (offset <= last[0] + last[1] || merged.length === max))
      last[1] = Math.max(last[1], offset + length - last[0])
    else merged.push([offset, length])
  }
  return merged
}

/** Returns the time in ms that the name of a chain or of a backup contains, or NaN. */
export function timeIn(text: string): number {
  const [, y, m, d, hh, mm, ss] = /(\d{4})(\d\d)(\d\d)-(\d\d)(\d\d)(\d\d)/.exec(text) ?? []
  return Date.parse(`${y}-${m}-${d}T${hh}:${mm}:${ss}Z`)
}

/** Returns the part of a chain's name that says which cluster has written it. */
export function clusterTag(clusterId: string): string {
  return `-${clusterId.slice(0, 8)}-`
}

/** Returns whether more than one cluster has written these backups. */
export function hasSeveralWriters(backups: readonly BackupId[]): boolean {
  return new Set(backups.map(one => one.chain.split('-')[2])).size > 1
}

/** The input of `expiredChains`. */
export interface Retention {
  /** All chains of one volume, including those without a manifest. */
  chains: readonly string[]
  backups: readonly BackupId[]
  /** The chain that has just received a complete backup. */
  newest: string
  clusterId: string
  /** No backup that is newer than this time may be deleted. */
  cutoffMs: number
}

/** Returns the chains that retention deletes. It leaves those of other clusters alone. */
export function expiredChains({
  chains,
  backups,
  newest,
  clusterId,
  cutoffMs,
}: Retention): string[] {
  // A name states its time in whole seconds.
  const isOld = (one: BackupId) => timeIn(one.snapshot) + 1_000 <= cutoffMs
  const own = chains.filter(
    chain => chain.includes(clusterTag(clusterId)) && timeIn(chain) < timeIn(newest),
  )
  return own.filter(chain => backups.filter(one => one.chain === chain).every(isOld))
}
