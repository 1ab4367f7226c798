// Requests I/O statistics over a dedicated stream (docs/internals/formats/gossip.md, section 6). Gossip
// does not interpret them. `GossipNode` opens and accepts the streams.
import type { Stream } from '@libp2p/interface'
import { lpStream } from '@libp2p/utils'
import { statsBytesMax, statsGroupMax } from '../limits.ts'
import { ByteReader, ByteWriter } from '../records/bytes.ts'
import { RecordError } from '../records/errors.ts'

/** The protocol of release 3.0, in which a peer replies only for itself. */
const withoutDelegation = '/shoal/stats/1'

/** The libp2p protocol IDs of a statistics stream, the preferred one first. */
export const statsProtocols = ['/shoal/stats/2', withoutDelegation]

/** Measures the local peer's I/O for `windowMs`, and returns a value that JSON can represent. */
export type MeasureIo = (windowMs: number) => Promise<unknown>

/** A request to measure the I/O for `windowMs`. The responder passes it on to the `others`. */
export interface StatsRequest {
  windowMs: number
  others: readonly number[]
}

/**
 * Sends a request, and passes each reply to `onReply` as it arrives. `position` is 0 for the responder's
 * own reply, and counts the `others` from 1. The reply of a peer that has failed is null. Rejects if the
 * stream fails, `signal` aborts or a reply is not JSON.
 */
export async function requestStats(
  stream: Stream,
  { windowMs, others }: StatsRequest,
  onReply: (position: number, reply: unknown) => void,
  signal: AbortSignal,
): Promise<void> {
  const messages = messagesOf(stream)
  const request = new ByteWriter().u32(windowMs)
  if (stream.protocol === withoutDelegation) {
    await messages.write(request.finish(), { signal })
    onReply(0, parse((await messages.read({ signal })).subarray()))
  } else {
    for (const peer of others) request.u64(peer)
    await messages.write(request.finish(), { signal })
    for (let left = 1 + others.length; left > 0; left--) {
      const message = (await messages.read({ signal })).subarray()
      onReply(message[0]!, parse(message.subarray(1)))
    }
  }
  await stream.close({ signal })
}

/**
 * Answers one request. `measure` returns the replies in the order of their positions. Rejects if the
 * stream fails, `signal` aborts or the request is malformed.
 */
export async function respondWithStats(
  stream: Stream,
  measure: (request: StatsRequest) => Promise<unknown>[],
  signal: AbortSignal,
): Promise<void> {
  const messages = messagesOf(stream)
  const replies = measure(decodeRequest((await messages.read({ signal })).subarray()))
  const send = async (reply: Promise<unknown>, position: number) => {
    const json = Buffer.from(JSON.stringify(await reply.catch(() => null)))
    const header = stream.protocol === withoutDelegation ? Buffer.of() : Buffer.of(position)
    await messages.write(Buffer.concat([header, json]), { signal })
  }
  await Promise.all(replies.map(send))
  await stream.close({ signal })
}

function decodeRequest(message: Uint8Array): StatsRequest {
  const from = new ByteReader(message)
  const windowMs = from.u32()
  if (from.left >= 8 * statsGroupMax)
    throw new RecordError('too_long', 'a request for statistics names too many peers')
  return { windowMs, others: Array.from({ length: from.left / 8 }, () => from.u64()) }
}

function parse(json: Uint8Array): unknown {
  return JSON.parse(new TextDecoder().decode(json))
}

function messagesOf(stream: Stream) {
  return lpStream(stream, { maxDataLength: statsBytesMax + 1, maxBufferSize: 2 * statsBytesMax })
}
