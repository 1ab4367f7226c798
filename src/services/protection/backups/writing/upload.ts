// Uploads the data of one backup, for `BackupWriter`. It cuts the changes of a snapshot into parts, builds
// several on threads of their own, and sends several at once. It resumes after those that have a receipt.
import type { Clock } from '../../../../common/clock.ts'
import {
  type BackupObject,
  type ChangedRange,
  type PackedPart,
  type TransferExport,
  unwrap,
} from '../../../../native.ts'
import type { Attempt } from '../../../tasks/job.ts'
import { inBackground, originOf, type Span, whileOpen } from '../../jobs/job.ts'
import type { Archive } from '../format/archive.ts'
import {
  type BackupId,
  type Changes,
  type Manifest,
  partKey,
  partName,
  partPrefix,
} from '../format/layout.ts'
import { pipelined } from '../format/pipeline.ts'
import { mergeRanges, type Range } from '../format/ranges.ts'
import { Receipts } from './receipts.ts'
import { cutIntoWindows, dataBytesOfPart, type Window } from './windows.ts'

/** For how long the parts of an upload without a limit are collected for one receipt. */
const receiptDelayMs = 1_000
/**
 * The number of parts that a backup builds at once, and also the number that it sends at once. Each
 * takes a thread.
 */
const parallelParts = 3
/** The most ranges in the list of a backup's changes, which bounds that list to about 1 MiB. */
const changedRangesMax = 50_000

/** What a manifest records of an upload. */
export type Stored = Required<
  Pick<Manifest, 'stored_bytes' | 'data_bytes' | 'parts' | 'changes_sha256'>
>

/** A backup to upload. `limit` is in bytes per second. */
export interface Upload {
  archive: Archive
  id: BackupId
  span: Span
  source: TransferExport
  limit: number | null
  clock: Clock
}

/** A part in memory. */
interface Built extends PackedPart {
  object: BackupObject
}

/** Stores the parts of a backup and the list of its changes. */
export async function upload(plan: Upload, attempt: Attempt): Promise<Stored> {
  const { archive, id, span, source, limit, clock } = plan
  const { signal } = attempt
  const { identity, size_bytes: size } = span.to
  const recorded = await archive.notes.receipts(id, identity)
  const earlier = await archive.stored(id, identity, recorded, size)
  const start = earlier.gaps[0]?.[0] ?? size
  const kept = earlier.parts.filter(part => part.start < start)
  const parts = Object.fromEntries(kept.map(part => [partName(part), part.digest!]))
  let stored = kept.reduce((sum, part) => sum + part.bytes, 0)
  const base = span.from?.name ?? null
  const measure = (offset: number) =>
    inBackground(signal, null, async one => unwrap(await one.measure(source, base, offset)).data)
  const total = await measure(0)
  let done = start === 0 ? 0 : total - (await measure(start))
  attempt.progress = () => [done, total]

  const pages = pagesOfChanges(source, base, start, signal)
  const windows = cutIntoWindows(pages, { start, end: size }, dataBytesOfPart(total, limit))
  // Each thread would use up the whole limit.
  const builders = limit === null ? parallelParts : 1
  const built = pipelined(
    windows,
    builders,
    window => build(plan, window, signal),
    unsent => unsent.object.close(),
  )
  const delayMs = limit === null ? receiptDelayMs : 0
  const receipts = new Receipts(clock, delayMs, some =>
    archive.notes.addReceipt(id, identity, some),
  )
  const sent = pipelined(built, parallelParts, ([window, part]) => {
    const sendPart = () => send(plan, window, part, attempt)
    // The manifest follows the last part at once.
    if (window.end === size) return sendPart()
    return receipts.record(partName({ ...window, bytes: part.bytes }), part.digest, sendPart)
  })
  for await (const [[window, { bytes, digest }]] of sent) {
    parts[partName({ ...window, bytes })] = digest
    stored += bytes
    done += window.data
  }
  const changes = await listChanges(source, base, signal)
  const changes_sha256 = await archive.putChanges(id, identity, changes)
  return { stored_bytes: stored, data_bytes: total, parts, changes_sha256 }
}

/** Yields the changes of an export since the snapshot `base`, from the byte `first` on, in pages. */
async function* pagesOfChanges(
  source: TransferExport,
  base: string | null,
  first: number,
  signal: AbortSignal,
): AsyncGenerator<ChangedRange[]> {
  for (let offset = first; ;) {
    const page = await inBackground(signal, null, async transfer =>
      unwrap(await transfer.changes(source, base, offset, changedRangesMax)),
    )
    yield page
    if (page.length < changedRangesMax) return
    offset = page.at(-1)!.offset + page.at(-1)!.length
  }
}

async function build(
  { archive, span, source, limit }: Upload,
  window: Window,
  signal: AbortSignal,
): Promise<Built> {
  const object = archive.objects.create(limit)
  const selection = {
    ...(span.from && { from: span.from.name }),
    origin: originOf(span),
    start: window.start,
    end: window.end,
    changes: window.changes,
  }
  const closeIfAborted = { close: () => signal.aborted && object.close() }
  const packed = await whileOpen(closeIfAborted, signal, () => object.pack(source, selection))
  return { ...unwrap(packed), object }
}

async function send(
  { archive, id, span }: Upload,
  window: Window,
  built: Built,
  attempt: Attempt,
): Promise<void> {
  const { object, bytes, crc32, digest } = built
  const { identity } = span.to
  const part = { ...window, bytes }
  // Without a key, the object is the part itself, whose digest is known.
  const content = archive.objects.signer.hasKey ? { bytes, crc32 } : { bytes, sha256: digest }
  try {
    await attempt.pace(bytes)
    await archive.objects.put(partKey(partPrefix(id, identity), part), object, content)
  } finally {
    object.close()
  }
}

/** Lists the ranges of an export that have changed since the snapshot `base`, or else hold data. */
export async function listChanges(
  source: TransferExport,
  base: string | null,
  signal: AbortSignal,
): Promise<Changes> {
  const changes: Changes = { exact: true, ranges: [] }
  for await (const page of pagesOfChanges(source, base, 0, signal)) {
    const all = [...changes.ranges, ...page.map((one): Range => [one.offset, one.length])]
    changes.exact &&= all.length <= changedRangesMax
    changes.ranges = mergeRanges(all, changedRangesMax)
  }
  return changes
}
