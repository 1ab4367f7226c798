// Encodes and decodes the bodies of gossip records (docs/internals/formats/gossip.md, section 2).
// Decoding ignores bytes after the last known field, so that a later version can append fields.
// `record-codec.ts` adds the envelope and the signature.

import type { CacheFailure } from '../../common/cache-failure.ts'
import { type DiskHealth, verdicts } from '../../common/disk-health.ts'
import type { Fill } from '../../common/fill.ts'
import type { LoopFailure } from '../../common/loop.ts'
import type { MachineFinding } from '../../common/machine-finding.ts'
import { type FaultyPath, pathFaultKinds } from '../../common/path-faults.ts'
import type { DiskReport, Fullness, ScrubReport } from '../../common/peer-report.ts'
import {
  codeBytesMax,
  disksPerDigestMax,
  envelopeBytes,
  messageBytesMax,
  recordBytesMax,
  scrubsPerDigestMax,
  stateBytesMax,
  subjectBytesMax,
  versionBytesMax,
} from '../limits.ts'
import type { ByteReader, ByteWriter } from './bytes.ts'
import { RecordError } from './errors.ts'
import type { Body, DigestBody, EventBody, Kind } from './types.ts'

const kinds = ['map', 'digest', 'event'] as const satisfies readonly Kind[]
const states = ['up', 'leaving'] as const
const fullnesses = ['no', 'data', 'tables'] as const satisfies readonly Fullness[]
/**
 * The first of the flags that are stored in the same byte as a disk's fullness. This one says that
 * the cluster state has outgrown its copy on the disk.
 */
const backupOutgrownBit = 0x80
/** The flag of a disk on which a replica has lost an index page. */
const indexDamagedBit = 0x40
/** The flag of a disk on which thick volumes have reserved more than is free. */
const overcommittedBit = 0x20
/** The flag of a disk whose drive was removed. */
const driveRemovedBit = 0x10
/** The flag of a disk whose store has not verified its replicas since its start. */
const unverifiedBit = 0x08
const fullnessBits = 0x07
/** Encoded size of a scrub: disk, order, done and total as u64, and the seconds left as u32. */
const scrubBytes = 36
/** The value that encodes an unknown number of seconds left. */
const noEta = 2 ** 32 - 1
/** The figures of a disk's health, each a u32, in the order of their encoding. */
const healthFigures = [
  'wear_percent',
  'spare_percent',
  'temperature_celsius',
  'media_errors',
  'power_on_hours',
  'new_media_errors',
] as const
/** Encoded size of a disk's health: its ID, the verdict and the figures. */
const healthBytes = 8 + 1 + 4 * healthFigures.length
const noFigure = 2 ** 32 - 1
const taskBytesMax = 64
const failureTextBytesMax = 255
const failureBytesMax = 2 + taskBytesMax + failureTextBytesMax
const addressBytesMax = 64
const interfaceBytesMax = 16
/** Encoded size of a faulty path: the peer, the kind, the loss and three texts. */
const pathFaultBytesMax = 8 + 1 + 4 + 3 + 2 * addressBytesMax + interfaceBytesMax
const pathFaultsMax = 64
/** Encoded size of a finding: its severity, its code and two texts. */
const findingBytesMax = 2 + codeBytesMax + 2 * (2 + messageBytesMax)
const findingsMax = 16
/** Encoded size of the fill of a file system: its volume and two percentages. */
const fillBytes = 8 + 2
const severities = ['info', 'warn', 'error'] as const

/** Returns the wire number of a record kind. */
export function kindNumber(kind: Kind): number {
  return kinds.indexOf(kind) + 1
}

/**
 * Returns the record kind for a wire number.
 * @throws RecordError `unknown_kind`.
 */
export function kindOf(number: number): Kind {
  const kind = kinds[number - 1]
  if (kind) return kind
  throw new RecordError('unknown_kind', `unknown record kind ${number}`)
}

/** Appends a body. Strings and lists that exceed their limits are truncated. */
export function writeBody(out: ByteWriter, body: Body): void {
  if (body.kind === 'map') out.u64(body.map_epoch)
  else if (body.kind === 'digest') writeDigest(out, body)
  else writeEvent(out, body)
}

