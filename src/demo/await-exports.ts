// A peer that was started answers a moment before it serves its exports: an NBD client that comes in
// between is told that there is no such export, and may give up.
import { poll } from '../common/clock.ts'
import { apiOf, findProcesses } from './peer-process.ts'
import { type Demo, type DemoPeer, members } from './plan.ts'

const limitMs = 10_000
const pollMs = 50

/** Returns when they are served, or it takes too long. */
export async function awaitExports(demo: Demo, peer: DemoPeer): Promise<void> {
  const all = members(demo)
  const running = all.filter(one => findProcesses(one).data)
  // Too few to decide anything: exports wait for the others.
  if (2 * running.length < all.length) return
  await poll(limitMs, pollMs, async () => (await isServing(peer).catch(() => false)) || undefined)
}

async function isServing(peer: DemoPeer): Promise<boolean> {
  const api = apiOf(peer, limitMs)
  const [volumes, served] = await Promise.all([api.call('volume.list'), api.call('device.list')])
  return volumes
    .filter(one => one.attached?.peer === peer.name && one.exports.length > 0)
    .every(one => served.some(device => device.volume === one.name))
}
