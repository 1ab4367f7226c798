// Reads the backups of the cluster state from the disk files of a demo cluster, and prepares
// recoveries from them.
import { readdirSync, rmSync } from 'node:fs'
import { open } from 'node:fs/promises'
import { join } from 'node:path'
import * as assert from 'uvu/assert'
import { poll } from '../../../src/common/clock.ts'
import type { ClusterState } from '../../../src/data/state.ts'
import { hangGuardMs } from '../hang-guard.ts'
import { apiOf } from './api.ts'
import { askData } from './data-socket.ts'
import { type DemoCluster, tool } from './demo-cluster.ts'

/** The header cell of a state backup (docs/internals/formats/store.md); offsets are in bytes. */
export const backupHeader = { magic: 'SHOAL\x01MP', indexOffset: 24, cellBytes: 4096 }

/** Waits until these disks of these peers hold a backup of the current cluster state, or of a newer one. */
export async function waitForStateBackups(
  demo: DemoCluster,
  disks = ['disk1'],
  peers = demo.peers.map(one => one.name),
): Promise<void> {
  const { index } = await askData<ClusterState>(demo.peer('p1').dir, 'state.get')
  for (const { name, dir } of peers.map(peer => demo.peer(peer))) {
    for (const disk of disks) {
      const isSaved = async () =>
        backupIndex(await stateSlotsOf(join(dir, 'disks', disk))) >= index || undefined
      assert.ok(await poll(hangGuardMs, 500, isSaved), `${name} did not save state ${index}`)
    }
  }
}

/** Returns the log index of the newest state backup in `bytes`, or 0 if there is none. */
function backupIndex(bytes: Buffer): number {
  const { magic, indexOffset, cellBytes } = backupHeader
  let newest = 0
  for (let cell = 0; cell < bytes.length; cell += cellBytes) {
    if (bytes.toString('latin1', cell, cell + magic.length) !== magic) continue
    newest = Math.max(newest, Number(bytes.readBigUInt64LE(cell + indexOffset)))
  }
  return newest
}

/** Reads both slots of a disk for the state backups, whose place the superblock records. */
async function stateSlotsOf(path: string): Promise<Buffer> {
  const slotsFieldOffset = 196
  await using file = await open(path)
  const { buffer: field } = await file.read(Buffer.alloc(16), { position: slotsFieldOffset })
  const bytesAt = (at: number) => Number(field.readBigUInt64LE(at)) * backupHeader.cellBytes
  return (await file.read(Buffer.alloc(bytesAt(8)), { position: bytesAt(0) })).buffer
}

/** Reads the first 64 MiB of a disk, which include the superblock, logs and state backups. */
export async function startOf(path: string): Promise<Buffer> {
  const file = await open(path)
  try {
    const bytes = Buffer.alloc(64 * 2 ** 20)
    await file.read(bytes, 0, bytes.length, 0)
    return bytes
  } finally {
    await file.close()
  }
}

/** Restarts p1 with only its disks, and with a copy of the directory `backup` if that is given. */
export async function losePeerDirectory(demo: DemoCluster, backup?: string): Promise<void> {
  await demo.killAtOnce('p1')
  const { dir } = demo.peer('p1')
  for (const entry of readdirSync(dir))
    if (entry !== 'disks') rmSync(join(dir, entry), { recursive: true })
  if (backup) await tool('cp', '-a', `${backup}/.`, dir)
  await demo.act('start', 'p1')
}

/** Creates volumes until the status reports that the state does not fit on `disks`, which is a text. */
export async function outgrowSlots(
  cluster: DemoCluster,
  policy: string,
  disks: string,
): Promise<void> {
  const labels = Object.fromEntries(
    Array.from({ length: 30 }, (_, n) => [`k${n}`, 'x'.repeat(255)]),
  )
  for (let n = 0; n < 45; n++) {
    const body = { name: `f${n}`, size: 2 ** 20, policy, block_size: 512, labels } as const
    await apiOf(cluster.peer('p1').server).call('volume.create', { body })
  }
  await cluster.waitFor('the outgrown slots', ({ reasons }) =>
    reasons.some(one => one.code === 'state_backup_stale' && one.message.includes(disks)),
  )
}
