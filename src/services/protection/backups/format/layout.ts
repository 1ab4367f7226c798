// The names and the manifests of the objects in a backup target, and what follows from them
// (docs/internals/formats/backup-target.md). These are pure functions.

import { isTimeZone } from '../../../../common/calendar.ts'
import { mutant } from '../../../../common/mutants.ts'
import { timeStamp } from '../../../../common/names.ts'
import type { BackupSchedule } from '../../../../data/state.ts'
import type { ObjectEntry } from '../../../buckets/bucket.ts'
import type { Range } from './ranges.ts'
import type { SavedSettings } from './settings.ts'

/** The place of a backup in a target. Sequence 0 is the full backup of its chain. */
export interface Position {
  volume: string
  chain: string
  sequence: number
}

/** A backup. Those of a volume are ordered by chain and sequence, and never by their times. */
export interface BackupId extends Position {
  snapshot: string
}

/** A fact about a backup, which the name of an object states. */
export interface Note extends Position {
  text: string
}

/** The ranges that a backup writes, in ascending order. Unless `exact`, they also cover others. */
export interface Changes {
  exact: boolean
  ranges: Range[]
}

/** The part of a schedule that selects the backups to keep. */
export interface RetentionRules
  extends Pick<BackupSchedule, 'every_ms' | 'keep_ms' | 'tiers' | 'keep_min'> {
  /** The name of the schedule. It is absent for a volume's own schedule. */
  name?: string
  /**
   * The time of day at which the schedule's periods begin, as in `Timing`. Before release 1.2, a
   * manifest had no time zone, and used UTC.
   */
  at?: string
  time_zone?: string
  /** Present if the schedule captures its volumes as a group. Absent before release 2.0. */
  group?: true
}

/** The backup of an image, on which the chain of a clone builds. */
export interface ImageBackup extends BackupId {
  identity: string
  size: number
  /** The snapshot of which the clone was made. It has the same content as this backup. */
  origin: { id: number; identity: string }
}

/** The chain of a clone that claims the backup of its image. */
export interface ImageClaim extends Pick<Position, 'volume' | 'chain'> {
  /** The identity of the snapshot of which the clone was made. */
  origin: string
  /** The start of the identity of the chain's first snapshot, by which its running job is found. */
  run: string
}

/** The object that is written last, and makes a backup complete. Sizes are in bytes. */
export interface Manifest extends BackupId {
  /** It is 2 with an `image`, so that no earlier release takes the chain for a whole volume. */
  format: 1 | 2
  identity: string
  /** The identity of the previous backup in the chain, or else that of `image`. */
  from: string | null
  /** Every manifest of a chain that builds on another has this. */
  image?: ImageBackup | undefined
  size: number
  block_size: 512 | 4096
  taken_at: string
  cluster: string
  stored_bytes: number
  /** Present if the volume was encrypted. A restore then encrypts the new volume by default. */
  volume_encrypted?: true
  settings?: SavedSettings | undefined
  /** The schedules that backed the volume up to this target at the time, if there were any. */
  retention?: RetentionRules[]
  /**
   * The number of volumes that were captured at the same instant, if this backup belongs to a
   * group. Their backups have the same name.
   */
  group_size?: number
  /** Present if the file systems on the volume were frozen. Absent before release 1.2. */
  frozen?: true
  /** Whether the operator has asked for this backup. Absent before release 3.0. */
  manual?: boolean
  /** The IDs in its cluster, by which a restore recognizes a renamed volume and its latest name. */
  volume_id?: number
  snapshot_id?: number
  /**
   * The incarnation of the cluster, which each recovery of the cluster raises. Absent before
   * release 2.0.
   */
  incarnation?: number
  /** The identity of the volume's history (see `Entry.lineage`). Absent before release 1.2. */
  lineage?: string
  volume_created_at?: string
  /** The project that the volume was in. The ID counts only in the cluster that has written it. */
  project?: { name: string; id?: number | undefined }
  /** The data in its parts, uncompressed. */
  data_bytes?: number
  /** The digests of the backup's parts. Absent before release 1.2, and if there are too many parts. */
  parts?: PartDigests
  /** The SHA-256 of the text of its list of changes. Absent before release 1.2. */
  changes_sha256?: string
  /** The last backup of each other chain that its cluster had of the volume. Absent before release 1.2. */
  previous?: Omit<BackupId, 'volume'>[]
}

/** The SHA-256 of each part before its encryption, by the result of `partName`. */
export type PartDigests = Record<string, string>

/** An object with the changes in the bytes `start` to `end` of the volume. */
export interface Part {
  key: string
  bytes: number
  start: number
  end: number
  /** The stored versions of this part that have the size which its key states. */
  versions: ObjectEntry[]
  /** The digest that the manifest lists for this part, if it lists one. */
  digest?: string
}

