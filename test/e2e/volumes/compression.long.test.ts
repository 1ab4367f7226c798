// Takes compressed volumes, replicated and erasure-coded, through a snapshot, a resync, a merge and a
// crash of all peers. A quarter of their data is incompressible.
import { createHash } from 'node:crypto'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { apiOf, createPolicy, exportAt, waitUntilServed } from '../../helpers/cluster/api.ts'
import { DemoCluster, tool } from '../../helpers/cluster/demo-cluster.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { until } from '../../helpers/until.ts'

const test = suite('compression under faults')
const demo = new DemoCluster()
const api = () => apiOf(demo.peer('p1').server)
const shoal = (line: string) => demo.json('p1', ...line.split(' '))
const size = 16 * 2 ** 20
const uris = { replicated: '', coded: '' }
const names = ['replicated', 'coded'] as const

/** Writes an image in which every fourth 256 KiB are random, and returns its path. */
function image(seed: string): string {
  const part = (_: unknown, at: number) =>
    at % 4 === 0
      ? createHash('shake128', { outputLength: 1 << 18 })
          .update(`${seed}${at}`)
          .digest()
      : Buffer.alloc(1 << 18, `${seed} ${at} `)
  const path = join(demo.dir, `${seed}.img`)
  writeFileSync(path, Buffer.concat(Array.from({ length: size >> 18 }, part)))
  return path
}

async function write(seed: string): Promise<void> {
  for (const name of names)
    await tool('qemu-img', 'convert', '-n', '-f', 'raw', '-O', 'raw', image(seed), uris[name])
}

async function verify(seed: string): Promise<void> {
  for (const name of names) {
    await waitUntilServed(api(), name, hangGuardMs)
    await tool('qemu-img', 'compare', '-f', 'raw', '-F', 'raw', image(seed), uris[name])
  }
}

/** Waits until each volume holds `logical` bytes in less than 0.4 of that, on all of its disks. */
async function untilCompressed(logical: number, isRequested: boolean): Promise<void> {
  for (const name of names) {
    await until(`${name} is compressed`, async () => {
      if (isRequested) await shoal(`volume compress ${name} --wait`)
      const shown = await api().call('volume.show', { params: { name } })
      return !shown.used_is_estimate && shown.logical === logical && shown.used! < logical * 0.4
    })
  }
}

before(test, async () => {
  await demo.up('--no-volume', '--disk-size', '512MiB')
  await demo.waitForCluster('three voters', 'p1', cluster => cluster.may_fail === 1)
  await createPolicy(api(), 'replicated', { pg_count: 4 })
  await createPolicy(api(), 'coded', { ec: '2+1', min_in_sync: 2, pg_count: 4 })
  for (const name of names) {
    await shoal(`volume create ${name} --size=${size} --policy=${name} --compress`)
    uris[name] = (await exportAt(api(), name, { limitMs: hangGuardMs })).uri
    await waitUntilServed(api(), name, hangGuardMs)
  }
})
test.after(() => demo.down())

test('mixed data is compressed and reads back', async () => {
  await write('first')
  await untilCompressed(size, true)
  await verify('first')
})

test('a peer that has missed writes compresses them without a request', async () => {
  for (const name of names) await shoal(`snapshot create ${name}@old`)
  await demo.act('stop', 'p3')
  await write('second')
  for (const name of names) await shoal(`volume compress ${name} --wait`)
  await demo.act('start', 'p3')
  await demo.waitHealthy()
  await untilCompressed(2 * size, false)
  await verify('second')
})

test('a merge compresses what it has written', async () => {
  for (const name of names) await shoal(`snapshot delete ${name}@old --yes --confirm ${name}@old`)
  await untilCompressed(size, false)
  await verify('second')
})

test('compressed data survives a crash of all peers', async () => {
  await demo.killAtOnce('p1', 'p2', 'p3')
  await demo.up('--no-volume', '--timeout', '2m')
  await demo.waitHealthy()
  await verify('second')
  const { used } = await api().call('volume.show', { params: { name: 'replicated' } })
  assert.ok(used! < size * 0.4)
})

test.run()
