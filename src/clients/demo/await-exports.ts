// Waits for a restarted demo peer to serve its exports. The API responds slightly earlier than the
// exports do, and an NBD client that connects in between is rejected and may not retry.
import { poll } from '../../common/clock.ts'
import { apiOf, findProcesses } from './peer-process.ts'
import { type Demo, type DemoPeer, members } from './plan.ts'

const timeoutMs = 10_000
const pollMs = 50

/** Resolves when `peer` serves all of its exports, or after a timeout, which is not an error. */
export async function awaitExports(demo: Demo, peer: DemoPeer): Promise<void> {
  const all = members(demo)
  const running = all.filter(one => findProcesses(one).data)
  // Without a quorum, exports cannot be served until more peers start.
  if (2 * running.length < all.length) return
  await poll(timeoutMs, pollMs, async () => (await isServing(peer).catch(() => false)) || undefined)
}

async function isServing(peer: DemoPeer): Promise<boolean> {
  const api = apiOf(peer, timeoutMs)
  const [volumes, served] = await Promise.all([api.call('volume.list'), api.call('device.list')])
  return volumes
    .filter(one => one.attached?.peer === peer.name && one.exports.length > 0)
    .every(one => served.some(device => device.volume === one.name))
}