const name = '[a-z0-9][a-z0-9._-]{0,62}'
const manifestPattern = new RegExp(`^manifests/(${name})/(${name})/(\\d{6})\\.(${name})\\.json$`)
const notePattern = new RegExp(`^notes/(${name})/(${name})/(\\d{6})\\.([^/]+)$`)
const claimPattern = new RegExp(
  `^image\\.([0-9a-f]{32})\\.([0-9a-f]{16})\\.(${name})\\.([a-z0-9-]+)$`,
)
const partPattern = /\/([0-9a-f]{12})-([0-9a-f]{12})-(\d+)\.zst(?:\.age)?$/

const pad = (sequence: number) => String(sequence).padStart(6, '0')

/** Returns only the fields of `BackupId`. */
export function idOf({ volume, chain, sequence, snapshot }: BackupId): BackupId {
  return { volume, chain, sequence, snapshot }
}

/** Returns the prefix of the manifests of a chain, or of those at one position in it. */
export function manifestPrefix(
  { volume, chain }: Pick<Position, 'volume' | 'chain'>,
  sequence?: number,
): string {
  return `manifests/${volume}/${chain}/${sequence === undefined ? '' : `${pad(sequence)}.`}`
}

/** Returns the key of a manifest, without the suffix for encryption. */
export function manifestKey({ volume, chain, sequence, snapshot }: BackupId): string {
  return `manifests/${volume}/${chain}/${pad(sequence)}.${snapshot}.json`
}

/** Returns the backups that have a manifest among `entries`, by volume, chain and sequence. */
export function backupsIn(entries: readonly ObjectEntry[]): BackupId[] {
  return [...new Set(entries.map(one => one.key.replace(/\.age$/, '')))].sort().flatMap(key => {
    const [, volume, chain, sequence, snapshot] = manifestPattern.exec(key) ?? []
    return volume
      ? [{ volume, chain: chain!, sequence: Number(sequence), snapshot: snapshot! }]
      : []
  })
}

function isValidRetention(rules: RetentionRules): boolean {
  const { every_ms, keep_ms, tiers, keep_min, at = '', time_zone = 'UTC' } = rules
  const arePairs = (tiers ?? []).every(tier => tier.length === 2)
  const numbers = [every_ms, keep_ms, keep_min ?? 1, ...(tiers ?? []).flat()]
  const hasTiming = [at, time_zone].every(one => typeof one === 'string') && isTimeZone(time_zone)
  return arePairs && hasTiming && numbers.every(Number.isSafeInteger)
}

function isValidPredecessor(one: Omit<BackupId, 'volume'>): boolean {
  return (
    manifestPattern.test(manifestKey({ ...one, volume: 'v' })) && Number.isInteger(one.sequence)
  )
}

function isValidImage({ format, image, sequence, from }: Manifest): boolean {
  if (image === undefined) return format === 1
  const { identity, size, origin } = image
  return (
    format === 2 &&
    (sequence > 0 || from === identity) &&
    manifestPattern.test(manifestKey(image)) &&
    [image.sequence, size, origin.id].every(Number.isSafeInteger) &&
    [identity, origin.identity].every(one => /^[0-9a-f]{32}$/.test(one))
  )
}

/** Returns the manifest in `text`, or null if it is invalid or belongs to another backup. */
export function parseManifest(text: string | null, id: BackupId): Manifest | null {
  try {
    const found: Manifest = JSON.parse(text ?? '')
    const isValid =
      /^[0-9a-f]{32}$/.test(found.identity) &&
      [found.size, found.stored_bytes].every(Number.isSafeInteger) &&
      [found.data_bytes, found.group_size, found.volume_id, found.snapshot_id].every(one =>
        Number.isSafeInteger(one ?? 0),
      ) &&
      [found.cluster, found.taken_at, found.lineage ?? '', found.project?.name ?? ''].every(
        one => typeof one === 'string',
      ) &&
      typeof found.sequence === 'number' &&
      [512, 4096].includes(found.block_size) &&
      Number.isFinite(Date.parse(found.taken_at)) &&
      (found.retention ?? []).every(isValidRetention) &&
      (found.previous ?? []).every(isValidPredecessor) &&
      Object.values(found.parts ?? {}).every(one => typeof one === 'string' && one.length === 64) &&
      (found.from === null || /^[0-9a-f]{32}$/.test(found.from))
    return isValid && isValidImage(found) && manifestKey(found) === manifestKey(id) ? found : null
  } catch {
    return null
  }
}

/** Returns the prefix of all data of a chain. */
export function chainPrefix({ volume, chain }: Pick<BackupId, 'volume' | 'chain'>): string {
  return `data/${volume}/${chain}/`
}

/** Returns the prefix of the parts of the snapshot `identity`; without one, of any at that position. */
export function partPrefix(id: Position, identity?: string): string {
  return `${chainPrefix(id)}${pad(id.sequence)}.${identity ? `${identity}/` : ''}`
}

/** Returns the name of a part within its backup. It states the object's size. */
export function partName({ start, end, bytes }: Pick<Part, 'start' | 'end' | 'bytes'>): string {
  const hex = (offset: number) => offset.toString(16).padStart(12, '0')
  return `${hex(start)}-${hex(end)}-${bytes}`
}

