// The state directory of the only peer is restored from a backup, while its disk stays current. The
// stale state must not be used, because its next volume would inherit the blocks of a volume that
// it does not know.
import { readdirSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { DemoCluster, tool } from '../../helpers/cluster/demo-cluster.ts'

const test = suite('state directory rollback')
const demo = new DemoCluster()
const backup = join(demo.dir, 'backup')
before(test, async () => {
  await demo.up('--peers', '1', '--no-volume')
})
test.after(() => demo.down())

const stateFiles = (dir: string) =>
  readdirSync(dir)
    .filter(name => name !== 'disks')
    .map(name => join(dir, name))

test('a stale cluster state is reported and accepts no changes', async () => {
  const { dir } = demo.peer('p1')
  await demo.act('stop', 'p1')
  await tool('mkdir', backup)
  await tool('cp', '-a', ...stateFiles(dir), backup)
  await demo.act('start', 'p1')
  await demo.json('p1', 'volume', 'create', 'a', '--size', '64MiB')
  await io('a', 'write -P 0x31 0 8M')
  await demo.act('stop', 'p1')
  for (const path of stateFiles(dir)) rmSync(path, { recursive: true })
  await tool('cp', '-a', ...stateFiles(backup), dir)
  await demo.act('start', 'p1')
  const reported = await demo.waitFor(
    'a report of the lost log',
    status => status.reasons.some(reason => reason.code === 'only_log_lost'),
    60_000,
  )
  assert.is(reported.health, 'error')
  const made = await demo.shoal('p1', 'volume', 'create', 'b', '--size', '64MiB')
  assert.is.not(made.code, 0)
})

test('cluster recover restores the volume, and a new volume is empty', async () => {
  await demo.json('p1', 'cluster', 'recover', '--confirm', 'demo')
  await demo.waitFor(
    'the volume to be available',
    status => status.volumes.total === 1 && status.volumes.blocked === 0,
    60_000,
  )
  assert.not.match(await io('a', 'read -P 0x31 0 8M'), /verification failed/)
  await demo.json('p1', 'volume', 'create', 'b', '--size', '64MiB')
  assert.not.match(await io('b', 'read -P 0 0 8M'), /verification failed/)
})

async function io(volume: string, command: string): Promise<string> {
  const create = ['export', 'create', volume, '--nbd']
  const { id, uri } = await demo.json<{ id: number; uri: string }>('p1', ...create)
  const output = await tool('qemu-io', '-f', 'raw', '-c', command, uri)
  await demo.json('p1', 'export', 'delete', String(id))
  return output
}

test.run()