/**
 * Reads a body of the given kind.
 * @throws RecordError `truncated` or `bad_value`.
 */
export function readBody(kind: Kind, from: ByteReader): Body {
  if (kind === 'map') return { kind, map_epoch: from.u64() }
  return kind === 'digest' ? readDigest(from) : readEvent(from)
}

function writeDigest(out: ByteWriter, body: DigestBody): void {
  out
    .u8(states.indexOf(body.state) + 1)
    .u64(body.sent_at_ms)
    .u64(body.map_epoch)
  out.u32(body.load_percent)
  out.text(body.control_version, versionBytesMax).text(body.data_version, versionBytesMax)
  const disks = body.disks.slice(0, disksPerDigestMax)
  out.u16(disks.length)
  for (const disk of disks)
    out.u64(disk.id).u64(disk.size_bytes).u64(disk.used_bytes).text(disk.state, stateBytesMax)
  for (const disk of disks) out.u32(disk.write_us)
  for (const disk of disks) {
    const flags =
      (disk.backup_outgrown ? backupOutgrownBit : 0) |
      (disk.index_damaged ? indexDamagedBit : 0) |
      (disk.drive_removed ? driveRemovedBit : 0) |
      (disk.unverified ? unverifiedBit : 0) |
      (disk.overcommitted ? overcommittedBit : 0)
    out.u8(fullnesses.indexOf(disk.full) | flags)
  }
  for (const disk of disks) out.u64(disk.free_bytes)
  for (const disk of disks) out.u8(disk.queue ?? 0)
  writeScrubs(out, body.scrubs)
  const { health = [], failures = [], path_faults = [], cache_failure, findings = [] } = body
  const { fills = [] } = body
  // A section is written if it, or one that follows it, has any content.
  const needsFindings = findings.length > 0 || fills.length > 0
  const needsCache = cache_failure !== undefined || needsFindings
  const needsPaths = path_faults.length > 0 || needsCache
  const needsFailures = failures.length > 0 || needsPaths
  if (health.length > 0 || needsFailures) writeHealth(out, health)
  if (needsFailures) writeFailures(out, failures)
  if (needsPaths) writePathFaults(out, path_faults)
  if (needsCache) writeCacheFailure(out, cache_failure ?? { path: '', reason: '' })
  const hasFindings = needsFindings && writeFindings(out, findings)
  if (hasFindings && fills.length > 0) writeFills(out, fills)
}

/** Writes as many fills as fit in the record, the fullest first. */
function writeFills(out: ByteWriter, all: readonly [number, Fill][]): void {
  const room = Math.floor((recordBytesMax - envelopeBytes - out.length - 2) / fillBytes)
  if (room <= 0) return
  const fills = all.toSorted(([, a], [, b]) => b.space_percent - a.space_percent).slice(0, room)
  out.u16(fills.length)
  for (const [volume, fill] of fills) out.u64(volume).u8(fill.space_percent).u8(fill.inode_percent)
}

function readFills(from: ByteReader): [number, Fill][] {
  return Array.from({ length: from.u16() }, () => [
    from.u64(),
    { space_percent: from.u8(), inode_percent: from.u8() },
  ])
}

/** Writes as many findings as fit, the errors first. Returns false if it has written nothing. */
function writeFindings(out: ByteWriter, all: readonly MachineFinding[]): boolean {
  const hasRoom = (bytes: number) => recordBytesMax - envelopeBytes - out.length >= bytes
  // With less room, the sections that precede this one may have been left out.
  if (!hasRoom(1 + findingBytesMax)) return false
  const rank = (finding: MachineFinding) => severities.indexOf(finding.health)
  const fitting: MachineFinding[] = []
  let bytes = 1
  for (const finding of all.toSorted((a, b) => rank(b) - rank(a)).slice(0, findingsMax)) {
    if (!hasRoom(bytes + findingBytesMax)) break
    const textBytes = Buffer.byteLength(finding.code + finding.message + finding.next)
    bytes += Math.min(6 + textBytes, findingBytesMax)
    fitting.push(finding)
  }
  out.u8(fitting.length)
  for (const finding of fitting) {
    out.u8(rank(finding) + 1).text(finding.code, codeBytesMax)
    out.text(finding.message, messageBytesMax).text(finding.next, messageBytesMax)
  }
  return true
}

