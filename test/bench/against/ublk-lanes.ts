// Counts the instructions of requests through ublk in an emulated guest, with and without lanes
// (test/vm/scripts/ublk-lanes.sh). The counts do not depend on the load of the machine, so each build is
// measured only once.
import { join } from 'node:path'
import { makeCluster } from '../../vm/cluster.ts'
import { peerClient, runInGuest, whyNoGuest } from '../../vm/guest.ts'
import type { Setup } from './setup.ts'

const counted = new Map<string, Record<string, number>>()

/** Returns the instructions per request. It returns no figure if this machine cannot run a guest. */
export async function measureUblkLanes({ root }: Setup): Promise<Record<string, number>> {
  const obstacle = whyNoGuest()
  if (obstacle) {
    process.stderr.write(`  ublk is not measured: ${obstacle}\n`)
    return {}
  }
  if (!counted.has(root)) counted.set(root, await count(root))
  return counted.get(root)!
}

async function count(root: string): Promise<Record<string, number>> {
  const SHOAL_VM_PEER = peerClient()
  const shape = { peers: 1, disks: 1, volumeSize: '64MiB' }
  const cluster = await makeCluster(shape, join(root, 'bin/shoal'))
  try {
    const args = [join(root, 'native/shoal-data')]
    const options = { countsInstructions: true, limitSeconds: 1_800, args }
    const output = runInGuest(
      'ublk-lanes',
      { SHOAL_VM_PEER, SHOAL_VM_CLUSTER: cluster.dir },
      options,
    )
    const lines = [...output.matchAll(/^figure (\w+) (\d+)$/gm)]
    if (lines.length === 0) throw new Error(`the guest printed no figures:\n${output}`)
    return Object.fromEntries(lines.map(([, name, value]) => [name, Number(value)]))
  } finally {
    cluster.remove()
  }
}
