// The clients of the stall benchmark: fio over NBD, which reports its slowest write, and a minimal
// NBD client that retries one block until it succeeds.
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { blockBytes, NbdSocket, type Outcome } from '../../helpers/clients/nbd-socket.ts'
import { sleep } from '../../helpers/sleep.ts'
import type { Sample } from './cases.ts'

const retryMs = 2

/**
 * Runs fio and returns its write latencies. Throws if a write fails, as that invalidates the trial.
 */
export async function fio(uri: string, more: readonly string[]): Promise<Sample> {
  const settings = ['--name=load', '--ioengine=nbd', `--uri=${uri}`, '--output-format=json']
  const child = spawn('fio', [...settings, '--randseed=7', ...more], {
    stdio: ['ignore', 'pipe', 'ignore'],
  })
  let out = ''
  child.stdout.on('data', chunk => {
    out += chunk
  })
  await once(child, 'close')
  const [job] = JSON.parse(out.slice(out.indexOf('{'))).jobs
  if (job.error !== 0) throw new Error('fio saw an error')
  const { max, percentile } = job.write.clat_ns
  const tails = { p99Ms: percentile['99.000000'] / 1e6, p999Ms: percentile['99.900000'] / 1e6 }
  return { longestMs: max / 1e6, ...tails, bytesPerSecond: job.write.bw_bytes }
}

export function readBlock(uri: string): Promise<void> {
  return retryUntilSuccess(uri, socket => socket.read(0))
}

export function writeBlock(uri: string): Promise<void> {
  return retryUntilSuccess(uri, socket => socket.write(0, Buffer.alloc(blockBytes, 1)))
}

/** Retries the request on a new connection until it succeeds. */
async function retryUntilSuccess(
  uri: string,
  request: (socket: NbdSocket) => Promise<Outcome>,
): Promise<void> {
  for (;;) {
    const socket = await NbdSocket.open(uri)
    const outcome = socket && (await request(socket))
    socket?.close()
    if (outcome && outcome !== 'gone' && outcome.errno === 0) return
    await sleep(retryMs)
  }
}
