// Checks what one peer's replica of the demo volume contains. A head prefers its local replica for
// reads, so moving the head to a peer reads that peer's disk.
import { rmSync } from 'node:fs'
import { join } from 'node:path'
import { hangGuardMs } from '../hang-guard.ts'
import { apiOf, exportAt, retry } from './api.ts'
import { type DemoCluster, tool } from './demo-cluster.ts'

/** Moves the volume's export, and with it the head, to the peer `to`. Updates `demo.uri`. */
export async function moveHead(demo: DemoCluster, to: string): Promise<void> {
  for (const peer of demo.peers) {
    const api = apiOf(peer.server)
    const exports = await retry(hangGuardMs, () => api.call('export.list'))
    for (const { id } of exports.filter(one => one.peer === peer.name))
      await retry(hangGuardMs, () => api.call('export.delete', { params: { id }, query: {} }))
  }
  demo.uri = (await exportAt(apiOf(demo.peer(to).server), 'demo', { limitMs: hangGuardMs })).uri
}

/** Asserts that the volume reads the same at `peer` as at p1. The head starts and ends at p1. */
export async function assertSameAt(demo: DemoCluster, peer: string): Promise<void> {
  const image = join(demo.peer('p1').dir, 'expected.img')
  await tool('qemu-img', 'convert', '-f', 'raw', '-O', 'raw', demo.uri, image)
  await moveHead(demo, peer)
  await tool('qemu-img', 'compare', '-f', 'raw', '-F', 'raw', image, demo.uri)
  await moveHead(demo, 'p1')
  rmSync(image)
}