function readFindings(from: ByteReader): MachineFinding[] {
  return Array.from({ length: from.u8() }, () => {
    const health = severities[from.u8() - 1] === 'error' ? 'error' : 'warn'
    const code = from.text(codeBytesMax)
    return { health, code, message: from.text(messageBytesMax), next: from.text(messageBytesMax) }
  })
}

function writeCacheFailure(out: ByteWriter, { path, reason }: CacheFailure): void {
  // With less room, the lists that precede it may have been left out.
  if (recordBytesMax - envelopeBytes - out.length < 2 * failureBytesMax) return
  out.text(path, failureTextBytesMax).text(reason, failureTextBytesMax)
}

function readCacheFailure(from: ByteReader): CacheFailure {
  return { path: from.text(failureTextBytesMax), reason: from.text(failureTextBytesMax) }
}

/** Writes as many faulty paths as fit in the record. */
function writePathFaults(out: ByteWriter, all: readonly FaultyPath[]): void {
  const left = recordBytesMax - envelopeBytes - out.length - 1
  // With less room, the list of failures that precedes this one may have been left out.
  if (left < failureBytesMax) return
  const paths = all.slice(0, Math.min(pathFaultsMax, Math.floor(left / pathFaultBytesMax)))
  out.u8(paths.length)
  for (const path of paths) {
    out.u64(path.to).u8(pathFaultKinds.indexOf(path.fault)).u32(path.loss_ppm)
    out.text(path.remote, addressBytesMax).text(path.local, addressBytesMax)
    out.text(path.interface, interfaceBytesMax)
  }
}

function readPathFaults(from: ByteReader): FaultyPath[] {
  return Array.from({ length: from.u8() }).flatMap(() => {
    const to = from.u64()
    // A later version may define more kinds of fault.
    const fault = pathFaultKinds[from.u8()]
    const loss_ppm = from.u32()
    const remote = from.text(addressBytesMax)
    const local = from.text(addressBytesMax)
    const name = from.text(interfaceBytesMax)
    return fault ? [{ to, fault, remote, local, interface: name, loss_ppm }] : []
  })
}

/** Writes as many failures as fit in the record. */
function writeFailures(out: ByteWriter, all: readonly LoopFailure[]): void {
  const room = Math.floor((recordBytesMax - envelopeBytes - out.length - 1) / failureBytesMax)
  if (room <= 0) return
  const failures = all.slice(0, room)
  out.u8(failures.length)
  for (const { task, message } of failures)
    out.text(task, taskBytesMax).text(message, failureTextBytesMax)
}

function readFailures(from: ByteReader): LoopFailure[] {
  return Array.from({ length: from.u8() }, () => {
    const task = from.text(taskBytesMax)
    return { task, message: from.text(failureTextBytesMax) }
  })
}

/** Writes as many scrubs as fit in the record. */
function writeScrubs(out: ByteWriter, all: readonly ScrubReport[]): void {
  const room = Math.floor((recordBytesMax - envelopeBytes - out.length - 1) / scrubBytes)
  const scrubs = all.slice(0, Math.min(room, scrubsPerDigestMax))
  out.u8(scrubs.length)
  for (const { disk, order, done, total, eta_s } of scrubs) {
    out.u64(disk).u64(order).u64(done).u64(total)
    out.u32(Math.min(eta_s ?? noEta, noEta))
  }
}

/** Writes the health of as many disks as fit, the worst first. */
function writeHealth(out: ByteWriter, all: readonly [number, DiskHealth][]): void {
  const room = Math.floor((recordBytesMax - envelopeBytes - out.length - 2) / healthBytes)
  if (room <= 0) return
  const rank = ([, health]: [number, DiskHealth]) => verdicts.indexOf(health.verdict)
  const disks = all.toSorted((a, b) => rank(b) - rank(a)).slice(0, room)
  out.u16(disks.length)
  for (const [disk, health] of disks) {
    out.u64(disk).u8(verdicts.indexOf(health.verdict))
    for (const name of healthFigures)
      out.u32(health[name] === null ? noFigure : Math.min(health[name], noFigure - 1))
  }
}

