// Runs `shoal snapshot send` and `receive`. The daemon provides a temporary export, and the addon
// moves the data between it and a file descriptor; on another machine, through a data channel. The
// daemon cleans up when this process disconnects, so that no signal needs a handler.

import type { ApiClient } from '../api/client.ts'
import type { Contract } from '../api/contract.ts'
import { channelAddress, selectionOf, withServerResult } from '../common/channel-client.ts'
import { sleep } from '../common/clock.ts'
import { ShoalError } from '../common/errors.ts'
import { parseSnapshotName } from '../common/names.ts'
import { Progress } from '../common/text/progress.ts'
import { formatSize } from '../common/units.ts'
import {
  type ByteRange,
  type ChannelOffer,
  native,
  type StreamHeader,
  type StreamTotals,
  type Transfer,
  TransferError,
  type TransferExport,
  unwrap,
} from '../native.ts'

export type { ByteRange, StreamHeader }

const redrawMs = 250
const stdin = 0
const stdout = 1

/** The formats of a stream: Shoal's own, Ceph's `rbd diff v1`, and a raw disk image. */
export const streamFormats = ['shoal', 'rbd', 'raw'] as const
type StreamFormat = (typeof streamFormats)[number]

/** The result of a send or receive. Sizes are bytes. */
export interface TransferResult {
  volume: string
  /** The base snapshot; null for a full stream. */
  from: string | null
  to: string
  data_bytes: number
  zero_bytes: number
}

/**
 * Returns the name of a base snapshot of `volume`, given as `NAME`, `@NAME` or `VOLUME@NAME`.
 * @throws ShoalError `usage` if it names another volume.
 */
export function parseBase(volume: string, text: string): string {
  if (text.lastIndexOf('@') <= 0) return text.replace('@', '')
  const base = parseSnapshotName(text)
  if (base.volume === volume) return base.snapshot
  throw new ShoalError('usage', `${text} is not a snapshot of ${volume}`, {
    next: 'name two snapshots of the same volume',
  })
}

/** Writes a stream to standard output. */
export async function sendStream(
  api: ApiClient,
  body: Contract['transfer.send']['body'],
  format: StreamFormat,
  showsProgress: boolean,
): Promise<TransferResult & { format: StreamFormat }> {
  const { volume, from, to } = body
  const transfer = new (native().Transfer)()
  const isRaw = format === 'raw'
  // A channel carries only the data of a raw image, and with checksums.
  const framing = format === 'raw' ? 'shoal' : format
  const session = await api.call('transfer.send', {
    body: { ...body, ...(usesChannel(api) && { channel: framing }) },
  })
  const source = { socket: session.socket, name: session.export }
  const label = showsProgress ? `send of ${volume}@${to}` : null
  const totals = await runSession(api, session, transfer, label, async () => {
    if (!session.channel && isRaw) return unwrap(await transfer.writeImage(source, stdout))
    if (!session.channel)
      return unwrap(await transfer.send(source, selectionOf(body, session, framing), stdout))
    return throughChannel(api, transfer, session.channel, async () => {
      unwrap(await transfer.readHeader(null))
      return unwrap(await (isRaw ? transfer.writeImage(null, stdout) : transfer.forward(stdout)))
    })
  }).catch(explainFullOutput)
  return { volume, from, to, format, data_bytes: totals.data, zero_bytes: totals.zeros }
}

/** Rethrows the error of a send. A send writes nothing to the cluster, so only its output can be full. */
function explainFullOutput(thrown: unknown): never {
  if (!(thrown instanceof TransferError) || thrown.code !== 'no_space') throw thrown
  throw new TransferError('no_space', thrown.message, {
    why: 'the file system of the output is full, or its device is too small',
    next: 'send the snapshot to a place with more room',
  })
}

/** Applies the stream on standard input. `targetOf` chooses the target for the stream's header. */
export async function receiveStream(
  api: ApiClient,
  targetOf: (header: StreamHeader) => Contract['transfer.receive']['body'],
  showsProgress: boolean,
): Promise<TransferResult & { format: StreamFormat; size: number }> {
  const transfer = new (native().Transfer)()
  const body = targetOf(unwrap(await transfer.readHeader(stdin)))
  return receiveInto(api, transfer, body, showsProgress)
}

/**
 * Creates a volume from the raw image on standard input, which must have `target.size` bytes.
 * `checkStart` receives the format of the input if it does not look like a raw image, and may throw.
 * @returns The sparse digest of the bytes that were read, as the route `snapshot.digest` computes it.
 */
export async function receiveImage(
  api: ApiClient,
  target: Contract['transfer.receive']['body'],
  checkStart: (container: string | undefined) => void,
  showsProgress: boolean,
): Promise<string> {
  const transfer = new (native().Transfer)()
  checkStart(unwrap(await transfer.openImage(stdin)).container)
  unwrap(await transfer.streamImage(target.size))
  await receiveInto(api, transfer, target, showsProgress)
  return transfer.imageDigest()!.sha256
}

/** Copies ranges of the raw image on `fd` to an export. A `label` shows the progress. */
export async function copyImageRanges(
  fd: number,
  ranges: ByteRange[],
  target: TransferExport,
  label: string | null,
): Promise<void> {
  const transfer = new (native().Transfer)()
  const copying = transfer.copyRanges(target, fd, ranges)
  unwrap(await withProgress(copying, transfer, label).finally(() => transfer.close()))
}

