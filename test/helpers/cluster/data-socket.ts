// Sends requests to the data process of a peer directly, for what the REST API does not offer. It sends
// no `hello`, so the process may be of any version.
import { randomBytes } from 'node:crypto'
import { connect } from 'node:net'
import { peerPaths } from '../../../src/common/paths.ts'
import { encodeFrame, FrameDecoder } from '../../../src/data/frame.ts'

/** Returns the result of one request to the peer in `dir`. Throws the error of the reply. */
export async function askData<T>(dir: string, method: string, params: object = {}): Promise<T> {
  const [socket, decoder] = [connect(peerPaths(dir).dataSocket), new FrameDecoder()]
  socket.write(encodeFrame({ id: 1, method, params }))
  for await (const chunk of socket) {
    const reply = decoder.push(chunk).find(message => message.id === 1)
    if (reply?.error) throw new Error(`${method}: ${JSON.stringify(reply.error)}`)
    if (reply) return reply.result as T
  }
  throw new Error(`${method}: the data process closed the connection`)
}

/** Proposes a command, and returns `applied` or the code of its rejection. */
export async function propose(dir: string, command: object): Promise<string> {
  const params = { command, proposal_id: randomBytes(16).toString('hex') }
  type Reply = { outcome: { rejected?: { code: string } } }
  return (await askData<Reply>(dir, 'propose', params)).outcome.rejected?.code ?? 'applied'
}
