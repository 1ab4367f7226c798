// Picks TCP ports for demo peers. They are below the kernel's ephemeral range, so that an outgoing
// connection cannot take the port of a stopped peer.
import { createServer } from 'node:net'
import { ShoalError } from '../../common/errors.ts'
import type { Random } from '../../common/random.ts'

const portMin = 20_000
const portMax = 32_000
const triesMax = 200

/**
 * Returns `count` distinct ports that are currently free on 127.0.0.1.
 * @throws ShoalError `busy` if too many attempts fail.
 */
export async function findFreePorts(count: number, random: Random): Promise<number[]> {
  const ports = new Set<number>()
  for (let tries = 0; ports.size < count; tries++) {
    if (tries >= triesMax + count)
      throw new ShoalError('busy', `found no free ports between ${portMin} and ${portMax}`)
    const port = portMin + Math.floor(random.fraction() * (portMax - portMin))
    if (!ports.has(port) && (await isFree(port))) ports.add(port)
  }
  return [...ports]
}

function isFree(port: number): Promise<boolean> {
  return new Promise(resolve => {
    const server = createServer()
    server.once('error', () => resolve(false))
    server.listen(port, '127.0.0.1', () => server.close(() => resolve(true)))
  })
}
