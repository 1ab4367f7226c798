// Moves a sparse volume to 4+2 in a pool that has too little space for it. The move must be refused,
// and one that runs out of space later must be reversed, with all writes that were made meanwhile.
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { qemuIo } from '../../helpers/clients/qemu-io.ts'
import { apiOf, createPolicy, createVolume, exportAt } from '../../helpers/cluster/api.ts'
import { DemoCluster, fio, tool } from '../../helpers/cluster/demo-cluster.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { until } from '../../helpers/until.ts'

const MiB = 2 ** 20
const test = suite('a change of policy without space')
const demo = new DemoCluster()
const image = join(demo.dir, 'expected.img')
const api = () => apiOf(demo.peer('p1').server)
const params = { name: 'v' }
const task = { params: { id: 'convert-v' } }
const show = () => api().call('volume.show', { params })
const move = (dry_run: boolean) =>
  api().call('volume.set_policy', { params, body: { policy: 'ec', dry_run } })
const uris = { v: '', other: '' }
let filledMib = 0

before(test, async () => {
  await demo.up('--no-volume', '--disks', '2', '--disk-size', '128MiB')
  await demo.waitForCluster('three voters', 'p1', cluster => cluster.may_fail === 1)
  await createPolicy(api(), 'three', { copies: 3, pg_count: 16 })
  await createPolicy(api(), 'ec', { ec: '4+2', failure_domain: 'disk', pg_count: 4 })
  await createVolume(api(), 'v', 96 * MiB, 'three')
  await createVolume(api(), 'other', 512 * MiB, 'ec')
  for (const name of ['v', 'other'] as const)
    uris[name] = (await exportAt(api(), name, { limitMs: hangGuardMs })).uri
  const more = ['--bs=4k', '--size=96M', '--io_size=24M', '--iodepth=16', '--do_verify=0']
  await fio({ uri: uris.v, rw: 'write:12k', more })
  await tool('nbdcopy', uris.v, image)
})
test.after(() => demo.down())

/** Applies qemu-io commands to the volume and to the image, and compares the two. */
async function change(...commands: string[]): Promise<void> {
  await qemuIo(image, ...commands)
  await qemuIo(uris.v, ...commands)
  // qemu-img would ask for the status of each of the 12,288 extents in turn, which takes minutes.
  const found = join(demo.dir, 'found.img')
  await tool('nbdcopy', uris.v, found)
  await tool('cmp', image, found)
}

/** Returns the bytes of the other volume that fit before the fullest disk reaches this share. */
async function roomBelow(share: number): Promise<number> {
  await demo.waitForFold()
  const stats = await Promise.all(
    (await api().call('disk.list')).map(async ({ id, peer }) => {
      const shown = await apiOf(demo.peer(peer).server).call('disk.show', { params: { id } })
      return shown.stats!
    }),
  )
  const rooms = stats.map(one => share * (one.used_bytes! + one.writable_bytes!) - one.used_bytes!)
  return 4 * Math.min(...rooms)
}

/** Writes to the other volume, or discards its end, until `leftMib` fit below that share. */
async function fillTo(share: number, leftMib = 0): Promise<void> {
  const mib = Math.floor((await roomBelow(share)) / MiB) - leftMib
  const command = mib > 0 ? `write ${filledMib}M ${mib}M` : `discard ${filledMib + mib}M ${-mib}M`
  if (mib !== 0) await qemuIo(uris.other, command)
  filledMib += mib
}

/** Starts the move while it fits, and lets it run out of space. */
async function stallMove(): Promise<void> {
  await fillTo(0.9, 64)
  await until('the move', () => move(false).then(Boolean, () => false))
  await api().call('task.pause', task)
  await fillTo(0.9, 16)
  await api().call('task.resume', task)
  await until('the stall', async () =>
    /90 % full/.test((await api().call('task.show', task)).message ?? ''),
  )
}

/** Waits until only the old layer is left, with this much data. */
async function awaitReversal(mib: number): Promise<void> {
  await until('the end of the tasks', async () => {
    const tasks = await api().call('task.list')
    return !tasks.some(one => ['convert', 'merge'].includes(one.kind))
  })
  assert.is((await show()).policy, 'three')
  await until(`${mib} MiB`, async () => (await show()).stored === 3 * mib * MiB)
}

test('the estimate counts the parity of sparse rows', async () => {
  // Each 4 KiB block takes three, which are 8 KiB of the space of whole rows.
  assert.is((await move(true)).space!.needed, 48 * MiB)
  await fillTo(0.9, 36)
  await until('the refusal', () =>
    move(true).then(
      () => false,
      error => error.code === 'no_space',
    ),
  )
})

test('a move that has stalled is cancelled, and keeps the writes that it has taken', async () => {
  await stallMove()
  await change('write -P 1 0 1M', 'write -P 2 95M 4k', 'discard 2M 1M', 'write -P 3 8M 512')
  await demo.json('p1', 'task', 'cancel', 'convert-v')
  await change('write -P 4 512k 8k', 'write -P 5 90M 4k')
  await awaitReversal(24.5)
  await change('write -P 6 16M 4k')
})

test('a move whose overwrites take the last space is reversed by itself', async () => {
  await stallMove()
  await change('write -P 7 92M 4M')
  await fillTo(0.96)
  await awaitReversal(27.5)
  await change('write -P 8 0 1M')
  await qemuIo(uris.other, 'write 0 8M')
})

test.run()