/** Whether a transfer has failed because of its input, and not because the API refused it. */
export function isInvalidStream(thrown: unknown): thrown is TransferError {
  return thrown instanceof TransferError && thrown.code === 'bad_request'
}

/** Applies the stream whose header `transfer` has read. */
async function receiveInto(
  api: ApiClient,
  transfer: Transfer,
  body: Contract['transfer.receive']['body'],
  showsProgress: boolean,
): Promise<TransferResult & { format: StreamFormat; size: number }> {
  const { volume, to, size } = body
  const format = body.identities ? 'shoal' : 'rbd'
  const session = await api.call('transfer.receive', {
    body: { ...body, ...(usesChannel(api) && { channel: true }) },
  })
  const { from } = session
  const label = showsProgress ? `receive of ${volume}@${to}` : null
  const totals = await runSession(api, session, transfer, label, async () =>
    session.channel
      ? throughChannel(api, transfer, session.channel, async () =>
          unwrap(await transfer.forward(null)),
        )
      : unwrap(await transfer.receive({ socket: session.socket, name: session.export })),
  )
  return { volume, from, to, format, size, data_bytes: totals.data, zero_bytes: totals.zeros }
}

/** Creates a volume and its snapshot from what `write` stores in the volume's export on this machine. */
export async function writeToExport(
  api: ApiClient,
  body: Contract['transfer.receive']['body'],
  write: (target: TransferExport) => Promise<void>,
): Promise<void> {
  await writeInSession(api, await api.call('transfer.receive', { body }), body.size, write)
}

/**
 * Lets `write` fill the volume of an unfinished import, which the daemon then completes. After a failure,
 * what it has written stays.
 */
export async function continueImport(
  api: ApiClient,
  body: Contract['transfer.import']['body'],
  write: (target: TransferExport) => Promise<void>,
): Promise<void> {
  const session = await api.call('transfer.import', { body })
  await writeInSession(api, session, session.size, write)
}

async function writeInSession(
  api: ApiClient,
  session: { id: string; socket: string; export: string },
  size: number,
  write: (target: TransferExport) => Promise<void>,
): Promise<void> {
  const transfer = new (native().Transfer)()
  const target = { socket: session.socket, name: session.export }
  await runSession(api, session, transfer, null, async () => {
    // Unlike other programs, the addon waits until the data process has published the export.
    const totals = unwrap(await transfer.measure(target, null, size - (size % 4096)))
    await write(target)
    return totals
  })
}

/**
 * Returns whether a stream must travel over a network connection, because the daemon is remote.
 * @throws ShoalError `usage` for a client whose calls are forwarded.
 */
function usesChannel(api: ApiClient): boolean {
  if (api.isLocal || api.url !== null) return !api.isLocal
  throw new ShoalError('usage', 'a stream cannot be forwarded to another peer', {
    next: 'omit --peer, and name that peer with --server https://HOST:PORT',
  })
}

function throughChannel(
  api: ApiClient,
  transfer: Transfer,
  offer: ChannelOffer,
  work: () => Promise<StreamTotals>,
): Promise<StreamTotals> {
  const run = async () => {
    unwrap(await transfer.connect(channelAddress(api.url!), offer))
    return work()
  }
  const wait = (broken: boolean) =>
    api.call('channel.wait', { body: { secret: offer.ticket, broken } })
  return withServerResult(() => run().finally(() => transfer.close()), wait)
}

/** Describes a result, for example `db0@b since a: 4 MiB of data, 8 KiB zeroed`. */
export function formatTransfer({ volume, from, to, data_bytes, zero_bytes }: TransferResult) {
  const zeros = zero_bytes > 0 ? `, ${formatSize(zero_bytes)} zeroed` : ''
  const since = from === null ? '' : ` since ${from}`
  return `${volume}@${to}${since}: ${formatSize(data_bytes)} of data${zeros}`
}

async function runSession(
  api: ApiClient,
  { id }: { id: string },
  transfer: Transfer,
  label: string | null,
  work: () => Promise<StreamTotals>,
): Promise<StreamTotals> {
  const params = { id }
  let lost: unknown
  const held = api.call('transfer.hold', { params }).catch(thrown => {
    lost = thrown
    transfer.close()
  })
  let totals: StreamTotals
  try {
    totals = await withProgress(work(), transfer, label).finally(() => transfer.close())
  } catch (thrown) {
    const cause = lost ?? thrown
    await api.call('transfer.end', { params, body: { complete: false } }).catch(() => undefined)
    throw cause
  }
  await api.call('transfer.end', { params, body: { complete: true } })
  await held
  return totals
}

/** Shows the progress of `transfer` until `work` ends, unless `label` is null. */
export async function withProgress<T>(
  work: Promise<T>,
  transfer: Pick<Transfer, 'progress'>,
  label: string | null,
): Promise<T> {
  if (label === null) return work
  const progress = new Progress(label, 'bytes')
  const ended = work.then(() => true)
  for (let isDone = false; !isDone;) {
    const timer = new AbortController()
    const redraw = sleep(redrawMs, timer.signal).then(() => false)
    isDone = await Promise.race([ended, redraw]).finally(() => timer.abort())
    const [done, total] = transfer.progress()
    if (total > 0) progress.update(isDone ? total : Math.min(done, total - 1), total)
    else if (done > 0) progress.update(done, isDone ? done : null)
  }
  return work
}