/** Returns the key of a part, without the suffix for encryption. */
export function partKey(prefix: string, part: Pick<Part, 'start' | 'end' | 'bytes'>): string {
  return `${prefix}${partName(part)}.zst`
}

/** Returns the parts among `entries` that have a version of the size which their key states, in order. */
export function partsIn(entries: readonly ObjectEntry[]): Part[] {
  const parts = [...Map.groupBy(entries, one => one.key)].flatMap(([key, all]) => {
    const [, start, end, bytes] = partPattern.exec(key) ?? []
    const versions = all.filter(one => one.bytes === Number(bytes))
    const range = { start: Number(`0x${start}`), end: Number(`0x${end}`) }
    return versions.length > 0 ? [{ key, bytes: Number(bytes), ...range, versions }] : []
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

/** Returns the name of a backup that is taken at `timeMs`. `digits` are 4 random hex digits. */
export function backupName(timeMs: number, digits: string): string {
  return `backup-${timeStamp(timeMs)}-${digits}`
}

/** Returns whether a name is one of `backupName`. That of a schedule's snapshot ends with the time. */
export function isBackupName(text: string): boolean {
  return /^backup-\d{8}-\d{6}-[0-9a-f]{4}$/.test(text)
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

/** Returns the first 8 digits of the ID of the cluster that has written a chain. */
export function writerOf(chain: string): string {
  return chain.split('-')[2] ?? ''
}

/** Returns whether more than one cluster has written these backups. */
export function hasSeveralWriters(backups: readonly BackupId[]): boolean {
  return new Set(backups.map(one => writerOf(one.chain))).size > 1
}

/**
 * Returns the name of a new chain, which sorts after those of `all` even if the clock was set back.
 * `run` is its first backup. The name stays the same for every attempt to write that, but depends on its
 * `image`, so that no attempt resumes the parts of one with another base.
 */
export function nextChain(
  all: readonly BackupId[],
  clusterId: string,
  run: { name: string; identity: string },
  image?: ImageBackup,
): string {
  const earlier = all.map(one => timeIn(one.chain)).filter(Number.isFinite)
  if (mutant('ChainNamedByClock')) earlier.length = 0
  const timeMs = earlier.reduce((max, ms) => Math.max(max, ms + 1_000), timeIn(run.name))
  const name = `${timeStamp(timeMs)}${clusterTag(clusterId)}${run.identity.slice(0, 4)}`
  return image ? `${name}-${image.identity.slice(0, 8)}` : name
}

/** Returns whether a backup is the one at `start`, or builds on it. */
export function isFrom(backup: Position, start: Position): boolean {
  return backup.chain === start.chain && backup.sequence >= start.sequence
}

/** Returns `TARGET/VOLUME@SNAPSHOT`. */
export function fullName(target: string, id: Pick<BackupId, 'volume' | 'snapshot'>): string {
  return `${target}/${id.volume}@${id.snapshot}`
}

/** Returns the key of a note. */
export function noteKey({ volume, chain, sequence }: Position, text: string): string {
  return `notes/${volume}/${chain}/${pad(sequence)}.${text}`
}

/** Returns whether a note says that its backup cannot be restored as it was taken. */
export function isDamageNote(text: string): boolean {
  return text === 'damaged' || text === 'differs'
}

/** Returns the text of the note with which a chain claims the backup of its image. */
export function claimNote({ origin, run, volume, chain }: ImageClaim): string {
  return `image.${origin}.${run.slice(0, 16)}.${volume}.${chain}`
}

/** Returns the claims among the texts of a backup's notes. */
export function claimsIn(texts: readonly string[]): ImageClaim[] {
  return texts.flatMap(text => {
    const [, origin, run, volume, chain] = claimPattern.exec(text) ?? []
    return origin ? { origin, run: run!, volume: volume!, chain: chain! } : []
  })
}

/** Returns whether a key is that of the note `deleted`, or of its signature. */
export function isDeletionNote(key: string): boolean {
  return /^notes\/.*\/\d{6}\.deleted(\.[0-9a-f]{32})?$/.test(key)
}

/** Returns the notes among `entries`, in the order of their keys. */
export function notesIn(entries: readonly ObjectEntry[]): Note[] {
  return entries
    .map(one => one.key)
    .sort()
    .flatMap(key => {
      const [, volume, chain, sequence, text] = notePattern.exec(key) ?? []
      return volume ? [{ volume, chain: chain!, sequence: Number(sequence), text: text! }] : []
    })
}

/** Returns the list of changes in `text`, or null if it is invalid. */
export function parseChanges(text: string | null): Changes | null {
  try {
    const found: Changes = JSON.parse(text ?? '')
    const isRange = (one: Range) => one.length === 2 && one.every(Number.isSafeInteger)
    return found.ranges.every(isRange) ? found : null
  } catch {
    return null
  }
}
