// Requests a peer's I/O statistics over a dedicated stream (docs/internals/formats/gossip.md,
// section 6). Gossip does not interpret the reply. `GossipNode` opens and accepts the streams.
import type { Stream } from '@libp2p/interface'
import { lpStream } from '@libp2p/utils'
import { statsBytesMax } from '../limits.ts'

/** The libp2p protocol ID of a statistics stream. */
export const statsProtocol = '/shoal/stats/1'

/** Measures the local peer's I/O for `windowMs`, and returns a value that JSON can represent. */
export type MeasureIo = (windowMs: number) => Promise<unknown>

/** Returns the parsed reply. Rejects if the stream fails, `signal` aborts or it is not JSON. */
export async function requestStats(
  stream: Stream,
  windowMs: number,
  signal: AbortSignal,
): Promise<unknown> {
  const messages = messagesOf(stream)
  const request = Buffer.alloc(4)
  request.writeUInt32LE(windowMs)
  await messages.write(request, { signal })
  const reply = await messages.read({ signal })
  await stream.close({ signal })
  return JSON.parse(new TextDecoder().decode(reply.subarray()))
}

/** Answers one request. Rejects if the stream fails, `signal` aborts or `measure` rejects. */
export async function respondWithStats(
  stream: Stream,
  measure: MeasureIo,
  signal: AbortSignal,
): Promise<void> {
  const messages = messagesOf(stream)
  const windowMs = (await messages.read({ signal })).getUint32(0, true)
  await messages.write(Buffer.from(JSON.stringify(await measure(windowMs))), { signal })
  await stream.close({ signal })
}

function messagesOf(stream: Stream) {
  return lpStream(stream, { maxDataLength: statsBytesMax, maxBufferSize: 2 * statsBytesMax })
}
