// The directory of the only peer comes back from a backup, its disk is as it was: nothing is served by
// the older state, whose next volume would get the blocks of one that it does not know.
import { readdirSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { DemoCluster, tool } from '../../helpers/cluster/demo-cluster.ts'

const older = suite('older directory')
const demo = new DemoCluster()
const backup = join(demo.dir, 'backup')
before(older, async () => {
  await demo.up('--peers', '1', '--no-volume')
})
older.after(() => demo.down())

const ofDirectory = (dir: string) =>
  readdirSync(dir)
    .filter(name => name !== 'disks')
    .map(name => join(dir, name))

older('nothing is decided or served by it', async () => {
  const { dir } = demo.peer('p1')
  await demo.act('stop', 'p1')
  await tool('mkdir', backup)
  await tool('cp', '-a', ...ofDirectory(dir), backup)
  await demo.act('start', 'p1')
  await demo.json('p1', 'volume', 'create', 'a', '--size', '64MiB')
  await io('a', 'write -P 0x31 0 8M')
  await demo.act('stop', 'p1')
  for (const path of ofDirectory(dir)) rmSync(path, { recursive: true })
  await tool('cp', '-a', ...ofDirectory(backup), dir)
  await demo.act('start', 'p1')
  const told = await demo.waitFor(
    'it says what is wrong',
    status => status.reasons.some(reason => reason.code === 'only_log_lost'),
    60_000,
  )
  assert.is(told.health, 'error')
  const made = await demo.shoal('p1', 'volume', 'create', 'b', '--size', '64MiB')
  assert.is.not(made.code, 0)
})

older('the command that is advised brings all back', async () => {
  await demo.json('p1', 'cluster', 'recover', '--confirm', 'demo')
  await demo.waitFor(
    'it serves',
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
  const said = await tool('qemu-io', '-f', 'raw', '-c', command, uri)
  await demo.json('p1', 'export', 'delete', String(id))
  return said
}

older.run()