function readHealth(from: ByteReader): [number, DiskHealth][] {
  return Array.from({ length: from.u16() }, () => {
    const disk = from.u64()
    const health = { verdict: verdicts[from.u8()] ?? 'unknown' } as DiskHealth
    for (const name of healthFigures) {
      const figure = from.u32()
      health[name] = figure === noFigure ? null : figure
    }
    return [disk, health]
  })
}

function readDigest(from: ByteReader): DigestBody {
  const state = enumValue(states, from.u8())
  const sent_at_ms = from.u64()
  const map_epoch = from.u64()
  const load_percent = from.u32()
  const control_version = from.text(versionBytesMax)
  const data_version = from.text(versionBytesMax)
  const count = from.u16()
  if (count > disksPerDigestMax) throw new RecordError('bad_value', `too many disks: ${count}`)
  const disks: DiskReport[] = []
  while (disks.length < count) disks.push(readDisk(from))
  for (const disk of disks) disk.write_us = from.u32()
  for (const disk of disks) {
    const byte = from.u8()
    // A later version may define more kinds of fullness.
    disk.full = fullnesses[byte & fullnessBits] ?? 'no'
    if (byte & backupOutgrownBit) disk.backup_outgrown = true
    if (byte & overcommittedBit) disk.overcommitted = true
    if (byte & driveRemovedBit) disk.drive_removed = true
    if (byte & unverifiedBit) disk.unverified = true
    if (byte & indexDamagedBit) disk.index_damaged = true
  }
  for (const disk of disks) disk.free_bytes = from.u64()
  for (const disk of disks) {
    const queue = from.u8()
    if (queue > 0) disk.queue = queue
  }
  const scrubs = readScrubs(from)
  const health = from.left > 0 ? readHealth(from) : []
  const failures = from.left > 0 ? readFailures(from) : []
  const path_faults = from.left > 0 ? readPathFaults(from) : []
  const cache_failure = from.left > 0 ? readCacheFailure(from) : undefined
  const findings = from.left > 0 ? readFindings(from) : []
  const fills = from.left > 0 ? readFills(from) : []
  const times = { sent_at_ms, map_epoch, load_percent }
  return {
    kind: 'digest',
    state,
    ...times,
    control_version,
    data_version,
    disks,
    scrubs,
    ...(health.length > 0 && { health }),
    ...(failures.length > 0 && { failures }),
    ...(path_faults.length > 0 && { path_faults }),
    ...(cache_failure?.path ? { cache_failure } : {}),
    ...(findings.length > 0 && { findings }),
    ...(fills.length > 0 && { fills }),
  }
}

function readScrubs(from: ByteReader): ScrubReport[] {
  const count = from.u8()
  if (count > scrubsPerDigestMax) throw new RecordError('bad_value', `too many scrubs: ${count}`)
  return Array.from({ length: count }, () => {
    const disk = from.u64()
    const order = from.u64()
    const done = from.u64()
    const total = from.u64()
    const eta = from.u32()
    return { disk, order, done, total, eta_s: eta === noEta ? null : eta }
  })
}

function readDisk(from: ByteReader): DiskReport {
  const id = from.u64()
  const size_bytes = from.u64()
  const used_bytes = from.u64()
  const state = from.text(stateBytesMax)
  return { id, size_bytes, used_bytes, free_bytes: 0, state, write_us: 0, full: 'no' }
}

function writeEvent(out: ByteWriter, body: EventBody): void {
  out.u64(body.time_ms).u8(severities.indexOf(body.severity) + 1)
  out.text(body.code, codeBytesMax).text(body.subject, subjectBytesMax)
  out.text(body.message, messageBytesMax)
}

function readEvent(from: ByteReader): EventBody {
  const time_ms = from.u64()
  const severity = enumValue(severities, from.u8())
  const code = from.text(codeBytesMax)
  const subject = from.text(subjectBytesMax)
  return { kind: 'event', time_ms, severity, code, subject, message: from.text(messageBytesMax) }
}

function enumValue<T>(values: readonly T[], number: number): T {
  const value = values[number - 1]
  if (value !== undefined) return value
  throw new RecordError('bad_value', `invalid enum value ${number}`)
}
