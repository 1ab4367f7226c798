// What one peer's disk holds of the demo's volume: a head reads the disk of its own peer first.
import { rmSync } from 'node:fs'
import { join } from 'node:path'
import { hangGuardMs } from '../hang-guard.ts'
import { apiOf, exportAt, retried } from './api.ts'
import { type DemoCluster, tool } from './demo-cluster.ts'

/** The volume's head goes to this peer, and `demo.uri` with it. */
export async function moveHead(demo: DemoCluster, to: string): Promise<void> {
  for (const peer of demo.peers) {
    const api = apiOf(peer.server)
    const exports = await retried(hangGuardMs, () => api.call('export.list'))
    for (const { id } of exports.filter(one => one.peer === peer.name))
      await retried(hangGuardMs, () => api.call('export.delete', { params: { id }, query: {} }))
  }
  demo.uri = (await exportAt(apiOf(demo.peer(to).server), 'demo', { limitMs: hangGuardMs })).uri
}

/** The whole volume reads at this peer as it does at p1, where its head is before and after. */
export async function assertSameAt(demo: DemoCluster, peer: string): Promise<void> {
  const image = join(demo.peer('p1').dir, 'expected.img')
  await tool('qemu-img', 'convert', '-f', 'raw', '-O', 'raw', demo.uri, image)
  await moveHead(demo, peer)
  await tool('qemu-img', 'compare', '-f', 'raw', '-F', 'raw', image, demo.uri)
  await moveHead(demo, 'p1')
  rmSync(image)
}
